//! Measures the CPU cost of archiving. The same load runs alternately on a cluster without an archive and on one with.

use std::time::Duration;

use node_api::client::ApiClient;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::harness::{ClusterLauncher, HarnessError, Interrupt};
use crate::local_cluster::{LocalCluster, LocalClusterOptions};
use crate::report::{BenchReport, MeasuredSystem};
use crate::{log_progress, workers, BenchArgs};

const LOAD: BenchLoad = BenchLoad::Closed { window: 16 };
const DRAIN: Duration = Duration::from_secs(10);
const REQUEST_DEADLINE: Duration = Duration::from_secs(1800);
/// The target.
const CPU_RATIO_MAX: f64 = 1.25;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let Some(archiving) = start_cluster(args, launcher, report, interrupt)? else {
        return Ok(());
    };
    let plain = LocalCluster::up(launcher, args.plan(), interrupt)?;
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for run in 1..=args.repetitions {
        log_progress(&format!("archive: maximum load, {run}/{}", args.repetitions));
        without.push(cpu_ms_per_1k(args, &plain, run, interrupt)?);
        with.push(cpu_ms_per_1k(args, &archiving, run, interrupt)?);
    }
    report.add(
        MeasuredSystem::Holdfast,
        "archive: server CPU without an archive",
        "ms/1k msg",
        &without,
    );
    report
        .add_ratio(
            "archive: server and worker CPU, relative to no archive",
            &with,
            &without,
        )
        .at_most(CPU_RATIO_MAX);
    Ok(())
}

/// Starts a cluster with an archive. If the worker is not installed, adds a note and returns `None`.
pub fn start_cluster(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<Option<LocalCluster>, HarnessError> {
    let options = LocalClusterOptions {
        archive: true,
        // The comparison with DuckDB waits until replaced files are deleted.
        env: vec![("HOLDFAST_ARCHIVE_DELETE_AFTER", "1m".to_owned())],
        ..args.plan()
    };
    let cluster = LocalCluster::up(launcher, options, interrupt)?;
    if !cluster.file.archive {
        report.note("holdfast-worker is not installed, so a section that needs the archive was skipped");
    }
    Ok(cluster.file.archive.then_some(cluster))
}

/// A client for flushes, compactions and queries, which can take minutes.
pub fn archive_client(cluster: &LocalCluster) -> Result<ApiClient, HarnessError> {
    cluster.new_client(&cluster.file.nodes[0], REQUEST_DEADLINE)
}

pub fn flush(cluster: &LocalCluster) -> Result<(), HarnessError> {
    let flushed = cluster.runtime().block_on(archive_client(cluster)?.flush_archive());
    flushed
        .map(drop)
        .map_err(|error| HarnessError::new("failed to flush the archive", error))
}

/// Covers the entire run and a final flush, because the archive falls behind while the CPUs are saturated.
fn cpu_ms_per_1k(
    args: &BenchArgs,
    cluster: &LocalCluster,
    run: u32,
    interrupt: &Interrupt,
) -> Result<f64, HarnessError> {
    let nodes = cluster.processes()?;
    let fleet = BenchFleet::start(&FleetSpec {
        run,
        payload_bytes: args.payload,
        threads: args.threads,
        ..FleetSpec::new(cluster.mqtt(), "bench", args.devices, LOAD)
    })?;
    fleet.wait_publishing(interrupt)?;
    let before = workers::total_cpu_time(&nodes);
    interrupt.sleep(args.warm_up + args.time)?;
    let recorded = fleet.finish(DRAIN)?;
    if cluster.file.archive {
        flush(cluster)?;
    }
    let cpu = workers::total_cpu_time(&nodes).saturating_sub(before);
    let (_, acked) = recorded.unknown_and_acked()?;
    Ok(cpu.as_secs_f64() * 1e6 / acked as f64)
}
