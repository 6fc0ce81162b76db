//! Checks that the token can inject, heal and observe the planned faults, before any of them starts.

use node_command::failure::{CliError, Exit};
use simulator::target::access::{GrantedPermissions, RequiredPermissions, TokenError};

use crate::catalogue::Mechanism;
use crate::drill::{Drill, PlannedFault};
use crate::setup;
use crate::target_cluster::TargetCluster;

pub const LEASES: (&str, &str) = ("chaos:write", "manage fault leases");

pub fn for_faults(plan: &[PlannedFault]) -> RequiredPermissions {
    let permission = |planned: &PlannedFault| match planned.entry.mechanism {
        Mechanism::Lease => Some(LEASES),
        Mechanism::Operator => Some(("cluster:write", "inject operator faults")),
        _ => None,
    };
    plan.iter().filter_map(permission).collect()
}

/// The simulator checks the permissions of the workload.
pub fn for_drill(drill: &Drill, seed: u64, site: &TargetCluster) -> RequiredPermissions {
    let mut required = for_faults(&crate::drill::plan(drill, seed));
    if drill.rule.is_some() {
        required.insert("twins:write", "create the drill's rule");
    }
    // Nodes serve their metrics to their own host without this permission.
    if !site.nodes.iter().all(|node| node.http.starts_with("127.")) {
        required.insert("metrics:read", "monitor the nodes");
    }
    required
}

/// # Errors
/// A permission is missing (65). A token without `devices:read` cannot list its permissions and is not checked.
pub fn check(site: &TargetCluster, required: &RequiredPermissions) -> Result<(), CliError> {
    // The token of a local cluster has every permission.
    if site.dir.is_some() || required.is_empty() {
        return Ok(());
    }
    let http = setup::http(site)?;
    let mut nodes = site.nodes.iter();
    match nodes.find_map(|node| http.get::<GrantedPermissions>(&node.http, "/api/v1/session").ok()) {
        Some(granted) => granted.require(required).map_err(|error| token_error(&error)),
        None => Ok(()),
    }
}

pub fn token_error(error: &TokenError) -> CliError {
    if let TokenError::Unverified(_) = error {
        return CliError::new(Exit::Unavailable, "failed to start the run")
            .because(error)
            .advise("check that the cluster is running, and its HTTP endpoints");
    }
    CliError::new(Exit::BadInput, "the permission check failed; nothing was started")
        .because(error)
        .advise("pass --token with a token of the operator role; `holdfast token create --name drills --role operator` creates one")
}
