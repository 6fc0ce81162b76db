//! Fault steps, the units of work of the fault agent. For each step, the agent first journals its cleanup, then injects
//! it, then repeats any periodic action until it is healed.
//!
//! A catalog fault consists of one or more steps (a partition is one lease per node). Each step names a concrete node,
//! which the drill runner has already selected.

mod active;
mod backup_loss;
mod certificates;
mod cleanup;
mod cleanup_plan;
mod command;
pub mod disaster;
mod drains;
mod files;
mod host_disk;
mod host_packets;
mod leases;
mod model;
mod operator;
mod packets;
mod process;
mod resources;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use simulator::payloads::seeded_rng::salt;

use crate::target_cluster::{NodeHttpClient, TargetCluster, TargetClusterError};

pub use active::{ActiveStep, StepContext};
pub use cleanup::{CleanupAction, CleanupError};
pub use host_packets::{HostPacketRules, HostTraffic};
pub use leases::may_stop_node;
pub use model::FaultStep;
pub use packets::{PacketDirection, PacketEffect, PacketRules, TrafficPeer};
pub use resources::{process_resource, resources_overlap, ALL_PROCESSES};

/// An ID for this process that is unique across hosts.
pub(crate) fn agent_id() -> u64 {
    let started = crate::process::ProcessHandle::from_pid(std::process::id()).map_or(0, |own| own.started_ticks());
    salt(&format!(
        "{} {} {started}",
        crate::process::boot_id(),
        std::process::id()
    ))
}

/// The result of injecting a fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", content = "why", rename_all = "snake_case")]
pub enum InjectionOutcome {
    /// The fault was injected. Contains a description.
    Installed(String),
    /// Nothing was changed. Contains the reason.
    Skipped(String),
    /// The fault may have been injected, so its cleanup runs anyway.
    Indeterminate(String),
}

impl InjectionOutcome {
    pub fn label(&self) -> &'static str {
        match self {
            Self::Installed(_) => "installed",
            Self::Skipped(_) => "skipped",
            Self::Indeterminate(_) => "indeterminate",
        }
    }

    pub fn detail(&self) -> &str {
        match self {
            Self::Installed(why) | Self::Skipped(why) | Self::Indeterminate(why) => why,
        }
    }
}

/// Converts a step's result to an outcome. An error is indeterminate, because the step may have been partly applied.
fn to_outcome(result: Result<String, TargetClusterError>) -> InjectionOutcome {
    match result {
        Ok(description) => InjectionOutcome::Installed(description),
        Err(error) => InjectionOutcome::Indeterminate(to_single_line(&error.to_string())),
    }
}

/// Shortens an error to one line for the report table. Full log excerpts belong in the verdict's directory.
fn to_single_line(text: &str) -> String {
    let line = text.lines().map(str::trim).collect::<Vec<_>>().join("; ");
    line.chars().take(300).collect()
}

fn http(site: &TargetCluster) -> Result<NodeHttpClient, TargetClusterError> {
    NodeHttpClient::new(site)
}
