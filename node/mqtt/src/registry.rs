//! Registry of this node's live connections by device, used to deliver downlinks and method calls.

use std::collections::{BTreeSet, HashMap};
use std::hash::BuildHasher;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use actors::id::{DeviceKey, NodeId, TenantId};
use actors::ports::Downlink;
use cluster::api::{DownlinkSink, MethodCall, MethodReply};
use node_auth::identity::policy::VerifiedPolicyKey;
use tokio::sync::watch;

use super::mailbox::{ConnectionMailbox, ConnectionStop, SessionChannel};
use super::metrics;

const STRIPES: usize = 64;

/// Placeholder generation of a connection that is still opening its session. It receives all downlinks for its device
/// and later keeps those of its own generation.
const OPENING: u64 = 0;

struct RegisteredConnection {
    generation: u64,
    worker: SessionChannel,
    mailbox: Arc<ConnectionMailbox>,
    /// The key that authenticated the connection, if it was not the device's own.
    delegated_key: Option<Box<VerifiedPolicyKey>>,
}

/// Created before the cluster, which delivers downlinks to it. The gateway adds the connections.
pub struct Registry {
    stripes: Vec<Mutex<HashMap<DeviceKey, Vec<RegisteredConnection>>>>,
    hasher: std::hash::RandomState,
    /// Nodes from which downlinks were lost; see [`DownlinkSink::on_downlinks_lost`].
    missed: watch::Sender<BTreeSet<NodeId>>,
}

impl Default for Registry {
    fn default() -> Self {
        Self {
            stripes: (0..STRIPES).map(|_| Mutex::default()).collect(),
            hasher: std::hash::RandomState::new(),
            missed: watch::Sender::default(),
        }
    }
}

impl Registry {
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    pub(super) fn opening(&self, key: &DeviceKey, mailbox: &Arc<ConnectionMailbox>, worker: SessionChannel) {
        let live = RegisteredConnection {
            worker,
            generation: OPENING,
            mailbox: mailbox.clone(),
            delegated_key: None,
        };
        let mut stripe = self.stripe(key);
        // Nearly every device has one connection.
        let all = stripe.entry(key.clone()).or_insert_with(|| Vec::with_capacity(1));
        all.push(live);
    }

    pub(super) fn opened(&self, key: &DeviceKey, mailbox: &Arc<ConnectionMailbox>, generation: u64) {
        self.change(key, mailbox, |live| live.generation = generation);
    }

    /// Records the key that authenticated the connection, so that revoking the key closes it.
    pub(super) fn set_delegated_key(&self, key: &DeviceKey, mailbox: &Arc<ConnectionMailbox>, by: VerifiedPolicyKey) {
        self.change(key, mailbox, |live| live.delegated_key = Some(Box::new(by)));
    }

    fn change(
        &self,
        key: &DeviceKey,
        mailbox: &Arc<ConnectionMailbox>,
        change: impl FnOnce(&mut RegisteredConnection),
    ) {
        let mut stripe = self.stripe(key);
        let found = stripe
            .get_mut(key)
            .and_then(|all| all.iter_mut().find(|l| Arc::ptr_eq(&l.mailbox, mailbox)));
        if let Some(live) = found {
            change(live);
        }
    }

    pub(super) fn remove(&self, key: &DeviceKey, mailbox: &Arc<ConnectionMailbox>) {
        let mut stripe = self.stripe(key);
        if let Some(all) = stripe.get_mut(key) {
            all.retain(|live| !Arc::ptr_eq(&live.mailbox, mailbox));
            if all.is_empty() {
                stripe.remove(key);
            }
        }
    }

    pub(super) fn leader_changed(&self, mut changed: impl FnMut(&DeviceKey) -> bool) {
        for stripe in &self.stripes {
            for (key, all) in lock(stripe).iter() {
                if changed(key) {
                    all.iter().for_each(|live| live.mailbox.leader_changed(live.worker));
                }
            }
        }
    }

    /// Returns a receiver that is notified when [`Self::take_missed`] has new nodes.
    pub(super) fn subscribe_missed(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.missed.subscribe()
    }

    pub(super) fn take_missed(&self) -> BTreeSet<NodeId> {
        let mut taken = BTreeSet::new();
        self.missed.send_if_modified(|missed| {
            taken = std::mem::take(missed);
            false
        });
        taken
    }

    pub(super) fn stop(&self, stop: ConnectionStop) {
        for stripe in &self.stripes {
            lock(stripe).values().flatten().for_each(|live| live.mailbox.stop(stop));
        }
    }

    /// Stops the connections of the matching tenants.
    pub(super) fn stop_tenants(&self, mut of: impl FnMut(TenantId) -> bool, stop: ConnectionStop) {
        for stripe in &self.stripes {
            for (_, all) in lock(stripe).iter().filter(|(key, _)| of(key.tenant)) {
                all.iter().for_each(|live| live.mailbox.stop(stop));
            }
        }
    }

    /// Stops the connections whose authenticating key is no longer valid.
    pub(super) fn stop_revoked(&self, is_valid: impl Fn(TenantId, &VerifiedPolicyKey) -> bool, stop: ConnectionStop) {
        for stripe in &self.stripes {
            for (key, all) in lock(stripe).iter() {
                let is_revoked = |live: &&RegisteredConnection| {
                    live.delegated_key.as_ref().is_some_and(|by| !is_valid(key.tenant, by))
                };
                all.iter().filter(is_revoked).for_each(|live| live.mailbox.stop(stop));
            }
        }
    }

    /// Returns the number of connections whose device is known.
    #[must_use]
    pub fn len(&self) -> usize {
        self.stripes
            .iter()
            .map(|s| lock(s).values().map(Vec::len).sum::<usize>())
            .sum()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn stripe(&self, key: &DeviceKey) -> MutexGuard<'_, HashMap<DeviceKey, Vec<RegisteredConnection>>> {
        let at = usize::try_from(self.hasher.hash_one(key) % STRIPES as u64).expect("stripe index fits in usize");
        lock(&self.stripes[at])
    }
}

impl DownlinkSink for Registry {
    fn deliver(&self, downlink: Downlink) {
        let stripe = self.stripe(&downlink.key);
        for live in stripe.get(&downlink.key).into_iter().flatten() {
            let is_addressee = live.generation == downlink.generation || live.generation == OPENING;
            if is_addressee && !live.mailbox.deliver(downlink.clone()) {
                metrics::downlink_dropped("mailbox_full");
            }
        }
    }

    fn on_downlinks_lost(&self, from: NodeId) {
        self.missed.send_if_modified(|missed| missed.insert(from));
    }

    /// Delivers the call only to the connection of the same session generation.
    fn invoke(&self, call: MethodCall, reply: MethodReply) {
        let mailbox = {
            let stripe = self.stripe(&call.key);
            let mut all = stripe.get(&call.key).into_iter().flatten();
            let live = all.find(|live| live.generation == call.generation);
            live.map(|live| live.mailbox.clone())
        };
        if let Some(mailbox) = mailbox {
            mailbox.invoke(call, reply);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics while holding this lock, so poisoning can be ignored.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
