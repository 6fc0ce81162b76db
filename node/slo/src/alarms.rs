//! Publishes the status of SLOs as metrics, and as the alarms of their group actors.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::device::Command;
use actors::id::DeviceKey;
use actors::ports::CallError;
use actors::rules::{group_id, GroupVerdict, RuleRequest};
use actors::wire::duration;
use cluster::slo::history::SloKey;
use cluster::slo::{BurnLevel, EventCounts, SloStatus};
use cluster::Cluster;
use futures::future::{join_all, FutureExt as _};
use serde_json::json;
use tokio::time::Instant;

/// Short, because a delay of the next evaluation would count as downtime.
const DEADLINE: Duration = Duration::from_secs(2);
/// An unchanged verdict is repeated, because a node that lacks the SLO ignores it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// After a start, downtime is exported this much later. Prometheus must first see that the counters were reset.
const SCRAPE_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// SLOs whose verdicts are sent in one round.
const VERDICTS_MAX: usize = 256;

#[derive(Default)]
pub struct BurnAlarms {
    /// For each SLO that this node evaluates, the last verdict that was delivered.
    delivered: BTreeMap<SloKey, Option<(Option<BurnLevel>, Instant)>>,
}

impl BurnAlarms {
    pub async fn update(&mut self, cluster: &Cluster, statuses: BTreeMap<SloKey, SloStatus>) {
        for slo in statuses.keys() {
            self.delivered.entry(slo.clone()).or_default();
        }
        self.delivered.retain(|slo, _| {
            set_gauges(cluster, slo, statuses.get(slo));
            statuses.contains_key(slo)
        });
        let mut due: Vec<_> = self
            .delivered
            .iter_mut()
            .filter(|(slo, _)| crate::is_tenant_served(cluster, slo.0))
            .collect();
        for (slo, last) in &mut due {
            last.take_if(|(level, _)| *level != statuses[*slo].level());
        }
        due.retain(|(_, last)| last.is_none_or(|(_, at)| at.elapsed() >= REPEAT_INTERVAL));
        due.sort_by_key(|(_, last)| last.map(|(_, at)| at));
        let sends = due.into_iter().take(VERDICTS_MAX).map(async |(slo, last)| {
            let results = join_all(BurnLevel::ALL.map(|level| send_verdict(cluster, slo, level, &statuses[slo]))).await;
            *last = results
                .iter()
                .all(Result::is_ok)
                .then(|| (statuses[slo].level(), Instant::now()));
        });
        join_all(sends).await;
    }
}

async fn send_verdict(
    cluster: &Cluster,
    (tenant, name): &SloKey,
    level: BurnLevel,
    status: &SloStatus,
) -> Result<(), CallError> {
    let rule = level.rule_name(name);
    let minutes = status.burning().map_or(5, |it| it.long_minutes);
    let rounded = |value: Option<f64>, factor: f64| value.map(|value| (value * factor * 1000.0).floor() / 1000.0);
    let values = json!({
        "slo": name,
        "tenant": cluster.tenant_name(*tenant),
        "attainment_percent": rounded(status.attainment(), 100.0),
        "budget_remaining_percent": rounded(status.budget_remaining(), 100.0),
        "burn_rate": rounded(status.burn_rate(minutes), 1.0),
        "burn_window": duration::show(Duration::from_secs(minutes * 60)),
    });
    let actor = DeviceKey::new(*tenant, group_id(&rule, name));
    let is_raised = status.level() == Some(level);
    let verdict = GroupVerdict {
        rule,
        group: name.clone(),
        raise: Some(is_raised),
        // A warning does not report a recovery when the burn becomes fast.
        clear: !is_raised && status.level() != Some(BurnLevel::Fast),
        values: values.to_string(),
        is_gone: false,
    };
    cluster
        .call(&actor, Command::Rules(RuleRequest::Group(verdict)), DEADLINE)
        .await
        .map(drop)
}

pub fn count_events(cluster: &Cluster, slo: &SloKey, counts: EventCounts, has_downtime: bool) {
    let Some(labels) = labels(cluster, slo) else { return };
    let increment = move || {
        metrics::counter!("holdfast_slo_events_total", &labels).increment(counts.total());
        metrics::counter!("holdfast_slo_bad_events_total", &labels).increment(counts.bad);
    };
    match SCRAPE_INTERVAL_MAX
        .checked_sub(cluster.meters().uptime())
        .filter(|_| has_downtime)
    {
        Some(delay) => drop(tokio::task::spawn_local(
            tokio::time::sleep(delay).map(move |()| increment()),
        )),
        None => increment(),
    }
}

fn set_gauges(cluster: &Cluster, slo: &SloKey, status: Option<&SloStatus>) {
    let Some(labels) = labels(cluster, slo) else { return };
    for (name, value) in [
        (
            "holdfast_slo_budget_remaining",
            status.and_then(SloStatus::budget_remaining),
        ),
        ("holdfast_slo_burn_rate", status.and_then(|it| it.burn_rate(60))),
        (
            "holdfast_slo_evaluated_timestamp_seconds",
            status.map(|it| (it.evaluated_at.0 / 1000) as f64),
        ),
    ] {
        metrics::gauge!(name, &labels).set(value.unwrap_or(f64::NAN));
    }
}

fn labels(cluster: &Cluster, (tenant, name): &SloKey) -> Option<[(&'static str, String); 2]> {
    Some([("tenant", cluster.tenant_name(*tenant)?), ("slo", name.clone())])
}
