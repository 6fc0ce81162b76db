#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Disaster recovery drills: the cluster is destroyed and restored from its backup, the fleet continues, and lost
//! writes are counted. A drill that is killed midway leaves no files or processes behind.

use std::fs;
use std::path::{Path, PathBuf};

use holdfast_tests::clients::dev::expect_exit;
use serde_json::Value;

use crate::chaos_drills::{invariant_result, DrillFixture};

/// Builds a drill with twenty devices that destroys the cluster after a few seconds.
fn drill(fixture: &DrillFixture, length: &str) -> PathBuf {
    let text = format!(
        "name = \"short\"\ntitle = \"Short\"\n[cluster]\nbackup = true\nshards = 4\n\
         env = {{ HOLDFAST_BACKUP_INTERVAL = \"3s\" }}\n[workload]\n[[workload.fleet]]\nname = \"lamp\"\n\
         profile = \"constant\"\ncount = 20\nrate = 60\n[workload.operator]\ndesired_rate = 2\nread_rate = 2\n\
         [phases]\nramp = \"8s\"\nsteady = \"4s\"\nfaults = \"20s\"\nsettle = \"120s\"\n[[fault]]\n\
         kind = \"cluster.lost\"\non = \"all\"\nat = \"3s\"\nspread = \"4s\"\nfor = \"{length}\"\n"
    );
    fixture.write("short", &text)
}

#[test]
fn lost_cluster_is_restored_and_fleet_continues() {
    let fixture = DrillFixture::new();
    let ran = fixture
        .command(&drill(&fixture, "1s"), &[])
        .env("HOLDFAST_STORAGE_ENCRYPTION", "true")
        .output()
        .unwrap();
    expect_exit(&ran, 0);
    let result = fixture.result();
    for invariant in [
        "acked_survive",
        "stored_once",
        "device_order",
        "lost_is_recent",
        "one_owner_per_term",
        "replicas_agree",
        "serves_again",
    ] {
        assert_eq!(invariant_result(&result, invariant)["holds"], "yes", "{result:#}");
    }
    let findings = &result["findings"];
    let [lost, acked, stored] = ["/lost/messages", "/acked", "/stored"].map(|at| findings.pointer(at));
    let number = |value: Option<&Value>| value.and_then(Value::as_u64).unwrap_or(0);
    // Most acknowledged messages must survive, and every one must be counted as stored or lost.
    assert!(number(acked) > number(lost) + 100, "{findings:#}");
    assert!(number(stored) + number(lost) >= number(acked), "{findings:#}");
    fixture.assert_cleaned_up();
}

#[test]
fn drill_killed_during_cluster_loss_cleans_up() {
    let fixture = DrillFixture::new();
    drop(fixture.start_until_fault(&drill(&fixture, "50m"), &[]));
    fixture.assert_cleaned_up();
}

#[test]
#[ignore = "part of make soak"]
fn missing_full_backups_are_repaired_before_cluster_loss() {
    let fixture = DrillFixture::new();
    let ran = fixture.command(Path::new("damaged-backup"), &[]).output().unwrap();
    expect_exit(&ran, 0);
    let faults = fs::read_to_string(fixture.out().join("faults.jsonl")).unwrap();
    assert!(faults.contains("full backups were deleted"), "{faults}");
    fixture.assert_cleaned_up();
}
