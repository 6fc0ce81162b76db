//! Measures twin reports over MQTT, and thereby the cost of a replicated write. Each device patches its reported
//! properties and waits for the new version before the next patch.

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::sampling::{CpuWindow, DRAIN};
use crate::{log_progress, BenchArgs};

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
    report.add(format!("{name}: throughput"), "patches/s", &rates);
    report
        .add(format!("{name}: server CPU"), "ms/1k patches", &costs)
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
    fleet.warm_up(args.warm_up, interrupt)?;
    let window = CpuWindow::measure(&fleet, &cluster.processes()?, || interrupt.sleep(args.time))?;
    let count = fleet.finish(DRAIN)?.reports(window.from_us, window.to_us)?;
    if count == 0 {
        return Err(HarnessError::Failed("no twin report was acknowledged".into()));
    }
    Ok((window.per_second(count), window.cpu_ms_per_1k(count)))
}
