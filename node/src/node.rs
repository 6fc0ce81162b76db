//! `holdfast node`: one production node.

use cluster::api::ClusterStartError;
use cluster::fatal::{is_resource_exhaustion, FatalKind};
use node_base::config;
use node_cli::failure::{CliError, Exit};
use node_cli::{bad_config, NodeArgs};

use crate::serve::{self, ServeError};

pub fn run(args: &NodeArgs) -> Result<(), CliError> {
    #[cfg(feature = "planted")]
    node_cli::planted::choose()?;
    let config = config::load(&args.config).map_err(bad_config)?;
    if args.exit_with_stdin {
        std::thread::spawn(exit_with_stdin);
    }
    serve::run(config, serve::LifecycleHooks::default()).map_err(to_cli_error)
}

/// The kernel closes the parent's end of the pipe however the parent ends.
fn exit_with_stdin() {
    let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
}

const RESOURCE_EXHAUSTION_ADVICE: &str =
    "start it again, as a service manager does; if that does not help, allow it more open files \
                        (`ulimit -n`, LimitNOFILE=) or memory";

/// The exit code of each way a node can end by itself.
pub fn to_cli_error(error: ServeError) -> CliError {
    let (exit, advice) = match &error {
        ServeError::Disk { source, .. } | ServeError::Start(ClusterStartError::Disk { source, .. }) if is_resource_exhaustion(source) => {
            (Exit::Internal, RESOURCE_EXHAUSTION_ADVICE)
        }
        ServeError::Disk { source, .. } | ServeError::Start(ClusterStartError::Disk { source, .. }) => {
            return CliError::disk("the node cannot use its disk", source).because(&error);
        }
        ServeError::InUse { .. } => (
            Exit::Unavailable,
            "stop that process, or give this node a data directory of its own",
        ),
        ServeError::Listen { .. } | ServeError::Start(ClusterStartError::Listen { .. }) => (
            Exit::Unavailable,
            "stop what uses the port (`ss -ltnp` names it), or choose another one",
        ),
        ServeError::TooFewFiles(_) => (
            Exit::BadInput,
            "raise the limit of whoever starts it: `ulimit -n`, LimitNOFILE of a systemd unit",
        ),
        ServeError::AlreadyBootstrapped { .. } => (
            Exit::BadInput,
            "put its data back, restore it (`holdfast backup restore --this-node`), or let it join the cluster under a \
             new id (`holdfast cluster rejoin`); to begin another cluster, make an empty file of that name",
        ),
        ServeError::MisplacedData { .. } => (
            Exit::BadInput,
            "move that data into the node's data directory and give it to the node's user, or point \
             HOLDFAST_NODE_DATA_DIR at it; to start empty, move it elsewhere",
        ),
        ServeError::PeerCertificate(_) => (
            Exit::BadInput,
            "issue and install a certificate for this node id, then start the node again (docs/repair.md)",
        ),
        ServeError::BootstrapFileNotRemovable { .. } => (
            Exit::BadInput,
            "let this user write in the directory of that file, or keep the file where it may and name that with \
             cluster.begin_file; otherwise the node would begin a second, empty cluster whenever its data is not there",
        ),
        ServeError::Join(_) => (
            Exit::Unavailable,
            "check cluster.join, cluster.join_ca_file where it names https:// addresses, and the token; \
             `holdfast cluster token create` makes a new one",
        ),
        ServeError::Start(ClusterStartError::Identity(_)) => (
            Exit::Disk,
            "give each node the data directory that it was started with, or an empty one",
        ),
        ServeError::Start(ClusterStartError::Corrupt { .. }) => (
            Exit::Disk,
            "where other replicas have the data, replace this node by one with a new id and an empty disk; otherwise \
             restore its directory from a copy that was made while it was stopped",
        ),
        ServeError::Fatal(fatal) if fatal.kind == FatalKind::Transient => (
            Exit::Internal,
            "start it again, as a service manager does: it most likely serves then. If it ends so again, please report \
             it with the log",
        ),
        ServeError::Fatal(_) => (
            Exit::Disk,
            "look at the disk and the log; the other nodes go on serving",
        ),
        // Written down: the next start knows what to do.
        ServeError::RestartRequired(_) | ServeError::Start(ClusterStartError::RestartRequired(_)) => {
            (Exit::Internal, "start it again: it rebuilds what is damaged")
        }
        ServeError::ConfigMismatch(_) => (Exit::BadInput, "fix the configuration, then start it again"),
        ServeError::Start(ClusterStartError::Other(_)) | ServeError::Internal { .. } => (
            Exit::Internal,
            "this is a bug in holdfast: please report it with the log",
        ),
    };
    CliError::new(exit, "the node does not run")
        .because(error)
        .advise(advice)
}

#[cfg(test)]
mod tests {
    use std::io::Error;

    use cluster::fatal::FatalError;

    use super::*;

    /// With these a service manager leaves a node down, as deploy/systemd/holdfast.service says.
    fn stays_down(exit: Exit) -> bool {
        let unit = include_str!("../../deploy/systemd/holdfast.service");
        let codes = unit
            .lines()
            .find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
        let codes = codes.expect("the unit names them");
        codes.split(' ').any(|code| code.parse() == Ok(exit as u8))
    }

    /// A node that a restart would mend must not stay down until somebody looks.
    #[test]
    fn only_permanent_failures_prevent_a_restart() {
        let disk = |code| {
            let (what, source) = ("reading".to_owned(), Error::from_raw_os_error(code));
            ServeError::Start(ClusterStartError::Disk { what, source })
        };
        let fatal = |code| {
            ServeError::Fatal(FatalError::from_error(
                "log write failed",
                &Error::from_raw_os_error(code),
            ))
        };
        for (error, exit, down) in [
            (fatal(libc::EIO), Exit::Disk, true),
            (fatal(libc::EROFS), Exit::Disk, true),
            (fatal(libc::EMFILE), Exit::Internal, false),
            (fatal(libc::ENOMEM), Exit::Internal, false),
            (
                ServeError::Fatal(FatalError::transient("shard 3 has stopped: panicked")),
                Exit::Internal,
                false,
            ),
            (
                ServeError::Fatal(FatalError::disk("state is damaged")),
                Exit::Disk,
                true,
            ),
            (disk(libc::EACCES), Exit::Disk, true),
            (disk(libc::EIO), Exit::Disk, true),
            (disk(libc::EMFILE), Exit::Internal, false),
            (disk(libc::EAGAIN), Exit::Internal, false),
            (
                ServeError::RestartRequired("state is damaged".into()),
                Exit::Internal,
                false,
            ),
            (ServeError::ConfigMismatch("no root key".into()), Exit::BadInput, true),
            (ServeError::PeerCertificate("names node 2".into()), Exit::BadInput, true),
            (ServeError::Join("nobody answers".into()), Exit::Unavailable, false),
            (
                ServeError::Start(ClusterStartError::Identity("another node's".into())),
                Exit::Disk,
                true,
            ),
            (
                ServeError::Start(ClusterStartError::Other("a task panicked".into())),
                Exit::Internal,
                false,
            ),
        ] {
            let text = error.to_string();
            let failure = to_cli_error(error);
            assert_eq!((failure.exit, stays_down(failure.exit)), (exit, down), "{text}");
            assert!(!failure.advice.is_empty(), "{text}");
        }
    }
}
