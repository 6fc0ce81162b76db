//! Buffers audit records that do not result from commands: rejected requests and changes to this node.
//!
//! Identical records are aggregated. The first is written within seconds; repeats are counted and written once a
//! minute. Records beyond the buffer's capacity are counted in an overflow record. Recording a repeated rejection costs
//! only a lookup, and callers never wait for the audit log.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::audit::{truncate_utf8, AuditOrigin, TEXT_BYTES_MAX};
use actors::id::TenantId;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::audit::{AuditEvent, AuditRecordKind, CLUSTER};
use cluster::Cluster;
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::observe::metrics::names;

/// Maximum number of distinct rejection records per node and minute.
pub const REFUSALS_MAX: usize = 64;
/// Maximum number of other distinct records per node and minute.
pub const CHANGES_MAX: usize = 256;
/// Distinct notes of either kind that a tenant gets even when other tenants have used up those limits.
const NOTES_PER_TENANT_MIN: usize = 4;
/// Interval between checks for records to flush.
const FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between two writes of the same record. Repeats are counted meanwhile.
const AGGREGATION_WINDOW: Duration = Duration::from_secs(60);
/// Timeout of one write. A failed write is retried at the next flush.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const OBJECT_BYTES_MAX: usize = 192;

/// Appends records to the audit log; see [`Cluster::write_audit_notes`].
pub trait AuditSink: Send + Sync {
    fn note(&self, notes: Vec<AuditEvent>, deadline: Duration) -> BoxFuture<'_, Result<(), CallError>>;
}

impl AuditSink for Cluster {
    fn note(&self, notes: Vec<AuditEvent>, deadline: Duration) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(Cluster::write_audit_notes(self, notes, deadline))
    }
}

/// Aggregates audit records until they are flushed.
#[derive(Debug, Default)]
pub struct AuditBuffer {
    slots: Mutex<Vec<Slot>>,
}

#[derive(Debug)]
struct Slot {
    /// `count` is the number of occurrences not yet written.
    note: AuditEvent,
    written: Option<Instant>,
}

/// The affected object and its state before and after the change.
#[derive(Clone, Debug, Default)]
pub struct AuditDetails {
    pub object: String,
    /// JSON, or empty.
    pub before: String,
    pub after: String,
}

impl AuditBuffer {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    pub fn note(
        &self,
        (tenant, kind): (TenantId, AuditRecordKind),
        by: AuditOrigin,
        details: AuditDetails,
        now: Timestamp,
    ) {
        let short = |text: String| {
            if text.len() > TEXT_BYTES_MAX {
                String::new()
            } else {
                text
            }
        };
        let note = AuditEvent {
            tenant,
            kind,
            by: by.truncated(),
            object: truncate_utf8(details.object, OBJECT_BYTES_MAX),
            before: short(details.before),
            after: short(details.after),
            since: now,
            until: now,
            count: 1,
        };
        metrics::counter!(names::AUDIT_NOTES, "kind" => kind.name()).increment(1);
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if merge_duplicate(&mut slots, &note) {
            return;
        }
        let of_kind = |slot: &&Slot| (slot.note.kind == AuditRecordKind::Refused) == (kind == AuditRecordKind::Refused);
        let max = if kind == AuditRecordKind::Refused {
            REFUSALS_MAX
        } else {
            CHANGES_MAX
        };
        let own = slots.iter().filter(of_kind).filter(|slot| slot.note.tenant == tenant);
        if slots.iter().filter(of_kind).count() < max || (tenant != CLUSTER && own.count() < NOTES_PER_TENANT_MIN) {
            slots.push(Slot { note, written: None });
            return;
        }
        let overflow = AuditEvent {
            tenant: CLUSTER,
            by: AuditOrigin {
                who: "others".into(),
                node: note.by.node,
                what: "more than are told apart".into(),
                ..AuditOrigin::default()
            },
            object: String::new(),
            before: String::new(),
            after: String::new(),
            ..note
        };
        metrics::counter!(names::AUDIT_UNTOLD, "kind" => kind.name()).increment(1);
        if !merge_duplicate(&mut slots, &overflow) {
            slots.push(Slot {
                note: overflow,
                written: None,
            });
        }
    }

    /// Returns the records that are due to be written.
    fn due(&self, now: Instant) -> Vec<AuditEvent> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let in_window = |slot: &Slot| slot.written.is_some_and(|at| now < at + AGGREGATION_WINDOW);
        slots.retain(|slot| slot.note.count > 0 || in_window(slot));
        let due = slots.iter().filter(|slot| slot.note.count > 0 && !in_window(slot));
        due.map(|slot| slot.note.clone()).collect()
    }

    fn written(&self, notes: &[AuditEvent], now: Instant) {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        for note in notes {
            if let Some(slot) = slots.iter_mut().find(|slot| is_duplicate(&slot.note, note)) {
                slot.note.count -= note.count.min(slot.note.count);
                slot.note.since = note.until;
                slot.written = Some(now);
            }
        }
    }

    /// Writes the due records. If the write fails, they remain due.
    pub async fn write(&self, log: &dyn AuditSink, now: Instant) {
        let notes = self.due(now);
        if notes.is_empty() {
            return;
        }
        match log.note(notes.clone(), WRITE_TIMEOUT).await {
            Ok(()) => self.written(&notes, now),
            Err(error) => tracing::debug!(%error, notes = notes.len(), "failed to write audit records; retrying"),
        }
    }

    /// Flushes periodically for the lifetime of the node.
    pub async fn run_flush_loop(self: Arc<Self>, log: Arc<dyn AuditSink>) {
        loop {
            cluster::aligned_tick::sleep(FLUSH_INTERVAL).await;
            self.write(&*log, Instant::now()).await;
        }
    }
}

/// Adds `note` to the count of an identical buffered record. Returns `false` if there is none.
fn merge_duplicate(slots: &mut [Slot], note: &AuditEvent) -> bool {
    let Some(slot) = slots.iter_mut().find(|slot| is_duplicate(&slot.note, note)) else {
        return false;
    };
    if slot.note.count == 0 {
        slot.note.since = note.since;
    }
    slot.note.until = note.until;
    slot.note.count += 1;
    true
}

fn is_duplicate(one: &AuditEvent, other: &AuditEvent) -> bool {
    (one.tenant, one.kind) == (other.tenant, other.kind)
        && one.by == other.by
        && one.object == other.object
        && one.before == other.before
        && one.after == other.after
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test sink that stores written records, or fails while `broken` is set.
    #[derive(Default)]
    struct RecordingAuditSink {
        notes: Mutex<Vec<AuditEvent>>,
        broken: std::sync::atomic::AtomicBool,
    }

    impl AuditSink for RecordingAuditSink {
        fn note(&self, notes: Vec<AuditEvent>, _: Duration) -> BoxFuture<'_, Result<(), CallError>> {
            let broken = self.broken.load(std::sync::atomic::Ordering::Relaxed);
            Box::pin(async move {
                if broken {
                    return Err(CallError::Unknown);
                }
                self.notes.lock().unwrap().extend(notes);
                Ok(())
            })
        }
    }

    impl RecordingAuditSink {
        fn counts(&self) -> Vec<(String, u64)> {
            let notes = std::mem::take(&mut *self.notes.lock().unwrap());
            notes.into_iter().map(|note| (note.by.who, note.count)).collect()
        }
    }

    fn refuse(buffer: &AuditBuffer, who: &str, times: u64) {
        for at in 0..times {
            let by = AuditOrigin {
                who: who.into(),
                ..AuditOrigin::default()
            };
            buffer.note(
                (CLUSTER, AuditRecordKind::Refused),
                by,
                AuditDetails::default(),
                Timestamp(at),
            );
        }
    }

    #[tokio::test]
    async fn first_record_is_flushed_and_repeats_are_aggregated() {
        let (buffer, log, start) = (AuditBuffer::default(), RecordingAuditSink::default(), Instant::now());
        refuse(&buffer, "a", 3);
        buffer.write(&log, start).await;
        assert_eq!(log.counts(), [("a".to_owned(), 3)]);
        refuse(&buffer, "a", 1_000);
        buffer.write(&log, start + AGGREGATION_WINDOW / 2).await;
        assert_eq!(log.counts(), []);
        buffer.write(&log, start + AGGREGATION_WINDOW).await;
        assert_eq!(log.counts(), [("a".to_owned(), 1_000)]);
        buffer.write(&log, start + AGGREGATION_WINDOW * 3).await;
        assert_eq!(log.counts(), []);
        assert!(buffer.slots.lock().unwrap().is_empty(), "expired slots must be evicted");
    }

    #[tokio::test]
    async fn overflow_is_counted_and_does_not_evict_changes() {
        let (buffer, log, start) = (AuditBuffer::default(), RecordingAuditSink::default(), Instant::now());
        for number in 0..1_000 {
            refuse(&buffer, &number.to_string(), 1);
        }
        let by = AuditOrigin {
            who: "config".into(),
            ..AuditOrigin::default()
        };
        buffer.note(
            (CLUSTER, AuditRecordKind::Changed),
            by,
            AuditDetails::default(),
            Timestamp(0),
        );
        buffer.write(&log, start).await;
        let counts = log.counts();
        assert_eq!(
            counts.len(),
            REFUSALS_MAX + 2,
            "expected one overflow record and one change"
        );
        assert_eq!(counts.iter().map(|(_, count)| count).sum::<u64>(), 1_001);
        assert!(counts.contains(&("others".to_owned(), 1_000 - REFUSALS_MAX as u64)));
        assert!(counts.contains(&("config".to_owned(), 1)));
    }

    #[tokio::test]
    async fn failed_write_is_retried() {
        let (buffer, log, start) = (AuditBuffer::default(), RecordingAuditSink::default(), Instant::now());
        log.broken.store(true, std::sync::atomic::Ordering::Relaxed);
        refuse(&buffer, "a", 2);
        buffer.write(&log, start).await;
        refuse(&buffer, "a", 3);
        log.broken.store(false, std::sync::atomic::Ordering::Relaxed);
        buffer.write(&log, start).await;
        assert_eq!(log.counts(), [("a".to_owned(), 5)]);
    }
}
