//! State shared by all connections of one gateway.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use actors::budget::{SharedBudget, TenantBudget};
use actors::id::TenantId;
use actors::shell::LivePolicy;
use cluster::quota::{Resource, SlotPool, TenantPool};
use node_auth::consumer_auth::ConsumerAuthenticator;
use node_auth::identity::Authenticator;
use node_auth::provisioning::Registrar;
use node_auth::proxy::TrustedProxies;
use node_base::audit::AuditBuffer;
use node_base::limiter::ShardLimiters;
use node_base::pipe::PipeAcceptor;
use node_images::ImageServer;

use super::limits::MqttLimits;
use super::mailbox::ConnectionStop;
use super::pacer::ConnectionPacer;
use super::port::DevicePort;
use super::readers::READERS_MAX;
use super::registry::Registry;

const CHILD_SEARCHES_MAX: usize = 2;

pub struct GatewayContext {
    pub limits: MqttLimits,
    /// Used for stateless validation of twin writes.
    pub policy: LivePolicy,
    pub devices: Arc<dyn DevicePort>,
    pub authenticator: Authenticator,
    /// Handles device self-registration; `None` if provisioning is disabled.
    pub registrar: Option<Arc<Registrar>>,
    /// See [`crate::listener::GatewayConfig::self_registration_profile`].
    pub self_registration_profile: Option<String>,
    /// Serves firmware images; `None` if unavailable.
    pub images: Option<Arc<ImageServer>>,
    pub registry: Arc<Registry>,
    /// Handler for AMQP over WebSocket, if enabled.
    pub amqp: OnceLock<Arc<dyn PipeAcceptor>>,
    /// Origins that may open a WebSocket, in addition to localhost.
    pub ws_origins: Vec<String>,
    pub proxies: TrustedProxies,
    /// Payload bytes in flight over all connections.
    pub in_flight_bytes: Arc<SharedBudget>,
    /// Each tenant's share of the in-flight bytes. A session looks up its tenant once.
    tenant_bytes: Mutex<BTreeMap<TenantId, Arc<TenantBudget>>>,
    /// Bytes that connections buffer; see [`super::buffered::ConnectionBufferUsage`].
    pub buffered: AtomicUsize,
    /// Concurrency limiters, one per shard.
    pub limiters: Arc<ShardLimiters>,
    /// Audit buffer for rejections.
    pub audit: Arc<AuditBuffer>,
    /// Authenticates applications that read feeds; `None` if they are not accepted.
    pub consumer_authenticator: Option<Arc<ConsumerAuthenticator>>,
    pub readers: SlotPool,
    pub connections: BoundedCounter,
    /// Clients whose CONNECT is being processed.
    pub handshakes: BoundedCounter,
    pub handshake_shares: Arc<TenantPool>,
    /// Clients that are being sent a rejection because the node is at capacity.
    pub rejecting: BoundedCounter,
    /// Session closes that are not yet committed.
    pub closes: BoundedCounter,
    /// Limits the searches for the children of gateway devices, each of which reads all shards.
    pub child_searches: tokio::sync::Semaphore,
    pub pacer: ConnectionPacer,
    pub refused: super::backlog::RefusedDevices,
    stopping: OnceLock<ConnectionStop>,
}

impl GatewayContext {
    pub fn new(
        limits: MqttLimits,
        policy: LivePolicy,
        devices: Arc<dyn DevicePort>,
        (authenticator, registrar, consumer_authenticator): (
            Authenticator,
            Option<Arc<Registrar>>,
            Option<Arc<ConsumerAuthenticator>>,
        ),
        registry: Arc<Registry>,
        (ws_origins, proxies): (Vec<String>, TrustedProxies),
        (limiters, audit, images): (Arc<ShardLimiters>, Arc<AuditBuffer>, Option<Arc<ImageServer>>),
    ) -> Self {
        Self {
            in_flight_bytes: SharedBudget::new(limits.node_in_flight_bytes_max),
            tenant_bytes: Mutex::default(),
            buffered: AtomicUsize::new(0),
            limiters,
            audit,
            consumer_authenticator,
            readers: SlotPool::new(Resource::ConsumerConnections, READERS_MAX, devices.tenants()),
            connections: BoundedCounter::new(limits.connections_max),
            handshakes: BoundedCounter::new(limits.handshakes_max),
            handshake_shares: TenantPool::new(Resource::PendingConnects, limits.handshakes_max, devices.tenants()),
            rejecting: BoundedCounter::new(limits.busy_rejections_max),
            closes: BoundedCounter::new(limits.closes_max),
            child_searches: tokio::sync::Semaphore::new(CHILD_SEARCHES_MAX),
            pacer: ConnectionPacer::new(limits.connect_rate_min),
            refused: Default::default(),
            stopping: OnceLock::new(),
            limits,
            policy,
            devices,
            authenticator,
            registrar,
            images,
            registry,
            self_registration_profile: None,
            amqp: OnceLock::new(),
            ws_origins,
            proxies,
        }
    }

    /// Returns the tenant's share of [`Self::in_flight_bytes`].
    pub fn in_flight_budget(&self, tenant: TenantId) -> Arc<TenantBudget> {
        let mut budgets = self.tenant_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        let create = || TenantBudget::new(&self.in_flight_bytes);
        budgets.entry(tenant).or_insert_with(create).clone()
    }

    /// Adds the tenant budgets' rejections since the last call to the metric, and drops the budgets without sessions.
    pub fn report_share_refusals(&self) {
        let mut budgets = self.tenant_bytes.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.retain(|tenant, budget| {
            let is_used = Arc::strong_count(budget) > 1;
            if let Some(count) = budget.take_rejections() {
                Resource::InflightBytes.count_refusals(&self.devices.tenants().borrow(), *tenant, count);
            }
            is_used
        });
    }

    /// Returns the reason if the gateway has stopped accepting connections.
    pub fn stopping(&self) -> Option<ConnectionStop> {
        let draining = || self.devices.draining().then_some(ConnectionStop::Draining);
        self.stopping.get().copied().or_else(draining)
    }

    pub fn stop_accepting(&self) {
        // Repeated calls are harmless: they would set the same reason.
        let _ = self.stopping.set(ConnectionStop::ShuttingDown);
    }
}

/// An atomic counter with an adjustable upper limit.
#[derive(Debug)]
pub struct BoundedCounter {
    used: AtomicUsize,
    max: AtomicUsize,
}

impl BoundedCounter {
    pub fn new(max: usize) -> Self {
        Self {
            used: AtomicUsize::new(0),
            max: AtomicUsize::new(max),
        }
    }

    /// Acquires `amount` units. Returns `false` if that would exceed the limit.
    pub fn try_acquire(&self, amount: usize) -> bool {
        let max = self.max.load(Ordering::Relaxed);
        let add = |used: usize| used.checked_add(amount).filter(|sum| *sum <= max);
        self.used
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add)
            .is_ok()
    }

    pub fn max(&self) -> usize {
        self.max.load(Ordering::Relaxed)
    }

    pub fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
    }

    /// Acquires one unit until the returned guard is dropped. Returns `None` at the limit.
    pub fn try_guard(&self) -> Option<CounterGuard<'_>> {
        self.try_acquire(1).then(|| CounterGuard(self))
    }

    pub fn release(&self, amount: usize) {
        self.used.fetch_sub(amount, Ordering::Relaxed);
    }

    pub fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }
}

/// One unit of a counter, released on drop.
pub struct CounterGuard<'a>(&'a BoundedCounter);

impl Drop for CounterGuard<'_> {
    fn drop(&mut self) {
        self.0.release(1);
    }
}

impl GatewayContext {
    /// The MQTT address of the stamp that serves the tenant instead of this one, unless the client could reach another
    /// tenant there. `is_named` is whether its user name is known to name the tenant.
    pub fn redirect(&self, tenant: actors::id::TenantId, is_named: bool) -> Option<bytestring::ByteString> {
        let tenants = self.devices.tenants().borrow().clone();
        let is_safe = is_named || !node_auth::identity::tenant::has_other_fleet_on_peer(tenant, &tenants);
        let active = tenants.stamps().redirect(tenant).filter(|_| is_safe)?;
        Some(active.mqtt.as_str().into())
    }
}
