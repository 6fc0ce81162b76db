//! What all connections of one gateway share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use actors::budget::{SharedBudget, TenantBudget};
use actors::id::TenantId;
use actors::shell::LivePolicy;
use cluster::quota::{Resource, SlotPool, TenantPool};
use node_base::audit::Desk;
use node_base::gate::Gates;
use node_base::identity::Authenticator;
use node_base::pipe::Pipes;
use node_base::provisioning::Registrar;
use node_base::readers::Door;
use node_images::Handout;

use super::limits::Limits;
use super::mailbox::Stop;
use super::port::Devices;
use super::readers::READERS_MAX;
use super::registry::Registry;

pub struct Shared {
    pub limits: Limits,
    /// For the checks of twin writes that need no state.
    pub policy: LivePolicy,
    pub devices: Arc<dyn Devices>,
    pub authenticator: Authenticator,
    /// Where devices register themselves, if they may.
    pub registrar: Option<Arc<Registrar>>,
    /// Hands images of firmware out; `None`: there are none.
    pub images: Option<Arc<Handout>>,
    pub registry: Arc<Registry>,
    /// Who takes AMQP that comes over WebSocket, if anybody does.
    pub amqp: OnceLock<Arc<dyn Pipes>>,
    /// Whose pages may open a WebSocket, beside those of this machine.
    pub ws_origins: Vec<String>,
    /// Payload bytes in flight over all connections.
    pub in_flight_bytes: Arc<SharedBudget>,
    /// Each tenant's part of them. A session looks its tenant up once.
    tenant_bytes: Mutex<BTreeMap<TenantId, Arc<TenantBudget>>>,
    /// Bytes that connections buffer; see [`super::buffered::Buffered`].
    pub buffered: AtomicUsize,
    /// What is let through to each shard.
    pub gates: Arc<Gates>,
    /// Where refusals are noted.
    pub desk: Arc<Desk>,
    /// Lets in back ends that read feeds; `None`: there are none.
    pub door: Option<Arc<Door>>,
    pub readers: SlotPool,
    pub connections: Budget,
    /// Clients whose CONNECT is being decided.
    pub handshakes: Budget,
    pub handshake_shares: Arc<TenantPool>,
    /// Clients that are being told that there is no room.
    pub turning_away: Budget,
    /// Ends of sessions that are not committed yet.
    pub closes: Budget,
    stopping: OnceLock<Stop>,
}

impl Shared {
    pub fn new(
        limits: Limits,
        policy: LivePolicy,
        devices: Arc<dyn Devices>,
        (authenticator, registrar, door): (Authenticator, Option<Arc<Registrar>>, Option<Arc<Door>>),
        registry: Arc<Registry>,
        ws_origins: Vec<String>,
        (gates, desk, images): (Arc<Gates>, Arc<Desk>, Option<Arc<Handout>>),
    ) -> Self {
        Self {
            in_flight_bytes: SharedBudget::new(limits.node_in_flight_bytes_max),
            tenant_bytes: Mutex::default(),
            buffered: AtomicUsize::new(0),
            gates,
            desk,
            door,
            readers: SlotPool::new(Resource::ConsumerConnections, READERS_MAX, devices.tenants()),
            connections: Budget::new(limits.connections_max),
            handshakes: Budget::new(limits.handshakes_max),
            handshake_shares: TenantPool::new(Resource::PendingConnects, limits.handshakes_max, devices.tenants()),
            turning_away: Budget::new(limits.turning_away_max),
            closes: Budget::new(limits.closes_max),
            stopping: OnceLock::new(),
            limits,
            policy,
            devices,
            authenticator,
            registrar,
            images,
            registry,
            amqp: OnceLock::new(),
            ws_origins,
        }
    }

    /// The tenant's part of [`Self::in_flight_bytes`].
    pub fn in_flight_budget(&self, tenant: TenantId) -> Arc<TenantBudget> {
        let mut budgets = self.tenant_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        let create = || TenantBudget::new(&self.in_flight_bytes);
        budgets.entry(tenant).or_insert_with(create).clone()
    }

    /// Adds the refusals by those budgets since the last call to the metric.
    pub fn report_share_refusals(&self) {
        let budgets = self.tenant_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        for (tenant, budget) in budgets.iter() {
            if let Some(count) = budget.take_refusals() {
                Resource::InflightBytes.count_refusals(&self.devices.tenants().borrow(), *tenant, count);
            }
        }
    }

    /// Why no new connection is accepted any more.
    pub fn stopping(&self) -> Option<Stop> {
        let draining = || self.devices.draining().then_some(Stop::Draining);
        self.stopping.get().copied().or_else(draining)
    }

    pub fn stop_accepting(&self) {
        // The first call wins; there is one reason only.
        let _ = self.stopping.set(Stop::ShuttingDown);
    }
}

/// A count that never grows beyond its bound; the bound may be moved.
#[derive(Debug)]
pub struct Budget {
    used: AtomicUsize,
    max: AtomicUsize,
}

impl Budget {
    pub fn new(max: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            max: AtomicUsize::new(max),
        }
    }

    /// Says whether there was room.
    pub fn take(&self, amount: usize) -> bool {
        let max = self.max.load(Ordering::Relaxed);
        let more = |used: usize| used.checked_add(amount).filter(|sum| *sum <= max);
        self.used
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, more)
            .is_ok()
    }

    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    pub fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// Takes one for as long as the returned value lives; `None`: there was no room.
    pub fn hold(&self) -> Option<Hold<'_>> {
        self.take(1).then(|| Hold(self))
    }

    pub fn give_back(&self, amount: usize) {
        self.used.fetch_sub(amount, Ordering::Relaxed);
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

/// One of a budget, given back however its holder ends.
pub struct Hold<'a>(&'a Budget);

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.0.give_back(1);
    }
}
