//! `holdfast node`: runs one production node.

use cluster::api::ClusterStartError;
use cluster::data_keys::DataKeyError;
use cluster::fatal::{is_resource_exhaustion, FatalKind};
use node_cli::failure::{CliError, Exit};
use node_cli::NodeArgs;
use node_local::environment::bad_config;

use crate::serve::{self, ServeError};

pub fn run(args: &NodeArgs) -> Result<(), CliError> {
    #[cfg(feature = "planted")]
    node_cli::planted::choose()?;
    let config = node_config::load(&args.config).map_err(bad_config)?;
    if args.exit_with_stdin {
        std::thread::spawn(exit_with_stdin);
    }
    serve::run(config, serve::LifecycleHooks::default()).map_err(to_cli_error)
}

/// Kills this process when stdin closes. The kernel closes the pipe however the parent exits.
fn exit_with_stdin() {
    let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    let _ = nix::sys::signal::raise(nix::sys::signal::Signal::SIGKILL);
}

const RESOURCE_EXHAUSTION_ADVICE: &str =
    "restart the node; if that does not help, raise its limit of open files (`ulimit -n`, LimitNOFILE=) or memory";

/// Maps a node error to its exit code and advice.
pub fn to_cli_error(error: ServeError) -> CliError {
    let (exit, advice) = match &error {
        ServeError::Disk { source, .. } | ServeError::Start(ClusterStartError::Disk { source, .. })
            if is_resource_exhaustion(source) =>
        {
            (Exit::Internal, RESOURCE_EXHAUSTION_ADVICE)
        }
        ServeError::Disk { source, .. } | ServeError::Start(ClusterStartError::Disk { source, .. }) => {
            return CliError::disk("the node cannot use its disk", source).because(&error);
        }
        ServeError::InUse { .. } => (
            Exit::Unavailable,
            "stop that process, or give this node its own data directory",
        ),
        ServeError::Listen { .. } | ServeError::Start(ClusterStartError::Listen { .. }) => (
            Exit::Unavailable,
            "stop the process that uses the port (`ss -ltnp` shows it), or choose another port",
        ),
        ServeError::TooFewFiles(_) => (
            Exit::BadInput,
            "raise the open file limit: `ulimit -n`, or LimitNOFILE in the systemd unit",
        ),
        ServeError::AlreadyBootstrapped { .. } => (
            Exit::BadInput,
            "put its data back, restore it (`holdfast backup restore --this-node`), or start it while the other \
             nodes run, so that it rejoins (if it was removed: `holdfast cluster rejoin --config FILE`); \
             to bootstrap a new cluster, create an empty file with that name",
        ),
        ServeError::SingleNodeDataLost { .. } => (
            Exit::BadInput,
            "put its data back, or restore it (`holdfast backup restore --this-node`); to create a new, empty cluster, \
             delete that host file",
        ),
        ServeError::MisplacedData { .. } => (
            Exit::BadInput,
            "move that data into the node's data directory and make the node's user its owner, or point \
             HOLDFAST_NODE_DATA_DIR at it; to start empty, move it elsewhere",
        ),
        ServeError::UnmountedDisk { .. } => (
            Exit::Disk,
            "mount that disk or an empty replacement, then start the node; to start without it, delete that host file",
        ),
        ServeError::PeerCertificate(_) => (
            Exit::BadInput,
            "issue and install a certificate for this node id, then start the node again (docs/operate/repair.md)",
        ),
        ServeError::BootstrapFileNotRemovable { .. } => (
            Exit::BadInput,
            "give this user write access to the file's directory, or move the file to a writable directory and set \
             cluster.bootstrap_file; otherwise the node would bootstrap a second, empty cluster whenever its data is \
             missing",
        ),
        ServeError::Join(_) => (
            Exit::Unavailable,
            "check cluster.join, cluster.join_ca_file for https:// addresses, and the token; `holdfast cluster token \
             create` creates a new one",
        ),
        ServeError::Start(ClusterStartError::Identity(_)) => (
            Exit::Disk,
            "use the data directory that this node was started with, or an empty one",
        ),
        ServeError::Start(ClusterStartError::Corrupt { .. }) => (
            Exit::Disk,
            "if other replicas have the data, replace this node with one that has a new id and an empty disk; \
             otherwise restore its directory from a copy made while it was stopped",
        ),
        ServeError::Fatal(fatal) if fatal.kind == FatalKind::Transient => (
            Exit::Internal,
            "restart the node, which will most likely fix this; if it fails the same way again, please report it with \
             the log",
        ),
        ServeError::Fatal(_) => (Exit::Disk, "check the disk and the log; the other nodes keep serving"),
        // The corruption is recorded on disk, so the next start repairs it.
        ServeError::RestartRequired(_) | ServeError::Start(ClusterStartError::RestartRequired(_)) => {
            (Exit::Internal, "restart the node: it rebuilds the corrupt data")
        }
        ServeError::Start(ClusterStartError::MissingKey(DataKeyError::RootKey { .. })) => (
            Exit::BadInput,
            "add that key to security.root_key_file; the data is intact",
        ),
        ServeError::Start(ClusterStartError::MissingKey(DataKeyError::KeyFile { .. })) => (
            Exit::BadInput,
            "put the latest version of that file back; if it is lost, run `holdfast cluster repair N --replace` \
             or restore a backup",
        ),
        ServeError::ConfigMismatch(_) => (Exit::BadInput, "fix the configuration, then restart the node"),
        ServeError::Start(ClusterStartError::Other(_)) | ServeError::Internal { .. } => (
            Exit::Internal,
            "this is a bug in holdfast: please report it with the log",
        ),
    };
    CliError::new(exit, "the node failed").because(error).advise(advice)
}

#[cfg(test)]
mod tests {
    use std::io::Error;

    use cluster::fatal::FatalError;

    use super::*;

    /// Whether deploy/systemd/holdfast.service prevents a restart after this exit code.
    fn stays_down(exit: Exit) -> bool {
        let unit = include_str!("../../deploy/systemd/holdfast.service");
        let codes = unit
            .lines()
            .find_map(|line| line.strip_prefix("RestartPreventExitStatus="));
        let codes = codes.expect("the unit lists the exit codes");
        codes.split(' ').any(|code| code.parse() == Ok(exit as u8))
    }

    /// A node that a restart would fix must not wait for an operator.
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
            (
                ServeError::Join("no node is reachable".into()),
                Exit::Unavailable,
                false,
            ),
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
