//! Runs a drill from set-up to verdict, in fixed phases: set-up, steady, faults, heal, liveness, audit and verdict.
//!
//! The simulator generates the load on its own thread and is monitored through `stage`. `observer` records shard
//! leadership, and the fault agent injects the faults. The calling thread only drives the schedule.

mod abort;
mod conclusion;
mod cost;
mod due;
mod effectiveness;
mod expectation;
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

use simulator::scenario::HumanDuration;

use crate::agent::{AgentError, AgentHandle};
use crate::drill::Drill;
use crate::host_agent::controller::DrillAgents;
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

/// Scales the drill's fleets to `devices` in total. The per-device send rate is unchanged unless `devices` exceeds
/// `slower_beyond`.
pub fn scale(drill: &mut Drill, devices: u32) {
    if let Some(threshold) = drill.slower_beyond.filter(|threshold| (1..devices).contains(threshold)) {
        stretch(&mut drill.workload, f64::from(devices) / f64::from(threshold));
    }
    let Some(toml::Value::Array(fleets)) = drill.workload.get_mut("fleet") else {
        return;
    };
    let count = |fleet: &toml::Value| fleet.get("count").and_then(toml::Value::as_integer).unwrap_or(1);
    let total: i64 = fleets.iter().map(count).sum();
    for fleet in fleets.iter_mut() {
        let part = (count(fleet) * i64::from(devices) / total.max(1)).max(1);
        if let toml::Value::Table(fleet) = fleet {
            fleet.insert("count".into(), toml::Value::Integer(part));
        }
    }
}

/// Multiplies the `interval` of every fleet, and of every stream in the workload's own profiles.
fn stretch(workload: &mut toml::Table, factor: f64) {
    let fleets = workload.get_mut("fleet").and_then(toml::Value::as_array_mut);
    stretch_intervals(fleets.into_iter().flatten(), factor);
    let profiles = workload.get_mut("profile").and_then(toml::Value::as_table_mut);
    let streams = profiles.into_iter().flat_map(|profiles| profiles.iter_mut());
    let streams = streams.filter_map(|(_, profile)| profile.get_mut("stream")?.as_array_mut());
    stretch_intervals(streams.flatten(), factor);
}

fn stretch_intervals<'a>(tables: impl Iterator<Item = &'a mut toml::Value>, factor: f64) {
    for interval in tables.filter_map(|table| table.get_mut("interval")) {
        if let Some(Ok(HumanDuration(previous))) = interval.as_str().map(str::parse) {
            *interval = format!("{}ms", previous.mul_f64(factor).as_millis()).into();
        }
    }
}
