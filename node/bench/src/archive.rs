//! Measures the CPU cost of archiving. The same load runs alternately on a cluster without an archive and on one with.

use std::time::Duration;

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use node_api::client::ApiClient;

use crate::fleet::{BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::sampling::total_cost;
use crate::BenchArgs;

const LOAD: BenchLoad = BenchLoad::Closed { window: 16 };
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
    let [without, with] = args.alternate(Some("archive: maximum load,"), [&plain, &archiving], |cluster, run| {
        let spec = FleetSpec {
            run,
            ..args.fleet(cluster.mqtt(), LOAD)
        };
        Ok(total_cost(args, cluster, &spec, interrupt)?.0)
    })?;
    report.add("archive: server CPU without an archive", "ms/1k msg", &without);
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
