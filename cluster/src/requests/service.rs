//! What a node needs to answer a [`Request`](super::Request), its own and its peers'.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actors::device::{Command, CommandResponse};
use actors::id::{DeviceKey, ShardId};
use actors::ports::{CallError, ReplyTo};
use actors::shell::LivePolicy;
use tokio::sync::{oneshot, Notify, Semaphore};

use super::delivery_errors::DeliveryErrorLog;
use super::driver_contacts::DriverContacts;
use super::rebuilds::RebuildRegistry;
use super::scrubbing::ScrubControl;
use crate::active_consumers::ActiveConsumers;
use crate::admin::CatalogAdmin;
use crate::api::ListenerAddresses;
use crate::background::BackgroundWorker;
use crate::freshness::Freshness;
use crate::images::ImageStore;
use crate::metrics_history::MetricsHistory;
use crate::quota::Meters;
use crate::raft::group::RaftGroup;
use crate::raft::machine::GroupShared;
use crate::router::Router;
use crate::shard::runtime::{ShardHandle, ShardMsg};

/// How long a read of many rows waits for its turn; whoever asks does so again until its own deadline.
const SCAN_QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// States this node sends at the same time.
pub const SNAPSHOT_SENDS_MAX: usize = 4;

/// Answers as this node.
pub struct RequestService {
    pub router: Arc<Router>,
    /// Of the catalog; not open yet at the very start, and never in quarantine.
    pub catalog: Arc<OnceLock<RaftGroup>>,
    /// How current this node's catalog is.
    pub freshness: Arc<Freshness>,
    pub driver_contacts: DriverContacts,
    pub active_consumers: ActiveConsumers,
    pub rebuilds: Arc<RebuildRegistry>,
    /// Why this node takes no part in anything, if it does not.
    pub quarantine: Option<String>,
    /// What there is to know of damage that is repaired.
    pub repair_summary: Option<String>,
    pub scrubbing: Arc<ScrubControl>,
    /// Somebody wants a flush now.
    pub flush_requested: Arc<Notify>,
    /// States being sent to replicas that lost theirs.
    pub snapshot_permits: Arc<Semaphore>,
    pub admin: OnceLock<CatalogAdmin>,
    pub meters: Arc<Meters>,
    pub images: Arc<ImageStore>,
    /// For reads of many rows, one at a time.
    pub scans: BackgroundWorker,
    pub scan_lock: tokio::sync::Mutex<()>,
    /// For records of feeds that are not in memory any more.
    pub feeds: BackgroundWorker,
    /// Where this node takes clients in, beside those that the catalog tells of.
    pub listeners: OnceLock<ListenerAddresses>,
    pub metrics_history: MetricsHistory,
    pub delivery_errors: DeliveryErrorLog,
    /// What devices go by on this node.
    pub policy: LivePolicy,
}

impl RequestService {
    pub(super) fn admin(&self) -> Result<&CatalogAdmin, CallError> {
        let not_ready = CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader: None,
        };
        self.admin.get().ok_or(not_ready)
    }

    pub(super) fn shard_handle(&self, shard: ShardId) -> Result<ShardHandle, CallError> {
        self.router
            .handle(shard)
            .ok_or(CallError::NotLeader { shard, leader: None })
    }

    pub(super) fn group(&self, shard: ShardId) -> Result<RaftGroup, CallError> {
        if shard == ShardId::CATALOG {
            return self
                .catalog
                .get()
                .cloned()
                .ok_or(CallError::NotLeader { shard, leader: None });
        }
        self.shard_handle(shard).map(|handle| handle.group)
    }

    /// All of this node, the catalog's last.
    pub(super) fn groups(&self) -> Vec<RaftGroup> {
        let shards = self.router.handles().into_iter().map(|handle| handle.group);
        shards.chain(self.catalog.get().cloned()).collect()
    }

    /// Reads many rows, on a thread of its own: this one may carry the heartbeats of every group.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        rows: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, CallError> {
        let guard = tokio::time::timeout(SCAN_QUEUE_TIMEOUT, self.scan_lock.lock()).await;
        let _guard = guard.map_err(|_| CallError::Overloaded {
            what: "reads of many rows".into(),
        })?;
        let scanned = self.scans.call(rows).await;
        read(move || scanned?)
    }

    /// Runs a command of a device, and reads rows of it once it is answered.
    pub(super) async fn call_then_read<T: Send + 'static>(
        &self,
        key: DeviceKey,
        command: Command,
        rows: impl FnOnce(&GroupShared, &DeviceKey, CommandResponse) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, CallError> {
        let handle = self.shard_handle(self.router.shard_of(&key))?;
        let shared = handle.group.shared.clone();
        let (tx, rx) = oneshot::channel();
        let read_key = key.clone();
        let reply = ReplyTo::new(move |result| {
            let response = result.and_then(|reply| read(|| rows(&shared, &read_key, reply.answer)));
            let _ = tx.send(response);
        });
        handle.send(ShardMsg::Call {
            key,
            command,
            reply,
            queued: None,
        });
        rx.await.unwrap_or(Err(CallError::Unknown))
    }
}

/// Returns once everything acknowledged before is applied here.
pub(crate) async fn barrier(handle: &ShardHandle) -> Result<(), CallError> {
    let (tx, rx) = oneshot::channel();
    handle.send(ShardMsg::Barrier(Box::new(move |result| {
        let _ = tx.send(result);
    })));
    rx.await.unwrap_or(Err(CallError::Unknown))
}

pub(super) fn read<T>(rows: impl FnOnce() -> std::io::Result<T>) -> Result<T, CallError> {
    rows().map_err(|error| {
        // Damaged bytes are never served; the replica's group stops when it meets them itself. One
        // that was given back meanwhile is no trouble.
        if error.kind() != std::io::ErrorKind::NotConnected {
            tracing::error!(%error, "rows cannot be read");
        }
        CallError::Unknown
    })
}
