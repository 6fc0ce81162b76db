//! Drills that are driven from other machines, or by other users, know of each other through the nodes: each
//! leaves a mark there, a fault lease that does nothing (one byte of memory) and is renewed while its warden
//! lives. A dead one's is gone after ten seconds. Where nodes allow no drills, there are no marks.

use std::time::Duration;

use serde_json::{json, Value};

use super::{FaultOwner, InjectionRequest};
use crate::fault_step::FaultStep;
use crate::site::{NodeHttpClient, TargetCluster};

const MARKER_PREFIX: &str = "drill.";
/// A node that is paused takes a connection and answers nothing.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1_500);
/// As long as the warden lives.
const MARKER_TTL_MS: u64 = 7 * 86_400_000;

/// How the mark of a drill on this machine begins.
pub fn marker(owner: &FaultOwner) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '-' };
    let host: String = host.trim().chars().map(sanitize).take(20).collect();
    format!("{MARKER_PREFIX}{host}.{}.{}", owner.injector.0, owner.since_unix)
}

/// One for each node.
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

/// Who else is at work on this cluster, by what its nodes say: other drills, and with `faults` whoever has a
/// fault in a node.
pub fn other_users(site: &TargetCluster, own: &str, faults: bool) -> Vec<String> {
    let lease_ids = |http: &str| -> Vec<String> {
        let describe_lease = NodeHttpClient::new(&site.token).ok().and_then(|client| {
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

fn lease_description(id: &str) -> String {
    let parts: Vec<&str> = id.split('.').collect();
    let since = parts
        .get(3)
        .and_then(|unix| time::OffsetDateTime::from_unix_timestamp(unix.parse().ok()?).ok());
    match (id.starts_with(MARKER_PREFIX), since) {
        (true, Some(since)) => format!(
            "a drill on host {} (pid {}, since {} {:02}:{:02}:{:02} UTC) is at work already",
            parts[1],
            parts[2],
            since.date(),
            since.hour(),
            since.minute(),
            since.second()
        ),
        _ => format!("the fault lease {id} acts already"),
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
        assert!(name.len() + 7 <= 64, "a lease's name: {name}");
        let description = lease_description(&format!("{name}.0123ab"));
        assert!(
            description.contains("(pid 42, since 2023-11-14 22:13:20 UTC)"),
            "{description}"
        );
        assert!(lease_description("inject-link.cut-n2").contains("inject-link.cut-n2"));
    }
}
