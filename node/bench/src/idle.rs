//! Measures the resource use of an idle node and the cost of isolated messages.

use std::time::{Duration, Instant};

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use chaos::process::ProcessHandle;

use crate::fleet::BenchLoad;
use crate::ingest::{BenchServer, IngestRunner, IngestSample};
use crate::report::BenchReport;
use crate::{log_progress, BenchArgs};

/// Shard counts of a local and a production cluster, each with the CPU target of an idle node in percent of a core.
const IDLE_PERCENT_MAX: [(u16, f64); 2] = [(16, 0.7), (64, 1.0)];
const IDLE_MIB_MAX: f64 = 64.0;
/// Time for leaders to be placed, the first scrub to finish, and the allocator to release their memory.
pub(crate) const SETTLING: Duration = Duration::from_secs(15);
/// Lengthens the idle measurement, because CPU time has a resolution of 10 ms and an idle node uses little.
const IDLE_DURATION_FACTOR: u32 = 5;
const LOW_RATE_PER_SECOND: f64 = 500.0;
const LOW_RATE_CPU_MS_MAX: f64 = 0.4;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    for (shards, percent_max) in IDLE_PERCENT_MAX {
        log_progress(&format!("idle: {shards} shards"));
        let plan = LocalClusterOptions {
            shards: Some(shards),
            ..args.plan()
        };
        let cluster = LocalCluster::up(launcher, plan, interrupt)?;
        interrupt.sleep(SETTLING)?;
        let (percent, mib) = usage(&cluster, args.time * IDLE_DURATION_FACTOR, interrupt)?;
        let name = |metric| format!("idle node, {shards} shards: {metric}");
        report.add(name("CPU"), "% of a core", &percent).at_most(percent_max);
        report.add(name("resident memory"), "MiB", &mib).at_most(IDLE_MIB_MAX);
        let anonymous: Vec<f64> = cluster
            .processes()?
            .iter()
            .filter_map(ProcessHandle::anonymous_bytes)
            .map(|bytes| bytes as f64 / f64::from(1 << 20))
            .collect();
        report.add(name("anonymous memory"), "MiB", &anonymous);
        measure_low_rate(args, (&cluster, shards), report, interrupt)?;
    }
    Ok(())
}

/// Returns each node's CPU use in percent of a core, and its resident MiB.
pub(crate) fn usage(
    cluster: &LocalCluster,
    time: Duration,
    interrupt: &Interrupt,
) -> Result<(Vec<f64>, Vec<f64>), HarnessError> {
    let nodes = cluster.processes()?;
    let (before, start): (Vec<_>, _) = (nodes.iter().map(|node| node.cpu_time()).collect(), Instant::now());
    interrupt.sleep(time)?;
    let per_node = nodes.iter().zip(before).map(|(node, before)| {
        let used = node.cpu_time()?.saturating_sub(before?);
        let mib = node.resident_bytes()? as f64 / f64::from(1 << 20);
        Some((100.0 * used.div_duration_f64(start.elapsed()), mib))
    });
    let usage: Option<_> = per_node.collect();
    usage.ok_or_else(|| HarnessError::Failed("a node exited".into()))
}

fn measure_low_rate(
    args: &BenchArgs,
    (cluster, shards): (&LocalCluster, u16),
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let server = BenchServer::for_cluster(cluster)?;
    let load = BenchLoad::Open {
        per_second: LOW_RATE_PER_SECOND,
        window: 1,
    };
    let name = format!("{LOW_RATE_PER_SECOND} msg/s, {shards} shards");
    let mut runs = IngestRunner {
        args,
        interrupt,
        run: 1,
    };
    let samples = runs.repeat(&[server], &name, load)?.concat();
    let metric = |of: fn(&IngestSample) -> f64| samples.iter().map(of).collect::<Vec<_>>();
    let cpu = metric(|sample| sample.cpu_ms_per_1k / 1_000.0);
    report
        .add(format!("{name}: server CPU"), "ms/msg", &cpu)
        .at_most(LOW_RATE_CPU_MS_MAX);
    let p50 = metric(|sample| sample.p50_ms);
    report.add(format!("{name}: latency p50"), "ms", &p50);
    Ok(())
}
