//! The fault agent: a separate process that injects faults and heals them even if the requesting process (the injector)
//! dies.
//!
//! The agent runs in its own session, so terminal signals do not reach it. It syncs each step's cleanup to its journal
//! before injecting the step. It heals a fault on request or when the fault's TTL expires. If the injector is gone (its
//! pipe closes or its process exits), or on SIGTERM, the agent heals all faults and exits.
//!
//! If the agent itself is killed, the journaled cleanup is completed by its standby process, the injector or `holdfast
//! chaos heal`.
//!
//! Limits: 64 concurrent faults, with one thread each; 10 cleanup attempts, one second apart, of which
//! none starts later than a minute after the first.

mod fault_runner;
mod handle;
mod heal_log;
mod journal;
pub mod process;
mod recovery;
pub mod remote;
mod run_faults;
mod serve;
mod standby;

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::fault_step::{FaultStep, InjectionOutcome};
use crate::target_cluster::TargetCluster;

pub use handle::{AgentError, AgentHandle};
pub use heal_log::{records, HealRecord};
pub use journal::{state_dir, FaultJournal, OpenFault};
pub use recovery::{cluster_conflict, finish, pending_cleanups, PendingCleanup};
pub use serve::serve;
pub use standby::stand_by;

/// Maximum number of concurrent faults per agent.
pub const FAULTS_MAX: usize = 64;

/// A message from the injector to the agent, sent as one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentRequest {
    /// The first message.
    Begin {
        site: Box<TargetCluster>,
        injector: (u32, u64),
        state: PathBuf,
        who: FaultOwner,
    },
    /// Updates the target cluster.
    Site(Box<TargetCluster>),
    /// Sets the test run of later faults.
    TestRun(Option<String>),
    /// Opens a proxy in front of each node.
    Proxies,
    Inject(InjectionRequest),
    Heal {
        fault: String,
    },
    /// Heals all faults except those that stay until the end.
    HealAll,
    /// Heals all faults, then exits.
    End,
}

/// Identifies the owner of an agent's faults to other drills and heal commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultOwner {
    /// For example, `drill leader-churn`.
    pub what: String,
    /// Whether it needs exclusive use of the cluster, as a drill does to attribute its observations.
    pub alone: bool,
    pub since_unix: u64,
    /// PID and start time.
    pub injector: (u32, u64),
}

impl FaultOwner {
    /// The current process, starting now.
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

/// A request to inject one fault, whose steps are injected and healed together.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct InjectionRequest {
    /// Fault ID, unique within this agent.
    pub fault: String,
    pub deeds: Vec<FaultStep>,
    pub ttl_ms: u64,
    /// Stays until the agent exits. Used for the drill's environment, such as its own cluster.
    #[serde(default)]
    pub stays: bool,
}

/// A message from the agent to the injector, sent as one line of JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentMessage {
    Ready {
        journal: PathBuf,
    },
    /// The ID and proxy listen address of each node.
    Proxies(Vec<(u64, String)>),
    Outcome {
        fault: String,
        outcome: InjectionOutcome,
    },
    Healed(HealReport),
    AllHealed,
    Failed(String),
    /// Another drill or injection is using this cluster, so the agent did not start.
    Busy(String),
}

/// Reports that a fault has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealReport {
    pub fault: String,
    pub by: HealTrigger,
    /// The error if cleanup failed; the cleanup then remains in the journal.
    pub problem: Option<String>,
    /// How often the fault was triggered, if counted. 0 means that it had no effect.
    pub hits: Option<u64>,
}

/// The event that caused a fault to be healed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HealTrigger {
    Asked,
    /// The fault's TTL expired.
    Lease,
    /// The injector exited, or the agent was asked to exit.
    #[serde(rename = "warden")]
    Agent,
    /// The agent was killed, and another process ran the cleanup from its journal.
    Journal,
}
