//! The errors of archive operations.

use actors::ports::CallError;
use node_objectstore::BlobStoreError;

#[derive(Clone, Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("this node has no archive; set archive.url on every node")]
    Disabled,
    #[error("the archive is paused: {0}")]
    Paused(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// Nothing was changed.
    #[error("{0}")]
    Unconfirmed(String),
    /// Another writer committed first. Nothing was changed.
    #[error("the archive was changed concurrently; try again")]
    Conflict,
    /// The outcome of a commit is unknown.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Store(#[from] BlobStoreError),
    #[error("failed to start holdfast-worker: {0}; install it next to the holdfast binary")]
    WorkerMissing(String),
    #[error("holdfast-worker failed: {0}")]
    Worker(String),
}

impl ArchiveError {
    pub(crate) fn shard(shard: actors::id::ShardId) -> impl Fn(CallError) -> Self {
        move |error| {
            Self::Unavailable(format!(
                "shard {} is unavailable: {}",
                shard.0,
                describe_call_error(&error)
            ))
        }
    }
}

/// The router has already tried every replica, so `NotLeader` and `Unknown` mean that no leader answered.
pub fn describe_call_error(error: &CallError) -> String {
    match error {
        CallError::NotLeader { .. } | CallError::Unknown => {
            "no leader answered in time, so the cluster may have lost its quorum; check `holdfast status`".into()
        }
        other => other.to_string(),
    }
}

pub(crate) type Result<T> = std::result::Result<T, ArchiveError>;
