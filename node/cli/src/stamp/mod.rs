//! `holdfast stamp …`: links clusters, and shows the links and the replicated tenants.

mod check;
mod conflicts;
mod consumers;
mod device_roots;
mod failover;
mod irreversible;
pub mod replication;
mod report;

use std::path::PathBuf;

use clap::Subcommand;
use node_api::stamps::{CreateInvitationBody, LinkStampBody};

pub use self::irreversible::confirm_feature_level;
use super::device::ClusterTarget;
use super::failure::CliError;
use super::output::{self, OutputMode};
use super::tenant::cluster_client;
use super::value_parsers;

#[derive(Subcommand, Clone, Debug)]
pub enum StampCommand {
    /// Print a one-time invitation for another cluster
    #[command(after_help = "Example:\n  holdfast stamp invite us --as eu --dir /tmp/eu > invite")]
    Invite {
        /// Name of the other stamp: 1 to 32 characters from a-z, 0-9 and -, starting with a letter
        #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: String,
        /// Name of this stamp, if it has none yet [default: stamp.name, the name of --dir, or cluster.id]
        #[arg(long = "as", value_name = "NAME", value_parser = value_parsers::trimmed)]
        own_name: Option<String>,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Link this cluster to the stamp that invited it
    #[command(after_help = "Example:\n  holdfast stamp link --invite-file invite --dir /tmp/us")]
    Link {
        /// File with the output of `holdfast stamp invite`; - reads standard input
        #[arg(long, value_name = "FILE", value_parser = value_parsers::path())]
        invite_file: PathBuf,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Remove this stamp's side of a link, or revoke an invitation
    #[command(after_help = "Example:\n  holdfast stamp unlink us --dir /tmp/eu")]
    Unlink {
        /// Name of the other stamp
        #[arg(value_name = "NAME", value_parser = value_parsers::trimmed)]
        name: String,
        #[command(flatten)]
        target: ClusterTarget,
    },
    /// Show the links, and the state and lag of each replicated tenant
    #[command(after_help = "Example:\n  holdfast stamp status --dir /tmp/eu")]
    Status(ClusterTarget),
}

pub async fn run(command: StampCommand, output: OutputMode) -> Result<(), CliError> {
    let stamps = match command {
        StampCommand::Invite { name, own_name, target } => {
            let client = cluster_client(&target)?;
            let own_name = match (own_name, directory_name(&target).filter(|own| *own != name)) {
                (None, Some(own)) if client.stamps().await?.body.name.is_none() => Some(own),
                (own_name, _) => own_name,
            };
            let created = client.invite_stamp(&CreateInvitationBody { name, own_name }).await?;
            output.print_line(&created.raw, &created.body.invitation);
            let (name, from, expires) = (created.body.name, created.body.from, created.body.expires_at);
            output::warn(&format!(
                "stamp {from} invites {name} until {expires}; keep the invitation secret, and run `holdfast stamp link --invite-file FILE` on {name}"
            ));
            return Ok(());
        }
        StampCommand::Link { invite_file, target } => {
            let body = LinkStampBody {
                invitation: crate::secret_input::read("invitation", &invite_file)?,
            };
            cluster_client(&target)?.link_stamp(&body).await?
        }
        StampCommand::Unlink { name, target } => {
            let client = cluster_client(&target)?;
            client.unlink_stamp(&name).await?;
            client.stamps().await?
        }
        StampCommand::Status(target) => cluster_client(&target)?.stamps().await?,
    };
    output.print(&stamps.raw, || report::print_stamps(&stamps.body));
    Ok(())
}

/// The name of a local cluster's directory, if it is a valid stamp name.
fn directory_name(target: &ClusterTarget) -> Option<String> {
    let name = target.dir.file_name()?.to_str()?;
    (target.url.is_none() && cluster::catalog::tenants::is_valid_name(name)).then(|| name.to_owned())
}
