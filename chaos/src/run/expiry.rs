//! Checks that the retention settings explain the drill's expired messages. The audit accepts every message that the
//! cluster reports as expired, so a wrong clock could otherwise delete them all unnoticed.

use node_api::settings::SettingList;
use simulator::drive::clock::unix_us;
use simulator::scenario::HumanDuration;

use super::runner::DrillRunner;
use crate::check::{DrillEvidence, InvariantResult, InvariantViolation};

const NAME: &str = "no_early_expiry";
const DESCRIPTION: &str = "messages expire only when the retention settings allow it";

/// Returns `None` if no message has expired.
pub(super) fn check(runner: &DrillRunner<'_>, evidence: &DrillEvidence) -> Option<InvariantResult> {
    let expired = evidence.findings.as_ref().map(|it| it.expired).filter(|it| *it > 0)?;
    let nodes = runner.environment.site.current_nodes();
    let read = |path: String| {
        let get = |http: &str| runner.http.get::<SettingList>(http, &path).ok();
        nodes.iter().find_map(|node| get(&node.http))
    };
    let tenants = runner.devices.tenants.iter().map(|it| it.tenant.as_deref());
    let paths = tenants.map(|name| format!("/api/v1/tenants/{}/settings", name.unwrap_or("default")));
    let lists: Option<Vec<SettingList>> = paths.chain(["/api/v1/settings".to_owned()]).map(read).collect();
    let Some(lists) = lists else {
        let reason = format!("{expired} messages have expired, and the retention settings could not be read");
        return Some(InvariantResult::not_checked(NAME, DESCRIPTION, &reason));
    };
    let age_us = unix_us().saturating_sub(runner.started_unix_us);
    let mut settings = lists.iter().flat_map(|list| &list.items);
    let cause = settings.find(|it| allows_expiry(&it.key, it.value.as_deref(), age_us, evidence.facts.due));
    let text = match cause {
        Some(setting) => format!("{expired} messages have expired because of {}", setting.key),
        None => format!("{expired} acknowledged messages have expired, although no retention limit was reached"),
    };
    let violations = Vec::from_iter(cause.is_none().then(|| InvariantViolation {
        what: text.clone(),
        file: "run/audit.json".into(),
        ..Default::default()
    }));
    let count = violations.len() as u64;
    Some(InvariantResult::of(NAME, DESCRIPTION, text, count, violations))
}

/// Whether a setting can remove one of `count` messages that are at most `age_us` old. An unknown format counts as yes.
fn allows_expiry(key: &str, value: Option<&str>, age_us: u64, count: u64) -> bool {
    let value = value.unwrap_or_default().trim_matches('"');
    match key {
        "retention.telemetry_age" => !value.parse::<HumanDuration>().is_ok_and(|max| max.micros() > age_us),
        "retention.telemetry_count" => !value.parse::<u64>().is_ok_and(|max| max >= count),
        "retention.telemetry_bytes" => value.contains(|c| matches!(c, '1'..='9')),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_explain_no_expiry_within_a_minute() {
        for (key, default, short) in [
            ("retention.telemetry_age", "\"30d\"", "\"30s\""),
            ("retention.telemetry_count", "10000000", "10"),
            ("retention.telemetry_bytes", "\"0B\"", "\"1MiB\""),
        ] {
            let allows = |value| allows_expiry(key, Some(value), 60_000_000, 5_000);
            assert!(!allows(default) && allows(short), "{key}");
        }
    }
}
