//! Derives the state of an SLO, and presents it in its API form.

use std::time::Duration;

use actors::time::Timestamp;
use actors::wire::duration;
use cluster::catalog::{StoredDefinition, UnreadableDefinition};
use cluster::slo::{BurnLevel, Objective, SloStatus};
use node_api::slos::SloView;
use node_base::rfc3339;

const STALE_AFTER_MS: u64 = 15_000;

/// Without a status, the SLO is `stale`.
pub fn view(
    tenant: &str,
    stored: &StoredDefinition<Objective>,
    status: Option<&SloStatus>,
    now: Timestamp,
) -> Result<SloView, UnreadableDefinition> {
    let defined = SloView {
        name: stored.name.clone(),
        tenant: tenant.to_owned(),
        spec: stored.fields()?,
        since: rfc3339::text(stored.read_or_skip().map_or(stored.record.changed, |it| it.since)),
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
