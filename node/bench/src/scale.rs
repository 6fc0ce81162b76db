//! Measures the effect of many registered devices: the cost of the same load with few and with many, the registration
//! rate, and the restart time after a kill.

use std::time::Instant;

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::sampling::{CpuWindow, DRAIN};
use crate::{bulk, log_progress, restart, BenchArgs};

/// Registered devices in the baseline cluster.
const FEW: u32 = 1_000;
/// In-flight publishes per device.
const WINDOW: u16 = 32;
/// The targets, with a million devices registered and 20,000 connected.
const COST_RATIO_MAX: f64 = 1.2;
const RESTART_SECS_MAX: f64 = 10.0;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let few = {
        let cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
        samples(args, &cluster, FEW, interrupt)?
    };
    let rate = f64::from(args.scale_rate);
    report.add(
        format!("{rate:.0} msg/s with {FEW} registered and connected: server CPU"),
        "ms/1k msg",
        &few,
    );
    let mut cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
    log_progress(&format!("scale: registering {} devices", args.scale_devices));
    let started = Instant::now();
    bulk::register(&cluster, "reg", args.scale_devices, interrupt)?;
    let registered = f64::from(args.scale_devices) / started.elapsed().as_secs_f64();
    report.add("scale: registration over HTTP", "devices/s", &[registered]);
    let resident = cluster.resident_bytes()? as f64;
    report.add("scale: resident memory of all nodes", "bytes", &[resident]);
    let many = samples(args, &cluster, args.scale_connected, interrupt)?;
    report.add(
        format!(
            "{rate:.0} msg/s with {} registered, {} connected: server CPU",
            args.scale_devices, args.scale_connected
        ),
        "ms/1k msg",
        &many,
    );
    report
        .add_ratio("scale: cost per message, many / few devices", &many, &few)
        .at_most(COST_RATIO_MAX);
    log_progress("scale: kill -9 of all nodes");
    let started = restart::kill_and_start(&mut cluster)?;
    let name = format!(
        "scale: restart with {} registered, every shard has a leader",
        args.scale_devices
    );
    report
        .add(name, "s", &[started.elapsed().as_secs_f64()])
        .at_most(RESTART_SECS_MAX);
    Ok(())
}

/// CPU milliseconds of all nodes per 1,000 messages, while `connected` devices publish at a fixed total rate.
fn samples(
    args: &BenchArgs,
    cluster: &LocalCluster,
    connected: u32,
    interrupt: &Interrupt,
) -> Result<Vec<f64>, HarnessError> {
    let load = BenchLoad::Open {
        per_second: f64::from(args.scale_rate),
        window: WINDOW,
    };
    let fleet = BenchFleet::start(&FleetSpec {
        payload_bytes: args.payload,
        threads: args.threads,
        ..FleetSpec::new(cluster.mqtt(), "reg", connected, load)
    })?;
    fleet.warm_up(args.warm_up, interrupt)?;
    let processes = cluster.processes()?;
    let measure = |_| CpuWindow::measure(&fleet, &processes, || interrupt.sleep(args.time));
    let windows = (0..args.repetitions).map(measure).collect::<Result<Vec<_>, _>>()?;
    let recorded = fleet.finish(DRAIN)?;
    let mut costs = Vec::new();
    for (run, window) in windows.iter().enumerate() {
        let count = window.acked(&recorded)?;
        let cost = window.cpu_ms_per_1k(count);
        log_progress(&format!(
            "scale: {connected} connected, {}/{}: {:.0} msg/s, {cost:.1} ms/1k",
            run + 1,
            args.repetitions,
            window.per_second(count)
        ));
        costs.push(cost);
    }
    Ok(costs)
}
