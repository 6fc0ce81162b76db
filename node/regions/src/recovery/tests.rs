//! Takes one device on two stamps through a failover, and merges the old stamp's log into the new one without a cluster.

use std::sync::Arc;

use actors::device::{
    apply, decide, fork_event, DeviceState, Policy, RecoveredState, SectionWrite, TwinSection::Desired, WriteOrigin,
};
use actors::rules::{evaluate_rules, Rule, RuleEvalCache, RuleSet};

use super::*;
use crate::source::final_state;

const BEFORE: Timestamp = Timestamp(1_000);
const FAILOVER: Timestamp = Timestamp(2_000);
const AFTER: Timestamp = Timestamp(3_000);

#[derive(Clone)]
struct TestDevice {
    key: DeviceKey,
    state: DeviceState,
    policy: Policy,
    now: Timestamp,
    /// The failover since which it records its writes.
    since: Option<Timestamp>,
    /// Each command's events, and whether a job has caused them.
    log: Vec<(Vec<Event>, bool)>,
}

impl TestDevice {
    /// The device on the old and on the new stamp.
    fn pair(base: &str) -> (Self, Self) {
        let rule = Rule::compile("hot", 1, r#"{"raise":"body.t > 80","then":[{"webhook":"pager"}]}"#).unwrap();
        let mut old = Self {
            key: DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").unwrap()),
            state: DeviceState::default(),
            policy: Policy {
                section_bytes_max: 64,
                rules: Arc::new(RuleSet::new(1, rule.map(|it| (TenantId::DEFAULT, Arc::new(it))))),
                ..Policy::default()
            },
            now: BEFORE,
            since: None,
            log: Vec::new(),
        };
        old.run(Command::register());
        old.write(base);
        old.log.clear();
        let new = Self {
            now: AFTER,
            since: Some(FAILOVER),
            ..old.clone()
        };
        (old, new)
    }

    fn run(&mut self, command: Command) {
        let before = self.state.twin.clone();
        let mut events = decide(&self.key, &self.state, &command, &self.policy, self.now).unwrap();
        events
            .iter()
            .for_each(|event| apply(&mut self.state, event, self.now).unwrap());
        let rules = (
            &**self.policy.rules.for_tenant(self.key.tenant).unwrap(),
            &self.policy.clock_steps,
        );
        let device = (&self.key, &mut self.state);
        events.extend(evaluate_rules(
            &mut RuleEvalCache::default(),
            device,
            (&events, false),
            rules,
            self.now,
        ));
        if let Some(fork) = self
            .since
            .and_then(|since| fork_event((&before, &self.state), (&command, &events), since))
        {
            apply(&mut self.state, &fork, self.now).unwrap();
        }
        self.log.push((events, false));
    }

    /// Merge patches in relaxed JSON, separated by `;`. `put` replaces the section, and `job` writes as a job.
    fn write(&mut self, steps: &str) {
        for step in steps.split(';').map(str::trim).filter(|step| !step.is_empty()) {
            let (mode, patch) = step.split_at(step.find('{').unwrap());
            let write = if mode == "put" {
                SectionWrite::replace
            } else {
                SectionWrite::merge
            };
            self.run(Command::UpdateTwin {
                origin: WriteOrigin::Operator,
                writes: vec![write(Desired, patch.replace('\'', "\""))],
                condition: None,
            });
            self.log.last_mut().unwrap().1 = mode == "job";
        }
    }

    fn send(&mut self, temperature: u32) {
        let telemetry = TelemetryMessage {
            body: format!(r#"{{"t":{temperature}}}"#).into_bytes(),
            ..TelemetryMessage::default()
        };
        let origin = WriteOrigin::Operator;
        self.run(Command::RecordTelemetry { origin, telemetry });
    }

    /// Returns the values of the conflicts. Each page is recovered `attempts` times.
    fn recover(&mut self, old: &Self, page_length: usize, attempts: usize) -> Vec<String> {
        let mut values = Vec::new();
        for page in old.log.chunks(page_length).flat_map(|page| vec![page; attempts]) {
            let mut contents = PageContents::default();
            for (events, is_job) in page.iter().cloned() {
                let job = actors::device::JobExecution::new(actors::device::JobId(1), 0, old.now);
                let item = ShardBatchItem {
                    key: old.key.clone(),
                    prev_version: 0,
                    at: old.now,
                    events: events
                        .into_iter()
                        .chain(is_job.then(|| Event::JobExecutionChanged(Box::new(job))))
                        .collect(),
                };
                contents.add(item, &[]);
            }
            let (device, mut tail) = contents.devices.pop_first().unwrap();
            let since = self.since.unwrap_or(FAILOVER);
            tail.complete(final_state(old.state.clone()), since, true);
            let recovered = RecoveredState {
                since,
                sections: tail.sections.values().cloned().collect(),
                alarms: tail.alarms.clone(),
                ..RecoveredState::default()
            };
            self.run(RecoveryCommand::State(recovered).into());
            let conflicts =
                [unapplied::conflicts, unapplied::alarm_conflicts].map(|find| find(&device, &tail, &self.state));
            values.extend(
                conflicts
                    .concat()
                    .into_iter()
                    .map(|it| it.value.unwrap().replace('"', "'")),
            );
        }
        values.dedup();
        values
    }

    fn desired(&self) -> String {
        self.state
            .twin
            .section(Desired)
            .json
            .as_deref()
            .unwrap_or("{}")
            .replace('"', "'")
    }
}

#[test]
fn twins_merge_by_property_however_the_log_is_paged_and_repeated() {
    let long = |name| format!("{{'{name}':'{}'}}", "x".repeat(30));
    let (long_a, long_b) = (long("a"), long("b"));
    // At the failover, within the lag, after the failover; the result, and the conflict.
    #[rustfmt::skip]
    let cases = [
        ("", "{'a':1}", "", "{'a':1}", ""),
        ("{'a':0}", "{'a':1}", "{'b':2}", "{'a':1,'b':2}", ""),
        ("{'a':0}", "{'a':1}", "{'a':1.0}", "{'a':1.0}", ""),
        ("{'a':0}", "{'a':1,'b':1}", "{'a':2}", "{'a':2,'b':1}", "{'a':1}"),
        ("{'a':0}", "{'a':1};{'a':2};{'b':1}", "{'c':1}", "{'a':2,'b':1,'c':1}", ""),
        ("{'a':0}", "{'a':1};{'a':0}", "{'a':2}", "{'a':2}", ""),
        // A later write prevails even if it has the value from before the failover.
        ("{'a':0}", "{'a':1}", "{'a':0,'b':2}", "{'a':0,'b':2}", "{'a':1}"),
        ("{'a':0}", "{'a':1}", "{'a':2};{'a':0}", "{'a':0}", "{'a':1}"),
        // Deletions
        ("{'a':0,'b':0}", "{'a':null}", "{'b':2}", "{'b':2}", ""),
        ("{'a':0}", "{'a':null}", "{'a':2}", "{'a':2}", "{'a':null}"),
        ("{'a':0}", "{'a':1}", "{'a':null}", "{}", "{'a':1}"),
        ("{'a':0}", "{'a':null}", "{'a':null}", "{}", ""),
        // Nested properties
        ("", "{'n':{'a':1}}", "{'n':{'b':2}}", "{'n':{'a':1,'b':2}}", ""),
        ("{'n':{'a':0}}", "{'n':{'a':null}}", "{'b':2}", "{'b':2,'n':{}}", ""),
        ("{'n':{'a':0}}", "{'n':null}", "{'n':{'b':2}}", "{'n':{'a':0,'b':2}}", "{'n':null}"),
        ("{'n':{'a':0}}", "{'n':{'b':1}}", "{'n':null}", "{}", "{'n':{'b':1}}"),
        ("{'n':{'a':0}}", "{'n':{'b':1}}", "{'n':2}", "{'n':2}", "{'n':{'b':1}}"),
        ("{'n':0}", "{'n':{'a':1}}", "{'b':2}", "{'b':2,'n':{'a':1}}", ""),
        ("{'n':[0]}", "{'n':[0,1]}", "{'n':[0,2]}", "{'n':[0,2]}", "{'n':[0,1]}"),
        ("", "{'sim':89490200001234567890}", "{'b':2}", "{'b':2,'sim':89490200001234567890}", ""),
        // Replacements
        ("{'a':0,'b':0}", "put{'b':0,'c':1}", "{'d':2}", "{'b':0,'c':1,'d':2}", ""),
        ("{'a':0,'b':0}", "{'a':1,'c':1}", "put{'b':0}", "{'b':0,'c':1}", "{'a':1}"),
        // Jobs
        ("", "{'a':1};job{'j':1}", "{'b':2}", "{'a':1,'b':2}", ""),
        ("", "job{'j':1};{'a':1};job{'k':1}", "", "{'a':1}", ""),
        ("{'a':0}", "job{'a':1}", "", "{'a':0}", ""),
        // The size limit
        ("", &long_a, &long_b, &long_b, &long_a),
    ];
    for (base, lag, after, merged, conflict) in cases {
        for (page_length, attempts) in [(9, 1), (1, 1), (1, 2), (2, 2)] {
            let (mut old, mut new) = TestDevice::pair(base);
            old.write(lag);
            new.write(after);
            let conflicts = new.recover(&old, page_length, attempts).join(" ");
            let case = format!("{base} | {lag} | {after} in pages of {page_length}");
            assert_eq!((&*new.desired(), &*conflicts), (merged, conflict), "{case}");
        }
    }
}

#[test]
fn a_repeated_page_does_not_undo_a_later_write() {
    let (mut old, mut new) = TestDevice::pair("{'a':0}");
    old.write("{'a':1}");
    new.recover(&old, 1, 1);
    new.write("{'a':0}");
    new.recover(&old, 1, 1);
    assert_eq!(new.desired(), "{'a':0}");
}

#[test]
fn a_failover_before_the_failback_keeps_the_writes_of_both_stamps() {
    let (mut first, mut second) = TestDevice::pair("{'a':0}");
    first.write("{'a':1,'b':1}");
    second.write("{'a':2,'c':2}");
    (first.since, first.now) = (Some(Timestamp(4_000)), Timestamp(5_000));
    assert_eq!(first.recover(&second, 1, 1), ["{'a':2}"]);
    assert_eq!(first.desired(), "{'a':1,'b':1,'c':2}");
}

#[test]
fn a_section_that_an_earlier_version_has_written_is_listed_whole() {
    let (mut old, mut new) = TestDevice::pair("{'a':0}");
    old.write("{'b':1}");
    new.since = None;
    new.write("{'c':2}");
    assert_eq!(new.recover(&old, 1, 1), ["{'a':0,'b':1}"]);
    assert_eq!(new.desired(), "{'a':0,'c':2}");
}

#[test]
fn an_open_alarm_is_raised_again_once_and_an_ended_one_is_listed() {
    // The readings within the lag and after the failover; open alarms, pending notifications and conflicts.
    let cases: [(&[u32], &[u32], _); 5] = [
        (&[90], &[], (1, 1, 0)),
        (&[90, 20], &[], (0, 0, 1)),
        (&[90, 20, 91], &[], (1, 1, 1)),
        (&[90], &[20, 91], (1, 1, 1)),
        (&[90], &[20, 91, 20], (0, 2, 1)),
    ];
    for (lag, after, expected) in cases {
        let (mut old, mut new) = TestDevice::pair("");
        lag.iter().for_each(|reading| old.send(*reading));
        after.iter().for_each(|reading| new.send(*reading));
        let conflicts = new.recover(&old, 1, 2).len();
        let rules = new.state.rules.unwrap_or_default();
        let open = rules.all.iter().filter(|track| track.alarm.is_some()).count();
        assert_eq!((open, rules.pending.len(), conflicts), expected, "{lag:?} {after:?}");
    }
}

#[test]
fn a_revoked_login_token_does_not_survive_a_change_on_the_new_stamp() {
    use actors::device::{AssignmentChange, Login, Precondition};
    let token = |name: &str| Login::token(&name.repeat(8)).ok();
    let login = |name: &str| {
        let (profile, login) = (None, Some(token(name)));
        Command::assign(AssignmentChange { profile, login })
    };
    let profile = || {
        let (profile, login) = (Some(Some("generic".into())), None);
        Command::assign(AssignmentChange { profile, login })
    };
    let condition = Precondition::None;
    let recreated = vec![Command::DeleteDevice { condition }, Command::register()];
    // Both stamps begin with the token `a`. An empty name is no token.
    for (on_old, on_new, expected, is_listed) in [
        (vec![login("")], profile(), "", false),
        (vec![login("b")], profile(), "", true),
        (vec![login(""), login("a")], profile(), "a", false),
        (vec![login("")], login("c"), "c", true),
        (recreated, profile(), "a", true),
    ] {
        let (mut old, mut new) = TestDevice::pair("");
        old.run(login("a"));
        old.log.clear();
        new.state = old.state.clone();
        new.run(on_new);
        on_old.into_iter().for_each(|command| old.run(command));
        let mut tail = DeviceTail::default();
        for event in old.log.iter().flat_map(|(events, _)| events) {
            tail.add((BEFORE, None), event.clone());
        }
        tail.complete(final_state(old.state.clone()), FAILOVER, true);
        new.run(RecoveryCommand::Changes(tail.changes.clone()).into());
        if let Some(command) = tail.token_removal(&new.state) {
            new.run(command);
        }
        let conflicts = unapplied::conflicts(&new.key.device, &tail, &new.state);
        let found = (
            new.state.login().cloned(),
            conflicts.iter().any(|it| it.object == "login"),
        );
        assert_eq!(found, (token(expected), is_listed), "{:?}", old.log);
    }
}
