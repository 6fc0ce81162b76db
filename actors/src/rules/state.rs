//! What rules remember of a device. Order of variants and fields is the stored format: append only.

use serde::{Deserialize, Serialize};

use super::action::JOB_PREFIX;
use super::{Alarm, AlarmChanged, AlarmTransition};
use crate::audit::digest;
use crate::device::Event;
use crate::id::DeviceKey;
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// Notices that a device has not got rid of; beyond, the newest takes the place of one of the same alarm.
const PENDING_MAX: usize = 64;
/// Notices that nobody took; the oldest give way.
const DEAD_MAX: usize = 32;
/// Alarms of a device that are told after their end; the oldest give way.
const ENDED_MAX: usize = 32;

/// Has a row of its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceRuleState {
    /// In the order in which their rules met the device.
    pub all: Vec<RuleState>,
    /// Oldest first.
    pub pending: Vec<PendingNotification>,
    pub dead: Vec<DeadNotification>,
    /// Alarms that have ended and are still told, by rule and number; oldest first.
    pub ended: Vec<(Box<str>, u64)>,
    /// The number that a notice was given last.
    pub last_notification_number: u64,
}

/// What one rule remembers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RuleState {
    pub rule: Box<str>,
    /// In which the rule counts the device, if it is about groups.
    pub group: Option<Box<str>>,
    pub head: RuleTimers,
    /// Oldest first.
    pub panes: Vec<Pane>,
    /// If it has not ended.
    pub alarm: Option<Box<Alarm>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleTimers {
    /// Of the definition that the windows are of.
    pub revision: u64,
    /// Event-time rules use this and `until` as the modules of `judge` describe.
    pub began_at: Timestamp,
    /// When something came that concerns the rule.
    pub last_input_at: Option<Timestamp>,
    /// The newest time that the device itself gave.
    pub newest: Option<Timestamp>,
    /// When the window ends that is judged next.
    pub until: Option<Timestamp>,
    /// When time may bring something.
    pub due: Option<Timestamp>,
    pub untimely: MistimedCounts,
}

/// How many messages came too late for their window, and how many bore a time too far ahead. Stored as one number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct MistimedCounts {
    pub late: u32,
    pub early: u32,
}

impl From<u64> for MistimedCounts {
    fn from(packed: u64) -> Self {
        Self {
            late: packed as u32,
            early: (packed >> 32) as u32,
        }
    }
}

impl From<MistimedCounts> for u64 {
    fn from(packed: MistimedCounts) -> Self {
        u64::from(packed.early) << 32 | u64::from(packed.late)
    }
}

/// A part of a window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pane {
    pub begin: Timestamp,
    /// In the order of what the rule gathers; `None`: there was no number.
    pub sums: Vec<Option<RunningStats>>,
}

/// What a rule remembers is something else than before.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RuleStateUpdate {
    pub rule: Box<str>,
    /// `None`: it remembers nothing any more.
    pub head: Option<RuleTimers>,
    /// Panes that begin before are gone.
    pub from: Timestamp,
    /// Takes the place of the one that begins with it.
    pub pane: Option<Pane>,
    /// As in [`RuleState`].
    pub group: Option<Box<str>>,
}

/// Somebody has to be told of an alarm, or something is to be done outside of the device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingNotification {
    /// Of the device, and never given twice.
    pub number: u64,
    pub at: Timestamp,
    pub rule: Box<str>,
    pub revision: u64,
    /// The place of what is to be done among what the rule does: first `then`, then `after`.
    pub action: u8,
    /// Kind and name of a destination, as `webhook/pager`; a job, as `job/3fa9…`; empty: the device itself.
    pub to: Box<str>,
    pub change: AlarmTransition,
    pub alarm: Box<Alarm>,
    /// Notices of the same alarm in whose place it stands.
    pub merged: u32,
}

impl PendingNotification {
    pub fn is_job(&self) -> bool {
        self.to.starts_with(JOB_PREFIX)
    }

    /// The same however often somebody is told, and of no other notice.
    pub fn id(&self, device: &DeviceKey) -> String {
        let (alarm, number) = (&self.alarm, self.number);
        let what = format!("{}/{}/{}/{}", device.tenant.0, device.device, self.rule, alarm.since.0);
        let digits = digest(format!("{what}/{}/{number}", alarm.number).as_bytes());
        format!("msg_{digits}")
    }
}

/// A notice that nobody took.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadNotification {
    pub notification: PendingNotification,
    pub died_at: Timestamp,
    pub reason: String,
}

/// What became of notices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationOutcome {
    /// They arrived.
    Sent(Vec<u64>),
    /// Nobody will take them.
    Died(Vec<u64>, String),
    /// They are owed again.
    Replayed(Vec<u64>),
    /// Nobody wants to know.
    Dropped(Vec<u64>),
    /// They were given up before they were tried, and have not left after all: owed again, for the rest of their time.
    Unsent(Vec<u64>),
}

impl DeviceRuleState {
    pub fn get(&self, rule: &str) -> Option<&RuleState> {
        self.all.iter().find(|track| &*track.rule == rule)
    }

    /// When time may bring something to a rule.
    pub fn due(&self) -> Option<Timestamp> {
        self.all.iter().filter_map(|track| track.head.due).min()
    }

    /// Since when somebody has to be told something.
    pub fn pending_since(&self) -> Option<Timestamp> {
        let pending = self.pending.first().map(|pending| pending.at);
        // Those that are dead wait for people.
        pending.or_else(|| (!self.dead.is_empty()).then_some(NEVER))
    }

    pub(crate) fn contains_any(&self, outcome: &NotificationOutcome) -> bool {
        match outcome {
            NotificationOutcome::Sent(numbers) | NotificationOutcome::Died(numbers, _) => {
                self.pending.iter().any(|pending| numbers.contains(&pending.number))
            }
            NotificationOutcome::Replayed(numbers)
            | NotificationOutcome::Dropped(numbers)
            | NotificationOutcome::Unsent(numbers) => {
                self.dead.iter().any(|dead| numbers.contains(&dead.notification.number))
            }
        }
    }

    /// The ended alarm that is told no longer once the event has happened, by rule and number.
    pub fn evicted_by(&self, event: &Event) -> Option<(Box<str>, u64)> {
        let Event::AlarmChanged(changed) = event else {
            return None;
        };
        let is_full = changed.is_retained && self.ended.len() >= ENDED_MAX;
        self.ended.first().filter(|_| is_full).cloned()
    }

    /// About how much memory it takes.
    pub fn heap_bytes(&self) -> usize {
        let panes = self.all.iter().flat_map(|track| &track.panes);
        let panes: usize = panes.map(|pane| size_of_val(&*pane.sums)).sum();
        let alarms = self.all.len() + self.pending.len() + self.dead.len();
        size_of::<Self>() + panes + alarms * 2 * size_of::<Alarm>() + size_of_val(&*self.ended)
    }

    /// The device is gone, and with it what there was to tell of it.
    pub(crate) fn clear_ended(&mut self) {
        self.ended.clear();
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.pending.is_empty() && self.dead.is_empty() && self.ended.is_empty()
    }

    pub(crate) fn apply(&mut self, update: &RuleStateUpdate) {
        let at = self.all.iter().position(|track| track.rule == update.rule);
        let Some(head) = update.head else {
            if let Some(at) = at {
                self.all.remove(at);
            }
            return;
        };
        let track = self.track_at(at, &update.rule);
        track.head = head;
        track.group.clone_from(&update.group);
        track.panes.retain(|pane| pane.begin >= update.from);
        if let Some(new) = &update.pane {
            match track.panes.binary_search_by_key(&new.begin, |pane| pane.begin) {
                Ok(at) => track.panes[at] = new.clone(),
                Err(at) => track.panes.insert(at, new.clone()),
            }
        }
    }

    fn track_at(&mut self, at: Option<usize>, rule: &str) -> &mut RuleState {
        let at = at.unwrap_or_else(|| {
            self.all.push(RuleState {
                rule: rule.into(),
                group: None,
                head: RuleTimers::default(),
                panes: Vec::new(),
                alarm: None,
            });
            self.all.len() - 1
        });
        &mut self.all[at]
    }

    pub(crate) fn apply_alarm(&mut self, changed: &AlarmChanged) {
        if changed.is_retained {
            if self.ended.len() >= ENDED_MAX {
                self.ended.remove(0);
            }
            self.ended.push((changed.rule.clone(), changed.alarm.number));
        }
        let is_open = changed.alarm.ended_at.is_none();
        let at = self.all.iter().position(|track| track.rule == changed.rule);
        let track = self.track_at(at, &changed.rule);
        track.alarm = is_open.then(|| Box::new(changed.alarm.clone()));
        if !is_open && track.head == RuleTimers::default() && track.panes.is_empty() {
            self.all.retain(|track| track.rule != changed.rule);
        }
        for pending in &changed.notifications {
            self.last_notification_number = self.last_notification_number.max(pending.number);
            if self.pending.len() >= PENDING_MAX {
                let same =
                    |queued: &PendingNotification| queued.rule == pending.rule && queued.action == pending.action;
                let last = self.pending.iter().rposition(same).unwrap_or(self.pending.len() - 1);
                let merged = self.pending.remove(last).merged + 1;
                self.pending.push(PendingNotification {
                    merged,
                    ..pending.clone()
                });
                continue;
            }
            self.pending.push(pending.clone());
        }
    }

    pub(crate) fn settle(&mut self, outcome: &NotificationOutcome, at: Timestamp) {
        match outcome {
            NotificationOutcome::Sent(numbers) => self.pending.retain(|pending| !numbers.contains(&pending.number)),
            NotificationOutcome::Dropped(numbers) => {
                self.dead.retain(|dead| !numbers.contains(&dead.notification.number))
            }
            NotificationOutcome::Died(numbers, reason) => {
                let is_dead = |pending: &PendingNotification| numbers.contains(&pending.number);
                let (dead, pending) = std::mem::take(&mut self.pending).into_iter().partition(is_dead);
                self.pending = pending;
                let dead: Vec<PendingNotification> = dead;
                self.dead.extend(dead.into_iter().map(|pending| DeadNotification {
                    notification: pending,
                    died_at: at,
                    reason: reason.clone(),
                }));
                let surplus = self.dead.len().saturating_sub(DEAD_MAX);
                self.dead.drain(..surplus);
            }
            NotificationOutcome::Replayed(numbers) | NotificationOutcome::Unsent(numbers) => {
                let is_selected = |dead: &DeadNotification| numbers.contains(&dead.notification.number);
                let (requeued, dead): (Vec<DeadNotification>, Vec<DeadNotification>) =
                    std::mem::take(&mut self.dead).into_iter().partition(is_selected);
                self.dead = dead;
                self.pending.extend(requeued.into_iter().map(|dead| match outcome {
                    // From now on they have as much time as new ones.
                    NotificationOutcome::Replayed(_) => PendingNotification {
                        at,
                        ..dead.notification
                    },
                    _ => dead.notification,
                }));
            }
        }
    }
}

/// Beyond every moment at which something is due.
pub(crate) const NEVER: Timestamp = Timestamp(u64::MAX / 4);
