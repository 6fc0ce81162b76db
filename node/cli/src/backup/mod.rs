//! `holdfast backup …`: creates, lists, verifies and restores backups.

mod create;
mod devices;
mod drill;
mod list;
mod pause;
mod restore;
mod source;
mod store;
mod verify;

use clap::Subcommand;

use super::failure::CliError;
use super::output::OutputMode;

#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Create a full backup now
    #[command(
        after_help = "Examples:\n  holdfast backup create --dir /tmp/hf                       to the configured \
             backup store\n  holdfast backup create --dir /tmp/hf --to /mnt/backup      one-off, to another \
             location"
    )]
    Create(create::BackupCreateArgs),
    /// List the available restore points
    #[command(
        after_help = "Examples:\n  holdfast backup list --config /etc/holdfast/node.toml\n  holdfast backup list \
             --from s3://fleet-backup/site-1 --endpoint https://store.example:9000"
    )]
    List(list::BackupListArgs),
    /// Read all backup data and report corrupt or missing objects
    #[command(
        after_help = "Examples:\n  holdfast backup verify --config /etc/holdfast/node.toml\n  holdfast backup verify \
             --from /mnt/backup --root-key-file root.key"
    )]
    Verify(verify::BackupVerifyArgs),
    /// Restore a backup to a new cluster, or restore devices in a running cluster
    #[command(
        after_help = "Examples:\n  holdfast backup restore --from /mnt/backup --nodes 3 --dir /srv/fleet\n  holdfast \
             backup restore --from /mnt/backup --to 2026-12-23T11:55:00Z --dir /srv/fleet\n  holdfast backup restore \
             --config /etc/holdfast/node.toml --this-node --to 2026-12-23T11:55:00Z\n  holdfast backup restore \
             --device lamp-1 --to 2026-12-23T11:55:00Z --dir /tmp/hf"
    )]
    Restore(restore::RestoreArgs),
    /// Resume jobs, routes, notifications and rule actions after a restore
    #[command(after_help = "Example:\n  holdfast backup resume --dir /srv/fleet")]
    Resume(super::device::ClusterTarget),
    /// Test a restore in a temporary cluster, compare the result, and delete the cluster
    #[command(
        after_help = "Examples:\n  holdfast backup drill --config /etc/holdfast/node.toml\n  holdfast backup drill \
             --from /mnt/backup --to 2026-12-23T11:55:00Z"
    )]
    Drill(drill::BackupDrillArgs),
}

/// Runs a backup subcommand.
pub async fn run(command: BackupCommand, output: OutputMode) -> Result<(), CliError> {
    match command {
        BackupCommand::Create(args) => create::run(args, output).await,
        BackupCommand::List(args) => list::run(args, output).await,
        BackupCommand::Verify(args) => verify::run(args, output).await,
        BackupCommand::Restore(args) => restore::run(args, output).await,
        BackupCommand::Resume(target) => pause::resume(&target, output).await,
        BackupCommand::Drill(args) => drill::run(args, output).await,
    }
}
