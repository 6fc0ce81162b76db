//! Keepers with a cluster without Raft: what was acknowledged is in the depot soon, whatever happens on the way.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::time::Timestamp;
use cluster::backup::Row;

use super::{Keeper, ProblemKind};
use crate::depot::{Depot, DepotError};
use crate::erasure::{erase, erasures, object_name};
use crate::format::base::BaseReader;
use crate::layout::History;
use crate::library::{survey, verify, Cache, Replay, Scope, Survey};
use crate::reached;
use crate::retention::tidy;
use crate::settings::KeeperSettings;
use crate::testing::{eventually, row, Flaky, Member, Plant, HISTORY};

const SHARDS: u16 = 3;

fn history() -> History {
    History::named(HISTORY)
}

/// A plant, an empty store, and a place for what waits.
fn begin() -> (Arc<Plant>, Arc<Flaky>, tempfile::TempDir) {
    (Plant::new(SHARDS), Arc::default(), tempfile::tempdir().unwrap())
}

fn settings(dir: &Path) -> KeeperSettings {
    KeeperSettings {
        interval: Duration::from_millis(200),
        ..KeeperSettings::new(dir.to_owned())
    }
}

fn keeper(plant: &Arc<Plant>, (node, boot): (u64, u64), depot: Depot, settings: KeeperSettings) -> Keeper {
    let member = Member {
        plant: plant.clone(),
        node,
        boot,
    };
    Keeper::start(Arc::new(member), depot, settings).unwrap()
}

/// Waits until everything written so far can be restored.
async fn backed_up(plant: &Plant, depot: &Depot) -> Survey {
    let now = plant.now();
    eventually("a backup of now", async || {
        let survey = survey(depot, &history(), Scope::All).await;
        let survey = survey.map_err(|error| error.to_string())?;
        let windows = survey.windows();
        match windows.last() {
            // What is written within the millisecond of a claim may come behind it.
            Some(last) if last.to > now => Ok(survey),
            _ => Err(format!("{windows:?} at {now:?}")),
        }
    })
    .await
}

/// The rows of every shard at a moment.
async fn restore(depot: &Depot, to: Option<Timestamp>) -> BTreeMap<ShardId, Vec<Row>> {
    let survey = survey(depot, &history(), Scope::Moment(to)).await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let cache = Cache::new(depot.clone(), dir.path().to_owned());
    let mut found = BTreeMap::new();
    for plan in survey.plan(to).unwrap().shards {
        let mut base = BaseReader::open(depot, &plan.base.object).await.unwrap();
        let mut all = Vec::new();
        loop {
            let rows = base.rows().await.unwrap();
            if rows.is_empty() {
                break;
            }
            all.extend(rows);
        }
        let shard = plan.shard;
        let mut replay = Replay::new(cache.clone(), plan);
        loop {
            let entries = replay.next().await.unwrap();
            if entries.is_empty() {
                break;
            }
            all.extend(entries.iter().map(row));
        }
        found.insert(shard, all);
    }
    found
}

async fn assert_restored(plant: &Plant, depot: &Depot) {
    let found = restore(depot, None).await;
    for shard in plant.shards() {
        assert_eq!(found[&shard], plant.rows(shard), "shard {shard}");
    }
}

/// Waits until the node reports a restore point after `since`.
async fn reported_after(keeper: &Keeper, since: Timestamp) -> Timestamp {
    eventually("a restore point", async || {
        let state = keeper.state();
        state.restorable.filter(|at| *at > since).ok_or(format!("{state:?}"))
    })
    .await
}

async fn problem_reported(keeper: &Keeper, kind: ProblemKind) -> String {
    eventually("the problem", async || {
        let state = keeper.state();
        let found = state.problems.iter().find(|problem| problem.kind == kind);
        found.map(|problem| problem.message.clone()).ok_or(format!("{state:?}"))
    })
    .await
}

/// Returns the log object of a node's first run, which has entries after the first full backups and is closed.
async fn closed_log(plant: &Arc<Plant>, depot: &Depot, dir: &Path) -> String {
    let first = keeper(plant, (1, 1), depot.clone(), settings(dir));
    backed_up(plant, depot).await;
    write_all(plant, "in the first log object");
    backed_up(plant, depot).await;
    first.stop();
    let found = survey(depot, &history(), Scope::All).await.unwrap();
    found.logs.into_iter().find(|log| !log.runs.is_empty()).unwrap().object
}

async fn flip_bit(depot: &Depot, object: &str) {
    let mut bytes = depot.get(object).await.unwrap().unwrap().to_vec();
    // In the first frame, which only a full read verifies.
    bytes[30] ^= 1;
    depot.put(object, vec![bytes.into()]).await.unwrap();
}

fn write_all(plant: &Plant, payload: &str) {
    for shard in plant.shards() {
        plant.write(shard, payload.as_bytes());
    }
}

#[tokio::test]
async fn what_was_acknowledged_can_be_restored_soon() {
    let (plant, store, dir) = begin();
    let keeper = keeper(&plant, (1, 1), store.depot(), settings(dir.path()));
    let mut moments = Vec::new();
    for round in 0..4 {
        write_all(&plant, &format!("round {round}"));
        backed_up(&plant, &store.depot()).await;
        moments.push((plant.now(), plant.rows(ShardId(1)).len()));
    }
    write_all(&plant, "the last");
    let survey = backed_up(&plant, &store.depot()).await;
    assert_restored(&plant, &store.depot()).await;
    assert!(survey.holes().is_empty());
    for (moment, entries) in moments {
        if survey.windows()[0].from > moment {
            continue;
        }
        let found = restore(&store.depot(), Some(moment)).await;
        assert!(found[&ShardId(1)].len() >= entries, "{moment:?}");
    }
    reported_after(&keeper, Timestamp(0)).await;
    let state = keeper.state();
    assert!(state.trouble.is_none() && state.problems.is_empty(), "{state:?}");
}

#[tokio::test]
async fn shards_that_move_to_and_fro_leave_no_gap() {
    let (plant, store) = (Plant::new(SHARDS), Arc::new(Flaky::default()));
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let keepers = [1, 2].map(|node| {
        keeper(
            &plant,
            (node, 1),
            store.depot(),
            settings(dirs[node as usize - 1].path()),
        )
    });
    backed_up(&plant, &store.depot()).await;
    let bases = survey(&store.depot(), &history(), Scope::All).await.unwrap().bases;
    for round in 0..6 {
        for shard in plant.shards() {
            plant.write(shard, format!("round {round}").as_bytes());
            let mut logs = plant.lock();
            logs.term += 1;
            let to = 1 + (round + u64::from(shard.0)) % 2;
            logs.leaders.insert(shard, to);
        }
        write_all(&plant, "by the new leader");
        if round % 2 == 0 {
            backed_up(&plant, &store.depot()).await;
        }
    }
    let survey = backed_up(&plant, &store.depot()).await;
    assert_restored(&plant, &store.depot()).await;
    assert_eq!(survey.bases, bases, "the first bases were enough");
    assert_eq!(survey.holes(), []);
    drop(keepers);
}

/// The node that led everything is back before the next leader has read how far it came.
#[tokio::test]
async fn a_node_that_comes_back_tells_what_it_told_before() {
    let (plant, store, dir) = begin();
    let first = keeper(&plant, (1, 1), store.depot(), settings(dir.path()));
    let before = backed_up(&plant, &store.depot()).await;
    drop(first);
    write_all(&plant, "nobody backs this up yet");
    {
        let mut logs = plant.lock();
        logs.term += 1;
        logs.leaders.values_mut().for_each(|leader| *leader = 2);
    }
    let back = keeper(&plant, (1, 2), store.depot(), settings(dir.path()));
    eventually("a word of the second run", async || {
        let told = reached::read_of(&store.depot(), &history(), &[1]).await.unwrap();
        match told.iter().any(|reached| reached.boot == 2) {
            true => Ok(()),
            false => Err(format!("{told:?}")),
        }
    })
    .await;
    let other = tempfile::tempdir().unwrap();
    let next = keeper(&plant, (2, 1), store.depot(), settings(other.path()));
    write_all(&plant, "by the new leader");
    let after = backed_up(&plant, &store.depot()).await;
    assert_eq!(after.bases, before.bases, "the first bases were enough");
    assert_eq!(after.holes(), []);
    assert_restored(&plant, &store.depot()).await;
    drop((back, next));
}

#[tokio::test]
async fn an_unreachable_depot_costs_nothing_but_time() {
    let (plant, store, dir) = begin();
    let keeper = keeper(&plant, (1, 1), store.depot(), settings(dir.path()));
    let before = backed_up(&plant, &store.depot()).await;
    store.go_away(true);
    for round in 0..5 {
        write_all(&plant, &format!("round {round}"));
        // The raft log does not wait.
        let taken = keeper.desk.lock().spool.bytes();
        eventually("the entries in the spool", async || {
            let state = keeper.state();
            match state.spool_bytes > taken && state.trouble.is_some() {
                true => Ok(()),
                false => Err(format!("{state:?}")),
            }
        })
        .await;
        plant.purge();
    }
    let trouble = keeper.state().trouble.unwrap();
    assert!(trouble.error.contains("the network is down"), "{trouble:?}");
    store.go_away(false);
    let after = backed_up(&plant, &store.depot()).await;
    assert_eq!(after.bases, before.bases, "no new base was needed");
    assert_restored(&plant, &store.depot()).await;
    assert_eq!(keeper.state().trouble, None);
}

#[tokio::test]
async fn a_full_spool_ends_in_new_bases() {
    let (plant, store, dir) = begin();
    let settings = KeeperSettings {
        spool_bytes_max: 1,
        ..settings(dir.path())
    };
    let keeper = keeper(&plant, (1, 1), store.depot(), settings);
    backed_up(&plant, &store.depot()).await;
    let before = plant.now();
    write_all(&plant, "before it");
    backed_up(&plant, &store.depot()).await;
    store.go_away(true);
    // More than one object holds.
    let mut noise = 1_u64;
    for _ in 0..10 {
        let bytes = (0..1 << 17).flat_map(|_| {
            noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (noise ^ noise >> 33).to_le_bytes()
        });
        let bytes: Vec<u8> = bytes.collect();
        plant.shards().iter().for_each(|shard| plant.write(*shard, &bytes));
    }
    eventually("a loss", async || {
        let lost = keeper
            .desk
            .lock()
            .standings(plant.now())
            .iter()
            .all(|standing| standing.whole.is_none());
        if lost {
            Ok(())
        } else {
            Err("nothing is lost".to_owned())
        }
    })
    .await;
    plant.purge();
    store.go_away(false);
    write_all(&plant, "after it");
    let after = backed_up(&plant, &store.depot()).await;
    assert_restored(&plant, &store.depot()).await;
    assert!(after.windows().len() > 1, "a gap is told: {:?}", after.windows());
    let old = restore(&store.depot(), Some(before)).await;
    let old = &old[&ShardId(0)];
    // Entries of this plant have no time by which a restore would cut off the second one.
    let is_old = (1..=2).contains(&old.len()) && old[..] == plant.rows(ShardId(0))[..old.len()];
    assert!(is_old, "moments before the gap are still there: {} rows", old.len());
}

#[tokio::test]
async fn a_restarted_node_goes_on_where_it_was() {
    let (plant, store, dir) = begin();
    let first = keeper(&plant, (1, 1), store.depot(), settings(dir.path()));
    let bases = backed_up(&plant, &store.depot()).await.bases;
    store.go_away(true);
    write_all(&plant, "before the stop");
    first.stop();
    assert!(first.state().spool_bytes > 0);
    store.go_away(false);
    write_all(&plant, "while it is down");
    let _second = keeper(&plant, (1, 2), store.depot(), settings(dir.path()));
    let survey = backed_up(&plant, &store.depot()).await;
    assert_eq!(survey.bases, bases);
    assert_restored(&plant, &store.depot()).await;
}

#[tokio::test]
async fn what_is_older_than_is_kept_goes_and_the_rest_restores() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let _keeper = keeper(&plant, (1, 1), depot.clone(), settings(dir.path()));
    let bases = async || depot.list(&history().bases()).await.unwrap().len();
    for round in 0..2 {
        write_all(&plant, &format!("round {round}"));
        backed_up(&plant, &depot).await;
        crate::wanted::want(&depot, &history(), plant.now()).await.unwrap();
        let (before, shards) = (bases().await, plant.shards().len());
        eventually("new bases", async || match bases().await {
            now if now >= before + shards => Ok(()),
            now => Err(format!("{now} bases after {before}")),
        })
        .await;
    }
    let before = bases().await;
    let week = Duration::from_secs(7 * 24 * 3600);
    assert_eq!(tidy(&depot, &history(), week, plant.now()).await, Ok(0));
    let deleted = tidy(&depot, &history(), Duration::ZERO, plant.now()).await.unwrap();
    assert!(deleted > 0, "{before} bases");
    assert!(bases().await >= plant.shards().len(), "each shard keeps one");
    write_all(&plant, "afterwards");
    backed_up(&plant, &depot).await;
    assert_restored(&plant, &depot).await;
}

#[tokio::test]
async fn a_depot_that_was_emptied_is_filled_again() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let _keeper = keeper(&plant, (1, 1), depot.clone(), settings(dir.path()));
    backed_up(&plant, &depot).await;
    let all = depot.list(HISTORY).await.unwrap().into_iter().map(|listed| listed.name);
    depot.delete(&all.collect::<Vec<_>>()).await.unwrap();
    plant.purge();
    write_all(&plant, "after the loss");
    backed_up(&plant, &depot).await;
    assert_restored(&plant, &depot).await;
}

#[tokio::test]
async fn damage_is_named_by_object() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let keeper = keeper(&plant, (1, 1), depot.clone(), settings(dir.path()));
    backed_up(&plant, &depot).await;
    write_all(&plant, "in the log");
    let survey = backed_up(&plant, &depot).await;
    keeper.stop();
    let whole = verify(&depot, &history(), &mut |_| {}).await.unwrap();
    assert_eq!((whole.damaged.len(), whole.without_base.len()), (0, 0), "{whole:?}");
    assert_eq!(whole.read.bytes, whole.read.bytes_total);

    let base = &survey.bases[&ShardId(2)][0].object;
    let mut bytes = depot.get(base).await.unwrap().unwrap().to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    depot.put(base, vec![bytes.into()]).await.unwrap();
    let log = survey.logs.iter().find(|log| !log.runs.is_empty()).unwrap();
    depot.delete(std::slice::from_ref(&log.object)).await.unwrap();
    let found = verify(&depot, &history(), &mut |_| {}).await.unwrap();
    assert!(
        matches!(&found.damaged[..], [DepotError::Damaged { object, .. }] if object == base),
        "{:?}",
        found.damaged
    );
    assert_ne!(found.windows, whole.windows, "a part of the log is missing");
}

#[tokio::test]
async fn an_erasure_outlives_the_depots_absence() {
    let (plant, store, dir) = begin();
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    store.go_away(true);
    let first = keeper(&plant, (1, 1), store.depot(), settings(dir.path()));
    first.erase(device.clone(), Timestamp(5)).unwrap();
    first.erase(device.clone(), Timestamp(7)).unwrap();
    first.stop();
    store.go_away(false);
    let _second = keeper(&plant, (1, 2), store.depot(), settings(dir.path()));
    eventually("the erasure", async || {
        let found = erasures(&store.depot(), &history())
            .await
            .map_err(|error| error.to_string())?;
        if found.devices == [(device.clone(), Timestamp(7))] {
            Ok(())
        } else {
            Err(format!("{found:?}"))
        }
    })
    .await;
}

#[tokio::test]
async fn the_inventory_adopts_rewrites_and_expires_erasures() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let device = |id: &str| DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap());
    let node = keeper(&plant, (1, 1), depot.clone(), settings(dir.path()));
    backed_up(&plant, &depot).await;
    // One that only the store has, as after an upgrade, and one that is older than every full backup.
    let (lamp, at) = (device("lamp"), plant.now());
    erase(&depot, &history(), &node.erasure(lamp.clone(), at))
        .await
        .unwrap();
    node.replicate_erasure(device("expired"), Timestamp(5)).await;
    let expected = [(lamp.clone(), at)];
    eventually("the catalog lists the retained erasure", async || {
        let listed: Vec<_> = plant.lock().erasures.iter().cloned().collect();
        (listed == expected).then_some(()).ok_or(format!("{listed:?}"))
    })
    .await;

    depot.delete(&[object_name(&history(), &lamp, at)]).await.unwrap();
    eventually("the record is rewritten", async || {
        let found = erasures(&depot, &history()).await.unwrap().devices;
        (found == expected).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_new_cluster_reports_the_backup_of_a_stopped_one() {
    const LOST: &str = "lost-00000001";
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let first = keeper(&plant, (1, 1), depot.clone(), settings(dir.path()));
    backed_up(&plant, &depot).await;
    first.stop();
    for object in depot.list(HISTORY).await.unwrap() {
        let bytes = depot.get(&object.name).await.unwrap().unwrap();
        depot
            .put(&object.name.replace(HISTORY, LOST), vec![bytes])
            .await
            .unwrap();
    }
    plant.ahead_ms.store(60_000, std::sync::atomic::Ordering::Relaxed);

    for (boot, ancestors, ignore_other_clusters, is_reported) in [
        (2, vec![], false, true),
        (3, vec![], true, false),
        (4, vec![LOST.to_owned()], false, false),
    ] {
        let own = depot.list(HISTORY).await.unwrap().into_iter().map(|object| object.name);
        depot.delete(&own.collect::<Vec<_>>()).await.unwrap();
        let spool = tempfile::tempdir().unwrap();
        let settings = KeeperSettings {
            ancestors,
            ignore_other_clusters,
            ..settings(spool.path())
        };
        let node = keeper(&plant, (1, boot), depot.clone(), settings);
        if is_reported {
            assert!(problem_reported(&node, ProblemKind::Unrestored).await.contains(LOST));
        }
        let found = super::unrestored::find(&node.desk, &history()).await.unwrap();
        assert_eq!(found.is_some(), is_reported, "boot {boot}");
    }
}

#[tokio::test]
async fn a_lost_or_damaged_object_is_repaired_by_a_new_full_backup() {
    for fault in [
        "log deleted",
        "log emptied",
        "log damaged",
        "base deleted",
        "base damaged",
    ] {
        let (plant, store, dir) = begin();
        let depot = store.depot();
        let log = closed_log(&plant, &depot, dir.path()).await;
        let keeper = keeper(&plant, (1, 2), depot.clone(), settings(dir.path()));
        let base = backed_up(&plant, &depot).await.bases[&ShardId(1)][0].object.clone();
        let (object, damaged_at) = (if fault.starts_with("log") { log } else { base }, plant.now());
        match fault.split_once(' ').unwrap().1 {
            "deleted" => depot.delete(&[object]).await.unwrap(),
            "emptied" => depot.put(&object, Vec::new()).await.unwrap(),
            _ => flip_bit(&depot, &object).await,
        }
        eventually(fault, async || {
            let found = verify(&depot, &history(), &mut |_| {}).await.unwrap();
            let repaired = found.windows.last().filter(|window| window.from >= damaged_at);
            repaired.copied().ok_or(format!("{found:?}"))
        })
        .await;
        reported_after(&keeper, plant.now()).await;
        assert_restored(&plant, &depot).await;
    }
}

#[tokio::test]
async fn a_gap_is_reported_and_nothing_after_it_counts_as_restorable() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let log = closed_log(&plant, &depot, dir.path()).await;
    depot.delete(&[log]).await.unwrap();
    let found = verify(&depot, &history(), &mut |_| {}).await.unwrap();
    assert_eq!(
        found.holes.len(),
        plant.shards().len(),
        "the newest log object is missing: {found:?}"
    );
    assert!(
        found.windows.last().map(|window| window.to) < found.reported,
        "{found:?}"
    );

    // This node leads nothing, so it cannot repair the gap.
    let observer = keeper(&plant, (2, 1), depot.clone(), settings(dir.path()));
    problem_reported(&observer, ProblemKind::Gap).await;
    assert!(observer.state().restorable < found.reported);
}

#[tokio::test]
async fn an_emptied_store_is_still_reported_after_the_repair() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let keeper = keeper(&plant, (1, 1), depot.clone(), settings(dir.path()));
    reported_after(&keeper, plant.now()).await;
    let listed = depot.list(&history().folder).await.unwrap();
    let objects: Vec<String> = listed.into_iter().map(|object| object.name).collect();
    depot.delete(&objects).await.unwrap();
    eventually("the loss is reported", async || {
        let state = keeper.state();
        let mut messages = state.problems.iter().map(|problem| &problem.message);
        let is_reported = messages.any(|message| message.contains("disappeared"));
        is_reported.then_some(()).ok_or(format!("{state:?}"))
    })
    .await;
    reported_after(&keeper, plant.now()).await;
    let problems = keeper.state().problems;
    assert!(problems.iter().any(|problem| problem.message.contains("disappeared")));
}

#[tokio::test]
async fn nodes_that_write_to_different_stores_report_it() {
    let (plant, store, dir) = begin();
    plant.lock().leaders.insert(ShardId(1), 2);
    let keeper = keeper(&plant, (1, 1), store.depot(), settings(dir.path()));
    eventually("the first read", async || keeper.state().looked.ok_or_else(String::new)).await;
    plant.ahead_ms.store(60_000, std::sync::atomic::Ordering::Relaxed);
    eventually("only the other node's shard is named", async || {
        let message = problem_reported(&keeper, ProblemKind::Stalled).await;
        message.contains("of shard 1 to").then_some(()).ok_or(message)
    })
    .await;
    assert_eq!(keeper.state().restorable, None);
}

#[tokio::test]
async fn damaged_metadata_stops_neither_restore_nor_backup() {
    let (plant, store, dir) = begin();
    let (depot, name) = (store.depot(), history());
    closed_log(&plant, &depot, dir.path()).await;
    let reports = [name.damage_report(), name.retention_report()];
    for object in [name.reached(1), name.manifest(), name.wanted()].iter().chain(&reports) {
        depot.put(object, Vec::new()).await.unwrap();
    }
    let stray = format!("{}/.nfs0001", name.reached_all());
    depot.put(&stray, Vec::new()).await.unwrap();
    assert_restored(&plant, &depot).await;
    assert_eq!(verify(&depot, &name, &mut |_| {}).await.unwrap().damaged.len(), 2);

    write_all(&plant, "while the node is down");
    let keeper = keeper(&plant, (1, 2), depot.clone(), settings(dir.path()));
    reported_after(&keeper, plant.now()).await;
    write_all(&plant, "after the restart");
    assert_eq!(backed_up(&plant, &depot).await.holes(), []);
    assert_restored(&plant, &depot).await;
}

#[tokio::test]
async fn verify_offers_only_moments_that_intact_objects_support() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    closed_log(&plant, &depot, dir.path()).await;
    let found = survey(&depot, &history(), Scope::All).await.unwrap();
    flip_bit(&depot, &found.bases[&ShardId(0)][0].object).await;
    let found = verify(&depot, &history(), &mut |_| {}).await.unwrap();
    assert_eq!((found.windows, found.without_base), (vec![], vec!["0".to_owned()]));
}

#[tokio::test]
async fn a_refused_delete_is_reported_and_stops_no_other() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let keeper = keeper(&plant, (1, 1), depot.clone(), settings(dir.path()));
    let base = backed_up(&plant, &depot).await.bases[&ShardId(0)][0].name;
    let old = [1, 2, 3].map(|at| {
        history().base(&crate::layout::BaseName {
            at: Timestamp(at),
            ..base
        })
    });
    for object in &old {
        depot.put(object, vec!["old".into()]).await.unwrap();
    }
    *store.locked.lock().unwrap() = Some(old[0].clone());
    let hour = Duration::from_secs(3600);
    crate::retention::run_once(&depot, &history(), hour, plant.now()).await;
    assert!(problem_reported(&keeper, ProblemKind::Retention)
        .await
        .contains("Object Lock"));
    assert_eq!(depot.get(&old[1]).await, Ok(None));

    *store.locked.lock().unwrap() = None;
    crate::retention::run_once(&depot, &history(), hour, plant.now()).await;
    assert_eq!(crate::retention::last_error(&depot, &history()).await, Ok(None));
}

#[test]
fn a_log_object_is_not_rewritten_without_bound() {
    let name = crate::layout::LogName {
        begun: Timestamp(0),
        node: 1,
        boot: 1,
        number: 0,
    };
    let (mut log, mut uploaded) = (super::object::OpenLog::new(name), 0);
    for index in 1.. {
        let noise = (0..6_000_u64).flat_map(|at| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()).to_le_bytes());
        let entry = cluster::backup::Logged {
            index,
            term: 1,
            payload: Some(noise.collect()),
        };
        log.take(ShardId(0), &[entry]).unwrap();
        let sealed = log.seal((1, 1), Timestamp(index)).unwrap();
        uploaded += sealed.bytes();
        if sealed.is_last {
            break;
        }
    }
    assert!(uploaded < 5 << 20, "{uploaded}");
}

#[tokio::test]
async fn damage_in_a_log_object_affects_only_the_shard_whose_entries_it_hits() {
    let (plant, store, dir) = begin();
    let depot = store.depot();
    let log = closed_log(&plant, &depot, dir.path()).await;
    flip_bit(&depot, &log).await;
    let found = verify(&depot, &history(), &mut |_| {}).await.unwrap();
    assert_eq!((found.damaged.len(), found.holes.len()), (1, 1), "{found:?}");
}
