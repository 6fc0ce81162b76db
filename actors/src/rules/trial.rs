//! What a rule would have made of one device's messages: the same step, without anybody who is told.

mod groups;

use std::sync::Arc;

pub use groups::GroupTrial;

use super::scene::Seen;
use super::{follow, Change, Memo, Rules};
use crate::device::{apply, DeviceState, Event, Section, Status, Telemetry, TelemetryRecorded, TwinSectionChanged};
use crate::expr::{Name, Root, Value};
use crate::id::DeviceKey;
use crate::time::{Steps, Timestamp};

/// Looks at what time brings between two messages; a rule that wants more is not worth waiting for.
const LOOKS_MAX: usize = 100_000;

/// An alarm that would have been.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tried {
    /// When the condition became true.
    pub since: Timestamp,
    pub raised_at: Timestamp,
    /// `None`: it would be open still.
    pub ended_at: Option<Timestamp>,
    /// What the rule saw, as a JSON object.
    pub values: String,
}

pub struct Trial {
    key: DeviceKey,
    state: DeviceState,
    memo: Memo,
    rules: Arc<Rules>,
    steps: Steps,
    /// Values of messages that rules ask for, and whether any had one.
    pub asked: Vec<(Name, bool)>,
    pub alarms: Vec<Tried>,
    /// What the device adds to its group, if the rule has `per`.
    part: groups::Part,
}

impl Trial {
    /// `documents`: of the twin, in the order of [`Section::ALL`]. `from`: the start of the trial, or the device's
    /// registration if that is later.
    pub fn new(key: DeviceKey, documents: [Option<String>; 3], rules: Arc<Rules>, from: Timestamp) -> Self {
        let names = rules.all.iter().flat_map(|rule| rule.names());
        let mut asked: Vec<(Name, bool)> = Vec::new();
        for name in names.filter(|name| name.root == Root::Event) {
            if !asked.iter().any(|(known, _)| *known == name) {
                asked.push((name, false));
            }
        }
        let mut trial = Self {
            asked,
            part: groups::Part::new(from),
            ..Self::unregistered(key, rules)
        };
        let registered = Event::DeviceRegistered {
            status: Status::Enabled,
            automatic: false,
        };
        trial.happen(&registered, from);
        for (section, json) in Section::ALL.into_iter().zip(documents) {
            let Some(json) = json else { continue };
            let changed = TwinSectionChanged {
                section,
                ordinal: 0,
                section_version: 1,
                json,
            };
            trial.happen(&Event::TwinSectionChanged(Box::new(changed)), from);
        }
        trial
    }

    fn unregistered(key: DeviceKey, rules: Arc<Rules>) -> Self {
        Self {
            key,
            state: DeviceState::default(),
            memo: Memo::default(),
            rules,
            steps: Steps::default(),
            asked: Vec::new(),
            alarms: Vec::new(),
            part: groups::Part::default(),
        }
    }

    pub fn tell(&mut self, telemetry: Telemetry, at: Timestamp) {
        self.tell_batch([telemetry], at);
    }

    /// Evaluates messages that were stored in one commit.
    pub fn tell_batch(&mut self, batch: impl IntoIterator<Item = Telemetry>, at: Timestamp) {
        self.wait(at);
        let mut events = Vec::new();
        for telemetry in batch {
            let recorded = Event::TelemetryRecorded(Box::new(TelemetryRecorded {
                seq: self.state.telemetry.last_seq + 1,
                ordinal: 0,
                will: false,
                packet: None,
                message_ids_max: 0,
                packet_ids_max: 0,
                telemetry,
            }));
            if apply(&mut self.state, &recorded, at).is_ok() {
                events.push(recorded);
            }
        }
        self.follow(&events, at);
        for (_, seen) in events.iter().filter_map(|event| Seen::of(event, &self.rules)) {
            for (name, has) in self.asked.iter_mut().filter(|(_, has)| !has) {
                *has = !matches!(seen.value(&name.steps), Value::Null);
            }
        }
    }

    /// Time passes without anything.
    pub fn wait(&mut self, until: Timestamp) {
        self.show_windows(until);
        for _ in 0..LOOKS_MAX {
            match self.state.due().rules.filter(|due| *due <= until) {
                Some(due) => self.follow(&[], due),
                None => return,
            }
        }
    }

    fn happen(&mut self, event: &Event, at: Timestamp) {
        if apply(&mut self.state, event, at).is_ok() {
            self.follow(std::slice::from_ref(event), at);
        }
    }

    fn follow(&mut self, happened: &[Event], at: Timestamp) {
        let device = (&self.key, &mut self.state);
        let events = follow(
            &mut self.memo,
            device,
            (happened, false),
            (&self.rules, &self.steps),
            at,
        );
        self.show_silence(at);
        self.note(events);
    }

    fn note(&mut self, events: Vec<Event>) {
        for event in events {
            let Event::AlarmChanged(changed) = event else { continue };
            match changed.change {
                Change::Raised => self.alarms.push(Tried {
                    since: changed.alarm.since,
                    raised_at: changed.alarm.raised_at.unwrap_or(changed.alarm.since),
                    ended_at: None,
                    values: changed.alarm.values,
                }),
                Change::Cleared => {
                    if let Some(last) = self.alarms.last_mut() {
                        last.ended_at = changed.alarm.ended_at;
                    }
                }
                _ => {}
            }
        }
    }
}
