//! Measures the effect of many registered devices: the cost of the same load with few and with many, the registration
//! rate, and the restart time after a kill.

use std::time::{Duration, Instant};

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::harness::{ClusterLauncher, HarnessError, Interrupt};
use crate::local_cluster::LocalCluster;
use crate::report::{BenchReport, MeasuredSystem};
use crate::{bulk, log_progress, BenchArgs};

/// Registered devices in the baseline cluster.
const FEW: u32 = 1_000;
const DRAIN: Duration = Duration::from_secs(10);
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
        MeasuredSystem::Holdfast,
        format!("{rate:.0} msg/s with {FEW} registered and connected: server CPU"),
        "ms/1k msg",
        &few,
    );
    let mut cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
    log_progress(&format!("scale: registering {} devices", args.scale_devices));
    let started = Instant::now();
    bulk::register(&cluster, "reg", args.scale_devices, interrupt)?;
    let registered = f64::from(args.scale_devices) / started.elapsed().as_secs_f64();
    report.add(
        MeasuredSystem::Holdfast,
        "scale: registration over HTTP",
        "devices/s",
        &[registered],
    );
    let resident = cluster.resident_bytes()? as f64;
    report.add(
        MeasuredSystem::Holdfast,
        "scale: resident memory of all nodes",
        "bytes",
        &[resident],
    );
    let many = samples(args, &cluster, args.scale_connected, interrupt)?;
    report.add(
        MeasuredSystem::Holdfast,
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
    for process in cluster.processes()? {
        process.kill().map_err(|e| HarnessError::new("killing the nodes", e))?;
    }
    let started = Instant::now();
    cluster.start_all()?;
    let name = format!(
        "scale: restart with {} registered, every shard has a leader",
        args.scale_devices
    );
    report
        .add(MeasuredSystem::Holdfast, name, "s", &[started.elapsed().as_secs_f64()])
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
    fleet.wait_publishing(interrupt)?;
    interrupt.sleep(args.warm_up)?;
    let processes = cluster.processes()?;
    let cpu = || -> Duration {
        processes
            .iter()
            .filter_map(chaos::process::ProcessHandle::cpu_time)
            .sum()
    };
    let mut marks = Vec::new();
    for _ in 0..args.repetitions {
        let (from_us, used) = (fleet.now_us(), cpu());
        interrupt.sleep(args.time)?;
        marks.push((from_us, fleet.now_us(), cpu().saturating_sub(used)));
    }
    let recorded = fleet.finish(DRAIN)?;
    let mut costs = Vec::new();
    for (run, (from_us, to_us, used)) in marks.into_iter().enumerate() {
        let count = recorded.interval(from_us, to_us)?.acked as f64;
        let cost = used.as_secs_f64() * 1_000_000.0 / count.max(1.0);
        log_progress(&format!(
            "scale: {connected} connected, {}/{}: {:.0} msg/s, {cost:.1} ms/1k",
            run + 1,
            args.repetitions,
            count * 1e6 / (to_us - from_us).max(1) as f64
        ));
        costs.push(cost);
    }
    Ok(costs)
}
