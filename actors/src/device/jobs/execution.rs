//! A job execution: the state of one job on one device, with the reason for that state. These types are stored, so only
//! append variants and fields.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::undo::PatchUndo;
use crate::time::Timestamp;

/// Maximum number of open executions per device; further ones are rejected.
pub const OPEN_EXECUTIONS_MAX: usize = 16;
/// Number of finished jobs that a device retains, so that it does not run a job twice.
const ENDED_MAX: usize = 64;
/// Maximum size of an execution's `detail`, in bytes.
pub const DETAIL_BYTES_MAX: usize = 200;

/// A job ID, unique within the cluster and written as `j-17`.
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
    /// Nothing has been sent to the device yet.
    Waiting,
    /// The request was issued, and the device has not responded.
    Sent,
    Working,
    Done,
    /// The execution was rejected and had no effect.
    Refused,
    Failed,
    /// The job's deadline passed before the execution produced a result.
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
        /// The reason for an execution's state. The order is the storage format, so only append.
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
    /// Its wave is not open, or other executions are ahead of it.
    Queued: Waiting "turn",
    /// Its maintenance window is closed.
    Window: Waiting "window",
    /// Another job is using the device, or the device reports that it is busy.
    Busy: Waiting "busy",
    /// The action requires a connection.
    NotConnected: Waiting "offline",
    Offline: Sent "offline",
    /// The device is connected but has not responded.
    Undelivered: Sent "unseen",
    /// The device has fetched the request.
    Delivered: Sent "seen",
    /// A method was called and has not returned.
    Called: Sent "called",
    /// The device reported progress.
    Step: Working "step",
    /// The new version is running and must keep running for the soak period.
    Soak: Working "soak",
    /// Confirmed by the device's state.
    Verified: Done "proved",
    /// The device was already in the target state.
    AlreadyApplied: Done "already",
    /// The device rejected the request.
    ByDevice: Refused "device",
    Disabled: Refused "disabled",
    /// The request is too large or contains an invalid value.
    Invalid: Refused "invalid",
    /// A configuration manages a value that the job would change.
    Managed: Refused "managed",
    /// The device has too many open executions.
    TooManyJobs: Refused "crowded",
    Error: Failed "error",
    /// The device reconnected with a different version.
    RolledBack: Failed "rolled-back",
    /// The device received the job and then stopped reporting.
    TimedOut: Failed "silent",
    /// The device was unreachable until the deadline.
    Unreachable: Missed "offline",
    /// The device has never connected.
    NeverConnected: Missed "never-connected",
    /// Its turn or its maintenance window did not come before the deadline.
    TooLate: Missed "turn",
    ByOperator: Cancelled "person",
    ByThreshold: Cancelled "threshold",
    Deleted: Cancelled "deleted",
}

/// The execution of one job on one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecution {
    pub job: JobId,
    /// Position among the job's devices, in `0..2^32`. Executions start in this order.
    pub position: u32,
    pub reason: ExecutionReason,
    /// When the current reason was set.
    pub since: Timestamp,
    pub assigned_at: Timestamp,
    /// When the action was first applied to the device.
    pub started_at: Option<Timestamp>,
    /// Generation of the session that received the request or last reported on the firmware update; 0 if there was
    /// none.
    pub generation: u64,
    /// The version of `desired` that contains the request, or the message number.
    pub version: u64,
    /// The device has reported that it is installing the firmware.
    pub is_installing: bool,
    /// When to evaluate the execution next.
    pub due: Option<Timestamp>,
    /// A human-readable explanation, at most [`DETAIL_BYTES_MAX`] bytes.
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

    /// Whether it is waiting for the job dispatcher to start it.
    pub fn is_queued(&self) -> bool {
        self.reason == ExecutionReason::Queued
    }
}

/// A path of `desired` that a configuration manages.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ManagedPath {
    pub path: Vec<String>,
    pub configuration: String,
    /// An operator has explicitly overridden the value.
    pub overridden: bool,
}

/// A device's job executions and managed settings. Stored in a separate row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceJobs {
    /// In assignment order; at most [`OPEN_EXECUTIONS_MAX`].
    pub open: Vec<JobExecution>,
    ended: Vec<JobId>,
    /// Sorted by path.
    pub held: Vec<ManagedPath>,
    /// In patch order. Like the next field, it is not part of the level 1 format and is stored as a suffix of the row.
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

    /// The device's open jobs and the finished jobs that it still retains.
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

    /// Inserts or replaces an execution. Returns `false` if it had already finished.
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

/// A job-related request to a device actor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExecutionRequest {
    /// Assigns the job to the device. Idempotent.
    Assign { job: JobId, position: u32 },
    /// Evaluates deadlines and conditions. Starts no execution.
    Evaluate,
    /// Reports the result of a method call.
    MethodReturned { job: JobId, returned: MethodCallResult },
    /// The device has fetched or acknowledged this version of `desired`.
    Delivered { version: u64 },
    /// Like `Assign`, but only in exchange for a pending notification of this rule, which is settled in the same
    /// commit. One alarm thus causes one execution, however many jobs request it. `to` is the field of
    /// [`crate::rules::PendingNotification`].
    AssignForAlarm {
        job: JobId,
        position: u32,
        rule: String,
        to: String,
    },
    /// Like `Evaluate`, and also starts this job's execution if nothing blocks it. No other command starts an
    /// execution, so the sender enforces the rate limit. Never sent between nodes.
    Start { job: JobId },
}

/// The result of a method call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MethodCallResult {
    /// The status and the start of the response.
    Status(i32, String),
    /// The call definitely did not reach the device.
    NotDelivered(String),
    /// The call may have reached the device, but there was no response.
    Unknown(String),
}

/// Execution counts by reason. They add up to the number of devices that the job targets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecutionCounts(pub BTreeMap<ExecutionReason, u64>);

impl ExecutionCounts {
    pub fn count(&mut self, before: Option<ExecutionReason>, after: Option<ExecutionReason>) {
        if before == after {
            return;
        }
        if let Some(why) = before {
            if let Some(count) = self.0.get_mut(&why) {
                *count = count.saturating_sub(1);
            }
            self.0.retain(|_, count| *count > 0);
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

    /// Number of executions that have not finished.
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
