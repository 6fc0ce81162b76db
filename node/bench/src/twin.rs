//! Measures twin reports over MQTT, and thereby the cost of a replicated write. Each device patches its reported
//! properties and waits for the new version before the next patch.

use std::time::Duration;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::harness::{HarnessError, Interrupt};
use crate::local_cluster::LocalCluster;
use crate::report::{BenchReport, MeasuredSystem};
use crate::{log_progress, BenchArgs};

const DRAIN: Duration = Duration::from_secs(10);
/// Target, summed over all nodes.
const CPU_MS_PER_1K_MAX: f64 = 60.0;

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let (mut rates, mut costs) = (Vec::new(), Vec::new());
    for run in 1..=args.repetitions {
        let (rate, cost) = measure_once(args, cluster, run, interrupt)?;
        log_progress(&format!(
            "twin reports, {} devices, {run}/{}: {rate:.0} patches/s, {cost:.1} ms/1k",
            args.devices, args.repetitions
        ));
        rates.push(rate);
        costs.push(cost);
    }
    let name = format!("twin reports, {} devices", args.devices);
    report.add(
        MeasuredSystem::Holdfast,
        format!("{name}: throughput"),
        "patches/s",
        &rates,
    );
    report
        .add(
            MeasuredSystem::Holdfast,
            format!("{name}: server CPU"),
            "ms/1k patches",
            &costs,
        )
        .at_most(CPU_MS_PER_1K_MAX);
    Ok(())
}

/// Returns patches per second, and CPU milliseconds of all nodes per 1,000 patches.
fn measure_once(
    args: &BenchArgs,
    cluster: &LocalCluster,
    run: u32,
    interrupt: &Interrupt,
) -> Result<(f64, f64), HarnessError> {
    let fleet = BenchFleet::start(&FleetSpec {
        run,
        threads: args.threads,
        reports: true,
        ..FleetSpec::new(cluster.mqtt(), "twin", args.devices, BenchLoad::Idle)
    })?;
    fleet.wait_publishing(interrupt)?;
    interrupt.sleep(args.warm_up)?;
    let processes = cluster.processes()?;
    let cpu = || -> Duration {
        processes
            .iter()
            .filter_map(chaos::process::ProcessHandle::cpu_time)
            .sum()
    };
    let (from_us, cpu_before) = (fleet.now_us(), cpu());
    interrupt.sleep(args.time)?;
    let (to_us, used) = (fleet.now_us(), cpu().saturating_sub(cpu_before));
    let count = fleet.finish(DRAIN)?.reports(from_us, to_us)? as f64;
    if count < 1.0 {
        return Err(HarnessError::Failed("no twin report was acknowledged".into()));
    }
    let seconds = (to_us - from_us) as f64 / 1e6;
    Ok((count / seconds, used.as_secs_f64() * 1_000_000.0 / count))
}
