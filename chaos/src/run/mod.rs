//! Runs a drill from set-up to verdict, in fixed phases: set-up, steady, faults, heal, liveness, audit and verdict.
//!
//! The simulator generates the load on its own thread and is monitored through `stage`. `observer` records shard
//! leadership, and the fault agent injects the faults. The calling thread only drives the schedule.

mod abort;
mod audit;
mod conclusion;
mod cost;
mod devices;
mod due;
mod effectiveness;
mod elections;
mod expectation;
mod expiry;
mod hypothesis;
mod interference;
mod load_monitor;
mod measure;
mod observe;
mod observer;
mod receiver;
mod result;
mod rule;
mod runner;
mod verdict;
mod workload;

use std::path::PathBuf;

use crate::agent::{AgentError, AgentHandle};
use crate::host_agent::controller::DrillAgents;
use crate::ports::PortReservation;
use crate::target_cluster::{TargetCluster, TargetClusterError};

pub use conclusion::fault_intervals;
pub use interference::{Attribution, VerdictCause};
pub use load_monitor::LoadProgressCallback;
pub use observe::{observe, observe_each};
pub use receiver::WebhookReceiver;
pub use result::{
    DrillResult, DrillVerdict, FaultMeasurement, FaultRecord, ImpactSummary, PhaseRecord, RecoveryTimes, TotalOutage,
};
pub use rule::notifies_drill;
pub use runner::run;

/// Settings of a drill run that are not in the drill file.
#[derive(Clone)]
pub struct DrillRunOptions {
    /// The output directory. It is created if needed and must not contain a result yet.
    pub out: PathBuf,
    pub seed: u64,
    pub version: String,
    /// The command that repeats this run.
    pub rerun: String,
    /// Identifies the run in message IDs.
    pub run: u32,
    pub on_progress: Option<LoadProgressCallback>,
    /// Device ID prefix.
    pub prefix: String,
    /// Name of the environment variable that holds the operator token.
    pub token_env: String,
}

/// A running cluster and fault agent, ready for a drill.
pub struct DrillEnvironment {
    pub site: TargetCluster,
    pub agent: AgentHandle,
    /// Whether the cluster was started for the drill, so that an outage harms no other client.
    pub is_temporary: bool,
    /// The ports of a temporary cluster.
    pub ports: Option<PortReservation>,
    /// The agents on other hosts, with `--agents`.
    pub hosts: Option<DrillAgents>,
    /// Features that the environment lacks, with reasons.
    pub notes: Vec<String>,
    /// Receives the notifications of the drill's rule, if the drill started the cluster.
    pub receiver: Option<WebhookReceiver>,
}

/// Receives a drill's progress output and signals interruption.
pub trait DrillReporter {
    /// Reports an event.
    fn event(&self, text: &str);
    /// Reports the current progress.
    fn progress(&self, text: &str);
    /// Whether the user has asked to stop the drill.
    fn is_interrupted(&self) -> bool;
    /// The signals that end the wait for the cluster's cleanup.
    fn signals(&self) -> Option<crate::signals::Signals> {
        None
    }
}

/// A harness error that prevents a drill from reaching a verdict.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    #[error("failed to write to the output directory {path}: {source}")]
    OutputDir {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Site(#[from] TargetClusterError),
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error(transparent)]
    Devices(#[from] simulator::target::devices::TestDevicesError),
    #[error("failed to run the workload: {0}")]
    Load(String),
}
