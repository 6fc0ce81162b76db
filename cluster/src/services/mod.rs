//! Services built on the replicated state. Each service has one folder for its `Cluster` methods and its
//! background tasks (`docs/internals/adr/0083`).

pub mod aging;
mod archive;
pub mod backup;
mod encryption;
mod erasure;
pub(crate) mod feed;
pub(crate) mod images;
pub mod jobs;
pub mod restore;
mod rules;
mod store_marker;
mod supervisor;
mod test_runs;

use crate::handle::Cluster;

/// Starts the services that act through the [`Cluster`] handle, on the first arbiter. Call it once, after the node's
/// root key has been checked, and not on a quarantined node. [`Cluster::start`] starts the feed and image services.
pub fn start(cluster: &Cluster) {
    cluster.start_service("the restore monitor", restore::run);
    jobs::start(cluster);
    rules::start(cluster);
    cluster.start_service("the erasure purger", erasure::run);
    cluster.start_service("the data key rotation", encryption::run);
}
