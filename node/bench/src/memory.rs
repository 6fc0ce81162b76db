//! Measures anonymous memory per idle connection and per registered device, both active and passivated.
//!
//! The result is the growth of all nodes' anonymous memory divided by the count, so it includes what the stores cache
//! for these devices on every replica. Two clusters that differ only in the passivation timeout give the cost of an
//! active device.

use std::time::{Duration, Instant};

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;

use crate::bulk::register;
use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::idle::SETTLING;
use crate::report::BenchReport;
use crate::{log_progress, BenchArgs};

const ACTIVE_GAUGE: &str = "holdfast_devices_active";
const PASSIVATE_DEADLINE: Duration = Duration::from_secs(60);
/// Connections and devices that warm up pools and buffers before the first reading.
const WARM_UP_DEVICES: u32 = 100;
/// Target for an idle connection, including session, actor and buffers.
const CONNECTION_BYTES_MAX: f64 = 8_000.0;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    log_progress(&format!("memory: {} idle connections", args.idle_connections));
    let cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
    let connection = per_connection(args, &cluster, interrupt)?;
    report
        .add("memory per idle connection", "bytes", &[connection])
        .at_most(CONNECTION_BYTES_MAX);
    drop(cluster);
    let active = per_device(args, launcher, "1h", interrupt)?;
    report.add("memory per registered device, active", "bytes", &[active.bytes]);
    let passive = per_device(args, launcher, "1s", interrupt)?;
    report.add("memory per registered device, passive", "bytes", &[passive.bytes]);
    report.add("devices in memory after passivation", "devices", &[passive.active]);
    report.add(
        "additional memory per active device",
        "bytes",
        &[active.bytes - passive.bytes],
    );
    report.add("registration over HTTP", "devices/s", &[active.rate, passive.rate]);
    Ok(())
}

fn per_connection(args: &BenchArgs, cluster: &LocalCluster, interrupt: &Interrupt) -> Result<f64, HarnessError> {
    let hold = |devices: u32, prefix: &str| {
        let fleet = BenchFleet::start(&FleetSpec::new(cluster.mqtt(), prefix, devices, BenchLoad::Idle))?;
        fleet.wait_connected(interrupt).map(|()| fleet)
    };
    let _warm = hold(WARM_UP_DEVICES, "warm")?;
    interrupt.sleep(SETTLING)?;
    let before = cluster.anonymous_bytes()?;
    let devices = args.idle_connections;
    let _idle = hold(devices, "idle")?;
    interrupt.sleep(Duration::from_secs(2))?;
    let after = cluster.anonymous_bytes()?;
    Ok(after.saturating_sub(before) as f64 / f64::from(devices))
}

struct PerDeviceMemory {
    bytes: f64,
    /// Number of active devices at the reading; NaN if no node reports it.
    active: f64,
    rate: f64,
}

fn per_device(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    passivate_after: &str,
    interrupt: &Interrupt,
) -> Result<PerDeviceMemory, HarnessError> {
    log_progress(&format!(
        "memory: {} devices, passivated after {passivate_after}",
        args.registered_devices
    ));
    let mut plan = args.plan();
    plan.env
        .push(("HOLDFAST_LIMITS_PASSIVATE_AFTER", passivate_after.to_owned()));
    let cluster = LocalCluster::up(launcher, plan, interrupt)?;
    register(&cluster, "warm", WARM_UP_DEVICES, interrupt)?;
    let before = cluster.anonymous_bytes()?;
    let started = Instant::now();
    register(&cluster, "reg", args.registered_devices, interrupt)?;
    let rate = f64::from(args.registered_devices) / started.elapsed().as_secs_f64();
    let active = match passivate_after {
        "1s" => wait_passive(&cluster, interrupt)?,
        _ => cluster.counter(ACTIVE_GAUGE),
    };
    let after = cluster.anonymous_bytes()?;
    Ok(PerDeviceMemory {
        bytes: after.saturating_sub(before) as f64 / f64::from(args.registered_devices),
        active: active.unwrap_or(f64::NAN),
        rate,
    })
}

/// Waits until no device is active or the deadline passes, and returns the number still active.
fn wait_passive(cluster: &LocalCluster, interrupt: &Interrupt) -> Result<Option<f64>, HarnessError> {
    let end = Instant::now() + PASSIVATE_DEADLINE;
    loop {
        let active = cluster.counter(ACTIVE_GAUGE);
        if active == Some(0.0) || Instant::now() >= end {
            return Ok(active);
        }
        interrupt.sleep(Duration::from_millis(500))?;
    }
}
