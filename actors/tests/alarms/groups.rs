//! Rules over many devices together.

use actors::device::Refusal;
use actors::rules::{devices_of, group_id, is_group, merged, GroupTrial, GroupVerdict, GroupWindow, Trial};
use actors::sums::Sums;

use super::*;

/// Devices of two sites, and the actor that stands for the first.
struct Fleet {
    all: Vec<Story>,
    north: Story,
}

impl Fleet {
    fn of(rule: &Value) -> Self {
        let device = |(number, site): (usize, &str)| {
            let mut story = Story::called(&format!("d-{number}"), "r", rule.clone());
            story.write(Section::Tags, json!({ "site": site, "kind": "pump" }));
            story
        };
        let sites = ["north", "north", "north", "north", "south"];
        let mut north = Story::called("north", "r", rule.clone());
        (north.key.device, north.state) = (group_id("r", "north"), DeviceState::default());
        Self {
            all: sites.into_iter().enumerate().map(device).collect(),
            north,
        }
    }

    fn wait(&mut self, ms: u64) {
        self.all
            .iter_mut()
            .chain([&mut self.north])
            .for_each(|one| one.wait(ms));
    }

    /// As whoever leads the catalog does once a window has ended; says what was added up of the first site.
    fn judge(&mut self) -> Option<Vec<Option<Sums>>> {
        let rule = self.north.rules.all[0].clone();
        let window = GroupWindow::latest(&rule, self.north.now);
        let mut sums: Option<Vec<Option<Sums>>> = None;
        for device in &self.all {
            let Some((group, part)) = device.state.rules.as_deref().and_then(|tracks| window.part(tracks)) else {
                continue;
            };
            if group == "north" {
                sums = Some(merged(sums.unwrap_or_default(), &part));
            }
        }
        let verdict = match &sums {
            Some(sums) => GroupVerdict::of(&rule, "north", sums, &self.north.rules.tables),
            None => GroupVerdict::gone("r", "north"),
        };
        self.north.ask(Command::Rules(RuleAsk::Group(verdict)));
        sums
    }
}

#[test]
fn the_average_of_a_site_raises_one_alarm_and_nothing_does_not_clear_it() {
    let mut fleet = Fleet::of(&json!({
        "per": "tags.site", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50",
        "then": [{ "email": "team" }],
    }));
    for (device, t) in fleet.all.iter_mut().zip([10.0, 90.0, 70.0, 50.0, 1000.0]) {
        device.heat(t);
        assert_eq!(device.alarm(), None, "it is the site's");
    }
    fleet.wait(MIN + 2 * SEC);
    let sums = fleet.judge().unwrap();
    assert_eq!(sums[0].map(|sums| (sums.count, sums.avg)), Some((4, 55.0)));
    assert_eq!(fleet.north.changes(), ["raised"]);
    let alarm = fleet.north.alarm().unwrap();
    assert_eq!(alarm.group.as_deref(), Some("north"));
    assert_eq!(fleet.north.values(), json!({ "avg(body.t)": 55 }));
    assert_eq!(fleet.north.state.rules.as_deref().unwrap().owed.len(), 1);

    fleet.judge();
    assert_eq!(fleet.north.changes(), [""; 0], "judged twice, it is the same alarm");
    fleet.wait(MIN);
    assert_eq!(fleet.judge(), Some(Vec::new()));
    assert_eq!(fleet.north.changes(), [""; 0], "nobody said anything");
    fleet.all[1].heat(20.0);
    fleet.wait(MIN);
    fleet.judge();
    assert_eq!(fleet.north.changes(), ["cleared"]);
}

#[test]
fn the_first_message_after_an_outage_keeps_the_window_that_was_not_evaluated() {
    let rule = json!({ "per": "tags.site", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50" });
    let mut fleet = Fleet::of(&rule);
    fleet.all[0].heat(90.0);
    fleet.wait(MIN + 2 * SEC);
    let missed = GroupWindow::latest(&fleet.north.rules.all[0], fleet.north.now);
    fleet.wait(10 * MIN);
    fleet.all[0].heat(10.0);
    let (_, sums) = missed.part(fleet.all[0].state.rules.as_deref().unwrap()).unwrap();
    assert_eq!(sums[0].map(|sums| sums.avg), Some(90.0));
    for _ in 0..5 {
        fleet.wait(MIN);
        fleet.all[0].heat(10.0);
    }
    assert_eq!(fleet.all[0].state.rules.as_deref().unwrap().all[0].panes.len(), 3);
}

#[test]
fn a_share_of_a_site_is_silent() {
    let mut fleet = Fleet::of(&json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) >= 0.5" }));
    for _ in 0..12 {
        fleet.wait(MIN);
        fleet.all[..3].iter_mut().for_each(|device| device.heat(1.0));
    }
    let share = |sums: Option<Vec<Option<Sums>>>| sums.unwrap()[0].map(|sums| (sums.count, sums.avg));
    assert_eq!(share(fleet.judge()), Some((4, 0.25)));
    assert_eq!(fleet.north.changes(), [""; 0]);
    fleet.wait(11 * MIN);
    assert_eq!(share(fleet.judge()), Some((4, 1.0)));
    assert_eq!(fleet.north.changes(), ["raised"]);
    assert_eq!(fleet.north.values(), json!({ "share(silent)": 1 }));
    for device in &mut fleet.all[..3] {
        assert_eq!(device.changes(), [""; 0], "no device has an alarm of its own");
        device.heat(1.0);
    }
    assert_eq!(share(fleet.judge()), Some((4, 0.25)));
    assert_eq!(fleet.north.changes(), ["cleared"]);
}

#[test]
fn a_device_that_moves_counts_at_its_new_site_and_an_empty_site_has_no_alarm() {
    let mut fleet = Fleet::of(&json!({ "per": "tags.site", "silent": "10m", "raise": "sum(silent) > 0" }));
    fleet.wait(11 * MIN);
    fleet.judge();
    assert_eq!(fleet.north.changes(), ["raised"]);
    for device in &mut fleet.all {
        device.write(Section::Tags, json!({ "site": "south" }));
    }
    assert_eq!(fleet.judge(), None);
    assert_eq!(fleet.north.changes(), ["cleared"]);
    fleet.all[0].write(Section::Tags, json!({ "site": null }));
    assert_eq!(fleet.all[0].state.rules, None, "without a site it is in no group");
}

/// What the devices of the first site say in each of 40 minutes; the last of them nothing.
fn heat(device: usize, minute: u64) -> Option<f64> {
    let is_away = device == 3 || (8..22).contains(&minute) && device < 2 || (30..34).contains(&minute);
    (!is_away).then_some((minute * 7 % 11 * 10) as f64 + device as f64)
}

#[test]
fn a_trial_finds_the_alarms_that_a_site_had() {
    for rule in [
        json!({ "per": "tags.site", "window": { "tumbling": "2m" }, "raise": "avg(body.t) > 50" }),
        json!({ "per": "tags.site", "window": { "hopping": ["3m", "1m"] }, "raise": "max(body.t) > 85", "hold": "90s" }),
        json!({ "per": "tags.site", "window": { "tumbling": "1m" }, "raise": "count() < 2" }),
        json!({ "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "count() < 1" }),
        json!({ "per": "tags.site", "time": "device", "window": { "tumbling": "2m" }, "raise": "last(body.t) > 50" }),
        json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) >= 0.5" }),
    ] {
        let mut fleet = Fleet::of(&rule);
        let (rules, mut live) = (fleet.north.rules.clone(), Vec::new());
        let trial = |story: &Story| {
            let documents =
                Section::ALL.map(|section| story.state.twin.section(section).json.as_deref().map(String::from));
            Trial::new(story.key.clone(), documents, rules.clone(), story.now)
        };
        let mut trials: Vec<Trial> = fleet.all[..4].iter().map(trial).collect();
        let mut judged = GroupWindow::latest(&rules.all[0], fleet.north.now);
        for second in 1..=40 * 60 {
            fleet.wait(SEC);
            let (now, window) = (fleet.north.now, GroupWindow::latest(&rules.all[0], fleet.north.now));
            if std::mem::replace(&mut judged, window.clone()) != window {
                fleet.judge();
            }
            live.extend(fleet.north.events.drain(..).filter_map(|event| match event {
                Event::AlarmChanged(changed) if changed.change == Change::Raised => changed.alarm.raised_at,
                Event::AlarmChanged(changed) if changed.change == Change::Cleared => changed.alarm.ended_at,
                _ => None,
            }));
            for (device, trial) in trials.iter_mut().enumerate().filter(|_| second % 60 == 30) {
                let Some(t) = heat(device, second / 60) else { continue };
                // Within the default `late`, and some of them in the previous minute.
                let device_time = Some(now.minus_millis(device as u64 * 20 * SEC));
                fleet.all[device].tell("", json!({ "t": t }), device_time);
                let body = json!({ "t": t }).to_string().into_bytes();
                trial.tell(
                    Telemetry {
                        body,
                        device_time,
                        ..Telemetry::default()
                    },
                    now,
                );
            }
        }
        let mut all = GroupTrial::new(TenantId::DEFAULT, &rules).unwrap();
        for trial in &mut trials {
            trial.wait(fleet.north.now);
            all.add(trial);
        }
        let tried = all.alarms(fleet.north.now).flat_map(|(_, alarms)| alarms);
        let tried: Vec<Timestamp> = tried
            .flat_map(|alarm| [Some(alarm.raised_at), alarm.ended_at])
            .flatten()
            .collect();
        assert!(live.len() >= 2, "{rule}: {live:?}");
        assert_eq!(tried, live, "{rule}");
    }
}

#[test]
fn a_group_orders_readings_by_event_time_and_counts_a_backlog_as_late() {
    let mut fleet = Fleet::of(&json!({
        "per": "tags.site", "time": "device", "late": "2m", "window": { "tumbling": "1m" },
        "raise": "last(body.t) > 50", "hold": "1m",
    }));
    let send = |fleet: &mut Fleet, device: usize, secs: u64, t: f64| {
        fleet.all[device].tell("", json!({ "t": t }), Some(Timestamp(START + secs * SEC)));
    };
    fleet.wait(2 * MIN);
    for (device, secs, t) in [(0, 110, 90.0), (0, 50, 90.0), (0, 10, 20.0), (1, 30, 20.0)] {
        send(&mut fleet, device, secs, t);
    }
    fleet.wait(MIN + 2 * SEC);
    fleet.judge();
    send(&mut fleet, 1, 55, 20.0);
    assert_eq!((fleet.all[0].late(), fleet.all[1].late()), (0, 1));
    fleet.wait(MIN);
    assert_eq!(fleet.north.changes(), ["began"]);
    fleet.judge();
    let alarm = fleet.north.alarm().unwrap();
    let expected = (Timestamp(START + MIN), Some(Timestamp(START + 2 * MIN)));
    assert_eq!((alarm.since, alarm.raised_at), expected);
}

#[test]
fn a_group_has_no_empty_window_before_its_first_reading() {
    let mut fleet = Fleet::of(&json!({
        "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "count() < 1",
    }));
    fleet.wait(10 * SEC);
    fleet.all[0].heat(20.0);
    fleet.wait(52 * SEC);
    for expected in [&[][..], &[][..], &["raised"][..]] {
        fleet.judge();
        assert_eq!(fleet.north.changes(), expected);
        fleet.wait(MIN);
    }
}

#[test]
fn delayed_windows_of_a_group_keep_their_event_times() {
    let mut north = Fleet::of(&json!({
        "per": "tags.site", "time": "device", "window": { "tumbling": "1m" }, "raise": "avg(body.t) > 50", "hold": "2m",
    }))
    .north;
    north.wait(30 * MIN);
    for (minute, t) in (1..).zip([90.0, 20.0, 90.0, 90.0, 90.0]) {
        let end = Timestamp(START + minute * MIN);
        let sums = [Some(Sums::of(end, t))];
        let verdict = GroupVerdict::of(&north.rules.all[0], "north", &sums, &north.rules.tables);
        north.ask(Command::Rules(RuleAsk::GroupAt(verdict, end)));
    }
    assert_eq!(north.changes(), ["began", "passed", "began", "raised"]);
    let alarm = north.alarm().unwrap();
    let expected = (Timestamp(START + 3 * MIN), Some(Timestamp(START + 5 * MIN)));
    assert_eq!((alarm.since, alarm.raised_at), expected);
}

#[test]
fn a_trial_counts_a_device_in_its_group_from_its_registration() {
    let rule = json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) > 0.6" });
    let (rules, end) = (rules(&[("r", rule)]), Timestamp(START + 35 * MIN));
    let mut all = GroupTrial::new(TenantId::DEFAULT, &rules).unwrap();
    for (id, registered) in [("old", START), ("new", START + 30 * MIN)] {
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(id).unwrap());
        let documents = [Some(r#"{"site":"north"}"#.to_owned()), None, None];
        let mut trial = Trial::new(key, documents, rules.clone(), Timestamp(registered));
        trial.wait(end);
        all.add(&mut trial);
    }
    let minute = |at: Timestamp| (at.0 - START) / MIN;
    let alarms = all.alarms(end).flat_map(|(_, alarms)| alarms);
    let found: Vec<_> = alarms
        .map(|alarm| (minute(alarm.raised_at), alarm.ended_at.map(minute)))
        .collect();
    assert_eq!(found, [(10, Some(30))]);
}

#[test]
fn the_devices_of_a_group_are_a_condition() {
    for (per, group, expected) in [
        (
            "tags.site",
            "o'north",
            "tags.site = 'o''north' AND (tags.kind = 'pump')",
        ),
        (
            "tags.line",
            "7",
            "(tags.line = '7' OR tags.line = 7) AND (tags.kind = 'pump')",
        ),
        ("model", "7", "model = '7' AND (tags.kind = 'pump')"),
    ] {
        let rule = json!({
            "per": per, "where": "tags.kind = 'pump' AND stream = 'a'", "silent": "10m", "raise": "sum(silent) > 0",
        });
        let rule = Rule::read("r", 1, &rule.to_string()).unwrap().unwrap();
        assert_eq!(devices_of(&rule, group).as_deref(), Some(expected));
    }
}

#[test]
fn devices_are_not_called_as_groups_are() {
    let mut story = Story::of("r", json!({ "raise": "body.t > 1" }));
    story.key.device = group_id("r", "north");
    assert!(is_group(&story.key.device));
    let put = Command::PutDevice {
        status: Status::Enabled,
        condition: Precondition::None,
        gateway: None,
        credentials: None,
    };
    let refused = decide(&story.key, &DeviceState::default(), &put, &story.policy, story.now);
    assert!(matches!(refused, Err(Refusal::IdReserved { .. })), "{refused:?}");
}

#[test]
fn a_group_is_asked_what_it_can_say() {
    for (rule, expected) in [
        (json!({ "per": "tags.site", "raise": "body.t > 80" }), "say window ="),
        (json!({ "per": "tags.site", "silent": "10m" }), "share(silent)"),
        (
            json!({ "per": "tags", "silent": "10m", "raise": "share(silent) > 0" }),
            "per is one value",
        ),
        (
            json!({ "per": "tags.site", "silent": "10m", "raise": "avg(body.t) > 0" }),
            "share(silent) or sum(silent)",
        ),
        (
            json!({ "per": "tags.site", "window": { "tumbling": "1s" }, "raise": "avg(body.t) > 0" }),
            "every 10 s at most",
        ),
        (
            json!({ "per": "tags.site", "silent": "10m", "raise": "share(silent) > 0", "then": [{ "disable": true }] }),
            "a group has no twin",
        ),
    ] {
        let reason = Rule::read("x", 1, &rule.to_string()).unwrap_err();
        assert!(reason.contains(expected), "{rule}: {reason}");
    }
}
