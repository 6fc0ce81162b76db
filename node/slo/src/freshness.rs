//! Measures data freshness: at each check, every selected device is one event.

use std::sync::Arc;
use std::time::Duration;

use actors::expr::{Expr, ExprDialect};
use actors::id::TenantId;
use cluster::api::CountQuery;
use cluster::slo::{EventCounts, Objective, SloIndicator};
use cluster::Cluster;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::Objectives;

const INTERVAL_MIN: Duration = Duration::from_secs(5);
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The pause as a multiple of the time that the checks took, which bounds their cost in a large fleet.
const PAUSE_FACTOR: u32 = 100;
const DEADLINE: Duration = Duration::from_secs(20);

pub async fn run(cluster: &Cluster, mut definitions: watch::Receiver<Arc<Objectives>>) {
    let is_freshness = |objective: &Objective| objective.indicator == SloIndicator::Freshness;
    while definitions.wait_for(|all| all.values().any(is_freshness)).await.is_ok() {
        let objectives = definitions.borrow().clone();
        let started = Instant::now();
        for ((tenant, name), objective) in objectives.iter().filter(|(_, objective)| is_freshness(objective)) {
            if !crate::is_evaluator(cluster) || !crate::is_tenant_served(cluster, *tenant) {
                continue;
            }
            match check(cluster, *tenant, objective).await {
                Ok(counts) => cluster
                    .quotas()
                    .meter(*tenant)
                    .slis
                    .add(&(name.clone(), objective.since), counts),
                Err(error) => tracing::warn!(slo = name, %error, "failed to check the freshness of devices"),
            }
        }
        tokio::time::sleep((started.elapsed() * PAUSE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
    }
}

async fn check(cluster: &Cluster, tenant: TenantId, objective: &Objective) -> Result<EventCounts, String> {
    let count = async |operator: &str| -> Result<u64, String> {
        let selection = objective.condition.as_deref().unwrap_or("true");
        let age = objective.threshold.unwrap_or_default().as_secs_f64();
        let condition = format!("status = 'enabled' AND usage.silent_seconds {operator} {age} AND ({selection})");
        let filter = Some(Expr::parse_from_peer(&condition, ExprDialect::Device).map_err(|error| error.to_string())?);
        let counted = cluster
            .count_devices(CountQuery::new(tenant, filter, Vec::new()), DEADLINE)
            .await;
        counted.map(|counted| counted.total).map_err(|error| error.to_string())
    };
    Ok(EventCounts {
        good: count("<=").await?,
        bad: count(">").await?,
    })
}
