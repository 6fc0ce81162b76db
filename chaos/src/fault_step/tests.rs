//! Tests of fault step outcomes and cleanup, against a fake cluster whose binary does nothing.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::*;
use crate::corruption::FileCorruption;
use crate::drill::{resolve_targets, single, ObservedCluster};
use crate::proxy::Proxies;
use crate::target_cluster::{HttpError, TargetNode};

/// A cluster with node 1 in `dir`. Every CLI command succeeds and has no effect.
fn site(dir: &Path) -> TargetCluster {
    let file = json!({
        "cluster_id": "c", "token": "t", "shards": 1, "replication": 1,
        "nodes": [{ "id": 1, "mqtt": "127.0.0.1:1", "http": "127.0.0.1:1", "peer": "127.0.0.1:1", "ws": "127.0.0.1:1", "zone": "", "dir": dir, "config": "c", "log": "l" }],
    });
    fs::write(dir.join("cluster.json"), file.to_string()).unwrap();
    TargetCluster::local(Path::new("/bin/true"), dir, Vec::new()).unwrap()
}

/// The planned cleanup for a fault on node 1.
fn planned_cleanup(kind: &str, site: &TargetCluster) -> Result<Vec<CleanupAction>, TargetClusterError> {
    let planned = single(kind, "node:1", Duration::from_secs(1), &toml::Table::new()).unwrap();
    let targeted = resolve_targets(&planned, &ObservedCluster::synthetic(3, 1, None)).unwrap();
    let context = StepContext {
        site: site.clone(),
        proxies: Arc::new(Proxies::new().unwrap()),
    };
    ActiveStep::new(targeted.steps[0].clone(), Arc::new(context)).plan_cleanup()
}

/// Each row has a lease and whether it is allowed on a node that the drill cannot restart.
#[test]
fn fatal_leases_require_a_restartable_node() {
    let dir = tempfile::tempdir().unwrap();
    let local = site(dir.path());
    let node = TargetNode {
        ws: None,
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

/// Each row has an HTTP status and the resulting outcome.
#[test]
fn gateway_timeout_is_indeterminate() {
    for (status, label) in [(409, "skipped"), (503, "skipped"), (504, "indeterminate")] {
        let outcome = operator::error_outcome(&HttpError::Status(status, String::new()));
        assert_eq!(outcome.label(), label, "{status}");
    }
}

/// The node was stopped but has no files to corrupt. The outcome must not be `Skipped`, or cleanup would not restart
/// it.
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
    // A second concurrent injection would save the untrusted certificate as the original.
    assert_eq!(certificates::install_untrusted(&site, 1).label(), "skipped");
    let without_ca = TargetCluster {
        program: "/bin/false".into(),
        ..site.clone()
    };
    let _ = certificates::restore_trusted(&without_ca, 1);
    assert!(has("own"));
    // The root CA is rotated during the fault, so the original certificate is no longer trusted.
    assert_eq!(certificates::install_untrusted(&site, 1).label(), "installed");
    write("by the new root");
    certificates::restore_trusted(&site, 1).unwrap();
    assert!(has("by the new root"));
    assert!(!dir.path().join("node-1.pem.aside").exists());
}

/// A token in the environment may belong to another cluster, and this one would reject it.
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

/// A lease of the same name that ended before this one started belongs to another drill.
#[test]
fn hits_exclude_earlier_leases_of_same_name() {
    let past = |id: &str, ago: u64, hits: u64| json!({ "id": id, "ended_ms_ago": ago, "hits": hits });
    let response = json!({ "past": [past("a", 90_000, 7), past("a", 3_000, 2), past("a", 10, 1), past("b", 10, 0)] });
    let hits = |lease: &str| leases::sum_hits(&response, lease, Duration::from_secs(5));
    assert_eq!((hits("a"), hits("b"), hits("c")), (Some(3), Some(0), None));
}

#[test]
fn a_failed_restore_is_given_up_once_its_temporary_cluster_is_removed() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("depot");
    for dir in [&store, &root.path().join("lost")] {
        fs::create_dir(dir).unwrap();
    }
    fs::write(root.path().join("lost/died"), "1").unwrap();
    let site = TargetCluster {
        program: root.path().join("missing"),
        dir: Some(root.path().join("cluster")),
        backup_dir: Some(store),
        ..TargetCluster::default()
    };
    assert!(CleanupAction::Restore.run(&site).is_err());
    root.close().unwrap();
    assert!(CleanupAction::Restore.run(&site).is_ok());
}
