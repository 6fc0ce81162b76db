//! Rules keep acting after an edge has used up its reserve for state. Their records then wait in the device's state,
//! where later ones replace those that they outdate, so a rule that flaps needs a bounded amount of space.

use serde::{Deserialize, Serialize};

use super::{AlarmRecord, EdgeCommand, EdgeEvent, LocalEdge, OutboundRecord, StateRecord, TwinProposal};
use crate::device::{Command, DeviceState, Event};
use crate::rules::AlarmTransition;
use crate::time::Timestamp;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeferredRecord {
    pub at: Timestamp,
    pub record: StateRecord,
}

fn deferred_of(state: &DeviceState) -> &[DeferredRecord] {
    state.edge.as_ref().map_or(&[], |edge| &edge.extension.deferred)
}

/// Removes the records of rules from `events` if they must wait, and returns the event that stores them.
pub(crate) fn defer_rule_records(
    edge: &LocalEdge,
    state: &DeviceState,
    events: &mut [Event],
    at: Timestamp,
) -> Option<Event> {
    if edge.outbound.records_transitions() && deferred_of(state).is_empty() {
        return None;
    }
    let is_of_rule = |record: &mut OutboundRecord| {
        matches!(
            record,
            OutboundRecord::State(StateRecord::Alarm(_) | StateRecord::TwinProposal(_))
        )
    };
    let mut deferred = None;
    for event in events {
        let Event::Edge(event) = event else { continue };
        let EdgeEvent::Buffered { records, .. } = &mut **event else {
            continue;
        };
        for record in records.extract_if(.., is_of_rule) {
            if let OutboundRecord::State(record) = record {
                let all = deferred.get_or_insert_with(|| deferred_of(state).to_vec());
                push(all, DeferredRecord { at, record });
            }
        }
    }
    deferred.map(|all| EdgeEvent::Deferred(all).into())
}

/// The commit that buffers the oldest deferred record before `command`, with its time. A sync does not wait for room,
/// because the twin from upstream would undo the actions that upstream does not know. A summary must not overtake the
/// records, and a removal must not lose them.
pub(crate) fn release_deferred_record(
    edge: &LocalEdge,
    state: &DeviceState,
    command: &Command,
) -> Option<(Vec<Event>, Timestamp)> {
    let (oldest, rest) = deferred_of(state).split_first()?;
    let is_sync = match command {
        Command::Edge(command) => matches!(
            **command,
            EdgeCommand::Sync(_) | EdgeCommand::SyncWhole(_) | EdgeCommand::ReportOpenAlarms | EdgeCommand::Remove
        ),
        _ => false,
    };
    let has_room = edge.outbound.records_transitions() && !command.without_audit().is_read_only();
    (is_sync || has_room).then(|| {
        let remaining = EdgeEvent::Deferred(rest.to_vec());
        (vec![edge.buffer(oldest.record.clone()), remaining.into()], oldest.at)
    })
}

fn push(all: &mut Vec<DeferredRecord>, new: DeferredRecord) {
    match &new.record {
        StateRecord::Alarm(alarm) => remove_outdated_transitions(all, alarm),
        StateRecord::TwinProposal(proposal) => {
            let is_same =
                |it: &DeferredRecord| matches!(&it.record, StateRecord::TwinProposal(it) if it.write == proposal.write);
            if let Some(index) = all.iter().position(is_same) {
                let removed = all.remove(index);
                all.push(new);
                if let StateRecord::TwinProposal(removed) = removed.record {
                    pass_on_replaced_values(removed, &mut all[index..]);
                }
                return;
            }
        }
        _ => {}
    }
    all.push(new);
}

/// Removes an earlier transition of the same kind, and an earlier alarm of which upstream knows nothing.
fn remove_outdated_transitions(all: &mut Vec<DeferredRecord>, new: &AlarmRecord) {
    let mut unreported = None;
    all.retain(|deferred| match &deferred.record {
        StateRecord::Alarm(old) if old.rule == new.rule => {
            if old.change == AlarmTransition::Raised && old.number != new.number {
                unreported = Some(old.number);
            }
            unreported != Some(old.number) && (old.number, old.change) != (new.number, new.change)
        }
        _ => true,
    });
}

/// Upstream compares each value with the one that it replaced, which is now the one that `removed` had replaced.
fn pass_on_replaced_values(removed: TwinProposal, later: &mut [DeferredRecord]) {
    for (path, value) in removed.paths().into_iter().zip(removed.replaced) {
        let next = later.iter_mut().find_map(|deferred| match &mut deferred.record {
            StateRecord::TwinProposal(next) if next.write.section == removed.write.section => {
                let index = next.paths().iter().position(|own| *own == path)?;
                next.replaced.get_mut(index)
            }
            _ => None,
        });
        if let Some(replaced) = next {
            *replaced = value;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::{SectionWrite, TwinSection, WriteMode};

    fn valve(from: &str, to: &str) -> StateRecord {
        StateRecord::TwinProposal(TwinProposal {
            write: SectionWrite {
                section: TwinSection::Desired,
                mode: WriteMode::Merge,
                json: format!(r#"{{"valve":"{to}"}}"#),
            },
            replaced: vec![Some(format!("\"{from}\""))],
            based_on: 1,
        })
    }

    fn alarm(number: u64, change: AlarmTransition) -> StateRecord {
        StateRecord::Alarm(AlarmRecord {
            rule: "hot".to_owned(),
            change,
            held_ms: 0,
            number,
            values: String::new(),
            note: String::new(),
            notified: Vec::new(),
        })
    }

    #[test]
    fn a_flapping_rule_leaves_the_records_that_lead_to_its_last_state() {
        use AlarmTransition::{Cleared, Raised};
        let mut records = vec![alarm(1, Cleared), valve("initial", "open")];
        for number in 2..100 {
            records.extend([alarm(number, Raised), valve("open", "closed")]);
            records.extend([alarm(number, Cleared), valve("closed", "open")]);
        }
        records.extend([alarm(100, Raised), valve("open", "closed")]);
        let (mut all, at) = (Vec::new(), Timestamp(0));
        for record in records {
            push(&mut all, DeferredRecord { at, record });
        }
        let expected = [
            alarm(1, Cleared),
            valve("initial", "open"),
            alarm(100, Raised),
            valve("open", "closed"),
        ];
        assert_eq!(Vec::from_iter(all.into_iter().map(|it| it.record)), expected);
    }
}
