//! The temporary stamps of a drill, with the operations that its script uses.

use std::time::Duration;

use node_api::client::{ApiClient, ClientError};
use node_api::stamps::ReplicationView;
use node_command::progress;
use tokio::sync::watch;

use super::fleet::Fleet;
use crate::harness::{HarnessError, Interrupt};
use crate::local_cluster::{LocalCluster, LocalClusterOptions};
use crate::ports::PORTS_PER_NODE;
use crate::scripted::{self, DrillFailure, DrillLog, ScriptOptions, SHARDS};
use crate::stamps::{self, NetworkState};

pub const NAMES: [&str; 3] = ["eu", "us", "witness"];
pub const EU: usize = 0;
pub const US: usize = 1;
pub const TENANT: &str = "default";

pub struct Regions {
    pub fleet: Fleet,
    pub stamps: Vec<LocalCluster>,
    pub network: watch::Sender<NetworkState>,
    pub log: DrillLog,
    pub interrupt: Interrupt,
    steady: Duration,
}

impl Regions {
    /// Starts and links the stamps, replicates the tenant from `eu` to `us`, and starts the fleet.
    pub fn start(options: &ScriptOptions, has_witness: bool, interrupt: Interrupt) -> Result<Self, HarnessError> {
        let runtime = stamps::proxy_runtime()?;
        let (network, mut stamps) = (watch::Sender::new(NetworkState::default()), Vec::<LocalCluster>::new());
        progress::warn(&format!(
            "starting the stamps eu and us with {} nodes each, 150 ms apart",
            options.nodes
        ));
        for (index, name) in (0..).zip(NAMES).take(2 + usize::from(has_witness)) {
            let nodes = if index < 2 { options.nodes } else { 1 };
            let given = options
                .base_port
                .map(|base| base.saturating_add(index * options.nodes * PORTS_PER_NODE));
            let plan = LocalClusterOptions {
                nodes,
                shards: Some(SHARDS),
                base_port: given,
                env: vec![("HOLDFAST_REPLICATION_FAILOVER_AFTER", "10s".to_owned())],
                ..LocalClusterOptions::default()
            };
            let stamp = stamps::start((name, plan), (&runtime, &network), options.launcher, &interrupt)?;
            stamps
                .iter()
                .try_for_each(|inviter| stamps::link(inviter, &stamp, name))?;
            stamps.push(stamp);
        }
        let mut replicate = vec!["tenant", "replicate", TENANT, "--to", NAMES[US], "--wait"];
        replicate.extend(has_witness.then_some("--witness=witness"));
        stamps[EU].command(&replicate)?;
        progress::warn(&format!(
            "the tenant is active on eu and replicated to us; connecting {} devices",
            options.devices
        ));
        let nodes = [EU, US]
            .into_iter()
            .flat_map(|stamp| stamps[stamp].mqtt().into_iter().map(move |address| (stamp, address)));
        Ok(Self {
            fleet: Fleet::start(runtime, nodes.collect(), options.devices, options.seed),
            stamps,
            network,
            log: DrillLog::new(2 * u64::from(options.nodes)),
            interrupt,
            steady: options.steady,
        })
    }

    /// Runs one action of the script, and records it as a fault.
    pub fn step(
        &mut self,
        id: &str,
        what: &str,
        action: impl FnOnce(&mut Self) -> Result<(), DrillFailure>,
    ) -> Result<(), DrillFailure> {
        self.log.begin_step(("stamp", id), what, self.fleet.elapsed_us());
        let result = action(self);
        self.log.end_step(self.fleet.elapsed_us());
        result
    }

    /// Runs `holdfast tenant COMMAND default OPTIONS` on a stamp.
    pub fn operate(&self, stamp: usize, command: &str, options: &[&str]) -> Result<(), DrillFailure> {
        let result = self.stamps[stamp].command(&[&["tenant", command, TENANT], options].concat());
        self.interrupt.check()?;
        result.map_err(|error| DrillFailure::Product(error.to_string()))
    }

    pub fn request<T>(
        &self,
        stamp: usize,
        send: impl AsyncFnOnce(&ApiClient) -> Result<T, ClientError>,
    ) -> Result<T, DrillFailure> {
        let cluster = &self.stamps[stamp];
        let urls = cluster
            .http()
            .into_iter()
            .map(|address| format!("http://{address}"))
            .collect();
        let response = cluster
            .runtime()
            .block_on(async { send(&ApiClient::new(urls, &cluster.file.token)?).await });
        self.interrupt.check()?;
        response.map_err(|error| DrillFailure::Product(format!("stamp {}: {error}", NAMES[stamp])))
    }

    pub fn status(&self, stamp: usize) -> Result<ReplicationView, DrillFailure> {
        Ok(self
            .request(stamp, async |client| client.replication(TENANT).await)?
            .body)
    }

    pub fn wait_until(&self, what: &str, condition: impl Fn(&Self) -> bool) -> Result<(), DrillFailure> {
        scripted::wait_until(&self.interrupt, what, || condition(self))
    }

    /// Waits until the stamp serves the fleet, and lets it do so for a while.
    pub fn run_on(&self, stamp: usize) -> Result<(), DrillFailure> {
        let since_us = self.fleet.elapsed_us();
        self.wait_until(&format!("{} acknowledges messages", NAMES[stamp]), |it| {
            it.fleet.is_served_by(stamp, since_us)
        })?;
        Ok(self.interrupt.sleep(self.steady)?)
    }
}
