//! What a keeper backs up: the groups that its node leads. Tests bring their own.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::level::Level;
use actors::time::{Steps, Timestamp};
use cluster::backup::{Base, BaseHead, Logged, Position, Row, Source};
use cluster::catalog::{ErasedDevice, ErasureChange};
use cluster::Cluster;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::layout::History;

const CATALOG_TIMEOUT: Duration = Duration::from_secs(5);

/// As [`Source`], of which the first implementation is made.
pub trait Groups: Send + Sync + 'static {
    fn node(&self) -> NodeId;
    /// Names this run of the node.
    fn boot(&self) -> u64;
    fn now(&self) -> Timestamp;
    /// The recorded corrections of that clock.
    fn clock_steps(&self) -> Steps {
        Steps::default()
    }
    /// `None` until the cluster knows itself.
    fn history(&self) -> Option<History>;
    /// Every node that ever had an id.
    fn nodes(&self) -> Vec<NodeId>;
    fn shard_count(&self) -> u16;
    fn led(&self) -> BTreeSet<ShardId>;
    /// Everything that was acknowledged before this was asked lies at or before it. `None`: another node leads.
    fn reached(&self, shard: ShardId) -> BoxFuture<'_, Option<Position>>;
    /// # Errors
    /// As [`Source::entries`].
    fn entries(&self, shard: ShardId, after: u64, bytes_max: usize) -> io::Result<Vec<Logged>>;
    /// # Errors
    /// As [`Source::base`].
    fn base(&self, shard: ShardId) -> io::Result<Box<dyn Moment>>;
    /// Whether the disk has room for what cannot be sent.
    fn has_room(&self) -> bool;
    /// The check value of the root key that wraps new keys, if there is one and it is known.
    fn root_key(&self) -> Option<String> {
        None
    }
    /// The erasures that the catalog lists. `None`: it keeps no list. Blocks.
    ///
    /// # Errors
    /// As [`Source::erasures`].
    fn erasures(&self) -> io::Result<Option<Vec<ErasedDevice>>> {
        Ok(None)
    }
    /// Changes that list, if the catalog keeps one.
    fn change_erasures(&self, _change: ErasureChange) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// The rows of a shard as they were at one moment; as [`Base`].
pub trait Moment: Send {
    fn head(&self) -> &BaseHead;
    /// # Errors
    /// As [`Base::rows`].
    fn rows(&mut self, bytes_max: usize) -> io::Result<Vec<Row>>;
    /// # Errors
    /// As [`Base::digest`].
    fn digest(&self) -> io::Result<String>;
}

impl Moment for Base {
    fn head(&self) -> &BaseHead {
        &self.head
    }

    fn rows(&mut self, bytes_max: usize) -> io::Result<Vec<Row>> {
        Base::rows(self, bytes_max)
    }

    fn digest(&self) -> io::Result<String> {
        Base::digest(self)
    }
}

/// The groups of a running node.
pub struct Live {
    cluster: Cluster,
    source: Source,
    cluster_id: String,
}

impl Live {
    pub fn new(cluster: Cluster, cluster_id: String) -> Self {
        Self {
            source: cluster.backup_source(),
            cluster,
            cluster_id,
        }
    }
}

impl Groups for Live {
    fn node(&self) -> NodeId {
        self.cluster.gateway().node
    }

    fn boot(&self) -> u64 {
        self.cluster.gateway().boot
    }

    fn now(&self) -> Timestamp {
        self.cluster.clock().now()
    }

    fn clock_steps(&self) -> Steps {
        self.cluster.clock().steps()
    }

    fn history(&self) -> Option<History> {
        // Before it has caught up, it may not know the first node yet, and take another's name.
        let knows = self.cluster.freshness().serves_devices() && self.cluster.quarantine().is_none();
        let catalog = knows.then(|| self.cluster.catalog())?;
        History::of(&self.cluster_id, &catalog)
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.cluster.catalog().nodes.keys().copied().collect()
    }

    fn shard_count(&self) -> u16 {
        self.source.shards()
    }

    fn led(&self) -> BTreeSet<ShardId> {
        self.source.led().into_iter().collect()
    }

    fn reached(&self, shard: ShardId) -> BoxFuture<'_, Option<Position>> {
        Box::pin(self.source.reached(shard))
    }

    fn entries(&self, shard: ShardId, after: u64, bytes_max: usize) -> io::Result<Vec<Logged>> {
        self.source.entries(shard, after, bytes_max)
    }

    fn base(&self, shard: ShardId) -> io::Result<Box<dyn Moment>> {
        Ok(Box::new(self.source.base(shard)?))
    }

    fn has_room(&self) -> bool {
        self.cluster.refuses_telemetry() != Some("disk_nearly_full")
    }

    fn root_key(&self) -> Option<String> {
        let root = *self.cluster.root().borrow();
        root.map(|root| root.to_string())
    }

    fn erasures(&self) -> io::Result<Option<Vec<ErasedDevice>>> {
        let is_listed = self.cluster.level() >= Level::ERASURES;
        is_listed.then(|| self.source.erasures()).transpose()
    }

    fn change_erasures(&self, change: ErasureChange) -> BoxFuture<'_, io::Result<()>> {
        let cluster = self.cluster.clone();
        let (sender, receiver) = oneshot::channel();
        // Requests to the leader need an arbiter, and the backup's thread is none.
        let request = async move {
            let mut outcome = Ok(());
            if cluster.level() >= Level::ERASURES {
                outcome = match cluster.admin(None, change.into(), CATALOG_TIMEOUT).await {
                    Ok(answer) => answer.map(drop).map_err(|denied| io::Error::other(denied.reason)),
                    Err(error) => Err(io::Error::other(error.to_string())),
                };
            }
            // The caller may have timed out.
            let _ = sender.send(outcome);
        };
        if let Some(arbiter) = self.cluster.arbiters().first() {
            arbiter.spawn(request);
        }
        Box::pin(async move { receiver.await.map_err(io::Error::other)? })
    }
}
