//! The source of a restore (backup store, backup and restore point), and progress reporting for restores.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use node_backup::current_name;
use node_backup::restore::{BackupRestoreProgress as Read, BackupRestoreRequest, RestoreError};
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;
use node_config::NodeConfig;

use super::mib;
use super::point_in_time::PointInTime;
use super::selection::BackupSelector;
use super::store::{store_failure, BackupStoreOptions};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// What the user has specified about the backup to restore.
pub struct RestoreSelection<'a> {
    pub location: Option<&'a str>,
    pub to: Option<PointInTime>,
    pub name: Option<&'a str>,
    pub store: BackupStoreOptions,
    /// A local cluster in this directory supplies the default location.
    pub dir: &'a Path,
    pub root_key_file: Option<&'a Path>,
}

impl RestoreSelection<'_> {
    /// Returns the request for a restore to one node, and the node configuration, if any. `running` names the backup of
    /// the cluster into which devices are restored.
    pub async fn resolve(
        &self,
        is_drill: bool,
        running: Option<&str>,
    ) -> Result<(BackupRestoreRequest, Option<NodeConfig>), CliError> {
        let restore_point = self.to.map(|time| time.at);
        let opened = self.store.open(self.location, Some(self.dir))?;
        let selection = BackupSelector {
            name: self.name,
            to: restore_point,
            node: opened.node.as_ref(),
            running,
            is_configured: self.location.is_none(),
            is_drill,
        };
        let history = selection.select(&opened.store).await?;
        let request = BackupRestoreRequest {
            encryption: Default::default(),
            store: opened.store,
            history,
            to: restore_point,
            check: is_drill,
            nodes: 1,
        };
        Ok((request, opened.node))
    }

    /// The local node's data directory and backup name, if the command refers to that backup. Does not access the
    /// store.
    pub fn own_backup(&self) -> Option<(PathBuf, String)> {
        let config = self.store.unchanged_config(self.location, self.dir)?;
        let name = current_name::read(&config.node.data_dir)?;
        let is_own = self.name.is_none_or(|selected| selected == name);
        is_own.then_some((config.node.data_dir, name))
    }
}

/// Awaits `work` while reporting the read progress.
pub async fn with_progress<T>(
    work: impl Future<Output = Result<T, RestoreError>>,
    read: &Read,
    progress: &mut ProgressLine,
) -> Result<T, CliError> {
    let start = Instant::now();
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done.map_err(restore_failure),
            () = tokio::time::sleep(PROGRESS_INTERVAL) => progress.set_status(&progress_text(read, start.elapsed())),
        }
    }
}

fn progress_text(read: &Read, elapsed: Duration) -> String {
    let (done, total) = read.bytes();
    if total == 0 {
        return "scanning the backup store".to_owned();
    }
    let part = done as f64 / total as f64;
    let left = elapsed.as_secs_f64() * (1.0 - part).max(0.0) / part.max(0.001);
    let left = match (part > 0.02, left.round()) {
        (false, _) => "estimating the time left".to_owned(),
        (true, secs) if secs < 100.0 => format!("about {secs} s left"),
        (true, secs) => format!("about {} min left", (secs / 60.0).round()),
    };
    format!(
        "{:.0} % read, {} of rows written, {left}",
        (part * 100.0).min(100.0),
        mib(read.rows())
    )
}

pub fn restore_failure(error: RestoreError) -> CliError {
    match error {
        RestoreError::Store(error) => store_failure(error),
        RestoreError::Unrestorable(reason) => CliError::new(Exit::BadInput, "nothing was restored")
            .because(reason)
            .advise("choose a restore point that `holdfast backup list` shows"),
        erased @ (RestoreError::Erased(_) | RestoreError::UnknownErasure(_)) => {
            CliError::new(Exit::BadInput, "nothing was restored").because(erased)
        }
        RestoreError::Disk(error) => CliError::disk("the restore failed".to_owned(), &error)
            .advise("fix the cause and run the command again; the restore starts from the beginning"),
    }
}
