//! Traits through which device actors reach the log and the state store. `cluster` implements them with Raft and
//! RocksDB; tests use in-memory versions.

use std::fmt;
use std::io;

use serde::{Deserialize, Serialize};

use crate::device::{CloudToDeviceMessage, CommandResponse, DeviceState, Duplicate, Event, Qos, Refusal, TakenMessage};
use crate::id::{DeviceKey, GatewayId, NodeId, ShardId};
use crate::time::Timestamp;
use crate::wire::receipt::Receipt;

/// Makes device events durable. There is one per shard that this node leads, on the shard's arbiter (`!Send`).
pub trait EventJournal {
    /// Queues the next item of a device and returns immediately. Items of one shard are committed and answered in
    /// submission order. An item without events is answered after all earlier items, and after this node has confirmed
    /// that it is still the leader (read index).
    fn submit(&self, item: Submission) -> Ticket;

    /// All items up to and including this ticket have been answered.
    fn settled(&self) -> Ticket;
}

/// Sequence number of a submission within its shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// A decided command that is waiting to be committed.
pub struct Submission {
    pub key: DeviceKey,
    /// The device's version before `events`. If it does not match on apply, the item is skipped and counted.
    pub prev_version: u64,
    /// Time of the leader's decision; replicated with the events.
    pub at: Timestamp,
    pub events: Vec<Event>,
    /// The result for the caller if the item commits. A rejection may be based on uncommitted state, so it also waits
    /// for the commit.
    pub outcome: Result<CommandResponse, Refusal>,
    pub reply: ReplyTo,
    /// Sent after the commit; dropped if the item does not commit.
    pub downlinks: Vec<Downlink>,
    /// Compared with the stored messages after the commit.
    pub duplicates: Vec<Duplicate>,
}

/// Loads the state of a device when its actor is activated.
pub trait DeviceStateSource {
    /// Returns the committed state, or the default state for an unknown device.
    ///
    /// # Errors
    /// Fails on a disk error or corrupt data; the shard host then stops.
    fn load(&self, key: &DeviceKey) -> io::Result<DeviceState>;

    /// The committed counters of the tenant's purged devices; `None` if there are none.
    fn version_floor(&self, _tenant: crate::id::TenantId) -> Option<crate::device::VersionFloor> {
        None
    }
}

/// A notification to the gateway that holds a device's connection. Not persisted.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Downlink {
    pub gateway: GatewayId,
    pub key: DeviceKey,
    pub generation: u64,
    pub body: DownlinkBody,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DownlinkBody {
    /// A newer connection took the session over.
    TakenOver,
    /// The device was disabled or deleted.
    NotAuthorised,
    /// To be published to `devices/{id}/twin/desired` at `qos`: the desired patch as JSON text,
    /// with `"$version"`.
    DesiredChanged { json: String, qos: Qos, version: u64 },
    /// A cloud-to-device message for this connection to deliver, provided that it has the preceding messages of the
    /// queue.
    Message(Box<MessagePushed>),
    /// The queue may contain messages for this connection to fetch. Also sent to a gateway that was presumed lost, to
    /// make it report back.
    MessagesWaiting,
    /// To all nodes: the edge in `key` must fetch this device again. Requires [`crate::level::Level::EDGES`].
    EdgeDeviceChanged(crate::id::DeviceId),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MessagePushed {
    /// Number of the message before it in the queue; 0 if it is the first.
    pub previous: u64,
    pub taken: TakenMessage,
    pub message: CloudToDeviceMessage,
}

/// A successful response. Everything in it is committed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CallReply {
    pub answer: CommandResponse,
    /// The log position of a write; `None` for other commands.
    pub receipt: Option<Receipt>,
}

/// The reason why a call failed. Only an `Unknown` call may have been committed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CallError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Nothing was committed. Retry at `leader` if it is set, otherwise retry shortly.
    #[error("this node is not the leader of shard {shard}")]
    NotLeader { shard: ShardId, leader: Option<NodeId> },
    /// Nothing was committed. Retry later.
    #[error("overloaded: a limit was reached ({what})")]
    Overloaded { what: String },
    /// The command may have been committed. Read the state back, or resend with the same id.
    #[error("the outcome is unknown")]
    Unknown,
}

impl CallError {
    /// This node does not lead the shard, and does not know which node does.
    pub fn no_leader(shard: ShardId) -> Self {
        Self::NotLeader { shard, leader: None }
    }
}

pub type CallResult = Result<CallReply, CallError>;

/// A callback that is invoked exactly once. If dropped without a result (panic, shutdown), it reports `Unknown`.
pub struct ReplyTo {
    callback: Option<Box<dyn FnOnce(CallResult) + Send>>,
    is_deferrable: bool,
}

impl ReplyTo {
    pub fn new(callback: impl FnOnce(CallResult) + Send + 'static) -> Self {
        Self {
            callback: Some(Box::new(callback)),
            is_deferrable: false,
        }
    }

    /// Discards the result, for commands that have no caller.
    pub fn discard() -> Self {
        Self {
            callback: None,
            is_deferrable: false,
        }
    }

    /// Sets whether the caller accepts the batching delay, so that its command shares a commit with later ones.
    #[must_use]
    pub fn deferrable(mut self, is_deferrable: bool) -> Self {
        self.is_deferrable = is_deferrable;
        self
    }

    pub fn is_deferrable(&self) -> bool {
        self.is_deferrable
    }

    /// Passes the result through `convert` first.
    #[must_use]
    pub fn map(self, convert: impl FnOnce(CallResult) -> CallResult + Send + 'static) -> Self {
        let is_deferrable = self.is_deferrable;
        Self::new(move |result| self.send(convert(result))).deferrable(is_deferrable)
    }

    pub fn send(mut self, result: CallResult) {
        if let Some(callback) = self.callback.take() {
            callback(result);
        }
    }
}

impl Drop for ReplyTo {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(CallError::Unknown));
        }
    }
}

impl fmt::Debug for ReplyTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReplyTo")
    }
}
