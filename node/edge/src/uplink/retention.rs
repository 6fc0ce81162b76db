//! Keeps the buffer within its limit, deletes confirmed records, and enforces `offline_max`.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actors::edge::EdgeQueue;
use actors::level::Level;
use cluster::api::{OutboxChange, OutboxHeads, QueueSpan, UploadSettlement};
use cluster::catalog::DefinitionKind;
use cluster::edge_admission::{BUFFER_FULL, OFFLINE_TOO_LONG};
use tokio::sync::watch;
use tokio::time::{sleep, Instant};

use super::{EdgeUplink, RETRY_PAUSE};
use crate::{millis, Result};

/// How long confirmed records are kept, for an upstream cluster that loses them in a failover or restore.
const CONFIRMED_RETENTION: Duration = Duration::from_secs(3_600);
const MARK_INTERVAL: Duration = Duration::from_secs(60);
/// Bytes that one step deletes at most.
const STEP_BYTES_MAX: u64 = 16 << 20;
/// On a disk that limits the buffer, confirmed records take at most one part in this many of it.
const RETAINED_DIVISOR: u64 = 4;
/// The limit follows the disk without notice, and a disconnected edge may poll rarely.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest interval between two checks, and between two warnings about dropped messages.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// How often the count of dropped QoS 0 messages and wills is written to the disk.
const DROP_RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// The confirmed position of each queue at some time.
type ConfirmedMark = (Instant, [u64; 4]);

impl EdgeUplink {
    pub(super) async fn enforce_limits(&self, mut changes: watch::Receiver<OutboxHeads>) {
        let mut marks = VecDeque::new();
        let mut connection = self.connection.subscribe();
        let mut warn_at = Instant::now();
        let mut warned = changes.borrow().dropped;
        loop {
            let heads = *changes.borrow_and_update();
            self.update_admission(&heads);
            if heads.dropped > warned && warn_at <= Instant::now() {
                tracing::warn!(
                    dropped = heads.dropped - warned,
                    "the buffer is full; dropped low-priority messages, QoS 0 messages or wills"
                );
                (warn_at, warned) = (Instant::now() + WARNING_INTERVAL, heads.dropped);
            }
            let expired = self.expired_positions(&heads, &mut marks);
            match self.track("trim the buffer", self.trim(heads, expired).await) {
                Some(true) => continue,
                Some(false) => {}
                None => sleep(RETRY_PAUSE).await,
            }
            // The connection changes with every poll, whether it succeeds or not.
            tokio::select! {
                _ = changes.changed() => sleep(CHECK_INTERVAL).await,
                _ = connection.changed() => {}
                () = cluster::aligned_tick::sleep(DISK_CHECK_INTERVAL) => {}
            }
        }
    }

    /// Moves the drops that are counted in memory to the buffer's own count, which survives a restart.
    pub(super) async fn record_drops(&self) {
        let unrecorded = &self.admission.unrecorded_drops;
        loop {
            sleep(DROP_RECORD_INTERVAL).await;
            let can_write = self.cluster.level() >= Level::UNATTENDED_EDGES && !self.cluster.is_disk_low();
            if !can_write || unrecorded.load(Relaxed) == 0 {
                continue;
            }
            let Ok(heads) = self.heads() else { continue };
            // Taken before the write, because a metric would keep a total that was briefly too high.
            let dropped = unrecorded.swap(0, Relaxed);
            let settlement = UploadSettlement {
                era: heads.era,
                parked: (heads.extension.parked, heads.extension.parked),
                dropped,
                ..UploadSettlement::default()
            };
            if self.settle(settlement).await.is_err() {
                unrecorded.fetch_add(dropped, Relaxed);
            }
        }
    }

    fn update_admission(&self, heads: &OutboxHeads) {
        let limits = self.admission.limits();
        let clock = self.cluster.clock();
        let offline_ms = match self.connection.borrow().last_contact {
            Some((instant, _)) => millis(instant.elapsed()),
            None => heads
                .contact_at
                .map_or(0, |at| clock.steps().elapsed_ms(at, clock.now())),
        };
        let is_expired = offline_ms > millis(limits.offline_max) && !self.connection.borrow().is_up();
        if !self.admission.is_expired.swap(is_expired, Relaxed) && is_expired {
            tracing::error!("{OFFLINE_TOO_LONG}. Until then it accepts no connections and no messages");
        }
        let definitions = self.cluster.definitions().borrow().clone();
        let has_rules = definitions.all(DefinitionKind::Rule).next().is_some();
        self.admission.has_rules.store(has_rules, Relaxed);
        self.admission.reset_shares(heads);
        // A draining buffer is refilled at once, so the flag is cleared only well below the limit.
        let was_full = self.admission.is_full.load(Relaxed);
        let is_full = limits.is_full(heads)
            || was_full && limits.is_nearly_full(heads)
            || !self.admission.devices_without_room(heads).is_empty();
        self.admission.is_full.store(is_full, Relaxed);
        match (was_full, is_full) {
            (false, true) => tracing::error!("{BUFFER_FULL}. Until then it withholds acknowledgements"),
            // Connects and disconnects were not recorded.
            (true, false) => self.work.send_modify(|work| work.needs_resync = true),
            _ => {}
        }
        let defers = self.cluster.level() >= Level::UNATTENDED_EDGES && self.admission.is_state_reserve_used(heads);
        if self.admission.defers_transitions.swap(defers, Relaxed) && !defers {
            self.work.send_modify(|work| work.needs_resync = true);
        }
    }

    /// The positions below which confirmed records are old enough. None are during an outage, which may be a failover.
    fn expired_positions(&self, heads: &OutboxHeads, marks: &mut VecDeque<ConfirmedMark>) -> [u64; 4] {
        if !self.connection.borrow().is_up() {
            return [0; 4];
        }
        if marks.back().is_none_or(|(at, _)| at.elapsed() >= MARK_INTERVAL) {
            marks.push_back((Instant::now(), heads.queues.map(|queue| queue.confirmed)));
        }
        let is_old = |(at, _): &&ConfirmedMark| at.elapsed() >= CONFIRMED_RETENTION;
        while marks.get(1).filter(is_old).is_some() {
            marks.pop_front();
        }
        marks.front().filter(is_old).map_or([0; 4], |(_, positions)| *positions)
    }

    /// Deletes one span if necessary, and returns whether it did.
    async fn trim(&self, heads: OutboxHeads, expired: [u64; 4]) -> Result<bool> {
        let limit = self.admission.limits().buffer_bytes;
        let target = limit / 32 * 31;
        let step = STEP_BYTES_MAX.min(limit / 32);
        let needs_space = heads.pending_bytes() + heads.retained_bytes() > target
            || self.cluster.is_disk_low()
            || self.admission.is_limited_by_disk() && heads.retained_bytes() > limit / RETAINED_DIVISOR;
        let releasable = EdgeQueue::ALL.into_iter().rev().map(|queue| {
            let head = heads.queue(queue);
            (
                queue,
                head.start
                    ..head
                        .confirmed
                        .min(if needs_space { u64::MAX } else { expired[queue as usize] }),
            )
        });
        let droppable = heads.droppable_from..heads.queue(EdgeQueue::Low).end;
        let ((queue, numbers), change): (_, fn(_) -> _) =
            match releasable.into_iter().find(|(_, numbers)| !numbers.is_empty()) {
                Some(found) => (found, OutboxChange::Release),
                None if heads.pending_bytes() > target && !droppable.is_empty() => {
                    ((EdgeQueue::Low, droppable), OutboxChange::Drop)
                }
                None => return Ok(false),
            };
        let end = numbers.end;
        let span = self
            .replica()?
            .read_outbox(move |outbox| outbox.scan(queue, numbers, step, drop))
            .await?;
        let span = past_lost_rows(span, end, &heads);
        let is_deleted = span.to > span.from && self.change_outbox(change(span)).await?;
        if is_deleted {
            self.admission.deleted_bytes.fetch_add(span.total.bytes, Relaxed);
        }
        Ok(is_deleted)
    }
}

/// Extends an empty `span` of confirmed records to `end`. A repair may have lost their rows, and the gap must not keep
/// the other queues from being trimmed.
fn past_lost_rows(mut span: QueueSpan, end: u64, heads: &OutboxHeads) -> QueueSpan {
    if span.total.records == 0 && end <= heads.queue(span.queue).confirmed {
        span.to = end;
    }
    span
}

#[cfg(test)]
mod tests {
    use cluster::api::RecordTotal;

    use super::*;

    #[test]
    fn trimming_passes_lost_rows_only_if_they_were_confirmed() {
        let (mut heads, queue) = (OutboxHeads::default(), EdgeQueue::Low);
        heads.queues[queue as usize].confirmed = 10;
        for (records, end, expected) in [(0, 10, 10), (4, 10, 4), (0, 20, 0)] {
            let total = RecordTotal {
                records,
                bytes: records,
            };
            let found = QueueSpan {
                queue,
                from: 0,
                to: records,
                total,
            };
            assert_eq!(past_lost_rows(found, end, &heads).to, expected, "{records} {end}");
        }
    }
}
