//! Rules in a cluster that was restored from a backup: the outage is no silence, and actions wait for the resume.

use actors::restore::RestoreState;
use actors::rules::{discard_rule_state, release_deferred};

use super::*;

impl Story {
    fn set_restore(&mut self, state: RestoreState) {
        let all = self.rules.all.iter().map(|rule| (TenantId::DEFAULT, rule.clone()));
        let book = Book::new(1, all).with_restore(state);
        self.rules = book.of(TenantId::DEFAULT).unwrap().clone();
        self.policy.rules = Arc::new(book);
    }

    /// Restores the present state after an outage of a day.
    fn restore(&mut self) {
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
    let mut story = Story::of("quiet", json!({ "silent": "10m" }));
    story.heat(1.0);
    story.restore();
    story.wait(10 * MIN - SEC);
    assert_eq!(story.changes(), [""; 0]);
    story.wait(SEC);
    assert_eq!(story.changes(), ["raised"]);
}

#[test]
fn a_group_does_not_count_a_device_as_silent_for_the_outage() {
    let rule = json!({ "per": "tags.site", "silent": "10m", "raise": "sum(silent) > 0" });
    let mut story = Story::of("quiet", rule);
    story.write(Section::Tags, json!({ "site": "north" }));
    story.restore();
    let is_silent = |story: &Story| story.state.rules.as_deref().unwrap().all[0].head.until.is_some();
    story.wait(9 * MIN);
    assert!(!is_silent(&story));
    story.wait(MIN);
    assert!(is_silent(&story));
}

#[test]
fn a_window_that_overlaps_the_outage_is_not_evaluated() {
    let mut story = Story::of("few", json!({ "window": { "tumbling": "1m" }, "raise": "count() < 2" }));
    story.heat(1.0);
    story.restore();
    story.wait(SEC);
    assert_eq!(story.changes(), [""; 0]);
    story.heat(1.0);
    story.wait(MIN + SEC);
    assert_eq!(story.changes(), ["raised"], "the first complete window counts");
}

#[test]
fn actions_wait_for_the_resume_and_run_once_in_order() {
    let fan = |state: &str| json!([{ "twin": { "desired": { "fan": state } } }]);
    let mut story = Story::of(
        "hot",
        json!({ "raise": "body.t > 80", "then": fan("fast"), "after": fan("slow") }),
    );
    story.restore();
    story.heat(90.0);
    story.heat(20.0);
    assert_eq!(deeds(&story.rules, &story.events), []);
    assert_eq!(story.changes(), ["raised", "cleared"]);
    assert_eq!(story.released(), [""; 0]);
    story.resume();
    let released = story.released();
    assert!(
        released.len() == 2 && released[0].contains("fast") && released[1].contains("slow"),
        "{released:?}"
    );
    assert_eq!(story.released(), [""; 0]);
}

#[test]
fn a_device_that_returned_during_the_pause_is_not_disabled() {
    for (returns, actions) in [(true, 0), (false, 1)] {
        let mut story = Story::of("quiet", json!({ "silent": "10m", "then": [{ "disable": true }] }));
        story.restore();
        story.wait(11 * MIN);
        if returns {
            story.heat(1.0);
        }
        story.resume();
        assert_eq!(story.released().len(), actions);
        assert!(!story.state.rules.as_deref().unwrap().has_deferred());
    }
}

#[test]
fn an_erased_device_keeps_no_alarm_and_no_notification() {
    let mut story = Story::of("hot", json!({ "raise": "body.t > 80", "then": [{ "disable": true }] }));
    story.restore();
    story.heat(90.0);
    let tracks = story.state.rules.as_deref().unwrap();
    assert!(tracks.all[0].alarm.is_some() && !tracks.owed.is_empty());
    apply(&mut story.state, &Event::DeviceDeleted, story.now).unwrap();
    let mut replica = story.state.clone();
    for event in discard_rule_state(&story.key, &mut story.state, story.now) {
        apply(&mut replica, &event, story.now).unwrap();
    }
    assert_eq!(replica, story.state);
    let tracks = story.state.rules.as_deref().cloned().unwrap_or_default();
    assert!(
        tracks.all.is_empty() && tracks.owed.is_empty() && tracks.dead.is_empty(),
        "{tracks:?}"
    );
}
