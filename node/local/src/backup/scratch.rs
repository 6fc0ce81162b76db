//! Temporary directories for restored data, and the node that a drill starts in one.
//!
//! A directory is locked while it is in use. The next command deletes the directories of commands that were killed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use node_api::client::ApiClient;
use node_command::failure::{CliError, Exit};
use node_config::NodeConfig;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::directory::NodeEntry;
use crate::environment;
use crate::process::log_tail;

/// Hidden, because a node ignores hidden entries of its data directory.
const PREFIX_IN_DATA: &str = ".holdfast-scratch-";
const PREFIX: &str = "holdfast-scratch-";
const LOCK: &str = "scratch.lock";
const START_TIMEOUT: Duration = Duration::from_secs(600);
const POLL: Duration = Duration::from_millis(100);

/// Deleted on drop.
pub struct ScratchDir {
    dir: TempDir,
    _lock: File,
}

impl ScratchDir {
    /// Creates a directory in `parent`, falling back to the node's data disk and then the system's temporary directory.
    pub fn create(parent: Option<&Path>, node: Option<&NodeConfig>) -> Result<Self, CliError> {
        let data_dir = node.map(|config| config.node.data_dir.as_path());
        let created = match (parent, data_dir.filter(|dir| dir.is_dir())) {
            (Some(parent), _) => fs::create_dir_all(parent).and_then(|()| Self::inside(parent, PREFIX)),
            (None, Some(data_dir)) => Self::near(data_dir),
            (None, None) => Self::inside(&std::env::temp_dir(), PREFIX),
        };
        created.map_err(|error| CliError::disk("failed to create the scratch directory", &error))
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Creates it next to the data directory, or inside if that is a mount point or the only writable location on its
    /// disk.
    fn near(data_dir: &Path) -> io::Result<Self> {
        let data_dir = data_dir.canonicalize()?;
        let device = |dir: &Path| fs::metadata(dir).map(|metadata| metadata.dev()).ok();
        let parent = data_dir.parent().filter(|parent| device(parent) == device(&data_dir));
        match parent.map(|parent| Self::inside(parent, PREFIX)) {
            Some(Ok(scratch)) => Ok(scratch),
            _ => Self::inside(&data_dir, PREFIX_IN_DATA),
        }
    }

    fn inside(parent: &Path, prefix: &str) -> io::Result<Self> {
        remove_abandoned(parent, prefix);
        let parent = std::path::absolute(parent)?;
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let dir = tempfile::Builder::new()
            .prefix(prefix)
            .permissions(private)
            .tempdir_in(parent)?;
        // Lock before renaming, so that no other command sees the file unlocked.
        let unnamed = dir.path().join("lock.new");
        let lock = File::create(&unnamed)?;
        lock.lock()?;
        fs::rename(unnamed, dir.path().join(LOCK))?;
        Ok(Self { dir, _lock: lock })
    }
}

fn remove_abandoned(parent: &Path, prefix: &str) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let is_scratch = entry.file_name().to_string_lossy().starts_with(prefix)
            && entry.file_type().is_ok_and(|kind| kind.is_dir());
        let lock = entry.path().join(LOCK);
        if is_scratch && lock.is_file() && File::open(lock).is_ok_and(|lock| lock.try_lock().is_ok()) {
            // It may belong to another user; that must not fail this command.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// A child process that exits when this process exits for any reason.
pub struct ScratchNode {
    child: Child,
    entry: NodeEntry,
}

impl ScratchNode {
    /// Starts the node.
    pub fn spawn(entry: &NodeEntry) -> Result<Self, CliError> {
        let failed = |error: io::Error| CliError::disk("failed to start the scratch node", &error);
        let log = File::create(&entry.log).map_err(failed)?;
        let mut command = Command::new(node_base::program::current_binary());
        for name in environment::ignored_by_scratch_node() {
            command.env_remove(name);
        }
        command
            .args(["node", "--exit-with-stdin", "--config"])
            .arg(&entry.config)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            .kill_on_drop(true);
        Ok(Self {
            child: command.spawn().map_err(failed)?,
            entry: entry.clone(),
        })
    }

    /// Waits until every shard has a leader.
    pub async fn wait_ready(&mut self, client: &ApiClient, shards: u16) -> Result<(), CliError> {
        let deadline = Instant::now() + START_TIMEOUT;
        let summary = loop {
            if let Ok(Some(status)) = self.child.try_wait() {
                break format!("the scratch node exited ({status})");
            }
            let view = crate::view::fetch(client).await;
            if view.is_some_and(|view| crate::view::all_have_leaders(&view, usize::from(shards))) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                break format!("the scratch node was not ready after {} s", START_TIMEOUT.as_secs());
            }
            tokio::time::sleep(POLL).await;
        };
        Err(CliError::new(Exit::Unavailable, summary).because(log_tail(&self.entry.log)))
    }

    /// Kills the process and waits for it. Its data is disposable, so no graceful shutdown is needed.
    pub async fn kill(mut self) {
        // It may have exited already.
        let _ = self.child.kill().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().expect("a directory");
        let create = || ScratchDir::create(Some(parent.path()), None).expect("created");
        let in_use = create();
        let [abandoned, foreign] = ["killed", "foreign"].map(|name| parent.path().join(format!("{PREFIX}{name}")));
        for dir in [&abandoned, &foreign] {
            fs::create_dir(dir).expect("created");
        }
        fs::write(abandoned.join(LOCK), "").expect("written");
        drop(create());
        assert!(in_use.path().exists() && foreign.exists() && !abandoned.exists());
    }

    #[test]
    fn the_data_directory_stays_untouched() {
        let parent = tempfile::tempdir().expect("a directory");
        let data_dir = parent.path().join("data");
        fs::create_dir(&data_dir).expect("created");
        let _scratch = ScratchDir::near(&data_dir).expect("created");
        assert_eq!(fs::read_dir(&data_dir).expect("listed").count(), 0);
    }
}
