//! Measures what `holdfast cost` needs to know about this machine: CPU and memory at rising rates, and the disk space of
//! a message.

use std::time::Instant;

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use node_cost::measures::{of_load, DEVICES, FEED_ROW, LOADS, PAYLOAD_BYTES, TELEMETRY_ROW};

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::sampling::DRAIN;
use crate::{log_progress, workers, BenchArgs};

/// Between idle and the maximum.
const RATES: [f64; LOADS.len() - 2] = [100.0, 500.0, 2_000.0, 8_000.0];
/// Each load runs for this multiple of `--duration`, because the write buffers fill slowly.
const DURATIONS: u32 = 4;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let open = RATES.map(|per_second| BenchLoad::Open { per_second, window: 16 });
    let loads = [BenchLoad::Idle]
        .into_iter()
        .chain(open)
        .chain([BenchLoad::Closed { window: 1 }]);
    let cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
    let (nodes, replicas) = (cluster.processes()?, cluster.file.nodes.len() as f64);
    for ((name, load), run) in LOADS.into_iter().zip(loads).zip(1..) {
        log_progress(&format!("capacity: {name}"));
        let fleet = start(args, &cluster, (load, run), interrupt)?;
        let (started, cpu, acked) = (Instant::now(), workers::total_cpu_time(&nodes), fleet.counts().acked);
        interrupt.sleep(args.time * if load == BenchLoad::Idle { 1 } else { DURATIONS })?;
        let secs = started.elapsed().as_secs_f64();
        report.add(
            of_load(name, "rate"),
            "msg/s",
            &[(fleet.counts().acked - acked) as f64 / secs],
        );
        report.add(
            of_load(name, "CPU"),
            "cores",
            &[workers::total_cpu_time(&nodes).saturating_sub(cpu).as_secs_f64() / secs],
        );
        report.add(
            of_load(name, "memory"),
            "bytes per node",
            &[cluster.resident_bytes()? as f64 / replicas],
        );
        fleet.finish(DRAIN)?;
    }
    drop(cluster);

    log_progress("capacity: disk space");
    let stored = |feed_retention: &str| -> Result<f64, HarnessError> {
        let env = vec![("HOLDFAST_FEED_RETENTION", feed_retention.to_owned())];
        let cluster = LocalCluster::up(launcher, LocalClusterOptions { env, ..args.plan() }, interrupt)?;
        let fleet = start(args, &cluster, (open[2], 1), interrupt)?;
        interrupt.sleep(args.time * 2)?;
        let (_, acked) = fleet.finish(DRAIN)?.unknown_and_acked()?;
        Ok(cluster.stop_and_measure_tables()? as f64 / replicas / acked as f64)
    };
    let (telemetry, both) = (stored("0s")?, stored("1d")?);
    report.add(TELEMETRY_ROW, "bytes", &[telemetry]);
    report.add(FEED_ROW, "bytes", &[(both - telemetry).max(0.0)]);
    Ok(())
}

fn start(
    args: &BenchArgs,
    cluster: &LocalCluster,
    (load, run): (BenchLoad, u32),
    interrupt: &Interrupt,
) -> Result<BenchFleet, HarnessError> {
    let fleet = BenchFleet::start(&FleetSpec {
        payload_bytes: PAYLOAD_BYTES,
        threads: args.threads,
        run,
        ..FleetSpec::new(cluster.mqtt(), "bench", DEVICES, load)
    })?;
    match load {
        BenchLoad::Idle => fleet.wait_connected(interrupt)?,
        _ => fleet.wait_publishing(interrupt)?,
    }
    interrupt.sleep(args.warm_up)?;
    Ok(fleet)
}
