//! Purges a group's log, and tracks the snapshot transfers and the log reader that still need parts of it. The node
//! decides how much each group retains (`node/log_retention.rs`).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::Instant;

use super::group::RaftGroup;

/// [`super::group::RaftSettings::log_entries_retained`] as a limit in bytes. Under load an entry holds hundreds of
/// messages.
const LOG_BYTES_TO_KEEP: usize = 2 * 1024 * 1024;
/// Fewer small entries are not worth a purge.
const PURGE_ENTRIES_MIN: u64 = 64;
/// A log reader that has been inactive for this long no longer holds the log.
const LOG_READER_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a transfer. It exceeds the timeout of each step.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(150);

/// How long a slow follower may postpone a purge. openraft purges nothing while it streams older entries.
const PURGE_DELAY_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct LogHolds(Mutex<LogHoldState>);

#[derive(Default)]
struct LogHoldState {
    /// The position and last activity of a reader that needs the whole log.
    reader: Option<(u64, Instant)>,
    transfers: BTreeMap<NodeId, TransferHold>,
    /// The highest index that openraft was asked to purge.
    purge_index: u64,
    /// The oldest request that may not have taken effect.
    pending_purge: Option<(u64, Instant)>,
}

/// A snapshot transfer, and the catch-up from the log that follows it.
struct TransferHold {
    /// The receiver needs the entries after this one.
    index: u64,
    progressed_at: Instant,
    /// `None` once the snapshot is no longer being sent.
    bytes_sent: Option<u64>,
}

/// Reports the progress of a snapshot until it is dropped.
pub(super) struct TransferProgress<'a>(&'a LogHolds, NodeId);

impl LogHolds {
    fn lock(&self) -> MutexGuard<'_, LogHoldState> {
        self.0.lock().expect("lock is not poisoned")
    }

    fn record_purge(&self, index: u64, purged: u64, now: Instant) {
        let mut state = self.lock();
        state.purge_index = state.purge_index.max(index);
        state.pending_purge = state
            .pending_purge
            .filter(|(pending, _)| *pending > purged)
            .or(Some((index, now)));
    }

    /// Whether a stream of the entries after `index` must end, because it has postponed a purge for too long.
    pub fn blocks_purge(&self, index: u64, now: Instant) -> bool {
        let state = self.lock();
        index < state.purge_index && state.pending_purge.is_some_and(|(_, at)| now > at + PURGE_DELAY_MAX)
    }

    pub fn start_transfer(&self, to: NodeId, index: u64) -> TransferProgress<'_> {
        let hold = TransferHold {
            index,
            progressed_at: Instant::now(),
            bytes_sent: Some(0),
        };
        self.lock().transfers.insert(to, hold);
        TransferProgress(self, to)
    }
}

impl TransferProgress<'_> {
    /// Whether the entries after the snapshot were purged, so that the receiver would need another one.
    pub fn is_outdated(&self) -> bool {
        let state = self.0.lock();
        state
            .transfers
            .get(&self.1)
            .is_some_and(|hold| hold.index < state.purge_index)
    }

    pub fn advance(&self, bytes: u64) {
        metrics::counter!("holdfast_snapshot_sent_bytes_total").increment(bytes);
        if let Some(hold) = self.0.lock().transfers.get_mut(&self.1) {
            (hold.progressed_at, hold.bytes_sent) = (Instant::now(), Some(hold.bytes_sent.unwrap_or(0) + bytes));
        }
    }
}

impl Drop for TransferProgress<'_> {
    fn drop(&mut self) {
        if let Some(hold) = self.0.lock().transfers.get_mut(&self.1) {
            hold.bytes_sent = None;
        }
    }
}

impl RaftGroup {
    /// Tells openraft the durable index, beyond which it does not purge.
    pub async fn snapshot_metadata(&self) {
        if !self.has_stopped() {
            let _ = self.raft.trigger().snapshot().await;
        }
    }

    /// Records that a log reader has read up to `index` and needs the entries after it.
    pub fn record_log_reader(&self, index: u64) {
        self.holds.lock().reader = Some((index, Instant::now()));
    }

    /// The position of the active log reader, if any.
    pub(super) fn log_reader_position(&self) -> Option<u64> {
        let (index, at) = self.holds.lock().reader?;
        (at.elapsed() < LOG_READER_TIMEOUT).then_some(index)
    }

    /// The receiver of each snapshot in progress, and the bytes sent to it.
    pub fn snapshots_in_progress(&self) -> Vec<(NodeId, u64)> {
        let holds = self.holds.lock();
        holds
            .transfers
            .iter()
            .filter_map(|(to, hold)| Some((*to, hold.bytes_sent?)))
            .collect()
    }

    pub fn purged_index(&self) -> u64 {
        self.raft.metrics().borrow_watched().purged.map_or(0, |id| id.index)
    }

    /// The last entry to purge if no other replica needs more. `None` if there is too little to purge.
    pub fn purgeable_index(&self) -> Option<u64> {
        let (durable, purged) = (self.shared.durable_index(), self.purged_index());
        let by_count = durable.saturating_sub(self.log_entries_retained);
        #[cfg(feature = "planted")]
        let by_count = if actors::planted::is(actors::planted::Planted::PurgeTooFar) {
            durable
        } else {
            by_count
        };
        let by_bytes = self.log.newest_within(LOG_BYTES_TO_KEEP).map(|first| {
            first
                .saturating_sub(1)
                .min(durable)
                .min(self.log_reader_position().unwrap_or(u64::MAX))
        });
        let by_count = Some(by_count).filter(|index| *index >= purged + PURGE_ENTRIES_MIN);
        by_count
            .max(by_bytes)
            .filter(|index| *index > purged && !self.has_stopped())
    }

    /// The last entry that neither a progressing transfer nor the log reader needs. `None` if there is neither.
    pub fn held_index(&self) -> Option<u64> {
        let matched = self
            .raft
            .metrics()
            .borrow_watched()
            .replication
            .clone()
            .unwrap_or_default();
        let (durable, reader) = (self.shared.durable_index(), self.log_reader_position());
        let transfers = &mut self.holds.lock().transfers;
        transfers.retain(|to, hold| {
            let matched = matched.get(to).copied().flatten().map_or(0, |id| id.index);
            if matched > hold.index {
                (hold.index, hold.progressed_at) = (matched, Instant::now());
            }
            (hold.bytes_sent.is_some() || matched < durable) && hold.progressed_at.elapsed() < TRANSFER_TIMEOUT
        });
        transfers.values().map(|hold| hold.index).chain(reader).min()
    }

    /// Starts to purge the entries up to `index`. Returns `false` if the state must be flushed first.
    pub async fn purge_through(&self, index: u64) -> bool {
        // After a restart, openraft's snapshot index includes replayed entries, which are not durable.
        if self.shared.durable_index() < index || self.has_stopped() {
            return false;
        }
        let known = self.raft.metrics().borrow_watched().snapshot.map(|id| id.index);
        if known < Some(index) {
            self.snapshot_metadata().await;
        }
        self.holds
            .record_purge(index.min(known.unwrap_or(0)), self.purged_index(), Instant::now());
        let _ = self.raft.trigger().purge_log(index).await;
        true
    }

    /// Starts to purge the entries before `index` for an erasure, which waits for the log reader but for no replica.
    /// Returns `false` if the state must be flushed first.
    pub async fn purge_before(&self, index: u64) -> bool {
        let last = index.saturating_sub(1);
        self.log_reader_position().is_some_and(|read| read < last) || self.purge_through(last).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_that_never_catches_up_cannot_postpone_purges_forever() {
        let (holds, start) = (LogHolds::default(), Instant::now());
        let late = start + 2 * PURGE_DELAY_MAX;
        holds.record_purge(100, 0, start);
        assert!(!holds.blocks_purge(50, start));
        holds.record_purge(300, 0, late);
        assert!(holds.blocks_purge(150, late) && !holds.blocks_purge(300, late));
        holds.record_purge(400, 300, late);
        assert!(!holds.blocks_purge(350, late));
    }

    #[test]
    fn a_purge_beyond_a_snapshot_outdates_it() {
        let holds = LogHolds::default();
        let transfer = holds.start_transfer(2, 100);
        for (index, is_outdated) in [(100, false), (101, true)] {
            holds.record_purge(index, 0, Instant::now());
            assert_eq!(transfer.is_outdated(), is_outdated);
        }
    }
}
