//! The source of a restore (backup store, backup and restore point), and progress reporting for restores.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use node_backup::current_name;
use node_backup::restore::{BackupRestoreProgress as Read, BackupRestoreRequest, RestoreError};
use node_base::clock;
use node_config::NodeConfig;

use super::mib;
use super::point_in_time::PointInTime;
use super::selection::BackupSelector;
use super::store::{store_failure, BackupStoreArgs};
use crate::device::ClusterTarget;
use crate::failure::{CliError, Exit};
use crate::output::ProgressLine;
use crate::value_parsers;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args, Clone, Debug)]
pub struct RestoreSourceArgs {
    /// Backup location: a directory or s3://BUCKET/PREFIX [default: from the configuration]
    #[arg(long, value_name = "LOCATION", alias = "depot")]
    from: Option<String>,
    /// Restore point, such as 2026-12-23T11:55:00Z, "2026-12-23 12:55 +0100", 11:55Z or -10m [default: the latest]
    #[arg(long, value_name = "TIME", value_parser = to, allow_hyphen_values = true)]
    to: Vec<ToArgument>,
    /// Backup name from `backup list`, if the location contains several backups
    #[arg(long, value_name = "NAME", value_parser = value_parsers::trimmed)]
    name: Option<String>,
    #[command(flatten)]
    access: BackupStoreArgs,
}

/// Value of `--to`. A location is accepted because other backup commands use `--to` for it.
#[derive(Clone, Debug)]
enum ToArgument {
    Time(PointInTime),
    Location(String),
}

fn to(text: &str) -> Result<ToArgument, String> {
    let text = text.trim();
    match PointInTime::parse(text, clock::now()) {
        Some(time) => Ok(ToArgument::Time(time)),
        None if text.contains("://") || text.starts_with(['/', '.']) => Ok(ToArgument::Location(text.to_owned())),
        None => {
            Err("not a time with a time zone; use a format such as 2026-12-23T11:55:00Z, 11:55Z or -10m".to_owned())
        }
    }
}

impl RestoreSourceArgs {
    /// Resolves the arguments to a restore request and the node configuration, if any.
    ///
    /// # Errors
    /// The store cannot be read, or the backup is ambiguous.
    pub async fn resolve(
        &self,
        target: &ClusterTarget,
        (nodes, check): (u16, bool),
    ) -> Result<(BackupRestoreRequest, Option<NodeConfig>), CliError> {
        self.resolve_for(target, (nodes, check), None).await
    }

    /// Like [`Self::resolve`]; `running` names the backup of the cluster into which devices are restored.
    pub async fn resolve_for(
        &self,
        target: &ClusterTarget,
        (nodes, check): (u16, bool),
        running: Option<&str>,
    ) -> Result<(BackupRestoreRequest, Option<NodeConfig>), CliError> {
        let mut store_url = self.from.as_deref();
        let mut restore_point = None;
        for to in &self.to {
            let is_duplicate = match to {
                ToArgument::Time(time) => restore_point.replace(time.at).is_some(),
                ToArgument::Location(location) => store_url.replace(location).is_some(),
            };
            if is_duplicate {
                return Err(CliError::new(Exit::Usage, "--to is given twice")
                    .advise("pass --from LOCATION and --to TIME once each"));
            }
        }
        let opened = self.access.open(store_url, Some(&target.dir))?;
        let selection = BackupSelector {
            name: self.name.as_deref(),
            to: restore_point,
            node: opened.node.as_ref(),
            running,
            is_configured: store_url.is_none(),
            is_drill: check,
        };
        let history = selection.select(&opened.store).await?;
        let request = BackupRestoreRequest {
            encryption: Default::default(),
            store: opened.store,
            history,
            to: restore_point,
            check,
            nodes,
        };
        Ok((request, opened.node))
    }

    /// The local node's data directory and backup name, if the command refers to that backup. Does not access the
    /// store.
    pub fn own_backup(&self, target: &ClusterTarget) -> Option<(PathBuf, String)> {
        let location = self.to.iter().find_map(|to| match to {
            ToArgument::Location(location) => Some(location.as_str()),
            ToArgument::Time(_) => None,
        });
        let config = self
            .access
            .unchanged_config(self.from.as_deref().or(location), &target.dir)?;
        let name = current_name::read(&config.node.data_dir)?;
        let is_own = self.name.as_ref().is_none_or(|selected| *selected == name);
        is_own.then_some((config.node.data_dir, name))
    }

    pub fn config(&self) -> Option<&Path> {
        self.access.config.as_deref()
    }

    /// Whether `--to` is relative to now.
    pub fn is_relative(&self) -> bool {
        self.to
            .iter()
            .any(|to| matches!(to, ToArgument::Time(time) if time.is_relative))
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
