//! Tests of rules that start a job on their devices.

use actors::device::{ExecutionRequest, JobId};

use super::*;

fn fixture() -> RuleFixture {
    let job = |fan: &str| json!({ "job": { "do": { "desired": { "fan": fan } } } });
    RuleFixture::with_rule(
        "hot",
        json!({ "raise": "body.t > 80", "then": [job("on")], "after": [job("off")] }),
    )
}

impl RuleFixture {
    fn pending_targets(&self) -> Vec<String> {
        let pending = self.state.rules.iter().flat_map(|tracks| &tracks.pending);
        pending.map(|pending| pending.to.to_string()).collect()
    }

    /// Sends the request that the job dispatcher sends. Returns whether the device then has an execution of the job.
    fn is_claimed_by(&mut self, job: u64, to: &str) -> bool {
        self.execute(Command::JobExecution(ExecutionRequest::AssignForAlarm {
            job: JobId(job),
            position: 0,
            rule: "hot".into(),
            to: to.into(),
        }));
        self.state.executions().has_job(JobId(job))
    }
}

#[test]
fn one_alarm_yields_one_job_execution() {
    let mut setup = fixture();
    for t in [90.0, 20.0, 90.0] {
        setup.send_temperature(t);
    }
    let pending = setup.pending_targets();
    let [on, off, again] = pending.as_slice() else {
        panic!("a clear must not be sent to the job of the raise: {pending:?}");
    };
    assert!(on == again && on != off, "{pending:?}");
    assert!(setup.is_claimed_by(1, on));
    assert!(setup.is_claimed_by(1, on));
    assert_eq!(
        setup.pending_targets(),
        pending[1..],
        "a repeated request from one job claims one alarm"
    );
    assert!(setup.is_claimed_by(2, off) && setup.is_claimed_by(3, on));
    assert!(!setup.is_claimed_by(4, on) && setup.pending_targets().is_empty());
}

#[test]
fn deleted_device_gets_no_job_and_clears_its_pending_action() {
    let mut setup = fixture();
    setup.send_temperature(90.0);
    setup.execute(Command::DeleteDevice {
        condition: Precondition::None,
    });
    let pending = setup.pending_targets();
    assert_eq!(pending.len(), 1);
    assert!(!setup.is_claimed_by(1, &pending[0]) && setup.pending_targets().is_empty());
}

#[test]
fn job_action_accepts_wait_but_no_text() {
    let read = |action: Value| Rule::compile("x", 1, &json!({ "raise": "true", "then": [action] }).to_string());
    assert!(read(json!({ "job": {}, "wait": "1m" })).is_ok());
    let reason = read(json!({ "job": {}, "subject": "hot" })).unwrap_err();
    assert!(reason.contains("a job also accepts wait"), "{reason}");
    let reason = read(json!({ "job": {}, "email": "ops" })).unwrap_err();
    assert!(reason.contains("exactly one of"), "{reason}");
}
