//! What is skipped, what is undone, and what comes back: on a cluster whose program does nothing.

use std::fs;
use std::path::Path;

use serde_json::json;

use super::*;
use crate::drill::{resolve_targets, single, ObservedCluster};
use crate::site::{HttpError, TargetNode};

/// Node 1 lives in `dir`. Each of its commands ends well, and has done nothing.
fn site(dir: &Path) -> TargetCluster {
    let file = json!({
        "cluster_id": "c", "token": "t", "shards": 1, "replication": 1,
        "nodes": [{ "id": 1, "mqtt": "127.0.0.1:1", "http": "127.0.0.1:1", "peer": "127.0.0.1:1", "ws": "127.0.0.1:1", "zone": "", "dir": dir, "config": "c", "log": "l" }],
    });
    fs::write(dir.join("cluster.json"), file.to_string()).unwrap();
    TargetCluster::local(Path::new("/bin/true"), dir, Vec::new()).unwrap()
}

/// How a fault on node 1 would be undone.
fn planned_cleanup(kind: &str, site: &TargetCluster) -> Result<Vec<CleanupAction>, TargetClusterError> {
    let planned = single(kind, "node:1", Duration::from_secs(1), &toml::Table::new()).unwrap();
    let targeted = resolve_targets(&planned, &ObservedCluster::synthetic(3, 1, None)).unwrap();
    let context = StepContext {
        site: site.clone(),
        proxies: Arc::new(Proxies::new().unwrap()),
    };
    ActiveStep::new(targeted.steps[0].clone(), Arc::new(context)).plan_cleanup()
}

/// Rows: a lease, and whether it is there where nobody could start the node again.
#[test]
fn fatal_leases_require_a_restartable_node() {
    let dir = tempfile::tempdir().unwrap();
    let local = site(dir.path());
    let node = TargetNode {
        id: 1,
        http: "127.0.0.1:1".into(),
        mqtt: "127.0.0.1:1".into(),
        zone: String::new(),
    };
    let by_address = TargetCluster {
        dir: None,
        nodes: vec![node],
        ..local.clone()
    };
    for (kind, is_allowed) in [
        ("disk.latency", true),
        ("disk.sync_fails_once", false),
        ("memory.squeeze", false),
        ("descriptors.exhaust", false),
    ] {
        let start = CleanupAction::Start { node: 1 };
        assert!(planned_cleanup(kind, &local).unwrap().contains(&start), "{kind}");
        assert_eq!(planned_cleanup(kind, &by_address).is_ok(), is_allowed, "{kind}");
    }
}

/// Rows: how a node refused, and what is undone.
#[test]
fn gateway_timeout_is_indeterminate() {
    for (status, label) in [(409, "skipped"), (503, "skipped"), (504, "indeterminate")] {
        let outcome = operator::error_outcome(&HttpError::Status(status, String::new()));
        assert_eq!(outcome.label(), label, "{status}");
    }
}

/// The node was stopped in order to damage its files, and has none: only what is not skipped is undone.
#[test]
fn failed_corruption_still_requires_cleanup() {
    let dir = tempfile::tempdir().unwrap();
    let outcome = files::corrupt_store(&site(dir.path()), 1, "state", FileCorruption::BitFlip);
    assert_eq!(outcome.label(), "indeterminate", "{outcome:?}");
}

#[test]
fn cleanup_restores_a_trusted_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let site = site(dir.path());
    let files = ["node-1.pem", "node-1.key"].map(|name| dir.path().join(name));
    let write = |text: &str| files.iter().for_each(|file| fs::write(file, text).unwrap());
    let has = |text: &str| files.iter().all(|file| fs::read_to_string(file).unwrap() == text);
    write("own");
    assert_eq!(certificates::install_untrusted(&site, 1).label(), "installed");
    write("foreign");
    // Another one of the kind at the same time would take the foreign one for the node's own.
    assert_eq!(certificates::install_untrusted(&site, 1).label(), "skipped");
    let without_ca = TargetCluster {
        program: "/bin/false".into(),
        ..site.clone()
    };
    let _ = certificates::restore_trusted(&without_ca, 1);
    assert!(has("own"));
    // The roots change meanwhile: by the former one nobody would know it.
    assert_eq!(certificates::install_untrusted(&site, 1).label(), "installed");
    write("by the new root");
    certificates::restore_trusted(&site, 1).unwrap();
    assert!(has("by the new root"));
    assert!(!dir.path().join("node-1.pem.aside").exists());
}

/// A token in the environment is for whichever cluster it was set for, and would be refused by this one.
#[test]
fn commands_ignore_token_from_environment() {
    let dir = tempfile::tempdir().unwrap();
    let site = TargetCluster {
        program: "/bin/sh".into(),
        env: vec![("HOLDFAST_TOKEN".into(), "another's".into())],
        ..site(dir.path())
    };
    let output = site.command(&["-c", "echo ${HOLDFAST_TOKEN-none}"]).unwrap();
    assert_eq!(output, "none\n");
}

/// A lease of the same name that ended before this one began was another drill's.
#[test]
fn hits_exclude_earlier_leases_of_same_name() {
    let past = |id: &str, ago: u64, hits: u64| json!({ "id": id, "ended_ms_ago": ago, "hits": hits });
    let response = json!({ "past": [past("a", 90_000, 7), past("a", 3_000, 2), past("a", 10, 1), past("b", 10, 0)] });
    let hits = |lease: &str| leases::sum_hits(&response, lease, Duration::from_secs(5));
    assert_eq!((hits("a"), hits("b"), hits("c")), (Some(3), Some(0), None));
}
