//! Routes commands from any node to the leader of the device's shard, and returns the responses.
//!
//! Tracks shard leaders, forwards commands for shards led by other nodes, and maps every result to an outcome, a
//! retryable rejection, or *unknown*.

mod deferred;
mod leaders;
pub mod protocol;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Duration;

use actors::device::Command;
use actors::id::{DeviceKey, NodeId, ShardId, ShardMap};
use actors::level::{CurrentLevel, Level};
use actors::ports::{CallError, ReplyTo};
use bytes::Bytes;
use tokio::sync::watch;

use crate::config::BatchingDelay;
use crate::raft::group::{RaftGroup, RaftRole};
use crate::shard::runtime::{ShardHandle, ShardMsg};
use crate::shard::stages;
use crate::transport::{SendError, TrafficClass, Transport};
use deferred::DeferredCalls;
use leaders::LeaderTracker;
use protocol::{ForwardedCall, ShardLeadership, WireFormat, KIND_CALL_DEFERRED};

/// Timeout of a forwarded command. A leadership change ends the wait earlier.
const FORWARD_DEADLINE: Duration = Duration::from_secs(5);

/// How long a former leader may take to respond to calls sent before it lost leadership.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(500);

/// Initial buffer capacity, large enough to encode most forwarded commands without reallocation.
const CALL_BYTES: usize = 512;

/// Forwarded commands that await a response, keyed by shard so that a leadership change can fail those sent to the
/// former leader.
#[derive(Default)]
struct OutstandingCalls {
    calls: BTreeMap<(ShardId, u64), (NodeId, ReplyTo)>,
    next: u64,
}

/// Returns the W3C `traceparent` of the current task, if it has one.
pub type TraceSource = Arc<dyn Fn() -> Option<String> + Send + Sync>;

pub struct Router {
    pub node: NodeId,
    shards: ShardMap,
    handles: RwLock<BTreeMap<ShardId, ShardHandle>>,
    /// Indexed by shard, with the catalog last.
    leaders: Vec<LeaderTracker>,
    changes: watch::Sender<u64>,
    transport: OnceLock<Transport>,
    outstanding: Arc<Mutex<OutstandingCalls>>,
    deferred: DeferredCalls,
    epoch: AtomicU64,
    /// The feature level that all members support.
    pub level: Arc<CurrentLevel>,
    trace: OnceLock<TraceSource>,
}

impl Router {
    pub fn new(node: NodeId, shards: u16) -> Self {
        Self {
            node,
            shards: ShardMap::new(shards),
            handles: RwLock::default(),
            leaders: (0..=shards).map(|_| LeaderTracker::default()).collect(),
            changes: watch::channel(0).0,
            transport: OnceLock::new(),
            outstanding: Arc::default(),
            deferred: DeferredCalls::new(shards, BatchingDelay::default()),
            epoch: AtomicU64::new(0),
            level: Arc::default(),
            trace: OnceLock::new(),
        }
    }

    pub fn connect(&self, transport: Transport) {
        // A node has one transport; a second one indicates a startup bug.
        assert!(self.transport.set(transport).is_ok(), "the transport is set once");
    }

    pub fn set_trace_source(&self, source: TraceSource) {
        let _ = self.trace.set(source);
    }

    /// The `traceparent` of the running task.
    pub fn trace(&self) -> Option<String> {
        self.trace.get().and_then(|source| source())
    }

    pub fn transport(&self) -> Option<&Transport> {
        self.transport.get()
    }

    pub fn add(&self, handle: ShardHandle) {
        let mut handles = self.handles.write().expect("lock is not poisoned");
        handles.insert(handle.group.shard, handle);
    }

    /// Unregisters the local replica of the shard.
    pub fn remove(&self, shard: ShardId) {
        self.handles.write().expect("lock is not poisoned").remove(&shard);
        self.update_leader(shard, LeaderTracker::on_replica_closed);
    }

    pub fn handle(&self, shard: ShardId) -> Option<ShardHandle> {
        self.handles.read().expect("lock is not poisoned").get(&shard).cloned()
    }

    pub fn handles(&self) -> Vec<ShardHandle> {
        self.handles
            .read()
            .expect("lock is not poisoned")
            .values()
            .cloned()
            .collect()
    }

    /// Returns the local replicas of all shards. Cheaper than [`Self::handles`].
    pub fn groups(&self) -> Vec<RaftGroup> {
        let handles = self.handles.read().expect("lock is not poisoned");
        handles.values().map(|handle| handle.group.clone()).collect()
    }

    pub fn shard_map(&self) -> ShardMap {
        self.shards
    }

    pub fn shard_of(&self, key: &DeviceKey) -> ShardId {
        self.shards.shard_of(key)
    }

    pub fn set_epoch(&self, epoch: u64) {
        self.epoch.fetch_max(epoch, Ordering::Relaxed);
    }

    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Relaxed)
    }

    fn tracker(&self, shard: ShardId) -> Option<&LeaderTracker> {
        if shard == ShardId::CATALOG {
            return self.leaders.last();
        }
        self.leaders
            .get(usize::from(shard.0))
            .filter(|_| self.shards.contains(shard))
    }

    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.tracker(shard)?.leader()
    }

    pub fn leader_term(&self, shard: ShardId) -> Option<u64> {
        self.tracker(shard)?.term()
    }

    /// The time since a leader of the shard last announced itself. `None` if none has since this node started.
    pub fn leader_silence(&self, shard: ShardId) -> Option<Duration> {
        self.tracker(shard)?.silence()
    }

    pub fn leadership_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns once every shard is known to have a leader.
    pub async fn wait_for_all_leaders(&self) {
        let mut changes = self.leadership_changes();
        while !self.all_have_leaders() && changes.changed().await.is_ok() {}
    }

    /// Whether every shard is known to have a leader.
    pub fn all_have_leaders(&self) -> bool {
        let shards = &self.leaders[..usize::from(self.shards.count())];
        shards.iter().all(|tracker| tracker.leader().is_some())
    }

    /// The leader of each shard that is known to have one.
    pub fn shard_leaders(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.leaders[..usize::from(self.shards.count())]
            .iter()
            .filter_map(LeaderTracker::leader)
    }

    /// Whether the leader of any shard is known and `reached`.
    pub fn reaches_any(&self, reached: impl Fn(ShardId, NodeId) -> bool) -> bool {
        let mut shards = self.shards.shards();
        shards.any(|shard| self.leader(shard).is_some_and(|leader| reached(shard, leader)))
    }

    /// Records a role change observed by a local replica.
    pub fn role_changed(&self, shard: ShardId, role: &RaftRole) {
        self.update_leader(shard, |tracker| tracker.observed(role.term, role.leader));
    }

    /// Records the shards that a peer reports leading. A local replica with newer information takes precedence.
    pub fn on_peer_leaderships(&self, peer: NodeId, leads: &[ShardLeadership]) {
        for lead in leads {
            self.update_leader(lead.shard, |tracker| tracker.announced(lead.term, peer));
        }
    }

    /// Clears the leaderships reported by a peer whose process has exited.
    pub fn on_peer_exit(&self, peer: NodeId) {
        for shard in self.shards.shards() {
            self.update_leader(shard, |tracker| tracker.on_peer_exit(peer));
        }
    }

    /// Returns the shards that this node leads, and records that they are announced to peers now.
    pub fn local_leaderships(&self) -> Vec<ShardLeadership> {
        let lead = |group: RaftGroup| {
            group.leads().then(|| ShardLeadership {
                shard: group.shard,
                term: group.role().term,
            })
        };
        let leads: Vec<_> = self.groups().into_iter().filter_map(lead).collect();
        let trackers = leads.iter().filter_map(|lead| self.tracker(lead.shard));
        trackers.for_each(LeaderTracker::on_own_announcement);
        leads
    }

    fn update_leader(&self, shard: ShardId, update: impl FnOnce(&LeaderTracker) -> Option<Option<NodeId>>) {
        let Some(changed) = self.tracker(shard).and_then(update) else {
            return;
        };
        self.changes.send_modify(|n| *n += 1);
        if let Some(leader) = changed {
            self.expire_former_leader_calls(shard, leader);
        }
    }

    /// Fails calls to the former leader after a grace period, so that callers can retry at the new one. The former
    /// leader may be paused for a long time; a healthy one has responded by then. Later calls are not affected, because
    /// leadership may have moved again or moved back.
    fn expire_former_leader_calls(&self, shard: ShardId, leader: NodeId) {
        let outstanding = self.outstanding.clone();
        let last = self.lock().next;
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        let transport = self.transport().cloned();
        runtime.spawn(async move {
            // A leader that was replaced for its silence has had its grace period.
            let is_silent = |peer| {
                transport
                    .as_ref()
                    .is_some_and(|it| it.is_silent_for(peer, FORMER_LEADER_GRACE))
            };
            for reply in take_calls(&outstanding, shard, last, |peer| peer != leader && is_silent(peer)) {
                reply.send(Err(CallError::Unknown));
            }
            tokio::time::sleep(FORMER_LEADER_GRACE).await;
            for reply in take_calls(&outstanding, shard, last, |peer| peer != leader) {
                reply.send(Err(CallError::Unknown));
            }
        });
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, OutstandingCalls> {
        self.outstanding.lock().expect("lock is not poisoned")
    }

    fn dispatch(&self, shard: ShardId, key: DeviceKey, command: Command, reply: ReplyTo) {
        let command = command.at_level(self.level.get());
        match self.leader(shard) {
            Some(leader) if leader != self.node => self.forward(leader, shard, key, command, reply),
            _ => self.submit_local(shard, key, command, reply),
        }
    }

    /// Submits to the local replica, whether or not it is the leader.
    pub fn submit_local(&self, shard: ShardId, key: DeviceKey, command: Command, reply: ReplyTo) {
        let handles = self.handles.read().expect("lock is not poisoned");
        match handles.get(&shard) {
            Some(handle) => handle.send(ShardMsg::Call {
                key,
                command,
                reply,
                queued: stages::sample(),
            }),
            None => reply.send(Err(CallError::NotLeader { shard, leader: None })),
        }
    }

    fn forward(&self, leader: NodeId, shard: ShardId, key: DeviceKey, command: Command, reply: ReplyTo) {
        let Some(transport) = self.transport() else {
            return reply.send(Err(CallError::NotLeader { shard, leader: None }));
        };
        let call = ForwardedCall {
            epoch: self.epoch(),
            trace: self.trace(),
            key,
            command,
        };
        let level = self.level.get();
        let form = WireFormat::at(level);
        let kind = if reply.is_deferrable() && level >= Level::DEFERRED_CALLS {
            KIND_CALL_DEFERRED
        } else {
            form.call_kind()
        };
        let mut body = Vec::with_capacity(CALL_BYTES);
        form.encode_call(&mut body, &call);
        let body = Bytes::from(body);
        let id = {
            let mut outstanding = self.lock();
            outstanding.next += 1;
            let id = (shard, outstanding.next);
            outstanding.calls.insert(id, (leader, reply));
            id
        };
        let outstanding = self.outstanding.clone();
        let done = move |result: Result<Bytes, SendError>| {
            let waiting = outstanding.lock().expect("lock is not poisoned").calls.remove(&id);
            let Some((_, reply)) = waiting else { return };
            reply.send(match result {
                Ok(bytes) => form.decode_call_result(&bytes).unwrap_or(Err(CallError::Unknown)),
                Err(SendError::NotSent(_)) => Err(CallError::NotLeader { shard, leader: None }),
                Err(SendError::NoResponse(_)) => Err(CallError::Unknown),
            });
        };
        transport.request_with(
            leader,
            TrafficClass::Device,
            kind,
            body,
            FORWARD_DEADLINE,
            Box::new(done),
        );
    }
}

/// Removes and returns the calls up to ID `last` that were sent to a matching node.
fn take_calls(
    outstanding: &Mutex<OutstandingCalls>,
    shard: ShardId,
    last: u64,
    was_sent_to: impl Fn(NodeId) -> bool,
) -> Vec<ReplyTo> {
    let mut outstanding = outstanding.lock().expect("lock is not poisoned");
    let ids: Vec<_> = outstanding
        .calls
        .range((shard, 0)..=(shard, last))
        .filter(|(_, (peer, _))| was_sent_to(*peer))
        .map(|(id, _)| *id)
        .collect();
    ids.into_iter()
        .filter_map(|id| outstanding.calls.remove(&id))
        .map(|(_, reply)| reply)
        .collect()
}

#[cfg(test)]
mod tests;
