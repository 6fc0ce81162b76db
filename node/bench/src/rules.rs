//! Measures the cost of rule evaluation. The same load runs alternately with no rule, with a threshold that is never
//! crossed, and with ten rules that match other messages.

use std::time::Duration;

use chaos::process::ProcessHandle;
use serde_json::{Map, Value};

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::harness::{HarnessError, Interrupt};
use crate::local_cluster::LocalCluster;
use crate::report::{BenchReport, MeasuredSystem};
use crate::{log_progress, BenchArgs};

const WINDOW: u16 = 32;
const DRAIN: Duration = Duration::from_secs(10);
/// Time for a rule change to reach every node.
const SETTLE: Duration = Duration::from_secs(1);
const OTHERS: usize = 10;
/// The targets.
const THRESHOLD_MAX: f64 = 1.15;
const OTHERS_MAX: f64 = 1.2;

/// A rule's name and definition.
type NamedRule = (String, Map<String, Value>);

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let threshold = (
        "bench-threshold".to_owned(),
        definition(&[("raise", "body.v > 1000000000")]),
    );
    let others = (0..OTHERS).map(|number| {
        let stream = format!("stream = 'other-{number}'");
        (
            format!("bench-{number}"),
            definition(&[("where", stream.as_str()), ("raise", "body.v > 0")]),
        )
    });
    let sets: [Vec<NamedRule>; 3] = [Vec::new(), vec![threshold], others.collect()];
    log_progress("rules: maximum load");
    let fleet = BenchFleet::start(&FleetSpec {
        payload_bytes: args.payload,
        threads: args.threads,
        ..FleetSpec::new(
            cluster.mqtt(),
            "bench",
            args.devices,
            BenchLoad::Closed { window: WINDOW },
        )
    })?;
    fleet.wait_publishing(interrupt)?;
    interrupt.sleep(args.warm_up)?;
    let processes = cluster.processes()?;
    let cpu = || -> Duration { processes.iter().filter_map(ProcessHandle::cpu_time).sum() };
    let mut marks = [Vec::new(), Vec::new(), Vec::new()];
    for _ in 0..args.repetitions {
        for (set, marks) in sets.iter().zip(&mut marks) {
            set_rules(cluster, set, true)?;
            interrupt.sleep(SETTLE)?;
            let (from_us, before) = (fleet.now_us(), cpu());
            interrupt.sleep(args.time)?;
            marks.push((from_us, fleet.now_us(), cpu().saturating_sub(before)));
            set_rules(cluster, set, false)?;
        }
    }
    let recorded = fleet.finish(DRAIN)?;
    let costs = marks.map(|marks| {
        let costs = marks.into_iter().map(|(from_us, to_us, cpu)| {
            let acked = recorded.interval(from_us, to_us)?.acked;
            Ok(cpu.as_secs_f64() * 1e6 / acked.max(1) as f64)
        });
        costs.collect::<Result<Vec<f64>, HarnessError>>()
    });
    let [none, threshold, others] = costs;
    let (none, threshold, others) = (none?, threshold?, others?);
    report.add(
        MeasuredSystem::Holdfast,
        "rules: server CPU without rules",
        "ms/1k msg",
        &none,
    );
    report
        .add_ratio(
            "rules: server CPU with a threshold, relative to no rules",
            &threshold,
            &none,
        )
        .at_most(THRESHOLD_MAX);
    let name = format!("rules: server CPU with {OTHERS} non-matching rules, relative to no rules");
    report.add_ratio(name, &others, &none).at_most(OTHERS_MAX);
    Ok(())
}

fn definition(fields: &[(&str, &str)]) -> Map<String, Value> {
    fields
        .iter()
        .map(|&(key, text)| (key.to_owned(), Value::from(text)))
        .collect()
}

/// Creates or deletes the rules.
fn set_rules(cluster: &LocalCluster, rules: &[NamedRule], is_present: bool) -> Result<(), HarnessError> {
    let (runtime, client) = (cluster.runtime(), &cluster.clients()[0]);
    for (name, rule) in rules {
        let changed = match is_present {
            true => runtime.block_on(client.put_rule(name, rule)).map(drop),
            false => runtime.block_on(client.delete_rule(name)).map(drop),
        };
        changed.map_err(|error| HarnessError::new("failed to change a rule", error))?;
    }
    Ok(())
}
