//! Per-device rule state: windows, timers, alarms and notifications. The order of variants and fields is part of the
//! storage format: append only.

use serde::{Deserialize, Serialize};

use super::action::JOB_PREFIX;
use super::detector::{DetectorInput, RuleDetectors};
use super::{Alarm, AlarmChanged, AlarmTransition};
use crate::audit::digest;
use crate::device::Event;
use crate::id::DeviceKey;
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// Maximum pending notifications per device. When full, a new notification replaces the newest one of the same rule and
/// action or, if there is none, the newest of any rule.
const PENDING_MAX: usize = 64;
/// Maximum dead-lettered notifications per device; the oldest are evicted.
const DEAD_MAX: usize = 32;
/// Maximum ended alarms retained per device; the oldest are evicted.
pub const ENDED_ALARMS_MAX: usize = 32;

/// All rule state of one device. Stored in its own row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DeviceRuleState {
    /// In the order in which the rules first stored state for the device.
    pub all: Vec<RuleState>,
    /// Pending notifications, oldest first.
    pub pending: Vec<PendingNotification>,
    pub dead: Vec<DeadNotification>,
    /// Ended alarms that are still retained, by rule and number; oldest first.
    pub ended: Vec<(Box<str>, u64)>,
    /// The most recently assigned notification number.
    pub last_notification_number: u64,
}

/// The state of one rule for one device.
#[derive(Clone, Debug, PartialEq)]
pub struct RuleState {
    pub rule: Box<str>,
    /// The device's group, if this is a group rule.
    pub group: Option<Box<str>>,
    /// Never set together with `group`.
    pub detectors: Option<RuleDetectors>,
    pub head: RuleTimers,
    /// Oldest first.
    pub panes: Vec<Pane>,
    /// The open alarm, if any.
    pub alarm: Option<Box<Alarm>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleTimers {
    /// Revision of the definition that the panes belong to.
    pub revision: u64,
    /// Event-time rules use this and `until` as described in the submodules of `evaluator`.
    pub began_at: Timestamp,
    /// When the rule last received a matching event.
    pub last_input_at: Option<Timestamp>,
    /// The newest event time reported by the device.
    pub newest: Option<Timestamp>,
    /// The end of the next window to evaluate.
    pub until: Option<Timestamp>,
    /// When the rule's next timer is due.
    pub due: Option<Timestamp>,
    pub untimely: MistimedCounts,
}

/// Counts of messages that were too late for their window, or whose time was too far in the future. Stored as one
/// `u64`.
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

/// A time slice of a window.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Pane {
    pub begin: Timestamp,
    /// In the order of the rule's aggregates; `None` if there was no numeric value.
    pub sums: Vec<Option<RunningStats>>,
}

/// Event that updates the state of one rule.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RuleStateUpdate {
    pub rule: Box<str>,
    /// `None` deletes the state.
    pub head: Option<RuleTimers>,
    /// Panes that start before this time are deleted.
    pub from: Timestamp,
    /// Inserted, replacing any pane with the same start.
    pub pane: Option<Pane>,
    /// See [`RuleState`].
    pub group: Option<Box<str>>,
}

/// A pending notification of an alarm, or another action that runs outside the device's commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingNotification {
    /// Per-device sequence number; never reused.
    pub number: u64,
    pub at: Timestamp,
    pub rule: Box<str>,
    pub revision: u64,
    /// Index of the action in the rule: first `then`, then `after`.
    pub action: u8,
    /// The target: a destination (`webhook/pager`), a job (`job/3fa9…`), or empty for the device itself.
    pub to: Box<str>,
    pub change: AlarmTransition,
    pub alarm: Box<Alarm>,
    /// The number of earlier notifications that this one replaced.
    pub merged: u32,
}

impl PendingNotification {
    pub fn is_job(&self) -> bool {
        self.to.starts_with(JOB_PREFIX)
    }

    /// A unique id that is stable across delivery attempts.
    pub fn id(&self, device: &DeviceKey) -> String {
        let (alarm, number) = (&self.alarm, self.number);
        let what = format!("{}/{}/{}/{}", device.tenant.0, device.device, self.rule, alarm.since.0);
        let digits = digest(format!("{what}/{}/{number}", alarm.number).as_bytes());
        format!("msg_{digits}")
    }
}

/// A dead-lettered notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadNotification {
    pub notification: PendingNotification,
    pub died_at: Timestamp,
    pub reason: String,
}

/// The outcome of notifications, by number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NotificationOutcome {
    /// Delivered.
    Sent(Vec<u64>),
    /// Delivery failed permanently, with the reason.
    Died(Vec<u64>, String),
    /// Moved from the dead letters back to the pending queue.
    Replayed(Vec<u64>),
    /// Deleted from the dead letters.
    Dropped(Vec<u64>),
    /// Dead-lettered before the delivery attempt and then not sent. They are pending again with their original
    /// deadline.
    Unsent(Vec<u64>),
}

impl DeviceRuleState {
    pub fn get(&self, rule: &str) -> Option<&RuleState> {
        self.all.iter().find(|track| &*track.rule == rule)
    }

    /// When the earliest rule timer is due.
    pub fn due(&self) -> Option<Timestamp> {
        self.all.iter().filter_map(|track| track.head.due).min()
    }

    /// The time of the oldest pending notification.
    pub fn pending_since(&self) -> Option<Timestamp> {
        let pending = self.pending.first().map(|pending| pending.at);
        // Dead letters wait for an operator and are never due.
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

    /// The ended alarm that `event` evicts, by rule and number.
    pub fn evicted_by(&self, event: &Event) -> Option<(Box<str>, u64)> {
        let Event::AlarmChanged(changed) = event else {
            return None;
        };
        let is_full = changed.is_retained && self.ended.len() >= ENDED_ALARMS_MAX;
        self.ended.first().filter(|_| is_full).cloned()
    }

    /// Approximate memory usage.
    pub fn heap_bytes(&self) -> usize {
        let panes = self.all.iter().flat_map(|track| &track.panes);
        let panes: usize = panes.map(|pane| size_of_val(&*pane.sums)).sum();
        let alarms = self.all.len() + self.pending.len() + self.dead.len();
        let detectors = self.all.iter().flat_map(|track| &track.detectors);
        let detectors: usize = detectors.map(RuleDetectors::heap_bytes).sum();
        size_of::<Self>() + panes + detectors + alarms * 2 * size_of::<Alarm>() + size_of_val(&*self.ended)
    }

    /// Drops the ended alarms of a deleted device.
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
        track.detectors.take_if(|_| update.group.is_some());
        track.panes.retain(|pane| pane.begin >= update.from);
        if let Some(new) = &update.pane {
            match track.panes.binary_search_by_key(&new.begin, |pane| pane.begin) {
                Ok(at) => track.panes[at] = new.clone(),
                Err(at) => track.panes.insert(at, new.clone()),
            }
        }
    }

    pub fn update_detectors(&mut self, input: &DetectorInput, stored_at: Timestamp) {
        let at = self.all.iter().position(|track| *track.rule == input.rule);
        let track = self.track_at(at, &input.rule);
        track.group = None;
        track.detectors = Some(RuleDetectors::update(track.detectors.take(), input, stored_at));
    }

    fn track_at(&mut self, at: Option<usize>, rule: &str) -> &mut RuleState {
        let at = at.unwrap_or_else(|| {
            self.all.reserve_exact(1);
            self.all.push(RuleState {
                detectors: None,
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
            if self.ended.len() >= ENDED_ALARMS_MAX {
                self.ended.remove(0);
            }
            self.ended.push((changed.rule.clone(), changed.alarm.number));
        }
        if changed.alarm.is_historical() {
            return;
        }
        let is_open = changed.alarm.ended_at.is_none();
        let at = self.all.iter().position(|track| track.rule == changed.rule);
        let track = self.track_at(at, &changed.rule);
        track.alarm = is_open.then(|| Box::new(changed.alarm.clone()));
        if !is_open && track.head == RuleTimers::default() && track.panes.is_empty() && track.detectors.is_none() {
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
                    // Replayed notifications get a full delivery period, like new ones.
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

/// A time later than any real due time.
pub(crate) const NEVER: Timestamp = Timestamp(u64::MAX / 4);
