//! A device's share of a job: one of a few states, each with its reason. Stored: append only.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::undo::PatchUndo;
use crate::time::Timestamp;

/// Shares of one device that have not ended; more are refused.
pub const SHARES_MAX: usize = 16;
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
pub enum ShareState {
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

impl ShareState {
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

    pub fn is_end(self) -> bool {
        !matches!(self, Self::Waiting | Self::Sent | Self::Working)
    }
}

macro_rules! reasons {
    ($($(#[$about:meta])* $why:ident: $state:ident $name:literal,)*) => {
        /// Why a share is in its state. The order is the stored format: append only.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum Why {
            $($(#[$about])* $why,)*
        }

        impl Why {
            pub const ALL: &'static [Self] = &[$(Self::$why,)*];

            pub fn state(self) -> ShareState {
                match self {
                    $(Self::$why => ShareState::$state,)*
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
    Turn: Waiting "turn",
    /// Its maintenance window is closed.
    Window: Waiting "window",
    /// Another job works on it, or the device says that it is busy.
    Busy: Waiting "busy",
    /// The work needs a connection.
    Unreached: Waiting "offline",
    Offline: Sent "offline",
    /// It is connected, and has not answered.
    Unseen: Sent "unseen",
    /// It has fetched what it was told.
    Seen: Sent "seen",
    /// A method was called, and has not returned.
    Called: Sent "called",
    /// What it says itself.
    Step: Working "step",
    /// The new version runs, and has to stay for a while.
    Soak: Working "soak",
    /// By the device's own state.
    Proved: Done "proved",
    /// It was so before.
    Already: Done "already",
    /// The device said no.
    ByDevice: Refused "device",
    Disabled: Refused "disabled",
    /// Too large, or no lawful value.
    Invalid: Refused "invalid",
    /// A standing configuration holds what the job would change.
    Managed: Refused "managed",
    /// Too many jobs want something of it.
    Crowded: Refused "crowded",
    Error: Failed "error",
    /// It came back with another version.
    RolledBack: Failed "rolled-back",
    /// It took the work, and was not heard of.
    Silent: Failed "silent",
    /// It was not reachable until the end.
    Away: Missed "offline",
    /// It has never connected.
    Never: Missed "never-connected",
    /// Its turn, or its window, never came.
    TooLate: Missed "turn",
    ByPerson: Cancelled "person",
    ByThreshold: Cancelled "threshold",
    Deleted: Cancelled "deleted",
}

/// One device's part in one job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub job: JobId,
    /// Where it stands among the job's devices, of 2^32: shares begin in this order.
    pub place: u32,
    pub why: Why,
    /// Of this reason.
    pub since: Timestamp,
    pub taken_at: Timestamp,
    /// When something was done to the device.
    pub begun_at: Option<Timestamp>,
    /// Of the session that got the order, or that last reported on the firmware update; 0: there was none.
    pub generation: u64,
    /// Version of `desired` that tells of it, or the number of the message.
    pub version: u64,
    /// The device has said that it installs what it was sent.
    pub installs: bool,
    /// When it is to be looked at again.
    pub due: Option<Timestamp>,
    /// For a person, at most [`DETAIL_BYTES_MAX`].
    pub detail: String,
}

impl Share {
    pub fn new(job: JobId, place: u32, now: Timestamp) -> Self {
        Self {
            job,
            place,
            why: Why::Turn,
            since: now,
            taken_at: now,
            begun_at: None,
            generation: 0,
            version: 0,
            installs: false,
            due: None,
            detail: String::new(),
        }
    }

    pub fn state(&self) -> ShareState {
        self.why.state()
    }

    /// Whether it waits for whoever lets shares begin in their order.
    pub fn queues(&self) -> bool {
        self.why == Why::Turn
    }
}

/// A path of `desired` that a standing configuration has set.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Held {
    pub path: Vec<String>,
    pub configuration: String,
    /// An operator has set something else here, knowingly.
    pub overridden: bool,
}

/// What jobs and configurations want of a device. Has a row of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shares {
    /// In the order in which they were taken; at most [`SHARES_MAX`].
    pub open: Vec<Share>,
    ended: Vec<JobId>,
    /// In the order of their paths.
    pub held: Vec<Held>,
    /// In the order of the patches. Like the next, not part of the format of level 1: the row has it as a suffix.
    #[serde(skip)]
    pub undo: Vec<PatchUndo>,
    /// Rollouts of current configurations that were stopped before they reached the device.
    #[serde(skip)]
    pub stopped_rollouts: Vec<JobId>,
}

impl Shares {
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
            .map(|share| share.job)
            .chain(self.ended.iter().copied())
    }

    pub fn knows(&self, job: JobId) -> bool {
        self.of(job).is_some() || self.ended.contains(&job)
    }

    pub fn of(&self, job: JobId) -> Option<&Share> {
        self.open.iter().find(|share| share.job == job)
    }

    pub fn due(&self) -> Option<Timestamp> {
        self.open.iter().filter_map(|share| share.due).min()
    }

    /// Takes the share in the place of what was known of it; `false`: it has ended before.
    pub(in crate::device) fn put(&mut self, share: &Share) -> bool {
        let known = self.open.iter().position(|known| known.job == share.job);
        if known.is_none() && self.ended.contains(&share.job) {
            return false;
        }
        match (known, share.state().is_end()) {
            (Some(at), false) => self.open[at] = share.clone(),
            (None, false) => self.open.push(share.clone()),
            (known, true) => {
                if let Some(at) = known {
                    self.open.remove(at);
                }
                if self.ended.len() >= ENDED_MAX {
                    self.ended.remove(0);
                }
                self.ended.push(share.job);
                self.undo.retain(|undo| undo.job != share.job);
            }
        }
        true
    }
}

/// What a device is asked because of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShareAsk {
    /// The job wants something of it. Repeated, it changes nothing.
    Take { job: JobId, place: u32 },
    /// Evaluates deadlines and conditions. Starts no execution.
    Tend,
    /// What came of a method.
    Returned { job: JobId, returned: Returned },
    /// The device has fetched or acknowledged this version of `desired`.
    Seen { version: u64 },
    /// As `Take`, only in the place of a notice that the device owes because of this rule, which leaves in the same
    /// commit: one alarm is one share, however many jobs ask. `to` is that of [`crate::rules::Owed`].
    TakeOwed {
        job: JobId,
        place: u32,
        rule: String,
        to: String,
    },
    /// As `Tend`, and starts this job's execution if nothing blocks it. No other command starts one, so its sender
    /// enforces the rate. Never sent between nodes.
    Start { job: JobId },
}

/// How the call of a method ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Returned {
    /// With this status, and the beginning of the answer.
    Status(i32, String),
    /// It has certainly not reached the device.
    NotDelivered(String),
    /// It may have, and no answer came.
    Unknown(String),
}

/// Shares by their reasons. They add up to the devices that a job addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts(pub BTreeMap<Why, u64>);

impl Counts {
    pub fn count(&mut self, before: Option<Why>, after: Option<Why>) {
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

    pub fn all(&self) -> u64 {
        self.0.values().sum()
    }

    pub fn of(&self, state: ShareState) -> u64 {
        let of_state = self.0.iter().filter(|(why, _)| why.state() == state);
        of_state.map(|(_, count)| count).sum()
    }

    /// Those that have not ended.
    pub fn open(&self) -> u64 {
        let open = self.0.iter().filter(|(why, _)| !why.state().is_end());
        open.map(|(_, count)| count).sum()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn job_ids_are_read_as_they_are_written() {
        assert_eq!("j-17".parse(), Ok(JobId(17)));
        assert_eq!(JobId(17).to_string(), "j-17");
        for bad in ["17", "j-", "j-017", "j-+1", "J-1", "j--1"] {
            assert_eq!(bad.parse::<JobId>(), Err(()), "{bad}");
        }
    }

    #[test]
    fn a_job_is_taken_once_even_after_it_has_ended() {
        let mut shares = Shares::default();
        let mut share = Share::new(JobId(1), 0, Timestamp(0));
        assert!(shares.put(&share));
        share.why = Why::Proved;
        assert!(shares.put(&share));
        assert!(shares.open.is_empty() && shares.knows(JobId(1)));
        share.why = Why::Turn;
        assert!(!shares.put(&share));
    }

    #[test]
    fn counts_follow_each_share() {
        let mut counts = Counts::default();
        counts.count(None, Some(Why::Turn));
        counts.count(None, Some(Why::Turn));
        counts.count(Some(Why::Turn), Some(Why::Proved));
        assert_eq!((counts.all(), counts.open(), counts.of(ShareState::Done)), (2, 1, 1));
        let mut twice = counts.clone();
        twice.add(&counts);
        assert_eq!(twice.all(), 4);
    }
}
