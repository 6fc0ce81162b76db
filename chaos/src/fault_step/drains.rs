//! Drains and undrains nodes for faults, without ending a drain that an operator has started.
//!
//! A test run's drains are recorded by the cluster. Without a test run, a fault only drains the nodes that were up when
//! it started.

use simulator::target::test_run::TestRunError;

use super::operator::{error_outcome, post};
use super::{CleanupAction, CleanupError, InjectionOutcome};
use crate::target_cluster::{HttpError, NodeHttpClient, TargetCluster, TargetClusterError};
use crate::test_runs::{self, DEADLINE};

/// Those of `nodes` that a fault may drain. Fails if there are none.
pub fn candidates(site: &TargetCluster, mut nodes: Vec<u64>) -> Result<Vec<u64>, TargetClusterError> {
    if site.test_run.is_none() {
        // The state `down` hides a drain.
        let states = test_runs::node_states(site).unwrap_or_default();
        nodes.retain(|node| states.iter().any(|(id, state)| id == node && state == "up"));
    }
    if nodes.is_empty() {
        return Err(TargetClusterError::Unknown(
            "the target is already drained, or is not up".into(),
        ));
    }
    Ok(nodes)
}

pub fn cleanup(site: &TargetCluster, nodes: &[u64]) -> Vec<CleanupAction> {
    let action = |&node: &u64| match site.test_run.clone() {
        Some(run) => CleanupAction::EndDrain { node, run },
        None => CleanupAction::Undrain { node },
    };
    nodes.iter().map(action).collect()
}

pub fn drain(site: &TargetCluster, node: u64) -> InjectionOutcome {
    let installed = InjectionOutcome::Installed(format!("node {node} is drained"));
    let Some(run) = &site.test_run else {
        let drained = post(site, &format!("/api/v1/cluster/nodes/{node}/drain?force=true"));
        return drained.map_or_else(|error| error_outcome(&error), |_| installed);
    };
    match test_runs::client(site, DEADLINE).and_then(|client| client.set_drain(run, node, true)) {
        Ok(true) => installed,
        Ok(false) => InjectionOutcome::Skipped(format!("node {node} is already drained, and stays so")),
        Err(error @ TestRunError::Unanswered(_)) => InjectionOutcome::Indeterminate(error.to_string()),
        Err(error) => InjectionOutcome::Skipped(error.to_string()),
    }
}

/// Undrains the previous node and drains the next one that is not drained, so that leadership keeps moving.
pub fn shuffle(site: &TargetCluster, nodes: &[u64], turn: &mut usize) -> InjectionOutcome {
    if let Some(previous) = turn.checked_sub(1) {
        for action in cleanup(site, &[nodes[previous % nodes.len()]]) {
            if let Err(error) = action.run(site) {
                return InjectionOutcome::Indeterminate(error.to_string());
            }
        }
    }
    let mut outcome = InjectionOutcome::Skipped("no node is available".into());
    for _ in nodes {
        outcome = drain(site, nodes[*turn % nodes.len()]);
        *turn += 1;
        if !matches!(outcome, InjectionOutcome::Skipped(_)) {
            break;
        }
    }
    outcome
}

/// Ends the run's drain of the node, if it still has one.
pub fn end(site: &TargetCluster, node: u64, run: &str) -> Result<(), CleanupError> {
    match test_runs::client(site, DEADLINE).and_then(|client| client.set_drain(run, node, false)) {
        // The drain ends with the run's lease, which this token cannot renew either.
        Ok(_)
        | Err(TestRunError::Refused {
            status: 401 | 403 | 404 | 409,
            ..
        }) => Ok(()),
        Err(error) => Err(CleanupError::EndDrain(node, error)),
    }
}

pub fn undrain(site: &TargetCluster, node: u64) -> Result<(), CleanupError> {
    let client = NodeHttpClient::new(site)?;
    let mut last = HttpError::Unknown("no node is available".into());
    for target in site.current_nodes() {
        match client.post(&target.http, &format!("/api/v1/cluster/nodes/{node}/undrain")) {
            Ok(_) | Err(HttpError::Status(404, _)) => return Ok(()),
            Err(error) => last = error,
        }
    }
    Err(CleanupError::Undrain { node, source: last })
}
