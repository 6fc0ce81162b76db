#![allow(clippy::unwrap_used)]
//! Tests clusters that start with a whole retention period of history.

use std::time::Duration;

use holdfast_tests::clients::dev::{exit_and_output, holdfast};
use holdfast_tests::harness::{eventually_true, TestCluster};
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(120);

#[test]
fn history_expires_gradually_and_reaches_a_new_replica() {
    let env = [
        ("HOLDFAST_RETENTION_TELEMETRY_AGE", "20m"),
        ("HOLDFAST_STORAGE_ENCRYPTION", "true"),
    ];
    let mut cluster = TestCluster::up_with(3, &env);
    cluster.command(&["cluster", "age", "3MB"]);
    cluster.reload();
    let seqs = || -> Vec<u64> {
        let page: Value = cluster
            .get(1, "/api/v1/devices/aged-00000030/telemetry?limit=1000")
            .unwrap();
        page["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["seq"].as_u64().unwrap())
            .collect()
    };
    let before = seqs();
    assert!((150..=201).contains(&before.len()) && before[0] > 1, "{before:?}");
    eventually_true("the oldest message expires", DEADLINE, || seqs()[0] > before[0]);

    let refusal = cluster.try_command(&["cluster", "age", "3MB"]).unwrap_err();
    assert!(refusal.contains("already has devices"), "{refusal}");
    cluster.command(&["cluster", "repair", "3", "--replace"]);
    cluster.reload();
    cluster.assert_digests_agree(DEADLINE);
}

#[test]
fn a_size_that_is_invalid_or_does_not_fit_creates_nothing() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("cluster");
    for (size, expected, reason) in [("100GB", 74, "not enough disk space"), ("5", 64, "add a unit")] {
        let command = [
            "cluster",
            "up",
            "--nodes",
            "64",
            "--aged",
            size,
            "--dir",
            dir.to_str().unwrap(),
        ];
        let (code, output) = exit_and_output(&holdfast(&command));
        assert!(
            code == expected && output.contains(reason) && !dir.exists(),
            "{code}: {output}"
        );
    }
}
