//! Runs the scripts under `tests/python`, which use paho-mqtt against a cluster and can request faults.
//!
//! A script writes `kill N` or `start N` to its standard output and waits for `ok`. Any other output is its report. It
//! exits with code 0 if all assertions passed.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use super::dev::DevCluster;

/// Runs one scenario of a script against the cluster.
///
/// # Panics
/// With the script's output if it exits with a non-zero code, or if a node logged a panic.
pub fn run(cluster: &DevCluster, script: &str, scenario: &str) {
    run_with(cluster, script, scenario, |_| false);
}

/// Like [`run`]. `on_request` receives all other lines and returns true if it handled one as a request.
///
/// # Panics
/// As [`run`].
pub fn run_with(cluster: &DevCluster, script: &str, scenario: &str, on_request: impl FnMut(&str) -> bool) {
    let python = interpreter("HOLDFAST_PYTHON", "paho.mqtt.client");
    run_python(&python, cluster, (script, scenario), on_request);
}

/// Like [`run`], for scripts that use Azure's SDK, which requires another version of paho-mqtt.
///
/// # Panics
/// As [`run`].
pub fn run_azure(cluster: &DevCluster, script: &str, scenario: &str) {
    run_azure_with(cluster, script, scenario, |_| false);
}

/// Like [`run_azure`], with requests as in [`run_with`].
///
/// # Panics
/// As [`run`].
pub fn run_azure_with(cluster: &DevCluster, script: &str, scenario: &str, on_request: impl FnMut(&str) -> bool) {
    let python = interpreter("HOLDFAST_PYTHON_AZURE", "azure.iot.device");
    run_python(&python, cluster, (script, scenario), on_request);
}

fn run_python(
    python: &str,
    cluster: &DevCluster,
    (script, scenario): (&str, &str),
    on_request: impl FnMut(&str) -> bool,
) {
    let mut command = Command::new(python);
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("python").join(script));
    run_script(command, cluster, (script, scenario), on_request);
}

/// Runs a script in any language, passing it the scenario and the path of `cluster.json`.
pub(super) fn run_script(
    mut command: Command,
    cluster: &DevCluster,
    (script, scenario): (&str, &str),
    mut on_request: impl FnMut(&str) -> bool,
) {
    let mut child = command
        .arg(scenario)
        .arg(cluster.path().join("cluster.json"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("failed to start {script}: {error}"));
    let mut stdin = child.stdin.take().expect("piped");
    let mut errors = child.stderr.take().expect("piped");
    let errors = std::thread::spawn(move || {
        let mut text = String::new();
        let _ = std::io::Read::read_to_string(&mut errors, &mut text);
        text
    });
    let mut report = String::new();
    for line in BufReader::new(child.stdout.take().expect("piped")).lines() {
        let line = line.expect("text");
        match line.split_once(' ') {
            Some(("kill", id)) => cluster.kill(id.parse().expect("a node id")),
            Some(("start", id)) => cluster.start(id.parse().expect("a node id")),
            _ if on_request(&line) => {}
            _ => {
                report.push_str(&line);
                report.push('\n');
                continue;
            }
        }
        writeln!(stdin, "ok").expect("the script reads its stdin");
    }
    let status = child.wait().expect("waited for");
    let errors = errors.join().expect("the reader does not panic");
    assert!(status.success(), "{script} {scenario}: {status}\n{report}{errors}");
    cluster.assert_no_panic();
}

fn interpreter(variable: &str, module: &str) -> String {
    let python = std::env::var(variable).unwrap_or_else(|_| {
        panic!(
            "{variable} must point to a Python that can import {module}; `make test` sets it, `.ci/setup.sh` \
             prepares it"
        )
    });
    let import = format!("import {module}");
    let import_result = Command::new(&python).args(["-c", &import]).output();
    assert!(
        import_result.is_ok_and(|output| output.status.success()),
        "{python} cannot import {module}; run .ci/setup.sh"
    );
    python
}
