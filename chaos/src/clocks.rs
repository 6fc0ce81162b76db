//! Process-wide clock offsets that apply from node startup. A small library (`clock/shim.c`, compiled on demand with
//! `cc`) is preloaded into the nodes. By contrast, clock leases take effect only once a node is running, and only where
//! Holdfast's own code reads the time.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::preload::{self, PreloadError};

const SOURCE: &str = include_str!("../clock/shim.c");

/// Compiles the library into `dir` and returns the environment variables that preload it.
pub fn prepare(dir: &Path) -> Result<Vec<(String, String)>, PreloadError> {
    let library = preload::compile(SOURCE, dir, "clock")?;
    let clocks = dir.join("clocks");
    fs::create_dir(&clocks)?;
    Ok(vec![
        (preload::VARIABLE.to_owned(), library.display().to_string()),
        ("HOLDFAST_DRILL_CLOCKS".to_owned(), clocks.display().to_string()),
    ])
}

/// Path of a node's clock offset file, under the directory passed to [`prepare`].
pub fn file(dir: &Path, node: u64) -> PathBuf {
    dir.join("clocks").join(format!("node-{node}"))
}

/// Sets the clock offset to `ms`. Takes effect immediately if the node is running, otherwise when it starts.
pub fn set(file: &Path, ms: i64) -> io::Result<()> {
    let clock = File::options().write(true).create(true).truncate(false).open(file)?;
    clock.write_all_at(&ms.to_ne_bytes(), 0)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// A shell invoked with a node's command line gets that node's clock offset.
    #[test]
    fn offset_applies_from_startup_to_nodes_only() {
        let dir = tempfile::tempdir().unwrap();
        let env = prepare(dir.path()).unwrap();
        fs::create_dir(dir.path().join("node-2")).unwrap();
        let config = dir.path().join("node-2/node.toml");
        fs::write(&config, "").unwrap();
        let seconds = |name: &str, ms: i64| -> i64 {
            set(&file(dir.path(), 2), ms).unwrap();
            // The shell treats `node` as a script name; the library sees it as the node subcommand.
            fs::write(dir.path().join(name), "printf '%(%s)T' -1\n").unwrap();
            let mut shell = Command::new("bash");
            shell.arg(name).arg("--config").arg(&config).envs(env.clone());
            let output = shell.current_dir(dir.path()).stdin(Stdio::null()).output().unwrap();
            String::from_utf8(output.stdout).unwrap().parse().unwrap()
        };
        let now = || seconds("other", 0);
        for days in [365, -365] {
            let off = seconds("node", days * 86_400_000 + 300) - now() - days * 86_400;
            assert!((-60..=60).contains(&off), "{days} days: off by {off} s");
        }
        assert!(
            (seconds("other", 86_400_000) - now()).abs() <= 60,
            "other processes must not be affected"
        );
    }
}
