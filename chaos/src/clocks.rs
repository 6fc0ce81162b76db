//! Wrong clocks from the first moment of a node on, for the whole of its process: a small library
//! (`clock/shim.c`, compiled with `cc` when it is needed) is preloaded into the nodes. Leases inside nodes
//! bend clocks only once the node runs, and only where the product itself asks for the time.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::preload::{self, PreloadError};

const SOURCE: &str = include_str!("../clock/shim.c");

/// Compiles the library into `dir` and returns the variables that put nodes under it.
///
/// # Errors
/// There is no compiler, or the disk refuses.
pub fn prepare(dir: &Path) -> Result<Vec<(String, String)>, PreloadError> {
    let library = preload::compile(SOURCE, dir, "clock")?;
    let clocks = dir.join("clocks");
    fs::create_dir(&clocks)?;
    Ok(vec![
        (preload::VARIABLE.to_owned(), library.display().to_string()),
        ("HOLDFAST_DRILL_CLOCKS".to_owned(), clocks.display().to_string()),
    ])
}

/// The clock of a node, below what [`prepare`] was given.
pub fn file(dir: &Path, node: u64) -> PathBuf {
    dir.join("clocks").join(format!("node-{node}"))
}

/// From now on this clock is off by so much, whether its node runs or not.
///
/// # Errors
/// The disk refuses.
pub fn set(file: &Path, ms: i64) -> io::Result<()> {
    let clock = File::options().write(true).create(true).truncate(false).open(file)?;
    clock.write_all_at(&ms.to_ne_bytes(), 0)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// A shell that is called as a node is has its clock, and can be told another time while it runs.
    #[test]
    fn offset_applies_from_startup_to_nodes_only() {
        let dir = tempfile::tempdir().unwrap();
        let env = prepare(dir.path()).unwrap();
        fs::create_dir(dir.path().join("node-2")).unwrap();
        let config = dir.path().join("node-2/node.toml");
        fs::write(&config, "").unwrap();
        let seconds = |name: &str, ms: i64| -> i64 {
            set(&file(dir.path(), 2), ms).unwrap();
            // `node` is a script to the shell, and a word of the command line to the library.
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
            "another program is left alone"
        );
    }
}
