//! A device's share of a job: one of a few states, each with its reason. Stored: append only.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::undo::PatchUndo;
use crate::time::Timestamp;

/// Shares of one device that have not ended; more are refused.
pub const OPEN_EXECUTIONS_MAX: usize = 16;
/// Jobs that a device remembers after its share has ended, so that none is taken twice.
const ENDED_MAX: usize = 64;
/// Bytes of a share's explanation.
pub const DETAIL_BYTES_MAX: usize = 200;

/// Of a cluster; written `j-17`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobId(pub u64);

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "j-{}", self.0)
    }
}

impl FromStr for JobId {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let number = text.strip_prefix("j-").filter(|number| !number.starts_with(['+', '0']));
        number.and_then(|number| number.parse().ok()).map(Self).ok_or(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExecutionState {
    /// Nothing was done to the device yet.
    Waiting,
    /// It was told, and has not answered.
    Sent,
    Working,
    Done,
    /// Nothing was done, and nothing will be.
    Refused,
    Failed,
    /// The job's time was up before anything came of it.
    Missed,
    Cancelled,
}

impl ExecutionState {
    pub const ALL: [Self; 8] = [
        Self::Waiting,
        Self::Sent,
        Self::Working,
        Self::Done,
        Self::Refused,
        Self::Failed,
        Self::Missed,
        Self::Cancelled,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Sent => "sent",
            Self::Working => "working",
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Missed => "missed",
            Self::Cancelled => "cancelled",
        }
    }

    pub fn is_terminal(self) -> bool {
        !matches!(self, Self::Waiting | Self::Sent | Self::Working)
    }
}

macro_rules! reasons {
    ($($(#[$about:meta])* $why:ident: $state:ident $name:literal,)*) => {
        /// Why a share is in its state. The order is the stored format: append only.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum ExecutionReason {
            $($(#[$about])* $why,)*
        }

        impl ExecutionReason {
            pub const ALL: &'static [Self] = &[$(Self::$why,)*];

            pub fn state(self) -> ExecutionState {
                match self {
                    $(Self::$why => ExecutionState::$state,)*
                }
            }

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$why => $name,)*
                }
            }
        }
    };
}

reasons! {
    /// Its wave is not open, or others are before it.
    Queued: Waiting "turn",
    /// Its maintenance window is closed.
    Window: Waiting "window",
    /// Another job works on it, or the device says that it is busy.
    Busy: Waiting "busy",
    /// The work needs a connection.
    NotConnected: Waiting "offline",
    Offline: Sent "offline",
    /// It is connected, and has not answered.
    Undelivered: Sent "unseen",
    /// It has fetched what it was told.
    Delivered: Sent "seen",
    /// A method was called, and has not returned.
    Called: Sent "called",
    /// What it says itself.
    Step: Working "step",
    /// The new version runs, and has to stay for a while.
    Soak: Working "soak",
    /// By the device's own state.
    Verified: Done "proved",
    /// It was so before.
    AlreadyApplied: Done "already",
    /// The device said no.
    ByDevice: Refused "device",
    Disabled: Refused "disabled",
    /// Too large, or no lawful value.
    Invalid: Refused "invalid",
    /// A standing configuration holds what the job would change.
    Managed: Refused "managed",
    /// Too many jobs want something of it.
    TooManyJobs: Refused "crowded",
    Error: Failed "error",
    /// It came back with another version.
    RolledBack: Failed "rolled-back",
    /// It took the work, and was not heard of.
    TimedOut: Failed "silent",
    /// It was not reachable until the end.
    Unreachable: Missed "offline",
    /// It has never connected.
    NeverConnected: Missed "never-connected",
    /// Its turn, or its window, never came.
    TooLate: Missed "turn",
    ByOperator: Cancelled "person",
    ByThreshold: Cancelled "threshold",
    Deleted: Cancelled "deleted",
}

/// One device's part in one job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecution {
    pub job: JobId,
    /// Where it stands among the job's devices, of 2^32: shares begin in this order.
    pub position: u32,
    pub reason: ExecutionReason,
    /// Of this reason.
    pub since: Timestamp,
    pub assigned_at: Timestamp,
    /// When something was done to the device.
    pub started_at: Option<Timestamp>,
    /// Of the session that got the order, or that last reported on the firmware update; 0: there was none.
    pub generation: u64,
    /// Version of `desired` that tells of it, or the number of the message.
    pub version: u64,
    /// The device has said that it installs what it was sent.
    pub is_installing: bool,
    /// When it is to be looked at again.
    pub due: Option<Timestamp>,
    /// For a person, at most [`DETAIL_BYTES_MAX`].
    pub detail: String,
}

impl JobExecution {
    pub fn new(job: JobId, position: u32, now: Timestamp) -> Self {
        Self {
            job,
            position,
            reason: ExecutionReason::Queued,
            since: now,
            assigned_at: now,
            started_at: None,
            generation: 0,
            version: 0,
            is_installing: false,
            due: None,
            detail: String::new(),
        }
    }

    pub fn state(&self) -> ExecutionState {
        self.reason.state()
    }

    /// Whether it waits for whoever lets shares begin in their order.
    pub fn is_queued(&self) -> bool {
        self.reason == ExecutionReason::Queued
    }
}

/// A path of `desired` that a standing configuration has set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ManagedPath {
    pub path: Vec<String>,
    pub configuration: String,
    /// An operator has set something else here, knowingly.
    pub overridden: bool,
}

/// What jobs and configurations want of a device. Has a row of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceJobs {
    /// In the order in which they were taken; at most [`OPEN_EXECUTIONS_MAX`].
    pub open: Vec<JobExecution>,
    ended: Vec<JobId>,
    /// In the order of their paths.
    pub held: Vec<ManagedPath>,
    /// In the order of the patches. Like the next, not part of the format of level 1: the row has it as a suffix.
    #[serde(skip)]
    pub undo: Vec<PatchUndo>,
    /// Rollouts of current configurations that were stopped before they reached the device.
    #[serde(skip)]
    pub stopped_rollouts: Vec<JobId>,
}

impl DeviceJobs {
    pub(in crate::device) const fn none() -> Self {
        Self {
            open: Vec::new(),
            ended: Vec::new(),
            held: Vec::new(),
            undo: Vec::new(),
            stopped_rollouts: Vec::new(),
        }
    }

    /// The jobs that the device takes part in, or remembers having taken part in.
    pub(in crate::device) fn jobs(&self) -> impl Iterator<Item = JobId> + '_ {
        self.open
            .iter()
            .map(|execution| execution.job)
            .chain(self.ended.iter().copied())
    }

    pub fn has_job(&self, job: JobId) -> bool {
        self.get(job).is_some() || self.ended.contains(&job)
    }

    pub fn get(&self, job: JobId) -> Option<&JobExecution> {
        self.open.iter().find(|execution| execution.job == job)
    }

    pub fn due(&self) -> Option<Timestamp> {
        self.open.iter().filter_map(|execution| execution.due).min()
    }

    /// Takes the share in the place of what was known of it; `false`: it has ended before.
    pub(in crate::device) fn put(&mut self, execution: &JobExecution) -> bool {
        let known = self.open.iter().position(|known| known.job == execution.job);
        if known.is_none() && self.ended.contains(&execution.job) {
            return false;
        }
        match (known, execution.state().is_terminal()) {
            (Some(at), false) => self.open[at] = execution.clone(),
            (None, false) => self.open.push(execution.clone()),
            (known, true) => {
                if let Some(at) = known {
                    self.open.remove(at);
                }
                if self.ended.len() >= ENDED_MAX {
                    self.ended.remove(0);
                }
                self.ended.push(execution.job);
                self.undo.retain(|undo| undo.job != execution.job);
            }
        }
        true
    }
}

/// What a device is asked because of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecutionRequest {
    /// The job wants something of it. Repeated, it changes nothing.
    Assign { job: JobId, position: u32 },
    /// Evaluates deadlines and conditions. Starts no execution.
    Evaluate,
    /// What came of a method.
    MethodReturned { job: JobId, returned: MethodCallResult },
    /// The device has fetched or acknowledged this version of `desired`.
    Delivered { version: u64 },
    /// As `Assign`, only in the place of a notice that the device owes because of this rule, which leaves in the same
    /// commit: one alarm is one share, however many jobs ask. `to` is that of [`crate::rules::PendingNotification`].
    AssignForAlarm {
        job: JobId,
        position: u32,
        rule: String,
        to: String,
    },
    /// As `Evaluate`, and starts this job's execution if nothing blocks it. No other command starts one, so its sender
    /// enforces the rate. Never sent between nodes.
    Start { job: JobId },
}

/// How the call of a method ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MethodCallResult {
    /// With this status, and the beginning of the answer.
    Status(i32, String),
    /// It has certainly not reached the device.
    NotDelivered(String),
    /// It may have, and no answer came.
    Unknown(String),
}

/// Shares by their reasons. They add up to the devices that a job addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutionCounts(pub BTreeMap<ExecutionReason, u64>);

impl ExecutionCounts {
    pub fn count(&mut self, before: Option<ExecutionReason>, after: Option<ExecutionReason>) {
        if before == after {
            return;
        }
        if let Some(why) = before {
            if let Some(record_transition) = self.0.get_mut(&why) {
                *record_transition = record_transition.saturating_sub(1);
            }
            self.0.retain(|_, record_transition| *record_transition > 0);
        }
        if let Some(why) = after {
            *self.0.entry(why).or_default() += 1;
        }
    }

    pub fn add(&mut self, other: &Self) {
        for (why, count) in &other.0 {
            *self.0.entry(*why).or_default() += count;
        }
    }

    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }

    pub fn in_state(&self, state: ExecutionState) -> u64 {
        let of_state = self.0.iter().filter(|(why, _)| why.state() == state);
        of_state.map(|(_, count)| count).sum()
    }

    /// Those that have not ended.
    pub fn open(&self) -> u64 {
        let open = self.0.iter().filter(|(why, _)| !why.state().is_terminal());
        open.map(|(_, count)| count).sum()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn job_ids_round_trip() {
        assert_eq!("j-17".parse(), Ok(JobId(17)));
        assert_eq!(JobId(17).to_string(), "j-17");
        for bad in ["17", "j-", "j-017", "j-+1", "J-1", "j--1"] {
            assert_eq!(bad.parse::<JobId>(), Err(()), "{bad}");
        }
    }

    #[test]
    fn finished_job_cannot_be_assigned_again() {
        let mut jobs = DeviceJobs::default();
        let mut execution = JobExecution::new(JobId(1), 0, Timestamp(0));
        assert!(jobs.put(&execution));
        execution.reason = ExecutionReason::Verified;
        assert!(jobs.put(&execution));
        assert!(jobs.open.is_empty() && jobs.has_job(JobId(1)));
        execution.reason = ExecutionReason::Queued;
        assert!(!jobs.put(&execution));
    }

    #[test]
    fn counts_track_state_transitions() {
        let mut counts = ExecutionCounts::default();
        counts.count(None, Some(ExecutionReason::Queued));
        counts.count(None, Some(ExecutionReason::Queued));
        counts.count(Some(ExecutionReason::Queued), Some(ExecutionReason::Verified));
        assert_eq!(
            (counts.total(), counts.open(), counts.in_state(ExecutionState::Done)),
            (2, 1, 1)
        );
        let mut doubled = counts.clone();
        doubled.add(&counts);
        assert_eq!(doubled.total(), 4);
    }
}
