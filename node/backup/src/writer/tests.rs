//! Backup writer tests against a mock cluster without Raft: acknowledged writes reach the store despite failures.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::time::Timestamp;
use cluster::services::backup::BackupRow;
use node_objectstore::{BlobStore, BlobStoreError};

use super::{BackupWriter, ProblemKind};
use crate::erasure::{erase, erasures, object_name};
use crate::format::base::FullBackupReader;
use crate::inventory::{survey, verify, BackupInventory, BackupLogReplay, BackupScanScope, LogObjectCache};
use crate::layout::BackupHistory;
use crate::progress_file;
use crate::retention::delete_expired;
use crate::settings::BackupWriterSettings;
use crate::testing::{eventually, row, FakeBackupCluster, FakeBackupNode, FlakyStore, HISTORY};

const SHARDS: u16 = 3;

fn history() -> BackupHistory {
    BackupHistory::named(HISTORY)
}

/// A mock cluster, an empty store and a spool directory.
fn setup() -> (Arc<FakeBackupCluster>, Arc<FlakyStore>, tempfile::TempDir) {
    (
        FakeBackupCluster::new(SHARDS),
        Arc::default(),
        tempfile::tempdir().unwrap(),
    )
}

fn settings(dir: &Path) -> BackupWriterSettings {
    BackupWriterSettings {
        interval: Duration::from_millis(200),
        ..BackupWriterSettings::new(dir.to_owned())
    }
}

fn start_writer(
    mock_cluster: &Arc<FakeBackupCluster>,
    (node, boot): (u64, u64),
    blob_store: BlobStore,
    settings: BackupWriterSettings,
) -> BackupWriter {
    let member = FakeBackupNode {
        cluster: mock_cluster.clone(),
        node,
        boot,
    };
    BackupWriter::start(Arc::new(member), blob_store, settings).unwrap()
}

/// Waits until everything written so far can be restored.
async fn backed_up(mock_cluster: &FakeBackupCluster, blob_store: &BlobStore) -> BackupInventory {
    let now = mock_cluster.now();
    eventually("a current restore point", async || {
        let survey = survey(blob_store, &history(), BackupScanScope::All).await;
        let survey = survey.map_err(|error| error.to_string())?;
        let windows = survey.windows();
        match windows.last() {
            // A write in the same millisecond as a watermark may not be covered by it.
            Some(last) if last.to > now => Ok(survey),
            _ => Err(format!("{windows:?} at {now:?}")),
        }
    })
    .await
}

/// The rows of every shard at a restore point.
async fn restore(blob_store: &BlobStore, to: Option<Timestamp>) -> BTreeMap<ShardId, Vec<BackupRow>> {
    let survey = survey(blob_store, &history(), BackupScanScope::RestorePoint(to))
        .await
        .unwrap();
    let dir = tempfile::tempdir().unwrap();
    let cache = LogObjectCache::new(blob_store.clone(), dir.path().to_owned());
    let mut found = BTreeMap::new();
    for plan in survey.plan(to).unwrap().shards {
        let mut base = FullBackupReader::open(blob_store, &plan.base.object).await.unwrap();
        let mut all = Vec::new();
        loop {
            let rows = base.rows().await.unwrap();
            if rows.is_empty() {
                break;
            }
            all.extend(rows);
        }
        let shard = plan.shard;
        let mut replay = BackupLogReplay::new(cache.clone(), plan);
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

async fn assert_restored(mock_cluster: &FakeBackupCluster, blob_store: &BlobStore) {
    let found = restore(blob_store, None).await;
    for shard in mock_cluster.shards() {
        assert_eq!(found[&shard], mock_cluster.rows(shard), "shard {shard}");
    }
}

/// Waits until the node reports a restore point after `since`.
async fn reported_after(writer: &BackupWriter, since: Timestamp) -> Timestamp {
    eventually("a restore point", async || {
        let state = writer.state();
        state.restorable.filter(|at| *at > since).ok_or(format!("{state:?}"))
    })
    .await
}

async fn problem_reported(writer: &BackupWriter, kind: ProblemKind) -> String {
    eventually("the problem", async || {
        let state = writer.state();
        let found = state.problems.iter().find(|problem| problem.kind == kind);
        found.map(|problem| problem.message.clone()).ok_or(format!("{state:?}"))
    })
    .await
}

/// Returns the log object of a node's first run, which has entries after the first full backups and is closed.
async fn closed_log(mock_cluster: &Arc<FakeBackupCluster>, blob_store: &BlobStore, dir: &Path) -> String {
    let first = start_writer(mock_cluster, (1, 1), blob_store.clone(), settings(dir));
    backed_up(mock_cluster, blob_store).await;
    write_all(mock_cluster, "in the first log object");
    backed_up(mock_cluster, blob_store).await;
    first.stop();
    let found = survey(blob_store, &history(), BackupScanScope::All).await.unwrap();
    found.logs.into_iter().find(|log| !log.runs.is_empty()).unwrap().object
}

async fn flip_bit(blob_store: &BlobStore, object: &str) {
    let mut bytes = blob_store.get(object).await.unwrap().unwrap().to_vec();
    // In the first frame, which only a full read verifies.
    bytes[30] ^= 1;
    blob_store.put(object, vec![bytes.into()]).await.unwrap();
}

fn write_all(mock_cluster: &FakeBackupCluster, payload: &str) {
    for shard in mock_cluster.shards() {
        mock_cluster.write(shard, payload.as_bytes());
    }
}

#[tokio::test]
async fn acknowledged_writes_become_restorable() {
    let (mock_cluster, store, dir) = setup();
    let writer = start_writer(&mock_cluster, (1, 1), store.blob_store(), settings(dir.path()));
    let mut restore_points = Vec::new();
    for round in 0..4 {
        write_all(&mock_cluster, &format!("round {round}"));
        backed_up(&mock_cluster, &store.blob_store()).await;
        restore_points.push((mock_cluster.now(), mock_cluster.rows(ShardId(1)).len()));
    }
    write_all(&mock_cluster, "the last");
    let survey = backed_up(&mock_cluster, &store.blob_store()).await;
    assert_restored(&mock_cluster, &store.blob_store()).await;
    assert!(survey.log_gaps().is_empty());
    for (restore_point, entries) in restore_points {
        if survey.windows()[0].from > restore_point {
            continue;
        }
        let found = restore(&store.blob_store(), Some(restore_point)).await;
        assert!(found[&ShardId(1)].len() >= entries, "{restore_point:?}");
    }
    reported_after(&writer, Timestamp(0)).await;
    let state = writer.state();
    assert!(state.failure.is_none() && state.problems.is_empty(), "{state:?}");
}

#[tokio::test]
async fn leader_changes_leave_no_gap() {
    let (mock_cluster, store) = (FakeBackupCluster::new(SHARDS), Arc::new(FlakyStore::default()));
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let writers = [1, 2].map(|node| {
        start_writer(
            &mock_cluster,
            (node, 1),
            store.blob_store(),
            settings(dirs[node as usize - 1].path()),
        )
    });
    backed_up(&mock_cluster, &store.blob_store()).await;
    let bases = survey(&store.blob_store(), &history(), BackupScanScope::All)
        .await
        .unwrap()
        .bases;
    for round in 0..6 {
        for shard in mock_cluster.shards() {
            mock_cluster.write(shard, format!("round {round}").as_bytes());
            let mut logs = mock_cluster.lock();
            logs.term += 1;
            let to = 1 + (round + u64::from(shard.0)) % 2;
            logs.leaders.insert(shard, to);
        }
        write_all(&mock_cluster, "by the new leader");
        if round % 2 == 0 {
            backed_up(&mock_cluster, &store.blob_store()).await;
        }
    }
    let survey = backed_up(&mock_cluster, &store.blob_store()).await;
    assert_restored(&mock_cluster, &store.blob_store()).await;
    assert_eq!(survey.bases, bases, "no new full backup was needed");
    assert_eq!(survey.log_gaps(), []);
    drop(writers);
}

/// The previous leader restarts before the new leader has read its progress.
#[tokio::test]
async fn restarted_node_republishes_its_progress() {
    let (mock_cluster, store, dir) = setup();
    let first = start_writer(&mock_cluster, (1, 1), store.blob_store(), settings(dir.path()));
    let before = backed_up(&mock_cluster, &store.blob_store()).await;
    drop(first);
    write_all(&mock_cluster, "written while no writer runs");
    {
        let mut logs = mock_cluster.lock();
        logs.term += 1;
        logs.leaders.values_mut().for_each(|leader| *leader = 2);
    }
    let back = start_writer(&mock_cluster, (1, 2), store.blob_store(), settings(dir.path()));
    eventually("a progress file from the second run", async || {
        let published = progress_file::read_for_nodes(&store.blob_store(), &history(), &[1])
            .await
            .unwrap();
        if published.iter().any(|reached| reached.boot == 2) {
            Ok(())
        } else {
            Err(format!("{published:?}"))
        }
    })
    .await;
    let other = tempfile::tempdir().unwrap();
    let next = start_writer(&mock_cluster, (2, 1), store.blob_store(), settings(other.path()));
    write_all(&mock_cluster, "by the new leader");
    let after = backed_up(&mock_cluster, &store.blob_store()).await;
    assert_eq!(after.bases, before.bases, "no new full backup was needed");
    assert_eq!(after.log_gaps(), []);
    assert_restored(&mock_cluster, &store.blob_store()).await;
    drop((back, next));
}

#[tokio::test]
async fn store_outage_loses_no_data() {
    let (mock_cluster, store, dir) = setup();
    let writer = start_writer(&mock_cluster, (1, 1), store.blob_store(), settings(dir.path()));
    let before = backed_up(&mock_cluster, &store.blob_store()).await;
    store.set_unreachable(true);
    for round in 0..5 {
        let taken = writer.shared.lock().spool.bytes();
        write_all(&mock_cluster, &format!("round {round}"));
        // The Raft log is purged without waiting for the backup.
        eventually("the entries in the spool", async || {
            // An object with only watermarks also grows the spool.
            let is_collected = mock_cluster.shards().into_iter().all(|shard| {
                let end = mock_cluster.rows(shard).len() as u64;
                writer.shared.lock().shards[&shard].position.index == end
            });
            let state = writer.state();
            if is_collected && state.spool_bytes > taken && state.failure.is_some() {
                Ok(())
            } else {
                Err(format!("{state:?}"))
            }
        })
        .await;
        mock_cluster.purge();
    }
    let failure = writer.state().failure.unwrap();
    assert!(failure.error.contains("the network is down"), "{failure:?}");
    store.set_unreachable(false);
    let after = backed_up(&mock_cluster, &store.blob_store()).await;
    assert_eq!(after.bases, before.bases, "no new full backup was needed");
    assert_restored(&mock_cluster, &store.blob_store()).await;
    assert_eq!(writer.state().failure, None);
}

#[tokio::test]
async fn spool_overflow_triggers_full_backups() {
    let (mock_cluster, store, dir) = setup();
    let settings = BackupWriterSettings {
        spool_bytes_max: 1,
        ..settings(dir.path())
    };
    let writer = start_writer(&mock_cluster, (1, 1), store.blob_store(), settings);
    backed_up(&mock_cluster, &store.blob_store()).await;
    let before = mock_cluster.now();
    write_all(&mock_cluster, "before it");
    backed_up(&mock_cluster, &store.blob_store()).await;
    store.set_unreachable(true);
    // More data than fits in one object.
    let mut noise = 1_u64;
    for _ in 0..10 {
        let bytes = (0..1 << 17).flat_map(|_| {
            noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (noise ^ noise >> 33).to_le_bytes()
        });
        let bytes: Vec<u8> = bytes.collect();
        mock_cluster
            .shards()
            .iter()
            .for_each(|shard| mock_cluster.write(*shard, &bytes));
    }
    eventually("a loss", async || {
        let lost = writer
            .shared
            .lock()
            .checkpoints(mock_cluster.now())
            .iter()
            .all(|checkpoint| checkpoint.complete_since.is_none());
        if lost {
            Ok(())
        } else {
            Err("nothing is lost".to_owned())
        }
    })
    .await;
    mock_cluster.purge();
    store.set_unreachable(false);
    write_all(&mock_cluster, "after it");
    let after = backed_up(&mock_cluster, &store.blob_store()).await;
    assert_restored(&mock_cluster, &store.blob_store()).await;
    assert!(
        after.windows().len() > 1,
        "a gap must be reported: {:?}",
        after.windows()
    );
    let old = restore(&store.blob_store(), Some(before)).await;
    let old = &old[&ShardId(0)];
    // Mock entries have no timestamps, so the restore may include the second one.
    let is_old = (1..=2).contains(&old.len()) && old[..] == mock_cluster.rows(ShardId(0))[..old.len()];
    assert!(is_old, "restore points before the gap must remain: {} rows", old.len());
}

#[tokio::test]
async fn restarted_node_resumes_backup() {
    let (mock_cluster, store, dir) = setup();
    let first = start_writer(&mock_cluster, (1, 1), store.blob_store(), settings(dir.path()));
    let bases = backed_up(&mock_cluster, &store.blob_store()).await.bases;
    store.set_unreachable(true);
    write_all(&mock_cluster, "before the stop");
    first.stop();
    assert!(first.state().spool_bytes > 0);
    store.set_unreachable(false);
    write_all(&mock_cluster, "while it is down");
    let _second = start_writer(&mock_cluster, (1, 2), store.blob_store(), settings(dir.path()));
    let survey = backed_up(&mock_cluster, &store.blob_store()).await;
    assert_eq!(survey.bases, bases);
    assert_restored(&mock_cluster, &store.blob_store()).await;
}

#[tokio::test]
async fn retention_deletes_old_objects_and_rest_restores() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let _writer = start_writer(&mock_cluster, (1, 1), blob_store.clone(), settings(dir.path()));
    let bases = async || blob_store.list(&history().bases()).await.unwrap().len();
    for round in 0..2 {
        write_all(&mock_cluster, &format!("round {round}"));
        backed_up(&mock_cluster, &blob_store).await;
        crate::full_backup_request::submit(&blob_store, &history(), mock_cluster.now())
            .await
            .unwrap();
        let (before, shards) = (bases().await, mock_cluster.shards().len());
        eventually("new full backups", async || match bases().await {
            now if now >= before + shards => Ok(()),
            now => Err(format!("{now} full backups, previously {before}")),
        })
        .await;
    }
    let before = bases().await;
    let week = Duration::from_secs(7 * 24 * 3600);
    assert_eq!(
        delete_expired(&blob_store, &history(), week, mock_cluster.now()).await,
        Ok(0)
    );
    let deleted = delete_expired(&blob_store, &history(), Duration::ZERO, mock_cluster.now())
        .await
        .unwrap();
    assert!(deleted > 0, "{before} full backups");
    assert!(
        bases().await >= mock_cluster.shards().len(),
        "each shard retains one full backup"
    );
    write_all(&mock_cluster, "afterwards");
    backed_up(&mock_cluster, &blob_store).await;
    assert_restored(&mock_cluster, &blob_store).await;
}

#[tokio::test]
async fn emptied_store_is_refilled() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let _writer = start_writer(&mock_cluster, (1, 1), blob_store.clone(), settings(dir.path()));
    backed_up(&mock_cluster, &blob_store).await;
    let all = blob_store
        .list(HISTORY)
        .await
        .unwrap()
        .into_iter()
        .map(|listed| listed.name);
    blob_store.delete(&all.collect::<Vec<_>>()).await.unwrap();
    mock_cluster.purge();
    write_all(&mock_cluster, "after the loss");
    backed_up(&mock_cluster, &blob_store).await;
    assert_restored(&mock_cluster, &blob_store).await;
}

#[tokio::test]
async fn verify_names_corrupt_object() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let writer = start_writer(&mock_cluster, (1, 1), blob_store.clone(), settings(dir.path()));
    backed_up(&mock_cluster, &blob_store).await;
    write_all(&mock_cluster, "in the log");
    let survey = backed_up(&mock_cluster, &blob_store).await;
    writer.stop();
    let intact = verify(&blob_store, &history(), &mut |_| {}).await.unwrap();
    assert_eq!((intact.damaged.len(), intact.without_base.len()), (0, 0), "{intact:?}");
    assert_eq!(intact.read.bytes, intact.read.bytes_total);

    let base = &survey.bases[&ShardId(2)][0].object;
    let mut bytes = blob_store.get(base).await.unwrap().unwrap().to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    blob_store.put(base, vec![bytes.into()]).await.unwrap();
    let log = survey.logs.iter().find(|log| !log.runs.is_empty()).unwrap();
    blob_store.delete(std::slice::from_ref(&log.object)).await.unwrap();
    let found = verify(&blob_store, &history(), &mut |_| {}).await.unwrap();
    assert!(
        matches!(&found.damaged[..], [BlobStoreError::Damaged { object, .. }] if object == base),
        "{:?}",
        found.damaged
    );
    assert_ne!(found.windows, intact.windows, "a part of the log is missing");
}

#[tokio::test]
async fn erasure_survives_store_outage() {
    let (mock_cluster, store, dir) = setup();
    let device = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("lamp-1").unwrap());
    store.set_unreachable(true);
    let first = start_writer(&mock_cluster, (1, 1), store.blob_store(), settings(dir.path()));
    first.erase(device.clone(), Timestamp(5)).unwrap();
    first.erase(device.clone(), Timestamp(7)).unwrap();
    first.stop();
    store.set_unreachable(false);
    let _second = start_writer(&mock_cluster, (1, 2), store.blob_store(), settings(dir.path()));
    eventually("the erasure", async || {
        let found = erasures(&store.blob_store(), &history())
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
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let device = |id: &str| DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap());
    let node = start_writer(&mock_cluster, (1, 1), blob_store.clone(), settings(dir.path()));
    backed_up(&mock_cluster, &blob_store).await;
    // One that only the store has, as after an upgrade, and one that is older than every full backup.
    let (lamp, at) = (device("lamp"), mock_cluster.now());
    erase(&blob_store, &history(), &node.erasure(lamp.clone(), at))
        .await
        .unwrap();
    node.replicate_erasure(device("expired"), Timestamp(5)).await;
    let expected = [(lamp.clone(), at)];
    eventually("the catalog lists the retained erasure", async || {
        let listed: Vec<_> = mock_cluster.lock().erasures.iter().cloned().collect();
        (listed == expected).then_some(()).ok_or(format!("{listed:?}"))
    })
    .await;

    blob_store.delete(&[object_name(&history(), &lamp, at)]).await.unwrap();
    eventually("the record is rewritten", async || {
        let found = erasures(&blob_store, &history()).await.unwrap().devices;
        (found == expected).then_some(()).ok_or(format!("{found:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_new_cluster_reports_the_backup_of_a_stopped_one() {
    const LOST: &str = "lost-00000001";
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let first = start_writer(&mock_cluster, (1, 1), blob_store.clone(), settings(dir.path()));
    backed_up(&mock_cluster, &blob_store).await;
    first.stop();
    for object in blob_store.list(HISTORY).await.unwrap() {
        let bytes = blob_store.get(&object.name).await.unwrap().unwrap();
        blob_store
            .put(&object.name.replace(HISTORY, LOST), vec![bytes])
            .await
            .unwrap();
    }
    mock_cluster
        .ahead_ms
        .store(60_000, std::sync::atomic::Ordering::Relaxed);

    for (boot, ancestors, ignore_other_clusters, is_reported) in [
        (2, vec![], false, true),
        (3, vec![], true, false),
        (4, vec![LOST.to_owned()], false, false),
    ] {
        let own = blob_store
            .list(HISTORY)
            .await
            .unwrap()
            .into_iter()
            .map(|object| object.name);
        blob_store.delete(&own.collect::<Vec<_>>()).await.unwrap();
        let spool = tempfile::tempdir().unwrap();
        let settings = BackupWriterSettings {
            ancestors,
            ignore_other_clusters,
            ..settings(spool.path())
        };
        let node = start_writer(&mock_cluster, (1, boot), blob_store.clone(), settings);
        if is_reported {
            assert!(problem_reported(&node, ProblemKind::Unrestored).await.contains(LOST));
        }
        let found = super::unrestored::find(&node.shared, &history()).await.unwrap();
        assert_eq!(found.is_some(), is_reported, "boot {boot}");
    }
}

#[tokio::test]
async fn a_lost_or_corrupt_object_is_repaired_by_a_new_full_backup() {
    for fault in [
        "log deleted",
        "log emptied",
        "log damaged",
        "base deleted",
        "base damaged",
    ] {
        let (mock_cluster, store, dir) = setup();
        let blob_store = store.blob_store();
        let log = closed_log(&mock_cluster, &blob_store, dir.path()).await;
        let writer = start_writer(&mock_cluster, (1, 2), blob_store.clone(), settings(dir.path()));
        let base = backed_up(&mock_cluster, &blob_store).await.bases[&ShardId(1)][0]
            .object
            .clone();
        let (object, damaged_at) = (if fault.starts_with("log") { log } else { base }, mock_cluster.now());
        match fault.split_once(' ').unwrap().1 {
            "deleted" => blob_store.delete(&[object]).await.unwrap(),
            "emptied" => blob_store.put(&object, Vec::new()).await.unwrap(),
            _ => flip_bit(&blob_store, &object).await,
        }
        eventually(fault, async || {
            let found = verify(&blob_store, &history(), &mut |_| {}).await.unwrap();
            let repaired = found.windows.last().filter(|window| window.from >= damaged_at);
            repaired.copied().ok_or(format!("{found:?}"))
        })
        .await;
        reported_after(&writer, mock_cluster.now()).await;
        assert_restored(&mock_cluster, &blob_store).await;
    }
}

#[tokio::test]
async fn a_gap_is_reported_and_nothing_after_it_counts_as_restorable() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let log = closed_log(&mock_cluster, &blob_store, dir.path()).await;
    blob_store.delete(&[log]).await.unwrap();
    let found = verify(&blob_store, &history(), &mut |_| {}).await.unwrap();
    assert_eq!(
        found.holes.len(),
        mock_cluster.shards().len(),
        "the newest log object is missing: {found:?}"
    );
    assert!(
        found.windows.last().map(|window| window.to) < found.reported,
        "{found:?}"
    );

    // This node leads nothing, so it cannot repair the gap.
    let observer = start_writer(&mock_cluster, (2, 1), blob_store.clone(), settings(dir.path()));
    problem_reported(&observer, ProblemKind::Gap).await;
    assert!(observer.state().restorable < found.reported);
}

#[tokio::test]
async fn an_emptied_store_is_still_reported_after_the_repair() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let writer = start_writer(&mock_cluster, (1, 1), blob_store.clone(), settings(dir.path()));
    reported_after(&writer, mock_cluster.now()).await;
    let listed = blob_store.list(&history().folder).await.unwrap();
    let objects: Vec<String> = listed.into_iter().map(|object| object.name).collect();
    blob_store.delete(&objects).await.unwrap();
    eventually("the loss is reported", async || {
        let state = writer.state();
        let mut messages = state.problems.iter().map(|problem| &problem.message);
        let is_reported = messages.any(|message| message.contains("disappeared"));
        is_reported.then_some(()).ok_or(format!("{state:?}"))
    })
    .await;
    reported_after(&writer, mock_cluster.now()).await;
    let problems = writer.state().problems;
    assert!(problems.iter().any(|problem| problem.message.contains("disappeared")));
}

#[tokio::test]
async fn nodes_that_write_to_different_stores_report_it() {
    let (mock_cluster, store, dir) = setup();
    mock_cluster.lock().leaders.insert(ShardId(1), 2);
    let writer = start_writer(&mock_cluster, (1, 1), store.blob_store(), settings(dir.path()));
    eventually("the first read", async || {
        writer.state().last_polled.ok_or_else(String::new)
    })
    .await;
    mock_cluster
        .ahead_ms
        .store(60_000, std::sync::atomic::Ordering::Relaxed);
    eventually("only the other node's shard is named", async || {
        let message = problem_reported(&writer, ProblemKind::Stalled).await;
        message.contains("of shard 1 to").then_some(()).ok_or(message)
    })
    .await;
    assert_eq!(writer.state().restorable, None);
}

#[tokio::test]
async fn damaged_metadata_stops_neither_restore_nor_backup() {
    let (mock_cluster, store, dir) = setup();
    let (blob_store, name) = (store.blob_store(), history());
    closed_log(&mock_cluster, &blob_store, dir.path()).await;
    let reports = [name.damage_report(), name.retention_report()];
    for object in [name.progress_file(1), name.manifest(), name.full_backup_request()]
        .iter()
        .chain(&reports)
    {
        blob_store.put(object, Vec::new()).await.unwrap();
    }
    let stray = format!("{}/.nfs0001", name.progress_folder());
    blob_store.put(&stray, Vec::new()).await.unwrap();
    assert_restored(&mock_cluster, &blob_store).await;
    assert_eq!(verify(&blob_store, &name, &mut |_| {}).await.unwrap().damaged.len(), 2);

    write_all(&mock_cluster, "while the node is down");
    let writer = start_writer(&mock_cluster, (1, 2), blob_store.clone(), settings(dir.path()));
    reported_after(&writer, mock_cluster.now()).await;
    write_all(&mock_cluster, "after the restart");
    assert_eq!(backed_up(&mock_cluster, &blob_store).await.log_gaps(), []);
    assert_restored(&mock_cluster, &blob_store).await;
}

#[tokio::test]
async fn verify_reports_only_intact_restore_points() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    closed_log(&mock_cluster, &blob_store, dir.path()).await;
    let found = survey(&blob_store, &history(), BackupScanScope::All).await.unwrap();
    flip_bit(&blob_store, &found.bases[&ShardId(0)][0].object).await;
    let found = verify(&blob_store, &history(), &mut |_| {}).await.unwrap();
    assert_eq!((found.windows, found.without_base), (vec![], vec!["0".to_owned()]));
}

#[tokio::test]
async fn failed_delete_is_reported_and_others_proceed() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let writer = start_writer(&mock_cluster, (1, 1), blob_store.clone(), settings(dir.path()));
    let base = backed_up(&mock_cluster, &blob_store).await.bases[&ShardId(0)][0].name;
    let old = [1, 2, 3].map(|at| {
        history().base(&crate::layout::FullBackupName {
            at: Timestamp(at),
            ..base
        })
    });
    for object in &old {
        blob_store.put(object, vec!["old".into()]).await.unwrap();
    }
    *store.locked.lock().unwrap() = Some(old[0].clone());
    let hour = Duration::from_secs(3600);
    crate::retention::run_once(&blob_store, &history(), hour, mock_cluster.now()).await;
    assert!(problem_reported(&writer, ProblemKind::Retention)
        .await
        .contains("Object Lock"));
    assert_eq!(blob_store.get(&old[1]).await, Ok(None));

    *store.locked.lock().unwrap() = None;
    crate::retention::run_once(&blob_store, &history(), hour, mock_cluster.now()).await;
    assert_eq!(crate::retention::last_error(&blob_store, &history()).await, Ok(None));
}

#[test]
fn log_object_rewrites_are_limited() {
    let name = crate::layout::LogObjectName {
        started: Timestamp(0),
        node: 1,
        boot: 1,
        number: 0,
    };
    let (mut log, mut uploaded) = (super::object::OpenLogObject::new(name), 0);
    for index in 1.. {
        let noise = (0..6_000_u64).flat_map(|at| xxhash_rust::xxh3::xxh3_64(&at.to_le_bytes()).to_le_bytes());
        let entry = cluster::services::backup::PlainLogEntry {
            index,
            term: 1,
            payload: Some(noise.collect()),
        };
        log.append(ShardId(0), &[entry], None).unwrap();
        let sealed = log.seal((1, 1), Timestamp(index)).unwrap();
        uploaded += sealed.bytes();
        if sealed.is_last {
            break;
        }
    }
    assert!(uploaded < 5 << 20, "{uploaded}");
}

#[tokio::test]
async fn log_corruption_affects_only_its_shard() {
    let (mock_cluster, store, dir) = setup();
    let blob_store = store.blob_store();
    let log = closed_log(&mock_cluster, &blob_store, dir.path()).await;
    flip_bit(&blob_store, &log).await;
    let found = verify(&blob_store, &history(), &mut |_| {}).await.unwrap();
    assert_eq!((found.damaged.len(), found.holes.len()), (1, 1), "{found:?}");
}
