//! Runs one node: its part of the cluster, the gateways in front, and an orderly end.
//!
//! Start goes from the inside out (directory, cluster, MQTT, HTTP) so that nobody is let in before
//! he can be served; the stop goes the other way round. Knows no exit codes: `cli` maps
//! [`ServeError`] to them.

mod amqp;
mod backup;
mod bootstrap;
mod consumer_lag;
mod files;
mod first_token;
mod health_monitor;
mod history_sampler;
mod join;
mod kafka;
mod keys;
mod listeners;
mod machine;
mod misplaced_data;
mod notify;
mod reload;
mod restart;
mod restore_drill;
mod root_key;
mod routes;
mod run;
mod time_zones;
mod tls;

use std::net::SocketAddr;
use std::path::PathBuf;

use cluster::api::ClusterStartError;
use cluster::fatal::FatalError;

pub use machine::OPEN_FILES_MAX;
pub use run::{run, LifecycleHooks};

/// Exit code of a node that a second signal ended before its stop was done.
pub const EXIT_FORCED: i32 = 70;

/// Why a node did not start, or ended by itself.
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
    /// A part failed that a node cannot go on without (a failed fsync, a replica that has stopped).
    #[error("{0}")]
    Fatal(FatalError),
    /// The configuration does not fit the cluster, as it turns out.
    #[error("{0}")]
    ConfigMismatch(String),
    /// Damage was met and written down; the process restarts, and the start repairs what it can.
    #[error("{0}")]
    RestartRequired(String),
    /// The process may not open enough files to begin with.
    #[error("{0}")]
    TooFewFiles(String),
    /// A founder without data that has begun its cluster before.
    #[error("{} is empty, and this node has begun its cluster before: {} is gone", dir.display(), file.display())]
    AlreadyBootstrapped { dir: PathBuf, file: PathBuf },
    /// A founder that may begin its cluster, and could do so again whenever its data is not there.
    #[error("{} lets this node begin its cluster once, and it cannot remove the file afterwards: {source}", file.display())]
    BootstrapFileNotRemovable { file: PathBuf, source: std::io::Error },
    /// A founder would start empty although its data is on this machine.
    #[error("the data directory {} is empty, but {} holds this node's data", dir.display(), found.display())]
    MisplacedData { dir: PathBuf, found: PathBuf },
    /// The certificate for peers is not valid for this node's id. A restart does not fix that.
    #[error("{0}")]
    PeerCertificate(String),
    /// No cluster let this node in.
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
