//! What a node needs to answer a [`Request`](super::Request), its own and its peers'.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use actors::device::{Answer, Command};
use actors::id::{DeviceKey, ShardId};
use actors::ports::{CallError, ReplyTo};
use actors::shell::LivePolicy;
use tokio::sync::{oneshot, Notify, Semaphore};

use super::delivery_errors::DeliveryErrorLog;
use super::driver_contacts::DriverContacts;
use super::rebuilds::Rebuilds;
use super::scrubbing::Scrubbing;
use crate::active_consumers::ActiveConsumers;
use crate::admin::Admin;
use crate::api::Doors;
use crate::background::Background;
use crate::figures::LastHour;
use crate::freshness::Freshness;
use crate::images::ImageStore;
use crate::quota::Meters;
use crate::raft::group::Group;
use crate::raft::machine::GroupShared;
use crate::router::Router;
use crate::shard::runtime::{ShardHandle, ShardMsg};

/// How long a read of many rows waits for its turn; whoever asks does so again until its own deadline.
const SCAN_PATIENCE: Duration = Duration::from_secs(2);

/// States this node sends at the same time.
pub const SENDING_MAX: usize = 4;

/// Answers as this node.
pub struct Service {
    pub router: Arc<Router>,
    /// Of the catalog; not open yet at the very start, and never in quarantine.
    pub catalog: Arc<OnceLock<Group>>,
    /// How current this node's catalog is.
    pub freshness: Arc<Freshness>,
    pub driver_contacts: DriverContacts,
    pub active_consumers: ActiveConsumers,
    pub rebuilds: Arc<Rebuilds>,
    /// Why this node takes no part in anything, if it does not.
    pub quarantine: Option<String>,
    /// What there is to know of damage that is repaired.
    pub aftermath: Option<String>,
    pub scrubbing: Arc<Scrubbing>,
    /// Somebody wants a flush now.
    pub flush_wanted: Arc<Notify>,
    /// States being sent to replicas that lost theirs.
    pub sending: Arc<Semaphore>,
    pub admin: OnceLock<Admin>,
    pub meters: Arc<Meters>,
    pub images: Arc<ImageStore>,
    /// For reads of many rows, one at a time.
    pub scans: Background,
    pub scan_turn: tokio::sync::Mutex<()>,
    /// For records of feeds that are not in memory any more.
    pub feeds: Background,
    /// Where this node takes clients in, beside those that the catalog tells of.
    pub doors: OnceLock<Doors>,
    pub last_hour: LastHour,
    pub delivery_errors: DeliveryErrorLog,
    /// What devices go by on this node.
    pub policy: LivePolicy,
}

impl Service {
    pub(super) fn admin(&self) -> Result<&Admin, CallError> {
        let unknown = CallError::NotLeader {
            shard: ShardId::CATALOG,
            leader: None,
        };
        self.admin.get().ok_or(unknown)
    }

    pub(super) fn led(&self, shard: ShardId) -> Result<ShardHandle, CallError> {
        self.router
            .handle(shard)
            .ok_or(CallError::NotLeader { shard, leader: None })
    }

    pub(super) fn group(&self, shard: ShardId) -> Result<Group, CallError> {
        if shard == ShardId::CATALOG {
            return self
                .catalog
                .get()
                .cloned()
                .ok_or(CallError::NotLeader { shard, leader: None });
        }
        self.led(shard).map(|handle| handle.group)
    }

    /// All of this node, the catalog's last.
    pub(super) fn groups(&self) -> Vec<Group> {
        let shards = self.router.handles().into_iter().map(|handle| handle.group);
        shards.chain(self.catalog.get().cloned()).collect()
    }

    /// Reads many rows, on a thread of its own: this one may carry the heartbeats of every group.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        rows: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, CallError> {
        let turn = tokio::time::timeout(SCAN_PATIENCE, self.scan_turn.lock()).await;
        let _turn = turn.map_err(|_| CallError::Overloaded {
            what: "reads of many rows".into(),
        })?;
        let scanned = self.scans.call(rows).await;
        read(move || scanned?)
    }

    /// Runs a command of a device, and reads rows of it once it is answered.
    pub(super) async fn then_read<T: Send + 'static>(
        &self,
        key: DeviceKey,
        command: Command,
        rows: impl FnOnce(&GroupShared, &DeviceKey, Answer) -> std::io::Result<T> + Send + 'static,
    ) -> Result<T, CallError> {
        let handle = self.led(self.router.shard_of(&key))?;
        let shared = handle.group.shared.clone();
        let (tx, rx) = oneshot::channel();
        let asked = key.clone();
        let reply = ReplyTo::new(move |result| {
            let told = result.and_then(|reply| read(|| rows(&shared, &asked, reply.answer)));
            let _ = tx.send(told);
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
