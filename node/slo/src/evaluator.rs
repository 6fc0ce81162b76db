//! Adds the nodes' counts to the stored history of each SLO.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::usage::HOUR_MS;
use cluster::catalog::stamps::ReplicationPhase;
use cluster::slo::history::{SloHead, SloHistory, SloKey, SloUpdate};
use cluster::slo::{slo_of_history, SloStatus, HISTORY_SHARD};
use cluster::Cluster;
use futures::future::join_all;
use tokio::sync::watch;
use tokio::time::{timeout, Instant};

use crate::accounting::{advance, usual_rates};
use crate::alarms::{count_events, BurnAlarms};
use crate::observation::ClusterSample;
use crate::overdue::{shortest_threshold, OverdueReport};
use crate::Objectives;

const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Rounded up to the next leader check, this is 5 s.
const INTERVAL: Duration = Duration::from_millis(4_500);
const DEADLINE: Duration = Duration::from_secs(10);

type TenantUpdates = BTreeMap<TenantId, Vec<(String, SloUpdate)>>;

pub async fn run(
    cluster: &Cluster,
    mut definitions: watch::Receiver<Arc<Objectives>>,
    overdue: watch::Receiver<OverdueReport>,
) {
    let mut alarms = BurnAlarms::default();
    while definitions.wait_for(|all| !all.is_empty()).await.is_ok() {
        // Runs once more after the last SLO is deleted, to delete its history.
        let mut due = Instant::now();
        let mut has_objectives = true;
        while has_objectives {
            cluster::aligned_tick::sleep(LEADER_CHECK_INTERVAL).await;
            let objectives = definitions.borrow().clone();
            let started = Instant::now();
            has_objectives = !objectives.is_empty();
            // Replicas open, and the feature level rises, while the SLOs stay the same.
            cluster.keep_late_deliveries(shortest_threshold(cluster, &objectives));
            if !crate::is_evaluator(cluster) {
                alarms.update(cluster, BTreeMap::new()).await;
            } else if started >= due || !has_objectives {
                let overdue = overdue.borrow().clone();
                match timeout(DEADLINE, evaluate(cluster, objectives, overdue))
                    .await
                    .unwrap_or(Err(CallError::Unknown))
                {
                    Ok(statuses) => {
                        due = started + INTERVAL;
                        alarms.update(cluster, statuses).await;
                    }
                    Err(error) => tracing::debug!(%error, "failed to evaluate the SLOs; retrying"),
                }
            }
        }
    }
}

async fn evaluate(
    cluster: &Cluster,
    objectives: Arc<Objectives>,
    overdue: OverdueReport,
) -> Result<BTreeMap<SloKey, SloStatus>, CallError> {
    let sample = ClusterSample::collect(cluster, objectives.clone(), overdue).await?;
    let planned = objectives.clone();
    let tenants = objectives.keys().map(|slo| slo.0);
    let levels: BTreeMap<_, _> = tenants
        .map(|tenant| (tenant, storable_level(cluster, tenant)))
        .collect();
    let now = cluster.clock().now();
    let replica = cluster.local_shard(HISTORY_SHARD)?;
    let mut updates = replica
        .read_slo_history(move |history| plan(history, &planned, &sample, now, &levels))
        .await?;
    // A stale catalog must not delete a history.
    let deletes = |update: &(String, SloUpdate)| update.1 == SloUpdate::Delete;
    updates.retain(|_, updates| cluster.caught_up() || !updates.iter().any(deletes));
    // A standby receives the history from the active stamp.
    updates.retain(|tenant, _| cluster.freshness().writes.is_open(*tenant));
    let writes = updates.into_iter().map(async |(tenant, updates)| {
        let is_stored = replica.update_slos(tenant, updates.clone()).await?;
        for (name, update) in updates.into_iter().filter(|_| is_stored) {
            if let SloUpdate::Advance { previous, head } = update {
                let slo = (tenant, slo_of_history(&name).to_owned());
                let added = head.totals.since(previous);
                count_events(
                    cluster,
                    &slo,
                    added.counts(objectives[&slo].budgeting_method),
                    added.down_ms > 0,
                );
            }
        }
        Ok(tenant)
    });
    let active = join_all(writes)
        .await
        .into_iter()
        .collect::<Result<BTreeSet<_>, CallError>>()?;
    replica
        .read_slo_history(move |history| {
            let evaluated = objectives.iter().filter(|(slo, _)| active.contains(&slo.0));
            evaluated
                .map(|(slo, objective)| Ok((slo.clone(), SloStatus::read(history, slo, objective)?)))
                .collect()
        })
        .await
}

/// A standby applies the same updates, and would have to copy the tenant again after one that it cannot decode.
fn storable_level(cluster: &Cluster, tenant: TenantId) -> Level {
    if cluster.tenants().borrow().stamps().phase(tenant) == ReplicationPhase::Unreplicated {
        return cluster.level();
    }
    cluster.level().min(cluster.quotas().meter(tenant).slis.standby_level())
}

fn plan(
    history: &SloHistory<'_>,
    objectives: &Objectives,
    sample: &ClusterSample,
    now: Timestamp,
    levels: &BTreeMap<TenantId, Level>,
) -> io::Result<TenantUpdates> {
    let mut heads = history.heads()?;
    let mut updates = TenantUpdates::new();
    let mut push = |(tenant, name): &SloKey, update| updates.entry(*tenant).or_default().push((name.clone(), update));
    heads.retain(|key, head| {
        let objective = objectives.get(&(key.0, slo_of_history(&key.1).to_owned()));
        let is_retained = objective.is_some_and(|it| it.retains(&key.1, head.since, now));
        if !is_retained {
            push(key, SloUpdate::Delete);
        }
        is_retained
    });
    for (slo, objective) in objectives {
        let key = &(slo.0, objective.history_name(&slo.1, objective.since));
        let mut head = Box::new(heads.remove(key).unwrap_or_else(|| SloHead::new(objective.since)));
        let previous = head.totals;
        let mut observed = sample.observe(slo, objective, &head);
        if observed.down_ms + observed.listener_down_ms > 0 {
            let hour = history.window(key, &head, HOUR_MS)?;
            (observed.events_per_ms, observed.good_events_per_ms) = usual_rates(hour);
        }
        advance(&mut head, objective, observed);
        let has_quarters = levels[&slo.0] >= Level::SLO_PERIODS;
        if let Some(update) = SloUpdate::quarter_hour(previous, head.totals).filter(|_| has_quarters) {
            push(key, update);
        }
        push(key, SloUpdate::Advance { previous, head });
    }
    Ok(updates)
}
