//! Shows the faults that edges report for their rules: with each edge, and in the status of a rule that runs on edges.

use node_api::edges::EdgeRuleView;
use node_api::rules::RuleWatchView;
use node_api::unevaluated::UnevaluatedView;
use node_edge::protocol::RuleHealth;

use super::view::printable;
use crate::context::HttpRequestContext;

pub(super) fn of_rule(health: RuleHealth) -> EdgeRuleView {
    let counts = health.unevaluated.into_iter().chain(health.mixed_series);
    let unevaluated = counts.map(|it| UnevaluatedView {
        reason: it.reason.name().to_owned(),
        count: it.count,
        device: printable(it.device),
        detail: printable(it.detail),
    });
    EdgeRuleView {
        name: printable(health.name),
        unevaluated: unevaluated.collect(),
        disabled: health.is_disabled,
        retrying_notifications: health.retrying,
        failed_notifications: health.failed,
        error: health.error.map(printable),
    }
}

/// Adds what the tenant's edges have reported about a rule, if it runs on them.
pub async fn add_to_watch(context: &HttpRequestContext, rule: &str, watch: &mut RuleWatchView) {
    let rule_set = context.app.backend.rules();
    let definition = rule_set.for_tenant(context.tenant).and_then(|rules| rules.get(rule));
    let (Ok(hub), true) = (super::hub(context), definition.is_some_and(|it| it.runs_at_edge)) else {
        return;
    };
    let Ok(edges) = hub.rule_health(context.tenant, rule).await else {
        watch.health_issue = Some("failed to read the status of the edges that run the rule; retry".to_owned());
        return;
    };
    let mut issues = Vec::new();
    for (edge, health) in edges {
        issues.extend(fault_of(&health).map(|fault| format!("on the edge {edge}, {fault}")));
        for new in of_rule(health).unevaluated {
            if new.reason == actors::rules::SkipReason::Late.name() {
                watch.late_messages = watch.late_messages.saturating_add(new.count);
            }
            match watch.unevaluated.iter_mut().find(|known| known.reason == new.reason) {
                Some(known) => known.count = known.count.saturating_add(new.count),
                None => watch.unevaluated.push(new),
            }
        }
    }
    watch.health_issue = match issues.as_slice() {
        [] => return,
        [only] => Some(only.clone()),
        [first, others @ ..] => Some(format!("{first}; {} other edges report faults too", others.len())),
    };
}

fn fault_of(health: &RuleHealth) -> Option<String> {
    Some(match health {
        RuleHealth { is_disabled: true, .. } => "the rule failed and is disabled".to_owned(),
        RuleHealth { error: Some(error), .. } => {
            let count = health.failed.saturating_add(health.retrying);
            format!(
                "{count} notifications or method calls failed: {}",
                printable(error.clone())
            )
        }
        RuleHealth {
            undecided: count @ 1.., ..
        } => {
            format!("raise was neither true nor false for all {count} messages so far")
        }
        _ => return None,
    })
}
