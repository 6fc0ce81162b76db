//! Measures the cost of encryption at rest. The same load runs alternately on new clusters without and with it.

use std::time::Duration;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::harness::{ClusterLauncher, HarnessError, Interrupt};
use crate::local_cluster::{LocalCluster, LocalClusterOptions};
use crate::report::BenchReport;
use crate::{log_progress, workers, BenchArgs};

const DRAIN: Duration = Duration::from_secs(10);
/// The targets.
const CPU_RATIO_MAX: f64 = 1.15;
const DISK_RATIO_MAX: f64 = 1.2;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let light = BenchLoad::Open {
        per_second: args.devices.into(),
        window: 16,
    };
    for (name, load) in [
        ("maximum load", BenchLoad::Closed { window: 16 }),
        ("1 message/s per device", light),
    ] {
        let (mut cpu, mut disk): ([Vec<f64>; 2], [Vec<f64>; 2]) = Default::default();
        for run in 1..=args.repetitions {
            log_progress(&format!("encryption: {name}, {run}/{}", args.repetitions));
            for is_on in [false, true] {
                let env = vec![("HOLDFAST_STORAGE_ENCRYPTION", is_on.to_string())];
                let cluster = LocalCluster::up(launcher, LocalClusterOptions { env, ..args.plan() }, interrupt)?;
                let (seconds, bytes) = cost_per_message(args, &cluster, load, interrupt)?;
                cpu[usize::from(is_on)].push(seconds);
                disk[usize::from(is_on)].push(bytes);
            }
        }
        for (what, [plain, encrypted], max) in [
            ("server CPU", cpu, CPU_RATIO_MAX),
            ("stored bytes", disk, DISK_RATIO_MAX),
        ] {
            report
                .add_ratio(
                    format!("encryption: {what} per message at {name}, relative to plaintext"),
                    &encrypted,
                    &plain,
                )
                .at_most(max);
        }
    }
    Ok(())
}

/// Returns CPU seconds and bytes. Stops the cluster, which flushes its state.
fn cost_per_message(
    args: &BenchArgs,
    cluster: &LocalCluster,
    load: BenchLoad,
    interrupt: &Interrupt,
) -> Result<(f64, f64), HarnessError> {
    let nodes = cluster.processes()?;
    let fleet = BenchFleet::start(&FleetSpec {
        payload_bytes: args.payload,
        threads: args.threads,
        ..FleetSpec::new(cluster.mqtt(), "bench", args.devices, load)
    })?;
    fleet.wait_publishing(interrupt)?;
    let before = workers::total_cpu_time(&nodes);
    interrupt.sleep(args.warm_up + args.time)?;
    let (_, acked) = fleet.finish(DRAIN)?.unknown_and_acked()?;
    let cpu = workers::total_cpu_time(&nodes).saturating_sub(before);
    let bytes = cluster.stop_and_measure_tables()?;
    Ok((cpu.as_secs_f64() / acked as f64, bytes as f64 / acked as f64))
}
