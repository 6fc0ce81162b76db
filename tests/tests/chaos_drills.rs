#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)] // real processes
//! End-to-end drill tests, from drill file to verdict: passing drills, planted violations, and killed injectors.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use chaos::process::ChildGuard;
use holdfast_tests::clients::dev::{holdfast, holdfast_ok};
use holdfast_tests::harness::{eventually, eventually_true, program, TestCluster, ALLOW_DRILLS};
use holdfast_tests::workload::{Workload, WorkloadPlan};
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(180);

/// Serializes the drills: they share the machine's cores and each needs a healthy cluster.
static DRILL_LOCK: Mutex<()> = Mutex::new(());

pub struct DrillFixture {
    dir: tempfile::TempDir,
    _guard: MutexGuard<'static, ()>,
}

impl DrillFixture {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("tmp")).unwrap();
        Self {
            dir,
            _guard: DRILL_LOCK.lock().unwrap_or_else(PoisonError::into_inner),
        }
    }

    /// Runs a drill and returns its stdout and exit code.
    fn verdict(&self, drill: &Path, extra_args: &[&str], token: &str) -> (String, Option<i32>) {
        let _ = fs::remove_dir_all(self.out());
        let ran = self
            .command(drill, extra_args)
            .env("HOLDFAST_TOKEN", token)
            .output()
            .unwrap();
        println!("{}", String::from_utf8_lossy(&ran.stderr));
        (String::from_utf8_lossy(&ran.stdout).into_owned(), ran.status.code())
    }

    pub fn out(&self) -> PathBuf {
        self.dir.path().join("out")
    }

    fn state(&self) -> PathBuf {
        self.dir.path().join("state")
    }

    pub fn command(&self, drill: &Path, extra_args: &[&str]) -> Command {
        let mut command = Command::new(program());
        command
            .args(["chaos", "run"])
            .arg(drill)
            .arg("--out")
            .arg(self.out())
            .args(extra_args);
        command.env("HOLDFAST_WARDEN_STATE", self.state()).stdin(Stdio::null());
        // Confine the drill's temporary files to a directory that the test can inspect.
        command.env("TMPDIR", self.dir.path().join("tmp"));
        command
    }

    /// Writes a short drill with one fault and twenty devices.
    fn drill(&self, fault: &str) -> PathBuf {
        self.drill_for("10s", fault)
    }

    fn without_thresholds(&self, name: &str) -> PathBuf {
        let shipped = holdfast(&["chaos", "init", "-", "--drill", name]);
        let text = String::from_utf8(shipped.stdout).unwrap();
        let (mut filtered, mut keep) = (String::new(), true);
        for line in text.lines() {
            if line.starts_with('[') {
                keep = !line.starts_with("[thresholds");
            }
            if keep {
                filtered += line;
                filtered.push('\n');
            }
        }
        self.write(name, &filtered)
    }

    fn drill_for(&self, faults: &str, fault: &str) -> PathBuf {
        let text = format!(
            "name = \"short\"\ntitle = \"Short\"\n[workload]\n[[workload.fleet]]\nname = \"lamp\"\n\
             profile = \"constant\"\ncount = 20\nrate = 60\n[workload.operator]\ndesired_rate = 2\nread_rate = 2\n\
             [phases]\nramp = \"2s\"\nsteady = \"4s\"\nfaults = \"{faults}\"\nsettle = \"90s\"\n[[fault]]\n\
             {fault}\n"
        );
        self.write("short", &text)
    }

    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(format!("{name}.toml"));
        fs::write(&path, text).unwrap();
        path
    }

    pub fn result(&self) -> Value {
        let bytes = fs::read(self.out().join("result.json")).unwrap();
        serde_json::from_slice(&bytes).unwrap()
    }

    /// Starts a drill and waits until its fault is installed.
    pub fn start_until_fault(&self, drill: &Path, extra_args: &[&str]) -> ChildGuard {
        let mut command = self.command(drill, extra_args);
        let output = self.dir.path().join("drill.log");
        let log_file = fs::File::create(&output).unwrap();
        command.stderr(log_file.try_clone().unwrap()).stdout(log_file);
        let mut running = ChildGuard(command.spawn().unwrap());
        eventually("the fault is installed", DEADLINE, || {
            if let Some(status) = running.0.try_wait().unwrap() {
                panic!(
                    "the drill exited early: {status}\n{}",
                    fs::read_to_string(&output).unwrap()
                );
            }
            let log = fs::read_to_string(self.out().join("faults.jsonl")).unwrap_or_default();
            log.contains("\"installed\"").then_some(()).ok_or(log)
        });
        running
    }

    fn journals(&self) -> usize {
        fs::read_dir(self.state()).map_or(0, Iterator::count)
    }

    /// Lists the temporary clusters, disks and files created by drills.
    fn temp_entries(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.dir.path().join("tmp")).unwrap();
        entries.map(|entry| entry.unwrap().path()).collect()
    }

    pub fn assert_cleaned_up(&self) {
        let root = self.dir.path().canonicalize().unwrap();
        eventually("all files and processes are cleaned up", DEADLINE, || {
            let nodes = chaos::process::with_argument_below(&root, "node.toml");
            match (self.journals(), self.temp_entries(), nodes) {
                (0, files, processes) if files.is_empty() && processes.is_empty() => Ok(()),
                left => Err(format!("{left:?}")),
            }
        });
    }
}

#[track_caller]
pub fn invariant_result<'a>(result: &'a Value, name: &str) -> &'a Value {
    let invariants = result["rulings"].as_array().unwrap();
    let found = invariants
        .iter()
        .find(|invariant_result| invariant_result["invariant"] == name);
    found.unwrap_or_else(|| panic!("{name} was not checked: {result:#}"))
}

/// A built-in drill on its own cluster passes in every output format and cleans up. Thresholds are removed because the
/// speed of the test machine is not guaranteed.
#[test]
fn built_in_drill_passes_and_cleans_up() {
    let fixture = DrillFixture::new();
    let drill = fixture.without_thresholds("leader-churn");
    let (output, code) = fixture.verdict(&drill, &["--brief"], "");
    assert_eq!(code, Some(0), "{output}");
    let last = output.lines().last().unwrap();
    assert!(last.starts_with("verdict: pass"), "{output}");
    assert!(
        output.contains("rerun: holdfast chaos run ") && output.contains("--seed 1 --brief"),
        "{output}"
    );
    let result = fixture.result();
    assert_eq!(result["verdict"], "pass");
    for invariant in [
        "acked_survive",
        "stored_once",
        "device_order",
        "replicas_agree",
        "one_owner_per_term",
    ] {
        assert_eq!(invariant_result(&result, invariant)["holds"], "yes", "{result:#}");
    }
    let faults = result["faults"].as_array().unwrap();
    let installed: Vec<&Value> = faults.iter().filter(|fault| fault["outcome"] == "installed").collect();
    assert!(!installed.is_empty(), "{faults:#?}");
    assert!(installed
        .iter()
        .all(|fault| fault["problem"].is_null() && fault["healed_by"].is_string()));
    let page = fs::read_to_string(fixture.out().join("report.html")).unwrap();
    for text in ["Passed", "Availability of every shard", "process.kill", "acked_survive"] {
        assert!(page.contains(text), "the report does not contain {text:?}");
    }
    assert!(
        !page.contains("src=\"http") && !page.contains("href=\"http"),
        "the report references external resources"
    );
    assert_eq!(fixture.journals(), 0, "a journal was not removed");
    assert_eq!(fixture.temp_entries(), Vec::<PathBuf>::new());
    holdfast_ok(&["chaos", "report", fixture.out().to_str().unwrap()]);
    // An existing result is not overwritten.
    let refused = fixture.command(&drill, &["--brief"]).output().unwrap();
    assert_eq!(refused.status.code(), Some(65), "{refused:?}");
}

/// The job invariants hold while the leaders, and then all nodes, are killed.
#[test]
#[ignore = "part of make soak"]
fn job_survives_killing_all_nodes() {
    let fixture = DrillFixture::new();
    let drill = fixture.without_thresholds("job-under-fire");
    let (output, code) = fixture.verdict(&drill, &["--brief"], "");
    assert_eq!(code, Some(0), "{output}");
    let result = fixture.result();
    for invariant in ["counts_add_up", "at_most_once", "every_share_ends"] {
        assert_eq!(invariant_result(&result, invariant)["holds"], "yes", "{result:#}");
    }
}

#[test]
#[ignore = "part of make soak"]
fn each_crossing_raises_one_alarm_despite_node_kills() {
    let fixture = DrillFixture::new();
    let drill = fixture.without_thresholds("alarms-under-fire");
    let (output, code) = fixture.verdict(&drill, &["--brief"], "");
    assert_eq!(code, Some(0), "{output}");
    let result = fixture.result();
    let one_alarm = invariant_result(&result, "one_alarm");
    assert_eq!(one_alarm["holds"], "yes", "{result:#}");
    for checked in ["notifications", "twin patches"] {
        assert!(one_alarm.to_string().contains(checked), "{one_alarm:#}");
    }
}

#[test]
fn aged_cluster_recovers_from_a_power_cut() {
    let fixture = DrillFixture::new();
    let fault = "kind = \"power.cut\"\non = \"all\"\nat = \"1s\"\nfor = \"1s\"";
    let drill = fixture.drill(&format!(
        "{fault}\n[cluster]\npower = true\n[expect]\nmajority_survives = false"
    ));
    let (output, code) = fixture.verdict(&drill, &["--aged", "3MB"], "");
    assert!(code == Some(0) && output.contains("1-power.cut"), "{output}");
}

/// The test deletes a device during the drill, which loses acknowledged data. The violation names the invariant, device
/// and receipt.
#[test]
fn a_planted_loss_is_a_violation() {
    let (fixture, cluster) = (DrillFixture::new(), TestCluster::up(3));
    let drill = fixture.drill("kind = \"process.pause\"\non = \"idlest\"\nat = \"2s\"\nfor = \"3s\"");
    let dir = cluster.dir().to_str().unwrap().to_owned();
    let mut running = fixture.start_until_fault(&drill, &["--dir", &dir]);
    let scenario = fs::read_to_string(fixture.out().join("run/scenario.toml")).unwrap();
    let id = scenario.lines().find_map(|line| line.strip_prefix("id = \"")).unwrap();
    let victim = id.trim_end_matches('"').replace("${n}", "7");
    eventually("the device is deleted", DEADLINE, || {
        cluster.call_ok(3, reqwest::Method::DELETE, &format!("/api/v1/devices/{victim}"), None)
    });
    let status = running.0.wait().unwrap();
    let result = fixture.result();
    assert_eq!(status.code(), Some(1), "{result:#}");
    assert_eq!(result["verdict"], "violation");
    let lost = invariant_result(&result, "acked_survive");
    assert_eq!(lost["holds"], "no", "{result:#}");
    let breaches = lost["breaches"].as_array().unwrap();
    assert!(
        breaches.iter().all(|breach| breach["device"] == victim.as_str()),
        "{breaches:#?}"
    );
    assert!(
        breaches.iter().any(|breach| breach["receipt"].is_string()),
        "{breaches:#?}"
    );
    assert!(
        result["reasons"][0].as_str().unwrap().contains("acked_survive"),
        "{result:#}"
    );
    assert_eq!(invariant_result(&result, "replicas_agree")["holds"], "yes");
}

/// After `kill -9` of a drill during a fault, the fault agent heals the fault and exits.
#[test]
fn a_killed_drill_heals() {
    let (fixture, cluster) = (DrillFixture::new(), TestCluster::up(3));
    let drill = fixture.drill_for(
        "50m",
        "kind = \"process.pause\"\non = \"node:2\"\nat = \"1s\"\nfor = \"50m\"",
    );
    let dir = cluster.dir().to_str().unwrap().to_owned();
    let running = fixture.start_until_fault(&drill, &["--dir", &dir]);
    let paused = cluster.process(2);
    eventually_true("node 2 is paused", DEADLINE, || paused.is_stopped());
    drop(running);
    eventually("the paused node responds again", DEADLINE, || {
        cluster.status_of(2).map(drop)
    });
    eventually("the fault agent has finished", DEADLINE, || {
        let left = fixture.journals();
        (left == 0).then_some(()).ok_or(format!("{left} journals"))
    });
}

/// Stopping a node outside the drill is reported as external interference, not as a violation.
#[test]
fn external_node_stop_is_not_a_violation() {
    let fixture = DrillFixture::new();
    let cluster = TestCluster::up_with(3, &[ALLOW_DRILLS]);
    let drill = fixture.drill("kind = \"link.latency\"\non = \"node:1\"\nat = \"1s\"\nfor = \"3s\"");
    let text = fs::read_to_string(&drill)
        .unwrap()
        .replace("settle = \"90s\"", "settle = \"3s\"");
    fs::write(&drill, text).unwrap();
    let dir = cluster.dir().to_str().unwrap().to_owned();
    let mut running = fixture.start_until_fault(&drill, &["--dir", &dir]);
    holdfast_ok(&["cluster", "stop", "3", "--dir", &dir]);
    assert_eq!(running.0.wait().unwrap().code(), Some(75));
    let result = fixture.result();
    let reasons = result["reasons"].to_string();
    assert!(
        reasons.contains("external interference: node 3 was stopped"),
        "{result:#}"
    );
}

#[test]
fn a_real_failure_stops_the_drill_and_heals_its_fault() {
    let (fixture, cluster) = (DrillFixture::new(), TestCluster::up(3));
    let faults = "kind = 'process.pause'\non = 'node:2'\nfor = '40m'\n[[fault]]\nkind = 'process.kill'\nat = '45m'";
    let dir = cluster.dir().to_str().unwrap().to_owned();
    let mut running = fixture.start_until_fault(&fixture.drill_for("50m", faults), &["--dir", &dir]);
    cluster.kill(3);
    eventually_true("the drill ends", DEADLINE, || running.0.try_wait().unwrap().is_some());
    let result = fixture.result();
    assert_eq!(running.0.wait().unwrap().code(), Some(75), "{result:#}");
    assert!(
        result["reasons"][0].to_string().contains("node 3 is down"),
        "{result:#}"
    );
    assert_eq!(result["cancelled_faults"][0], "2-process.kill");
    assert!(!cluster.process(2).is_stopped());
}

/// If the fault agent is killed during a fault, the node resumes immediately and the drill reports a harness failure.
#[test]
fn killed_fault_agent_is_reported_and_fault_healed() {
    let (fixture, cluster) = (DrillFixture::new(), TestCluster::up(3));
    let drill = fixture.drill_for(
        "50m",
        "kind = \"process.pause\"\non = \"node:2\"\nat = \"1s\"\nfor = \"50m\"",
    );
    let dir = cluster.dir().to_str().unwrap().to_owned();
    let mut running = fixture.start_until_fault(&drill, &["--dir", &dir]);
    let paused = cluster.process(2);
    eventually_true("node 2 is paused", DEADLINE, || paused.is_stopped());
    let left = chaos::agent::pending_cleanups(&fixture.state()).unwrap();
    left[0]
        .agent
        .expect("the drill should have a fault agent")
        .kill()
        .unwrap();
    eventually_true("node 2 resumes", DEADLINE, || !paused.is_stopped());
    assert_eq!(running.0.wait().unwrap().code(), Some(75));
    let result = fixture.result();
    assert_eq!(result["faults"][0]["healed_by"], "journal", "{result:#}");
    assert!(
        result["reasons"].to_string().contains("the fault agent has exited"),
        "{result:#}"
    );
    assert_eq!(fixture.journals(), 0, "a journal was not removed");
}

/// Exceeding an abort threshold for too long stops the drill before its fault expires.
#[test]
fn abort_threshold_heals_faults_and_stops_drill() {
    let (fixture, cluster) = (DrillFixture::new(), TestCluster::up(3));
    let drill = fixture.drill_for(
        "50m",
        "kind = \"process.pause\"\non = \"all\"\nat = \"1s\"\nfor = \"50m\"\n[abort]\nthroughput_share_min = 0.5\n\
         within = \"2s\"",
    );
    let dir = cluster.dir().to_str().unwrap().to_owned();
    let (output, code) = fixture.verdict(&drill, &["--dir", &dir], "");
    assert_eq!(code, Some(1), "{output}");
    let result = fixture.result();
    assert_eq!(invariant_result(&result, "not_aborted")["holds"], "no", "{result:#}");
    assert_eq!(invariant_result(&result, "faults_healed")["holds"], "yes", "{result:#}");
    assert_eq!(invariant_result(&result, "serves_again")["holds"], "yes", "{result:#}");
    assert!(cluster.ids().iter().all(|id| !cluster.process(*id).is_stopped()));
}

/// A killed drill's own cluster is removed, including its processes and directory.
#[test]
fn killed_drill_removes_its_own_cluster() {
    let fixture = DrillFixture::new();
    let drill = fixture.drill_for(
        "50m",
        "kind = \"process.kill\"\non = \"node:2\"\nat = \"1s\"\nfor = \"50m\"",
    );
    let running = fixture.start_until_fault(&drill, &[]);
    let temp_files = fixture.temp_entries();
    let nodes = || chaos::process::with_argument_below(&fixture.dir.path().canonicalize().unwrap(), "node.toml");
    assert!(
        !temp_files.is_empty() && nodes().len() == 2,
        "{temp_files:?}, {:?}",
        nodes()
    );
    drop(running);
    fixture.assert_cleaned_up();
}

#[test]
fn concurrent_drills_use_different_ports() {
    let fixture = DrillFixture::new();
    let drill = fixture.drill_for("2s", "kind = \"process.pause\"\nat = \"1s\"\nfor = \"500ms\"");
    let drills: Vec<_> = (0..2)
        .map(|number| {
            let out = fixture.dir.path().join(format!("out-{number}"));
            let mut command = Command::new(program());
            command.args(["chaos", "run"]).arg(&drill).arg("--out").arg(out);
            command
                .env("HOLDFAST_WARDEN_STATE", fixture.state())
                .env("TMPDIR", fixture.dir.path().join("tmp"))
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped());
            command.spawn().unwrap()
        })
        .collect();
    for drill in drills {
        let ended = drill.wait_with_output().unwrap();
        let output = String::from_utf8_lossy(&ended.stderr).into_owned();
        assert!(
            output.contains("1-process.pause") && !output.contains("failed to start the temporary cluster"),
            "{output}"
        );
    }
    assert_eq!((fixture.journals(), fixture.temp_entries()), (0, Vec::new()));
}

/// Drills a cluster by URL while it serves other traffic; the invariants hold for both workloads.
#[test]
fn drill_by_url_runs_alongside_other_traffic() {
    let (fixture, cluster) = (DrillFixture::new(), TestCluster::up(3));
    let own = Workload::start(&cluster, WorkloadPlan::paced("own"));
    own.wait_for_acks(200);
    let drill = fixture.drill("kind = \"operator.drain\"\non = \"busiest\"\nat = \"1s\"\nfor = \"4s\"");
    let url = format!("http://{}", cluster.http()[0]);
    let (output, code) = fixture.verdict(&drill, &["--url", &url], &cluster.file.token);
    assert_eq!(code, Some(0), "{output}");
    let result = fixture.result();
    assert_eq!(result["faults"][0]["outcome"], "installed", "{result:#}");
    holdfast_ok(&["chaos", "check", fixture.out().to_str().unwrap()]);
    own.finish_and_verify(&cluster);
}

/// An invalid drill file is rejected before anything starts, and a dry run starts nothing.
#[test]
fn invalid_drill_and_dry_run_start_nothing() {
    let fixture = DrillFixture::new();
    let wrong = fixture.drill("kind = \"process.kil\"\nat = \"1s\"");
    let refused = fixture.command(&wrong, &[]).output().unwrap();
    let output = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(65), "{output}");
    assert!(
        output.contains("short.toml:18: fault[0].kind") && output.contains("process.kill"),
        "{output}"
    );
    let plan = fixture
        .command(Path::new("kitchen-sink"), &["--dry-run", "--seed", "3"])
        .output()
        .unwrap();
    let output = String::from_utf8_lossy(&plan.stdout);
    assert_eq!(plan.status.code(), Some(0), "{output}");
    assert!(
        output.contains("predicted worst case") && output.contains("no fault was injected"),
        "{output}"
    );
    assert!(!fixture.out().exists() && fixture.journals() == 0);
}
