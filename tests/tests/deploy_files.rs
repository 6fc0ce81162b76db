#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // tests run in real time
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)] // a test that cannot go on ends
//! The deployment files under `deploy/`, checked by those who will read them: systemd, hadolint,
//! the schemas of Kubernetes, and the program itself.

use std::fs;
use std::process::Command;
use std::time::Duration;

use holdfast_tests::clients::{deploy, tools};
use holdfast_tests::harness::{self, TestCluster, TestClusterOptions};
use nix::sys::signal::Signal;
use serde_json::Value;

/// The unit with the program under test in place of the installed one.
fn unit(change: impl Fn(String) -> String) -> (tempfile::TempDir, std::path::PathBuf) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("holdfast.service");
    let text = deploy::text("deploy/systemd/holdfast.service");
    let program = format!("ExecStart={}", harness::program().to_str().expect("text"));
    let text = text.replace("ExecStart=holdfast", &program);
    fs::write(&file, change(text)).expect("written");
    (dir, file)
}

/// What systemd has to say about our unit; other units of the machine are not our business.
fn verify(file: &std::path::Path) -> Vec<String> {
    let program = tools::require("systemd-analyze", "systemd");
    let (_, output) = deploy::run(Command::new(program).args(["verify", "--man=no"]).arg(file));
    output
        .lines()
        .filter(|line| line.contains("holdfast"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn systemd_accepts_the_unit() {
    let (_dir, file) = unit(|text| text);
    assert_eq!(verify(&file), [] as [&str; 0]);
    // It does look: a misspelt key is told of.
    let (_dir, wrong) = unit(|text| text.replace("LimitNOFILE", "LimitNOFILES"));
    assert!(verify(&wrong).iter().any(|line| line.contains("LimitNOFILES")));
}

#[test]
fn systemd_rates_the_unit_as_sandboxed() {
    let (_dir, file) = unit(|text| text);
    let program = tools::require("systemd-analyze", "systemd");
    // 0 is a program in a vault, 100 one without any confinement.
    let (confined, output) = deploy::run(
        Command::new(program)
            .args(["security", "--offline=true", "--no-pager", "--threshold=20"])
            .arg(&file),
    );
    let verdict = output.lines().last().unwrap_or_default().to_owned();
    assert!(confined, "{verdict}");
}

/// The unit waits longer for the end than the node allows itself.
#[test]
fn systemd_waits_for_a_graceful_stop() {
    let unit = deploy::text("deploy/systemd/holdfast.service");
    let seconds = |text: &str, before: &str| -> u64 {
        let line = text.lines().find_map(|line| line.strip_prefix(before)).expect(before);
        line.trim_matches(['"', 's']).parse().expect("seconds")
    };
    let stop = seconds(&unit, "TimeoutStopSec=");
    let deadline = seconds(&deploy::text("deploy/config/node.toml"), "stop_deadline = ");
    assert!(
        stop > deadline + 2,
        "{stop} s are too few for a deadline of {deadline} s"
    );
}

#[test]
fn hadolint_accepts_the_dockerfile() {
    let hadolint = deploy::tool("venv/bin", "hadolint");
    let (accepted, output) = deploy::run(Command::new(&hadolint).arg(deploy::file("deploy/docker/Dockerfile")));
    assert!(accepted, "{output}");
    let dockerfile = deploy::text("deploy/docker/Dockerfile");
    assert!(
        dockerfile.lines().any(|line| line.starts_with("USER 10001")),
        "not as root"
    );
    assert!(dockerfile.contains("HEALTHCHECK"), "its health can be seen");
}

#[test]
fn kubernetes_manifests_fit_their_schemas() {
    let python = deploy::tool("venv/bin", "python");
    let script = deploy::file("tests/python/kubernetes.py");
    let manifests = deploy::file("deploy/kubernetes/holdfast.yaml");
    let (accepted, output) = deploy::run(Command::new(&python).arg(&script).arg(&manifests));
    assert!(accepted, "{output}");
    // It does look: an unknown field is refused.
    let dir = tempfile::tempdir().expect("a temporary directory");
    let wrong = dir.path().join("wrong.yaml");
    let text = deploy::text("deploy/kubernetes/holdfast.yaml");
    fs::write(&wrong, text.replace("maxUnavailable: 1", "maxUnavailables: 1")).expect("written");
    let (accepted, output) = deploy::run(Command::new(&python).arg(&script).arg(&wrong));
    assert!(!accepted && output.contains("maxUnavailables"), "{output}");
}

/// The commands in hooks and probes are commands of this program.
#[test]
fn hooks_and_probes_name_real_commands() {
    for command in [
        &["probe", "live", "--url", "http://127.0.0.1:8080"][..],
        &["probe", "ready"],
        &[
            "cluster",
            "drain",
            "1",
            "--url",
            "http://127.0.0.1:8080",
            "--token",
            "t",
            "--wait",
            "20s",
        ],
        &[
            "cluster",
            "undrain",
            "1",
            "--url",
            "http://127.0.0.1:8080",
            "--token",
            "t",
            "--wait",
            "5m",
        ],
        &["config", "check", "/etc/holdfast/node.toml"],
        &["node", "--config", "/etc/holdfast/node.toml"],
    ] {
        let (accepted, output) = deploy::run(Command::new(harness::program()).args(command).arg("--help"));
        assert!(accepted && output.contains("Usage"), "{command:?}: {output}");
    }
}

/// The configuration in the ConfigMap holds no key that a node would not know, and no value out of
/// range. What is missing are the secrets.
#[test]
fn config_map_is_valid() {
    let text = deploy::text("deploy/kubernetes/holdfast.yaml");
    let (_, after) = text.split_once("  node.toml: |\n").expect("the ConfigMap");
    let (toml, _) = after.split_once("---\n").expect("its end");
    let toml: String = toml.lines().map(|line| format!("{}\n", line.trim_start())).collect();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let file = dir.path().join("node.toml");
    fs::write(&file, toml).expect("written");
    let result = Command::new(harness::program())
        .args(["config", "check", "--output", "json"])
        .arg(&file)
        .output()
        .expect("the program can be started");
    let report: Value = serde_json::from_slice(&result.stdout).expect("JSON");
    for problem in report["problems"].as_array().expect("a list") {
        let reason = problem["reason"].as_str().expect("a reason");
        assert!(reason.contains("/run/secrets/"), "{problem}");
    }
}

/// Whoever copies a line gets the image of these sources.
#[test]
fn image_tags_match_the_version() {
    let image = concat!("holdfast:", env!("CARGO_PKG_VERSION"));
    for (file, times) in [("deploy/docker/Dockerfile", 2), ("deploy/kubernetes/holdfast.yaml", 2)] {
        assert_eq!(deploy::text(file).matches(image).count(), times, "{image} in {file}");
    }
}

/// Packed twice, it is the same; and what is in it runs.
#[test]
#[ignore = "part of make soak"]
fn packages_are_reproducible_and_complete() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let pack = |name: &str| {
        let out = dir.path().join(name);
        let (packed, output) = deploy::run(
            Command::new(deploy::file("deploy/package.sh"))
                .arg(harness::program())
                .arg(&out),
        );
        assert!(packed, "{output}");
        fs::read_to_string(out.join("SHA256SUMS")).expect("checksums")
    };
    let sums = pack("once");
    assert_eq!(sums, pack("again"));
    let deb = sums
        .split_whitespace()
        .find(|word| word.ends_with(".deb"))
        .expect("a .deb");
    let (deb, root) = (dir.path().join("once").join(deb), dir.path().join("root"));
    let (unpacked, output) = deploy::run(Command::new("dpkg-deb").arg("--extract").args([&deb, &root]));
    assert!(unpacked, "{output}");
    let (runs, output) = deploy::run(Command::new(root.join("usr/bin/holdfast")).arg("--version"));
    assert!(runs && output.starts_with("holdfast "), "{output}");
    for part in [
        "lib/systemd/system/holdfast.service",
        "share/man/man1/holdfast-node.1.gz",
        "share/doc/holdfast/copyright",
    ] {
        assert!(root.join("usr").join(part).is_file(), "{part}");
    }
}

/// The manifest's pods, with networks and mounts of their own, find each other by name, also when all
/// of them come back at other addresses. Needs root, and a machine that has little else to do.
#[test]
#[ignore = "part of make soak"]
fn pods_come_back_at_other_addresses() {
    let (permitted, output) = deploy::run(Command::new("unshare").args(["--net", "--mount", "true"]));
    if !permitted {
        eprintln!("not tested: pods need namespaces of their own: {output}");
        return;
    }
    let (succeeded, output) = deploy::run(
        Command::new("unshare")
            .args(["--net", "--mount"])
            .arg(deploy::tool("venv/bin", "python"))
            .arg(deploy::file("tests/python/pods.py"))
            .arg(deploy::file("deploy/kubernetes/holdfast.yaml"))
            .arg(harness::program()),
    );
    assert!(succeeded, "{output}");
}

/// What `Type=notify` is about: the node says when its doors are open, when it reads its
/// configuration again, and that it is on its way out.
#[test]
fn node_notifies_systemd() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("notify");
    let socket = std::os::unix::net::UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(60))).expect("set");
    let mut received = String::new();
    let mut wait_for = |expected: &str| {
        let mut bytes = [0; 4096];
        while !received.contains(expected) {
            let length = socket
                .recv(&mut bytes)
                .unwrap_or_else(|error| panic!("{expected}: {error}; {received}"));
            received.push_str(&String::from_utf8_lossy(&bytes[..length]));
            received.push('\n');
        }
        received.clear();
    };
    let env = vec![("NOTIFY_SOCKET".to_owned(), path.to_str().expect("text").to_owned())];
    let mut cluster = TestCluster::start_with(TestClusterOptions { nodes: 1, env });
    wait_for("READY=1");
    cluster.process(1).signal(Signal::SIGHUP).expect("it runs");
    wait_for("RELOADING=1\nMONOTONIC_USEC=");
    wait_for("READY=1");
    cluster.stop(1);
    wait_for("STOPPING=1");
}
