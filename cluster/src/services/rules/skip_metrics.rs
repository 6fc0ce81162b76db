//! Exports the counts of unevaluated readings as metrics, outside the message hot path.

use std::time::Duration;

use actors::rules::RuleSet;

use crate::catalog::Tenants;
use crate::handle::Cluster;

const INTERVAL: Duration = Duration::from_secs(1);

pub async fn run(cluster: Cluster) {
    let mut previous = cluster.policy().get().rules;
    loop {
        crate::aligned_tick::sleep(INTERVAL).await;
        let (rule_set, tenants) = (cluster.policy().get().rules, cluster.tenants().borrow().clone());
        // A rule that was just replaced may have counted since the last export.
        if previous.version != rule_set.version {
            export(&previous, &tenants);
        }
        export(&rule_set, &tenants);
        previous = rule_set;
    }
}

fn export(rule_set: &RuleSet, tenants: &Tenants) {
    for (tenant, rules) in rule_set.tenants() {
        let Some(tenant) = tenants.get(tenant) else { continue };
        for rule in &rules.all {
            rule.unevaluated.take_increments(|reason, increment| {
                let labels = [
                    ("tenant", tenant.name.clone()),
                    ("rule", rule.name.clone()),
                    ("reason", reason.name().to_owned()),
                ];
                metrics::counter!("holdfast_rule_unevaluated_total", &labels).increment(increment);
            });
        }
    }
}
