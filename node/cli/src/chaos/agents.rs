//! `--agents` for drills: checks the agents before any load or fault begins.

use chaos::drill::PlannedFault;
use chaos::host_agent::controller::DrillAgents;
use chaos::run::observe;
use chaos::setup;
use chaos::target_cluster::TargetCluster;

use crate::agent::AgentsArg;
use crate::failure::{CliError, Exit};

/// Returns the agents if the option is set. Changes nothing.
pub fn check(
    option: &AgentsArg,
    site: Option<&TargetCluster>,
    plan: &[PlannedFault],
) -> Result<Option<DrillAgents>, CliError> {
    if option.file.is_none() {
        return Ok(None);
    }
    let site = site.ok_or_else(|| {
        CliError::new(Exit::Usage, "--agents requires a running cluster").advise("pass --url and --token")
    })?;
    let denied = |reason| {
        CliError::new(
            Exit::BadInput,
            "the agents cannot inject these faults; nothing was started",
        )
        .because(reason)
        .advise("`holdfast agent status --agents FILE` shows each agent's node and permissions")
    };
    let agents = DrillAgents::new(option.reach_all()?, site).map_err(denied)?;
    let view = observe(&setup::http(site)?, &site.nodes)
        .ok_or_else(|| CliError::new(Exit::Unavailable, "no node of the cluster is reachable"))?;
    agents.check(plan, &view).map_err(denied)?;
    Ok(Some(agents))
}
