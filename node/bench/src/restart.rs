//! Measures how long a cluster with registered devices and stored telemetry takes to serve again after all nodes are
//! killed simultaneously.

use std::time::{Duration, Instant};

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_formats::numbers::grouped;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::{bulk, log_progress, BenchArgs};

/// Payload size in bytes. Large messages fill the disk with little CPU.
const FILL_PAYLOAD: u32 = 16 * 1024;
const FILL_DEVICES: u32 = 200;
/// Minimum fill rate, which determines the timeout.
const FILL_BYTES_PER_SEC_MIN: u64 = 1_000_000;
const FILL_SECS_MIN: u64 = 60;
const WRITE_DEADLINE: Duration = Duration::from_secs(120);
const DRAIN: Duration = Duration::from_secs(20);

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    log_progress(&format!(
        "restart: registering {} devices, storing {} bytes",
        args.restart_devices, args.restart_bytes
    ));
    let mut cluster = LocalCluster::up(launcher, args.plan(), interrupt)?;
    bulk::register(&cluster, "reg", args.restart_devices, interrupt)?;
    let stored = fill(&cluster, args.restart_bytes, interrupt)?;
    log_progress(&format!("restart: kill -9 of all nodes with {stored} messages stored"));
    let started = kill_and_start(&mut cluster)?;
    let led = started.elapsed().as_secs_f64();
    let wrote = first_writes(&cluster, started, interrupt)?;
    let label = format!(
        "restart with {} devices and {} MB of telemetry",
        grouped(args.restart_devices.into()),
        grouped(stored * u64::from(FILL_PAYLOAD) / 1_000_000)
    );
    report.add(format!("{label}: every shard has a leader"), "s", &[led]);
    report.add(format!("{label}: a write acknowledged in every shard"), "s", &[wrote]);
    Ok(())
}

/// Kills and starts all nodes, and waits until every shard has a leader. Returns when the nodes were started.
pub fn kill_and_start(cluster: &mut LocalCluster) -> Result<Instant, HarnessError> {
    for process in cluster.processes()? {
        process.kill().map_err(|e| HarnessError::new("killing the nodes", e))?;
    }
    let started = Instant::now();
    cluster.start_all()?;
    Ok(started)
}

/// Stores at least `bytes` of telemetry and returns the number of acknowledged messages.
fn fill(cluster: &LocalCluster, bytes: u64, interrupt: &Interrupt) -> Result<u64, HarnessError> {
    let total = bytes.div_ceil(u64::from(FILL_PAYLOAD));
    let fleet = BenchFleet::start(&spec(cluster, FILL_DEVICES, "fill", FILL_PAYLOAD))?;
    fleet.wait_publishing(interrupt)?;
    let end = Instant::now() + Duration::from_secs(FILL_SECS_MIN + bytes / FILL_BYTES_PER_SEC_MIN);
    let mut last_report = Instant::now();
    loop {
        let counts = fleet.counts();
        let done = counts.acked + counts.refused;
        if done >= total {
            break;
        }
        if Instant::now() > end {
            return Err(HarnessError::Failed(format!(
                "only {done} of {total} messages were stored in time"
            )));
        }
        if last_report.elapsed() > Duration::from_secs(10) {
            last_report = Instant::now();
            log_progress(&format!("restart: {done} of {total} messages stored"));
        }
        interrupt.sleep(Duration::from_millis(20))?;
    }
    let (_, stored) = fleet.finish(DRAIN)?.unknown_and_acked()?;
    Ok(stored)
}

/// Seconds from `started` until every shard has acknowledged a write.
fn first_writes(cluster: &LocalCluster, started: Instant, interrupt: &Interrupt) -> Result<f64, HarnessError> {
    let shards = cluster.file.shards;
    // Enough devices to cover every shard. They publish independently.
    let devices = u32::from(shards) * 16;
    let spec = FleetSpec {
        // All devices connect concurrently and publish immediately.
        connect_rate: 100_000,
        publish_at: Some(Instant::now()),
        ..spec(cluster, devices, "probe", 256)
    };
    let fleet_offset = started.elapsed();
    let fleet = BenchFleet::start(&spec)?;
    loop {
        if let Some(last_us) = fleet.every_shard_acknowledged_us(shards)? {
            fleet.finish(DRAIN)?;
            return Ok((fleet_offset + Duration::from_micros(last_us)).as_secs_f64());
        }
        if started.elapsed() > WRITE_DEADLINE {
            return Err(HarnessError::Failed(
                "writes are not acknowledged after the restart".into(),
            ));
        }
        interrupt.sleep(Duration::from_millis(100))?;
    }
}

fn spec(cluster: &LocalCluster, devices: u32, prefix: &str, payload_bytes: u32) -> FleetSpec {
    FleetSpec {
        payload_bytes,
        ..FleetSpec::new(cluster.mqtt(), prefix, devices, BenchLoad::Closed { window: 8 })
    }
}
