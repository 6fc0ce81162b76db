//! Lets drills run from other hosts or by other users detect each other through the nodes. Each drill holds a marker on
//! every node: a harmless fault lease (one byte of memory) that its fault agent renews. The marker of a dead agent
//! expires after ten seconds. Nodes that do not allow drills have no markers.

use std::time::Duration;

use serde_json::{json, Value};

use super::{FaultOwner, InjectionRequest};
use crate::fault_step::FaultStep;
use crate::target_cluster::{HttpError, NodeHttpClient, TargetCluster};

const MARKER_PREFIX: &str = "drill.";
/// Request timeout. A paused node accepts connections but never responds.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Long enough to outlast the fault agent.
const MARKER_TTL_MS: u64 = 2 * crate::soak::DURATION_MAX.as_millis() as u64;

/// The name prefix of the marker lease for a drill on this host.
pub fn marker(owner: &FaultOwner) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let host: String = host.trim().chars().map(sanitize).take(20).collect();
    format!("{MARKER_PREFIX}{host}.{}.{}", owner.injector.0, owner.since_unix)
}

/// One marker request per node.
pub fn marker_requests(site: &TargetCluster, marker: &str) -> Vec<InjectionRequest> {
    let request = |node: u64| InjectionRequest {
        fault: format!("mark-n{node}"),
        deeds: vec![FaultStep::Lease {
            node,
            lease: marker.to_owned(),
            fault: json!({ "kind": "memory.squeeze", "bytes": 1 }),
            restarts: false,
        }],
        ttl_ms: MARKER_TTL_MS,
        stays: true,
    };
    site.current_nodes().iter().map(|node| request(node.id)).collect()
}

/// Describes the other drills on this cluster, according to its nodes. With `faults`, also lists all other active fault
/// leases.
pub fn other_users(site: &TargetCluster, own: &str, faults: bool) -> Vec<String> {
    let lease_ids = |http: &str| -> Vec<String> {
        let describe_lease = NodeHttpClient::new(site).ok().and_then(|client| {
            let describe_lease = client.call("GET", http, "/api/v1/chaos/leases", None, REQUEST_TIMEOUT);
            describe_lease.ok()?["leases"].as_array().cloned()
        });
        let id = |lease: Value| lease["id"].as_str().map(str::to_owned);
        describe_lease.unwrap_or_default().into_iter().filter_map(id).collect()
    };
    let nodes = site.current_nodes();
    let mut found: Vec<String> = std::thread::scope(|scope| {
        let threads: Vec<_> = nodes.iter().map(|node| scope.spawn(|| lease_ids(&node.http))).collect();
        threads
            .into_iter()
            .flat_map(|thread| thread.join().unwrap_or_default())
            .collect()
    });
    found.retain(|id| !id.starts_with(own) && (faults || id.starts_with(MARKER_PREFIX)));
    found.sort();
    found.dedup();
    found.iter().map(|id| lease_description(id)).collect()
}

/// Whether an operator has deleted the marker of this drill, or the lease of this `chaos inject`. Only these names are
/// never reused by one fault agent.
pub(crate) fn is_revoked(site: &TargetCluster, node: u64, lease: &str) -> bool {
    let query = || {
        let (client, address) = (NodeHttpClient::new(site).ok()?, site.node(node).ok()?.http);
        let list = client
            .call("GET", &address, "/api/v1/chaos/leases", None, REQUEST_TIMEOUT)
            .ok()?;
        let is_active = list["leases"].as_array()?.iter().any(|it| it["id"] == lease);
        let ended = list["past"].as_array()?.iter().rfind(|it| it["id"] == lease)?;
        // A node that is stopping heals its own leases.
        let is_running = || match client.call("GET", &address, "/readyz", None, REQUEST_TIMEOUT) {
            Err(HttpError::Status(_, reason)) => !reason.contains("stopping"),
            other => other.is_ok(),
        };
        Some(!is_active && ended["reason"] == "healed" && is_running())
    };
    (lease.starts_with(MARKER_PREFIX) || lease.starts_with("inject-")) && query() == Some(true)
}

fn lease_description(id: &str) -> String {
    let parts: Vec<&str> = id.split('.').collect();
    let since = parts
        .get(3)
        .and_then(|unix| time::OffsetDateTime::from_unix_timestamp(unix.parse().ok()?).ok());
    match (id.starts_with(MARKER_PREFIX), since) {
        (true, Some(since)) => format!(
            "a drill on host {} (pid {}, since {} {:02}:{:02}:{:02} UTC) is already running",
            parts[1],
            parts[2],
            since.date(),
            since.hour(),
            since.minute(),
            since.second()
        ),
        _ => format!("the fault lease {id} is already active"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_identifies_owner_and_start_time() {
        let owner = FaultOwner {
            what: "drill t".into(),
            alone: true,
            since_unix: 1_700_000_000,
            injector: (42, 7),
        };
        let name = marker(&owner);
        assert!(name.len() + 7 <= 64, "lease name too long: {name}");
        let description = lease_description(&format!("{name}.0123ab"));
        assert!(
            description.contains("(pid 42, since 2023-11-14 22:13:20 UTC)"),
            "{description}"
        );
        assert!(lease_description("inject-link.cut-n2").contains("inject-link.cut-n2"));
    }
}
