//! Hosts the device actors of one shard that this node leads: looks them up, activates them and passivates them.
//!
//! The host lives on the shard's arbiter for one leadership term. It limits queued commands, keeps only devices that
//! are in use in memory, and isolates a panic to the device that caused it. It neither interprets commands nor persists
//! events.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::{io, mem};

use actix::dev::SendError;
use actix::Addr;

use super::admission::{reject_overloaded, ShardAdmission};
use super::device_actor::{DeviceActor, DeviceActorEnv, DeviceSlot, HostShared, QueuedCommand};
use super::idle::{IdleCandidate, IdleOrder};
use super::spawn::DeviceSpawner;
use crate::device::Command;
use crate::id::{DeviceKey, TenantId};
use crate::ports::{DeviceStateSource, EventJournal, ReplyTo, Ticket};

/// The tenant of the one key in each shard that SLOs probe. It cannot exist, because the ids of tenants begin at 1.
pub const PROBE_TENANT: TenantId = TenantId(0);

/// Uses fixed hash keys, so the iteration order is the same in every run. Entries are boxed because the set has up to
/// twice as many slots as devices.
#[allow(clippy::disallowed_types)]
type ActiveSet = std::collections::HashSet<Box<ActiveDevice>, BuildHasherDefault<DefaultHasher>>;

/// Maximum number of idle devices examined per tick, which limits how long a tick blocks the arbiter.
const IDLE_CHECKS_PER_TICK: usize = 1024;
/// Maximum number of idle devices examined before an activation beyond `active_max` is rejected.
const IDLE_CHECKS_PER_ACTIVATION: usize = 16;

/// The active set is not shrunk while its capacity is at most this.
const SHRINK_CAPACITY_MIN: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostLimits {
    /// Maximum messages queued for one device, in its mailbox or while it waits for a restart. Default 512; 1..=1024.
    /// A connection submits all its commands at once, so this must exceed the number that it may have in flight.
    pub mailbox_max: usize,
    /// Maximum unanswered commands in the host. Default 8192; 1..=1,000,000.
    pub queue_max: usize,
    /// Maximum devices in memory. Default 100,000; at least 1. At the limit, the longest idle devices are passivated
    /// immediately.
    pub active_max: usize,
    /// Idle time after which a device is passivated. Default 60,000.
    pub passivate_after_ms: u64,
}

impl Default for HostLimits {
    fn default() -> Self {
        Self {
            mailbox_max: 512,
            queue_max: 8192,
            active_max: 100_000,
            passivate_after_ms: 60_000,
        }
    }
}

/// The dependencies and limits of a host.
pub struct HostParts {
    pub rules: Rc<DeviceActorEnv>,
    pub journal: Rc<dyn EventJournal>,
    pub store: Rc<dyn DeviceStateSource>,
    pub spawn: DeviceSpawner,
    pub limits: HostLimits,
}

/// Counters and gauges of a host, for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostCounts {
    pub active: usize,
    /// Devices that panicked and are waiting for their submissions to settle.
    pub recovering: usize,
    /// Commands not yet answered.
    pub outstanding: usize,
    pub activations: u64,
    pub passivations: u64,
    pub panics: u64,
    /// Commands rejected because a limit was reached.
    pub overloaded: u64,
}

/// Accepts commands for the devices of one shard. `!Send`; see the module documentation.
pub struct ShardHost {
    shared: Rc<HostShared>,
    store: Rc<dyn DeviceStateSource>,
    spawn: DeviceSpawner,
    limits: HostLimits,
    /// Soft limit on devices in memory, enforced only on idle ones; see [`Self::limit_active`].
    active_soft_max: usize,
    admission: ShardAdmission,
    active: ActiveSet,
    /// Not a device, so it does not count as active.
    probed: Option<DeviceKey>,
    idle: IdleOrder,
    /// Devices that were not registered when they were activated.
    unregistered: VecDeque<Rc<DeviceSlot>>,
    recovering: BTreeMap<DeviceKey, RecoveringDevice>,
    /// Time of the last tick. Deliberately coarse, so that delivering a message does not read the clock.
    now_ms: u64,
    counts: HostCounts,
}

struct ActiveDevice {
    addr: Addr<DeviceActor>,
    slot: Rc<DeviceSlot>,
}

impl Borrow<DeviceKey> for Box<ActiveDevice> {
    fn borrow(&self) -> &DeviceKey {
        &self.slot.key
    }
}

impl Hash for ActiveDevice {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.slot.key.hash(hasher);
    }
}

impl PartialEq for ActiveDevice {
    fn eq(&self, other: &Self) -> bool {
        self.slot.key == other.slot.key
    }
}

impl Eq for ActiveDevice {}

/// A device whose actor panicked. Its committed state is known once `until` is settled.
struct RecoveringDevice {
    until: Ticket,
    queue: VecDeque<QueuedCommand>,
}

impl ShardHost {
    pub fn new(parts: HostParts) -> Self {
        Self {
            shared: Rc::new(HostShared::new(parts.rules, parts.journal)),
            store: parts.store,
            spawn: parts.spawn,
            admission: ShardAdmission::new(parts.limits.queue_max),
            active_soft_max: parts.limits.active_max,
            limits: parts.limits,
            active: ActiveSet::default(),
            probed: None,
            idle: IdleOrder::default(),
            unregistered: VecDeque::new(),
            recovering: BTreeMap::new(),
            now_ms: 0,
            counts: HostCounts::default(),
        }
    }

    /// Delivers `command` to its device, activating the device if necessary. Returns immediately. The outcome goes to
    /// `reply`: `Overloaded` from the host, anything else through the journal. Commands for one device are decided in
    /// call order.
    ///
    /// # Errors
    /// Fails if the device's state cannot be loaded; `reply` then receives `Unknown`. The caller must stop serving the
    /// shard.
    pub fn deliver(&mut self, key: DeviceKey, command: Command, reply: ReplyTo) -> io::Result<()> {
        let enabled_tenants = self.shared.rules.policy.enabled_tenants(key.tenant);
        let Some(reply) = self.admission.admit(key.tenant, enabled_tenants, reply) else {
            self.counts.overloaded += 1;
            return Ok(());
        };
        self.collect_panicked();
        let queued = QueuedCommand { command, reply };
        if !self.recovering.is_empty() && self.recovering.contains_key(&key) {
            return self.deliver_recovering(&key, queued);
        }
        self.deliver_active(&key, queued)
    }

    /// Restarts recovering devices and passivates idle ones. Call it about once per second with the monotonic time.
    pub fn tick(&mut self, monotonic_ms: u64) -> io::Result<()> {
        self.now_ms = self.now_ms.max(monotonic_ms);
        self.on_settled()?;
        self.passivate_unregistered()?;
        self.passivate_idle();
        Ok(())
    }

    /// Restarts panicked devices whose submissions have all settled. Call it whenever the journal settles submissions;
    /// it is cheap if there are no such devices.
    pub fn on_settled(&mut self) -> io::Result<()> {
        self.collect_panicked();
        if self.recovering.is_empty() {
            return Ok(());
        }
        let settled = self.shared.journal.settled();
        let ready = |(key, r): (&DeviceKey, &RecoveringDevice)| (r.until <= settled).then(|| key.clone());
        let ready: Vec<DeviceKey> = self.recovering.iter().filter_map(ready).collect();
        ready.iter().try_for_each(|key| self.recover(key))
    }

    /// Drops all devices after a failed proposal or a loss of leadership. Commands that the journal has not answered
    /// end as `Unknown`. Devices are reloaded from the store, so the caller must not deliver commands until the store
    /// contains everything committed.
    pub fn reset(&mut self) {
        self.collect_panicked();
        self.shared.retired.set(true);
        self.shared = Rc::new(HostShared::new(
            Rc::clone(&self.shared.rules),
            Rc::clone(&self.shared.journal),
        ));
        self.active = ActiveSet::default();
        self.recovering.clear();
        self.idle.clear();
        self.unregistered.clear();
    }

    /// Sets a soft limit for use under memory pressure: the next ticks passivate idle devices until at most
    /// `active_soft_max` are in memory. Unlike `active_max`, it never causes a rejection.
    pub fn limit_active(&mut self, active_soft_max: usize) {
        self.active_soft_max = active_soft_max;
    }

    /// The number of commands rejected since the last call because their tenant had used its share of `queue_max`.
    pub fn take_share_rejections(&mut self) -> Vec<(TenantId, u64)> {
        self.admission.take_share_rejections()
    }

    pub fn counts(&self) -> HostCounts {
        let is_probed = self.probed.as_ref().is_some_and(|key| self.active.contains(key));
        HostCounts {
            active: self.active.len() - usize::from(is_probed),
            recovering: self.recovering.len(),
            outstanding: self.admission.outstanding(),
            panics: self.counts.panics + self.shared.panicked.borrow().len() as u64,
            ..self.counts
        }
    }

    fn deliver_active(&mut self, key: &DeviceKey, queued: QueuedCommand) -> io::Result<()> {
        let sent = if let Some(active) = self.active.get(key) {
            active.slot.used_ms.set(self.now_ms);
            active.send(queued)
        } else if self.ensure_capacity() {
            self.activate(key)?.send(queued)
        } else {
            reject_overloaded(queued.reply, "active devices of this shard");
            MailboxSendResult::Full
        };
        if sent == MailboxSendResult::Full {
            self.counts.overloaded += 1;
        }
        Ok(())
    }

    fn deliver_recovering(&mut self, key: &DeviceKey, queued: QueuedCommand) -> io::Result<()> {
        let recovering = self
            .recovering
            .get_mut(key)
            .expect("the caller checked that the device is recovering");
        if recovering.until <= self.shared.journal.settled() {
            self.recover(key)?;
            return self.deliver_active(key, queued);
        }
        if recovering.queue.len() >= self.limits.mailbox_max {
            self.counts.overloaded += 1;
            reject_overloaded(queued.reply, "messages of a restarting device");
        } else {
            recovering.queue.push_back(queued);
        }
        Ok(())
    }

    fn activate(&mut self, key: &DeviceKey) -> io::Result<&ActiveDevice> {
        let head = self.store.load(key)?;
        #[cfg(feature = "planted")]
        let head = rewind_last_seq(head);
        let is_unregistered = head.registration.is_none();
        let slot = Rc::new(DeviceSlot::new(key.clone(), self.now_ms));
        let shared = Rc::clone(&self.shared);
        let floor = (head.version == 0)
            .then(|| self.store.version_floor(key.tenant))
            .flatten();
        let addr = DeviceActor::start(
            (Rc::clone(&slot), head, floor),
            shared,
            self.limits.mailbox_max,
            &self.spawn,
        );
        self.counts.activations += 1;
        if key.tenant == PROBE_TENANT {
            self.probed = Some(key.clone());
        }
        self.idle.insert(Rc::clone(&slot));
        if is_unregistered {
            self.unregistered.push_back(Rc::clone(&slot));
        }
        self.active.insert(Box::new(ActiveDevice { addr, slot }));
        Ok(self.active.get(key).expect("the device was just inserted"))
    }

    /// Marks devices whose actors panicked as recovering. The commands in their mailboxes have already been answered.
    fn collect_panicked(&mut self) {
        if self.shared.panicked.borrow().is_empty() {
            return;
        }
        for slot in mem::take(&mut *self.shared.panicked.borrow_mut()) {
            self.counts.panics += 1;
            self.active.remove(&slot.key);
            self.idle.remove(&slot);
            let recovering = RecoveringDevice {
                until: slot.last_ticket.get(),
                queue: VecDeque::new(),
            };
            self.recovering.insert(slot.key.clone(), recovering);
        }
    }

    fn recover(&mut self, key: &DeviceKey) -> io::Result<()> {
        let Some(recovering) = self.recovering.remove(key) else {
            return Ok(());
        };
        recovering
            .queue
            .into_iter()
            .try_for_each(|queued| self.deliver_active(key, queued))
    }

    /// Passivates devices that are still not registered, because clients can send any number of made-up ids.
    fn passivate_unregistered(&mut self) -> io::Result<()> {
        let settled = self.shared.journal.settled();
        for _ in 0..self.unregistered.len().min(IDLE_CHECKS_PER_TICK) {
            let Some(slot) = self.unregistered.pop_front() else {
                break;
            };
            let active = self.active.get(&slot.key);
            let is_active = active.is_some_and(|active| Rc::ptr_eq(&active.slot, &slot));
            if !is_active {
                continue;
            }
            if !slot.is_quiescent(settled) {
                self.unregistered.push_back(slot);
            } else if self.store.load(&slot.key)?.registration.is_none() {
                self.active.remove(&slot.key);
                self.idle.remove(&slot);
                self.counts.passivations += 1;
            }
        }
        Ok(())
    }

    fn passivate_idle(&mut self) {
        let idle_since_ms = self.now_ms.saturating_sub(self.limits.passivate_after_ms);
        let surplus = |host: &Self| host.active.len() > host.active_soft_max;
        self.passivate_while(IDLE_CHECKS_PER_TICK, |host, used_ms| {
            used_ms < idle_since_ms || surplus(host)
        });
        // A hash set never shrinks by itself, so it would retain memory for passivated devices.
        let slots = self.active.capacity();
        if slots > SHRINK_CAPACITY_MIN && self.active.len() < slots / 8 {
            self.active.shrink_to(slots / 4);
        }
    }

    /// Whether another device can be activated. Passivates idle devices to free capacity if possible.
    fn ensure_capacity(&mut self) -> bool {
        let full = |host: &Self| host.active.len() >= host.limits.active_max;
        if full(self) {
            self.passivate_while(IDLE_CHECKS_PER_ACTIVATION, |host, _| full(host));
        }
        !full(self)
    }

    /// Passivates the longest idle devices while `should_passivate` returns true for the next one.
    fn passivate_while(&mut self, checks_max: usize, should_passivate: impl Fn(&Self, u64) -> bool) {
        let settled = self.shared.journal.settled();
        let mut busy = Vec::new();
        for _ in 0..checks_max {
            let slot = match self.idle.longest_idle() {
                IdleCandidate::Idle(slot) => slot,
                IdleCandidate::Reinserted => continue,
                IdleCandidate::Empty => break,
            };
            if !should_passivate(self, slot.used_ms.get()) {
                busy.push(slot);
                break;
            }
            if slot.is_quiescent(settled) {
                // Dropping the address stops the actor. It has no queued messages and no unsettled events, so the next
                // message can immediately load the same state from the store.
                self.active.remove(&slot.key);
                self.counts.passivations += 1;
            } else {
                busy.push(slot);
            }
        }
        for slot in busy {
            self.idle.insert(slot);
        }
    }
}

impl Drop for ShardHost {
    fn drop(&mut self) {
        // An actor outlives its address until its mailbox is empty. Those messages must not be submitted.
        self.shared.retired.set(true);
    }
}

#[derive(PartialEq, Eq)]
enum MailboxSendResult {
    Accepted,
    Full,
}

impl ActiveDevice {
    fn send(&self, queued: QueuedCommand) -> MailboxSendResult {
        match self.addr.try_send(queued) {
            Ok(()) => {
                self.slot.queued.set(self.slot.queued.get() + 1);
                MailboxSendResult::Accepted
            }
            Err(SendError::Full(queued)) => {
                reject_overloaded(queued.reply, "messages of this device");
                MailboxSendResult::Full
            }
            // The runtime has dropped the actor's task because this thread is shutting down. Dropping the reply reports
            // `Unknown`.
            Err(SendError::Closed(_)) => MailboxSendResult::Accepted,
        }
    }
}

/// Planted bug: forgets the last telemetry seq, so that it is reused.
#[cfg(feature = "planted")]
fn rewind_last_seq(mut head: crate::device::DeviceState) -> crate::device::DeviceState {
    if crate::planted::is(crate::planted::Planted::ReuseSeq) && head.telemetry.last_seq > head.telemetry.first_seq {
        head.telemetry.last_seq -= 1;
    }
    head
}
