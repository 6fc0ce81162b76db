//! A drill from set-up to verdict. The phases are fixed: set-up, steady, faults, heal all, liveness,
//! audit, verdict.
//!
//! The load runs on a thread of the simulator's, watched through `stage`; who leads what is noted
//! by `observer`; faults are the warden's. This thread only keeps the time.

mod conclusion;
mod effectiveness;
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

use std::path::PathBuf;

use simulator::scenario::HumanDuration;

use crate::agent::{AgentError, AgentHandle};
use crate::drill::Drill;
use crate::site::{TargetCluster, TargetClusterError};

pub use conclusion::fault_intervals;
pub use interference::{Attribution, VerdictCause};
pub use observe::{observe, observe_each};
pub use receiver::WebhookReceiver;
pub use result::{
    DrillResult, DrillVerdict, FaultMeasurement, FaultRecord, ImpactSummary, PhaseRecord, RecoveryTimes, TotalOutage,
};
pub use rule::notifies_drill;
pub use runner::run;

/// What a drill is told beside its file.
pub struct DrillRunOptions {
    /// The verdict's directory; made, and must hold none yet.
    pub out: PathBuf,
    pub seed: u64,
    pub version: String,
    /// The command that runs it again.
    pub rerun: String,
    /// Names the run in message ids.
    pub run: u32,
    /// Device ids begin with it.
    pub prefix: String,
    /// The variable that holds the operator's token.
    pub token_env: String,
}

/// A cluster and a warden, ready.
pub struct DrillEnvironment {
    pub site: TargetCluster,
    pub agent: AgentHandle,
    /// What the environment lacks, and why.
    pub notes: Vec<String>,
    /// Takes the notices of the drill's rule, where the cluster is the drill's own.
    pub receiver: Option<WebhookReceiver>,
}

/// Who watches.
pub trait DrillReporter {
    /// Something that happened.
    fn event(&self, text: &str);
    /// How things are now.
    fn progress(&self, text: &str);
    /// Whether whoever started it wants it to end.
    fn is_interrupted(&self) -> bool;
}

/// Why a drill says nothing about the product.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    #[error("the verdict's directory {path}: {source}")]
    OutputDir {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Site(#[from] TargetClusterError),
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error("the load: {0}")]
    Load(String),
}

/// The drill with fleets of `devices` in all; each sends as often as before, unless they are more than `slower_beyond`.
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

/// Lengthens the `interval` of every fleet, and of every stream of the workload's own profiles.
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
