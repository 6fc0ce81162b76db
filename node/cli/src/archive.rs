//! `holdfast archive …`: shows and maintains a tenant's Parquet archive.

use clap::Subcommand;
use indicatif::HumanBytes;
use node_api::archive::{ArchiveState, ArchiveStatus, ArchiveVerification, ArchiveWork};
use node_api::client::{ApiResponse, LONG_OPERATION_TIMEOUT};

use super::archive_columns::{self, ColumnCommand};
use super::device::{client, ClusterTarget};
use super::failure::{CliError, Exit};
use super::output::{self, OutputMode};
use super::value_parsers;

/// The node waits for unresponsive shards and for the store before it reports them.
const STATUS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

#[derive(Subcommand, Clone, Debug)]
pub enum ArchiveCommand {
    /// Show the state, size, lag and columns of the archive
    #[command(after_help = "Example:\n  holdfast archive status --dir /tmp/hf")]
    Status(ClusterTarget),
    /// Archive all acknowledged telemetry now
    #[command(after_help = "Example:\n  holdfast archive flush")]
    Flush(ClusterTarget),
    /// Merge small files, write rollups and delete expired files now
    #[command(after_help = "Example:\n  holdfast archive compact")]
    Compact(ClusterTarget),
    /// Read every file and check it against the manifest
    #[command(after_help = "Example:\n  holdfast archive verify --output json")]
    Verify(ClusterTarget),
    /// Pin, retype or drop the columns of JSON fields
    #[command(subcommand, visible_alias = "columns")]
    Column(ColumnCommand),
    /// Make this cluster the writer of a paused archive
    #[command(after_help = "Example:\n  holdfast archive adopt --tenant acme")]
    Adopt {
        /// Accept a loss: an empty location, erased rows that may return, doubled rows, or incomplete history after a takeover
        #[arg(long)]
        yes: bool,
        /// Let this cluster's retention policies expire the adopted files
        #[arg(long)]
        confirm_expiry: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Remove a damaged file, and its rows, from the archive
    #[command(
        after_help = "Example:\n  holdfast archive discard telemetry/data/default/2026-03-01/0a1b.parquet --yes"
    )]
    Discard {
        /// The path that `holdfast archive verify` printed
        #[arg(value_name = "PATH", value_parser = value_parsers::trimmed)]
        path: String,
        /// Confirm that the file's rows are lost
        #[arg(long, required = true)]
        yes: bool,
        #[command(flatten)]
        target: ClusterTarget,
    },
}

pub async fn run(command: ArchiveCommand, output: OutputMode) -> Result<(), CliError> {
    let waiting = |target: ClusterTarget| client(&target).map(|client| client.with_deadline(LONG_OPERATION_TIMEOUT));
    match command {
        ArchiveCommand::Status(target) => {
            let client = client(&target)?.with_deadline(STATUS_TIMEOUT);
            print(output, &client.archive_status().await?, print_status);
        }
        ArchiveCommand::Flush(target) => print(output, &waiting(target)?.flush_archive().await?, print_work),
        ArchiveCommand::Compact(target) => print(output, &waiting(target)?.compact_archive().await?, print_work),
        ArchiveCommand::Adopt {
            yes,
            confirm_expiry,
            target,
        } => {
            let response = waiting(target)?.adopt_archive(yes, confirm_expiry).await?;
            print(output, &response, print_status);
        }
        ArchiveCommand::Discard { path, target, .. } => {
            print(output, &waiting(target)?.discard_archive_file(path).await?, print_work);
        }
        ArchiveCommand::Column(command) => archive_columns::run(command, output).await?,
        ArchiveCommand::Verify(target) => {
            let response = waiting(target)?.verify_archive().await?;
            print(output, &response, print_verification);
            if !response.body.damaged.is_empty() {
                return Err(CliError::new(Exit::Violation, "the archive has damaged files").advise(
                    "restore them from a copy of the store, or remove their rows with `holdfast archive discard PATH \
                     --yes`",
                ));
            }
        }
    }
    Ok(())
}

fn print<T>(output: OutputMode, response: &ApiResponse<T>, print_text: fn(&T)) {
    output.print(&response.raw, || print_text(&response.body));
}

fn print_status(status: &ArchiveStatus) {
    let field = |name: &str, value: &str| output::line(&format!("{name:<11} {}", value.replace(char::is_control, " ")));
    let state = match status.state {
        ArchiveState::Disabled => "disabled",
        ArchiveState::Active => "active",
        ArchiveState::Paused => "paused",
        ArchiveState::Failing => "failing",
    };
    field("state", state);
    if let Some(reason) = &status.reason {
        field("reason", reason);
    }
    let Some(url) = &status.url else { return };
    field("location", url);
    let (rows, files, size) = (status.rows, status.files, HumanBytes(status.bytes));
    field("telemetry", &format!("{rows} rows in {files} files, {size}"));
    field(
        "rollups",
        &format!("{} files, {}", status.rollup_files, HumanBytes(status.rollup_bytes)),
    );
    if let (Some(oldest), Some(newest)) = (&status.oldest, &status.newest) {
        field("event times", &format!("{oldest} to {newest}"));
    }
    match status.lag_records.zip(status.lag_seconds) {
        Some((records, seconds)) => field("lag", &format!("{records} messages, {seconds} s")),
        None => field("lag", "unknown: a shard did not respond"),
    }
    for file in &status.damaged {
        field("damaged", &format!("{} ({} rows)", file.path, file.rows));
    }
    if status.damaged_files > 0 {
        let advice = "restore the files, or give up their rows with `holdfast archive discard PATH --yes`";
        field("", &format!("{} in all; {advice}", status.damaged_files));
    }
    if status.backfilling_shards > 0 {
        field("backfill", &format!("{} shards remaining", status.backfilling_shards));
    }
    if let Some(backlog) = status.decoding {
        let (rows, files, size) = (backlog.rows, backlog.files, HumanBytes(backlog.bytes));
        field("decoding", &format!("{rows} rows in {files} files remaining, {size}"));
    }
    if status.pending_deletions > 0 {
        field("deletions", &format!("{} pending", status.pending_deletions));
    }
    for held in &status.held_expiry {
        let (policy, expires) = (&held.policy, held.expires);
        field(
            "on hold",
            &format!("retention policy {policy} would expire {expires} now"),
        );
    }
    if !status.held_expiry.is_empty() {
        field(
            "",
            "check `holdfast retention list`, then run `holdfast archive adopt --confirm-expiry`",
        );
    }
    if status.outdated_rollup_files > 0 {
        let files = status.outdated_rollup_files;
        field("rebuilding", &format!("{files} rollup files that mix streams"));
    }
    if !status.conflicts.is_empty() {
        field(
            "conflicts",
            &format!(
                "{} (one column per type; see `holdfast archive column retype COLUMN TYPE`)",
                status.conflicts.join(", ")
            ),
        );
    }
    if status.overflow {
        field(
            "overflow",
            "a device or stream has reached its column limit; read further fields with json_get(payload, 'PATH')",
        );
    }
    archive_columns::print_columns(status);
}

fn print_work(work: &ArchiveWork) {
    output::line(&format!(
        "wrote {} rows in {} files ({}), removed {} files",
        work.rows_written,
        work.files_written,
        HumanBytes(work.bytes_written),
        work.files_removed
    ));
}

fn print_verification(result: &ArchiveVerification) {
    for file in &result.damaged {
        output::line(&format!("{} ({} rows): {}", file.path, file.rows, file.reason));
    }
    let (files, size, damaged) = (result.files, HumanBytes(result.bytes), result.damaged.len());
    output::line(&format!("checked {files} files ({size}): {damaged} damaged"));
}
