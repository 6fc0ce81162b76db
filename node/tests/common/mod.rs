//! Helpers that run the real `holdfast` binary and check its exit code and output.
#![allow(clippy::disallowed_methods, dead_code)] // real processes, real time; not every test uses all of it

use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};

pub struct CliRunResult {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

/// The binary, with all `HOLDFAST_*` variables removed.
pub fn holdfast() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_holdfast"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("HOLDFAST_") {
            command.env_remove(name);
        }
    }
    // Otherwise commands would find the development nodes of other tests.
    let test = std::thread::current().name().unwrap_or_default().replace(':', "-");
    command.env(
        "XDG_STATE_HOME",
        format!("{}/state/{test}", env!("CARGO_TARGET_TMPDIR")),
    );
    command
}

pub fn run(command: &mut Command) -> CliRunResult {
    let Output { status, stdout, stderr } = command.output().expect("the binary starts");
    CliRunResult {
        code: status.code().expect("the process was not killed by a signal"),
        stdout: String::from_utf8_lossy(&stdout).into_owned(),
        stderr: String::from_utf8_lossy(&stderr).into_owned(),
    }
}

pub fn holdfast_with(arguments: &[&str]) -> CliRunResult {
    run(holdfast().args(arguments))
}

impl CliRunResult {
    /// Asserts the exit code and that stderr contains each of `words`.
    #[track_caller]
    pub fn assert_exit(self, code: i32, words: &[&str]) -> Self {
        assert_eq!(self.code, code, "stdout: {}\nstderr: {}", self.stdout, self.stderr);
        for word in words {
            assert!(self.stderr.contains(word), "{word:?} is missing in: {}", self.stderr);
        }
        self
    }
}

pub fn text(path: &Path) -> &str {
    path.to_str().expect("test paths are text")
}

/// Returns the base of a free block of `ports` ports, with listeners that reserve it against concurrent tests. Drop
/// them before use.
pub fn free_base_port(ports: u16) -> (u16, Vec<TcpListener>) {
    const BLOCK: u16 = 100;
    assert!(ports < BLOCK);
    let bind = |port| TcpListener::bind(("127.0.0.1", port));
    // `make test` assigns each test binary its own range.
    let own = std::env::var("TESTS_PORTS").ok();
    let own = own.and_then(|range| range.split('-').next()?.parse().ok());
    let first = own.unwrap_or(21_000);
    for base in (first..32_000).step_by(BLOCK.into()) {
        // The last port claims the block until this process exits, because a released block may not be in use yet.
        // Unlike a counter, this also works when each test has its own process.
        let Ok(claim) = bind(base + BLOCK - 1) else { continue };
        if let Ok(listeners) = (base..base + ports).map(bind).collect() {
            std::mem::forget(claim);
            return (base, listeners);
        }
    }
    panic!("no {ports} free ports in a row from {first}");
}

/// Waits for a condition and panics after a generous timeout.
#[track_caller]
pub fn eventually(condition: impl FnMut() -> bool) {
    test_wait::until("the condition holds", std::time::Duration::from_secs(30), condition);
}
