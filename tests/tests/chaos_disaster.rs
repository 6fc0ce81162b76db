#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! Disaster recovery drills: the cluster is destroyed and restored from its backup, the fleet continues, and lost
//! writes are counted. A drill that is killed midway leaves no files or processes behind.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use chaos::process::{with_argument_below, ChildGuard};
use holdfast_tests::harness::{eventually, program};
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(180);

struct DisasterFixture(tempfile::TempDir);

impl DisasterFixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("tmp")).unwrap();
        Self(dir)
    }

    fn root(&self) -> PathBuf {
        self.0.path().canonicalize().unwrap()
    }

    /// Builds a drill with twenty devices that destroys the cluster after a few seconds.
    fn drill(&self, length: &str) -> Command {
        let text = format!(
            "name = \"short\"\ntitle = \"Short\"\n[cluster]\nbackup = true\nshards = 4\n\
             env = {{ HOLDFAST_BACKUP_INTERVAL = \"3s\" }}\n[workload]\n[[workload.fleet]]\nname = \"lamp\"\n\
             profile = \"constant\"\ncount = 20\nrate = 60\n[workload.operator]\ndesired_rate = 2\nread_rate = 2\n\
             [phases]\nramp = \"8s\"\nsteady = \"4s\"\nfaults = \"20s\"\nsettle = \"120s\"\n[[fault]]\n\
             kind = \"cluster.lost\"\non = \"all\"\nat = \"3s\"\nspread = \"4s\"\nfor = \"{length}\"\n"
        );
        let path = self.0.path().join("short.toml");
        fs::write(&path, text).unwrap();
        self.run(&path)
    }

    /// `drill` is a file, or the name of a shipped drill.
    fn run(&self, drill: &Path) -> Command {
        let mut command = Command::new(program());
        command.args(["chaos", "run"]).arg(drill).arg("--out").arg(self.out());
        command
            .env("HOLDFAST_WARDEN_STATE", self.0.path().join("state"))
            .env("TMPDIR", self.0.path().join("tmp"))
            .stdin(Stdio::null());
        command
    }

    fn out(&self) -> PathBuf {
        self.0.path().join("out")
    }

    fn assert_cleaned_up(&self) {
        eventually("all files and processes are cleaned up", DEADLINE, || {
            let entries = |dir: &Path| fs::read_dir(dir).map_or(0, Iterator::count);
            let root = self.root();
            let left = (
                entries(&root.join("tmp")),
                entries(&root.join("state")),
                with_argument_below(&root, "node.toml"),
            );
            match left {
                (0, 0, processes) if processes.is_empty() => Ok(()),
                left => Err(format!("{left:?}")),
            }
        });
    }
}

#[test]
fn lost_cluster_is_restored_and_fleet_continues() {
    let fixture = DisasterFixture::new();
    let ran = fixture
        .drill("1s")
        .env("HOLDFAST_STORAGE_ENCRYPTION", "true")
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&ran.stdout) + String::from_utf8_lossy(&ran.stderr);
    assert_eq!(ran.status.code(), Some(0), "{output}");
    let result: Value = serde_json::from_slice(&fs::read(fixture.out().join("result.json")).unwrap()).unwrap();
    let invariants = result["rulings"].as_array().unwrap();
    for invariant in [
        "acked_survive",
        "stored_once",
        "device_order",
        "lost_is_recent",
        "one_owner_per_term",
        "replicas_agree",
        "serves_again",
    ] {
        let entry = invariants.iter().find(|entry| entry["invariant"] == invariant);
        assert_eq!(entry.unwrap()["holds"], "yes", "{entry:#?}");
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
    let fixture = DisasterFixture::new();
    let mut command = fixture.drill("50m");
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let running = ChildGuard(command.spawn().unwrap());
    eventually("the cluster is lost", DEADLINE, || {
        let log = fs::read_to_string(fixture.out().join("faults.jsonl")).unwrap_or_default();
        log.contains("\"installed\"").then_some(()).ok_or(log)
    });
    drop(running);
    fixture.assert_cleaned_up();
}

#[test]
#[ignore = "part of make soak"]
fn missing_full_backups_are_repaired_before_cluster_loss() {
    let fixture = DisasterFixture::new();
    let ran = fixture.run(Path::new("damaged-backup")).output().unwrap();
    let output = String::from_utf8_lossy(&ran.stdout) + String::from_utf8_lossy(&ran.stderr);
    assert_eq!(ran.status.code(), Some(0), "{output}");
    let faults = fs::read_to_string(fixture.out().join("faults.jsonl")).unwrap();
    assert!(faults.contains("full backups were deleted"), "{faults}");
    fixture.assert_cleaned_up();
}
