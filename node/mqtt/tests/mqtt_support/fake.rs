//! An in-memory cluster for tests. It runs the real device logic and supports fault injection.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use actors::audit::AuditOrigin;
use actors::device::{
    answer, apply, decide, CloudToDeviceMessage, Command, CommandResponse, DeviceState, Event, Policy, ProfileCommand,
    Refusal, TakenMessage, TelemetryRecorded, WriteOrigin,
};
use actors::id::{DeviceId, DeviceKey, GatewayId, NodeId, ShardId, ShardMap, TenantId};
use actors::level::Level;
use actors::ports::{CallError, CallReply, CallResult, Downlink, DownlinkBody, MessagePushed, ReplyTo};
use actors::time::Timestamp;
use actors::wire::receipt::Receipt;
use cluster::api::{DownlinkSink, MessagesTaken, TakeMessages};
use cluster::catalog::{DefinitionChange, Definitions, TenantChange, TenantSettings, Tenants};
use futures::future::BoxFuture;
use node_mqtt::port::{DevicePort, FetchCallback};
use tokio::sync::watch;

/// A fault to inject into one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandFault {
    None,
    NotLeader,
    Overloaded,
    /// The command is lost, and the outcome is reported as unknown.
    UnknownLost,
    /// The command is committed, but the outcome is reported as unknown.
    UnknownCommitted,
}

#[derive(Default)]
struct FakeDevicesState {
    level: Option<Level>,
    devices: BTreeMap<DeviceKey, DeviceState>,
    rows: Vec<(DeviceKey, TelemetryRecorded)>,
    contents: BTreeMap<(DeviceKey, u64), CloudToDeviceMessage>,
    /// Faults for the next message fetches.
    take_faults: VecDeque<CommandFault>,
    taken: u64,
    /// Faults for the next commands with an ordinal.
    faults: VecDeque<CommandFault>,
    /// Faults for the next `OpenSession` commands.
    open_faults: VecDeque<CommandFault>,
    held: Vec<(ReplyTo, CallResult)>,
    /// Held responses to message fetches.
    held_takes: Vec<(FetchCallback, Result<MessagesTaken, CallError>)>,
    index: u64,
    submitted: u64,
    announced: u64,
    /// The tenant's quota allows no further device.
    is_tenant_full: bool,
}

pub struct FakeDevices {
    inner: Mutex<FakeDevicesState>,
    sink: Arc<dyn DownlinkSink>,
    policy: Policy,
    /// Responses are held until [`FakeDevices::release`].
    hold: AtomicBool,
    full: AtomicBool,
    draining: AtomicBool,
    drained: AtomicBool,
    /// The node has just started and has not caught up.
    behind: AtomicBool,
    catalog_unreachable: AtomicBool,
    leader: AtomicU64,
    term: AtomicU64,
    changes: watch::Sender<u64>,
    tenants: watch::Sender<Arc<Tenants>>,
    definitions: watch::Sender<Arc<Definitions>>,
}

const GATEWAY: GatewayId = GatewayId { node: 1, boot: 7 };

pub fn key(id: &str) -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap())
}

impl FakeDevices {
    pub fn new(sink: Arc<dyn DownlinkSink>) -> Arc<Self> {
        let policy = Policy {
            auto_register: true,
            open_devices: true,
            ..Policy::default()
        };
        Arc::new(Self {
            inner: Mutex::default(),
            sink,
            policy,
            hold: AtomicBool::new(false),
            full: AtomicBool::new(false),
            draining: AtomicBool::new(false),
            drained: AtomicBool::new(false),
            behind: AtomicBool::new(false),
            catalog_unreachable: AtomicBool::new(false),
            leader: AtomicU64::new(1),
            term: AtomicU64::new(1),
            changes: watch::Sender::new(0),
            tenants: watch::Sender::default(),
            definitions: watch::Sender::default(),
        })
    }

    /// Sets whether the node rejects telemetry because its disk is full.
    pub fn set_full(&self, full: bool) {
        self.full.store(full, Ordering::SeqCst);
    }

    pub fn state(&self, id: &str) -> DeviceState {
        self.inner
            .lock()
            .unwrap()
            .devices
            .get(&key(id))
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the bodies stored for a device, in seq order.
    pub fn bodies(&self, id: &str) -> Vec<String> {
        let rows = self.rows(id);
        rows.iter()
            .map(|row| String::from_utf8_lossy(&row.telemetry.body).into_owned())
            .collect()
    }

    pub fn rows(&self, id: &str) -> Vec<TelemetryRecorded> {
        let key = key(id);
        let inner = self.inner.lock().unwrap();
        inner
            .rows
            .iter()
            .filter(|(k, _)| *k == key)
            .map(|(_, row)| row.clone())
            .collect()
    }

    pub fn fail_next(&self, faults: impl IntoIterator<Item = CommandFault>) {
        self.inner.lock().unwrap().faults.extend(faults);
    }

    pub fn fail_next_open(&self, faults: impl IntoIterator<Item = CommandFault>) {
        self.inner.lock().unwrap().open_faults.extend(faults);
    }

    pub fn fail_next_take(&self, faults: impl IntoIterator<Item = CommandFault>) {
        self.inner.lock().unwrap().take_faults.extend(faults);
    }

    /// Returns the number of message fetches so far.
    pub fn takes(&self) -> u64 {
        self.inner.lock().unwrap().taken
    }

    pub fn hold(&self) {
        self.hold.store(true, Ordering::SeqCst);
    }

    pub fn held(&self) -> usize {
        self.inner.lock().unwrap().held.len()
    }

    /// Sends the held responses, newest first.
    pub fn release(&self) {
        self.hold.store(false, Ordering::SeqCst);
        let held = std::mem::take(&mut self.inner.lock().unwrap().held);
        for (reply, result) in held.into_iter().rev() {
            reply.send(result);
        }
        let held = std::mem::take(&mut self.inner.lock().unwrap().held_takes);
        for (reply, result) in held.into_iter().rev() {
            reply(result);
        }
    }

    pub fn submitted(&self) -> u64 {
        self.inner.lock().unwrap().submitted
    }

    pub fn announced(&self) -> u64 {
        self.inner.lock().unwrap().announced
    }

    pub fn set_level(&self, level: Level) {
        self.inner.lock().unwrap().level = Some(level);
    }

    pub fn set_draining(&self) {
        self.draining.store(true, Ordering::SeqCst);
    }

    pub fn set_drained(&self) {
        self.set_draining();
        self.drained.store(true, Ordering::SeqCst);
    }

    pub fn set_caught_up(&self, caught_up: bool) {
        self.behind.store(!caught_up, Ordering::SeqCst);
    }

    pub fn set_catalog_reachable(&self, is_reachable: bool) {
        self.catalog_unreachable.store(!is_reachable, Ordering::SeqCst);
    }

    pub fn change_leader(&self) {
        self.leader.fetch_add(1, Ordering::SeqCst);
        self.start_term();
    }

    pub fn report_lost_downlinks(&self) {
        self.sink.on_downlinks_lost(self.leader.load(Ordering::SeqCst));
    }

    pub fn start_term(&self) {
        self.term.fetch_add(1, Ordering::SeqCst);
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// Runs an operator command on a device of the default tenant.
    pub fn operate(&self, id: &str, command: Command) -> CallResult {
        self.operate_on(&key(id), command)
    }

    /// Runs an operator command on a device of any tenant.
    pub fn operate_on(&self, key: &DeviceKey, command: Command) -> CallResult {
        let mut inner = self.inner.lock().unwrap();
        let (result, downlinks) = self.run(&mut inner, key, &command);
        drop(inner);
        downlinks.into_iter().for_each(|downlink| self.sink.deliver(downlink));
        result
    }

    /// Creates a tenant with the host name `{name}.test`, or enables or disables it.
    pub fn tenant(&self, name: &str, enabled: bool) -> TenantId {
        let tenants = self.tenants.borrow().clone();
        let settings = TenantSettings {
            hosts: Some(vec![format!("{name}.test")]),
            enabled: Some(enabled),
            ..TenantSettings::default()
        };
        let (name, at) = (name.to_owned(), Timestamp(1));
        let change = match tenants.by_name(&name) {
            None => TenantChange::Create {
                name: name.clone(),
                settings,
                at,
            },
            Some(_) => TenantChange::Set {
                name: name.clone(),
                settings,
                if_version: None,
                at,
            },
        };
        let changed = tenants.with_change(&change).unwrap();
        let id = changed.by_name(&name).unwrap().id;
        self.tenants.send_replace(Arc::new(changed));
        id
    }

    pub fn define(&self, change: DefinitionChange) {
        let mut definitions = Definitions::clone(&self.definitions.borrow());
        definitions.apply(change).unwrap();
        self.definitions.send_replace(Arc::new(definitions));
    }

    pub fn sink(&self) -> &dyn DownlinkSink {
        &*self.sink
    }

    pub fn forget_definitions(&self) {
        self.definitions.send_replace(Arc::default());
    }

    pub fn set_tenant_full(&self) {
        self.inner.lock().unwrap().is_tenant_full = true;
    }

    /// Returns a debug dump of all data of a tenant's devices.
    pub fn dump_tenant(&self, tenant: TenantId) -> String {
        let inner = self.inner.lock().unwrap();
        let devices: Vec<_> = inner.devices.iter().filter(|(key, _)| key.tenant == tenant).collect();
        let rows: Vec<_> = inner.rows.iter().filter(|(key, _)| key.tenant == tenant).collect();
        let contents: Vec<_> = inner
            .contents
            .iter()
            .filter(|((key, _), _)| key.tenant == tenant)
            .collect();
        format!("{devices:?} {rows:?} {contents:?}")
    }

    /// Runs an operator command and drops the resulting downlinks.
    pub fn operate_silently(&self, id: &str, command: Command) {
        let mut inner = self.inner.lock().unwrap();
        self.run(&mut inner, &key(id), &command).0.unwrap();
    }

    fn fault(inner: &mut FakeDevicesState, command: &Command) -> CommandFault {
        let queue = match command {
            _ if command.open_session().is_some() => &mut inner.open_faults,
            Command::Subscribe { .. }
            | Command::Unsubscribe { .. }
            | Command::Rejections(_)
            | Command::ExactlyOnce(_)
            | Command::RecordTelemetry {
                origin: WriteOrigin::Session { .. },
                ..
            }
            | Command::UpdateTwin {
                origin: WriteOrigin::Session { .. },
                ..
            } => &mut inner.faults,
            _ => return CommandFault::None,
        };
        queue.pop_front().unwrap_or(CommandFault::None)
    }

    fn run(&self, inner: &mut FakeDevicesState, key: &DeviceKey, command: &Command) -> (CallResult, Vec<Downlink>) {
        let before = inner.devices.get(key).cloned().unwrap_or_default();
        let now = Timestamp(1_700_000_000_000);
        let events = match decide(key, &before, command, &self.policy, now) {
            Ok(events) => events,
            Err(refusal) => return (Err(CallError::Refused(refusal)), Vec::new()),
        };
        let mut after = before.clone();
        let mut seq = 0;
        for event in &events {
            apply(&mut after, event, now).expect("decided events apply");
            if let Event::TelemetryRecorded(row) = event {
                seq = row.seq;
                inner.rows.push((key.clone(), (**row).clone()));
            }
            if let Event::MessageQueued(queued) = event {
                inner
                    .contents
                    .insert((key.clone(), queued.number), queued.message.clone());
            }
        }
        inner.devices.insert(key.clone(), after.clone());
        inner.index += 1;
        let receipt = (!events.is_empty()).then_some(Receipt {
            shard: ShardId(0),
            term: 1,
            index: inner.index,
            seq,
        });
        let reply = CallReply {
            answer: answer(&key.device, &before, &after, command, &events),
            receipt,
        };
        (Ok(reply), downlinks(key, (&before, &after), &events))
    }
}

/// Returns the downlinks that a device actor would send for these events.
fn downlinks(key: &DeviceKey, (before, after): (&DeviceState, &DeviceState), events: &[Event]) -> Vec<Downlink> {
    let Some((gateway, session)) = before.connected_via().zip(before.session.as_deref()) else {
        return Vec::new();
    };
    let downlink = |body| Downlink {
        gateway,
        key: key.clone(),
        generation: session.generation,
        body,
    };
    let mut downlinks = Vec::new();
    for event in events {
        match event {
            Event::SessionOpened(_) => downlinks.push(downlink(DownlinkBody::TakenOver)),
            Event::StatusChanged { .. } | Event::DeviceDeleted => downlinks.push(downlink(DownlinkBody::NotAuthorised)),
            Event::GatewayAssigned { gateway } if session.via.is_some() && session.via != *gateway => {
                downlinks.push(downlink(DownlinkBody::NotAuthorised));
            }
            Event::TwinSectionChanged(changed) if changed.section == actors::device::TwinSection::Desired => {
                let json = format!(r#"{{"changed":true,"$version":{}}}"#, changed.section_version);
                downlinks.push(downlink(DownlinkBody::DesiredChanged {
                    json,
                    qos: actors::device::Qos::AtLeastOnce,
                    version: changed.section_version,
                }));
            }
            Event::MessageQueued(queued) => downlinks.push(downlink(message(after, queued.number, &queued.message))),
            Event::DeadLetterReplayed { .. } | Event::DeliveryReminded { next: Some(_) } => {
                downlinks.push(downlink(DownlinkBody::MessagesWaiting));
            }
            _ => {}
        }
    }
    downlinks
}

fn message(after: &DeviceState, number: u64, message: &CloudToDeviceMessage) -> DownlinkBody {
    let queue = &after.messages().queue;
    let at = queue
        .iter()
        .position(|queued| queued.number == number)
        .expect("it was queued just now");
    if queue[at].generation == 0 {
        return DownlinkBody::MessagesWaiting;
    }
    DownlinkBody::Message(Box::new(MessagePushed {
        previous: at.checked_sub(1).map_or(0, |before| queue[before].number),
        taken: TakenMessage::from(&queue[at]),
        message: message.clone(),
    }))
}

impl DevicePort for FakeDevices {
    fn level(&self) -> Level {
        self.inner.lock().unwrap().level.unwrap_or(Level::MAX_SUPPORTED)
    }

    fn submit(&self, device: DeviceKey, command: Command, reply: ReplyTo) {
        let mut inner = self.inner.lock().unwrap();
        inner.submitted += 1;
        if matches!(command, Command::AnnounceSession { .. }) {
            inner.announced += 1;
        }
        let fault = Self::fault(&mut inner, &command);
        let (result, downlinks) = match fault {
            CommandFault::None => self.run(&mut inner, &device, &command),
            CommandFault::NotLeader => {
                let not_leader = CallError::no_leader(ShardId(0));
                (Err(not_leader), Vec::new())
            }
            CommandFault::Overloaded => (Err(CallError::Overloaded { what: "test".into() }), Vec::new()),
            CommandFault::UnknownLost => (Err(CallError::Unknown), Vec::new()),
            CommandFault::UnknownCommitted => (Err(CallError::Unknown), self.run(&mut inner, &device, &command).1),
        };
        let hold = self.hold.load(Ordering::SeqCst) && command.open_session().is_none();
        if hold {
            inner.held.push((reply, result));
            return;
        }
        drop(inner);
        reply.send(result);
        downlinks.into_iter().for_each(|downlink| self.sink.deliver(downlink));
    }

    fn take_messages(&self, device: DeviceKey, take: TakeMessages, reply: FetchCallback) {
        let mut inner = self.inner.lock().unwrap();
        inner.taken += 1;
        let fault = inner.take_faults.pop_front();
        if fault == Some(CommandFault::UnknownLost) {
            return reply(Err(CallError::Unknown));
        }
        let command = Command::TakeMessages {
            generation: take.generation,
            held: take.held,
            count_max: take.count_max,
        };
        let (result, _) = self.run(&mut inner, &device, &command);
        if fault == Some(CommandFault::UnknownCommitted) {
            return reply(Err(CallError::Unknown));
        }
        let result = result.map(|done| {
            let CommandResponse::MessagesTaken { taken, more, ended } = done.answer else {
                return MessagesTaken::default();
            };
            let content = |taken: TakenMessage| {
                let message = inner.contents[&(device.clone(), taken.row)].clone();
                (taken, message)
            };
            MessagesTaken {
                messages: taken.into_iter().map(content).collect(),
                more,
                ended,
            }
        });
        if self.hold.load(Ordering::SeqCst) {
            inner.held_takes.push((reply, result))
        } else {
            reply(result)
        }
    }

    fn definitions(&self) -> watch::Receiver<Arc<Definitions>> {
        self.definitions.subscribe()
    }

    fn resolve_child<'a>(
        &'a self,
        gateway: &'a DeviceKey,
        name: &'a DeviceId,
        _: AuditOrigin,
    ) -> BoxFuture<'a, Result<DeviceId, CallError>> {
        let (tenant, gateway) = (gateway.tenant, gateway.device.clone());
        let mut inner = self.inner.lock().unwrap();
        let (mut own, mut free) = (None, None);
        for id in cluster::child_ids::candidates(&gateway, name) {
            let key = DeviceKey::new(tenant, id);
            match inner.devices.get(&key).and_then(|it| it.registration.as_ref()) {
                Some(it) if it.gateway.as_ref() == Some(&gateway) => own = own.or(Some(key.device)),
                Some(_) => {}
                None => free = free.or(Some(key)),
            }
        }
        let result = match (own, free) {
            (Some(id), _) => Ok(id),
            (None, None) => Err(CallError::Refused(Refusal::NotGateway { gateway })),
            (None, Some(_)) if inner.is_tenant_full => Err(CallError::Refused(Refusal::TenantFull { max: 1 })),
            (None, Some(key)) => {
                let command = Command::from(ProfileCommand::RegisterChild { gateway });
                let registered = self.run(&mut inner, &key, &command).0;
                registered.map(|_| key.device)
            }
        };
        Box::pin(std::future::ready(result))
    }

    fn children_of<'a>(&'a self, gateway: &'a DeviceKey) -> BoxFuture<'a, Result<Vec<DeviceId>, CallError>> {
        let inner = self.inner.lock().unwrap();
        let children = inner.devices.iter().filter(|(key, state)| {
            let parent = state.registration.as_ref().and_then(|it| it.gateway.as_ref());
            key.tenant == gateway.tenant && parent == Some(&gateway.device)
        });
        let children: Vec<DeviceId> = children.map(|(key, _)| key.device.clone()).collect();
        Box::pin(std::future::ready(Ok(children)))
    }

    fn refuses_telemetry(&self) -> Option<&'static str> {
        self.full.load(Ordering::SeqCst).then_some("disk_nearly_full")
    }

    fn shard_of(&self, device: &DeviceKey) -> ShardId {
        ShardMap::new(16).shard_of(device)
    }

    fn leader(&self, _: ShardId) -> Option<NodeId> {
        Some(self.leader.load(Ordering::SeqCst))
    }

    fn leader_term(&self, _: ShardId) -> Option<u64> {
        Some(self.term.load(Ordering::SeqCst))
    }

    fn leadership_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn gateway(&self) -> GatewayId {
        GATEWAY
    }

    fn tenants(&self) -> watch::Receiver<Arc<Tenants>> {
        self.tenants.subscribe()
    }

    fn draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }

    fn drained(&self) -> bool {
        self.drained.load(Ordering::SeqCst)
    }

    fn caught_up(&self) -> bool {
        !self.behind.load(Ordering::SeqCst)
    }

    fn is_catalog_reachable(&self) -> bool {
        !self.catalog_unreachable.load(Ordering::SeqCst)
    }
}

/// Returns whether the command succeeded.
pub fn is_done(result: &CallResult) -> bool {
    matches!(result, Ok(reply) if !matches!(reply.answer, CommandResponse::Refused(_)))
}
