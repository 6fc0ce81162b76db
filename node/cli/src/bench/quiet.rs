//! What a node costs while nothing happens, and a message that comes alone.

use std::time::{Duration, Instant};

use super::fleet::Load;
use super::ingest::{Runs, Sample, Server};
use super::report::{Report, Who};
use super::{note, BenchArgs};
use crate::local::{HarnessError, Interrupt, LocalCluster, Plan};

/// Shards of a local cluster and of one in production, and the percent of a core that an idle node shall need.
const IDLE_PERCENT_MAX: [(u16, f64); 2] = [(16, 0.7), (64, 1.0)];
const IDLE_MIB_MAX: f64 = 50.0;
/// Until leaders are in their places, the first scrub is over, and the allocator has given back what those needed.
pub(super) const SETTLING: Duration = Duration::from_secs(15);
/// The system tells CPU time in hundredths of a second, and an idle node needs few of them.
const IDLE_TIMES: u32 = 5;
const LONELY_PER_SECOND: f64 = 500.0;
const LONELY_MS_MAX: f64 = 0.4;

pub fn measure(args: &BenchArgs, report: &mut Report, interrupt: &Interrupt) -> Result<(), HarnessError> {
    for (shards, percent_max) in IDLE_PERCENT_MAX {
        note(&format!("quiet: {shards} shards"));
        let plan = Plan {
            shards: Some(shards),
            ..args.plan()
        };
        let cluster = LocalCluster::up(plan, interrupt)?;
        interrupt.sleep(SETTLING)?;
        let (percent, mib) = idle(&cluster, args.time * IDLE_TIMES, interrupt)?;
        let name = |figure| format!("idle node, {shards} shards: {figure}");
        report
            .add(Who::Holdfast, name("CPU"), "% of a core", &percent)
            .at_most(percent_max);
        report
            .add(Who::Holdfast, name("resident memory"), "MiB", &mib)
            .at_most(IDLE_MIB_MAX);
        lonely(args, (&cluster, shards), report, interrupt)?;
    }
    Ok(())
}

/// Of each node: percent of a core, and resident MiB.
fn idle(cluster: &LocalCluster, time: Duration, interrupt: &Interrupt) -> Result<(Vec<f64>, Vec<f64>), HarnessError> {
    let nodes = cluster.processes()?;
    let (before, began): (Vec<_>, _) = (nodes.iter().map(|node| node.cpu_time()).collect(), Instant::now());
    interrupt.sleep(time)?;
    let of_each = nodes.iter().zip(before).map(|(node, before)| {
        let used = node.cpu_time()?.saturating_sub(before?);
        let mib = node.resident_bytes()? as f64 / f64::from(1 << 20);
        Some((100.0 * used.div_duration_f64(began.elapsed()), mib))
    });
    let of_all: Option<_> = of_each.collect();
    of_all.ok_or_else(|| HarnessError::Failed("an idle node has ended".into()))
}

fn lonely(
    args: &BenchArgs,
    (cluster, shards): (&LocalCluster, u16),
    report: &mut Report,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let server = Server::of(cluster)?;
    let load = Load::Open {
        per_second: LONELY_PER_SECOND,
        window: 1,
    };
    let name = format!("{LONELY_PER_SECOND} msg/s, {shards} shards");
    let mut runs = Runs {
        args,
        interrupt,
        run: 1,
    };
    let samples = runs.repeat(&[server], &name, load)?.concat();
    let figure = |of: fn(&Sample) -> f64| samples.iter().map(of).collect::<Vec<_>>();
    let cpu = figure(|sample| sample.cpu_ms_per_1k / 1_000.0);
    report
        .add(Who::Holdfast, format!("{name}: server CPU"), "ms/msg", &cpu)
        .at_most(LONELY_MS_MAX);
    let p50 = figure(|sample| sample.p50_ms);
    report.add(Who::Holdfast, format!("{name}: latency p50"), "ms", &p50);
    Ok(())
}
