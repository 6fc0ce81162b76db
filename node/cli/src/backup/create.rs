//! `holdfast backup create`: every shard writes a new base; ends when the moment of the call can be restored.

use std::time::{Duration, Instant};

use actors::time::Timestamp;
use clap::Args;
use node_backup::{BlobStore, BlobStoreSettings};
use node_base::backup_location::BackupLocation;
use node_base::rfc3339;
use reqwest::Method;
use serde::Deserialize;
use serde_json::json;

use super::remote;
use super::store::BackupStoreArgs;
use crate::api::{ApiClient, ApiRequest};
use crate::device::{client, ClusterTarget};
use crate::failure::{CliError, Exit};
use crate::output::{self, OutputMode, ProgressLine};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Without any progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
const PATH: &str = "/api/v1/backups";

#[derive(Args, Clone, Debug)]
pub struct BackupCreateArgs {
    /// Directory or s3://BUCKET/PREFIX to write to, once [default: the cluster's own depot]
    #[arg(long, value_name = "LOCATION", aliases = ["depot", "from"])]
    to: Option<String>,
    #[command(flatten)]
    access: BackupStoreArgs,
    #[command(flatten)]
    target: ClusterTarget,
}

/// What a node says of the backup (`GET /api/v1/backups`), read leniently.
#[derive(Clone, Debug, Default, Deserialize)]
struct BackupStatusResponse {
    depot: Option<String>,
    name: Option<String>,
    restorable: Option<String>,
    trouble: Option<BackupStatusError>,
    bases: Option<FullBackupCounts>,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct BackupStatusError {
    error: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
struct FullBackupCounts {
    since: String,
    done: usize,
    total: usize,
}

pub async fn run(args: BackupCreateArgs, output: OutputMode) -> Result<(), CliError> {
    let client = client(&args.target)?;
    let view = fetch_status(&client).await?;
    if let Some(to) = args.to.as_deref().filter(|to| view.depot.as_deref() != Some(*to)) {
        create_directory(to)?;
        let store = args.access.open(Some(to), None)?.store;
        let location = store.location().to_owned();
        let (name, restorable) = remote::write(remote::nodes(&args.target).await?, store).await?;
        print_result(&location, &name, &rfc3339::text(restorable), output);
        return Ok(());
    }
    let Some(store) = view.depot else {
        return Err(CliError::new(Exit::BadInput, "this cluster has no depot of its own")
            .because("its nodes' configuration names no backup.depot")
            .advise("name one there, or write --to DEPOT"));
    };
    let request = ApiRequest {
        path: PATH,
        ..ApiRequest::default()
    };
    let response = client.send(Method::POST, request).await?.body;
    let since = response["since"].as_str().unwrap_or_default().to_owned();
    let (name, restorable) = wait_until_restorable(&client, &since).await?;
    print_result(&store, &name, &restorable, output);
    Ok(())
}

/// Only this command may create the directory that it names; the others read.
fn create_directory(location: &str) -> Result<(), CliError> {
    let current_dir =
        std::env::current_dir().map_err(|error| CliError::disk("this directory cannot be read", &error))?;
    if let Ok(location @ BackupLocation::Directory(_)) = BackupLocation::parse(location, &current_dir) {
        let settings = BlobStoreSettings {
            location: location.to_string(),
            ..BlobStoreSettings::default()
        };
        BlobStore::create(&settings).map_err(super::store::store_failure)?;
    }
    Ok(())
}

fn print_result(location: &str, name: &str, restorable: &str, output: OutputMode) {
    match output {
        OutputMode::Json => output::json(&json!({ "depot": location, "name": name, "restorable": restorable })),
        OutputMode::Table => output::line(&format!(
            "{location} holds everything until {restorable}\nrestore it with `holdfast backup restore --from {location}`"
        )),
    }
}

async fn fetch_status(client: &ApiClient) -> Result<BackupStatusResponse, CliError> {
    let body = client.get(PATH).await?.body;
    serde_json::from_value(body).map_err(|error| {
        CliError::new(Exit::Unavailable, "the node speaks of its backup in another way").because(error)
    })
}

/// Returns the backup's name and the newest moment that can be restored, once that is after `since`: what was
/// acknowledged within its last millisecond may be missing.
async fn wait_until_restorable(client: &ApiClient, since: &str) -> Result<(String, String), CliError> {
    let mut progress = ProgressLine::new();
    let requested_at = rfc3339::parse(since).unwrap_or_default();
    let (mut last, mut last_progress) = (FullBackupCounts::default(), Instant::now());
    loop {
        let view = fetch_status(client).await?;
        let restorable = view.restorable.unwrap_or_default();
        let full_backups = view.bases.unwrap_or_default();
        let is_current = rfc3339::parse(&full_backups.since).is_some_and(|at: Timestamp| at >= requested_at);
        let is_done = is_current && full_backups.done == full_backups.total;
        if is_done && rfc3339::parse(&restorable).is_some_and(|at| at > requested_at) {
            return Ok((view.name.unwrap_or_default(), restorable));
        }
        let failure = view.trouble.map(|failure| failure.error);
        progress.set_status(&match (&failure, is_done) {
            (Some(error), _) => format!("waiting: {error}"),
            (None, true) => "all shards are written; waiting for the log behind them".to_owned(),
            (None, false) => format!("{} of {} shards are written", full_backups.done, full_backups.total),
        });
        if full_backups != last {
            (last, last_progress) = (full_backups, Instant::now());
        }
        if last_progress.elapsed() > STALL_TIMEOUT {
            let summary = format!("nothing has been written for {} s", STALL_TIMEOUT.as_secs());
            return Err(CliError::new(Exit::Unavailable, summary)
                .because(failure.unwrap_or_else(|| "the nodes name no trouble".to_owned()))
                .advise("the nodes go on by themselves; see `holdfast cluster status` and their logs"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
