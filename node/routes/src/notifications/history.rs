//! Finds the action of a pending notification after its rule was edited or deleted.
//!
//! A notification follows the current rule as long as that names its destination. Otherwise it keeps the settings of
//! the last revision that did. Former revisions are only in memory; after a restart, defaults apply instead.

use std::collections::VecDeque;
use std::sync::Arc;

use actors::id::TenantId;
use actors::rules::{AlarmTransition, NotificationAction, PendingNotification, Rule, RuleSet};

/// Number of previous revisions retained, across all tenants.
const REVISIONS_MAX: usize = 256;

#[derive(Default)]
pub struct RuleHistory {
    current: Arc<RuleSet>,
    /// Newest first.
    former: VecDeque<(TenantId, Arc<Rule>)>,
}

#[derive(Clone, Copy)]
pub struct ResolvedAction<'a> {
    /// Index among the rule's actions.
    pub index: usize,
    pub notice: &'a NotificationAction,
    /// The action is in `after`, so it applies only to cleared alarms.
    pub is_after: bool,
}

impl RuleHistory {
    pub fn update(&mut self, rule_set: Arc<RuleSet>) {
        if Arc::ptr_eq(&self.current, &rule_set) {
            return;
        }
        let previous = std::mem::replace(&mut self.current, rule_set);
        for (tenant, rules) in previous.tenants() {
            for rule in rules
                .alarm_sources()
                .filter(|rule| rule.notifications().next().is_some())
            {
                if self.rule(tenant, &rule.name).map(|known| known.revision) != Some(rule.revision) {
                    self.former.push_front((tenant, rule.clone()));
                }
            }
        }
        self.former.truncate(REVISIONS_MAX);
    }

    fn rule(&self, tenant: TenantId, name: &str) -> Option<&Rule> {
        self.current.for_tenant(tenant)?.get(name).map(|rule| &**rule)
    }

    pub fn resolve(&self, tenant: TenantId, notification: &PendingNotification) -> Option<ResolvedAction<'_>> {
        let current = self.rule(tenant, &notification.rule);
        let former = self.former.iter();
        let former = former.filter(|(of, rule)| *of == tenant && rule.name.as_str() == &*notification.rule);
        let mut revisions = current.into_iter().chain(former.map(|(_, rule)| &**rule));
        if !notification.to.is_empty() {
            return revisions.find_map(|rule| action_of(rule, notification));
        }
        // A method is called only if the current rule still has exactly this call.
        let action = action_of(
            revisions.find(|rule| rule.revision == notification.revision)?,
            notification,
        )?;
        let is_current = current?
            .notifications()
            .any(|(_, notice)| notice.target == action.notice.target);
        is_current.then_some(action)
    }
}

/// The action with the notification's destination; of several, the one at its index, or else the first.
pub fn action_of<'a>(rule: &'a Rule, notification: &PendingNotification) -> Option<ResolvedAction<'a>> {
    let actions = rule.notifications().map(|(index, notice)| ResolvedAction {
        index,
        notice,
        is_after: index >= rule.then.len(),
    });
    let actions = actions.filter(|action| !action.is_after || notification.change == AlarmTransition::Cleared);
    let actions = actions.filter(|action| action.notice.target.address().as_str() == &*notification.to);
    actions.min_by_key(|action| action.index != usize::from(notification.action))
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::notifications::scheduler::tests::due;

    /// Revisions 1, 2, … of the rule `hot`, each given by its `then`. An empty string deletes the rule.
    pub fn history(revisions: &[&str]) -> RuleHistory {
        let mut history = RuleHistory::default();
        for (revision, then) in (1..).zip(revisions) {
            let rule = Rule::compile("hot", revision, &format!(r#"{{"raise":"true","then":{then}}}"#));
            let rule = rule.ok().flatten().map(|rule| (TenantId::DEFAULT, Arc::new(rule)));
            assert_eq!(rule.is_none(), then.is_empty(), "{then}");
            history.update(Arc::new(RuleSet::new(revision, rule)));
        }
        history
    }

    #[test]
    fn a_notification_follows_the_last_revision_with_its_destination() {
        let first = r#"[{"kafka":"lake","wait":"1s"}]"#;
        let moved = r#"[{"email":"ops"},{"kafka":"lake","wait":"2s"}]"#;
        let removed = r#"[{"email":"ops"}]"#;
        for (revisions, wait_ms) in [
            (vec![first, first], Some(1_000)),
            (vec![first, moved], Some(2_000)),
            (vec![first, moved, removed], Some(2_000)),
            (vec![first, ""], Some(1_000)),
            (vec![removed], None),
        ] {
            let history = history(&revisions);
            let action = history.resolve(TenantId::DEFAULT, &due("hot", 1).notification);
            assert_eq!(action.map(|action| action.notice.wait_ms), wait_ms, "{revisions:?}");
        }
    }

    #[test]
    fn a_method_is_called_only_while_the_rule_has_the_same_call() {
        let mut notification = due("hot", 1).notification;
        notification.to = "".into();
        let stop = r#"[{"method":{"name":"stop"}}]"#;
        for (edit, is_called) in [
            (r#"[{"email":"ops"},{"method":{"name":"stop"}}]"#, true),
            (r#"[{"method":{"name":"wipe"}}]"#, false),
            ("", false),
        ] {
            let history = history(&[stop, edit]);
            assert_eq!(
                history.resolve(TenantId::DEFAULT, &notification).is_some(),
                is_called,
                "{edit}"
            );
        }
    }
}
