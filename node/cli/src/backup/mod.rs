//! `holdfast backup …`: backups are made, listed, and read to the last byte.

mod create;
mod device_writer;
mod devices;
mod drill;
mod generation;
mod lineage;
mod list;
mod ownership;
mod pause;
mod point_in_time;
mod remote;
mod restore;
mod restore_target;
mod scratch;
mod selection;
mod source;
mod store;
mod this_node;
mod verify;

use clap::Subcommand;

use super::failure::CliError;
use super::output::OutputMode;

#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Write a new copy of everything now
    #[command(
        after_help = "Examples:\n  holdfast backup create --dir /tmp/hf                       to the cluster's own depot\n  holdfast backup create --dir /tmp/hf --to /mnt/backup      to another place, once"
    )]
    Create(create::BackupCreateArgs),
    /// Show which moments can be restored
    #[command(
        after_help = "Examples:\n  holdfast backup list --config /etc/holdfast/node.toml\n  holdfast backup list --from s3://fleet-backup/site-1 --endpoint https://store.example:9000"
    )]
    List(list::BackupListArgs),
    /// Read everything in a depot and name what is damaged or missing
    #[command(
        after_help = "Examples:\n  holdfast backup verify --config /etc/holdfast/node.toml\n  holdfast backup verify --from /mnt/backup --root-key-file root.key"
    )]
    Verify(verify::BackupVerifyArgs),
    /// Make a new cluster of a backup, or restore devices into the running one
    #[command(
        after_help = "Examples:\n  holdfast backup restore --from /mnt/backup --nodes 3 --dir /srv/fleet\n  holdfast backup restore --from /mnt/backup --to 2026-12-23T11:55:00Z --dir /srv/fleet\n  holdfast backup restore --config /etc/holdfast/node.toml --this-node --to 2026-12-23T11:55:00Z\n  holdfast backup restore --device lamp-1 --to 2026-12-23T11:55:00Z --dir /tmp/hf"
    )]
    Restore(restore::RestoreArgs),
    /// Resume jobs, routes, notifications and the actions of rules after a restore
    #[command(after_help = "Example:\n  holdfast backup resume --dir /srv/fleet")]
    Resume(super::device::ClusterTarget),
    /// Restore on trial into a scratch cluster, compare, and delete it again
    #[command(
        after_help = "Examples:\n  holdfast backup drill --config /etc/holdfast/node.toml\n  holdfast backup drill --from /mnt/backup --to 2026-12-23T11:55:00Z"
    )]
    Drill(drill::BackupDrillArgs),
}

/// # Errors
/// As [`CliError`] says.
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

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
