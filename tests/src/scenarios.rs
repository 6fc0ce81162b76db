//! Runs the Python scenarios and the scripted drills, which start their own clusters.

use std::process::Command;

use crate::clients::dev::{binary, exit_and_output, free_ports};
use crate::clients::tools::files_below;

/// `python` is the variable with the path of the interpreter.
pub fn run_script(python: &str, script: &str, scenario: &str) {
    run_script_with(python, script, scenario, &[]);
}

pub fn run_script_with(python: &str, script: &str, scenario: &str, env: &[(&str, String)]) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let output = Command::new(std::env::var(python).expect("`make test` sets the path of Python"))
        .args([&format!("{}/python/{script}", env!("CARGO_MANIFEST_DIR")), scenario])
        .args([&binary(), directory.path()])
        .arg(free_ports(60).to_string())
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .envs(env.iter().cloned())
        .output();
    let (code, text) = exit_and_output(&output.expect("the program starts"));
    if code != 0 {
        // The cause comes first, because a shortened report omits the middle of the output.
        println!("{}", chaos::launcher::tail(&text, 8));
        // The directory is about to be deleted.
        for log in files_below(directory.path())
            .iter()
            .filter(|it| it.ends_with("node.log"))
        {
            let text = std::fs::read_to_string(log).unwrap_or_default();
            eprintln!("--- the end of {}\n{}", log.display(), chaos::launcher::tail(&text, 40));
        }
    }
    assert_eq!(code, 0, "{text}");
    // The test runner lists these in its summary.
    for line in text.lines().filter(|line| line.starts_with("known failure: ")) {
        println!("{line}");
    }
}

pub fn drill(name: &str) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let output = Command::new(binary())
        .args(["chaos", "run", name, "--brief", "--devices", "20", "--out"])
        .arg(directory.path())
        .args(["--base-port", &free_ports(70).to_string()])
        .output();
    let (code, text) = exit_and_output(&output.expect("the program starts"));
    assert!(code == 0 && text.contains("verdict: pass"), "{text}");
}
