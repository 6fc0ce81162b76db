//! Measures what each node of a large cluster needs. All nodes share this machine, so throughput is not measured.

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use node_api::query::QueryBody;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::sampling::DRAIN;
use crate::{idle, log_progress, BenchArgs};

const SHARDS: u16 = 128;
const QUERIES: u32 = 50;
const LOAD: BenchLoad = BenchLoad::Open {
    per_second: 200.0,
    window: 1,
};
/// One connection per traffic class and direction.
const SOCKETS_PER_PEER: f64 = 8.0;
/// Listeners, signal pipes and the benchmark's own clients.
const OTHER_SOCKETS_MAX: f64 = 64.0;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    log_progress(&format!("nodes: {} nodes, {SHARDS} shards", args.cluster_nodes));
    let plan = LocalClusterOptions {
        nodes: args.cluster_nodes,
        shards: Some(SHARDS),
        ..args.plan()
    };
    let cluster = LocalCluster::up(launcher, plan, interrupt)?;
    interrupt.sleep(idle::SETTLING)?;
    let (percent, idle_mib) = idle::usage(&cluster, args.time, interrupt)?;

    let fleet = BenchFleet::start(&FleetSpec::new(cluster.mqtt(), "bench", args.devices, LOAD))?;
    fleet.wait_connected(interrupt)?;
    let requests = requests_per_query(&cluster, args.devices)?;
    let (_, loaded_mib) = idle::usage(&cluster, args.time, interrupt)?;
    fleet.finish(DRAIN)?;
    interrupt.sleep(args.warm_up)?;
    let sockets = cluster.processes()?.into_iter().map(|node| sockets(node.pid));
    let sockets = sockets.collect::<Result<Vec<f64>, _>>()?;

    let peers = f64::from(args.cluster_nodes - 1);
    let name = |metric| format!("{} nodes: {metric}", args.cluster_nodes);
    report.add(name("CPU of an idle node"), "% of a core", &percent);
    report.add(name("resident memory of an idle node"), "MiB", &idle_mib);
    report.add(name("resident memory of a node with devices"), "MiB", &loaded_mib);
    report
        .add(name("sockets of a node, without devices"), "sockets", &sockets)
        .at_most(peers * SOCKETS_PER_PEER + OTHER_SOCKETS_MAX);
    report
        .add(name("requests to other nodes per query"), "requests", &[requests])
        .at_most(peers);
    Ok(())
}

fn requests_per_query(cluster: &LocalCluster, devices: u32) -> Result<f64, HarnessError> {
    let sent = || cluster.counter("holdfast_fleet_query_requests_total");
    let before = sent().unwrap_or(0.0);
    let query = QueryBody {
        count: Some(true),
        ..QueryBody::default()
    };
    for client in cluster.clients().iter().cycle().take(QUERIES as usize) {
        let response = cluster.runtime().block_on(client.count_devices(&query));
        let response = response.map_err(|error| HarnessError::new("failed to count the devices", error))?;
        if response.body.count != u64::from(devices) {
            let count = response.body.count;
            return Err(HarnessError::Failed(format!(
                "a query counted {count} of {devices} devices"
            )));
        }
    }
    let after = sent().ok_or_else(|| HarnessError::Failed("no node reports its fleet query requests".into()))?;
    Ok((after - before) / f64::from(QUERIES))
}

fn sockets(pid: u32) -> Result<f64, HarnessError> {
    let directory = format!("/proc/{pid}/fd");
    let descriptors = std::fs::read_dir(&directory).map_err(|error| HarnessError::new(&directory, error))?;
    let targets = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    Ok(targets
        .filter(|target| target.to_string_lossy().starts_with("socket:"))
        .count() as f64)
}
