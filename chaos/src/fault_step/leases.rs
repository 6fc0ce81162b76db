//! Manages fault leases inside the nodes through their HTTP API. If a node does not allow drills, it rejects the
//! request and the fault is skipped.

use std::time::{Duration, Instant};

use serde_json::{json, Value};

use super::{http, CleanupAction, InjectionOutcome};
use crate::target_cluster::{HttpError, TargetCluster, TargetClusterError};

const DEADLINE: Duration = Duration::from_secs(5);
/// Disk faults that never make a node exit.
const NON_FATAL_DISK_FAULTS: [&str; 3] = ["disk.latency", "disk.stall", "disk.full"];

/// Whether this disk, memory or descriptor fault can make its node exit.
pub fn may_stop_node(fault: &Value) -> bool {
    NON_FATAL_DISK_FAULTS.iter().all(|kind| fault["kind"] != *kind)
}

pub fn delete_cleanup(site: &TargetCluster, node: u64, lease: &str) -> Result<CleanupAction, TargetClusterError> {
    Ok(CleanupAction::DeleteLease {
        node,
        http: site.node(node)?.http,
        lease: lease.to_owned(),
    })
}

/// The cleanup that restarts a node that may exit because of `fault`. The drill cannot restart a node that it knows
/// only by address, and a process supervisor does not restart a node after a disk failure.
///
/// # Errors
/// Fails if the node could stay down, in which case the fault must not be injected.
pub fn restart_cleanup(
    site: &TargetCluster,
    node: u64,
    fault: &Value,
) -> Result<Option<CleanupAction>, TargetClusterError> {
    match &site.dir {
        Some(_) => Ok(Some(CleanupAction::Start { node })),
        None if !may_stop_node(fault) => Ok(None),
        None => {
            let reason = "the drill knows it only by address and could not restart it";
            Err(TargetClusterError::Unknown(format!(
                "this fault may make node {node} exit; {reason}"
            )))
        }
    }
}

pub fn put(site: &TargetCluster, node: u64, lease: &str, fault: &Value, ttl_ms: u64) -> InjectionOutcome {
    let send_request = || -> Result<InjectionOutcome, TargetClusterError> {
        let body = json!({ "fault": fault, "ttl_ms": ttl_ms });
        let path = format!("/api/v1/chaos/leases/{lease}");
        Ok(
            match http(site)?.call("PUT", &site.node(node)?.http, &path, Some(&body), DEADLINE) {
                Ok(_) => InjectionOutcome::Installed(format!("lease {lease} on node {node}")),
                Err(HttpError::Status(403, reason)) => {
                    InjectionOutcome::Skipped(format!("node {node} does not allow drills: {reason}"))
                }
                Err(HttpError::Status(404, _)) => {
                    InjectionOutcome::Skipped(format!("node {node} does not support fault leases"))
                }
                Err(HttpError::Status(status, reason)) => {
                    InjectionOutcome::Skipped(format!("node {node} rejected the lease ({status}): {reason}"))
                }
                Err(HttpError::Closed(_)) => {
                    InjectionOutcome::Skipped(format!("node {node} is not accepting connections"))
                }
                Err(HttpError::Unknown(reason)) => InjectionOutcome::Indeterminate(format!("node {node}: {reason}")),
            },
        )
    };
    send_request().unwrap_or_else(|error| InjectionOutcome::Skipped(error.to_string()))
}

pub fn delete(site: &TargetCluster, node: u64, lease: &str) -> Result<(), TargetClusterError> {
    let path = format!("/api/v1/chaos/leases/{lease}");
    let deleted = http(site)?.call("DELETE", &site.node(node)?.http, &path, None, DEADLINE);
    deleted
        .map(drop)
        .map_err(|error| TargetClusterError::Unknown(error.to_string()))
}

/// How often a finished lease was triggered. Returns `None` if its node restarted or does not respond. Leases of the
/// same name that ended before `started_at` are ignored.
pub fn hits(site: &TargetCluster, node: u64, lease: &str, started_at: Instant) -> Option<u64> {
    let address = site.node(node).ok()?.http;
    let client = http(site).ok()?;
    let response = client
        .call("GET", &address, "/api/v1/chaos/leases", None, DEADLINE)
        .ok()?;
    sum_hits(&response, lease, started_at.elapsed())
}

pub(super) fn sum_hits(response: &Value, lease: &str, since: Duration) -> Option<u64> {
    let is_own = |past: &&Value| {
        let ago = past["ended_ms_ago"].as_u64().map(Duration::from_millis);
        past["id"] == lease && ago.is_some_and(|ago| ago <= since)
    };
    let own = response["past"].as_array()?.iter().filter(is_own);
    let hits = own.filter_map(|past| past["hits"].as_u64());
    hits.reduce(|all, more| all + more)
}
