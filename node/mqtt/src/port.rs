//! The gateway's interface to device actors. The cluster implements it; tests use an in-memory implementation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, TelemetryMessage};
use actors::edge::{EdgeQueue, OutboundPolicy as _};
use actors::id::{DeviceId, DeviceKey, GatewayId, NodeId, ShardId, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallResult, ReplyTo};
use cluster::api::{MessagesTaken, TakeMessages};
use cluster::catalog::{AccessControl, Definitions, Tenants};
use cluster::quota::{ConnectionSlot, Meter};
use futures::future::BoxFuture;
use tokio::sync::{oneshot, watch};

/// Called once, from any thread.
pub type FetchCallback = Box<dyn FnOnce(Result<MessagesTaken, CallError>) + Send>;

/// Timeout of a message fetch, after which the connection retries.
const TAKE_DEADLINE: std::time::Duration = std::time::Duration::from_secs(5);
/// Timeout of the registration of a child, and of the search for a gateway device's children.
const CHILDREN_DEADLINE: Duration = Duration::from_secs(10);

/// Routes commands to devices. See [`cluster::Cluster::submit`] for the ordering guarantees.
pub trait DevicePort: Send + Sync + 'static {
    /// One attempt; `reply` is called once, from any thread, possibly before this returns.
    fn submit(&self, device: DeviceKey, command: Command, reply: ReplyTo);
    fn shard_of(&self, device: &DeviceKey) -> ShardId;
    fn leader(&self, shard: ShardId) -> Option<NodeId>;
    /// The Raft term of [`Self::leader`].
    fn leader_term(&self, shard: ShardId) -> Option<u64>;
    /// The longest round-trip time to another node.
    fn round_trip_max(&self) -> Duration {
        Duration::ZERO
    }
    /// The nodes that lead at least one shard.
    fn leading_nodes(&self) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
    /// Changes whenever the leader of any shard is known to have changed.
    fn leadership_changes(&self) -> watch::Receiver<u64>;
    /// This run of this node, as sessions record it.
    fn gateway(&self) -> GatewayId;
    /// The cluster's feature level.
    fn level(&self) -> Level;
    fn draining(&self) -> bool;
    /// Whether the node is draining and leads no shard any more.
    fn drained(&self) -> bool;
    /// Whether this node's catalog lease is valid. Without it no token, policy or enrollment group is honoured.
    fn caught_up(&self) -> bool {
        true
    }
    /// Whether the catalog is current enough for devices; it also is while the catalog has no leader.
    fn serves_devices(&self) -> bool {
        self.caught_up()
    }
    /// Whether this node has heard from the catalog leader recently.
    fn is_catalog_reachable(&self) -> bool {
        true
    }
    /// The tenants, as far as this node knows.
    fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        watch::channel(Arc::default()).1
    }
    /// The shared access policies, as far as this node knows.
    fn access(&self) -> watch::Receiver<Arc<AccessControl>> {
        watch::channel(Arc::default()).1
    }
    /// The definitions of all tenants, including their profiles, as far as this node knows.
    fn definitions(&self) -> watch::Receiver<Arc<Definitions>> {
        watch::channel(Arc::default()).1
    }
    /// The id of the gateway's child with this name, which is registered if necessary. No other device is changed.
    fn resolve_child<'a>(
        &'a self,
        gateway: &'a DeviceKey,
        name: &'a DeviceId,
        by: AuditOrigin,
    ) -> BoxFuture<'a, Result<DeviceId, CallError>>;
    /// The devices whose gateway this is.
    fn children_of<'a>(&'a self, gateway: &'a DeviceKey) -> BoxFuture<'a, Result<Vec<DeviceId>, CallError>>;
    /// Meters the tenant's usage of this node and enforces its rate limit.
    fn meter(&self, _tenant: TenantId) -> Arc<Meter> {
        Arc::new(Meter::new(std::time::Instant::now()))
    }
    /// A slot for one more connection of the tenant; `None` if its quota is exhausted.
    fn connection_slot(&self, tenant: TenantId) -> BoxFuture<'_, Option<ConnectionSlot>> {
        Box::pin(std::future::ready(Some(self.meter(tenant).acquire())))
    }
    /// Device connections of each tenant on this node.
    fn local_connections(&self) -> Vec<(TenantId, u64)> {
        Vec::new()
    }
    /// Whether the tenant's quota allows another device.
    fn has_device_quota(&self, _tenant: TenantId) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(true))
    }
    /// The reason why new telemetry is not admitted, if any: disk or memory is nearly full.
    fn refuses_telemetry(&self) -> Option<&'static str> {
        None
    }
    /// Whether this node is an edge that lacks the room for some kind of message.
    fn is_edge_short_of_room(&self) -> bool {
        false
    }
    /// The queue of the edge's buffer that a message belongs to; `None` if it is not uploaded.
    fn edge_queue(&self, _device: &DeviceId, _message: &TelemetryMessage) -> Option<EdgeQueue> {
        None
    }
    fn edge_has_room(&self, _device: &DeviceId, _queue: Option<EdgeQueue>) -> bool {
        true
    }
    /// Counts a QoS 0 publish that did not fit into the edge's buffer.
    fn count_edge_drop(&self) {}
    /// The cluster, while any of its tenants has an `ingest` SLO.
    fn ingest_slos(&self) -> Option<&cluster::Cluster> {
        None
    }
    /// Fetches messages from the device's queue for a connection. Must be called on an arbiter.
    fn take_messages(&self, device: DeviceKey, take: TakeMessages, reply: FetchCallback);
}

impl DevicePort for cluster::Cluster {
    fn submit(&self, device: DeviceKey, command: Command, reply: ReplyTo) {
        cluster::Cluster::submit(self, device, command, reply);
    }
    fn shard_of(&self, device: &DeviceKey) -> ShardId {
        cluster::Cluster::shard_of(self, device)
    }
    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        cluster::Cluster::leader(self, shard)
    }
    fn leader_term(&self, shard: ShardId) -> Option<u64> {
        cluster::Cluster::leader_term(self, shard)
    }
    fn round_trip_max(&self) -> Duration {
        cluster::Cluster::round_trip_max(self)
    }
    fn leading_nodes(&self) -> BTreeSet<NodeId> {
        self.shard_map()
            .shards()
            .filter_map(|shard| self.leader(shard))
            .collect()
    }
    fn leadership_changes(&self) -> watch::Receiver<u64> {
        cluster::Cluster::leadership_changes(self)
    }
    fn gateway(&self) -> GatewayId {
        cluster::Cluster::gateway(self)
    }
    fn level(&self) -> Level {
        cluster::Cluster::level(self)
    }
    fn draining(&self) -> bool {
        cluster::Cluster::draining(self)
    }
    fn drained(&self) -> bool {
        cluster::Cluster::drained(self)
    }
    fn caught_up(&self) -> bool {
        cluster::Cluster::caught_up(self)
    }
    fn serves_devices(&self) -> bool {
        self.freshness().serves_devices()
    }
    fn is_catalog_reachable(&self) -> bool {
        cluster::Cluster::is_connected_to_catalog(self)
    }
    fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        cluster::Cluster::tenants(self)
    }
    fn access(&self) -> watch::Receiver<Arc<AccessControl>> {
        cluster::Cluster::access(self)
    }
    fn definitions(&self) -> watch::Receiver<Arc<Definitions>> {
        cluster::Cluster::definitions(self)
    }
    fn resolve_child<'a>(
        &'a self,
        gateway: &'a DeviceKey,
        name: &'a DeviceId,
        by: AuditOrigin,
    ) -> BoxFuture<'a, Result<DeviceId, CallError>> {
        Box::pin(cluster::Cluster::resolve_child(
            self,
            gateway,
            name,
            by,
            CHILDREN_DEADLINE,
        ))
    }
    fn children_of<'a>(&'a self, gateway: &'a DeviceKey) -> BoxFuture<'a, Result<Vec<DeviceId>, CallError>> {
        Box::pin(async move {
            let parents = BTreeSet::from([gateway.device.clone()]);
            let end = tokio::time::Instant::now() + CHILDREN_DEADLINE;
            let links = self.descendants(gateway.tenant, parents, None, end).await?.links;
            let direct = links.into_iter().filter(|link| link.parent == gateway.device);
            Ok(direct.map(|link| link.device).filter(DeviceId::is_device).collect())
        })
    }
    fn meter(&self, tenant: TenantId) -> Arc<Meter> {
        self.quotas().meter(tenant)
    }
    fn connection_slot(&self, tenant: TenantId) -> BoxFuture<'_, Option<ConnectionSlot>> {
        let quotas = self.quotas();
        Box::pin(async move { quotas.connection_slot(tenant).await })
    }
    fn local_connections(&self) -> Vec<(TenantId, u64)> {
        self.quotas().local_connections()
    }
    fn has_device_quota(&self, tenant: TenantId) -> BoxFuture<'_, bool> {
        let quotas = self.quotas();
        Box::pin(async move { quotas.admit_device(tenant).await })
    }
    fn refuses_telemetry(&self) -> Option<&'static str> {
        cluster::Cluster::telemetry_rejection_reason(self)
    }
    fn ingest_slos(&self) -> Option<&cluster::Cluster> {
        self.has_ingest_slo().then_some(self)
    }
    fn is_edge_short_of_room(&self) -> bool {
        !cluster::Cluster::edge_has_room(self, None, &EdgeQueue::ALL.map(Some))
    }
    fn edge_queue(&self, device: &DeviceId, message: &TelemetryMessage) -> Option<EdgeQueue> {
        self.edge_admission()?.queue_of(device, message)
    }
    fn edge_has_room(&self, device: &DeviceId, queue: Option<EdgeQueue>) -> bool {
        cluster::Cluster::edge_has_room(self, Some(device), &[queue])
    }
    fn count_edge_drop(&self) {
        if let Some(admission) = self.edge_admission() {
            admission.note_drop();
        }
    }
    fn take_messages(&self, device: DeviceKey, take: TakeMessages, reply: FetchCallback) {
        let cluster = self.clone();
        actix_rt::spawn(async move {
            reply(cluster.take_messages(&device, take, TAKE_DEADLINE).await);
        });
    }
}

/// One attempt, as a future.
pub(super) async fn call_device(devices: &dyn DevicePort, device: &DeviceKey, command: Command) -> CallResult {
    let (sender, receiver) = oneshot::channel();
    let reply = ReplyTo::new(move |result| {
        // The caller may have timed out, and has counted that.
        let _ = sender.send(result);
    });
    devices.submit(device.clone(), command, reply);
    receiver.await.unwrap_or(Err(CallError::Unknown))
}
