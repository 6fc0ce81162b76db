//! Measures the cost of rule evaluation. The same load runs alternately with no rule, with a threshold that is never
//! crossed, and with ten rules that match other messages.

use std::time::Duration;

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use serde_json::{Map, Value};

use crate::fleet::{BenchFleet, BenchLoad};
use crate::report::BenchReport;
use crate::sampling::{CpuWindow, DRAIN};
use crate::{log_progress, BenchArgs};

const WINDOW: u16 = 32;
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
    let fleet = BenchFleet::start(&args.fleet(cluster.mqtt(), BenchLoad::Closed { window: WINDOW }))?;
    fleet.warm_up(args.warm_up, interrupt)?;
    let processes = cluster.processes()?;
    let [none, threshold, others] = args.alternate(None, sets.each_ref(), |set, _| {
        set_rules(cluster, set, true)?;
        interrupt.sleep(SETTLE)?;
        let window = CpuWindow::measure(&fleet, &processes, || interrupt.sleep(args.time))?;
        set_rules(cluster, set, false)?;
        Ok(window)
    })?;
    let recorded = fleet.finish(DRAIN)?;
    let cost = |window: CpuWindow| window.acked(&recorded).map(|acked| window.cpu_ms_per_1k(acked));
    let costs = |windows: Vec<CpuWindow>| windows.into_iter().map(cost).collect::<Result<Vec<f64>, _>>();
    let none = costs(none)?;
    let threshold = costs(threshold)?;
    let others = costs(others)?;
    report.add("rules: server CPU without rules", "ms/1k msg", &none);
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
        let changed = if is_present {
            runtime.block_on(client.put_rule(name, rule)).map(drop)
        } else {
            runtime.block_on(client.delete_rule(name)).map(drop)
        };
        changed.map_err(|error| HarnessError::new("failed to change a rule", error))?;
    }
    Ok(())
}
