//! The measured state of links and replicated tenants. The catalog's leader measures it; every node copies it together
//! with the leases, and exports it as metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::id::{ShardId, TenantId};
use actors::time::Timestamp;
use cluster::catalog::stamps::{ReplicationPhase, Stamps, TenantReplication};
use cluster::fitness::UnhealthyReason;
use cluster::write_gate::WriteAccess;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::protocol::NodeCall;
use crate::rpc::decode;
use crate::{lock, Result, StampService, FAST_TICK, TICK};

/// A lag above this is a health issue.
const LAG_MAX: Duration = Duration::from_secs(30);
const REPORT_DEADLINE: Duration = Duration::from_secs(1);

/// The time since an event. It keeps growing wherever it is sent, without comparing clocks.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(from = "Duration", into = "Duration")]
pub struct Age {
    at: Instant,
    then: Duration,
}

impl Age {
    pub(crate) fn now() -> Self {
        Duration::ZERO.into()
    }

    pub fn get(self) -> Duration {
        self.then.saturating_add(self.at.elapsed())
    }
}

impl From<Duration> for Age {
    fn from(then: Duration) -> Self {
        Self {
            at: Instant::now(),
            then,
        }
    }
}

impl From<Age> for Duration {
    fn from(age: Age) -> Self {
        age.get()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StampReport {
    pub links: BTreeMap<String, LinkReport>,
    pub tenants: BTreeMap<TenantId, TenantReport>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct LinkReport {
    /// Since the last response.
    pub contact: Option<Age>,
    /// The duration of the last status request.
    pub round_trip: Duration,
    /// Why the last request failed.
    pub error: Option<String>,
    pub(crate) rate_bytes: u64,
    /// Whether this stamp is the witness of one of that stamp's tenants.
    pub(crate) is_witnessed: bool,
    /// Why this stamp has not created standbys for tenants of that one.
    pub refusals: BTreeMap<TenantId, String>,
}

impl LinkReport {
    pub fn is_up(&self) -> bool {
        self.error.is_none()
            && self
                .contact
                .is_some_and(|contact| contact.get() < Duration::from_secs(10))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TenantReport {
    /// The epoch that the rest applies to.
    pub epoch: u64,
    /// The standby has every write that was acknowledged longer ago than this.
    pub lag: Option<Age>,
    /// The other stamp's epoch and phase at the last contact.
    pub peer: Option<(u64, ReplicationPhase)>,
    /// The standby's shards that have a complete copy, and all of them.
    pub shards_copied: (u16, u16),
    /// Log bytes that the standby has not confirmed.
    pub backlog_bytes: u64,
    pub missing_images: u64,
    /// The digests of all shards were equal at this time or later.
    pub verified_at: Option<Timestamp>,
    /// What the standby lacks in order to serve the tenant.
    pub blocker: Option<String>,
    pub problem: Option<String>,
}

type Leases = Vec<(TenantId, u64, Duration)>;

impl StampService {
    /// At most half a second old, apart from the ages in it.
    pub fn report(&self) -> StampReport {
        let mut report = lock(&self.report).clone();
        if self.led_term().is_some() {
            let witnessed = lock(&self.grants).witnessed(self.stamps().name().unwrap_or_default());
            for (peer, link) in &mut report.links {
                link.is_witnessed = witnessed.contains(peer);
            }
        }
        report
    }

    /// Like [`Self::report`], but current if the catalog's leader responds.
    pub async fn current_report(&self) -> StampReport {
        if !self.stamps().peers.is_empty() {
            self.copy_report().await;
        }
        self.report()
    }

    /// Updates the report of a tenant, which starts afresh in each epoch.
    pub(crate) fn update_report(&self, tenant: TenantId, epoch: u64, update: impl FnOnce(&mut TenantReport)) {
        let mut report = lock(&self.report);
        let report = report.tenants.entry(tenant).or_default();
        if report.epoch < epoch {
            *report = TenantReport {
                epoch,
                ..TenantReport::default()
            };
        }
        if report.epoch == epoch {
            update(report);
        }
    }

    pub fn tenant_report(&self, tenant: TenantId, epoch: u64) -> TenantReport {
        let report = lock(&self.report).tenants.get(&tenant).cloned();
        report.filter(|report| report.epoch == epoch).unwrap_or(TenantReport {
            epoch,
            ..TenantReport::default()
        })
    }

    /// Without a measurement, nothing since the start of the phase counts as replicated. `None` without a standby.
    pub fn lag(&self, tenant: TenantId, record: &TenantReplication) -> Option<Duration> {
        let unmeasured = Duration::from_millis(self.now().0.saturating_sub(record.since.0).max(1));
        let has_standby = !matches!(
            record.phase,
            ReplicationPhase::Unreplicated | ReplicationPhase::Moved | ReplicationPhase::Removing
        );
        has_standby.then(|| {
            self.tenant_report(tenant, record.epoch)
                .lag
                .map_or(unmeasured, Age::get)
        })
    }

    /// What an operator should attend to, if anything.
    pub fn problem(&self, tenant: TenantId, record: &TenantReplication) -> Option<String> {
        let report = self.tenant_report(tenant, record.epoch);
        let peer = &record.peer;
        let link_error = |stamp: &String| {
            let error = lock(&self.report).links.get(stamp)?.error.clone()?;
            Some(if error.contains(&format!("stamp {stamp}")) {
                error
            } else {
                format!("the link to stamp {stamp} is down: {error}")
            })
        };
        if record.awaits_confirmation() {
            return Some(self.unconfirmed_problem(tenant, record));
        }
        if record.phase == ReplicationPhase::Active
            && self.cluster.freshness().writes.access(tenant) == WriteAccess::Closed
        {
            let is_rolled_back = report.problem == Some(crate::rollback::problem(peer));
            return report.problem.filter(|_| is_rolled_back).or(Some(format!(
                "writes are refused until stamp {peer} or a witness confirms that no failover has happened; if that is \
                 certain, run `holdfast tenant resume {} --force`", self.tenant_name(tenant)
            )));
        }
        let lag = self.lag(tenant, record)?;
        let is_copying = matches!(record.phase, ReplicationPhase::Copying | ReplicationPhase::Resyncing)
            || report.peer.is_some_and(|it| it.1 == ReplicationPhase::Copying);
        let is_late = lag > LAG_MAX && !is_copying;
        let cause = link_error(peer).or(report.problem);
        // A blocker also matters for a failover, when the link is down.
        let causes: Vec<String> = cause.into_iter().chain(report.blocker).collect();
        (!causes.is_empty())
            .then(|| causes.join("; "))
            .or_else(|| link_error(&record.witness.as_ref()?.stamp))
            .or_else(|| is_late.then(|| format!("the replication lag is above {} s", LAG_MAX.as_secs())))
    }

    /// Whether this node accepts writes for the tenant right now.
    pub fn accepts_writes(&self, tenant: TenantId) -> bool {
        matches!(
            self.cluster.freshness().writes.access(tenant),
            WriteAccess::Open | WriteAccess::Leased
        )
    }

    pub(crate) async fn share_reports(&self) {
        let mut exported = ExportedLabels::default();
        loop {
            let stamps = self.stamps();
            self.copy_report().await;
            self.cluster.freshness().writes.renew(Instant::now(), []);
            lock(&self.snapshots).expire();
            self.export(&stamps, &mut exported);
            let is_paused = |tenant: &TenantId| self.cluster.freshness().writes.access(*tenant) == WriteAccess::Paused;
            let pause = match stamps.tenants.keys().any(is_paused) {
                true => FAST_TICK * 2,
                false if stamps.tenants.is_empty() => TICK * 4,
                false => TICK,
            };
            self.pause_after(&stamps, pause).await;
        }
    }

    /// A leader that has just started asks the other nodes for their leases instead: only a restart of the whole stamp
    /// casts doubt on its role.
    async fn copy_report(&self) {
        let writes = &self.cluster.freshness().writes;
        let requested = Instant::now();
        if self.led_term().is_none() {
            let response = self
                .send_to_leader(ShardId::CATALOG, &NodeCall::Report, REPORT_DEADLINE)
                .await;
            if let Ok((report, leases)) = response.and_then(|bytes| decode::<(StampReport, Leases)>(&bytes)) {
                *lock(&self.report) = report;
                writes.renew(requested, leases);
            }
            return;
        }
        let is_closed = |(tenant, record): (&TenantId, &TenantReplication)| {
            record.phase == ReplicationPhase::Active && !writes.is_open(*tenant)
        };
        if self.stamps().tenants.iter().any(is_closed) {
            let nodes: Vec<_> = self.cluster.catalog().present().map(|(node, _)| node).collect();
            let copies = nodes.into_iter().map(|node| async move {
                let (_, leases): (StampReport, Leases) =
                    decode(&self.send_to_node(node, &NodeCall::Report, REPORT_DEADLINE).await?)?;
                writes.renew(requested, leases);
                Result::<()>::Ok(())
            });
            futures::future::join_all(copies).await;
        }
    }

    fn export(&self, stamps: &Stamps, exported: &mut ExportedLabels) {
        let report = {
            let mut report = lock(&self.report);
            report.links.retain(|peer, _| stamps.peers.contains_key(peer));
            report
                .tenants
                .retain(|tenant, _| self.stamps().phase(*tenant) != ReplicationPhase::Unreplicated);
            report.clone()
        };
        let mut previous = std::mem::take(exported);
        let mut set = |name: &'static str, label: (&'static str, &str), value: f64| {
            metrics::gauge!(name, label.0 => label.1.to_owned()).set(value);
            let key = (name, label.0, label.1.to_owned());
            previous.remove(&key);
            exported.insert(key);
        };
        for peer in stamps.peers.keys() {
            let is_up = report.links.get(peer).is_some_and(LinkReport::is_up);
            set("holdfast_stamp_link_up", ("stamp", peer), f64::from(u8::from(is_up)));
        }
        for (tenant, meter) in self.cluster.meters().all() {
            let record = stamps.tenants.get(&tenant);
            meter.slis.gauges().replication_lag = record.and_then(|record| self.lag(tenant, record));
            let levels = record.and_then(|record| self.levels_of(&record.peer));
            meter
                .slis
                .set_standby_level(levels.map(|it| it.active).unwrap_or_default());
        }
        let mut problems = Vec::new();
        for (tenant, record) in &stamps.tenants {
            let Some(lag) = self.lag(*tenant, record) else { continue };
            let name = self.tenant_name(*tenant);
            let measured = self.tenant_report(*tenant, record.epoch);
            let is_closed =
                record.phase == ReplicationPhase::Active && !self.cluster.freshness().writes.is_open(*tenant);
            let is_ready = self.standby_check(*tenant).result() == crate::CheckResult::Ready;
            let conflicts = self.conflict_count(*tenant);
            for (metric, value) in [
                ("holdfast_replication_standby_ready", f64::from(u8::from(is_ready))),
                ("holdfast_replication_lag_seconds", lag.as_secs_f64()),
                ("holdfast_replication_backlog_bytes", measured.backlog_bytes as f64),
                ("holdfast_replication_epoch", record.epoch as f64),
                (
                    "holdfast_replication_active",
                    f64::from(u8::from(record.phase.accepts_writes())),
                ),
                ("holdfast_replication_unconfirmed", f64::from(u8::from(is_closed))),
                ("holdfast_replication_conflicts", conflicts as f64),
            ] {
                set(metric, ("tenant", &name), value);
            }
            // Alerts need the zero before the first increase.
            for counter in [DIVERGENCES, OVERFLOWS, FAILOVERS] {
                metrics::counter!(counter, "tenant" => name.clone()).increment(0);
            }
            problems.extend(
                self.problem(*tenant, record)
                    .map(|problem| format!("tenant {name}: {problem}")),
            );
        }
        // A series cannot be removed, and no alert fires on NaN.
        for (name, label, value) in previous {
            metrics::gauge!(name, label => value).set(f64::NAN);
        }
        let problem = problems.into_iter().next().filter(|_| self.led_term().is_some());
        self.cluster.health().report(UnhealthyReason::Replication, problem);
    }

    pub(crate) fn count(&self, counter: &'static str, tenant: TenantId) {
        metrics::counter!(counter, "tenant" => self.tenant_name(tenant)).increment(1);
    }
}

pub(crate) const DIVERGENCES: &str = "holdfast_replication_divergences_total";
pub(crate) const OVERFLOWS: &str = "holdfast_replication_backlog_overflows_total";
pub(crate) const FAILOVERS: &str = "holdfast_replication_failovers_total";

/// Metric, label name and label value.
type ExportedLabels = BTreeSet<(&'static str, &'static str, String)>;
