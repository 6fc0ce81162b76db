//! Tests of reminders for active alarms.

use super::*;

fn fixture() -> RuleFixture {
    let then = json!([{ "email": "ops" }, { "method": { "name": "stop" } }]);
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80", "remind": "5m", "then": then }));
    fixture.send_temperature(81.0);
    fixture
}

/// Returns the pending notifications, and marks them as sent.
fn deliver(fixture: &mut RuleFixture) -> Vec<String> {
    let pending = fixture.state.rules.as_deref().map(|tracks| tracks.pending.clone());
    let pending = pending.unwrap_or_default();
    let numbers = pending.iter().map(|notification| notification.number).collect();
    fixture.execute(Command::Rules(RuleRequest::Settle(NotificationOutcome::Sent(numbers))));
    let formatted = pending
        .iter()
        .map(|notification| format!("{} {}", notification.change.name(), notification.to));
    formatted.collect()
}

#[test]
fn reminders_repeat_until_the_alarm_is_acknowledged() {
    let mut setup = fixture();
    assert_eq!(deliver(&mut setup), ["raised email/ops", "raised "]);
    for _ in 0..3 {
        setup.advance(5 * MIN - SEC);
        assert!(deliver(&mut setup).is_empty());
        setup.advance(SEC);
        assert_eq!(deliver(&mut setup), ["reminded email/ops"]);
    }
    assert_eq!(setup.alarm().unwrap().steps.len(), 2);
    setup.execute(Command::Rules(RuleRequest::Acknowledge {
        rule: "hot".into(),
        by: "Ada".into(),
        note: String::new(),
    }));
    setup.advance(20 * MIN);
    assert!(deliver(&mut setup).is_empty());
}

#[test]
fn reminders_do_not_accumulate() {
    let mut setup = fixture();
    deliver(&mut setup);
    setup.advance(30 * MIN);
    assert_eq!(deliver(&mut setup), ["reminded email/ops"]);
}

#[test]
fn a_snoozed_alarm_gets_no_reminders() {
    let mut setup = fixture();
    deliver(&mut setup);
    setup.execute(Command::Rules(RuleRequest::Snooze {
        rule: "hot".into(),
        until: setup.now.plus_millis(12 * MIN),
        by: "Ada".into(),
        note: String::new(),
    }));
    setup.advance(12 * MIN);
    assert_eq!(deliver(&mut setup), ["woke email/ops"]);
    setup.advance(5 * MIN);
    assert_eq!(deliver(&mut setup), ["reminded email/ops"]);
}

#[test]
fn remind_needs_a_destination() {
    let reason = Rule::compile("hot", 1, r#"{"raise":"true","remind":"1h"}"#).unwrap_err();
    assert!(reason.contains("needs a destination"), "{reason}");
}

#[test]
fn an_edit_starts_reminders_for_open_alarms() {
    let mut fixture = RuleFixture::with_rule("hot", json!({ "raise": "body.t > 80", "then": [{ "email": "ops" }] }));
    fixture.send_temperature(81.0);
    deliver(&mut fixture);
    fixture.apply_edit(json!({ "raise": "body.t > 80", "remind": "1m", "then": [{ "email": "ops" }] }));
    fixture.advance(MIN);
    assert_eq!(deliver(&mut fixture), ["reminded email/ops"]);
}
