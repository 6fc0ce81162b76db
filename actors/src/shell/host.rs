//! The host of one led shard: finds, starts and retires the actors of its devices.
//!
//! Lives on the shard's arbiter for one term of leadership. It bounds what may wait, keeps only
//! devices in memory that are in use, and contains the panic of a device to that device. It does
//! not know what a command means nor how events become durable.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::io;
use std::mem;
use std::rc::Rc;

use actix::dev::SendError;
use actix::Addr;

use super::admission::{reject_overloaded, ShardAdmission};
use super::device_actor::{DeviceActor, DeviceActorEnv, DeviceSlot, HostShared, QueuedCommand};
use super::idle::{IdleCandidate, IdleOrder};
use super::spawn::DeviceSpawner;
use crate::device::Command;
use crate::id::{DeviceKey, TenantId};
use crate::ports::{DeviceStateSource, EventJournal, ReplyTo, Ticket};

/// Hashed with fixed keys: the order is the same in every run. A set of boxes, because its slots
/// are up to twice as many as its devices.
#[allow(clippy::disallowed_types)]
type ActiveSet = std::collections::HashSet<Box<ActiveDevice>, BuildHasherDefault<DefaultHasher>>;

/// Looks at the idle order per tick: bounds how long a tick keeps the arbiter.
const IDLE_CHECKS_PER_TICK: usize = 1024;
/// Looks before an activation beyond `active_max` is refused.
const IDLE_CHECKS_PER_ACTIVATION: usize = 16;

/// Slots of the map that are not worth giving back.
const SHRINK_CAPACITY_MIN: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostLimits {
    /// Messages one device may hold, in its mailbox or while it waits to be started again.
    /// Default 64; 1..=1024.
    pub mailbox_max: usize,
    /// Commands the host may hold that are not yet answered. Default 8192; 1..=1,000,000.
    pub queue_max: usize,
    /// Devices in memory. Default 100,000; at least 1. Beyond, the longest idle leave at once.
    pub active_max: usize,
    /// Idle time after which a device leaves memory. Default 60,000.
    pub passivate_after_ms: u64,
}

impl Default for HostLimits {
    fn default() -> Self {
        Self {
            mailbox_max: 64,
            queue_max: 8192,
            active_max: 100_000,
            passivate_after_ms: 60_000,
        }
    }
}

/// What a host is made of.
pub struct HostParts {
    pub rules: Rc<DeviceActorEnv>,
    pub journal: Rc<dyn EventJournal>,
    pub store: Rc<dyn DeviceStateSource>,
    pub spawn: DeviceSpawner,
    pub limits: HostLimits,
}

/// What a host has done and holds; for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HostCounts {
    pub active: usize,
    /// Devices that panicked and wait until what they had submitted is settled.
    pub recovering: usize,
    /// Commands not yet answered.
    pub outstanding: usize,
    pub activations: u64,
    pub passivations: u64,
    pub panics: u64,
    /// Commands refused because something was full.
    pub overloaded: u64,
}

/// Takes commands for the devices of one shard. `!Send`; see the module.
pub struct ShardHost {
    shared: Rc<HostShared>,
    store: Rc<dyn DeviceStateSource>,
    spawn: DeviceSpawner,
    limits: HostLimits,
    /// Devices that may stay in memory while they are idle; see [`Self::limit_active`].
    active_soft_max: usize,
    admission: ShardAdmission,
    active: ActiveSet,
    idle: IdleOrder,
    /// Devices that were not registered when they were activated.
    unregistered: VecDeque<Rc<DeviceSlot>>,
    recovering: BTreeMap<DeviceKey, RecoveringDevice>,
    /// Of the last tick. Coarse on purpose: a message reads no clock for it.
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
            idle: IdleOrder::default(),
            unregistered: VecDeque::new(),
            recovering: BTreeMap::new(),
            now_ms: 0,
            counts: HostCounts::default(),
        }
    }

    /// Hands `command` to its device, which is activated if need be. Returns at once; the outcome
    /// goes to `reply`: `Overloaded` from here, anything else through the journal. Commands of
    /// one device are decided in the order of the calls.
    ///
    /// # Errors
    /// The device's state could not be read (its caller hears `Unknown`). Stop serving the shard.
    pub fn deliver(&mut self, key: DeviceKey, command: Command, reply: ReplyTo) -> io::Result<()> {
        let enabled_tenants = self.shared.rules.policy.enabled_tenants();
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

    /// To be called regularly (every second or so) with the clock's monotonic time: starts
    /// recovering devices, lets idle ones leave memory.
    ///
    /// # Errors
    /// As [`Self::deliver`].
    pub fn tick(&mut self, monotonic_ms: u64) -> io::Result<()> {
        self.now_ms = self.now_ms.max(monotonic_ms);
        self.on_settled()?;
        self.passivate_unregistered()?;
        self.passivate_idle();
        Ok(())
    }

    /// Starts devices again that panicked and whose submissions are all settled. Cheap when there
    /// are none; to be called when the journal has settled something.
    ///
    /// # Errors
    /// As [`Self::deliver`].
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

    /// Forgets every device, because a proposal failed or leadership is lost. What had not been
    /// answered by the journal ends as `Unknown`. Devices are activated anew from the store, so
    /// the caller delivers nothing until the store is known to hold all that is committed.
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

    /// Idle devices leave with the next ticks until no more than `awake_max` are in memory. Nobody is
    /// refused for it: that is for `active_max` alone. For use under memory pressure.
    pub fn limit_active(&mut self, active_soft_max: usize) {
        self.active_soft_max = active_soft_max;
    }

    /// Commands that were refused since the last call because their tenant had used its share of `queue_max`.
    pub fn take_share_rejections(&self) -> Vec<(TenantId, u64)> {
        self.admission.take_share_rejections()
    }

    pub fn counts(&self) -> HostCounts {
        HostCounts {
            active: self.active.len(),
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
        let recovering = self.recovering.get_mut(key).expect("the caller has just found it");
        if recovering.until <= self.shared.journal.settled() {
            self.recover(key)?;
            return self.deliver_active(key, queued);
        }
        if recovering.queue.len() >= self.limits.mailbox_max {
            self.counts.overloaded += 1;
            reject_overloaded(queued.reply, "messages of a device that is starting again");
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
        self.idle.insert(Rc::clone(&slot));
        if is_unregistered {
            self.unregistered.push_back(Rc::clone(&slot));
        }
        self.active.insert(Box::new(ActiveDevice { addr, slot }));
        Ok(self.active.get(key).expect("it was inserted just now"))
    }

    /// Notes the devices whose actors panicked. What lay in their mailboxes is answered already.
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

    /// Passivates devices that are still not registered: anybody can invent ids, without end.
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
        // A map keeps the room it once needed, which would be memory of passive devices.
        let slots = self.active.capacity();
        if slots > SHRINK_CAPACITY_MIN && self.active.len() < slots / 8 {
            self.active.shrink_to(slots / 4);
        }
    }

    /// Whether one more device may be activated; makes room if that is possible.
    fn ensure_capacity(&mut self) -> bool {
        let full = |host: &Self| host.active.len() >= host.limits.active_max;
        if full(self) {
            self.passivate_while(IDLE_CHECKS_PER_ACTIVATION, |host, _| full(host));
        }
        !full(self)
    }

    /// Passivates the longest idle devices, as long as `go` returns true for the next one.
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
                // Dropping the address stops the actor. It has no message and nothing unsettled,
                // so the next message may load the same state from the store at once.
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
        // Actors outlive their addresses by what is in their mailboxes; none of it may be submitted.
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
            // The runtime has dropped the actor's task: this thread is shutting down. The reply
            // says `Unknown` as it goes.
            Err(SendError::Closed(_)) => MailboxSendResult::Accepted,
        }
    }
}

/// What was recorded last seems not to be there.
#[cfg(feature = "planted")]
fn rewind_last_seq(mut head: crate::device::DeviceState) -> crate::device::DeviceState {
    if crate::planted::is(crate::planted::Planted::ReuseSeq) && head.telemetry.last_seq > head.telemetry.first_seq {
        head.telemetry.last_seq -= 1;
    }
    head
}
