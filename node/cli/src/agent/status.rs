//! The state of all agents, for `agent status` and `chaos status --agents`.

use chaos::host_agent::config::AgentEndpoint;
use chaos::host_agent::controller::{self, AgentCallError, ReachableAgent};
use chaos::host_agent::protocol::{HostStatus, FAULT_KINDS};
use serde_json::{json, Value};

use super::AgentsArg;
use crate::failure::CliError;
use crate::output;

pub struct AgentStatusReport {
    endpoints: Vec<AgentEndpoint>,
    results: Vec<Result<ReachableAgent, AgentCallError>>,
}

impl AgentStatusReport {
    pub fn query(agents: &AgentsArg) -> Result<Self, CliError> {
        let endpoints = agents.endpoints()?;
        Ok(Self {
            results: controller::query(&endpoints),
            endpoints,
        })
    }

    /// Whether every agent is known to have no drill and no fault.
    pub fn is_free_of_faults(&self) -> bool {
        let is_free = |status: &HostStatus| {
            status.controllers.is_empty() && status.active.is_empty() && status.unhealed.is_empty()
        };
        self.results
            .iter()
            .all(|result| result.as_ref().is_ok_and(|agent| is_free(&agent.status)))
    }

    pub fn to_json(&self) -> Value {
        let agents = self.endpoints.iter().zip(&self.results).map(|(endpoint, result)| {
            json!({
                "name": endpoint.name,
                "address": endpoint.address,
                "reachable": result.is_ok(),
                "error": result.as_ref().err().map(ToString::to_string),
                "clock": result.as_ref().ok().map(|agent| agent.clock),
                "status": result.as_ref().ok().map(|agent| &agent.status),
            })
        });
        agents.collect()
    }

    pub fn print(&self) {
        let rows = self.endpoints.iter().zip(&self.results).map(|(endpoint, result)| {
            let cells = match result {
                Ok(ReachableAgent { status, clock, .. }) => {
                    let node = status
                        .node
                        .as_ref()
                        .map(|node| format!("{} of {}", node.id, node.cluster));
                    [
                        node.or(status.node_error.clone()).unwrap_or_else(|| "-".into()),
                        permissions(status.load_allowed, status.faults_allowed.iter().map(String::as_str)),
                        clock.to_string(),
                        activity(status),
                    ]
                }
                Err(_) => ["-", "-", "-", "unreachable"].map(str::to_owned),
            };
            [endpoint.name.clone(), endpoint.address.clone()]
                .into_iter()
                .chain(cells)
                .collect()
        });
        if !self.endpoints.is_empty() {
            output::wrapped_table(
                &["agent", "address", "node", "allowed", "clock offset", "state"],
                rows.collect(),
            );
        }
    }

    pub fn into_result(self) -> Result<(), CliError> {
        controller::require_all(self.results)
            .map(drop)
            .map_err(super::unreachable)
    }
}

/// Lists the permissions. A family of faults that is allowed entirely is shown as `family.*`.
pub fn permissions<'a>(load: bool, faults: impl IntoIterator<Item = &'a str>) -> String {
    let faults: Vec<&str> = faults.into_iter().collect();
    let mut names: Vec<String> = load.then(|| "load".to_owned()).into_iter().collect();
    for kind in &faults {
        let family = kind.split('.').next().unwrap_or_default();
        let members: Vec<&str> = FAULT_KINDS
            .into_iter()
            .filter(|other| other.starts_with(family))
            .collect();
        let is_entire = members.len() > 1 && members.iter().all(|member| faults.contains(member));
        names.push(if is_entire {
            format!("{family}.*")
        } else {
            (*kind).to_owned()
        });
    }
    names.dedup();
    if names.is_empty() {
        "nothing".into()
    } else {
        names.join(", ")
    }
}

fn activity(status: &HostStatus) -> String {
    let mut parts = status.controllers.clone();
    parts.extend(status.load_running.then(|| "generating load".to_owned()));
    parts.extend(status.active.iter().map(|lease| format!("active: {lease}")));
    parts.extend(status.unhealed.iter().map(|lease| format!("not healed: {lease}")));
    parts.extend(status.cleanup_error.clone());
    if parts.is_empty() {
        "idle".into()
    } else {
        parts.join("; ")
    }
}
