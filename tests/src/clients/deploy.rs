//! Locates the deployment files and the tools that validate them.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Path of a file in the repository.
pub fn file(path: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("the tests crate is inside the repository");
    root.join(path)
}

/// # Panics
/// If the file cannot be read.
pub fn text(path: &str) -> String {
    std::fs::read_to_string(file(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Finds a tool in the cache directory of `.ci/setup.sh` or on the `PATH`.
///
/// # Panics
/// If it is missing, with the command that installs it.
pub fn tool(cache_subdir: &str, name: &str) -> PathBuf {
    let cached = super::lab::cache().join(cache_subdir).join(name);
    if cached.is_file() {
        return cached;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file());
    found.unwrap_or_else(|| panic!("{name} is missing, also in {}; run .ci/setup.sh", cached.display()))
}

/// Runs a command to completion. Returns whether it succeeded, and its stdout and stderr combined.
///
/// # Panics
/// If it cannot be started.
pub fn run(command: &mut Command) -> (bool, String) {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"));
    let text = [&output.stdout[..], &output.stderr[..]].concat();
    (output.status.success(), String::from_utf8_lossy(&text).into_owned())
}
