//! The actor of one active device.
//!
//! It decides each command against its speculative state, applies the resulting events, submits them to the journal
//! with the reply callback, and takes the next message. It never waits for disk I/O and never reports success itself;
//! the journal replies after the commit.

use crate::edge;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use actix::{Actor, Addr, Context, Handler, Message};

use super::downlink::{downlinks, notify_edges};
use super::live_policy::LivePolicy;
use super::spawn::{DeviceSpawner, DeviceTask};
use crate::device::{
    answer, apply, decide, fork_event, Command, CommandResponse, DeviceState, DeviceTwin, Duplicate, Event,
    FailoverMark, Policy, RecoveryCommand, Refusal, VersionFloor,
};
use crate::id::{DeviceKey, TenantId};
use crate::ports::{Downlink, EventJournal, ReplyTo, Submission, Ticket};
use crate::rules::{self, RecentOutages, RuleEvalCache, RuleRequest, TenantRules};
use crate::time::{Clock, Timestamp};

/// The signature of [`crate::device::decide`].
pub type Decide = fn(&DeviceKey, &DeviceState, &Command, &Policy, Timestamp) -> Result<Vec<Event>, Refusal>;

/// The policy, clock and decision function shared by all devices of a node.
#[derive(Clone)]
pub struct DeviceActorEnv {
    pub policy: LivePolicy,
    pub clock: Arc<dyn Clock>,
    /// Normally `device::decide`; tests substitute one that panics.
    pub decide: Decide,
    /// Recent outages of the host's shard.
    pub outages: RecentOutages,
    /// The tenants that have failed over from another stamp.
    pub failovers: BTreeMap<TenantId, FailoverMark>,
    /// The time since which such a tenant's devices record their twin writes for the failback.
    pub forked_at: Arc<dyn Fn(TenantId) -> Option<Timestamp> + Send + Sync>,
}

impl DeviceActorEnv {
    pub fn new(policy: LivePolicy, clock: Arc<dyn Clock>) -> Self {
        Self {
            policy,
            clock,
            decide,
            outages: RecentOutages::NONE,
            failovers: BTreeMap::new(),
            forked_at: Arc::new(|_| None),
        }
    }
}

/// State shared by the actors of one host between two resets.
pub(super) struct HostShared {
    pub(super) rules: Rc<DeviceActorEnv>,
    pub(super) journal: Rc<dyn EventJournal>,
    /// Set by a reset. An actor must not submit the messages left in its mailbox: its state may contain uncommitted
    /// events, with versions that will be reused.
    pub(super) retired: Cell<bool>,
    /// Devices whose actor panicked since the host last checked.
    pub(super) panicked: RefCell<Vec<Rc<DeviceSlot>>>,
}

impl HostShared {
    pub(super) fn new(rules: Rc<DeviceActorEnv>, journal: Rc<dyn EventJournal>) -> Self {
        Self {
            rules,
            journal,
            retired: Cell::default(),
            panicked: RefCell::default(),
        }
    }
}

/// State shared between the host and the actor of one device.
pub(super) struct DeviceSlot {
    pub(super) key: DeviceKey,
    /// Ticket of the device's newest submission.
    pub(super) last_ticket: Cell<Ticket>,
    /// Messages in the mailbox.
    pub(super) queued: Cell<u32>,
    /// Set while a handler runs. The actor's thread runs nothing else meanwhile, so any other code that sees it set
    /// knows that the handler panicked.
    pub(super) handling: Cell<bool>,
    /// The host's tick at the last message.
    pub(super) used_ms: Cell<u64>,
    /// The device's position in the idle order.
    pub(super) listed_ms: Cell<u64>,
}

impl DeviceSlot {
    pub(super) fn new(key: DeviceKey, now_ms: u64) -> Self {
        Self {
            key,
            last_ticket: Cell::default(),
            queued: Cell::default(),
            handling: Cell::default(),
            used_ms: Cell::new(now_ms),
            listed_ms: Cell::default(),
        }
    }

    /// Whether the device has no queued commands and no submissions after `settled`, so that its committed state is
    /// complete.
    pub(super) fn is_quiescent(&self, settled: Ticket) -> bool {
        self.queued.get() == 0 && self.last_ticket.get() <= settled
    }
}

/// A command in a device's mailbox.
pub(super) struct QueuedCommand {
    pub(super) command: Command,
    pub(super) reply: ReplyTo,
}

impl Message for QueuedCommand {
    type Result = ();
}

pub struct DeviceActor {
    /// The speculative state: the committed state plus everything submitted since.
    head: DeviceState,
    /// Set while the device has no rows and `head` contains only this floor. The first write commits it.
    floor: Option<Box<VersionFloor>>,
    rule_cache: RuleEvalCache,
    slot: Rc<DeviceSlot>,
    shared: Rc<HostShared>,
}

impl Actor for DeviceActor {
    type Context = Context<Self>;
}

impl DeviceActor {
    /// Starts the actor of the device in `slot`, whose committed state is `head`. A device without rows starts at
    /// `floor`.
    pub(super) fn start(
        (slot, head, floor): (Rc<DeviceSlot>, DeviceState, Option<VersionFloor>),
        shared: Rc<HostShared>,
        mailbox_max: usize,
        spawn: &DeviceSpawner,
    ) -> Addr<Self> {
        let mut context = Context::new();
        context.set_mailbox_capacity(mailbox_max);
        let actor = Self {
            head: floor.map_or(head, |floor| floor.state()),
            floor: floor.map(Box::new),
            rule_cache: RuleEvalCache::default(),
            slot,
            shared,
        };
        let future = context.into_future(actor);
        let addr = future.address();
        spawn(DeviceTask(Box::new(future)));
        addr
    }

    fn execute(&mut self, queued: QueuedCommand) {
        self.renumber_after_failover(&queued.command);
        self.release_deferred_records(&queued.command);
        let rules = &self.shared.rules;
        let at = rules.clock.now();
        #[cfg(feature = "planted")]
        let at = crate::planted::own_time_if(crate::planted::Planted::OrderByOwnClock, at);
        let prev_version = self.head.version;
        let mut policy = rules.policy.get();
        policy.clock_steps = rules.clock.steps();
        let mut decided = (rules.decide)(&self.slot.key, &self.head, &queued.command, &policy, at);
        if policy.local_edge.is_some() && !self.slot.key.device.is_login() {
            decided = decided
                .and_then(|events| edge::check_local_change(&self.head, &queued.command, &events).map(|()| events));
        }
        let edge_before = policy.edge_of(&self.slot.key, &self.head);
        let mut duplicates = Vec::new();
        let (events, outcome, downlinks) = match decided {
            Ok(events) if matches!(events[..], [Event::TombstonePurged]) => {
                return self.purge(queued.reply, at);
            }
            Ok(mut events) => {
                let forked = self.twin_to_fork(&events);
                let replaced = self.replaced_notifications();
                let (answer, mut downlinks) = self.advance(&queued.command, &events, at);
                duplicates = Duplicate::in_command(&queued.command, &events, &answer);
                self.evaluate_rules(&queued.command, (&mut events, &mut downlinks), &policy, at);
                if let count @ 1.. = self.replaced_notifications().saturating_sub(replaced) {
                    self.report_replaced_notifications(count, replaced == 0);
                }
                if let Some((before, since)) = forked {
                    self.record_fork((&before, since), &queued.command, &mut events, at);
                }
                self.buffer_for_upstream(&queued.command, &mut events, &policy, at);
                if policy.edges.is_some() {
                    let edges = [edge_before, policy.edge_of(&self.slot.key, &self.head)];
                    if edges[1].is_some() && policy.has_edge_extensions() {
                        self.mark_reported(&queued.command, &mut events, at);
                    }
                    notify_edges(edges, &self.slot.key, &events, &mut downlinks);
                }
                (events, Ok(answer), downlinks)
            }
            Err(refusal) => (Vec::new(), Err(refusal), Vec::new()),
        };
        if let Some(floor) = self.floor.take_if(|_| !events.is_empty()) {
            self.submit_alone(0, Some(Event::VersionsInherited(floor)), ReplyTo::discard(), at);
        }
        let ticket = self.shared.journal.submit(Submission {
            key: self.slot.key.clone(),
            prev_version,
            at,
            events,
            outcome,
            reply: queued.reply,
            downlinks,
            duplicates,
        });
        self.slot.last_ticket.set(ticket);
    }

    /// How many notifications the pending ones have replaced, because the device's list was full.
    fn replaced_notifications(&self) -> u64 {
        let pending = self.head.rules.iter().flat_map(|rules| &rules.pending);
        pending.map(|it| u64::from(it.merged)).sum()
    }

    fn report_replaced_notifications(&self, count: u64, is_first: bool) {
        metrics::counter!("holdfast_notices_total", "outcome" => "replaced").increment(count);
        if is_first {
            let device = &self.slot.key;
            tracing::warn!(%device, "too many notifications are pending; new ones replace earlier ones");
        }
    }

    /// Between a failover and the failback: the twin before the command, and the time of the failover.
    fn twin_to_fork(&self, events: &[Event]) -> Option<(DeviceTwin, Timestamp)> {
        let (env, tenant) = (&self.shared.rules, self.slot.key.tenant);
        let since = env.failovers.get(&tenant).and_then(|_| (env.forked_at)(tenant))?;
        // The timer of a rule can write the twin without an event of the command.
        let may_write = !events.is_empty() || self.head.rules.is_some();
        may_write.then(|| (self.head.twin.clone(), since))
    }

    fn record_fork(
        &mut self,
        (before, since): (&DeviceTwin, Timestamp),
        command: &Command,
        events: &mut Vec<Event>,
        at: Timestamp,
    ) {
        if let Some(event) = fork_event((before, &self.head), (command, events), since) {
            apply(&mut self.head, &event, at).expect("only a registered device has a fork");
            events.insert(end_before_audit(events), event);
        }
    }

    /// On an edge, adds the records for upstream to the same commit.
    fn buffer_for_upstream(&mut self, command: &Command, events: &mut Vec<Event>, policy: &Policy, at: Timestamp) {
        let Some(local) = &policy.local_edge else { return };
        if let Some(event) = edge::outbound_event(local, (&self.slot.key.device, &self.head), (command, events), at) {
            apply(&mut self.head, &event, at).expect("a device with a mirror is registered");
            events.insert(end_before_audit(events), event);
        }
        if let Some(event) = edge::defer_rule_records(local, &self.head, events, at) {
            apply(&mut self.head, &event, at).expect("a device with records is registered");
            events.insert(end_before_audit(events), event);
        }
    }

    /// On an edge, buffers the records that have waited for room, each with its own time.
    fn release_deferred_records(&mut self, command: &Command) {
        if self
            .head
            .edge
            .as_ref()
            .is_none_or(|it| it.extension.deferred.is_empty())
        {
            return;
        }
        let Some(local) = self.shared.rules.policy.get().local_edge else {
            return;
        };
        while let Some((events, at)) = edge::release_deferred_record(&local, &self.head, command) {
            let prev_version = self.head.version;
            if events.iter().any(|event| apply(&mut self.head, event, at).is_err()) {
                return;
            }
            self.submit_alone(prev_version, events, ReplyTo::discard(), at);
        }
    }

    /// Upstream, makes the device's edge fetch the reported properties if the command has changed them.
    fn mark_reported(&mut self, command: &Command, events: &mut Vec<Event>, at: Timestamp) {
        if let Some(event) = edge::reported_event(&self.head, command, events) {
            apply(&mut self.head, &event, at).expect("a device with an edge is registered");
            events.insert(end_before_audit(events), event);
        }
    }

    /// Each device gets new counters before its next write, so that a failover does not have to visit all devices.
    fn renumber_after_failover(&mut self, command: &Command) {
        let mark = self.shared.rules.failovers.get(&self.slot.key.tenant).copied();
        let Some(mark) = mark.filter(|mark| mark.is_pending_for(&self.head) && !command.without_audit().is_read_only())
        else {
            return;
        };
        let (prev_version, at) = (self.head.version, self.shared.rules.clock.now());
        self.head.failed_over(mark);
        self.submit_alone(prev_version, Some(Event::FailedOver(mark)), ReplyTo::discard(), at);
    }

    /// Removes the device's rows, if it has any. Its counters stay in `head`, in case the id is registered again
    /// before this actor stops.
    fn purge(&mut self, reply: ReplyTo, at: Timestamp) {
        let event = self.floor.is_none().then_some(Event::TombstonePurged);
        self.submit_alone(self.head.version, event, reply, at);
        let floor = VersionFloor::from_state(&self.head);
        (self.head, self.floor) = (floor.state(), Some(Box::new(floor)));
    }

    fn submit_alone(&self, prev_version: u64, events: impl IntoIterator<Item = Event>, reply: ReplyTo, at: Timestamp) {
        let ticket = self.shared.journal.submit(Submission {
            key: self.slot.key.clone(),
            prev_version,
            at,
            events: Vec::from_iter(events),
            outcome: Ok(CommandResponse::Done),
            reply,
            downlinks: Vec::new(),
            duplicates: Vec::new(),
        });
        self.slot.last_ticket.set(ticket);
    }

    /// Evaluates the tenant's rules and adds their events to the same commit.
    fn evaluate_rules(
        &mut self,
        command: &Command,
        (events, downlinks): (&mut Vec<Event>, &mut Vec<Downlink>),
        policy: &Policy,
        at: Timestamp,
    ) {
        if matches!(command, Command::Recover(command) if matches!(**command, RecoveryCommand::Telemetry { .. })) {
            return;
        }
        let tenant_rules = policy.rules.for_tenant(self.slot.key.tenant);
        let tenant_rules = tenant_rules.filter(|rules| !rules.has_only_slos || self.head.rules.is_some());
        if tenant_rules.is_none() {
            policy.rules.count_undecodable(&self.slot.key, events, at);
        }
        let is_forced = matches!(
            command,
            Command::Rules(RuleRequest::Reevaluate | RuleRequest::ApplyEdits)
        );
        // The evaluator also keeps the values of metrics, for rules that do not exist yet.
        let has_state = self.head.rules.is_some() || self.head.known_metrics().is_some();
        if (tenant_rules.is_none() && !has_state) || self.slot.key.device.is_internal() {
            return;
        }
        let inputs = policy.local_edge.as_ref().and_then(|edge| {
            let evaluated = edge.outbound.evaluated();
            evaluated.rule_inputs((&self.slot.key.device, &self.head), (command, events), at)
        });
        let inputs = inputs.as_deref().unwrap_or(events);
        if inputs.is_empty() && !is_forced {
            return;
        }
        // Otherwise the alarms of the missing rule would end as if the rule had been deleted.
        if policy
            .rules
            .may_be_missing_rule(self.slot.key.tenant, self.head.rules.as_deref())
        {
            return;
        }
        // A deleted device leaves no alarms behind, even in a disabled tenant.
        if policy.rules.disabled.contains(&self.slot.key.tenant) && self.head.registration.is_some() {
            return;
        }
        let tenant_rules = tenant_rules.map_or_else(|| TenantRules::none(), Arc::as_ref);
        let applied = (inputs, is_forced);
        #[cfg(feature = "planted")]
        let applied = inject_alarm_bugs(&mut self.head, self.rule_cache.is_empty(), applied);
        let mut rule_events = rules::evaluate_rules_after_outages(
            &RecentOutages {
                edge: policy.edge_contact(&self.slot.key, &self.head),
                ..self.shared.rules.outages
            },
            &mut self.rule_cache,
            (&self.slot.key, &mut self.head),
            applied,
            (tenant_rules, &policy.clock_steps),
            at,
        );
        let mut actions = rules::release_deferred(tenant_rules, &mut self.head, &mut rule_events, at);
        // Of the actions of a recovered alarm, only the twin writes are missing: the others are recovered themselves.
        let is_missing = |action: &rules::DeviceAction| {
            !matches!(command, Command::Recover(_)) || matches!(action.command, Command::UpdateTwin { .. })
        };
        actions.extend(
            rules::device_actions(tenant_rules, events.iter())
                .into_iter()
                .filter(is_missing),
        );
        actions.extend(rules::device_actions(tenant_rules, &rule_events));
        if rule_events.is_empty() && actions.is_empty() {
            return;
        }
        let mut extra_events = rule_events;
        for mut action in actions {
            if let Command::UpdateTwin { writes, .. } = &mut action.command {
                crate::device::mark_for_device(&self.head, policy.rules.schemas(self.slot.key.tenant), writes);
            }
            let decided = (self.shared.rules.decide)(&self.slot.key, &self.head, &action.command, policy, at);
            match decided {
                Ok(action_events) => {
                    downlinks.extend(self.advance(&action.command, &action_events, at).1);
                    extra_events.extend(action_events);
                }
                Err(refusal) => {
                    let rejection = rules::rejection_event(&self.head, &action.rule, &refusal, at);
                    if let Some(rejection) = rejection.filter(|rejection| apply(&mut self.head, rejection, at).is_ok())
                    {
                        extra_events.push(rejection);
                    }
                }
            }
        }
        let last = end_before_audit(events);
        events.splice(last..last, extra_events);
    }

    /// Applies `events` to the speculative state. Returns the answer and the downlinks to send after the commit.
    fn advance(&mut self, command: &Command, events: &[Event], at: Timestamp) -> (CommandResponse, Vec<Downlink>) {
        let device = &self.slot.key.device;
        if events.is_empty() {
            return (answer(device, &self.head, &self.head, command, events), Vec::new());
        }
        // Avoid copying the state for telemetry: it is most of the traffic, its answer follows from its events, and it
        // causes no downlinks.
        let is_telemetry = matches!(
            command.without_audit(),
            Command::RecordTelemetry { .. } | Command::ExactlyOnce(_)
        );
        let before = (!is_telemetry).then(|| self.head.clone());
        for event in events {
            if let Err(mismatch) = apply(&mut self.head, event, at) {
                // The state may be partially updated. The panic discards only this actor; the host restarts it from the
                // committed state.
                panic!("device {}: failed to apply a decided event: {mismatch}", self.slot.key);
            }
        }
        match before {
            Some(before) => (
                answer(device, &before, &self.head, command, events),
                downlinks(&self.slot.key, &before, &self.head, command, events),
            ),
            None => (answer(device, &self.head, &self.head, command, events), Vec::new()),
        }
    }
}

/// The position for further events: the audit event stays last.
fn end_before_audit(events: &[Event]) -> usize {
    events.len() - usize::from(matches!(events.last(), Some(Event::Audited(_))))
}

impl Handler<QueuedCommand> for DeviceActor {
    type Result = ();

    fn handle(&mut self, queued: QueuedCommand, _: &mut Context<Self>) {
        self.slot.queued.set(self.slot.queued.get().saturating_sub(1));
        if self.shared.retired.get() {
            return;
        }
        self.slot.handling.set(true);
        self.execute(queued);
        self.slot.handling.set(false);
    }
}

impl Drop for DeviceActor {
    fn drop(&mut self) {
        if self.slot.handling.get() {
            // The handler did not return, so its panic is unwinding.
            tracing::error!(device = %self.slot.key, "device actor panicked; restarting it from the committed state");
            self.shared.panicked.borrow_mut().push(Rc::clone(&self.slot));
        }
    }
}

/// Planted bugs that lose or duplicate alarms after a leader change.
#[cfg(feature = "planted")]
fn inject_alarm_bugs<'a>(head: &mut DeviceState, has_moved: bool, applied: (&'a [Event], bool)) -> (&'a [Event], bool) {
    use crate::planted::{is, Planted};
    if has_moved && is(Planted::AlarmTwice) {
        head.rules = None;
    }
    if has_moved && is(Planted::AlarmLost) {
        (&[], true)
    } else {
        applied
    }
}
