//! The alarms that are open upstream, and that the edge has lost with its disk or in a repair. No rule can end them, but
//! their condition may persist, so they are a problem in the status until they are cleared or raised again.

use std::collections::BTreeMap;

use actors::id::{DeviceId, TenantId};

use super::EdgeUplink;
use crate::lock;

/// The rules of each device, as of its last snapshot.
#[derive(Default)]
pub(super) struct LostAlarms(BTreeMap<DeviceId, Vec<String>>);

impl LostAlarms {
    pub fn set(&mut self, device: &DeviceId, rules: Vec<String>) {
        if rules.is_empty() {
            self.0.remove(device);
        } else {
            self.0.insert(device.clone(), rules);
        }
    }

    pub fn devices(&self) -> Vec<DeviceId> {
        self.0.keys().cloned().collect()
    }

    /// Upstream ends or takes over the alarms of a rule that the edge no longer has.
    fn problem(&self, has_rule: impl Fn(&str) -> bool) -> Option<String> {
        let all = self
            .0
            .iter()
            .flat_map(|(device, rules)| rules.iter().map(move |rule| (rule.as_str(), device)));
        let mut lost = all.filter(|it| has_rule(it.0));
        let (rule, device) = lost.next()?;
        let count = lost.count() + 1;
        Some(format!(
            "the edge has lost {count} of the alarms that are open upstream, such as {rule}:{device}, so they cannot \
             end and their `after` actions will not run here; check the devices, and then clear the alarms upstream"
        ))
    }
}

impl EdgeUplink {
    pub(super) fn lost_alarms_problem(&self) -> Option<String> {
        let rule_set = self.cluster.policy().get().rules;
        let rules = rule_set.for_tenant(TenantId::DEFAULT)?;
        let lost = lock(&self.lost_alarms);
        lost.problem(|rule| rules.get(rule).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_problem_ends_with_the_alarm_or_its_rule() {
        let (mut lost, pump) = (LostAlarms::default(), DeviceId::parse("pump").unwrap());
        lost.set(&pump, vec!["deleted".to_owned(), "hot".to_owned()]);
        let problem = lost.problem(|rule| rule == "hot").unwrap();
        assert!(
            problem.contains("lost 1 of") && problem.contains("hot:pump"),
            "{problem}"
        );
        assert_eq!(lost.problem(|_| false), None);
        lost.set(&pump, Vec::new());
        assert_eq!(lost.problem(|_| true), None);
        assert!(lost.devices().is_empty());
    }
}
