//! Reminders of active alarms.

use super::*;

fn story() -> Story {
    let then = json!([{ "email": "ops" }, { "method": { "name": "stop" } }]);
    let mut story = Story::of("hot", json!({ "raise": "body.t > 80", "remind": "5m", "then": then }));
    story.heat(81.0);
    story
}

/// Returns the pending notifications, and marks them as sent.
fn deliver(story: &mut Story) -> Vec<String> {
    let pending = story.state.rules.as_deref().map(|tracks| tracks.owed.clone());
    let pending = pending.unwrap_or_default();
    let numbers = pending.iter().map(|owed| owed.number).collect();
    story.ask(Command::Rules(RuleAsk::Settle(Settled::Sent(numbers))));
    let shown = pending.iter().map(|owed| format!("{} {}", owed.change.name(), owed.to));
    shown.collect()
}

#[test]
fn reminders_repeat_until_the_alarm_is_acknowledged() {
    let mut story = story();
    assert_eq!(deliver(&mut story), ["raised email/ops", "raised "]);
    for _ in 0..3 {
        story.wait(5 * MIN - SEC);
        assert!(deliver(&mut story).is_empty());
        story.wait(SEC);
        assert_eq!(deliver(&mut story), ["reminded email/ops"]);
    }
    assert_eq!(story.alarm().unwrap().steps.len(), 2);
    story.ask(Command::Rules(RuleAsk::Acknowledge {
        rule: "hot".into(),
        by: "Ada".into(),
        note: String::new(),
    }));
    story.wait(20 * MIN);
    assert!(deliver(&mut story).is_empty());
}

#[test]
fn reminders_do_not_accumulate() {
    let mut story = story();
    deliver(&mut story);
    story.wait(30 * MIN);
    assert_eq!(deliver(&mut story), ["reminded email/ops"]);
}

#[test]
fn a_snoozed_alarm_gets_no_reminders() {
    let mut story = story();
    deliver(&mut story);
    story.ask(Command::Rules(RuleAsk::Snooze {
        rule: "hot".into(),
        until: story.now.plus_millis(12 * MIN),
        by: "Ada".into(),
        note: String::new(),
    }));
    story.wait(12 * MIN);
    assert_eq!(deliver(&mut story), ["woke email/ops"]);
    story.wait(5 * MIN);
    assert_eq!(deliver(&mut story), ["reminded email/ops"]);
}

#[test]
fn remind_needs_a_destination() {
    let reason = Rule::read("hot", 1, r#"{"raise":"true","remind":"1h"}"#).unwrap_err();
    assert!(reason.contains("needs a destination"), "{reason}");
}

#[test]
fn an_edit_starts_reminders_for_open_alarms() {
    let mut story = Story::of("hot", json!({ "raise": "body.t > 80", "then": [{ "email": "ops" }] }));
    story.heat(81.0);
    deliver(&mut story);
    story.apply_edit(json!({ "raise": "body.t > 80", "remind": "1m", "then": [{ "email": "ops" }] }));
    story.wait(MIN);
    assert_eq!(deliver(&mut story), ["reminded email/ops"]);
}
