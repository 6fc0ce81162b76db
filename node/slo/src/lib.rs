//! The SLO service. Every node counts events; the leader of the history shard stores the counts and raises the alarms.
//!
//! The definition, the counters and the stored history are in [`cluster::slo`], because the write path uses them.

mod accounting;
mod alarms;
mod cursors;
mod evaluator;
mod freeze_watch;
mod freshness;
mod observation;
mod overdue;
mod period;
mod period_report;
mod recovery;
mod shard_probe;
#[cfg(test)]
mod tests;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use actors::id::TenantId;
use cluster::catalog::Definitions;
use cluster::slo::history::SloKey;
use cluster::slo::{Objective, SloIndicator, HISTORY_SHARD};
use cluster::Cluster;
use tokio::sync::watch;

pub use period::SloPeriod;
pub use period_report::PeriodReport;
pub use view::{edit_warnings, view};

type Objectives = BTreeMap<SloKey, Objective>;

/// Runs the service until the node stops. Call it once, and not on a quarantined node.
pub fn start(cluster: &Cluster) {
    cluster.start_service("the SLO evaluator", run);
}

fn is_evaluator(cluster: &Cluster) -> bool {
    cluster.led_shard(HISTORY_SHARD).is_ok() && cluster.freshness().serves_devices()
}

fn is_tenant_served(cluster: &Cluster, tenant: TenantId) -> bool {
    cluster.freshness().writes.is_open(tenant) && cluster.tenants().borrow().is_enabled(tenant)
}

async fn run(cluster: Cluster) {
    let mut definitions = cluster.definitions();
    let current = definitions.borrow_and_update().clone();
    let (updates, objectives) = watch::channel(install(&cluster, &current));
    let follow = async {
        while definitions.changed().await.is_ok() {
            let current = definitions.borrow_and_update().clone();
            updates.send_replace(install(&cluster, &current));
        }
    };
    let (report, overdue) = watch::channel(BTreeMap::new());
    tokio::join!(
        follow,
        evaluator::run(&cluster, objectives.clone(), overdue),
        overdue::run(&cluster, objectives.clone(), report),
        shard_probe::run(&cluster, objectives.clone()),
        freeze_watch::run(&cluster),
        recovery::learn_disruptions(&cluster),
        freshness::run(&cluster, objectives)
    );
}

/// Sets up this node's counters.
fn install(cluster: &Cluster, definitions: &Definitions) -> Arc<Objectives> {
    let meters = cluster.meters().all().into_iter();
    let mut by_tenant: BTreeMap<_, _> = meters.map(|(tenant, _)| (tenant, BTreeMap::new())).collect();
    for stored in definitions.list_all::<Objective>() {
        let objective = stored.read_or_skip().map(|objective| (stored.name, objective));
        by_tenant.entry(stored.tenant).or_default().extend(objective);
    }
    let mut all = Objectives::new();
    for (tenant, objectives) in by_tenant {
        cluster.quotas().meter(tenant).slis.install(&objectives);
        all.extend(
            objectives
                .into_iter()
                .map(|(name, objective)| ((tenant, name), objective)),
        );
    }
    // `increase()` needs a sample from before this node becomes the evaluator.
    all.keys()
        .for_each(|slo| alarms::count_events(cluster, slo, Default::default(), false));
    cluster.keep_late_deliveries(overdue::shortest_threshold(cluster, &all));
    let has_ingest = all.values().any(|it| it.indicator == SloIndicator::Ingest);
    let probed = &cluster.meters().probes.has_ingest_slo;
    probed.send_if_modified(|known| std::mem::replace(known, has_ingest) != has_ingest);
    Arc::new(all)
}
