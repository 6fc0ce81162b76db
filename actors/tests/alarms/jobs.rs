//! Rules that want a job for their devices.

use actors::device::{JobId, ShareAsk};

use super::*;

fn story() -> Story {
    let job = |fan: &str| json!({ "job": { "do": { "desired": { "fan": fan } } } });
    Story::of(
        "hot",
        json!({ "raise": "body.t > 80", "then": [job("on")], "after": [job("off")] }),
    )
}

impl Story {
    fn owes(&self) -> Vec<String> {
        let owed = self.state.rules.iter().flat_map(|tracks| &tracks.owed);
        owed.map(|owed| owed.to.to_string()).collect()
    }

    /// As a foreman asks; whether the device has a share of the job afterwards.
    fn is_taken_by(&mut self, job: u64, to: &str) -> bool {
        self.ask(Command::Share(ShareAsk::TakeOwed {
            job: JobId(job),
            place: 0,
            rule: "hot".into(),
            to: to.into(),
        }));
        self.state.shares().knows(JobId(job))
    }
}

#[test]
fn one_alarm_is_one_share_however_many_jobs_ask() {
    let mut story = story();
    for t in [90.0, 20.0, 90.0] {
        story.heat(t);
    }
    let owed = story.owes();
    let [on, off, again] = owed.as_slice() else {
        panic!("the end of an alarm is not told to the job for its beginning: {owed:?}");
    };
    assert!(on == again && on != off, "{owed:?}");
    assert!(story.is_taken_by(1, on));
    assert!(story.is_taken_by(1, on));
    assert_eq!(story.owes(), owed[1..], "a job that asks twice takes one alarm");
    assert!(story.is_taken_by(2, off) && story.is_taken_by(3, on));
    assert!(!story.is_taken_by(4, on) && story.owes().is_empty());
}

#[test]
fn a_deleted_device_gets_no_job_and_owes_none_in_the_end() {
    let mut story = story();
    story.heat(90.0);
    story.ask(Command::DeleteDevice {
        condition: Precondition::None,
    });
    let owed = story.owes();
    assert_eq!(owed.len(), 1);
    assert!(!story.is_taken_by(1, &owed[0]) && story.owes().is_empty());
}

#[test]
fn a_job_may_wait_and_has_no_words() {
    let read = |action: Value| Rule::read("x", 1, &json!({ "raise": "true", "then": [action] }).to_string());
    assert!(read(json!({ "job": {}, "wait": "1m" })).is_ok());
    let reason = read(json!({ "job": {}, "subject": "hot" })).unwrap_err();
    assert!(reason.contains("a job may wait"), "{reason}");
    let reason = read(json!({ "job": {}, "email": "ops" })).unwrap_err();
    assert!(reason.contains("exactly one thing"), "{reason}");
}
