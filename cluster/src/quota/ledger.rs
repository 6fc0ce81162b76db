//! Collects cluster-wide tenant usage from all nodes and derives what this node may still admit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::id::{NodeId, TenantId};
use actors::ports::CallError;
use actors::shell::supervisor::{StopSignal, TaskError};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ConnectionSlot, Meter, Meters, NodeUsage, QuotaKind, TenantUsage};
use crate::catalog::{Catalog, TenantQuota, Tenants};

/// Interval for measuring rates and, if any quota is set, polling the other nodes.
const TICK: Duration = Duration::from_millis(500);
/// Timeout for one node's response.
const POLL_TIMEOUT: Duration = Duration::from_millis(300);
/// Rounds after which a node that never responded is ignored: 5 s.
const ROUNDS_MAX: u32 = 10;
/// Cached usage is accurate enough while the remaining quota exceeds both this and a tenth of the limit.
const CACHE_MARGIN: u64 = 100;

/// Fetches a node's tenant usage with the given timeout.
pub type UsageFetcher = Box<dyn Fn(NodeId, Duration) -> BoxFuture<'static, Result<NodeUsage, CallError>> + Send + Sync>;

pub struct QuotaTracker {
    tenants: watch::Receiver<Arc<Tenants>>,
    catalog: watch::Receiver<Arc<Catalog>>,
    /// This node's meters.
    meters: Arc<Meters>,
    me: NodeId,
    shards: u16,
    fetch: UsageFetcher,
    /// When the last poll started. Locked during a poll.
    last_poll: tokio::sync::Mutex<Option<Instant>>,
    cache: Mutex<UsageCache>,
}

#[derive(Default)]
struct UsageCache {
    /// Usage summed over all nodes.
    all: BTreeMap<TenantId, TenantUsage>,
    /// Usage summed over the other nodes.
    others: BTreeMap<TenantId, TenantUsage>,
    /// Devices admitted here since the last poll, so that concurrent registrations are counted.
    granted: BTreeMap<TenantId, u64>,
    /// Each node's last report.
    nodes: BTreeMap<NodeId, NodeUsage>,
    rounds: u32,
    /// Whether every node has responded once or timed out.
    is_complete: bool,
}

impl UsageCache {
    fn devices(&self, tenant: TenantId) -> u64 {
        let used = self.all.get(&tenant).map_or(0, |used| used.devices);
        used + self.granted.get(&tenant).copied().unwrap_or(0)
    }

    fn grant_below(&mut self, tenant: TenantId, limit: u64) -> bool {
        let is_granted = self.devices(tenant) < limit;
        *self.granted.entry(tenant).or_default() += u64::from(is_granted);
        is_granted
    }
}

impl QuotaTracker {
    pub fn new(
        (tenants, catalog): (watch::Receiver<Arc<Tenants>>, watch::Receiver<Arc<Catalog>>),
        meters: Arc<Meters>,
        (me, shards): (NodeId, u16),
        fetch: UsageFetcher,
    ) -> Self {
        Self {
            tenants,
            catalog,
            meters,
            me,
            shards,
            fetch,
            last_poll: tokio::sync::Mutex::default(),
            cache: Mutex::default(),
        }
    }

    /// The tenant's meter on this node.
    pub fn meter(&self, tenant: TenantId) -> Arc<Meter> {
        // Until the first poll, this node only gets an equal share of the rate.
        let prepare = |meter: &Meter| {
            let rate = self.quota(tenant).messages_per_sec;
            let rate = rate.map(|quota| share(quota, self.nodes(), 0.0, 0.0));
            meter.set_rate(rate, Instant::now().into_std());
        };
        self.meters.get(tenant, prepare)
    }

    /// Polls all nodes and returns every tenant's usage.
    pub async fn usage(&self) -> BTreeMap<TenantId, TenantUsage> {
        self.poll_nodes(Instant::now()).await;
        self.cache().all.clone()
    }

    /// Acquires a connection slot, or returns `None` if the tenant has reached its quota.
    ///
    /// Sequential connections are counted exactly; concurrent ones on different nodes may exceed the quota. The same
    /// applies to devices.
    pub async fn connection_slot(&self, tenant: TenantId) -> Option<ConnectionSlot> {
        let meter = self.meter(tenant);
        let Some(limit) = self.quota(tenant).connections else {
            return Some(meter.acquire());
        };
        let others = || self.cache().others.get(&tenant).map_or(0, |used| used.connections);
        if self.cache().is_complete && is_far_below(others() + meter.used().connections, limit) {
            return Some(meter.acquire());
        }
        self.poll_nodes(Instant::now()).await;
        meter.acquire_below(limit.saturating_sub(others()))
    }

    /// Device connections of each tenant on this node.
    pub fn local_connections(&self) -> Vec<(TenantId, u64)> {
        let meters = self.meters.all().into_iter();
        meters
            .map(|(tenant, meter)| (tenant, meter.used().connections))
            .collect()
    }

    /// Whether the tenant's quota allows another device.
    pub async fn admit_device(&self, tenant: TenantId) -> bool {
        let Some(limit) = self.quota(tenant).devices else {
            return true;
        };
        {
            let mut cache = self.cache();
            if cache.is_complete && is_far_below(cache.devices(tenant), limit) {
                return cache.grant_below(tenant, limit);
            }
        }
        self.poll_nodes(Instant::now()).await;
        self.cache().grant_below(tenant, limit)
    }

    pub fn quota(&self, tenant: TenantId) -> TenantQuota {
        self.tenants
            .borrow()
            .get(tenant)
            .map(|tenant| tenant.quota)
            .unwrap_or_default()
    }

    fn nodes(&self) -> usize {
        self.catalog.borrow().present().count().max(1)
    }

    fn cache(&self) -> MutexGuard<'_, UsageCache> {
        // No code panics while holding this lock, so poisoning can be ignored.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Polls every node, unless a poll has started after `since`, so that concurrent callers share one.
    async fn poll_nodes(&self, since: Instant) {
        let mut last_poll = self.last_poll.lock().await;
        if last_poll.is_some_and(|last_poll| last_poll >= since) {
            return;
        }
        let now = Instant::now();
        let nodes: Vec<_> = self.catalog.borrow().present().map(|(id, _)| id).collect();
        let expected = nodes.len();
        let before = self.cache().nodes.clone();
        let requests = nodes.into_iter().map(|node| {
            let before = before.get(&node);
            async move {
                match (self.fetch)(node, POLL_TIMEOUT).await {
                    Ok(reports) => Some((node, reports)),
                    // The node is too busy to respond: keep its last report, except for devices, whose shards may have
                    // moved.
                    Err(CallError::Unknown) => Some((node, before?.without_devices())),
                    // The node is down, so its connections are gone and other nodes take over its shards.
                    _ => None,
                }
            }
        });
        let reports: BTreeMap<_, NodeUsage> = futures::future::join_all(requests)
            .await
            .into_iter()
            .flatten()
            .collect();
        let mut all = sum(reports.values());
        let others = sum(reports
            .iter()
            .filter(|(node, _)| **node != self.me)
            .map(|(_, reports)| reports));
        let led: u32 = reports.values().map(|reports| u32::from(reports.led)).sum();
        let mut cache = self.cache();
        if led < u32::from(self.shards) {
            // Keep counting the devices of leaderless shards.
            for (tenant, before) in &cache.all {
                let used = all.entry(*tenant).or_default();
                used.devices = used.devices.max(before.devices);
            }
        }
        let rounds = cache.rounds.saturating_add(1);
        *cache = UsageCache {
            is_complete: cache.is_complete || reports.len() == expected || rounds >= ROUNDS_MAX,
            all,
            others,
            granted: BTreeMap::new(),
            nodes: reports,
            rounds,
        };
        drop(cache);
        *last_poll = Some(now);
    }

    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut tenants = self.tenants.clone();
        let mut last = Instant::now();
        let mut exported = ExportedQuotas::new();
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = tenants.changed() => changed?,
                () = crate::aligned_tick::sleep(TICK) => {}
            }
            let now = Instant::now();
            if now - last >= TICK / 2 {
                let meters = self.meters.all();
                meters.iter().for_each(|(_, meter)| meter.measure(now - last));
                last = now;
            }
            let limited = tenants
                .borrow_and_update()
                .all()
                .any(|tenant| !tenant.quota.is_unlimited());
            if limited {
                self.poll_nodes(now).await;
            }
            let known = tenants.borrow().clone();
            self.meters.retain(|tenant| known.get(tenant).is_some());
            self.distribute_rates();
            exported = self.export_metrics(&exported);
        }
    }

    /// Sets each tenant's message rate on this node.
    fn distribute_rates(&self) {
        let (tenants, nodes, now) = (self.tenants.borrow().clone(), self.nodes(), Instant::now().into_std());
        for tenant in tenants.all() {
            let meter = self.meter(tenant.id);
            let others = self.cache().others.get(&tenant.id).copied().unwrap_or_default();
            let own = meter.used().messages_per_sec;
            let rate = tenant.quota.messages_per_sec;
            let rate = rate.map(|quota| share(quota, nodes, own, others.messages_per_sec));
            meter.set_rate(rate, now);
        }
    }

    /// Exports metrics for all quotas and resets those of removed quotas.
    fn export_metrics(&self, before: &ExportedQuotas) -> ExportedQuotas {
        let (tenants, mut now) = (self.tenants.borrow().clone(), ExportedQuotas::new());
        for tenant in tenants.all() {
            let used = self.cache().all.get(&tenant.id).copied().unwrap_or_default();
            let meter = self.meter(tenant.id);
            for kind in QuotaKind::ALL {
                let Some(limit) = kind.limit(&tenant.quota) else {
                    continue;
                };
                let labels = labels(&tenant.name, kind.name());
                metrics::gauge!("holdfast_tenant_quota", &labels).set(limit as f64);
                metrics::gauge!("holdfast_tenant_used", &labels).set(kind.used(&used));
                metrics::counter!("holdfast_tenant_refusals_total", &labels).absolute(meter.refusals(kind));
                now.insert((tenant.name.clone(), kind.name()));
            }
        }
        for (tenant, kind) in before.difference(&now) {
            metrics::gauge!("holdfast_tenant_quota", &labels(tenant, kind)).set(f64::INFINITY);
        }
        now
    }
}

fn sum<'a>(nodes: impl Iterator<Item = &'a NodeUsage>) -> BTreeMap<TenantId, TenantUsage> {
    let mut sum = BTreeMap::<TenantId, TenantUsage>::new();
    for (tenant, used) in nodes.flat_map(|node| &node.tenants) {
        sum.entry(*tenant).or_default().add(used);
    }
    sum
}

/// Pairs of tenant name and quota name.
type ExportedQuotas = BTreeSet<(String, &'static str)>;

fn labels(tenant: &str, quota: &'static str) -> [(&'static str, String); 2] {
    [("tenant", tenant.to_owned()), ("quota", quota.to_owned())]
}

fn is_far_below(used: u64, limit: u64) -> bool {
    used.saturating_add(CACHE_MARGIN.max(limit / 10)) < limit
}

/// This node's share of a rate quota: what the others leave unused, capped at twice its current rate so that nodes do
/// not all claim it simultaneously, but never less than an equal share.
fn share(quota: u64, nodes: usize, own: f64, others: f64) -> f64 {
    let quota = quota as f64;
    (quota - others).min(own * 2.0).max(quota / nodes as f64)
}

#[cfg(test)]
mod tests {
    use super::share;

    /// Simulates the admitted rates per tick for a quota of 1,000 per second and the given demand.
    fn check(demand: &[f64], expected: &[f64]) {
        let nodes = demand.len();
        let mut rates = vec![0.0; nodes];
        let mut total = 0.0;
        for _ in 0..20 {
            let all: f64 = rates.iter().sum();
            let admitted = rates.iter().zip(demand).map(|(own, want)| {
                let may = share(1_000, nodes, *own, all - own);
                may.min(*want)
            });
            let admitted: Vec<f64> = admitted.collect();
            total += admitted.iter().sum::<f64>() / 2.0;
            rates = rates
                .iter()
                .zip(admitted)
                .map(|(rate, new)| (rate + new) / 2.0)
                .collect();
        }
        // Ten seconds of quota plus at most half a second of burst.
        assert!(total <= 10_500.0, "{demand:?}: {total}");
        for (rate, expected) in rates.iter().zip(expected) {
            assert!((rate - expected).abs() < 15.0, "{demand:?}: {rates:?}");
        }
    }

    #[test]
    fn nodes_share_rate_by_demand() {
        let unlimited = 50_000.0;
        check(&[unlimited], &[1_000.0]);
        check(&[unlimited, 0.0, 0.0], &[1_000.0, 0.0, 0.0]);
        check(&[unlimited, unlimited, unlimited], &[333.0, 333.0, 333.0]);
        check(&[unlimited, 100.0, 0.0], &[900.0, 100.0, 0.0]);
        check(&[unlimited, unlimited, 0.0], &[500.0, 500.0, 0.0]);
        check(&[unlimited, unlimited, unlimited, unlimited, unlimited], &[200.0; 5]);
    }
}
