//! What tenants use of the whole cluster, by asking every node, and what that leaves for this one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::id::{NodeId, TenantId};
use actors::ports::CallError;
use actors::shell::supervisor::{StopSignal, TaskError};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{ConnectionSlot, Counted, Meter, Meters, NodeUse, Use};
use crate::catalog::{Catalog, Quota, Tenants};

/// How often rates are measured and, where there are quotas, the others asked.
const TICK: Duration = Duration::from_millis(500);
/// How long one of them may take to answer.
const PATIENCE: Duration = Duration::from_millis(300);
/// Rounds after which a node that never answered counts as gone: 5 s.
const ROUNDS_MAX: u32 = 10;
/// With more than so many places left, and more than a tenth, what was heard last is exact enough.
const NEAR: u64 = 100;

/// Asks a node what tenants use of it, and waits so long for the answer.
pub type AskUse = Box<dyn Fn(NodeId, Duration) -> BoxFuture<'static, Result<NodeUse, CallError>> + Send + Sync>;

pub struct Ledger {
    tenants: watch::Receiver<Arc<Tenants>>,
    catalog: watch::Receiver<Arc<Catalog>>,
    /// Of this node.
    meters: Arc<Meters>,
    me: NodeId,
    shards: u16,
    ask: AskUse,
    /// When the others were last asked; held while they are.
    asked: tokio::sync::Mutex<Option<Instant>>,
    heard: Mutex<Heard>,
}

#[derive(Default)]
struct Heard {
    /// All nodes together.
    all: BTreeMap<TenantId, Use>,
    /// All but this one.
    others: BTreeMap<TenantId, Use>,
    /// Devices let in here since: those who come at the same moment count each other.
    granted: BTreeMap<TenantId, u64>,
    /// What each node said last.
    nodes: BTreeMap<NodeId, NodeUse>,
    rounds: u32,
    /// Every node has answered once, or had the time to.
    is_whole: bool,
}

impl Heard {
    fn devices(&self, tenant: TenantId) -> u64 {
        let used = self.all.get(&tenant).map_or(0, |used| used.devices);
        used + self.granted.get(&tenant).copied().unwrap_or(0)
    }

    fn grant_below(&mut self, tenant: TenantId, bound: u64) -> bool {
        let has_room = self.devices(tenant) < bound;
        *self.granted.entry(tenant).or_default() += u64::from(has_room);
        has_room
    }
}

impl Ledger {
    pub fn new(
        (tenants, catalog): (watch::Receiver<Arc<Tenants>>, watch::Receiver<Arc<Catalog>>),
        meters: Arc<Meters>,
        (me, shards): (NodeId, u16),
        ask: AskUse,
    ) -> Self {
        Self {
            tenants,
            catalog,
            meters,
            me,
            shards,
            ask,
            asked: tokio::sync::Mutex::default(),
            heard: Mutex::default(),
        }
    }

    /// The tenant's meter on this node.
    pub fn meter(&self, tenant: TenantId) -> Arc<Meter> {
        // Until the others are asked, this node has its part of the rate and no more.
        let prepare = |meter: &Meter| {
            let rate = self.quota(tenant).messages_per_sec;
            let rate = rate.map(|quota| share(quota, self.nodes(), 0.0, 0.0));
            meter.set_rate(rate, Instant::now().into_std());
        };
        self.meters.get(tenant, prepare)
    }

    /// What every tenant uses, asked just now.
    pub async fn uses(&self) -> BTreeMap<TenantId, Use> {
        self.ask_all(Instant::now()).await;
        self.heard().all.clone()
    }

    /// A place for one more connection of the tenant; `None`: it has as many as it may.
    ///
    /// Whoever comes one after the other is counted exactly; those who come at the same moment on
    /// several nodes may go beyond together. The same holds for devices.
    pub async fn connection_slot(&self, tenant: TenantId) -> Option<ConnectionSlot> {
        let meter = self.meter(tenant);
        let Some(bound) = self.quota(tenant).connections else {
            return Some(meter.acquire());
        };
        let others = || self.heard().others.get(&tenant).map_or(0, |used| used.connections);
        if self.heard().is_whole && is_far(others() + meter.used().connections, bound) {
            return Some(meter.acquire());
        }
        self.ask_all(Instant::now()).await;
        meter.acquire_below(bound.saturating_sub(others()))
    }

    /// Device connections of each tenant on this node.
    pub fn local_connections(&self) -> Vec<(TenantId, u64)> {
        let meters = self.meters.all().into_iter();
        meters
            .map(|(tenant, meter)| (tenant, meter.used().connections))
            .collect()
    }

    /// Whether the tenant may have another device.
    pub async fn has_room(&self, tenant: TenantId) -> bool {
        let Some(bound) = self.quota(tenant).devices else {
            return true;
        };
        {
            let mut heard = self.heard();
            if heard.is_whole && is_far(heard.devices(tenant), bound) {
                return heard.grant_below(tenant, bound);
            }
        }
        self.ask_all(Instant::now()).await;
        self.heard().grant_below(tenant, bound)
    }

    pub fn quota(&self, tenant: TenantId) -> Quota {
        self.tenants
            .borrow()
            .get(tenant)
            .map(|tenant| tenant.quota)
            .unwrap_or_default()
    }

    fn nodes(&self) -> usize {
        self.catalog.borrow().present().count().max(1)
    }

    fn heard(&self) -> MutexGuard<'_, Heard> {
        // Nothing panics while it holds this lock; a poisoned one is as good.
        self.heard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks every node, unless somebody else has begun to after `since`: a crowd asks once.
    async fn ask_all(&self, since: Instant) {
        let mut asked = self.asked.lock().await;
        if asked.is_some_and(|asked| asked >= since) {
            return;
        }
        let now = Instant::now();
        let nodes: Vec<_> = self.catalog.borrow().present().map(|(id, _)| id).collect();
        let expected = nodes.len();
        let before = self.heard().nodes.clone();
        let asks = nodes.into_iter().map(|node| {
            let before = before.get(&node);
            async move {
                match (self.ask)(node, PATIENCE).await {
                    Ok(told) => Some((node, told)),
                    // Too busy to answer: it has what it had. Its shards may be led elsewhere by now.
                    Err(CallError::Unknown) => Some((node, before?.without_devices())),
                    // Gone, and its connections with it; somebody else leads its shards, or will.
                    _ => None,
                }
            }
        });
        let told: BTreeMap<_, NodeUse> = futures::future::join_all(asks).await.into_iter().flatten().collect();
        let mut all = sum(told.values());
        let others = sum(told.iter().filter(|(node, _)| **node != self.me).map(|(_, told)| told));
        let led: u32 = told.values().map(|told| u32::from(told.led)).sum();
        let mut heard = self.heard();
        if led < u32::from(self.shards) {
            // Devices of a shard without a leader are still there.
            for (tenant, before) in &heard.all {
                let used = all.entry(*tenant).or_default();
                used.devices = used.devices.max(before.devices);
            }
        }
        let rounds = heard.rounds.saturating_add(1);
        *heard = Heard {
            is_whole: heard.is_whole || told.len() == expected || rounds >= ROUNDS_MAX,
            all,
            others,
            granted: BTreeMap::new(),
            nodes: told,
            rounds,
        };
        drop(heard);
        *asked = Some(now);
    }

    /// # Errors
    /// Never; the signature is that of a part.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut tenants = self.tenants.clone();
        let mut last = Instant::now();
        let mut told = Bounds::new();
        loop {
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = tenants.changed() => changed?,
                () = crate::grid::sleep(TICK) => {}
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
                self.ask_all(now).await;
            }
            self.hand_out();
            told = self.tell(&told);
        }
    }

    /// Tells each meter what its tenant may send here.
    fn hand_out(&self) {
        let (tenants, nodes, now) = (self.tenants.borrow().clone(), self.nodes(), Instant::now().into_std());
        for tenant in tenants.all() {
            let meter = self.meter(tenant.id);
            let others = self.heard().others.get(&tenant.id).copied().unwrap_or_default();
            let own = meter.used().messages_per_sec;
            let rate = tenant.quota.messages_per_sec;
            let rate = rate.map(|quota| share(quota, nodes, own, others.messages_per_sec));
            meter.set_rate(rate, now);
        }
    }

    /// The figures of every bound there is, and the end of those that were there before.
    fn tell(&self, before: &Bounds) -> Bounds {
        let (tenants, mut now) = (self.tenants.borrow().clone(), Bounds::new());
        for tenant in tenants.all() {
            let used = self.heard().all.get(&tenant.id).copied().unwrap_or_default();
            let meter = self.meter(tenant.id);
            for what in Counted::ALL {
                let Some(bound) = what.bound(&tenant.quota) else {
                    continue;
                };
                let labels = labels(&tenant.name, what.name());
                metrics::gauge!("holdfast_tenant_quota", &labels).set(bound as f64);
                metrics::gauge!("holdfast_tenant_used", &labels).set(what.used(&used));
                metrics::counter!("holdfast_tenant_refusals_total", &labels).absolute(meter.refusals(what));
                now.insert((tenant.name.clone(), what.name()));
            }
        }
        for (tenant, what) in before.difference(&now) {
            metrics::gauge!("holdfast_tenant_quota", &labels(tenant, what)).set(f64::INFINITY);
        }
        now
    }
}

fn sum<'a>(nodes: impl Iterator<Item = &'a NodeUse>) -> BTreeMap<TenantId, Use> {
    let mut sum = BTreeMap::<TenantId, Use>::new();
    for (tenant, used) in nodes.flat_map(|node| &node.tenants) {
        sum.entry(*tenant).or_default().add(used);
    }
    sum
}

/// By the tenant's name, and what is bounded.
type Bounds = BTreeSet<(String, &'static str)>;

fn labels(tenant: &str, quota: &'static str) -> [(&'static str, String); 2] {
    [("tenant", tenant.to_owned()), ("quota", quota.to_owned())]
}

fn is_far(used: u64, bound: u64) -> bool {
    used.saturating_add(NEAR.max(bound / 10)) < bound
}

/// What one of `nodes` may let in of a quota: what the others leave, though at most twice what it
/// lets in now, so that all of them do not take it at once; and always its part, so that nobody is
/// shut out by those who came first.
fn share(quota: u64, nodes: usize, own: f64, others: f64) -> f64 {
    let quota = quota as f64;
    (quota - others).min(own * 2.0).max(quota / nodes as f64)
}

#[cfg(test)]
mod tests {
    use super::share;

    /// What comes in each tick, of a quota of 1,000 a second and as much as anybody wants.
    fn check(wants: &[f64], expected: &[f64]) {
        let nodes = wants.len();
        let mut rates = vec![0.0; nodes];
        let mut total = 0.0;
        for _ in 0..20 {
            let all: f64 = rates.iter().sum();
            let let_in = rates.iter().zip(wants).map(|(own, want)| {
                let may = share(1_000, nodes, *own, all - own);
                may.min(*want)
            });
            let let_in: Vec<f64> = let_in.collect();
            total += let_in.iter().sum::<f64>() / 2.0;
            rates = rates.iter().zip(let_in).map(|(rate, new)| (rate + new) / 2.0).collect();
        }
        // Ten seconds: the quota, and at most what half a second more would bring.
        assert!(total <= 10_500.0, "{wants:?}: {total}");
        for (rate, expected) in rates.iter().zip(expected) {
            assert!((rate - expected).abs() < 15.0, "{wants:?}: {rates:?}");
        }
    }

    #[test]
    fn nodes_share_a_rate_by_what_they_need() {
        let much = 50_000.0;
        check(&[much], &[1_000.0]);
        check(&[much, 0.0, 0.0], &[1_000.0, 0.0, 0.0]);
        check(&[much, much, much], &[333.0, 333.0, 333.0]);
        check(&[much, 100.0, 0.0], &[900.0, 100.0, 0.0]);
        check(&[much, much, 0.0], &[500.0, 500.0, 0.0]);
        check(&[much, much, much, much, much], &[200.0; 5]);
    }
}
