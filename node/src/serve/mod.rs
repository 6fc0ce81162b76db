//! Runs one node: its part of the cluster, the protocol listeners, and graceful shutdown.
//!
//! Startup goes from the inside out (data directory, cluster, MQTT, HTTP), so no client is accepted before it can be
//! served. Shutdown goes in reverse order. The caller maps [`ServeError`] to exit codes.

mod amqp;
mod archive_link;
mod backup;
mod bootstrap;
mod consumer_lag;
mod data_services;
mod edge;
mod edge_trust;
mod files;
mod first_token;
mod health_monitor;
mod history_sampler;
mod host_file;
mod join;
mod kafka;
mod keys;
mod kms;
mod listeners;
mod machine;
mod misplaced_data;
mod notify;
mod peer_handshakes;
mod reload;
mod restart;
mod restore_drill;
mod root_key;
mod routes;
mod run;
mod security;
mod stamps;
mod startup_pages;
mod time_zones;
mod tls;

use std::net::SocketAddr;
use std::path::PathBuf;

use cluster::api::ClusterStartError;
use cluster::fatal::FatalError;

pub use run::{run, LifecycleHooks};

/// Exit code when a second signal interrupts the shutdown.
pub const EXIT_FORCED: i32 = 70;

/// Reason why a node failed to start or exited on its own.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("{what}: {source}")]
    Disk { what: String, source: std::io::Error },
    #[error("{} is in use by {}", dir.display(), pid.map_or("another process".to_owned(), |pid| format!("process {pid}")))]
    InUse { dir: PathBuf, pid: Option<u32> },
    #[error("cannot listen on {addr} ({what}): {source}")]
    Listen {
        what: &'static str,
        addr: SocketAddr,
        source: std::io::Error,
    },
    #[error(transparent)]
    Start(#[from] ClusterStartError),
    /// An essential component failed, such as an fsync or a replica.
    #[error("{0}")]
    Fatal(FatalError),
    /// The configuration does not match the cluster.
    #[error("{0}")]
    ConfigMismatch(String),
    /// Corruption was detected and recorded. The process restarts and repairs what it can at startup.
    #[error("{0}")]
    RestartRequired(String),
    /// The open file limit is too low to start.
    #[error("{0}")]
    TooFewFiles(String),
    /// An initial member has no data although it has already bootstrapped its cluster.
    #[error("{} is empty, but this node has already bootstrapped its cluster: {} is gone", dir.display(), file.display())]
    AlreadyBootstrapped { dir: PathBuf, file: PathBuf },
    /// The only node of a cluster has no data, although its host file shows that it had some.
    #[error("{} is empty, but the host file {} shows that this node has had data", dir.display(), file.display())]
    SingleNodeDataLost { dir: PathBuf, file: PathBuf },
    /// An initial member cannot remove its bootstrap file, so it would bootstrap again whenever its data is missing.
    #[error("the bootstrap file {} must be removed after the first start, but this node cannot remove it: {source}", file.display())]
    BootstrapFileNotRemovable { file: PathBuf, source: std::io::Error },
    /// An initial member would start empty although its data is on this machine.
    #[error("the data directory {} is empty, but {} holds this node's data", dir.display(), found.display())]
    MisplacedData { dir: PathBuf, found: PathBuf },
    /// The data directory is empty because its file system is missing.
    #[error("the data directory is empty, and no disk is mounted at {}, where {} says that the data is", mount_point.display(), file.display())]
    UnmountedDisk { mount_point: PathBuf, file: PathBuf },
    /// The certificate for peers is not valid for this node's id. A restart does not fix that.
    #[error("{0}")]
    PeerCertificate(String),
    /// The node failed to join the cluster.
    #[error("{0}")]
    Join(String),
    #[error("{what}: {reason}")]
    Internal { what: &'static str, reason: String },
}

impl ServeError {
    fn internal(what: &'static str, reason: impl std::fmt::Display) -> Self {
        Self::Internal {
            what,
            reason: reason.to_string(),
        }
    }
}
