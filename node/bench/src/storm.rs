//! Measures how a reconnect storm affects the devices that stay connected. They publish at a constant rate, while a
//! second fleet repeatedly drops all of its connections and opens them again at once.

use std::time::Duration;

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::sampling::DRAIN;
use crate::{bulk, log_progress, BenchArgs};

const MESSAGES_PER_DEVICE_SEC: f64 = 1.0;
const STORM_CONNECTS_PER_SEC: u32 = 100_000;
/// Time for the nodes to close the sessions of the previous storm, which would raise the baseline.
const SETTLING: Duration = Duration::from_secs(10);
const P99_RATIO_MAX: f64 = 2.0;

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    log_progress(&format!("storm: {} devices", args.storm_devices));
    bulk::register(cluster, "storm", args.storm_devices, interrupt)?;
    let connect_all = |run| {
        let fleet = start_in_background(&FleetSpec {
            run,
            connect_rate: STORM_CONNECTS_PER_SEC,
            ..FleetSpec::new(cluster.mqtt(), "storm", args.storm_devices, BenchLoad::Idle)
        })?;
        fleet.wait_connected(interrupt).map(|()| fleet)
    };
    let mut storming = connect_all(1)?;
    let load = BenchLoad::Open {
        per_second: f64::from(args.devices) * MESSAGES_PER_DEVICE_SEC,
        window: 4,
    };
    let connected = BenchFleet::start(&FleetSpec {
        payload_bytes: args.payload,
        ..FleetSpec::new(cluster.mqtt(), "bench", args.devices, load)
    })?;
    connected.wait_publishing(interrupt)?;
    let mut marks = Vec::new();
    for repetition in 0..args.repetitions {
        interrupt.sleep(args.warm_up.max(SETTLING))?;
        let calm_us = connected.now_us();
        interrupt.sleep(args.time)?;
        let storm_us = connected.now_us();
        storming.finish(Duration::ZERO)?;
        storming = connect_all(repetition + 2)?;
        marks.push((calm_us, storm_us, connected.now_us()));
    }
    let recorded = connected.finish(DRAIN)?;
    storming.finish(Duration::ZERO)?;

    let (mut before, mut during, mut seconds) = (Vec::new(), Vec::new(), Vec::new());
    for (calm_us, storm_us, end_us) in marks {
        before.push(recorded.interval(calm_us, storm_us)?.p50_p99_ms().1);
        during.push(recorded.interval(storm_us, end_us)?.p50_p99_ms().1);
        seconds.push((end_us - storm_us) as f64 / 1e6);
    }
    report.add("storm: time until all devices are connected", "s", &seconds);
    report.add("storm: p99 of connected devices before it", "ms", &before);
    report.add("storm: p99 of connected devices during it", "ms", &during);
    report
        .add_ratio("storm: p99 during it, relative to before", &during, &before)
        .at_most(P99_RATIO_MAX);
    Ok(())
}

/// Starts a fleet whose threads have the lowest priority. Real devices take no CPU time from the nodes.
fn start_in_background(spec: &FleetSpec) -> Result<BenchFleet, HarnessError> {
    let start = || {
        rustix::process::nice(19).map_err(|error| HarnessError::new("failed to lower the priority", error))?;
        BenchFleet::start(spec)
    };
    std::thread::scope(|scope| scope.spawn(start).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
