//! The cluster API used by `node`: a single handle with plain types that hides Raft. Each service adds its own methods
//! in `services`.

mod audit;
mod children;
mod device_reads;
mod edge_capacity;
mod edge_children;
mod edge_disk;
mod elections;
mod features;
mod forwarding;
mod history;
pub(crate) mod logins;
pub(crate) mod merged;
mod methods;
mod modules;
pub(crate) mod retention_forecast;
pub(crate) mod search;
mod shutdown;
mod slos;
mod spellings;
mod status;
mod storage_health;

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, Refusal, RootId};
use actors::id::{DeviceKey, GatewayId, NodeId, ShardId, ShardMap};
use actors::level::Level;
use actors::ports::{CallError, CallResult, ReplyTo};
use actors::shell::LivePolicy;
use actors::time::Clock;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::admin::{self, AdminRejection, AnyAdminRequest, AnyAdminResponse};
use crate::api::{ArbiterHandle, ClusterStatus, ReplicaStateDigest};
use crate::catalog::{AccessControl, Catalog, CatalogCommand, Definitions, Tenants};
use crate::fatal::FatalError;
use crate::faults::Faults;
use crate::fitness::{NodeHealth, NodeHealthIssue, UnhealthyReason};
use crate::freshness::Freshness;
use crate::node::running::RunningNode;
use crate::quota::{QuotaKind, QuotaTracker};
use crate::requests::catalog::{AdminCall, AuditedAdminCall, AuditedCatalogChange, ChangeCatalog};
use crate::requests::protocol::{AnyRequest, RpcResult};
use crate::requests::replicas::{GetDigest, MarkDigest};
use crate::router::TraceSource;

/// Delay before retrying a call that was definitely not committed.
const RETRY_PAUSE: Duration = Duration::from_millis(15);

/// A handle to the local cluster node. Cheap to clone and usable from any thread.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) running: Arc<RunningNode>,
    methods: Arc<methods::MethodCallBudget>,
    edge_devices: Arc<edge_capacity::EdgeDeviceCounts>,
}

impl Cluster {
    pub(crate) fn new(running: Arc<RunningNode>) -> Self {
        let methods = Arc::new(methods::MethodCallBudget::new(&running.tenants));
        Self {
            running,
            methods,
            edge_devices: Arc::default(),
        }
    }

    /// The identity of this node's process, as recorded in sessions.
    pub fn gateway(&self) -> GatewayId {
        self.running.me
    }

    /// The arbiter threads. `node` runs MQTT connections on them, so that a message for a shard on the same arbiter
    /// stays on one thread.
    pub fn arbiters(&self) -> Vec<ArbiterHandle> {
        self.running.arbiter_handles.clone()
    }

    pub fn shard_of(&self, device: &DeviceKey) -> ShardId {
        self.running.router.shard_of(device)
    }

    /// Fixed when the cluster is created.
    pub fn shard_count(&self) -> u16 {
        self.running.config.shards
    }

    /// The shards of this cluster and the assignment of keys to them.
    pub fn shard_map(&self) -> ShardMap {
        ShardMap::new(self.running.config.shards)
    }

    /// Routes a command to the leader of its device's shard and passes the result to `reply`, on any thread. Makes one
    /// attempt; `NotLeader` and `Overloaded` mean that nothing was committed.
    ///
    /// Commands of one session (same `Fence` generation) submitted from one thread arrive in order. If one is rejected
    /// in transit, the device rejects the later ones with `OrdinalGap`.
    pub fn submit(&self, device: DeviceKey, command: Command, reply: ReplyTo) {
        self.running.router.submit(device, command, reply);
    }

    /// Like [`Self::submit`], but retries until `deadline` as long as nothing was committed.
    ///
    /// # Errors
    /// `Unknown` if an attempt may have been committed (only reads are retried then). `TenantFull` if a new device
    /// would exceed the tenant's quota.
    pub async fn call(&self, device: &DeviceKey, command: Command, deadline: Duration) -> CallResult {
        let end = Instant::now() + deadline;
        if matches!(
            command.without_audit(),
            Command::PutDevice { .. } | Command::CreateDevice(_) | Command::CreateTestDevice(..)
        ) || command.registering_gateway().is_some()
        {
            match device.parent() {
                Some(parent) => futures::FutureExt::boxed(self.check_new_module(device, parent, end)).await?,
                None => self.check_device_quota(device, deadline).await?,
            }
        }
        if self.may_change_login(device, &command) {
            return futures::FutureExt::boxed(self.execute_with_login(device, command, end)).await;
        }
        self.execute_change(device, command, end).await
    }

    /// Like [`Self::execute_registration`], but the device's descendants follow it to another edge.
    async fn execute_change(&self, device: &DeviceKey, command: Command, end: Instant) -> CallResult {
        if self.may_change_edge(device, &command) {
            return futures::FutureExt::boxed(self.execute_assignment(device, command, end)).await;
        }
        self.execute_registration(device, command, end).await
    }

    /// Like [`Self::execute`], but a change of the device's access also applies to its modules.
    async fn execute_registration(&self, device: &DeviceKey, command: Command, end: Instant) -> CallResult {
        if modules::revokes_access(&command) && device.device.is_device() {
            return futures::FutureExt::boxed(self.execute_with_modules(device, command, end)).await;
        }
        self.execute(device, command, end).await
    }

    pub async fn check_device_quota(&self, device: &DeviceKey, deadline: Duration) -> Result<(), CallError> {
        let quotas = &self.running.quotas;
        if quotas.admit_device(device.tenant).await {
            return Ok(());
        }
        let known = self.execute(device, Command::ReadDevice, Instant::now() + deadline);
        match known.await {
            Err(CallError::Refused(Refusal::NotRegistered)) => {
                quotas.meter(device.tenant).refused(QuotaKind::Devices);
                let max = quotas.quota(device.tenant).devices.unwrap_or_default();
                Err(CallError::Refused(Refusal::TenantFull { max }))
            }
            _ => Ok(()),
        }
    }

    async fn execute(&self, device: &DeviceKey, command: Command, end: Instant) -> CallResult {
        let mut is_evaluated = false;
        loop {
            let result = self.attempt(device, command.clone(), end).await;
            is_evaluated = is_evaluated || self.evaluate_withheld((device, &command), &result, end).await;
            let should_retry = match &result {
                Err(CallError::NotLeader { .. } | CallError::Overloaded { .. }) => true,
                Err(CallError::Unknown) => command.without_audit().is_read_only(),
                _ => false,
            };
            if !should_retry || Instant::now() + RETRY_PAUSE >= end {
                return result;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn attempt(&self, device: &DeviceKey, command: Command, end: Instant) -> CallResult {
        let (tx, rx) = oneshot::channel();
        let reply = ReplyTo::new(move |result| {
            let _ = tx.send(result);
        });
        self.submit(device.clone(), command, reply);
        let result = tokio::time::timeout_at(end, rx).await;
        result.ok().and_then(Result::ok).unwrap_or(Err(CallError::Unknown))
    }

    /// Returns one digest per replica, all at the same log index: `index` if given, or else a newly written marker. A
    /// replica that no longer has the digest for `index` reports an error text.
    pub async fn digest(
        &self,
        shard: ShardId,
        index: Option<u64>,
        deadline: Duration,
    ) -> Result<Vec<ReplicaStateDigest>, CallError> {
        let catalog = self.running.catalog.borrow().clone();
        let placement = catalog
            .placement(shard)
            .ok_or(CallError::NotLeader { shard, leader: None })?;
        let index = match index {
            Some(index) => index,
            None => self.running.rpc.leader(shard, MarkDigest { shard }, deadline).await?,
        };
        let digests = placement.voters.iter().map(|node| async move {
            let request = GetDigest { shard, index };
            let digest = self.running.rpc.node(*node, request, deadline).await;
            digest.unwrap_or_else(|error| failed_digest(*node, &error.to_string()))
        });
        Ok(futures::future::join_all(digests).await)
    }

    pub async fn status(&self) -> ClusterStatus {
        status::collect_status(&self.running).await
    }

    /// Sends an administrative request to the catalog leader. If `by` is set, the change is audited in the same commit.
    ///
    /// # Errors
    /// `NotLeader` if the catalog has no leader (nothing changed); `Unknown` if the change may have been applied. A
    /// denial is returned in the inner result.
    pub async fn admin(
        &self,
        by: Option<AuditOrigin>,
        request: AnyAdminRequest,
        deadline: Duration,
    ) -> Result<Result<AnyAdminResponse, AdminRejection>, CallError> {
        if let AnyAdminRequest::Replace(replace) = &request {
            let level = *self.running.level.borrow();
            if let Some(reason) = crate::node::rejoin::level_blocker(level, replace.node) {
                let kind = admin::AdminRejectionKind::Conflict;
                return Ok(Err(AdminRejection { kind, reason }));
            }
        }
        if matches!(
            request,
            AnyAdminRequest::Remove(_) | AnyAdminRequest::Rebalance(_) | AnyAdminRequest::Replace(_)
        ) {
            if let Some(denied) = self.lacks_majority() {
                return Ok(Err(denied));
            }
        }
        let rpc = &self.running.rpc;
        match by {
            None => rpc.leader(ShardId::CATALOG, AdminCall(request), deadline).await,
            Some(by) => {
                let (by, request) = (Box::new(by), Box::new(request));
                let request = AuditedAdminCall { by, ask: request };
                rpc.leader(ShardId::CATALOG, request, deadline).await
            }
        }
    }

    /// Fails fast without a quorum, since retrying cannot succeed.
    fn lacks_majority(&self) -> Option<AdminRejection> {
        let voters = self.running.service.catalog.get()?.voters();
        admin::lacks_majority(&voters, &|id| self.running.peers.is_connected(id))
    }

    /// Sends any [`Request`](crate::requests::Request) to a node.
    ///
    /// # Errors
    /// `NotLeader` if the node was unreachable; `Unknown` if it did not respond.
    pub async fn send_request(&self, node: NodeId, request: AnyRequest, deadline: Duration) -> RpcResult {
        self.running.rpc.any(node, request, deadline).await
    }

    /// Sets the receiver of [`crate::requests::control::ControlNode`] requests. Only the first call has an effect.
    pub fn set_control_queue(&self, queue: tokio::sync::mpsc::Sender<crate::requests::control::ControlCall>) {
        let _ = self.running.service.control.set(queue);
    }

    /// Sets or clears a node's draining flag in the catalog. The node transfers its leaderships and then reports
    /// `drained()`.
    ///
    /// # Errors
    /// `NotLeader` if the catalog has no leader; nothing was changed.
    pub async fn set_draining(
        &self,
        by: Option<AuditOrigin>,
        (node, draining): (NodeId, bool),
        deadline: Duration,
    ) -> Result<(), CallError> {
        let command = CatalogCommand::SetDraining { node, draining };
        // The catalog rejects unknown nodes; that result is ignored.
        self.change_catalog(by, command, deadline).await.map(drop)
    }

    /// Returns whether the catalog accepted the command. If `by` is set, the change is audited in the same commit.
    pub async fn change_catalog(
        &self,
        by: Option<AuditOrigin>,
        command: CatalogCommand,
        deadline: Duration,
    ) -> Result<bool, CallError> {
        let rpc = &self.running.rpc;
        let result = match by.map(Box::new) {
            None => rpc.leader(ShardId::CATALOG, ChangeCatalog(command), deadline).await?,
            Some(by) => {
                let command = Box::new(command);
                let request = AuditedCatalogChange { by, command };
                rpc.leader(ShardId::CATALOG, request, deadline).await?
            }
        };
        Ok(result.is_ok())
    }

    /// The active feature level.
    pub fn level(&self) -> Level {
        *self.running.level.borrow()
    }

    /// Raises the feature level to the highest that all members support. Older versions cannot rejoin afterwards.
    ///
    /// # Errors
    /// `NotLeader` if the catalog has no leader; nothing was changed.
    pub async fn raise_level(&self, by: AuditOrigin, deadline: Duration) -> Result<Level, CallError> {
        let used = *self.running.level.borrow();
        let level = self.running.catalog.borrow().common_level();
        if level <= used {
            // Do not propose it: a member on an older version could not decode the log entry.
            return Ok(used);
        }
        // Rejected if a node on an older version has joined in the meantime.
        let raise = self.change_catalog(Some(by), CatalogCommand::RaiseLevel(level), deadline);
        Ok(if raise.await? { level } else { used })
    }

    /// This node's copy of the catalog, which may be stale.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.running.catalog.borrow().clone()
    }

    /// Tokens and policies as applied on this node. Empty during early startup and in quarantine.
    pub fn access(&self) -> tokio::sync::watch::Receiver<Arc<AccessControl>> {
        self.running.access.clone()
    }

    /// Tenants as applied on this node. Only the default tenant during early startup and in quarantine.
    pub fn tenants(&self) -> tokio::sync::watch::Receiver<Arc<Tenants>> {
        self.running.tenants.clone()
    }

    /// Routes, rules and tables as applied on this node.
    pub fn definitions(&self) -> watch::Receiver<Arc<Definitions>> {
        self.running.definitions.clone()
    }

    /// Tenant usage and quotas.
    pub fn quotas(&self) -> Arc<QuotaTracker> {
        self.running.quotas.clone()
    }

    /// The root key that wraps new keys, as applied on this node.
    pub fn root(&self) -> tokio::sync::watch::Receiver<Option<RootId>> {
        self.running.root.clone()
    }

    /// Selects the root key that wraps new keys.
    ///
    /// # Errors
    /// `NotLeader` if the catalog has no leader; nothing was changed.
    pub async fn use_root(&self, root: RootId, deadline: Duration) -> Result<(), CallError> {
        // `UseRoot` has no timestamp. This entry has one, so a restore to an earlier time ends before the rotation.
        let is_rotation = self.running.root.borrow().is_some();
        if is_rotation {
            self.write_audit_notes(Vec::new(), deadline).await?;
        }
        let request = ChangeCatalog(CatalogCommand::UseRoot(root));
        let response = self.running.rpc.leader(ShardId::CATALOG, request, deadline);
        response.await.map(|_| ())
    }

    /// Whether this node is marked as draining: gateways refuse connections and `/readyz` fails.
    pub fn draining(&self) -> bool {
        self.quarantine().is_some() || self.running.catalog.borrow().is_draining(self.running.me.node)
    }

    /// The reason this node is quarantined, if it is: acknowledged data is lost or in doubt. A quarantined node still
    /// answers status requests, but rejects devices like a draining node.
    pub fn quarantine(&self) -> Option<&str> {
        self.running.service.quarantine.as_deref()
    }

    /// Whether this node is draining and no longer leads any shard, so that gateways can close gracefully.
    pub fn drained(&self) -> bool {
        self.quarantine().is_some() || self.draining() && self.running.leader_balancer.drained.load(Ordering::Acquire)
    }

    /// This node's health issues. Other components report theirs here; see [`NodeHealth`].
    pub fn health(&self) -> Arc<NodeHealth> {
        self.running.peers.health.clone()
    }

    /// The issues for which devices should use other nodes. Problems with individual shards do not count.
    pub fn unready(&self) -> Vec<NodeHealthIssue> {
        self.running.health_monitor.check();
        self.running.peers.unready()
    }

    /// Whether every shard is known to have a leader, and this node's catalog lets it serve devices.
    pub fn ready(&self) -> bool {
        self.running.router.all_have_leaders() && self.freshness().serves_devices()
    }

    /// Whether this node has every catalog change older than [`crate::freshness::LEASE`], such as a revocation.
    pub fn caught_up(&self) -> bool {
        self.freshness().is_current()
    }

    /// How current this node's catalog is.
    pub fn freshness(&self) -> &Freshness {
        &self.running.service.freshness
    }

    /// Waits up to `deadline` for [`Self::ready`] and returns its value.
    pub async fn wait_ready(&self, deadline: Duration) -> bool {
        let mut changes = self.leadership_changes();
        let mut catalog = self.freshness().state_changes();
        let wait = async {
            while !self.ready() {
                let changed = tokio::select! {
                    changed = changes.changed() => changed,
                    changed = catalog.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
            }
        };
        let _ = tokio::time::timeout(deadline, wait).await;
        self.ready()
    }

    /// The known leader of a shard, for `submit` retries and re-announcements.
    pub fn leader(&self, shard: ShardId) -> Option<NodeId> {
        self.running.router.leader(shard)
    }

    /// The Raft term of [`Self::leader`].
    pub fn leader_term(&self, shard: ShardId) -> Option<u64> {
        self.running.router.leader_term(shard)
    }

    /// The longest round-trip time to a reachable node.
    pub fn round_trip_max(&self) -> Duration {
        self.running.transport.round_trip_max()
    }

    /// The groups in which this node's replica considers itself the leader, with their terms.
    pub fn leaderships(&self) -> Vec<(ShardId, u64)> {
        let roles = self
            .running
            .peers
            .groups()
            .into_iter()
            .map(|group| (group.shard, group.role()));
        let led = roles.filter(|(_, role)| role.leading);
        led.map(|(shard, role)| (shard, role.term)).collect()
    }

    /// Whether this node is connected to the catalog leader and has its recent changes. The known leader alone is not
    /// enough: a learner reports a dead leader until it learns of the next one.
    pub fn is_connected_to_catalog(&self) -> bool {
        let leader = self.leader(ShardId::CATALOG);
        leader.is_some_and(|leader| self.running.peers.is_connected(leader)) && !self.freshness().is_overdue()
    }

    /// Changes whenever the leader of any shard is known to have changed.
    pub fn leadership_changes(&self) -> watch::Receiver<u64> {
        self.running.router.leadership_changes()
    }

    /// Whether this node's disk is nearly full.
    pub fn is_disk_low(&self) -> bool {
        self.running.replicas.env.disk.level() > crate::storage::reserve::DiskLevel::Ample
    }

    /// The reason this node rejects telemetry, if it does.
    pub fn telemetry_rejection_reason(&self) -> Option<&'static str> {
        let env = &self.running.replicas.env;
        // An edge decides by the priority of each message.
        if self.is_disk_low() && env.config.edge.is_none() && !self.running.peers.can_forward_telemetry() {
            return Some("disk_nearly_full");
        }
        env.memory_full.load(Ordering::Relaxed).then_some("memory_full")
    }

    /// Reports memory pressure to the shards. With `pressed`, idle devices are evicted early; with `full`, telemetry is
    /// rejected.
    pub fn set_memory_pressure(&self, pressed: bool, full: bool) {
        let env = &self.running.replicas.env;
        env.memory_pressure.store(pressed, Ordering::Relaxed);
        let health = &self.running.peers.health;
        if full {
            health.report(
                UnhealthyReason::Memory,
                Some("limits.memory_bytes_max is reached".into()),
            );
        } else if !pressed {
            health.report(UnhealthyReason::Memory, None);
        }
        if env.memory_full.swap(full, Ordering::Relaxed) != full {
            tracing::warn!(
                full,
                "memory limit state changed; telemetry is rejected while memory is full"
            );
        }
    }

    /// Sets the source of the current task's trace context, which is sent with forwarded commands. Without a source,
    /// none is sent.
    pub fn set_trace_source(&self, source: TraceSource) {
        self.running.router.set_trace_source(source);
    }

    /// This node's clock, including injected clock faults.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.running.replicas.env.clock.clone()
    }

    /// The fault leases of this node.
    pub fn faults(&self) -> Arc<Faults> {
        self.running.faults.clone()
    }

    /// Resolves with the error when a failure requires the process to exit (a failed fsync, a corrupt replica).
    pub async fn fatal(&self) -> FatalError {
        let mut fatal = self.running.fatal.clone();
        let reason = fatal
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    /// The policy applied to devices. Updates take effect with the next command.
    pub fn policy(&self) -> LivePolicy {
        self.running.config.policy.clone()
    }

    /// Human-readable properties of the log store and the state store, in that order.
    pub fn store_properties(&self) -> [Vec<(&'static str, String)>; 2] {
        [self.running.log.properties(), self.running.state.properties()]
    }

    /// Resolves with the reason when corruption is detected. It is recorded in the data directory, and the process must
    /// restart to handle it.
    pub async fn must_restart(&self) -> String {
        let mut restart = self.running.restart_reason.clone();
        let reason = restart
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }
}

fn failed_digest(node: NodeId, reason: &str) -> ReplicaStateDigest {
    ReplicaStateDigest {
        node,
        applied: None,
        digest: None,
        error: Some(reason.to_owned()),
    }
}
