//! Validates a drill and reports the key and reason of every problem.

use std::time::Duration;

use simulator::scenario::HumanDuration;

use super::model::{Drill, Hypothesis};
use super::{scenario, targeting};
use crate::catalogue;

/// Ten years.
const CLOCK_MS: i64 = 3_650 * 86_400_000;

type DrillProblems = Vec<(String, String)>;

pub fn problems(drill: &Drill) -> DrillProblems {
    let mut errors = Vec::new();
    names(drill, &mut errors);
    cluster(drill, &mut errors);
    phases(drill, &mut errors);
    faults(drill, &mut errors);
    fleets(drill, &mut errors);
    // Validate `repeat` first, so that the storm check never expands an unbounded number of rounds.
    if errors.is_empty() {
        storms(drill, &mut errors);
    }
    nemesis(drill, &mut errors);
    hypotheses(drill, &mut errors);
    checks(drill, &mut errors);
    // The scenario is derived from the phases, so validate it only if they are valid.
    if errors.is_empty() {
        errors.extend(crate::probe::problems(drill));
        errors.extend(scenario::problems(drill));
    }
    errors
}

fn names(drill: &Drill, errors: &mut DrillProblems) {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if drill.name.is_empty() || drill.name.len() > 64 || !drill.name.chars().all(is_allowed) {
        errors.push(("name".into(), "must be 1 to 64 letters, digits, - and _".into()));
    }
}

pub fn check_range<T: PartialOrd + std::fmt::Display>(
    key: &str,
    value: T,
    low: T,
    high: T,
    errors: &mut DrillProblems,
) {
    // A negated range test also rejects NaN.
    if !(&low..=&high).contains(&&value) {
        errors.push((key.to_owned(), format!("{value} is outside the range {low} to {high}")));
    }
}

fn cluster(drill: &Drill, errors: &mut DrillProblems) {
    check_range("cluster.nodes", drill.cluster.nodes, 1, 9, errors);
    check_range("cluster.shards", drill.cluster.shards, 1, 256, errors);
    if let Some(zones) = drill.cluster.zones {
        check_range("cluster.zones", zones, 1, 9, errors);
    }
    if let Some(mib) = drill.cluster.disk_mib {
        check_range("cluster.disk_mib", mib, 256, 16_384, errors);
    }
    for (node, ms) in drill.cluster.clocks.iter().flatten() {
        let key = format!("cluster.clocks.{node}");
        check_range(&key, *ms, -CLOCK_MS, CLOCK_MS, errors);
        if !node
            .parse()
            .is_ok_and(|id: u16| (1..=drill.cluster.nodes).contains(&id))
        {
            errors.push((key, format!("unknown node; node IDs are 1 to {}", drill.cluster.nodes)));
        }
    }
    for name in drill.cluster.env.keys() {
        if !name.starts_with("HOLDFAST_") {
            errors.push((
                format!("cluster.env.{name}"),
                "variable name must start with HOLDFAST_".into(),
            ));
        }
    }
}

fn phases(drill: &Drill, errors: &mut DrillProblems) {
    let (second, hour) = (HumanDuration::secs(1), HumanDuration::secs(3_600));
    check_range("phases.ramp", drill.phases.ramp, second, hour, errors);
    check_range("phases.steady", drill.phases.steady, second, hour, errors);
    check_range(
        "phases.faults",
        drill.phases.faults,
        second,
        super::FAULT_PHASE_MAX,
        errors,
    );
    check_range("phases.settle", drill.phases.settle, second, hour, errors);
}

fn kind(key: &str, kind: &str, on: &str, with: &toml::Table, errors: &mut DrillProblems) {
    let Some(entry) = catalogue::find(kind) else {
        let near = catalogue::nearest(kind).map_or(String::new(), |near| format!("; did you mean {near}?"));
        errors.push((
            format!("{key}.kind"),
            format!("unknown fault {kind:?}{near}; see `holdfast chaos list`"),
        ));
        return;
    };
    for (name, reason) in entry.validate(with) {
        errors.push((format!("{key}.with.{name}"), reason));
    }
    if let Err(reason) = targeting::parse_for(entry, on) {
        errors.push((format!("{key}.on"), reason));
    }
}

fn faults(drill: &Drill, errors: &mut DrillProblems) {
    if drill.fault.is_empty() && drill.nemesis.is_none() {
        errors.push(("fault".into(), "a drill needs a [[fault]] or a [nemesis]".into()));
    }
    for (at, fault) in drill.fault.iter().enumerate() {
        let key = format!("fault[{at}]");
        kind(&key, &fault.kind, &fault.on, &fault.with, errors);
        check_range(
            &format!("{key}.for"),
            fault.length,
            HumanDuration::millis(100),
            HumanDuration::secs(3_600),
            errors,
        );
        check_range(&format!("{key}.repeat"), fault.repeat, 1, 1_000, errors);
        if fault.repeat > 1 {
            check_range(
                &format!("{key}.every"),
                fault.every,
                HumanDuration::millis(100),
                HumanDuration::secs(3_600),
                errors,
            );
        }
        let last = fault.last_start();
        if last >= drill.phases.faults.0 {
            let (last, phase) = (HumanDuration(last), drill.phases.faults);
            errors.push((
                format!("{key}.at"),
                format!("starts at {last}, after the fault phase ({phase}) has ended"),
            ));
        }
    }
    if drill.fault.iter().map(|fault| u64::from(fault.repeat)).sum::<u64>() > 10_000 {
        errors.push(("fault".into(), "more than 10000 faults".into()));
    }
}

/// Rejects faults that target an undefined fleet, because they would have no effect.
fn fleets(drill: &Drill, errors: &mut DrillProblems) {
    let workload = &drill.workload.load;
    let names: Vec<&str> = workload.fleet.iter().map(|fleet| fleet.name.as_str()).collect();
    let mut check_target = |key: String, on: &str| {
        if let Some(name) = on.strip_prefix("fleet:").filter(|name| !names.contains(name)) {
            let known = names.join(", ");
            errors.push((key, format!("unknown fleet {name:?}; defined fleets: {known}")));
        }
    };
    for (at, fault) in drill.fault.iter().enumerate() {
        check_target(format!("fault[{at}].on"), &fault.on);
    }
    for (at, choice) in drill.nemesis.iter().flat_map(|nemesis| &nemesis.fault).enumerate() {
        check_target(format!("nemesis.fault[{at}].on"), &choice.on);
    }
}

/// Reconnect storms are sequential load phases, so they must not overlap.
fn storms(drill: &Drill, errors: &mut DrillProblems) {
    let storms = drill.fault.iter().enumerate();
    let storms = storms.filter(|(_, fault)| fault.kind == "load.reconnect_storm");
    let mut spans: Vec<(Duration, Duration, usize)> = storms
        .flat_map(|(at, fault)| {
            let starts = (0..fault.repeat).map(|round| fault.at.0 + fault.every.0.saturating_mul(round));
            starts.map(move |starts| (starts, starts + fault.length.0, at))
        })
        .collect();
    spans.sort_unstable();
    let overlap = spans.windows(2).find(|pair| pair[1].0 < pair[0].1);
    if let Some([before, after]) = overlap.and_then(|pair| <[_; 2]>::try_from(pair).ok()) {
        errors.push((
            format!("fault[{}].at", after.2),
            format!(
                "a reconnect storm starts at {}, but the storm of fault[{}] lasts until {}; storms must not overlap",
                HumanDuration(after.0),
                before.2,
                HumanDuration(before.1)
            ),
        ));
    }
}

fn nemesis(drill: &Drill, errors: &mut DrillProblems) {
    let Some(nemesis) = &drill.nemesis else { return };
    let hour = HumanDuration::secs(3_600);
    check_range(
        "nemesis.mean_between",
        nemesis.mean_between,
        HumanDuration::millis(100),
        hour,
        errors,
    );
    check_range(
        "nemesis.mean_length",
        nemesis.mean_length,
        HumanDuration::secs(1),
        hour,
        errors,
    );
    check_range("nemesis.at_once", nemesis.at_once, 1, 16, errors);
    if nemesis.fault.is_empty() {
        errors.push((
            "nemesis.fault".into(),
            "the nemesis needs at least one fault to choose from".into(),
        ));
    }
    for (at, choice) in nemesis.fault.iter().enumerate() {
        let key = format!("nemesis.fault[{at}]");
        kind(&key, &choice.kind, &choice.on, &choice.with, errors);
        if !(choice.weight > 0.0 && choice.weight <= 1e6) {
            errors.push((format!("{key}.weight"), "must be above 0, and at most 1000000".into()));
        }
        let is_load = catalogue::find(&choice.kind).is_some_and(|entry| entry.family == "load");
        if is_load {
            errors.push((
                format!("{key}.kind"),
                "the nemesis cannot choose load faults, which are planned in advance; use a [[fault]]".into(),
            ));
        }
    }
}

fn hypotheses(drill: &Drill, errors: &mut DrillProblems) {
    let thresholds = &drill.thresholds;
    for (name, hypothesis) in [
        ("before", &thresholds.before),
        ("during", &thresholds.during),
        ("after", &thresholds.after),
    ] {
        let Hypothesis {
            availability_min,
            connected_share_min,
            ..
        } = hypothesis;
        for (key, fraction) in [
            ("availability_min", availability_min),
            ("connected_share_min", connected_share_min),
        ] {
            if let Some(fraction) = fraction {
                check_range(&format!("thresholds.{name}.{key}"), *fraction, 0.0, 1.0, errors);
            }
        }
    }
    if let Some(abort) = &drill.abort {
        for (key, fraction) in [
            ("throughput_share_min", abort.throughput_share_min),
            ("connected_share_min", abort.connected_share_min),
        ] {
            if let Some(fraction) = fraction {
                check_range(&format!("abort.{key}"), fraction, 0.0, 1.0, errors);
            }
        }
        if (
            abort.throughput_share_min,
            abort.latency_p99_max,
            abort.connected_share_min,
        ) == (None, None, None)
        {
            let reason = "needs throughput_share_min, latency_p99_max or connected_share_min";
            errors.push(("abort".into(), reason.into()));
        }
        check_range(
            "abort.within",
            abort.within,
            HumanDuration::secs(1),
            HumanDuration(Duration::from_secs(3_600)),
            errors,
        );
    }
}

fn checks(drill: &Drill, errors: &mut DrillProblems) {
    // The simulated operator times out at `REQUEST_TIMEOUT`, so a higher limit could never be exceeded.
    let max_timeout = simulator::run::api::REQUEST_TIMEOUT - Duration::from_secs(1);
    check_range(
        "checks.request_max",
        drill.checks.request_max,
        HumanDuration::secs(1),
        HumanDuration(max_timeout),
        errors,
    );
    check_range(
        "checks.lost_age_max",
        drill.checks.lost_age_max,
        HumanDuration::secs(1),
        HumanDuration::secs(3_600),
        errors,
    );
    let known = crate::check::names();
    for (at, name) in drill.checks.without.iter().enumerate() {
        if !known.contains(&name.as_str()) {
            let known = known.join(", ");
            errors.push((
                format!("checks.without[{at}]"),
                format!("unknown invariant {name:?}; valid names: {known}"),
            ));
        }
    }
}
