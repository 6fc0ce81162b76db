//! Runs `holdfast chaos` commands against a test cluster, with journals that no other test sees.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use chaos::process::ChildGuard;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{program, TestCluster};

pub struct FaultInjector {
    /// The directory of the journals.
    pub state: TempDir,
    cluster_dir: PathBuf,
}

impl FaultInjector {
    pub fn new(cluster: &TestCluster) -> Self {
        Self {
            state: TempDir::new().expect("a temporary directory"),
            cluster_dir: cluster.dir().to_owned(),
        }
    }

    /// `holdfast chaos ARGUMENTS`.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(program());
        command.arg("chaos").args(arguments).stdin(Stdio::null());
        command.env("HOLDFAST_WARDEN_STATE", self.state.path());
        command
    }

    /// Injects a fault with the parameters `with`, and returns its result once it has ended.
    pub fn inject(&self, fault: &str, on: &str, seconds: u32, with: &[&str]) -> Value {
        let mut command = self.command(&["inject", fault, "--on", on, "--for", &format!("{seconds}s")]);
        command.args(with.iter().flat_map(|pair| ["--with", *pair]));
        command.args(["--output", "json", "--dir"]).arg(&self.cluster_dir);
        let output = command.output().expect("the binary starts");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{fault}: {output:?}"))
    }

    /// Injects a fault that outlasts the test, and returns once it is installed.
    pub fn start(&self, fault: &str, node: u64) -> ChildGuard {
        let mut command = self.command(&["inject", fault, "--on", &format!("node:{node}"), "--for", "1h"]);
        command.arg("--dir").arg(&self.cluster_dir).stdout(Stdio::null());
        let mut running = ChildGuard(command.stderr(Stdio::piped()).spawn().expect("the binary starts"));
        let mut lines = BufReader::new(running.0.stderr.take().expect("piped")).lines();
        let printed = lines.next().expect("a line").expect("text");
        assert!(printed.contains("Ctrl-C heals"), "{printed}");
        running
    }

    pub fn journals(&self) -> Vec<PathBuf> {
        let entries = self.state.path().read_dir().expect("the directory exists");
        entries.map(|entry| entry.expect("an entry").path()).collect()
    }
}
