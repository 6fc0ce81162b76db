//! Tests of rules in a cluster restored from a backup: the outage does not count as inactivity, and actions wait for
//! the resume.

use actors::restore::RestoreState;
use actors::rules::{discard_rule_state, release_deferred};

use super::*;

impl RuleFixture {
    fn set_restore(&mut self, state: RestoreState) {
        let all = self.rules.all.iter().map(|rule| (TenantId::DEFAULT, rule.clone()));
        let rule_set = RuleSet::new(1, all).with_restore(state);
        self.rules = rule_set.for_tenant(TenantId::DEFAULT).unwrap().clone();
        self.policy.rules = Arc::new(rule_set);
    }

    /// Simulates a restore of the current state after an outage of one day.
    pub(super) fn restore(&mut self) {
        let mut state = RestoreState::paused(self.now);
        self.now = self.now.plus_millis(24 * 60 * MIN);
        state.started_at = Some(self.now);
        self.set_restore(state);
        self.events.clear();
    }

    fn resume(&mut self) {
        self.set_restore(RestoreState {
            resumed_at: Some(self.now),
            ..self.rules.restore
        });
    }

    fn released(&mut self) -> Vec<String> {
        let actions = release_deferred(&self.rules, &mut self.state, &mut self.events, self.now);
        actions.iter().map(|action| format!("{:?}", action.command)).collect()
    }
}

#[test]
fn silence_counts_from_the_start_of_the_restored_cluster() {
    let mut fixture = RuleFixture::with_rule("quiet", json!({ "silent": "10m" }));
    fixture.send_temperature(1.0);
    fixture.restore();
    fixture.advance(10 * MIN - SEC);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.advance(SEC);
    assert_eq!(fixture.changes(), ["raised"]);
}

#[test]
fn a_group_does_not_count_a_device_as_silent_for_the_outage() {
    let rule = json!({ "per": "tags.site", "silent": "10m", "raise": "sum(silent) > 0" });
    let mut fixture = RuleFixture::with_rule("quiet", rule);
    fixture.write(TwinSection::Tags, json!({ "site": "north" }));
    fixture.restore();
    let is_silent = |fixture: &RuleFixture| fixture.state.rules.as_deref().unwrap().all[0].head.until.is_some();
    fixture.advance(9 * MIN);
    assert!(!is_silent(&fixture));
    fixture.advance(MIN);
    assert!(is_silent(&fixture));
}

#[test]
fn a_window_that_overlaps_the_outage_is_not_evaluated() {
    let mut fixture = RuleFixture::with_rule("few", json!({ "window": { "tumbling": "1m" }, "raise": "count() < 2" }));
    fixture.send_temperature(1.0);
    fixture.restore();
    fixture.advance(SEC);
    assert_eq!(fixture.changes(), [""; 0]);
    fixture.send_temperature(1.0);
    fixture.advance(MIN + SEC);
    assert_eq!(fixture.changes(), ["raised"], "the first complete window counts");
}

#[test]
fn actions_wait_for_the_resume_and_run_once_in_order() {
    let fan = |state: &str| json!([{ "twin": { "desired": { "fan": state } } }]);
    let mut fixture = RuleFixture::with_rule(
        "hot",
        json!({ "raise": "body.t > 80", "then": fan("fast"), "after": fan("slow") }),
    );
    fixture.restore();
    fixture.send_temperature(90.0);
    fixture.send_temperature(20.0);
    assert_eq!(device_actions(&fixture.rules, &fixture.events), []);
    assert_eq!(fixture.changes(), ["raised", "cleared"]);
    assert_eq!(fixture.released(), [""; 0]);
    fixture.resume();
    let released = fixture.released();
    assert!(
        released.len() == 2 && released[0].contains("fast") && released[1].contains("slow"),
        "{released:?}"
    );
    assert_eq!(fixture.released(), [""; 0]);
}

#[test]
fn a_device_that_returned_during_the_pause_is_not_disabled() {
    for (returns, actions) in [(true, 0), (false, 1)] {
        let mut fixture = RuleFixture::with_rule("quiet", json!({ "silent": "10m", "then": [{ "disable": true }] }));
        fixture.restore();
        fixture.advance(11 * MIN);
        if returns {
            fixture.send_temperature(1.0);
        }
        fixture.resume();
        assert_eq!(fixture.released().len(), actions);
        assert!(!fixture.state.rules.as_deref().unwrap().has_deferred());
    }
}

#[test]
fn an_erased_device_keeps_no_alarm_and_no_notification() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80", "then": [{ "disable": true }] }));
    fixture.restore();
    fixture.send_temperature(90.0);
    let tracks = fixture.state.rules.as_deref().unwrap();
    assert!(tracks.all[0].alarm.is_some() && !tracks.pending.is_empty());
    apply(&mut fixture.state, &Event::DeviceDeleted, fixture.now).unwrap();
    let mut replica = fixture.state.clone();
    for event in discard_rule_state(&fixture.key, &mut fixture.state, fixture.now) {
        apply(&mut replica, &event, fixture.now).unwrap();
    }
    assert_eq!(replica, fixture.state);
    let tracks = fixture.state.rules.as_deref().cloned().unwrap_or_default();
    assert!(
        tracks.all.is_empty() && tracks.pending.is_empty() && tracks.dead.is_empty(),
        "{tracks:?}"
    );
}
