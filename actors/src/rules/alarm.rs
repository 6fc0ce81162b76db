//! Alarm state and lifecycle. The order of variants and fields is part of the storage format: append only.

use serde::{Deserialize, Serialize};

use super::PendingNotification;
use crate::time::Timestamp;

/// Maximum length of an alarm's history. When it is full, the oldest entry after the first is evicted.
const STEPS_MAX: usize = 16;
/// Maximum size of a note on an alarm, in bytes.
pub(super) const NOTE_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Severity {
    Info,
    #[default]
    Warning,
    Critical,
}

impl Severity {
    pub const ALL: [Self; 3] = [Self::Info, Self::Warning, Self::Critical];

    pub fn name(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|severity| severity.name() == name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmState {
    /// The condition is true, but has not yet held for the required time.
    Pending,
    Active,
    Acknowledged,
    /// Notifications are suppressed until a given time.
    Snoozed,
    /// The condition has ended, but the alarm still needs an acknowledgement.
    Latched,
    Cleared,
}

impl AlarmState {
    pub const ALL: [Self; 6] = [
        Self::Pending,
        Self::Active,
        Self::Acknowledged,
        Self::Snoozed,
        Self::Latched,
        Self::Cleared,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Active => "active",
            Self::Acknowledged => "acknowledged",
            Self::Snoozed => "snoozed",
            Self::Latched => "latched",
            Self::Cleared => "cleared",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }
}

/// A transition in the lifecycle of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmTransition {
    /// The condition became true and the hold time started.
    Began,
    /// The condition ended before the hold time elapsed.
    Passed,
    Raised,
    /// The condition ended, and the alarm waits for an acknowledgement.
    Latched,
    /// The condition became true again while the alarm was latched.
    Returned,
    Acknowledged,
    Snoozed,
    /// The snooze expired while the alarm was still open.
    Woke,
    Cleared,
    /// An action of the rule was rejected.
    Refused,
    /// The rule's severity or destinations were edited. Requires [`crate::level::Level::ALARM_EDITS`].
    Edited,
    /// The alarm is still active after the rule's `remind` interval. Requires
    /// [`crate::level::Level::NOTIFICATION_OPTIONS`].
    Reminded,
}

impl AlarmTransition {
    pub fn name(self) -> &'static str {
        match self {
            Self::Began => "began",
            Self::Passed => "passed",
            Self::Raised => "raised",
            Self::Latched => "latched",
            Self::Returned => "returned",
            Self::Acknowledged => "acknowledged",
            Self::Snoozed => "snoozed",
            Self::Woke => "woke",
            Self::Cleared => "cleared",
            Self::Refused => "refused",
            Self::Edited => "edited",
            Self::Reminded => "reminded",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlarmHistoryEntry {
    pub at: Timestamp,
    pub change: AlarmTransition,
    /// The user who made the change; empty if the rule made it.
    pub by: String,
    pub note: String,
}

/// Prefix of the note of a history entry that changed the severity.
const SEVERITY_NOTE: &str = "severity changed from ";

impl AlarmHistoryEntry {
    pub(super) fn severity_note(from: Severity, to: Severity) -> String {
        format!("{SEVERITY_NOTE}{} to {}", from.name(), to.name())
    }

    /// The alarm's severity before this entry, if an edit of the rule changed it.
    pub fn previous_severity(&self) -> Option<Severity> {
        let names = self
            .note
            .strip_prefix(SEVERITY_NOTE)
            .filter(|_| self.change == AlarmTransition::Edited)?;
        Severity::from_name(names.split(' ').next()?)
    }
}

/// An alarm of one rule for one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// The device's version when the alarm started. Increasing and never reused.
    pub number: u64,
    pub severity: Severity,
    /// The rule is in shadow mode: it runs no actions.
    pub shadow: bool,
    /// When the condition became true.
    pub since: Timestamp,
    pub raised_at: Option<Timestamp>,
    /// When the condition ended, if the alarm is latched.
    pub over_at: Option<Timestamp>,
    pub ended_at: Option<Timestamp>,
    /// Time and user of the acknowledgement.
    pub acknowledged: Option<(Timestamp, String)>,
    pub snoozed_until: Option<Timestamp>,
    /// The values that the rule observed, as a JSON object.
    pub values: String,
    pub steps: Vec<AlarmHistoryEntry>,
    /// The group, if the alarm belongs to a group instead of a device.
    pub group: Option<String>,
    /// Destinations that were notified of the raise and must be notified when the alarm clears.
    pub notified: Vec<Box<str>>,
}

impl Alarm {
    pub fn state(&self) -> AlarmState {
        match self {
            Self { ended_at: Some(_), .. } => AlarmState::Cleared,
            Self { raised_at: None, .. } => AlarmState::Pending,
            Self { over_at: Some(_), .. } => AlarmState::Latched,
            Self {
                snoozed_until: Some(_), ..
            } => AlarmState::Snoozed,
            Self {
                acknowledged: Some(_), ..
            } => AlarmState::Acknowledged,
            _ => AlarmState::Active,
        }
    }

    /// Whether it had ended before it became known, and was never the rule's open alarm. Requires
    /// [`crate::level::Level::UNATTENDED_EDGES`].
    pub fn is_historical(&self) -> bool {
        matches!(&self.steps[..], [only] if only.change == AlarmTransition::Cleared)
    }

    /// The start of the reminder interval. `None`: the alarm gets no reminders in this state.
    pub(super) fn last_notified(&self) -> Option<Timestamp> {
        if self.shadow || self.state() != AlarmState::Active {
            return None;
        }
        let notifies = |step: &&AlarmHistoryEntry| {
            matches!(
                step.change,
                AlarmTransition::Raised | AlarmTransition::Woke | AlarmTransition::Reminded
            )
        };
        self.steps
            .iter()
            .rfind(notifies)
            .map(|step| step.at)
            .max(self.raised_at)
    }

    /// Appends an entry to the history.
    #[must_use]
    pub(super) fn with_entry(mut self, step: AlarmHistoryEntry) -> Self {
        // Only the last reminder is kept, so reminders do not evict the history.
        if step.change == AlarmTransition::Reminded {
            self.steps.retain(|entry| entry.change != AlarmTransition::Reminded);
        }
        if self.steps.len() >= STEPS_MAX {
            self.steps.remove(1);
        }
        self.steps.push(step);
        self
    }
}

/// Event that records a transition of an alarm.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AlarmChanged {
    pub rule: Box<str>,
    /// Revision of the rule's definition.
    pub revision: u64,
    pub change: AlarmTransition,
    /// The alarm after the transition.
    pub alarm: Alarm,
    /// Notifications to queue for this transition.
    pub notifications: Vec<PendingNotification>,
    /// The alarm has ended and is retained in the device's list of ended alarms.
    pub is_retained: bool,
}
