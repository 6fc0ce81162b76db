//! System tools that the tests run, and file operations.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Finds `program` on the `PATH`.
///
/// # Panics
/// If it is missing, with the command that installs it.
pub fn require(program: &str, package: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join(program))
        .find(|file| file.is_file());
    found.unwrap_or_else(|| {
        panic!("{program} is missing; install it: sudo apt-get install -y --no-install-recommends {package}")
    })
}

/// # Panics
/// See [`require`].
pub fn curl() -> Command {
    let mut curl = Command::new(require("curl", "curl"));
    curl.args(["--silent", "--show-error", "--max-time", "20"]);
    curl
}

pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Writes a file that only its owner can read.
pub fn write_secret(path: &Path, text: &str) {
    fs::write(path, text).expect("written");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).expect("the file was just written");
}

/// All files in `dir` and its subdirectories, sorted. A missing directory has none.
pub fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = dir.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let expand = |path: PathBuf| {
        if path.is_dir() && !path.is_symlink() {
            files_below(&path)
        } else {
            vec![path]
        }
    };
    let mut found: Vec<PathBuf> = paths.flat_map(expand).collect();
    found.sort();
    found
}
