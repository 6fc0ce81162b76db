//! Decides when retention has deleted enough to pay for a compaction of the whole state store
//! (`docs/internals/adr/0115`). Expired packs are spread over all files, so a smaller range would not be cheaper per
//! freed byte.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::keys::KeySpace;
use crate::raft::machine::GroupShared;
use crate::shard::metering::query;

pub const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The approximate size of a stored message without its payload.
const MESSAGE_OVERHEAD_BYTES: i64 = 64;
/// A node that stores less per check is quiet: it has CPU to spare, and RocksDB rarely compacts by itself.
const QUIET_BYTES_MAX: i64 = 256 << 10;
/// A quiet node rewrites up to this many bytes per deleted byte.
const QUIET_REWRITE_FACTOR: i64 = 8;
const DELETED_BYTES_MIN: i64 = 1 << 20;
/// The deletions before a replica's first check may be compacted already. They pay only for a small store.
const EARLIER_BYTES_MAX: i64 = 2 << 20;

/// The running totals of one replica.
#[derive(Clone, Copy, Default)]
pub struct ReplicaTotals {
    messages: i64,
    payload_bytes: i64,
    retained_payload_bytes: i64,
    feed_trimmed_bytes: i64,
}

impl ReplicaTotals {
    /// Covers only what is written to the store. Blocks.
    pub fn read(shared: &GroupShared) -> io::Result<(KeySpace, Self)> {
        let space = shared.space();
        let usage = query::totals(&*shared.store.view(), space)?;
        let totals = Self {
            messages: usage.iter().map(|tenant| tenant.messages).sum(),
            payload_bytes: usage.iter().map(|tenant| tenant.bytes).sum(),
            retained_payload_bytes: usage.iter().map(|tenant| tenant.stored_bytes).sum(),
            feed_trimmed_bytes: shared.published().feed_trimmed_bytes.load(Ordering::Relaxed) as i64,
        };
        Ok((space, totals))
    }

    /// The uncompressed size of average messages with this much payload.
    fn with_overhead(&self, payload_bytes: i64) -> i64 {
        let average = self.payload_bytes / self.messages.max(1);
        let messages = payload_bytes.checked_div(average).unwrap_or(0);
        (payload_bytes + messages * MESSAGE_OVERHEAD_BYTES).max(0)
    }
}

#[derive(Default)]
pub struct ExpiredSpace {
    replicas: BTreeMap<KeySpace, ReplicaTotals>,
    /// Since the last compaction.
    deleted_bytes: i64,
    /// The part of them that exceeds the writes. The writes make RocksDB compact the rest.
    surplus_bytes: i64,
    /// Since the last check.
    ingested_bytes: i64,
}

impl ExpiredSpace {
    pub fn record(&mut self, replicas: BTreeMap<KeySpace, ReplicaTotals>) {
        for (space, now) in &replicas {
            let Some(before) = self.replicas.get(space) else {
                let earlier = now.with_overhead(now.payload_bytes - now.retained_payload_bytes);
                self.deleted_bytes += earlier.min(EARLIER_BYTES_MAX);
                continue;
            };
            let ingested = now.payload_bytes - before.payload_bytes;
            let expired = ingested - (now.retained_payload_bytes - before.retained_payload_bytes);
            self.ingested_bytes += now.with_overhead(ingested);
            let deleted = now.with_overhead(expired) + (now.feed_trimmed_bytes - before.feed_trimmed_bytes).max(0);
            self.deleted_bytes += deleted;
            // A message is written to its pack and to the feed.
            self.surplus_bytes += deleted - 2 * now.with_overhead(ingested);
        }
        self.surplus_bytes = self.surplus_bytes.max(0);
        self.replicas = replicas;
    }

    /// Ends a check. If it returns `true`, the caller must compact the store, whose files have `file_bytes`.
    pub fn take_compaction(&mut self, file_bytes: u64) -> bool {
        let is_quiet = std::mem::take(&mut self.ingested_bytes) <= QUIET_BYTES_MAX;
        let (deleted, factor) = if is_quiet {
            (self.deleted_bytes, QUIET_REWRITE_FACTOR)
        } else {
            (self.surplus_bytes, 1)
        };
        // Well compressed files cost more to rewrite than their size suggests.
        let retained: i64 = self
            .replicas
            .values()
            .map(|it| it.with_overhead(it.retained_payload_bytes))
            .sum();
        let is_due = deleted >= (retained.max(file_bytes as i64) / factor).max(DELETED_BYTES_MIN);
        if is_due {
            (self.deleted_bytes, self.surplus_bytes) = (0, 0);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SHARD;

    #[test]
    fn compactions_are_proportional_to_the_deleted_bytes() {
        let space = KeySpace {
            shard: SHARD,
            generation: 0,
        };
        // Sizes are in MiB. Each case repeats its change for 100 checks.
        for (case, files, retained, ingested, expired, feed, compactions) in [
            ("idle", 100_u64, 100_i64, 0_i64, 0_i64, 0_i64, 0),
            ("only ingest", 100, 100, 5, 0, 0, 0),
            ("large history", 100_000, 100_000, 0, 5, 0, 0),
            ("compressed history", 100, 100_000, 0, 5, 0, 0),
            ("steady state", 200, 100, 5, 5, 5, 0),
            ("shrinking under load", 200, 100, 5, 10, 5, 2),
            ("ingest has stopped", 200, 100, 0, 1, 0, 4),
            ("only the feed expires", 200, 0, 0, 0, 1, 4),
        ] {
            let mut tracker = ExpiredSpace::default();
            let due = (0..=100_i64).filter(|&check| {
                let totals = ReplicaTotals {
                    messages: retained + check * ingested,
                    payload_bytes: (retained + check * ingested) << 20,
                    retained_payload_bytes: (retained + check * (ingested - expired)) << 20,
                    feed_trimmed_bytes: (check * feed) << 20,
                };
                tracker.record([(space, totals)].into());
                tracker.take_compaction(files << 20)
            });
            assert_eq!(due.count(), compactions, "{case}");
        }
    }
}
