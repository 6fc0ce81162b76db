//! Derives the state of an SLO, and presents it in its API form.

use std::time::Duration;

use actors::time::Timestamp;
use actors::wire::duration;
use cluster::catalog::{StoredDefinition, UnreadableDefinition};
use cluster::slo::history::RETENTION_MS;
use cluster::slo::{BurnLevel, EarlierMeasurement, Objective, SloStatus};
use node_api::slos::{SloMeasurement, SloView};
use node_base::rfc3339;

pub const STALE_AFTER_MS: u64 = 15_000;

/// Without a status, the SLO is `stale`.
pub fn view(
    tenant: &str,
    stored: &StoredDefinition<Objective>,
    status: Option<&SloStatus>,
    now: Timestamp,
) -> Result<SloView, UnreadableDefinition> {
    let objective = stored.read_or_skip();
    let earlier = objective.iter().flat_map(|it| &it.earlier);
    let defined = SloView {
        earlier: earlier
            .filter(|it| it.until + RETENTION_MS > now.0)
            .map(measurement)
            .collect(),
        name: stored.name.clone(),
        tenant: tenant.to_owned(),
        spec: stored.fields()?,
        since: rfc3339::text(objective.as_ref().map_or(stored.record.changed, |it| it.since)),
        updated_at: rfc3339::text(stored.record.changed),
        by: stored.record.changed_by.clone(),
        state: "stale".to_owned(),
        ..SloView::default()
    };
    let Some(status) = status else { return Ok(defined) };
    let state = match (status.level(), status.budget_remaining()) {
        _ if status.evaluated_at.plus_millis(STALE_AFTER_MS) < now => "stale",
        (Some(BurnLevel::Fast), _) => "fast_burn",
        (_, Some(..=0.0)) => "spent",
        (Some(BurnLevel::Slow), _) => "slow_burn",
        (None, None) => "no_data",
        (None, Some(_)) => "ok",
    };
    let rate = |minutes: &u64| {
        (
            duration::show(Duration::from_secs(minutes * 60)),
            status.burn_rate(*minutes),
        )
    };
    Ok(SloView {
        state: state.to_owned(),
        evaluated_at: Some(rfc3339::text(status.evaluated_at)),
        good: status.counts.good,
        bad: status.counts.bad,
        total: status.counts.total(),
        downtime_secs: status.down_ms.div_ceil(1000),
        attainment: status.attainment(),
        budget_remaining: status.budget_remaining(),
        burn_rate: status.burn_rate(60),
        burn_rates: status.recent.keys().map(rate).collect(),
        ..defined
    })
}

/// Tells what replacing a definition did to its counts. `dropped` is the result of [`Objective::succeed`].
pub fn edit_warnings(
    name: &str,
    previous: &Objective,
    current: &Objective,
    dropped: &[EarlierMeasurement],
) -> Vec<String> {
    let since = rfc3339::text(previous.since);
    let restart = (previous.since != current.since).then(|| {
        format!(
            "the SLO now measures something else, so its error budget and burn rates start again; the counts of \"{}\" \
             are kept for 90 days: see `holdfast slo show {name} --from {since}`",
            previous.measures()
        )
    });
    let deletions = dropped.iter().map(measurement).map(|SloMeasurement { from, to, measures }| {
        format!("the SLO has too many earlier definitions, so the counts of the shortest are deleted: \"{measures}\", {from} to {to}")
    });
    restart.into_iter().chain(deletions).collect()
}

fn measurement(earlier: &EarlierMeasurement) -> SloMeasurement {
    SloMeasurement {
        from: rfc3339::text(Timestamp(earlier.since)),
        to: rfc3339::text(Timestamp(earlier.until)),
        measures: earlier.measures.clone(),
    }
}
