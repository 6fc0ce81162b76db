//! In-memory fake cluster with a single shard leader that fails only when a test injects a fault.
//!
//! Devices use the real logic of `actors::device`; only replication and storage are omitted.

mod backend;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::device::{
    answer, apply, decide, device_view, CloudToDeviceMessage, Command, CommandResponse, DeviceState, Event, Policy,
    TwinSection,
};
use actors::expr::{DeviceFacts, Expr};
use actors::id::{DeviceKey, NodeId, ShardId, ShardMap, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallReply, CallResult};
use actors::time::Timestamp;
use actors::wire::receipt::Receipt;
use cluster::admin::*;
use cluster::api::*;
use cluster::catalog::images::ImageRefusal;
use cluster::catalog::policy::WhichKey;
use cluster::catalog::tenants::TenantRefusal;
use cluster::catalog::{
    AccessControl, Catalog, Definitions, EnrollmentGroup, ImageChange, ImageRegistry, PolicyChange, TenantChange,
    Tenants,
};
use futures::future::LocalBoxFuture;
use futures::FutureExt as _;
use node_live::source::LiveSource;
use tokio::sync::watch;

pub const SHARDS: u16 = 4;
/// The time at which the clock of the shard leaders starts.
const START_MS: u64 = 1_700_000_000_000;

/// A fault injected into the next backend call.
pub enum InjectedCallFault {
    Error(CallError),
    /// The call succeeds after this delay.
    Delay(Duration),
    /// The call succeeds; used to defer a fault to a later call.
    PassThrough,
    /// The call never completes.
    Hang,
    Panic,
}

#[derive(Debug, Default)]
struct FakeDevice {
    state: DeviceState,
    rows: Vec<TelemetryRow>,
    contents: BTreeMap<u64, CloudToDeviceMessage>,
    feedback: Vec<FeedbackRow>,
}

impl FakeDevice {
    fn document(&self, section: TwinSection) -> Result<serde_json::Value, serde_json::Error> {
        let json = self.state.twin.section(section).json.as_deref();
        serde_json::from_str(json.unwrap_or("{}"))
    }
}

#[derive(Default)]
struct FakeClusterState {
    devices: BTreeMap<DeviceKey, FakeDevice>,
    index: u64,
    now_ms: u64,
    draining: BTreeSet<NodeId>,
    faults: VecDeque<InjectedCallFault>,
    groups: BTreeMap<(TenantId, String), EnrollmentGroup>,
}

/// Recorded method calls and the queued results for the next ones.
#[derive(Default)]
pub struct RecordedMethodCalls {
    pub requests: Vec<(DeviceKey, String, String, Duration)>,
    pub results: VecDeque<MethodResult>,
}

#[derive(Default)]
pub struct FakeBackend {
    state: Mutex<FakeClusterState>,
    pub calls: Mutex<RecordedMethodCalls>,
    /// Every command received over HTTP.
    pub commands: Mutex<Vec<Command>>,
    /// Timeout passed with the last command.
    pub last_timeout: Mutex<Duration>,
    pub draining: AtomicBool,
    pub leaderless: AtomicBool,
    /// Some nodes support only the first feature level.
    pub upgrading: AtomicBool,
    /// The node has just started and has not caught up.
    pub behind: AtomicBool,
    /// Enables feeds, which stay empty.
    pub has_empty_feeds: AtomicBool,
    /// A read of a feed has arrived.
    pub was_feed_read: AtomicBool,
    pub access: watch::Sender<Arc<AccessControl>>,
    pub catalog: Mutex<Arc<Catalog>>,
    pub definitions: Mutex<Definitions>,
    pub tenants: watch::Sender<Arc<Tenants>>,
    pub images: watch::Sender<Arc<ImageRegistry>>,
}

impl FakeBackend {
    pub fn inject_fault(&self, inject_fault: InjectedCallFault) {
        self.state.lock().unwrap().faults.push_back(inject_fault);
    }

    /// Modifies the access control state.
    fn change<T>(&self, change: impl FnOnce(&mut AccessControl) -> T) -> T {
        let mut changed = None;
        self.access
            .send_modify(|access| changed = Some(change(Arc::make_mut(access))));
        changed.expect("the closure was called")
    }

    /// Dumps all state of a tenant as text.
    pub fn dump_tenant(&self, tenant: TenantId) -> String {
        let state = self.state.lock().unwrap();
        let devices: Vec<_> = state.devices.iter().filter(|(key, _)| key.tenant == tenant).collect();
        let groups: Vec<_> = state.groups.iter().filter(|((of, _), _)| *of == tenant).collect();
        let access = self.access.borrow();
        let tokens: Vec<_> = access
            .tokens
            .iter()
            .filter(|(_, token)| token.tenant == Some(tenant))
            .collect();
        let policies = access.policies_of(tenant).map(|(name, policy)| {
            let keys = (&policy.primary.0, &policy.secondary.0);
            (name.to_owned(), policy.clone(), keys.0.clone(), keys.1.clone())
        });
        let policies: Vec<_> = policies.collect();
        let itself = self.tenants.borrow().get(tenant).cloned();
        // The `Debug` output of keys is redacted.
        let keys = groups.iter().map(|(_, group)| (&group.primary.0, &group.secondary.0));
        let keys: Vec<_> = keys.collect();
        format!("{devices:?} {groups:?} {keys:?} {tokens:?} {policies:?} {itself:?}")
    }

    /// Applies a policy change as the catalog does, without its limits.
    fn change_policies(&self, change: PolicyChange) -> Result<AnyAdminResponse, AdminRejection> {
        let change = change.with_requester(node_base::clock::now(), None);
        let (tenant, name) = change.target();
        let at = (tenant, name.to_owned());
        let denied = |kind| AdminRejection {
            kind,
            reason: format!("policy {} already exists or was not found", at.1),
        };
        self.change(|access| {
            match (change.clone(), access.policies.get_mut(&at)) {
                (PolicyChange::Create { policy, .. }, None) => {
                    access.policies.insert(at.clone(), *policy);
                }
                (PolicyChange::Create { .. }, Some(_)) => return Err(denied(AdminRejectionKind::Conflict)),
                (PolicyChange::Renew { which, key, .. }, Some(policy)) => match which {
                    WhichKey::Primary => policy.primary = key,
                    WhichKey::Secondary => policy.secondary = key,
                },
                (PolicyChange::Delete { .. }, Some(_)) => {
                    access.policies.remove(&at);
                }
                (_, None) => return Err(denied(AdminRejectionKind::NotFound)),
            }
            Ok(AnyAdminResponse::Policy(
                access.policies.get(&at).cloned().map(Box::new),
            ))
        })
    }

    /// Creates or updates a tenant.
    fn change_tenants(&self, change: &TenantChange) -> Result<AnyAdminResponse, AdminRejection> {
        let (TenantChange::Create { name, .. } | TenantChange::Set { name, .. }) = change;
        let changed = self.tenants.borrow().with_change(change);
        let changed = changed.map_err(|refusal| AdminRejection {
            kind: match refusal {
                TenantRefusal::Missing(_) => AdminRejectionKind::NotFound,
                TenantRefusal::Stale(_) => AdminRejectionKind::Stale,
                TenantRefusal::Taken(_) => AdminRejectionKind::Conflict,
                TenantRefusal::Invalid(_) => AdminRejectionKind::Invalid,
            },
            reason: refusal.to_string(),
        })?;
        let tenant = changed
            .by_name(name)
            .cloned()
            .expect("the tenant exists after the change");
        self.tenants.send_replace(Arc::new(changed));
        Ok(AnyAdminResponse::TenantChanged(Box::new(tenant)))
    }

    fn change_images(&self, change: ImageChange) -> Result<AnyAdminResponse, AdminRejection> {
        let mut images = ImageRegistry::clone(&self.images.borrow());
        let (tenant, id) = change.key();
        let before = images.get(tenant, id).cloned();
        images.apply(change).map_err(|refusal| AdminRejection {
            kind: match refusal {
                ImageRefusal::Missing => AdminRejectionKind::NotFound,
                _ => AdminRejectionKind::Conflict,
            },
            reason: refusal.to_string(),
        })?;
        let after = images.get(tenant, id).cloned();
        self.images.send_replace(Arc::new(images));
        Ok(AnyAdminResponse::Image(ImageChanged {
            existed: before.is_some(),
            image: before.or(after).expect("the image exists before or after the change"),
        }))
    }

    /// Number of injected faults that have not been consumed.
    pub fn pending_faults(&self) -> usize {
        self.state.lock().unwrap().faults.len()
    }

    /// Sets the clock of the shard leaders. It advances by one millisecond before each command.
    pub fn set_leader_time(&self, time: Timestamp) {
        self.state.lock().unwrap().now_ms = time.0 - START_MS;
    }

    /// Runs a command directly, bypassing HTTP.
    pub fn run(&self, key: &DeviceKey, command: &Command) -> CallResult {
        self.state.lock().unwrap().run(key, command)
    }

    /// Runs a backend call, applying the next injected fault if there is one.
    fn call_with_fault<'a, T: 'a>(
        &'a self,
        deadline: Duration,
        call: impl FnOnce(&mut FakeClusterState) -> Result<T, CallError> + 'a,
    ) -> LocalBoxFuture<'a, Result<T, CallError>> {
        assert!(deadline <= Duration::from_secs(60));
        async move {
            let fault = self.state.lock().unwrap().faults.pop_front();
            match fault {
                Some(InjectedCallFault::Error(error)) => Err(error),
                Some(InjectedCallFault::Delay(by)) => {
                    tokio::time::sleep(by).await;
                    call(&mut self.state.lock().unwrap())
                }
                Some(InjectedCallFault::Hang) => futures::future::pending().await,
                Some(InjectedCallFault::Panic) => panic!("injected panic"),
                Some(InjectedCallFault::PassThrough) | None => call(&mut self.state.lock().unwrap()),
            }
        }
        .boxed_local()
    }
}

impl FakeClusterState {
    fn run(&mut self, key: &DeviceKey, command: &Command) -> CallResult {
        self.now_ms += 1;
        let now = Timestamp(START_MS + self.now_ms);
        let stored = self.devices.entry(key.clone()).or_default();
        let before = stored.state.clone();
        let policy = Policy {
            open_devices: true,
            ..Policy::default()
        };
        let events = decide(key, &before, command, &policy, now)?;
        if !events.is_empty() {
            self.index += 1;
        }
        let mut receipt = Receipt {
            shard: ShardMap::new(SHARDS).shard_of(key),
            term: 1,
            index: self.index,
            seq: 0,
        };
        for event in &events {
            if let Event::MessageEnded {
                number,
                outcome,
                feedback_seq,
                ..
            } = event
            {
                let queued = stored.state.messages().queued(*number).expect("decided events fit");
                stored.feedback.push(FeedbackRow {
                    seq: *feedback_seq,
                    message_id: queued.id.to_string(),
                    outcome: *outcome,
                    at: now,
                    enqueued_at: queued.enqueued_at,
                    deliveries: queued.deliveries,
                });
            }
            apply(&mut stored.state, event, now).expect("decided events apply");
            match event {
                Event::TelemetryRecorded(recorded) => {
                    receipt.seq = recorded.seq;
                    stored.rows.push(TelemetryRow {
                        seq: recorded.seq,
                        enqueued_at: now,
                        receipt,
                        will: recorded.will,
                        telemetry: recorded.telemetry.clone(),
                    });
                }
                Event::MessageQueued(queued) => {
                    stored.contents.insert(queued.number, queued.message.clone());
                }
                Event::DeviceDeleted => stored.rows.clear(),
                _ => {}
            }
        }
        Ok(CallReply {
            answer: answer(&key.device, &before, &stored.state, command, &events),
            receipt: (!events.is_empty()).then_some(receipt),
        })
    }

    fn telemetry(&mut self, key: &DeviceKey, query: &TelemetryQuery) -> Result<TelemetryPage, CallError> {
        self.run(key, &Command::ReadDevice)?;
        let stored = &self.devices[key];
        let matches = |row: &&TelemetryRow| {
            row.seq > query.after_seq
                && query.from.is_none_or(|from| row.enqueued_at >= from)
                && query.to.is_none_or(|to| row.enqueued_at < to)
        };
        let mut rows: Vec<_> = stored.rows.iter().filter(matches).cloned().collect();
        let more = rows.len() > query.limit as usize;
        rows.truncate(query.limit as usize);
        let next = rows.last().filter(|_| more).map(|row| row.seq);
        Ok(TelemetryPage { rows, next })
    }

    fn messages(&mut self, key: &DeviceKey, query: &MessageQuery) -> Result<MessagePage, CallError> {
        self.run(key, &Command::ReadMessages)?;
        let stored = &self.devices[key];
        let messages = stored.state.messages();
        let row = |number, row, state, enqueued_at, expires_at, deliveries| MessageRow {
            number,
            state,
            enqueued_at,
            expires_at,
            deliveries,
            receipt: "0-1-1-0".parse().expect("a valid receipt"),
            message: stored.contents[&row].clone(),
        };
        let queue = messages.queue.iter().map(|q| {
            let expires_at = Some(q.expires_at);
            row(
                q.number,
                q.row,
                MessageState::Queued,
                q.enqueued_at,
                expires_at,
                q.deliveries,
            )
        });
        let dead = messages.dead.iter().map(|d| {
            let state = MessageState::Dead {
                reason: d.reason,
                at: d.died_at,
            };
            row(d.number, d.row, state, d.enqueued_at, None, d.deliveries)
        });
        let is_dead = |row: &MessageRow| matches!(row.state, MessageState::Dead { .. });
        let mut rows: Vec<_> = queue
            .chain(dead)
            .filter(|row| row.number > query.after_number)
            .collect();
        rows.retain(|row| match &query.which {
            MessageSelection::Queue => !is_dead(row),
            MessageSelection::Dead => is_dead(row),
            MessageSelection::Id(id) => row.message.id == *id,
        });
        let more = rows.len() > query.limit as usize;
        rows.truncate(query.limit as usize);
        let next = rows.last().filter(|_| more).map(|row| row.number);
        Ok(MessagePage { rows, next })
    }

    fn feedback(&mut self, key: &DeviceKey, (after_seq, limit): (u64, u32)) -> Result<FeedbackPage, CallError> {
        self.run(key, &Command::ReadDevice)?;
        let mut rows = self.devices[key].feedback.clone();
        rows.retain(|row| row.seq > after_seq);
        let more = rows.len() > limit as usize;
        rows.truncate(limit as usize);
        let next = rows.last().filter(|_| more).map(|row| row.seq);
        Ok(FeedbackPage { rows, next })
    }

    /// Returns the tenant's devices that match the filter, with their twins.
    fn matching_devices(&self, tenant: TenantId, filter: Option<&Expr>) -> Vec<FoundDevice> {
        let of_tenant = self.devices.iter().filter(|(key, _)| key.tenant == tenant);
        let found = of_tenant.filter_map(|(key, stored)| {
            let view = device_view(&key.device, &stored.state)?;
            let fits = filter.is_none_or(|filter| filter.selects(&view, |section| stored.document(section)).unwrap());
            let twin = answer(&key.device, &stored.state, &stored.state, &Command::ReadTwin, &[]);
            let CommandResponse::Twin(twin) = twin else { return None };
            fits.then_some(FoundDevice {
                view,
                twin: Some(*twin),
            })
        });
        found.collect()
    }

    fn find(&self, query: &DeviceQuery, with_twins: bool) -> FoundPage {
        let mut devices = self.matching_devices(query.tenant, query.filter.as_ref());
        devices.retain(|found| query.after.as_ref().is_none_or(|after| found.view.id > *after));
        let more = devices.len() > query.limit as usize;
        devices.truncate(query.limit as usize);
        if !with_twins {
            devices.iter_mut().for_each(|found| found.twin = None);
        }
        FoundPage {
            next: devices.last().filter(|_| more).map(|found| found.view.id.clone()),
            devices,
            as_of: vec![self.index; usize::from(SHARDS)],
        }
    }

    fn count(&self, query: &CountQuery) -> DeviceCount {
        let mut tally = DeviceCount {
            as_of: vec![self.index; usize::from(SHARDS)],
            ..DeviceCount::default()
        };
        for found in self.matching_devices(query.tenant, query.filter.as_ref()) {
            let stored = &self.devices[&DeviceKey::new(query.tenant, found.view.id.clone())];
            let mut facts = DeviceFacts::new(&found.view);
            let mut read = |section| stored.document(section);
            let labels = query
                .by
                .iter()
                .map(|name| facts.evaluate_lazily(&mut read, |facts| name.label(facts)));
            tally.add(labels.collect::<Result<_, _>>().unwrap(), 1);
        }
        tally
    }

    fn status(&self) -> ClusterStatus {
        let shard = |id| ShardGroupStatus {
            progress: None,
            id,
            leader: Some(1),
            term: 1,
            voters: vec![1, 2, 3],
            learners: vec![],
            applied: self.index,
            committed: self.index,
            lag: vec![(2, 0), (3, 5)],
            fault: None,
            target: vec![1, 2, 3],
        };
        let node = |id| ClusterNodeStatus {
            id,
            zone: format!("zone-{id}"),
            state: if self.draining.contains(&id) {
                NodeState::Draining
            } else {
                NodeState::Up
            },
            version: "0.1.0".into(),
            level: Level::MAX_SUPPORTED,
            mqtt: "127.0.0.1:18830".into(),
            http: "127.0.0.1:18831".into(),
            peer: "127.0.0.1:18832".into(),
            leads: 1,
            fault: None,
            repaired: None,
            scrub: None,
            replicas: 2,
            unfit: Vec::new(),
            ready: true,
        };
        ClusterStatus {
            epoch: 7,
            cluster_id: "test".into(),
            answered_by: 1,
            nodes: (1..=3).map(node).collect(),
            shards: (0..SHARDS).map(|id| shard(ShardId(id))).collect(),
            catalog: shard(ShardId::CATALOG),
            replication: 3,
            moving: None,
            next_node: 4,
            level: Level::MAX_SUPPORTED,
            tokens: Vec::new(),
        }
    }
}

impl LiveSource for FakeBackend {
    fn shards(&self) -> u16 {
        SHARDS
    }

    fn shard_for(&self, device: &DeviceKey) -> ShardId {
        ShardMap::new(SHARDS).shard_of(device)
    }

    /// The feed is always empty.
    fn page(&self, query: LiveQuery, _: usize) -> LocalBoxFuture<'_, Result<LivePage, CallError>> {
        async move {
            if query.after.is_some() {
                futures::future::pending::<()>().await;
            }
            Ok(LivePage {
                term_before: Some(1),
                ..LivePage::default()
            })
        }
        .boxed_local()
    }
}
