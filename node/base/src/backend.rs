//! The cluster interface used by the HTTP API and provisioning. It is a trait so that tests can substitute a mock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, KeyProtection};
use actors::id::{DeviceKey, NodeId, ShardId, ShardMap, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallReply, CallResult};
use actors::rules::RuleSet;
use actors::wire::receipt::Receipt;
use cluster::active_consumers::ActiveConsumers;
use cluster::admin::{AdminRejection, AnyAdminRequest, AnyAdminResponse};
use cluster::api::{
    AlarmPage, AlarmQuery, ClusterStatus, CountQuery, DeviceCount, DeviceQuery, FeedCursor, FeedGroup, FeedGroupKey,
    FeedPage, FeedPartition, FeedQuery, FeedbackPage, FoundPage, JobExecutionPage, JobExecutionQuery,
    ListenerAddresses, MessagePage, MessageQuery, MethodResult, ReceiptState, ReplicaStateDigest, SessionCommit,
    TelemetryPage, TelemetryQuery,
};
use cluster::audit::{
    AuditChainHead, AuditEvent, AuditReadRequest, AuditReadResponse, AuditSearch, AuditSearchResult, ChainId,
};
use cluster::catalog::jobs::{JobKey, JobTallies, JobTotals};
use cluster::catalog::{AccessControl, Catalog, Definitions, JobRegistry, Tenants};
use cluster::faults::Faults;
use cluster::fitness::NodeHealthIssue;
use cluster::metrics_history::NodeHistory;
use cluster::quota::{ConnectionSlot, Meter, TenantUsage};
use cluster::requests::protocol::{AnyRequest, RequestRejection, RpcResult};
use cluster::Cluster;
use futures::future::{BoxFuture, LocalBoxFuture};
use tokio::sync::watch;

use crate::keys;

/// Cluster operations. See the [`Cluster`] methods of the same names for their results.
pub trait Backend: Send + Sync + 'static {
    fn shard_of(&self, device: &DeviceKey) -> ShardId;
    fn call<'a>(
        &'a self,
        device: &'a DeviceKey,
        command: Command,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, CallResult>;
    fn telemetry<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: TelemetryQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<TelemetryPage, CallError>>;
    fn messages<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: MessageQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<MessagePage, CallError>>;
    /// `page` is `(after_seq, limit)`.
    fn feedback<'a>(
        &'a self,
        device: &'a DeviceKey,
        page: (u64, u32),
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<FeedbackPage, CallError>>;
    fn find_devices(
        &self,
        query: DeviceQuery,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<FoundPage, CallError>>;
    fn count_devices(
        &self,
        query: CountQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<DeviceCount, CallError>>;
    fn receipt(&self, receipt: Receipt, deadline: Duration) -> LocalBoxFuture<'_, Result<ReceiptState, CallError>>;
    /// `call` is `(name, payload)`.
    fn invoke<'a>(
        &'a self,
        by: Option<AuditOrigin>,
        device: &'a DeviceKey,
        call: (&'a str, String),
        timeout: Duration,
    ) -> LocalBoxFuture<'a, MethodResult>;
    fn status(&self) -> LocalBoxFuture<'_, ClusterStatus>;
    fn digest(
        &self,
        shard: ShardId,
        index: Option<u64>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<ReplicaStateDigest>, CallError>>;
    /// `mark` is `(node, draining)`.
    fn set_draining(
        &self,
        by: Option<AuditOrigin>,
        mark: (NodeId, bool),
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<(), CallError>>;
    /// The active feature level.
    fn level(&self) -> Level;
    fn raise_level(&self, by: AuditOrigin, deadline: Duration) -> LocalBoxFuture<'_, Result<Level, CallError>>;
    /// Sends a request to one node. Requests that contain keys must use `admin` instead.
    fn ask(&self, node: NodeId, ask: AnyRequest, deadline: Duration) -> LocalBoxFuture<'_, RpcResult>;
    fn admin(
        &self,
        by: Option<AuditOrigin>,
        ask: AnyAdminRequest,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<AnyAdminResponse, AdminRejection>, CallError>>;
    /// The ID of this node.
    fn node(&self) -> NodeId;
    /// How keys are protected at rest. `call` and `admin` accept and return plaintext keys.
    fn key_protection(&self) -> KeyProtection;
    fn audit(
        &self,
        ask: AuditReadRequest,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditReadResponse, CallError>>;
    fn audit_heads(
        &self,
        tenants: Vec<TenantId>,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(ChainId, AuditChainHead)>, CallError>>;
    fn audit_search(
        &self,
        search: AuditSearch,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditSearchResult, CallError>>;
    /// This node's view of the catalog. Keys are in their stored form.
    fn catalog(&self) -> Arc<Catalog>;
    /// Watches the tokens in this node's applied catalog state.
    fn access(&self) -> watch::Receiver<Arc<AccessControl>>;
    /// Watches the tenants in this node's applied catalog state.
    fn tenants(&self) -> watch::Receiver<Arc<Tenants>>;
    /// This node's view of jobs and configurations.
    fn jobs(&self) -> Arc<JobRegistry> {
        Arc::default()
    }
    /// This node's view of user-created definitions.
    fn definitions(&self) -> Arc<Definitions> {
        Arc::default()
    }
    /// The rules of all tenants that this node currently evaluates.
    fn rules(&self) -> Arc<RuleSet> {
        Arc::default()
    }
    fn alarms(&self, _query: AlarmQuery, _deadline: Duration) -> LocalBoxFuture<'_, Result<AlarmPage, CallError>> {
        Box::pin(std::future::ready(Ok(AlarmPage::default())))
    }
    /// Execution counts per job. Each job is paired with the position below which its executions may start.
    fn job_counts(
        &self,
        jobs: Vec<(JobKey, u64)>,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<JobTotals>, CallError>> {
        Box::pin(std::future::ready(Ok(vec![JobTotals::default(); jobs.len()])))
    }
    /// The same without the shards that do not answer in time.
    fn partial_tallies(&self, jobs: Vec<(JobKey, u64)>, _deadline: Duration) -> LocalBoxFuture<'_, JobTallies> {
        Box::pin(std::future::ready(JobTallies::new(jobs.len(), 0)))
    }
    fn job_executions(
        &self,
        _query: JobExecutionQuery,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<JobExecutionPage, CallError>> {
        Box::pin(std::future::ready(Ok(JobExecutionPage::default())))
    }
    /// Whether this node is current enough to authenticate consumers and serve feeds.
    fn serves_consumers(&self) -> bool {
        self.caught_up()
    }
    /// Whether feeds are enabled.
    fn has_feeds(&self) -> bool {
        false
    }
    fn feed(&self, query: FeedQuery, _attempt: usize) -> LocalBoxFuture<'_, Result<FeedPage, CallError>> {
        let (shard, leader) = (query.shard, None);
        Box::pin(std::future::ready(Err(CallError::NotLeader { shard, leader })))
    }
    /// The shard that stores a consumer group's offsets.
    fn shard_of_group(&self, _group: &FeedGroupKey) -> ShardId {
        ShardId(0)
    }
    fn set_group_offsets(
        &self,
        _group: FeedGroupKey,
        _cursors: Option<BTreeMap<FeedPartition, FeedCursor>>,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(std::future::ready(Ok(Ok(()))))
    }
    fn feed_group(
        &self,
        _group: FeedGroupKey,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<FeedGroup>, CallError>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    fn feed_groups(
        &self,
        _tenant: TenantId,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(FeedGroupKey, FeedGroup)>, CallError>> {
        Box::pin(std::future::ready(Ok(Vec::new())))
    }
    fn commit_session(
        &self,
        _group: FeedGroupKey,
        _commit: SessionCommit,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(std::future::ready(Ok(Ok(()))))
    }
    fn check_group_inactive(
        &self,
        _group: FeedGroupKey,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(std::future::ready(Ok(Ok(()))))
    }
    fn session_owner(
        &self,
        _group: FeedGroupKey,
        _deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<String>, CallError>> {
        Box::pin(std::future::ready(Ok(None)))
    }
    fn active_consumers(&self) -> ActiveConsumers {
        ActiveConsumers::default()
    }
    fn shard_count(&self) -> u16 {
        1
    }
    fn leader(&self, _shard: ShardId) -> Option<NodeId> {
        None
    }
    /// Metrics history of every node for the last hour. Empty if the backend takes no samples.
    fn history(&self) -> LocalBoxFuture<'_, Vec<NodeHistory>> {
        Box::pin(std::future::ready(Vec::new()))
    }
    /// Nodes that lead at least one device shard.
    fn leaders(&self) -> BTreeSet<NodeId> {
        let shards = ShardMap::new(self.shard_count()).shards();
        shards.filter_map(|shard| self.leader(shard)).collect()
    }
    /// Client listener addresses of every reachable node, by listener name.
    fn listener_addresses(&self) -> LocalBoxFuture<'_, BTreeMap<NodeId, ListenerAddresses>> {
        Box::pin(std::future::ready(BTreeMap::new()))
    }
    /// Tracks the tenant's usage on this node and enforces its rate limit.
    fn meter(&self, _tenant: TenantId) -> Arc<Meter> {
        Arc::new(Meter::new(std::time::Instant::now()))
    }
    /// Counts one connection against the tenant's quota; `None`: the quota is used up.
    fn connection_slot(&self, tenant: TenantId) -> BoxFuture<'_, Option<ConnectionSlot>> {
        Box::pin(std::future::ready(Some(self.meter(tenant).acquire())))
    }
    /// Usage per tenant across all nodes.
    fn tenant_usage(&self) -> LocalBoxFuture<'_, BTreeMap<TenantId, TenantUsage>> {
        Box::pin(std::future::ready(BTreeMap::new()))
    }
    /// Whether this node is marked as draining.
    fn draining(&self) -> bool;
    /// The reason for this node's quarantine, if any.
    fn quarantine(&self) -> Option<String> {
        None
    }
    /// The fault injector; `None` for a mock.
    fn faults(&self) -> Option<Arc<Faults>> {
        None
    }
    /// Reasons why this node should not receive devices. Empty if it is ready.
    fn unready_reasons(&self) -> Vec<NodeHealthIssue>;
    /// Whether this node's catalog lease is valid. Without it no token, policy or enrollment group is honoured.
    fn caught_up(&self) -> bool {
        true
    }
    /// Whether the catalog is current enough for devices; it also is while the catalog has no leader.
    fn serves_devices(&self) -> bool {
        self.caught_up()
    }
    /// Whether the node's wait for the catalog at its start is over, with or without success.
    fn has_started(&self) -> bool {
        self.caught_up()
    }
    /// Whether the lease is being renewed on time. If not, an unknown credential may be a new one.
    fn is_catalog_lease_healthy(&self) -> bool {
        self.caught_up()
    }
    /// Applies every catalog change committed before the call; `false` if that takes longer than `timeout`.
    fn sync_catalog(&self, _timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(self.caught_up()))
    }
}

/// Wraps keys in requests to the cluster and unwraps them in responses. All code that passes or reads keys must use
/// this type, because [`Cluster`] stores keys exactly as it receives them.
#[derive(Clone)]
pub struct KeyWrapping(pub Cluster);

impl Backend for KeyWrapping {
    fn history(&self) -> LocalBoxFuture<'_, Vec<NodeHistory>> {
        Box::pin(self.0.history())
    }

    fn shard_of(&self, device: &DeviceKey) -> ShardId {
        self.0.shard_of(device)
    }

    fn call<'a>(
        &'a self,
        device: &'a DeviceKey,
        command: Command,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, CallResult> {
        Box::pin(async move {
            let protection = self.key_protection();
            let command = keys::wrap_command(protection, device, command).map_err(CallError::Refused)?;
            let reply = self.0.call(device, command, deadline).await?;
            let answer = keys::unwrap_response(protection, device, reply.answer).map_err(CallError::Refused)?;
            Ok(CallReply { answer, ..reply })
        })
    }

    fn key_protection(&self) -> KeyProtection {
        self.0.policy().get().keys
    }

    fn rules(&self) -> Arc<RuleSet> {
        self.0.policy().get().rules
    }

    fn alarms(&self, query: AlarmQuery, deadline: Duration) -> LocalBoxFuture<'_, Result<AlarmPage, CallError>> {
        Box::pin(self.0.alarms(query, deadline))
    }

    fn serves_consumers(&self) -> bool {
        self.0.serves_readers()
    }

    fn has_feeds(&self) -> bool {
        self.0.has_feeds()
    }

    fn feed(&self, query: FeedQuery, attempt: usize) -> LocalBoxFuture<'_, Result<FeedPage, CallError>> {
        Box::pin(self.0.feed(query, attempt))
    }

    fn shard_of_group(&self, group: &FeedGroupKey) -> ShardId {
        self.0.shard_of_group(group)
    }

    fn set_group_offsets(
        &self,
        group: FeedGroupKey,
        cursors: Option<BTreeMap<FeedPartition, FeedCursor>>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(self.0.commit_offsets(group, cursors, deadline))
    }

    fn feed_group(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<FeedGroup>, CallError>> {
        Box::pin(self.0.feed_group(group, deadline))
    }

    fn feed_groups(
        &self,
        tenant: TenantId,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(FeedGroupKey, FeedGroup)>, CallError>> {
        Box::pin(self.0.feed_groups(tenant, deadline))
    }

    fn commit_session(
        &self,
        group: FeedGroupKey,
        commit: SessionCommit,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(self.0.commit_session(group, commit, deadline))
    }

    fn check_group_inactive(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        Box::pin(self.0.check_group_inactive(group, deadline))
    }

    fn session_owner(
        &self,
        group: FeedGroupKey,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Option<String>, CallError>> {
        Box::pin(self.0.session_owner(group, deadline))
    }

    fn active_consumers(&self) -> ActiveConsumers {
        self.0.active_consumers()
    }

    fn shard_count(&self) -> u16 {
        self.0.shard_count()
    }

    fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.0.leader(shard)
    }

    fn listener_addresses(&self) -> LocalBoxFuture<'_, BTreeMap<NodeId, ListenerAddresses>> {
        Box::pin(self.0.listener_addresses())
    }

    fn telemetry<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: TelemetryQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<TelemetryPage, CallError>> {
        Box::pin(self.0.telemetry(device, query, deadline))
    }

    fn messages<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: MessageQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<MessagePage, CallError>> {
        Box::pin(self.0.messages(device, query, deadline))
    }

    fn feedback<'a>(
        &'a self,
        device: &'a DeviceKey,
        page: (u64, u32),
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<FeedbackPage, CallError>> {
        Box::pin(self.0.feedback(device, page, deadline))
    }

    fn find_devices(
        &self,
        query: DeviceQuery,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<FoundPage, CallError>> {
        Box::pin(self.0.find_devices(query, with_twins, deadline))
    }

    fn count_devices(
        &self,
        query: CountQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<DeviceCount, CallError>> {
        Box::pin(self.0.count_devices(query, deadline))
    }

    fn receipt(&self, receipt: Receipt, deadline: Duration) -> LocalBoxFuture<'_, Result<ReceiptState, CallError>> {
        Box::pin(self.0.receipt(receipt, deadline))
    }

    fn invoke<'a>(
        &'a self,
        by: Option<AuditOrigin>,
        device: &'a DeviceKey,
        call: (&'a str, String),
        timeout: Duration,
    ) -> LocalBoxFuture<'a, MethodResult> {
        Box::pin(self.0.invoke(by, device, call, timeout))
    }

    fn status(&self) -> LocalBoxFuture<'_, ClusterStatus> {
        Box::pin(self.0.status())
    }

    fn digest(
        &self,
        shard: ShardId,
        index: Option<u64>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<ReplicaStateDigest>, CallError>> {
        Box::pin(self.0.digest(shard, index, deadline))
    }

    fn set_draining(
        &self,
        by: Option<AuditOrigin>,
        mark: (NodeId, bool),
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<(), CallError>> {
        Box::pin(self.0.set_draining(by, mark, deadline))
    }

    fn level(&self) -> Level {
        self.0.level()
    }

    fn raise_level(&self, by: AuditOrigin, deadline: Duration) -> LocalBoxFuture<'_, Result<Level, CallError>> {
        Box::pin(self.0.raise_level(by, deadline))
    }

    fn ask(&self, node: NodeId, ask: AnyRequest, deadline: Duration) -> LocalBoxFuture<'_, RpcResult> {
        Box::pin(self.0.send_request(node, ask, deadline))
    }

    fn admin(
        &self,
        by: Option<AuditOrigin>,
        ask: AnyAdminRequest,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<AnyAdminResponse, AdminRejection>, CallError>> {
        Box::pin(async move {
            let protection = self.key_protection();
            let (tenant, name) = keys::key_owner(&ask);
            match keys::wrap_admin_request(protection, ask) {
                Ok(ask) => match self.0.admin(by, ask, deadline).await? {
                    Ok(done) => Ok(keys::unwrap_admin_response(protection, (tenant, &name), done)),
                    Err(denied) => Ok(Err(denied)),
                },
                Err(refusal) => Err(CallError::Refused(refusal)),
            }
        })
    }

    fn node(&self) -> NodeId {
        self.0.gateway().node
    }

    fn audit(
        &self,
        ask: AuditReadRequest,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditReadResponse, CallError>> {
        Box::pin(self.0.audit(ask, node, deadline))
    }

    fn audit_heads(
        &self,
        tenants: Vec<TenantId>,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(ChainId, AuditChainHead)>, CallError>> {
        Box::pin(self.0.audit_heads(tenants, node, deadline))
    }

    fn audit_search(
        &self,
        search: AuditSearch,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditSearchResult, CallError>> {
        Box::pin(self.0.audit_search(search, deadline))
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.0.catalog()
    }

    fn access(&self) -> watch::Receiver<Arc<AccessControl>> {
        self.0.access()
    }

    fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        self.0.tenants()
    }

    fn jobs(&self) -> Arc<JobRegistry> {
        self.0.jobs()
    }

    fn definitions(&self) -> Arc<Definitions> {
        self.0.definitions().borrow().clone()
    }

    fn job_counts(
        &self,
        jobs: Vec<(JobKey, u64)>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<JobTotals>, CallError>> {
        Box::pin(self.0.job_totals(jobs, deadline))
    }

    fn partial_tallies(&self, jobs: Vec<(JobKey, u64)>, deadline: Duration) -> LocalBoxFuture<'_, JobTallies> {
        Box::pin(self.0.partial_tallies(jobs, deadline))
    }

    fn job_executions(
        &self,
        query: JobExecutionQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<JobExecutionPage, CallError>> {
        Box::pin(self.0.job_executions(query, deadline))
    }

    fn meter(&self, tenant: TenantId) -> Arc<Meter> {
        self.0.quotas().meter(tenant)
    }

    fn connection_slot(&self, tenant: TenantId) -> BoxFuture<'_, Option<ConnectionSlot>> {
        let quotas = self.0.quotas();
        Box::pin(async move { quotas.connection_slot(tenant).await })
    }

    fn tenant_usage(&self) -> LocalBoxFuture<'_, BTreeMap<TenantId, TenantUsage>> {
        let quotas = self.0.quotas();
        Box::pin(async move { quotas.usage().await })
    }

    fn draining(&self) -> bool {
        self.0.draining()
    }

    fn quarantine(&self) -> Option<String> {
        self.0.quarantine().map(str::to_owned)
    }

    fn faults(&self) -> Option<Arc<Faults>> {
        Some(self.0.faults())
    }

    fn unready_reasons(&self) -> Vec<NodeHealthIssue> {
        self.0.unready()
    }

    fn caught_up(&self) -> bool {
        self.0.caught_up()
    }

    fn serves_devices(&self) -> bool {
        self.0.freshness().serves_devices()
    }

    fn has_started(&self) -> bool {
        self.0.freshness().has_started()
    }

    fn is_catalog_lease_healthy(&self) -> bool {
        self.0.is_connected_to_catalog()
    }

    fn sync_catalog(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.0.freshness().sync(timeout))
    }
}

impl crate::audit::AuditSink for Cluster {
    fn note(&self, notes: Vec<AuditEvent>, deadline: Duration) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(Cluster::write_audit_notes(self, notes, deadline))
    }
}
