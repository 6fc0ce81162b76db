//! What `node` may ask of the cluster: one handle, plain types, no Raft.

mod alarms;
mod consumer_lag;
mod feed;
mod history;
mod jobs;
mod live;
mod merged;
mod methods;
mod search;
mod status;

pub use consumer_lag::ConsumerLag;

use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, Refusal, RootId};
use actors::id::{DeviceKey, GatewayId, NodeId, ShardId, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallResult, ReplyTo};
use actors::shell::LivePolicy;
use actors::time::Clock;
use actors::wire::receipt::Receipt;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::admin::{self, AdminRejection, AnyAdminRequest, AnyAdminResponse};
use crate::api::{
    ArbiterHandle, ClusterStartError, ClusterStatus, DownlinkSink, FeedbackPage, MessagePage, MessageQuery,
    MessagesTaken, ReceiptState, ReplicaStateDigest, TakeMessages, TelemetryPage, TelemetryQuery,
};
use crate::audit::{
    self, AuditChainHead, AuditEvent, AuditReadRequest, AuditReadResponse, AuditSearch, AuditSearchResult, ChainId,
};
use crate::backup;
use crate::catalog::{AccessControl, Catalog, CatalogCommand, Definitions, ImageRegistry, Tenants};
use crate::config::ClusterConfig;
use crate::fatal::FatalError;
use crate::faults::Faults;
use crate::fitness::{NodeHealth, NodeHealthIssue, UnhealthyReason};
use crate::freshness::Freshness;
use crate::images::ImageStore;
use crate::node::start::{start, RunningNode};
use crate::quota::{QuotaKind, QuotaTracker};
use crate::raft::log::watermarks;
use crate::requests::catalog::{
    AdminCall, AuditedAdminCall, AuditedCatalogChange, ChangeCatalog, ReadAudit, WriteAuditRecords,
};
use crate::requests::devices::{ReadDeviceMessages, ReadFeedback, ReadReceipt, ReadTelemetry, TakeDeviceMessages};
use crate::requests::protocol::{AnyRequest, RpcResult};
use crate::requests::replicas::{GetDigest, MarkDigest};
use crate::router::TraceSource;
use crate::storage::log_watermark;
use crate::storage::shard_watermarks;

/// Between attempts of a call that was certainly not committed.
const RETRY_PAUSE: Duration = Duration::from_millis(15);
/// How long requests of peers that were being served may take to end before their group does.
const PEER_REQUEST_GRACE: Duration = Duration::from_millis(50);
/// Groups whose audit records are searched at the same time: each may find 2 MiB, of which little is
/// left beside what others find.
const AUDIT_SEARCH_CONCURRENCY: usize = 4;

/// One node's part of the cluster. Cheap to clone, usable from any thread.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) running: Arc<RunningNode>,
    methods: Arc<methods::MethodCallBudget>,
}

impl Cluster {
    /// Opens the directory, joins the peers and starts every replica. Must be called inside an
    /// actix `System`. Returns before the shards serve; see [`Self::wait_ready`].
    ///
    /// # Errors
    /// See [`ClusterStartError`]; nothing is left running.
    pub async fn start(
        config: ClusterConfig,
        clock: Arc<dyn Clock>,
        downlinks: Arc<dyn DownlinkSink>,
    ) -> Result<Self, ClusterStartError> {
        let running = Arc::new(start(config, clock, downlinks).await?);
        let methods = Arc::new(methods::MethodCallBudget::new(&running.tenants));
        Ok(Self { running, methods })
    }

    /// This run of this node, as sessions record it.
    pub fn gateway(&self) -> GatewayId {
        self.running.me
    }

    /// The arbiter threads; `node` puts its MQTT connections there, so that a message for a shard
    /// led on the same arbiter crosses no thread.
    pub fn arbiters(&self) -> Vec<ArbiterHandle> {
        self.running.arbiter_handles.clone()
    }

    pub fn shard_of(&self, device: &DeviceKey) -> ShardId {
        self.running.router.shard_of(device)
    }

    /// Routes a command to the leader of its device's shard and hands the outcome to `reply`,
    /// from any thread. One attempt: `NotLeader` and `Overloaded` mean that nothing was committed.
    ///
    /// Commands of one session (same `Fence` generation) submitted in order from one thread
    /// arrive in order unless one is refused on the way; the device then answers the later ones
    /// with `OrdinalGap`.
    pub fn submit(&self, device: DeviceKey, command: Command, reply: ReplyTo) {
        self.running.router.submit(device, command, reply);
    }

    /// As [`Self::submit`], but tries again while nothing was committed, until `deadline`.
    ///
    /// # Errors
    /// `Unknown` when an attempt may have been committed (only reads are tried again then);
    /// `TenantFull` for a new device of a tenant that has as many as it may.
    pub async fn call(&self, device: &DeviceKey, command: Command, deadline: Duration) -> CallResult {
        let end = Instant::now() + deadline;
        if matches!(command.without_audit(), Command::PutDevice { .. }) {
            self.check_device_quota(device, deadline).await?;
        }
        self.execute(device, command, end).await
    }

    /// # Errors
    /// The device would be one too many.
    async fn check_device_quota(&self, device: &DeviceKey, deadline: Duration) -> Result<(), CallError> {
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
        loop {
            let (tx, rx) = oneshot::channel();
            let reply = ReplyTo::new(move |result| {
                let _ = tx.send(result);
            });
            self.submit(device.clone(), command.clone(), reply);
            let result = match tokio::time::timeout_at(end, rx).await {
                Ok(result) => result.unwrap_or(Err(CallError::Unknown)),
                Err(_) => return Err(CallError::Unknown),
            };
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

    /// Rows in order of seq, read after a linearizable look at the device.
    ///
    /// # Errors
    /// `Refused(NotRegistered)`, or as for any read.
    pub async fn telemetry(
        &self,
        device: &DeviceKey,
        query: TelemetryQuery,
        deadline: Duration,
    ) -> Result<TelemetryPage, CallError> {
        let request = ReadTelemetry {
            key: device.clone(),
            query,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// Messages to a device with their content, read after a linearizable look at the device.
    ///
    /// # Errors
    /// As for [`Self::telemetry`].
    pub async fn messages(
        &self,
        device: &DeviceKey,
        query: MessageQuery,
        deadline: Duration,
    ) -> Result<MessagePage, CallError> {
        let request = ReadDeviceMessages {
            key: device.clone(),
            query,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// What became of a device's messages, in the order of their ends.
    ///
    /// # Errors
    /// As for [`Self::telemetry`].
    pub async fn feedback(
        &self,
        device: &DeviceKey,
        (after_seq, limit): (u64, u32),
        deadline: Duration,
    ) -> Result<FeedbackPage, CallError> {
        let request = ReadFeedback {
            key: device.clone(),
            after_seq,
            limit,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// Hands messages over to a connection; asking again is harmless.
    ///
    /// # Errors
    /// `Refused(StaleSession)` when the connection is not the live one any more, or as for a read.
    pub async fn take_messages(
        &self,
        device: &DeviceKey,
        take: TakeMessages,
        deadline: Duration,
    ) -> Result<MessagesTaken, CallError> {
        let request = TakeDeviceMessages {
            key: device.clone(),
            take,
        };
        self.running.rpc.leader(self.shard_of(device), request, deadline).await
    }

    /// What became of the write a receipt names.
    ///
    /// # Errors
    /// As for a read.
    pub async fn receipt(&self, receipt: Receipt, deadline: Duration) -> Result<ReceiptState, CallError> {
        if receipt.shard.0 >= self.running.config.shards {
            return Ok(ReceiptState::Absent);
        }
        self.running
            .rpc
            .leader(receipt.shard, ReadReceipt(receipt), deadline)
            .await
    }

    /// One digest per replica, all taken at the same log index: at `index` if given and still
    /// remembered (see the error text otherwise), else at a marker this call writes.
    ///
    /// # Errors
    /// `NotLeader` when the shard has no leader, or does not exist.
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

    /// Asks whoever leads the catalog for a change of the cluster as a whole.
    ///
    /// # Errors
    /// `NotLeader` when the catalog has no leader (nothing was changed), `Unknown` when it may have
    /// been. What was denied is no error.
    ///
    /// The audit log tells of what is changed by somebody, in the commit that changes it.
    pub async fn admin(
        &self,
        by: Option<AuditOrigin>,
        request: AnyAdminRequest,
        deadline: Duration,
    ) -> Result<Result<AnyAdminResponse, AdminRejection>, CallError> {
        if matches!(request, AnyAdminRequest::Remove(_) | AnyAdminRequest::Rebalance(_)) {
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

    /// Without a majority nothing can be decided, however long it is tried.
    fn lacks_majority(&self) -> Option<AdminRejection> {
        let voters = self.running.service.catalog.get()?.voters();
        admin::lacks_majority(&voters, &|id| self.running.peers.is_connected(id))
    }

    /// Puts any [`Request`](crate::requests::Request) to a node.
    ///
    /// # Errors
    /// `NotLeader` when it was not reached, `Unknown` when it did not answer.
    pub async fn send_request(&self, node: NodeId, request: AnyRequest, deadline: Duration) -> RpcResult {
        self.running.rpc.any(node, request, deadline).await
    }

    /// Marks a node as draining (or not) in the catalog. The drained node moves its leaderships
    /// away and then reports `drained()`.
    ///
    /// # Errors
    /// `NotLeader` when the catalog has no leader; nothing was changed.
    pub async fn set_draining(
        &self,
        by: Option<AuditOrigin>,
        (node, draining): (NodeId, bool),
        deadline: Duration,
    ) -> Result<(), CallError> {
        let command = CatalogCommand::SetDraining { node, draining };
        let rpc = &self.running.rpc;
        // A node that the catalog does not know cannot be marked.
        let _refused = match by {
            None => {
                let request = ChangeCatalog(command);
                rpc.leader(ShardId::CATALOG, request, deadline).await?
            }
            Some(by) => {
                let (by, command) = (Box::new(by), Box::new(command));
                let request = AuditedCatalogChange { by, command };
                rpc.leader(ShardId::CATALOG, request, deadline).await?
            }
        };
        Ok(())
    }

    /// The feature level that is used.
    pub fn level(&self) -> Level {
        *self.running.level.borrow()
    }

    /// Uses the highest feature level that all members speak, from now on. Versions that do not speak it cannot come
    /// back after that.
    ///
    /// # Errors
    /// `NotLeader` when the catalog has no leader; nothing was changed.
    pub async fn raise_level(&self, by: AuditOrigin, deadline: Duration) -> Result<Level, CallError> {
        let used = *self.running.level.borrow();
        let level = self.running.catalog.borrow().common_level();
        if level <= used {
            // Not even asked for: a member of an older version could not read the question in the log.
            return Ok(used);
        }
        let request = AuditedCatalogChange {
            by: Box::new(by),
            command: Box::new(CatalogCommand::RaiseLevel(level)),
        };
        let rpc = &self.running.rpc;
        // Refused when a node of an older version has come meanwhile.
        let raised = rpc.leader(ShardId::CATALOG, request, deadline).await?;
        Ok(raised.map_or(used, |()| level))
    }

    /// Writes notes into the audit log. In doubt they are written again, and stand there twice.
    ///
    /// # Errors
    /// As [`Self::admin`].
    pub async fn write_audit_notes(&self, notes: Vec<AuditEvent>, deadline: Duration) -> Result<(), CallError> {
        let request = WriteAuditRecords(notes);
        self.running.rpc.leader(ShardId::CATALOG, request, deadline).await
    }

    /// What the audit log says: behind everything committed, or on the replica of `node` as it is.
    ///
    /// # Errors
    /// As for a read; `NotLeader` also for a node without a replica.
    pub async fn audit(
        &self,
        request: AuditReadRequest,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> Result<AuditReadResponse, CallError> {
        let rpc = &self.running.rpc;
        let shard = request.shard();
        let replica = node.is_some();
        let request = ReadAudit { ask: request, replica };
        match node {
            Some(node) => rpc.node(node, request, deadline).await,
            None => rpc.leader(shard, request, deadline).await,
        }
    }

    /// Records of all chains that fit a search, in the order of their times.
    ///
    /// # Errors
    /// As [`Self::find_devices`].
    pub async fn audit_search(&self, search: AuditSearch, deadline: Duration) -> Result<AuditSearchResult, CallError> {
        let end = Instant::now() + deadline;
        let groups: Vec<ShardId> = self.groups().collect();
        let mut found = AuditSearchResult::default();
        for chunk in groups.chunks(AUDIT_SEARCH_CONCURRENCY) {
            let remaining = end.saturating_duration_since(Instant::now());
            let parts = chunk
                .iter()
                .map(|shard| self.audit_search_in(*shard, &search, remaining));
            let mut parts = futures::future::try_join_all(parts).await?;
            parts.push(found);
            found = audit::merge(parts, search.limit);
        }
        Ok(found)
    }

    async fn audit_search_in(
        &self,
        shard: ShardId,
        search: &AuditSearch,
        deadline: Duration,
    ) -> Result<AuditSearchResult, CallError> {
        let search = Box::new(search.clone());
        match self
            .audit(AuditReadRequest::Find { shard, search }, None, deadline)
            .await?
        {
            AuditReadResponse::Found(found) => Ok(found),
            _ => Err(CallError::Unknown),
        }
    }

    /// The chains of these tenants, in the order of their names: as the leaders say, or as the
    /// replicas of `node` do.
    ///
    /// # Errors
    /// As [`Self::find_devices`]; of one node, what it has no replica of is left out.
    pub async fn audit_heads(
        &self,
        tenants: Vec<TenantId>,
        node: Option<NodeId>,
        deadline: Duration,
    ) -> Result<Vec<(ChainId, AuditChainHead)>, CallError> {
        let parts = self.groups().map(|shard| {
            let tenants = tenants.clone();
            async move {
                match self
                    .audit(AuditReadRequest::Heads { shard, tenants }, node, deadline)
                    .await
                {
                    Ok(AuditReadResponse::Heads(heads)) => Ok(heads),
                    Ok(_) => Err(CallError::Unknown),
                    Err(CallError::NotLeader { .. }) if node.is_some() => Ok(Vec::new()),
                    Err(error) => Err(error),
                }
            }
        });
        let mut heads = futures::future::try_join_all(parts).await?.concat();
        heads.sort_by_key(|(chain, _)| *chain);
        Ok(heads)
    }

    fn groups(&self) -> impl Iterator<Item = ShardId> {
        let shards = self.running.config.shards;
        (0..shards).map(ShardId).chain([ShardId::CATALOG])
    }

    /// The catalog as this node knows it; another may know a newer one.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.running.catalog.borrow().clone()
    }

    /// Who may ask what, as far as this node has applied it; nobody at the very start and in
    /// quarantine.
    pub fn access(&self) -> tokio::sync::watch::Receiver<Arc<AccessControl>> {
        self.running.access.clone()
    }

    /// Whose devices there may be, as far as this node has applied it; the default's alone at the
    /// very start and in quarantine.
    pub fn tenants(&self) -> tokio::sync::watch::Receiver<Arc<Tenants>> {
        self.running.tenants.clone()
    }

    /// Which images of firmware there are, as far as this node has applied it.
    pub fn images(&self) -> tokio::sync::watch::Receiver<Arc<ImageRegistry>> {
        self.running.images.clone()
    }

    /// What people have defined, likewise.
    pub fn definitions(&self) -> watch::Receiver<Arc<Definitions>> {
        self.running.definitions.clone()
    }

    /// Those that this node has.
    pub fn image_store(&self) -> Arc<ImageStore> {
        self.running.service.images.clone()
    }

    /// What tenants use, and how much of it they may.
    pub fn quotas(&self) -> Arc<QuotaTracker> {
        self.running.quotas.clone()
    }

    /// The root key by which new keys are wrapped, as far as this node has applied it.
    pub fn root(&self) -> tokio::sync::watch::Receiver<Option<RootId>> {
        self.running.root.clone()
    }

    /// Says by which root key new keys are wrapped from now on.
    ///
    /// # Errors
    /// `NotLeader` when the catalog has no leader; nothing was changed.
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

    /// Why this node takes no part in anything, if it does not: what it promised is lost or in
    /// doubt. It answers about itself and the cluster, and refuses devices as a draining one does.
    pub fn quarantine(&self) -> Option<&str> {
        self.running.service.quarantine.as_deref()
    }

    /// Whether this node is draining and leads nothing any more: gateways close gently now.
    pub fn drained(&self) -> bool {
        self.quarantine().is_some() || self.draining() && self.running.leader_balancer.drained.load(Ordering::Acquire)
    }

    /// What holds this node back. Whoever finds something else that does notes it here; see [`NodeHealth`].
    pub fn health(&self) -> Arc<NodeHealth> {
        self.running.peers.health.clone()
    }

    /// Why devices should be sent to other nodes, if they should. Trouble of single shards is none.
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

    /// Waits until [`Self::ready`], at most `deadline`; says whether it is.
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

    /// Whether the catalog has a leader that this node can hear, so that what was decided lately is known here.
    /// A learner takes a dead one for the leader until it hears of the next.
    pub fn is_connected_to_catalog(&self) -> bool {
        let leader = self.leader(ShardId::CATALOG);
        leader.is_some_and(|leader| self.running.peers.is_connected(leader)) && !self.freshness().is_overdue()
    }

    /// Changes whenever the leader of any shard is known to have changed.
    pub fn leadership_changes(&self) -> watch::Receiver<u64> {
        self.running.router.leadership_changes()
    }

    /// Hands leaderships over, settles what is pending, closes the stores. Idempotent.
    pub async fn shutdown(&self, deadline: Duration) {
        let running = &self.running;
        let end = Instant::now() + deadline;
        running.leader_balancer.leaving.store(true, Ordering::Release);
        running
            .peers
            .health
            .report(UnhealthyReason::Stopping, Some(String::new()));
        // Nothing that a drill holds up may hold up the stop.
        running.faults.heal_all();
        let others = running
            .transport
            .peers()
            .into_iter()
            .any(|id| running.peers.is_connected(id));
        while others && !running.leader_balancer.leads_nothing() && Instant::now() + deadline / 2 < end {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        running.stop.send_replace(true);
        if let Some(supervisor) = running.supervisor.lock().await.take() {
            supervisor.stop(Duration::from_secs(2)).await;
        }
        running.replicas.stop_all(Duration::from_secs(2)).await;
        let groups = running.peers.groups();
        let shards: Vec<ShardId> = groups.iter().map(|group| group.shard).collect();
        // Whoever still asks a group that has ended would be told of an error where there is none.
        shards.iter().for_each(|shard| running.peers.remove(*shard));
        running.transport.shutdown();
        tokio::time::sleep(PEER_REQUEST_GRACE).await;
        for group in groups {
            group.shutdown().await;
        }
        let dir = running.config.data_dir.clone();
        let (state, log) = (running.state.clone(), running.log.clone());
        let closed = running.background.call(move || {
            // Only saves replay at the next start.
            let flushed = state.flush();
            log.close();
            // What was queued is on the disk now, or the log has failed and claims no more.
            log_watermark::record(&dir, log.durable_changes())?;
            shard_watermarks::record(&dir, &watermarks(&*log, &shards)?).and(flushed)
        });
        if let Ok(Err(error)) = closed.await {
            tracing::warn!(%error, "state was not flushed; the next start replays the log");
        }
        for arbiter in std::mem::take(&mut *running.arbiters.lock().expect("no holder of this lock panics")) {
            arbiter.stop();
        }
        running.lock.lock().expect("no holder of this lock panics").take();
    }

    /// Why this node takes no telemetry, if it does not.
    pub fn telemetry_rejection_reason(&self) -> Option<&'static str> {
        let env = &self.running.replicas.env;
        if env.disk.level() > crate::storage::reserve::DiskLevel::Ample {
            return Some("disk_nearly_full");
        }
        env.memory_full.load(Ordering::Relaxed).then_some("memory_full")
    }

    /// Tells the shards how much memory the process uses: `pressed`, and idle devices leave memory
    /// without waiting for their time; `full`, and telemetry is refused.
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
            tracing::warn!(full, "memory limit: telemetry is refused while it is full");
        }
    }

    /// Where the trace of the running task comes from, so that it crosses nodes with forwarded
    /// commands. Without one, none is sent.
    pub fn set_trace_source(&self, source: TraceSource) {
        self.running.router.set_trace_source(source);
    }

    /// The clock that this node goes by: a drill may bend it.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.running.replicas.env.clock.clone()
    }

    /// The fault leases of this node.
    pub fn faults(&self) -> Arc<Faults> {
        self.running.faults.clone()
    }

    /// Resolves, with the reason, when a part failed that ends the process (a failed fsync, a
    /// corrupt replica).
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

    /// What devices are judged by; setting it takes effect with the next decision.
    pub fn policy(&self) -> LivePolicy {
        self.running.config.policy.clone()
    }

    /// What the two stores say of themselves, for a person: log, then state.
    pub fn store_properties(&self) -> [Vec<(&'static str, String)>; 2] {
        [self.running.log.properties(), self.running.state.properties()]
    }

    /// Resolves, with the reason, when damage was met: it is written down beside the data, and this
    /// process must restart, so that the start does what there is to do.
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

    /// What this node has for backups.
    pub fn backup_source(&self) -> backup::BackupSource {
        backup::BackupSource::new(self.running.clone())
    }

    /// Fsyncs of the log since the start; for metrics.
    pub fn log_counters(&self) -> crate::storage::LogCounters {
        self.running.log.counters()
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
