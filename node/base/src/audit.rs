//! Buffers what this node adds to the audit log beside the records of commands: refused requests, and changes of
//! this very node.
//!
//! Like notes are one: the first is written within seconds, what follows is counted and written
//! once a minute. So is what there is no room for. Whoever is refused costs a comparison, however
//! often, and nobody waits for the log.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::audit::{cut, By, TEXT_BYTES_MAX};
use actors::id::TenantId;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::audit::{Kind, Note, CLUSTER};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::observe::metrics::names;

/// Refusals that are told apart, of one node within a minute.
pub const REFUSALS_MAX: usize = 64;
/// Other notes that are.
pub const CHANGES_MAX: usize = 256;
/// Distinct notes of either kind that a tenant gets even when other tenants have used up those limits.
const NOTES_PER_TENANT_MIN: usize = 4;
/// How often is looked whether something is to be written.
const LOOK: Duration = Duration::from_secs(2);
/// How long like notes are counted before they are written again.
const QUIET: Duration = Duration::from_secs(60);
/// For one attempt to write; then it waits for the next look.
const PATIENCE: Duration = Duration::from_secs(5);
const OBJECT_BYTES_MAX: usize = 192;

/// Writes notes into the log; see [`cluster::Cluster::note`].
pub trait Log: Send + Sync {
    fn note(&self, notes: Vec<Note>, deadline: Duration) -> BoxFuture<'_, Result<(), CallError>>;
}

/// Where notes wait for the log.
#[derive(Debug, Default)]
pub struct Desk {
    slots: Mutex<Vec<Slot>>,
}

#[derive(Debug)]
struct Slot {
    /// `count` is what is not written yet.
    note: Note,
    written: Option<Instant>,
}

/// What a note tells beside its times.
#[derive(Clone, Debug, Default)]
pub struct Told {
    pub object: String,
    /// JSON, or empty.
    pub before: String,
    pub after: String,
}

impl Desk {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    pub fn note(&self, (tenant, kind): (TenantId, Kind), by: By, told: Told, now: Timestamp) {
        let short = |text: String| {
            if text.len() > TEXT_BYTES_MAX {
                String::new()
            } else {
                text
            }
        };
        let note = Note {
            tenant,
            kind,
            by: by.bounded(),
            object: cut(told.object, OBJECT_BYTES_MAX),
            before: short(told.before),
            after: short(told.after),
            since: now,
            until: now,
            count: 1,
        };
        metrics::counter!(names::AUDIT_NOTES, "kind" => kind.name()).increment(1);
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        if count_in(&mut slots, &note) {
            return;
        }
        let of_kind = |slot: &&Slot| (slot.note.kind == Kind::Refused) == (kind == Kind::Refused);
        let max = if kind == Kind::Refused {
            REFUSALS_MAX
        } else {
            CHANGES_MAX
        };
        let own = slots.iter().filter(of_kind).filter(|slot| slot.note.tenant == tenant);
        if slots.iter().filter(of_kind).count() < max || (tenant != CLUSTER && own.count() < NOTES_PER_TENANT_MIN) {
            slots.push(Slot { note, written: None });
            return;
        }
        let others = Note {
            tenant: CLUSTER,
            by: By {
                who: "others".into(),
                node: note.by.node,
                what: "more than are told apart".into(),
                ..By::default()
            },
            object: String::new(),
            before: String::new(),
            after: String::new(),
            ..note
        };
        metrics::counter!(names::AUDIT_UNTOLD, "kind" => kind.name()).increment(1);
        if !count_in(&mut slots, &others) {
            slots.push(Slot {
                note: others,
                written: None,
            });
        }
    }

    /// What is to be written now.
    fn due(&self, now: Instant) -> Vec<Note> {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let quiet = |slot: &Slot| slot.written.is_some_and(|at| now < at + QUIET);
        slots.retain(|slot| slot.note.count > 0 || quiet(slot));
        let due = slots.iter().filter(|slot| slot.note.count > 0 && !quiet(slot));
        due.map(|slot| slot.note.clone()).collect()
    }

    fn written(&self, notes: &[Note], now: Instant) {
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        for note in notes {
            if let Some(slot) = slots.iter_mut().find(|slot| same(&slot.note, note)) {
                slot.note.count -= note.count.min(slot.note.count);
                slot.note.since = note.until;
                slot.written = Some(now);
            }
        }
    }

    /// Writes what is due, if the log takes it; else it stays due.
    pub async fn write(&self, log: &dyn Log, now: Instant) {
        let notes = self.due(now);
        if notes.is_empty() {
            return;
        }
        match log.note(notes.clone(), PATIENCE).await {
            Ok(()) => self.written(&notes, now),
            Err(error) => tracing::debug!(%error, notes = notes.len(), "the audit log does not take notes now"),
        }
    }

    /// Runs for as long as the node does.
    pub async fn keep_writing(self: Arc<Self>, log: Arc<dyn Log>) {
        loop {
            cluster::grid::sleep(LOOK).await;
            self.write(&*log, Instant::now()).await;
        }
    }
}

/// Counts a note among those like it, if there are any.
fn count_in(slots: &mut [Slot], note: &Note) -> bool {
    let Some(slot) = slots.iter_mut().find(|slot| same(&slot.note, note)) else {
        return false;
    };
    if slot.note.count == 0 {
        slot.note.since = note.since;
    }
    slot.note.until = note.until;
    slot.note.count += 1;
    true
}

fn same(one: &Note, other: &Note) -> bool {
    (one.tenant, one.kind) == (other.tenant, other.kind)
        && one.by == other.by
        && one.object == other.object
        && one.before == other.before
        && one.after == other.after
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keeps what is written, unless it is out of order.
    #[derive(Default)]
    struct Kept {
        notes: Mutex<Vec<Note>>,
        broken: std::sync::atomic::AtomicBool,
    }

    impl Log for Kept {
        fn note(&self, notes: Vec<Note>, _: Duration) -> BoxFuture<'_, Result<(), CallError>> {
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

    impl Kept {
        fn counts(&self) -> Vec<(String, u64)> {
            let notes = std::mem::take(&mut *self.notes.lock().unwrap());
            notes.into_iter().map(|note| (note.by.who, note.count)).collect()
        }
    }

    fn refuse(desk: &Desk, who: &str, times: u64) {
        for at in 0..times {
            let by = By {
                who: who.into(),
                ..By::default()
            };
            desk.note((CLUSTER, Kind::Refused), by, Told::default(), Timestamp(at));
        }
    }

    #[tokio::test]
    async fn the_first_is_written_soon_and_those_like_it_are_counted() {
        let (desk, log, start) = (Desk::default(), Kept::default(), Instant::now());
        refuse(&desk, "a", 3);
        desk.write(&log, start).await;
        assert_eq!(log.counts(), [("a".to_owned(), 3)]);
        refuse(&desk, "a", 1_000);
        desk.write(&log, start + QUIET / 2).await;
        assert_eq!(log.counts(), []);
        desk.write(&log, start + QUIET).await;
        assert_eq!(log.counts(), [("a".to_owned(), 1_000)]);
        desk.write(&log, start + QUIET * 3).await;
        assert_eq!(log.counts(), []);
        assert!(desk.slots.lock().unwrap().is_empty(), "nothing is kept of what is over");
    }

    #[tokio::test]
    async fn what_there_is_no_room_for_is_counted_too_and_pushes_no_change_out() {
        let (desk, log, start) = (Desk::default(), Kept::default(), Instant::now());
        for number in 0..1_000 {
            refuse(&desk, &number.to_string(), 1);
        }
        let by = By {
            who: "config".into(),
            ..By::default()
        };
        desk.note((CLUSTER, Kind::Changed), by, Told::default(), Timestamp(0));
        desk.write(&log, start).await;
        let counts = log.counts();
        assert_eq!(counts.len(), REFUSALS_MAX + 2, "one for the others, one change");
        assert_eq!(counts.iter().map(|(_, count)| count).sum::<u64>(), 1_001);
        assert!(counts.contains(&("others".to_owned(), 1_000 - REFUSALS_MAX as u64)));
        assert!(counts.contains(&("config".to_owned(), 1)));
    }

    #[tokio::test]
    async fn what_the_log_does_not_take_waits() {
        let (desk, log, start) = (Desk::default(), Kept::default(), Instant::now());
        log.broken.store(true, std::sync::atomic::Ordering::Relaxed);
        refuse(&desk, "a", 2);
        desk.write(&log, start).await;
        refuse(&desk, "a", 3);
        log.broken.store(false, std::sync::atomic::Ordering::Relaxed);
        desk.write(&log, start).await;
        assert_eq!(log.counts(), [("a".to_owned(), 5)]);
    }
}
