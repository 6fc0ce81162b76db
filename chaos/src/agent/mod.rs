//! The warden: a process of its own that breaks things, and mends them whatever becomes of whoever
//! asked for it.
//!
//! It leads a session of its own, so that a terminal's signals do not reach it. Before each deed the
//! undoing is in its journal, synced. It undoes a fault when it is told to, when the fault's time is
//! up, when its injector is gone (the pipe between them closes, or the process does), or on SIGTERM;
//! then it ends. What even a killed warden leaves behind is in its journal, and is finished by a second
//! process that waits for nothing else, by the injector, or by `holdfast chaos heal`, whoever is first.
//! Bounds: 64 faults at a time, one thread each; 10 tries to undo, a second apart.

mod fault_runner;
mod handle;
mod heal_log;
mod journal;
mod recovery;
pub mod remote;
mod serve;
mod standby;

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::fault_step::{FaultStep, InjectionOutcome};
use crate::site::TargetCluster;

pub use handle::{AgentError, AgentHandle};
pub use heal_log::{records, HealRecord};
pub use journal::{state_dir, FaultJournal, OpenFault};
pub use recovery::{cluster_conflict, finish, pending_cleanups, PendingCleanup};
pub use serve::serve;
pub use standby::stand_by;

/// Faults one warden has at a time.
pub const FAULTS_MAX: usize = 64;

/// From the injector, a line of JSON each.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentRequest {
    /// The first line.
    Begin {
        site: Box<TargetCluster>,
        injector: (u32, u64),
        state: PathBuf,
        who: FaultOwner,
    },
    /// The cluster as it is from now on.
    Site(Box<TargetCluster>),
    /// A proxy in front of each node.
    Proxies,
    Inject(InjectionRequest),
    Heal {
        fault: String,
    },
    /// Everything but what stays to the end.
    HealAll,
    /// Everything, and then the warden ends.
    End,
}

/// Whose faults they are, for whoever else wants to break or mend something.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultOwner {
    /// Such as `drill leader-churn`.
    pub what: String,
    /// It bears nobody beside it: a drill judges what it sees.
    pub alone: bool,
    pub since_unix: u64,
    /// Pid and start time.
    pub injector: (u32, u64),
}

impl FaultOwner {
    /// This process, from now on.
    pub fn current(what: String, alone: bool) -> Self {
        let me = crate::process::ProcessHandle::from_pid(std::process::id());
        Self {
            what,
            alone,
            since_unix: heal_log::unix_now(),
            injector: me.map_or((std::process::id(), 0), |me| (me.pid, me.started_ticks())),
        }
    }
}

impl fmt::Display for FaultOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = time::OffsetDateTime::from_unix_timestamp(self.since_unix as i64).map(|at| (at.date(), at.time()));
        match (self.what.as_str(), at) {
            ("", _) | (_, Err(_)) => f.write_str("a drill"),
            (what, Ok((date, at))) => write!(
                f,
                "{what} (pid {}, since {date} {:02}:{:02}:{:02} UTC)",
                self.injector.0,
                at.hour(),
                at.minute(),
                at.second()
            ),
        }
    }
}

/// A fault: its deeds belong together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InjectionRequest {
    /// Names it, among the faults of this warden.
    pub fault: String,
    pub deeds: Vec<FaultStep>,
    pub ttl_ms: u64,
    /// Until the end: the environment of the drill, such as its own cluster.
    #[serde(default)]
    pub stays: bool,
}

/// To the injector, a line of JSON each.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentMessage {
    Ready {
        journal: PathBuf,
    },
    /// Node and where its proxy listens.
    Proxies(Vec<(u64, String)>),
    Outcome {
        fault: String,
        outcome: InjectionOutcome,
    },
    Healed(HealReport),
    AllHealed,
    Failed(String),
    /// Somebody else is at work on this cluster; nothing was begun.
    Busy(String),
}

/// A fault that is over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealReport {
    pub fault: String,
    pub by: HealTrigger,
    /// What could not be undone; it is in the journal still.
    pub problem: Option<String>,
    /// How often it acted, where somebody counts; 0: it has shown nothing.
    pub hits: Option<u64>,
}

/// Why a fault was healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealTrigger {
    Asked,
    /// Its time was up.
    Lease,
    /// The injector is gone, or the warden was told to end.
    Warden,
    /// The warden was killed, and somebody else has undone it from its journal.
    Journal,
}
