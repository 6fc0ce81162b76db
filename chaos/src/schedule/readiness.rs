//! Decides whether a cluster can take an unattended drill. This is stricter than the health check of `chaos run`.

use std::collections::BTreeSet;

use actor_types::level::Level;
use node_api::cluster::{ClusterView, FeatureLevelView};
use node_api::health::NodeRow;
use node_api::slos::SloList;
use node_command::failure::{CliError, Exit};

use crate::agent::{cluster_conflict, remote, state_dir, FaultOwner};
use crate::run::observe_each;
use crate::target_cluster::TargetCluster;
use crate::{setup, test_runs};

/// The reason to skip a drill on this cluster. `check_hosts` returns that of its pods or agents.
pub fn cluster_skip_reason(
    mut site: TargetCluster,
    check_hosts: impl FnOnce(&mut TargetCluster) -> Result<Option<String>, CliError>,
) -> Result<Option<String>, CliError> {
    let owner = FaultOwner::current("a scheduled drill".into(), true);
    // The leftovers of a lost drill would otherwise look like a drill in progress, or like an unhealthy cluster.
    let earlier = test_runs::end_lost(&site)?;
    if earlier.has_lost && earlier.alive.is_empty() {
        let recovered = setup::ensure_no_remote_drill(&site, &remote::marker(&owner), true)
            .and_then(|()| setup::heal_leftovers(&site))
            .and_then(|()| setup::wait_until_healthy(&site, &owner));
        let message = "the cluster has not recovered from a drill that lost its controller";
        recovered.map_err(|error| CliError::new(Exit::Unavailable, message).because(error.cause))?;
    }
    let conflict = cluster_conflict(&state_dir(), &site, &owner);
    if let Some(reason) = conflict.or_else(|| remote::other_users(&site, &remote::marker(&owner), true).pop()) {
        return Ok(Some(reason));
    }
    if let Some(run) = earlier.alive.first() {
        return Ok(Some(format!("{} is already running", test_runs::title(run))));
    }
    // Otherwise the faults of a killed drill would keep the cluster unhealthy, and every later drill would be skipped.
    setup::heal_leftovers(&site)?;
    let http = setup::http(&site)?;
    let unreachable = || CliError::new(Exit::Unavailable, "no node of the cluster is reachable");
    let mut issues = observe_each(&http, &site.nodes)
        .ok_or_else(unreachable)?
        .health_issues();
    let view = site
        .nodes
        .iter()
        .find_map(|node| http.get::<ClusterView>(&node.http, "/api/v1/cluster").ok());
    let view = view.ok_or_else(unreachable)?;
    let versions = view.nodes.into_iter().map(|node| NodeRow::from(node).version);
    let versions: BTreeSet<String> = versions.filter(|version| !version.is_empty()).collect();
    // Exit code 0 would hide forever that no drill runs. A rolling upgrade also drains nodes.
    if versions.len() <= 1 && matches!(test_runs::unfinished(&site), Ok(None)) {
        if let Some(node) = test_runs::other_drains(&site, &[]).first() {
            return Err(CliError::new(Exit::Unavailable, format!("node {node} is drained"))
                .because("below feature level 3, the cluster does not record whether a lost drill has drained it")
                .advise(format!(
                    "unless it is in maintenance, run `holdfast cluster undrain {node}`"
                )));
        }
    }
    if let Some(reason) = upgrade_reason(versions, view.feature_level.as_ref()) {
        return Ok(Some(format!("an upgrade is in progress: {reason}")));
    }
    if issues.is_empty() {
        issues.extend(
            view.health_issues
                .into_iter()
                .filter(|issue| issue.serious)
                .map(|issue| issue.what),
        );
    }
    if !issues.is_empty() || view.healthy == Some(false) {
        let reason = format!("the cluster is unhealthy: {}", issues.join("; "));
        let Some(run) = &earlier.unresolved else {
            return Ok(Some(reason));
        };
        let message = format!("the cluster has not recovered from {}", test_runs::title(run));
        return Err(CliError::new(Exit::Unavailable, message)
            .because(reason)
            .advise("see `holdfast chaos status`"));
    }
    if view.feature_level.is_some_and(|level| level.used >= Level::METERING.0) {
        let slos = site
            .nodes
            .iter()
            .find_map(|node| http.get::<SloList>(&node.http, "/api/v1/slos?all_tenants=true").ok());
        let unreadable = || {
            CliError::new(Exit::Unavailable, "failed to read the error budgets")
                .advise("check that the token has devices:read")
        };
        if let Some(reason) = budget_reason(&slos.ok_or_else(unreadable)?) {
            return Ok(Some(reason));
        }
    }
    if let Some(reason) = check_hosts(&mut site)? {
        return Ok(Some(reason));
    }
    Ok((!view.moves.is_empty()).then(|| "the cluster is moving replicas".into()))
}

fn budget_reason(slos: &SloList) -> Option<String> {
    slos.items.iter().find_map(|slo| {
        let problem = match slo.budget_remaining {
            Some(..=0.0) => "is spent",
            _ if slo.state == "fast_burn" => "burns fast",
            _ => return None,
        };
        Some(format!(
            "the error budget of the SLO {} of tenant {} {problem}",
            slo.name, slo.tenant
        ))
    })
}

fn upgrade_reason(mut versions: BTreeSet<String>, level: Option<&FeatureLevelView>) -> Option<String> {
    // A node that is down may have no known version.
    versions.remove("");
    if versions.len() > 1 {
        return Some(format!(
            "the nodes run versions {}",
            Vec::from_iter(versions).join(" and ")
        ));
    }
    let level = level?;
    if let Some(node) = level.held_down_by.first() {
        return Some(format!("node {node} supports an older feature level"));
    }
    (level.spoken > level.used).then(|| "a rollback is possible until `holdfast cluster upgrade --finish`".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_stage_of_an_upgrade_is_detected() {
        for (versions, spoken, held_down_by, is_upgrading) in [
            (["0.2.0", "0.2.0"], 2, vec![], false),
            (["0.2.0", ""], 2, vec![], false),
            (["0.2.0", "0.2.1"], 2, vec![], true),
            (["0.2.0", "0.2.0"], 2, vec![1], true),
            (["0.3.0", "0.3.0"], 3, vec![], true),
        ] {
            let level = FeatureLevelView {
                used: 2,
                spoken,
                held_down_by,
            };
            let reason = upgrade_reason(versions.map(String::from).into(), Some(&level));
            assert_eq!(reason.is_some(), is_upgrading, "{versions:?}: {reason:?}");
        }
    }
}
