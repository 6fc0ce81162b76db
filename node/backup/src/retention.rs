//! Deletes what no moment needs that is kept. The catalog's leader does it, now and then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::ShardId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::depot::{Depot, DepotError, Listed};
use crate::keeper::Groups;
use crate::layout::{BaseName, History, LogName};
use crate::library::{histories, DamageReport, LOG_OPEN_MAX_MS};
use crate::lineage::{are_related, last_write, unless_foreign, Lineage};
use crate::manifest::Manifest;
use crate::settings::{KeeperSettings, KEEP_DEFAULT};
use crate::{erasure, reached};

const PAUSE: Duration = Duration::from_secs(3600);
/// After a start, until the node knows what there is.
const FIRST_PAUSE: Duration = Duration::from_secs(60);

/// The result of the last run. It is in the store so that every node can report a failure.
#[derive(Debug, Default, Serialize, Deserialize)]
struct RetentionReport {
    error: Option<String>,
}

pub(crate) async fn run(groups: &dyn Groups, depot: &Depot, settings: &KeeperSettings) {
    sleep(FIRST_PAUSE).await;
    loop {
        let history = groups.history().filter(|_| groups.led().contains(&ShardId::CATALOG));
        if let Some(history) = history {
            // A clock correction does not age backups. A store in a local directory has the same wrong clock.
            let keep_ms = u64::try_from(settings.keep.as_millis()).unwrap_or(u64::MAX);
            let now = groups.clock_steps().cutoff(groups.now(), keep_ms).plus_millis(keep_ms);
            run_once(depot, &history, settings.keep, now).await;
        }
        sleep(PAUSE).await;
    }
}

/// Applies the retention period, and records the result for [`last_error`].
pub(crate) async fn run_once(depot: &Depot, history: &History, keep: Duration, now: Timestamp) {
    let result = tidy(depot, history, keep, now).await;
    match &result {
        Ok(0) => {}
        Ok(objects) => tracing::info!(objects, "deleted backups that are older than backup.keep"),
        Err(error) => tracing::warn!(%error, "old backups were not deleted; the next hour tries again"),
    }
    let error = result.err().map(|error| error.to_string());
    if last_error(depot, history).await.as_ref() != Ok(&error) {
        if let Err(error) = depot
            .put_json(&history.retention_report(), &RetentionReport { error })
            .await
        {
            tracing::warn!(%error, "failed to record the result of backup retention");
        }
    }
}

/// Why the last run failed, if it did.
pub(crate) async fn last_error(depot: &Depot, history: &History) -> Result<Option<String>, DepotError> {
    let report: Option<RetentionReport> = depot.get_json_if_valid(&history.retention_report()).await?;
    Ok(report.and_then(|report| report.error))
}

/// Deletes what has expired in this backup and in related ones; returns the number of deleted objects.
///
/// # Errors
/// See [`DepotError`]; some may be deleted.
pub async fn tidy(depot: &Depot, current: &History, keep: Duration, now: Timestamp) -> Result<usize, DepotError> {
    // The store has a clock of its own: a wrong one here shall not delete everything.
    let told = depot.list(&current.reached_all()).await?;
    let Some(stores_now) = told.iter().map(|listed| listed.written).max() else {
        return Ok(0);
    };
    let now = now.min(stores_now);
    depot.forget_unfinished().await;
    let mut found = Found::of(&depot.list(&current.folder).await?);
    let damaged = DamageReport::read(depot, current).await?.objects;
    found.damaged = damaged.into_iter().map(|damaged| damaged.object).collect();
    let mut expired = found.expired(&groups_of(depot, current).await?, before(now, keep));
    let relatives = expired_relatives(depot, current, keep, now).await?;
    expired.objects.extend(relatives.objects);
    depot.delete(&expired.objects).await?;

    // An erasure is needed for as long as a full backup from before it exists.
    let oldest = expired.oldest_kept.min(relatives.oldest_kept);
    let oldest = oldest.minus_millis(LOG_OPEN_MAX_MS);
    let erasures = depot.list(&current.erased_all()).await?.into_iter();
    let erasures = erasures.map(|listed| listed.name);
    let mut needless: Vec<String> = erasures
        .filter(|name| erasure::parse_name(name).is_some_and(|(at, _)| at < oldest))
        .collect();
    needless.extend(relatives.metadata);
    depot.delete(&needless).await?;
    Ok(expired.objects.len() + needless.len())
}

/// Erasures before this time have expired: neither this backup nor a related one has a full backup from before them.
/// Never earlier than the limit by which [`tidy`] has deleted their records, unless there is no full backup at all.
pub(crate) async fn erasure_cutoff(depot: &Depot, current: &History) -> Result<Timestamp, DepotError> {
    let lineage = Lineage::read(depot, current).await?;
    let mut oldest: Vec<Timestamp> = Vec::new();
    for other in histories(depot, None).await? {
        let of_other = unless_foreign(Lineage::read(depot, &other).await, (current, &other))?;
        let is_related = |of_other: Lineage| are_related((current, &lineage), (&other, &of_other));
        if other == *current || of_other.is_some_and(is_related) {
            let bases = depot.list(&other.bases()).await?;
            let times = bases.iter().filter_map(|base| BaseName::parse(&base.name));
            oldest.extend(times.map(|base| base.at).min());
        }
    }
    let oldest = oldest.into_iter().min().unwrap_or_default();
    Ok(oldest.minus_millis(LOG_OPEN_MAX_MS))
}

fn before(now: Timestamp, period: Duration) -> Timestamp {
    now.minus_millis(u64::try_from(period.as_millis()).unwrap_or(u64::MAX))
}

/// The expired backups of related clusters.
struct ExpiredRelatives {
    /// Full backups and log objects.
    objects: Vec<String>,
    /// Deleted last, so that an interrupted run still finds the lineage and the erasures.
    metadata: Vec<String>,
    /// The time of the oldest full backup that remains in a related backup.
    oldest_kept: Timestamp,
}

/// A related backup expires as a whole, once its cluster has written nothing for the longer of the two retention
/// periods.
async fn expired_relatives(
    depot: &Depot,
    current: &History,
    keep: Duration,
    now: Timestamp,
) -> Result<ExpiredRelatives, DepotError> {
    let lineage = Lineage::read(depot, current).await?;
    let mut relatives = Vec::new();
    for other in histories(depot, None)
        .await?
        .into_iter()
        .filter(|other| other != current)
    {
        let of_other = unless_foreign(Lineage::read(depot, &other).await, (current, &other))?;
        if let Some(of_other) = of_other.filter(|of_other| are_related((current, &lineage), (&other, of_other))) {
            relatives.push((last_write(depot, &other).await?, other, of_other));
        }
    }
    relatives.sort_by_key(|(last_write, ..)| *last_write);
    let mut result = ExpiredRelatives {
        objects: Vec::new(),
        metadata: Vec::new(),
        oldest_kept: Timestamp(u64::MAX),
    };
    let mut oldest_remaining: Option<Timestamp> = None;
    for (last_write, other, of_other) in relatives {
        let manifest = Manifest::read(depot, &other).await?;
        let own_keep = manifest.map_or(KEEP_DEFAULT, |manifest| Duration::from_secs(manifest.keep_seconds));
        let all = depot.list(&other.folder).await?;
        // Its erasures may apply to an older backup that has a longer retention period.
        let has_erasures = all.iter().any(|listed| listed.name.starts_with(&other.erased_all()));
        let is_needed = has_erasures && oldest_remaining.is_some_and(|older| of_other.has_replaced(older, last_write));
        let oldest_wanted = match is_needed {
            true => Timestamp(0),
            false => before(now, keep.max(own_keep)),
        };
        let expired = Found::of(&all).over(&all, oldest_wanted);
        if expired.objects.is_empty() {
            oldest_remaining.get_or_insert(last_write);
        }
        result.oldest_kept = result.oldest_kept.min(expired.oldest_kept);
        for name in expired.objects {
            match name.ends_with(".json") {
                true => result.metadata.push(name),
                false => result.objects.push(name),
            }
        }
    }
    Ok(result)
}

async fn groups_of(depot: &Depot, history: &History) -> Result<BTreeSet<ShardId>, DepotError> {
    let all = reached::read_all(depot, history).await?;
    let shard_count = all.iter().map(|reached| reached.shard_count).max().unwrap_or(0);
    Ok(reached::groups(shard_count).collect())
}

struct Found {
    /// By shard, oldest first.
    bases: BTreeMap<ShardId, Vec<(Timestamp, String)>>,
    logs: Vec<(Timestamp, String)>,
    /// A damaged full backup does not replace the one before it.
    damaged: BTreeSet<String>,
}

#[derive(Debug, PartialEq, Eq)]
struct Expired {
    objects: Vec<String>,
    /// When the oldest base was made that stays; 0 where that is not known.
    oldest_kept: Timestamp,
}

const NOTHING: Expired = Expired {
    objects: Vec::new(),
    oldest_kept: Timestamp(0),
};

impl Found {
    fn of(all: &[Listed]) -> Self {
        let (mut bases, mut logs) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for Listed { name, .. } in all {
            if let Some(base) = BaseName::parse(name) {
                bases.entry(base.shard).or_default().push((base.at, name.clone()));
            } else if let Some(log) = LogName::parse(name) {
                logs.push((log.begun, name.clone()));
            }
        }
        bases.values_mut().for_each(|of_shard| of_shard.sort_unstable());
        Self {
            bases,
            logs,
            damaged: BTreeSet::new(),
        }
    }

    /// Everything, once nothing in it is young enough.
    fn over(self, all: &[Listed], oldest_wanted: Timestamp) -> Expired {
        let is_over = all.iter().all(|listed| listed.written < oldest_wanted);
        let firsts = self.bases.values().filter_map(|of_shard| Some(of_shard.first()?.0));
        match is_over {
            true => Expired {
                objects: all.iter().map(|listed| listed.name.clone()).collect(),
                oldest_kept: Timestamp(u64::MAX),
            },
            false => Expired {
                objects: Vec::new(),
                oldest_kept: firsts.min().unwrap_or_default(),
            },
        }
    }

    /// Of each shard stays the newest base from before the oldest moment, and everything behind it.
    fn expired(self, shards: &BTreeSet<ShardId>, oldest_wanted: Timestamp) -> Expired {
        if self.bases.is_empty() || shards.iter().any(|shard| !self.bases.contains_key(shard)) {
            return NOTHING;
        }
        let (mut objects, mut oldest_kept) = (Vec::new(), Timestamp(u64::MAX));
        for mut of_shard in self.bases.into_values() {
            let usable = |(at, name): &(Timestamp, String)| *at <= oldest_wanted && !self.damaged.contains(name);
            let first_kept = of_shard.iter().rposition(usable).unwrap_or(0);
            objects.extend(of_shard.drain(..first_kept).map(|(_, name)| name));
            oldest_kept = of_shard.first().map_or(oldest_kept, |(at, _)| oldest_kept.min(*at));
        }
        // An object that was begun so long before is over, and was read before the base was.
        let begun_before = oldest_kept.minus_millis(LOG_OPEN_MAX_MS);
        let logs = self.logs.into_iter().filter(|(begun, _)| *begun < begun_before);
        objects.extend(logs.map(|(_, name)| name));
        Expired { objects, oldest_kept }
    }
}

#[cfg(test)]
mod tests {
    use cluster::backup::Position;

    use super::*;

    const HOUR: u64 = 3600 * 1000;

    fn listed(name: String, written: u64) -> Listed {
        Listed {
            name,
            bytes: 1,
            written: Timestamp(written),
        }
    }

    fn base(history: &History, shard: u16, at: u64) -> Listed {
        let name = BaseName {
            shard: ShardId(shard),
            position: Position { term: 1, index: at },
            at: Timestamp(at),
        };
        listed(history.base(&name), at)
    }

    fn log(history: &History, begun: u64) -> Listed {
        let name = LogName {
            begun: Timestamp(begun),
            node: 1,
            boot: 1,
            number: 1,
        };
        listed(history.log(&name), begun)
    }

    #[test]
    fn what_the_oldest_moment_needs_stays() {
        let history = History::named("plant-0a1b2c3d");
        let bases = [(0, 10), (0, 20), (0, 30), (1, 15), (1, 40)];
        let mut all: Vec<Listed> = bases.map(|(shard, at)| base(&history, shard, at * HOUR)).into();
        all.extend([9, 12, 13, 14, 25].map(|begun| log(&history, begun * HOUR)));
        let shards = [ShardId(0), ShardId(1)].into();
        let expired = Found::of(&all).expired(&shards, Timestamp(25 * HOUR));
        let wanted = [
            base(&history, 0, 10 * HOUR),
            log(&history, 9 * HOUR),
            log(&history, 12 * HOUR),
        ];
        assert_eq!(expired.objects, wanted.map(|listed| listed.name));
        assert_eq!(expired.oldest_kept, Timestamp(15 * HOUR));

        let mut found = Found::of(&all);
        found.damaged.insert(base(&history, 0, 20 * HOUR).name);
        let expired = found.expired(&shards, Timestamp(25 * HOUR));
        assert_eq!(expired.oldest_kept, Timestamp(10 * HOUR), "its successor is damaged");

        let incomplete = [ShardId(0), ShardId(1), ShardId(2)].into();
        let expired = Found::of(&all).expired(&incomplete, Timestamp(25 * HOUR));
        assert_eq!(expired, NOTHING, "a shard has no base yet");

        // Of a cluster that was given up.
        let young = Found::of(&all).over(&all, Timestamp(40 * HOUR));
        assert_eq!((young.objects.len(), young.oldest_kept), (0, Timestamp(10 * HOUR)));
        assert_eq!(
            Found::of(&all).over(&all, Timestamp(41 * HOUR)).objects.len(),
            all.len()
        );
    }
}
