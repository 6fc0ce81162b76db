//! `holdfast backup …`: backups are made, listed, and read to the last byte.

mod anew;
mod create;
mod depot;
mod device_writer;
mod devices;
mod drill;
mod generation;
mod lineage;
mod list;
mod moment;
mod ownership;
mod pause;
mod point_in_time;
mod remote;
mod restore;
mod scratch;
mod selection;
mod this_node;
mod verify;

use clap::Subcommand;

use super::failure::Failure;
use super::output::Output;

#[derive(Subcommand, Debug)]
pub enum BackupCommand {
    /// Write a new copy of everything now
    #[command(
        after_help = "Examples:\n  holdfast backup create --dir /tmp/hf                       to the cluster's own depot\n  holdfast backup create --dir /tmp/hf --to /mnt/backup      to another place, once"
    )]
    Create(create::CreateArgs),
    /// Show which moments can be restored
    #[command(
        after_help = "Examples:\n  holdfast backup list --config /etc/holdfast/node.toml\n  holdfast backup list --from s3://fleet-backup/site-1 --endpoint https://store.example:9000"
    )]
    List(list::ListArgs),
    /// Read everything in a depot and name what is damaged or missing
    #[command(
        after_help = "Examples:\n  holdfast backup verify --config /etc/holdfast/node.toml\n  holdfast backup verify --from /mnt/backup --root-key-file root.key"
    )]
    Verify(verify::VerifyArgs),
    /// Make a new cluster of a backup, or restore devices into the running one
    #[command(
        after_help = "Examples:\n  holdfast backup restore --from /mnt/backup --nodes 3 --dir /srv/fleet\n  holdfast backup restore --from /mnt/backup --to 2026-12-23T11:55:00Z --dir /srv/fleet\n  holdfast backup restore --config /etc/holdfast/node.toml --this-node --to 2026-12-23T11:55:00Z\n  holdfast backup restore --device lamp-1 --to 2026-12-23T11:55:00Z --dir /tmp/hf"
    )]
    Restore(restore::RestoreArgs),
    /// Resume jobs, routes, notifications and the actions of rules after a restore
    #[command(after_help = "Example:\n  holdfast backup resume --dir /srv/fleet")]
    Resume(super::device::Target),
    /// Restore on trial into a scratch cluster, compare, and delete it again
    #[command(
        after_help = "Examples:\n  holdfast backup drill --config /etc/holdfast/node.toml\n  holdfast backup drill --from /mnt/backup --to 2026-12-23T11:55:00Z"
    )]
    Drill(drill::DrillArgs),
}

/// # Errors
/// As [`Failure`] says.
pub async fn run(command: BackupCommand, output: Output) -> Result<(), Failure> {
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
