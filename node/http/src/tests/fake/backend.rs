//! The backend traits of the fake cluster. Operations that no test needs return an error or panic.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{Command, KeyProtection};
use actors::id::{DeviceKey, NodeId, ShardId, ShardMap, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallResult};
use actors::rules::RuleSet;
use actors::wire::receipt::Receipt;
use cluster::active_consumers::ActiveConsumers;
use cluster::admin::*;
use cluster::api::*;
use cluster::audit::{AuditChainHead, AuditReadRequest, AuditReadResponse, AuditSearch, AuditSearchResult, ChainId};
use cluster::catalog::jobs::{JobKey, JobTallies, JobTotals};
use cluster::catalog::{AccessControl, ApiToken, Catalog, Definitions, JobRegistry, Tenants};
use cluster::faults::Faults;
use cluster::fitness::{NodeHealth, NodeHealthIssue, UnhealthyReason};
use cluster::metrics_history::NodeHistory;
use cluster::quota::{ConnectionSlot, Meter, TenantUsage};
use cluster::requests::images::ListStoredImages;
use cluster::requests::protocol::{AnyRequest, AnyResponse, RequestRejection, RpcResult};
use futures::future::{BoxFuture, LocalBoxFuture};
use futures::FutureExt as _;
use node_backend::{
    AdminApi, AuditApi, CatalogReader, ClusterTopology, DeviceApi, FeedApi, JobApi, NodeStatus, QuotaApi, RuleApi,
};
use tokio::sync::watch;

use super::{FakeBackend, SHARDS};

impl DeviceApi for FakeBackend {
    fn shard_of(&self, device: &DeviceKey) -> ShardId {
        ShardMap::new(SHARDS).shard_of(device)
    }

    fn call<'a>(
        &'a self,
        device: &'a DeviceKey,
        command: Command,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, CallResult> {
        self.commands.lock().unwrap().push(command.clone());
        *self.last_timeout.lock().unwrap() = deadline;
        self.call_with_fault(deadline, move |state| state.run(device, &command))
    }

    fn telemetry<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: TelemetryQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<TelemetryPage, CallError>> {
        self.call_with_fault(deadline, move |state| state.telemetry(device, &query))
    }

    fn messages<'a>(
        &'a self,
        device: &'a DeviceKey,
        query: MessageQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<MessagePage, CallError>> {
        self.call_with_fault(deadline, move |state| state.messages(device, &query))
    }

    fn feedback<'a>(
        &'a self,
        device: &'a DeviceKey,
        page: (u64, u32),
        deadline: Duration,
    ) -> LocalBoxFuture<'a, Result<FeedbackPage, CallError>> {
        self.call_with_fault(deadline, move |state| state.feedback(device, page))
    }

    fn find_devices(
        &self,
        query: DeviceQuery,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<FoundPage, CallError>> {
        // Emulates nodes at the first feature level.
        let upgrading = self.upgrading.load(Ordering::Relaxed);
        self.call_with_fault(deadline, move |state| {
            let mut page = state.find(&query, with_twins && !upgrading);
            page.as_of.retain(|_| !upgrading);
            Ok(page)
        })
    }

    fn sort_devices(&self, query: SortQuery, deadline: Duration) -> LocalBoxFuture<'_, Result<SortedPage, CallError>> {
        // Returns all matches, which the caller sorts again.
        self.call_with_fault(deadline, move |state| {
            let found = state.matching_devices(query.tenant, query.filter.as_ref()).into_iter();
            Ok(SortedPage {
                devices: found.map(|found| (found.view.id, String::new())).collect(),
                ..SortedPage::default()
            })
        })
    }

    fn read_devices(
        &self,
        tenant: TenantId,
        ids: Vec<actors::id::DeviceId>,
        with_twins: bool,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<FoundDevice>, CallError>> {
        self.call_with_fault(deadline, move |state| {
            let mut found = state.matching_devices(tenant, None);
            found.retain(|found| ids.contains(&found.view.id));
            if !with_twins {
                found.iter_mut().for_each(|found| found.twin = None);
            }
            Ok(found)
        })
    }

    fn count_devices(
        &self,
        query: CountQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<DeviceCount, CallError>> {
        assert!(
            !self.upgrading.load(Ordering::Relaxed),
            "nodes of the first version cannot count"
        );
        self.call_with_fault(deadline, move |state| Ok(state.count(&query)))
    }

    fn receipt(
        &self,
        _: actors::id::TenantId,
        receipt: Receipt,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<ReceiptState, CallError>> {
        self.call_with_fault(deadline, move |state| {
            Ok(match receipt.term {
                1 if receipt.index <= state.index => ReceiptState::Committed,
                1 => ReceiptState::Absent,
                _ => ReceiptState::Unknown,
            })
        })
    }

    fn invoke<'a>(
        &'a self,
        _: Option<AuditOrigin>,
        device: &'a DeviceKey,
        (name, payload): (&'a str, String),
        timeout: Duration,
    ) -> LocalBoxFuture<'a, MethodResult> {
        let request = (device.clone(), name.to_owned(), payload, timeout);
        let mut calls = self.calls.lock().unwrap();
        calls.requests.push(request);
        let answer = calls.results.pop_front().unwrap_or(Err(MethodError::NotConnected));
        async move { answer }.boxed_local()
    }

    fn id_spellings<'a>(
        &'a self,
        device: &'a DeviceKey,
        _: Duration,
    ) -> LocalBoxFuture<'a, Result<std::collections::BTreeSet<actors::id::DeviceId>, CallError>> {
        Box::pin(async { Ok([device.device.clone()].into()) })
    }

    fn modules<'a>(
        &'a self,
        _: &'a DeviceKey,
        _: Duration,
    ) -> LocalBoxFuture<'a, Result<cluster::requests::devices::ModuleList, CallError>> {
        Box::pin(async { Ok(Default::default()) })
    }
}

/// Feeds are disabled or empty. No consumer group exists and none can be created.
impl FeedApi for FakeBackend {
    fn has_feeds(&self) -> bool {
        self.has_empty_feeds.load(Ordering::Relaxed)
    }

    fn feed(&self, query: FeedQuery, _: usize) -> LocalBoxFuture<'_, Result<FeedPage, CallError>> {
        if !self.has_feeds() {
            return unsupported();
        }
        self.was_feed_read.store(true, Ordering::Relaxed);
        let wait = tokio::time::sleep(Duration::from_millis(query.wait_ms));
        wait.map(|()| Ok(FeedPage::default())).boxed_local()
    }

    fn shard_of_group(&self, _: &FeedGroupKey) -> ShardId {
        panic!("FakeBackend does not implement shard_of_group")
    }

    fn set_group_offsets(
        &self,
        _: FeedGroupKey,
        _: Option<BTreeMap<FeedPartition, FeedCursor>>,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        unsupported()
    }

    fn commit_offsets_if_unchanged(
        &self,
        _: FeedGroupKey,
        _: ConditionalCommit,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        unsupported()
    }

    fn feed_group(&self, _: FeedGroupKey, _: Duration) -> LocalBoxFuture<'_, Result<Option<FeedGroup>, CallError>> {
        async { Ok(None) }.boxed_local()
    }

    fn feed_groups(
        &self,
        _: TenantId,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(FeedGroupKey, FeedGroup)>, CallError>> {
        async { Ok(Vec::new()) }.boxed_local()
    }

    fn commit_session(
        &self,
        _: FeedGroupKey,
        _: SessionCommit,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        unsupported()
    }

    fn check_group_inactive(
        &self,
        _: FeedGroupKey,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<(), RequestRejection>, CallError>> {
        unsupported()
    }

    fn session_owner(&self, _: FeedGroupKey, _: Duration) -> LocalBoxFuture<'_, Result<Option<String>, CallError>> {
        unsupported()
    }

    fn active_consumers(&self) -> ActiveConsumers {
        panic!("FakeBackend does not implement active_consumers")
    }
}

/// No job exists, because `admin` rejects job changes.
impl JobApi for FakeBackend {
    fn jobs(&self) -> Arc<JobRegistry> {
        Arc::default()
    }

    fn job_counts(
        &self,
        jobs: Vec<(JobKey, u64)>,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<JobTotals>, CallError>> {
        assert!(jobs.is_empty(), "the fake cluster has no jobs");
        async { Ok(Vec::new()) }.boxed_local()
    }

    fn partial_tallies(&self, jobs: Vec<(JobKey, u64)>, _: Duration) -> LocalBoxFuture<'_, JobTallies> {
        assert!(jobs.is_empty(), "the fake cluster has no jobs");
        async { JobTallies::new(0, SHARDS) }.boxed_local()
    }

    fn job_executions(
        &self,
        _: JobExecutionQuery,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<JobExecutionPage, CallError>> {
        unsupported()
    }
}

/// No rule or alarm exists, because `admin` rejects rule changes.
impl RuleApi for FakeBackend {
    fn rules(&self) -> Arc<RuleSet> {
        Arc::default()
    }

    fn alarms(&self, _: AlarmQuery, _: Duration) -> LocalBoxFuture<'_, Result<AlarmPage, CallError>> {
        async { Ok(AlarmPage::default()) }.boxed_local()
    }
}

impl AdminApi for FakeBackend {
    fn status(&self) -> LocalBoxFuture<'_, ClusterStatus> {
        async { self.state.lock().unwrap().status() }.boxed_local()
    }

    fn history(
        &self,
        _: cluster::metrics_history::HistoryTier,
        _: Option<actors::time::Timestamp>,
    ) -> LocalBoxFuture<'_, Vec<NodeHistory>> {
        async { Vec::new() }.boxed_local()
    }

    fn digest(
        &self,
        shard: ShardId,
        index: Option<u64>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<ReplicaStateDigest>, CallError>> {
        self.call_with_fault(deadline, move |state| {
            let applied = Some(index.unwrap_or(state.index));
            let digest = Some(format!("{:032x}", shard.0));
            let answers = |node| ReplicaStateDigest {
                node,
                applied,
                digest: digest.clone(),
                error: None,
            };
            let silent = ReplicaStateDigest {
                node: 3,
                applied: None,
                digest: None,
                error: Some("does not answer".into()),
            };
            Ok(vec![answers(1), answers(2), silent])
        })
    }

    fn set_draining(
        &self,
        _: Option<AuditOrigin>,
        (node, draining): (NodeId, bool),
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<(), CallError>> {
        self.call_with_fault(deadline, move |state| {
            if draining {
                state.draining.insert(node);
            } else {
                state.draining.remove(&node);
            }
            Ok(())
        })
    }

    fn raise_level(&self, _: AuditOrigin, deadline: Duration) -> LocalBoxFuture<'_, Result<Level, CallError>> {
        self.call_with_fault(deadline, |_| Ok(Level::MAX_SUPPORTED))
    }

    fn ask(&self, _node: NodeId, ask: AnyRequest, deadline: Duration) -> LocalBoxFuture<'_, RpcResult> {
        self.call_with_fault(deadline, move |_| match ask {
            AnyRequest::StartScrub(_) => Ok(AnyResponse::from(ScrubReport {
                running: true,
                passes: 1,
                bytes: 2,
            })),
            AnyRequest::StartFlush(_) => Ok(AnyResponse::from(())),
            AnyRequest::ListStoredImages(ListStoredImages(ids)) => Ok(AnyResponse::from(ids)),
            _ => Err(CallError::Unknown),
        })
    }

    fn admin(
        &self,
        _: Option<AuditOrigin>,
        ask: AnyAdminRequest,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Result<AnyAdminResponse, AdminRejection>, CallError>> {
        self.call_with_fault(deadline, move |state| {
            let missing = || AdminRejection {
                kind: AdminRejectionKind::NotFound,
                reason: "there is no such group".into(),
            };
            Ok(match ask {
                AnyAdminRequest::PutEnrollment(PutEnrollment { tenant, id, group, .. }) => {
                    state.groups.insert((tenant, id.clone()), (*group).clone());
                    Ok(AnyAdminResponse::Enrollments(vec![(id, *group)]))
                }
                AnyAdminRequest::DropEnrollment(DeleteEnrollment { tenant, id }) => {
                    match state.groups.remove(&(tenant, id)) {
                        Some(_) => Ok(EnrollmentDeleted.into()),
                        None => Err(missing()),
                    }
                }
                AnyAdminRequest::ReadEnrollments(ReadEnrollments { tenant, id }) => {
                    let matches =
                        |known: &(TenantId, String)| known.0 == tenant && id.as_ref().is_none_or(|id| *id == known.1);
                    let found = state.groups.iter().filter(|(known, _)| matches(known));
                    let found: Vec<_> = found.map(|((_, id), group)| (id.clone(), group.clone())).collect();
                    if id.is_some() && found.is_empty() {
                        Err(missing())
                    } else {
                        Ok(AnyAdminResponse::Enrollments(found))
                    }
                }
                AnyAdminRequest::Remove(RemoveNode { node: 3, dead: true }) => {
                    Ok(NodeRemovalStarted { node: 3 }.into())
                }
                AnyAdminRequest::Rebalance(_) => Ok(AnyAdminResponse::from(RebalanceStarted {
                    replicas: 19,
                    replication: 3,
                })),
                AnyAdminRequest::Admit(newcomer) if newcomer.token.is_some() => Err(AdminRejection {
                    kind: AdminRejectionKind::Forbidden,
                    reason: "no such token".into(),
                }),
                AnyAdminRequest::Admit(newcomer) => Ok(AnyAdminResponse::Admitted(NodeAdmitted {
                    node: newcomer.wanted.unwrap_or(4),
                    shards: SHARDS,
                    peers: vec![(1, "127.0.0.1:1".into())],
                })),
                AnyAdminRequest::AddApiToken(AddApiToken { id, life_ms, token }) => {
                    let created = node_base::clock::now();
                    let token = ApiToken {
                        created,
                        expires: created.plus_millis(life_ms),
                        ..token
                    };
                    self.change(|access| access.tokens.insert(id, token.clone()));
                    Ok(ApiTokenAdded { token }.into())
                }
                // Except for profiles, only definitions that a test has stored can be changed.
                AnyAdminRequest::ChangeDefinition(change)
                    if self.definitions().get(change.key()).is_some()
                        || change.key().1 == cluster::catalog::DefinitionKind::Profile =>
                {
                    let mut all = self.definitions.lock().unwrap();
                    let before = all.get(change.key()).cloned();
                    let at = all.apply(*change).unwrap();
                    let definition = all.get(&at).or(before.as_ref()).unwrap().as_ref().clone();
                    Ok(Box::new(DefinitionChanged {
                        definition,
                        existed: before.is_some(),
                    })
                    .into())
                }
                AnyAdminRequest::ChangeTenant(change) => self.change_tenants(&change),
                AnyAdminRequest::ChangeImage(change) => self.change_images(change),
                AnyAdminRequest::ChangePolicy(change) => self.change_policies(change),
                AnyAdminRequest::ReadPolicy(ReadPolicy { tenant, name }) => {
                    match self.access.borrow().policy(tenant, &name) {
                        Some(policy) => Ok(AnyAdminResponse::Policy(Some(Box::new(policy.clone())))),
                        None => Err(missing()),
                    }
                }
                AnyAdminRequest::RevokeApiToken(RevokeApiToken { id, tenant }) => match self.change(|access| {
                    let known = access.tokens.get(&id)?;
                    let mine = tenant.is_none() || known.tenant == tenant;
                    mine.then(|| access.tokens.remove(&id)).flatten()
                }) {
                    Some(_) => Ok(TokenRevoked.into()),
                    None => Err(AdminRejection {
                        kind: AdminRejectionKind::NotFound,
                        reason: "there is no such token".into(),
                    }),
                },
                _ => Err(AdminRejection {
                    kind: AdminRejectionKind::Conflict,
                    reason: "too few nodes would be left".into(),
                }),
            })
        })
    }
}

impl AuditApi for FakeBackend {
    fn audit(
        &self,
        _: AuditReadRequest,
        _: Option<NodeId>,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditReadResponse, CallError>> {
        async { Err(CallError::Unknown) }.boxed_local()
    }

    fn audit_heads(
        &self,
        _: Vec<TenantId>,
        _: Option<NodeId>,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<(ChainId, AuditChainHead)>, CallError>> {
        async { Ok(Vec::new()) }.boxed_local()
    }

    fn audit_search(
        &self,
        _: AuditSearch,
        _: cluster::audit::AuditOrder,
        _: Duration,
    ) -> LocalBoxFuture<'_, Result<AuditSearchResult, CallError>> {
        async { Ok(AuditSearchResult::default()) }.boxed_local()
    }
}

impl CatalogReader for FakeBackend {
    fn catalog(&self) -> Arc<Catalog> {
        self.catalog.lock().unwrap().clone()
    }

    fn access(&self) -> watch::Receiver<Arc<AccessControl>> {
        self.access.subscribe()
    }

    fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        self.tenants.subscribe()
    }

    fn definitions(&self) -> Arc<Definitions> {
        Arc::new(self.definitions.lock().unwrap().clone())
    }

    fn level(&self) -> Level {
        if self.upgrading.load(Ordering::Relaxed) {
            Level::FIRST
        } else {
            Level::MAX_SUPPORTED
        }
    }

    fn key_protection(&self) -> KeyProtection {
        KeyProtection::default()
    }
}

/// Usage is not accumulated: every request gets a new meter.
impl QuotaApi for FakeBackend {
    fn meter(&self, _: TenantId) -> Arc<Meter> {
        Arc::new(Meter::new(std::time::Instant::now()))
    }

    fn connection_slot(&self, _: TenantId) -> BoxFuture<'_, Option<ConnectionSlot>> {
        panic!("FakeBackend does not implement connection_slot")
    }

    fn tenant_usage(&self) -> LocalBoxFuture<'_, BTreeMap<TenantId, TenantUsage>> {
        async { BTreeMap::new() }.boxed_local()
    }
}

/// No leader is known, so handlers send no requests to shard leaders.
impl ClusterTopology for FakeBackend {
    fn shard_count(&self) -> u16 {
        SHARDS
    }

    fn leader(&self, _: ShardId) -> Option<NodeId> {
        None
    }

    fn listener_addresses(&self) -> LocalBoxFuture<'_, BTreeMap<NodeId, ListenerAddresses>> {
        panic!("FakeBackend does not implement listener_addresses")
    }
}

impl NodeStatus for FakeBackend {
    fn node(&self) -> NodeId {
        1
    }

    fn draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    fn quarantine(&self) -> Option<String> {
        None
    }

    fn faults(&self) -> Option<Arc<Faults>> {
        None
    }

    fn unready_reasons(&self) -> Vec<NodeHealthIssue> {
        let fitness = NodeHealth::default();
        let note = |reason, is: &AtomicBool| fitness.report(reason, is.load(Ordering::Relaxed).then(String::new));
        note(UnhealthyReason::Draining, &self.draining);
        note(UnhealthyReason::Leaderless, &self.leaderless);
        fitness.current()
    }

    fn caught_up(&self) -> bool {
        !self.behind.load(Ordering::Relaxed)
    }

    fn serves_devices(&self) -> bool {
        self.caught_up()
    }

    fn serves_consumers(&self) -> bool {
        self.caught_up()
    }

    fn has_started(&self) -> bool {
        self.caught_up()
    }

    fn is_catalog_lease_healthy(&self) -> bool {
        self.caught_up()
    }

    fn sync_catalog(&self, _: Duration) -> BoxFuture<'_, bool> {
        std::future::ready(self.caught_up()).boxed()
    }
}

/// Fails an operation that the fake does not implement. It does not panic, because several tests call every route and
/// treat status 500 as a failure.
fn unsupported<'a, T: 'a>() -> LocalBoxFuture<'a, Result<T, CallError>> {
    async { Err(CallError::Unknown) }.boxed_local()
}
