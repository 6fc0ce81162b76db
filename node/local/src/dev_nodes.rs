//! The list of this user's running `holdfast dev` nodes, through which commands find one without options.
//!
//! Each node writes one record with its directory, and holds the record's lock while it runs. The kernel releases the
//! lock however the process exits, so neither `kill -9` nor a reused pid leaves a valid record. A record contains no
//! address and no token: those come from the directory, and [`crate::listener_check`] verifies the address.

use std::ffi::OsString;
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use node_command::shell::quote;
use tempfile::NamedTempFile;

use crate::directory::{ClusterDirectory, FILE};
use crate::process;

const RECORD_BYTES_MAX: u64 = 4096;

/// Lists a node until it is dropped.
pub struct DevNodeRecord(#[allow(dead_code)] NamedTempFile);

/// Lists this process as the node of the cluster directory `dir`, which must be an absolute path.
pub fn register(dir: &Path) -> io::Result<DevNodeRecord> {
    register_in(&records_dir(), dir)
}

/// The directories of the running nodes, sorted.
pub fn running() -> Vec<PathBuf> {
    running_in(&records_dir())
}

/// Whether only this user can replace the files from which commands read the node's address and token.
pub fn is_trusted(dir: &Path) -> bool {
    is_own(dir) && is_own(&dir.join(FILE))
}

/// Tells the user how to select one of these running nodes.
pub fn advice(dirs: &[PathBuf]) -> String {
    let option = |dir: &PathBuf| {
        let reason = if is_trusted(dir) {
            ""
        } else {
            " (not a default, because another user can write to it)"
        };
        format!("\n--dir {}{reason}", quote(dir.display()))
    };
    let options: String = dirs.iter().map(option).collect();
    format!("select a running development node with:{options}")
}

fn records_dir() -> PathBuf {
    let variable = |name| Some(PathBuf::from(std::env::var_os(name)?)).filter(|path| path.is_absolute());
    let state = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
    state.map_or_else(
        || PathBuf::from(format!("/tmp/holdfast-dev.{}", geteuid())),
        |state| state.join("holdfast/dev"),
    )
}

fn register_in(records: &Path, dir: &Path) -> io::Result<DevNodeRecord> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(records)?;
    if !is_own(records) {
        return Err(io::Error::other(format!(
            "another user can write to {}",
            records.display()
        )));
    }
    for (path, file) in open_records(records) {
        // An empty record may be that of a node that is about to lock it.
        if file.metadata().is_ok_and(|it| it.len() > 0) && file.try_lock_shared().is_ok() {
            let _ = fs::remove_file(path);
        }
    }
    let mut record = tempfile::Builder::new().prefix("node-").tempfile_in(records)?;
    record.as_file().lock()?;
    record.write_all(dir.as_os_str().as_bytes())?;
    Ok(DevNodeRecord(record))
}

fn running_in(records: &Path) -> Vec<PathBuf> {
    let read = |(_, file): (PathBuf, File)| {
        if !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
            return None;
        }
        let mut bytes = Vec::new();
        file.take(RECORD_BYTES_MAX).read_to_end(&mut bytes).ok()?;
        let dir = PathBuf::from(OsString::from_vec(bytes));
        // Another host or container may share the home directory.
        let directory = ClusterDirectory::find(&dir).ok()??;
        process::running(directory.file.nodes.first()?).map(|_| dir)
    };
    let mut dirs: Vec<PathBuf> = open_records(records).filter_map(read).collect();
    dirs.sort();
    dirs.dedup();
    dirs
}

fn open_records(records: &Path) -> impl Iterator<Item = (PathBuf, File)> {
    let entries = fs::read_dir(records).ok().filter(|_| is_own(records));
    let files = entries.into_iter().flatten().flatten();
    files
        .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()) && is_own(&entry.path()))
        .filter_map(|entry| Some((entry.path(), File::open(entry.path()).ok()?)))
}

/// Whether the path belongs to this user and is not world-writable.
fn is_own(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|it| it.uid() == geteuid().as_raw() && it.mode() & 0o002 == 0)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::directory::{create_private_dir, LocalClusterPlan};

    /// A cluster directory whose node is this process.
    fn create_node(path: PathBuf) -> PathBuf {
        create_private_dir(&path).unwrap();
        let mut directory = ClusterDirectory::plan_new(&path, LocalClusterPlan::new(18_830)).unwrap();
        let me = process::find_by_pid(std::process::id()).unwrap();
        directory.record_process(1, Some((me.pid, me.started))).unwrap();
        path
    }

    #[test]
    fn only_nodes_that_hold_their_record_are_listed() {
        let root = tempfile::tempdir().unwrap();
        let records = root.path().join("records");
        let [first, second] = ["a b", "c"].map(|name| create_node(root.path().join(name)));
        let _first = register_in(&records, &first).unwrap();
        // What `kill -9` leaves behind, even if the pid in cluster.json is in use.
        let stale = records.join("node-stale");
        fs::write(&stale, second.as_os_str().as_bytes()).unwrap();
        assert_eq!(running_in(&records), std::slice::from_ref(&first));

        let record = register_in(&records, &second).unwrap();
        assert!(!stale.exists());
        assert_eq!(running_in(&records), [first.clone(), second]);
        drop(record);
        assert_eq!(running_in(&records), [first]);
    }

    #[test]
    fn world_writable_directories_are_not_trusted() {
        let root = tempfile::tempdir().unwrap();
        let (records, node) = (root.path().join("records"), create_node(root.path().join("a")));
        let _record = register_in(&records, &node).unwrap();
        assert!(is_trusted(&node));
        for dir in [&records, &node] {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o777)).unwrap();
        }
        assert!(!is_trusted(&node));
        assert!(running_in(&records).is_empty());
        assert!(register_in(&records, &node).is_err());
    }
}
