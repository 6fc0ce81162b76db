//! The SLO service. Every node counts events; the leader of the history shard stores the counts and raises the alarms.

mod alarms;
mod evaluator;
mod freshness;
mod observation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use actors::ports::CallError;
use tokio::sync::watch;

use crate::catalog::{DefinitionKind, Definitions};
use crate::handle::Cluster;
use crate::requests::usage::ReadSloStatus;
use crate::slo::history::SloKey;
use crate::slo::{Objective, SloStatus, HISTORY_SHARD};

/// Bounds the size of a request.
const STATUS_BATCH_MAX: usize = 200;

type Objectives = BTreeMap<SloKey, Objective>;

impl Cluster {
    /// The status of the selected SLOs.
    ///
    /// # Errors
    /// The shard that stores the counts did not respond.
    pub async fn slo_status(
        &self,
        selects: impl Fn(TenantId, &str) -> bool,
        timeout: Duration,
    ) -> Result<BTreeMap<(TenantId, String), SloStatus>, CallError> {
        let (definitions, mut found) = (self.definitions().borrow().clone(), BTreeMap::new());
        let selected = definitions
            .all(DefinitionKind::Slo)
            .filter(|((tenant, _, name), _)| selects(*tenant, name));
        let selected: Vec<_> = selected
            .map(|((tenant, _, name), it)| ((*tenant, name.clone()), it.text.clone()))
            .collect();
        for batch in selected.chunks(STATUS_BATCH_MAX) {
            found.extend(
                self.running
                    .rpc
                    .leader(HISTORY_SHARD, ReadSloStatus(batch.to_vec()), timeout)
                    .await?,
            );
        }
        Ok(found)
    }

    fn evaluates_slos(&self) -> bool {
        self.running
            .router
            .handle(HISTORY_SHARD)
            .is_some_and(|handle| handle.group.role().leading)
            && self.freshness().serves_devices()
    }

    fn is_tenant_served(&self, tenant: TenantId) -> bool {
        self.freshness().writes.is_open(tenant) && self.running.tenants.borrow().is_enabled(tenant)
    }
}

pub(super) async fn run(cluster: Cluster) {
    let mut definitions = cluster.definitions();
    let current = definitions.borrow_and_update().clone();
    let (updates, objectives) = watch::channel(install(&cluster, &current));
    let follow = async {
        while definitions.changed().await.is_ok() {
            let current = definitions.borrow_and_update().clone();
            updates.send_replace(install(&cluster, &current));
        }
    };
    tokio::join!(
        follow,
        evaluator::run(&cluster, objectives.clone()),
        freshness::run(&cluster, objectives)
    );
}

/// Sets up this node's counters.
fn install(cluster: &Cluster, definitions: &Definitions) -> Arc<Objectives> {
    let meters = cluster.running.service.meters.all().into_iter();
    let mut by_tenant: BTreeMap<_, _> = meters.map(|(tenant, _)| (tenant, BTreeMap::new())).collect();
    for ((tenant, _, name), definition) in definitions.all(DefinitionKind::Slo) {
        by_tenant
            .entry(*tenant)
            .or_default()
            .extend(Objective::from_stored(&definition.text).map(|it| (name.clone(), it)));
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
    Arc::new(all)
}
