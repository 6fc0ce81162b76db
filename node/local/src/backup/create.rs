//! `holdfast backup create`: requests a full backup of every shard and waits until the time of the request is
//! restorable.

use std::path::Path;
use std::time::{Duration, Instant};

use actors::time::Timestamp;
use node_api::backups::FullBackupProgressView;
use node_api::client::{ApiClient, ClientError};
use node_base::rfc3339;
use node_command::failure::{CliError, Exit};
use node_command::progress::ProgressLine;
use node_config::backup_location::BackupLocation;
use node_objectstore::{BlobStore, BlobStoreSettings};

use super::remote;
use super::store::BackupStoreOptions;
use crate::access::{client, ClusterAccess};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const STALL_TIMEOUT_MIN: Duration = Duration::from_secs(300);
/// The nodes read the request, publish their progress and verify it, each only once or twice per backup interval.
/// They report a stalled shard after more than three intervals.
const STALL_INTERVALS: f64 = 4.0;

pub struct CreatedBackup {
    pub location: String,
    pub name: String,
    /// The newest restore point, in RFC 3339 format.
    pub restorable: String,
}

/// Writes the backup to `to`, or else to the cluster's own location.
pub async fn create_backup(
    target: &ClusterAccess,
    to: Option<&str>,
    options: &BackupStoreOptions,
    root_key_file: Option<&Path>,
) -> Result<CreatedBackup, CliError> {
    let client = client(target)?;
    let view = client.backup_status().await.map_err(status_error)?.body;
    if let Some(to) = to.filter(|to| view.depot.as_deref() != Some(*to)) {
        create_directory(to)?;
        let store = options.open(Some(to), None)?.store;
        let location = store.location().to_owned();
        let node = options
            .configured(target.url.is_none().then_some(&target.dir))
            .ok()
            .flatten();
        let (name, restorable) =
            remote::write(remote::nodes(target).await?, store, (root_key_file, node.as_ref())).await?;
        return Ok(CreatedBackup {
            location,
            name,
            restorable: rfc3339::text(restorable),
        });
    }
    let Some(location) = view.depot else {
        return Err(CliError::new(Exit::BadInput, "this cluster has no backup location")
            .because("backup.url is not set in the node configuration")
            .advise("set backup.url, or pass --to LOCATION"));
    };
    let since = client.create_backup().await?.body.since;
    let (name, restorable) = wait_until_restorable(&client, &since).await?;
    Ok(CreatedBackup {
        location,
        name,
        restorable,
    })
}

/// A malformed backup status exits with 69, unlike the malformed responses of other commands.
fn status_error(error: ClientError) -> CliError {
    let is_malformed = matches!(error, ClientError::UnexpectedBody { .. });
    let mut failure = CliError::from(error);
    if is_malformed {
        failure.exit = Exit::Unavailable;
    }
    failure
}

/// Creates the backup directory. Only this command does so; the others only read.
fn create_directory(location: &str) -> Result<(), CliError> {
    let current_dir =
        std::env::current_dir().map_err(|error| CliError::disk("failed to determine the current directory", &error))?;
    if let Ok(location @ BackupLocation::Directory(_)) = BackupLocation::parse(location, &current_dir) {
        let settings = BlobStoreSettings {
            location: location.to_string(),
            ..BlobStoreSettings::default()
        };
        BlobStore::create(&settings).map_err(super::store::store_failure)?;
    }
    Ok(())
}

/// Waits until the newest restore point is strictly after `since`, because writes acknowledged in its last millisecond
/// may be missing. Returns the backup name and that restore point.
async fn wait_until_restorable(client: &ApiClient, since: &str) -> Result<(String, String), CliError> {
    let mut progress = ProgressLine::new();
    let requested_at = rfc3339::parse(since).unwrap_or_default();
    let mut last = (FullBackupProgressView::default(), 0);
    let mut last_progress = Instant::now();
    loop {
        let view = client.backup_status().await.map_err(status_error)?.body;
        let restorable = view.restorable.unwrap_or_default();
        let full_backups = view.bases.unwrap_or_default();
        let is_current = rfc3339::parse(&full_backups.since).is_some_and(|at: Timestamp| at >= requested_at);
        let is_done = is_current && full_backups.done == full_backups.total;
        if is_done && view.pending_images == 0 && rfc3339::parse(&restorable).is_some_and(|at| at > requested_at) {
            return Ok((view.name.unwrap_or_default(), restorable));
        }
        let is_blocking = |kind: &str| matches!(kind, "images" | "stalled");
        let problem = view.problems.into_iter().find(|problem| is_blocking(&problem.kind));
        let failure = view
            .trouble
            .map(|failure| failure.error)
            .or(problem.map(|problem| format!("{}; {}", problem.message, problem.advice)));
        progress.set_status(&match (&failure, is_done) {
            (Some(error), _) => format!("backup failed and will be retried: {error}"),
            (None, true) if view.pending_images > 0 => format!("{} firmware images remain", view.pending_images),
            (None, true) => "all shards are written; waiting for the incremental backup".to_owned(),
            (None, false) => format!(
                "{} of {} full backups are written (one per shard and one of the catalog)",
                full_backups.done, full_backups.total
            ),
        });
        let current = (full_backups, view.pending_images);
        // The nodes report an upload that makes no progress.
        let is_uploading = is_done && view.pending_images > 0 && failure.is_none();
        if current != last || is_uploading {
            (last, last_progress) = (current, Instant::now());
        }
        let timeout = stall_timeout(view.interval_seconds);
        if last_progress.elapsed() > timeout {
            let summary = format!("the backup made no progress for {} s", timeout.as_secs());
            return Err(CliError::new(Exit::Unavailable, summary)
                .because(failure.unwrap_or_else(|| "the nodes report no error".to_owned()))
                .advise("the nodes keep retrying; check `holdfast status` and their logs"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Maximum time without progress.
fn stall_timeout(interval_seconds: f64) -> Duration {
    let intervals = Duration::try_from_secs_f64(interval_seconds * STALL_INTERVALS);
    intervals.unwrap_or_default().max(STALL_TIMEOUT_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_backup_interval_is_not_a_stall() {
        assert_eq!(stall_timeout(10.0).as_secs(), 300);
        assert_eq!(stall_timeout(600.0).as_secs(), 2_400);
    }
}
