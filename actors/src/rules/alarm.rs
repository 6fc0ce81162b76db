//! The life of an alarm. Order of variants and fields is the stored format: append only.

use serde::{Deserialize, Serialize};

use super::PendingNotification;
use crate::time::Timestamp;

/// Steps that an alarm remembers; the oldest but the first give way.
const STEPS_MAX: usize = 16;
/// Bytes of what somebody says of an alarm.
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
    /// The condition is true, but not for long enough.
    Pending,
    Active,
    Acknowledged,
    /// Nobody hears of it until a moment.
    Snoozed,
    /// The condition is over, and somebody has still to see it.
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

/// What has happened to an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmTransition {
    /// The condition has become true, and has to stay so.
    Began,
    /// It did not.
    Passed,
    Raised,
    /// The condition is over, and the alarm waits for somebody.
    Latched,
    /// The condition is true again, before anybody has seen that it was over.
    Returned,
    Acknowledged,
    Snoozed,
    /// The time for which it was snoozed is over, and it is still there.
    Woke,
    Cleared,
    /// Something that the rule wanted done was refused.
    Refused,
    /// Its rule's severity or destinations were edited. From [`crate::level::Level::ALARM_EDITS`] on.
    Edited,
    /// The alarm is still active after the rule's `remind` interval. From
    /// [`crate::level::Level::NOTIFICATION_OPTIONS`] on.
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
    /// Who did it; empty: the rule.
    pub by: String,
    pub note: String,
}

/// Begins the note of a step that changed the severity.
const SEVERITY_NOTE: &str = "severity changed from ";

impl AlarmHistoryEntry {
    pub(super) fn severity_note(from: Severity, to: Severity) -> String {
        format!("{SEVERITY_NOTE}{} to {}", from.name(), to.name())
    }

    /// The alarm's severity before this step, if an edit of the rule changed it.
    pub fn previous_severity(&self) -> Option<Severity> {
        let names = self
            .note
            .strip_prefix(SEVERITY_NOTE)
            .filter(|_| self.change == AlarmTransition::Edited)?;
        Severity::from_name(names.split(' ').next()?)
    }
}

/// One alarm of one rule and one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alarm {
    /// The device's version that began it: grows, and is never given twice.
    pub number: u64,
    pub severity: Severity,
    /// Its rule only tries what it would do.
    pub shadow: bool,
    /// When the condition became true.
    pub since: Timestamp,
    pub raised_at: Option<Timestamp>,
    /// When the condition ended, if somebody has still to see that.
    pub over_at: Option<Timestamp>,
    pub ended_at: Option<Timestamp>,
    /// When, and by whom.
    pub acknowledged: Option<(Timestamp, String)>,
    pub snoozed_until: Option<Timestamp>,
    /// What the rule saw, as a JSON object.
    pub values: String,
    pub steps: Vec<AlarmHistoryEntry>,
    /// The group that it is of, where it is not of a device.
    pub group: Option<String>,
    /// Who heard that it was raised, and is to hear of its end.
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

    /// Notes what has happened.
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

/// An alarm is something else than before.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AlarmChanged {
    pub rule: Box<str>,
    /// Of the rule's definition.
    pub revision: u64,
    pub change: AlarmTransition,
    /// As it is now.
    pub alarm: Alarm,
    /// Who has to be told.
    pub notifications: Vec<PendingNotification>,
    /// It has ended, and is told all the same.
    pub is_retained: bool,
}
