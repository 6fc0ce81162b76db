//! The temporary stamps of a drill, with the operations that its script uses.

use std::path::Path;
use std::time::{Duration, Instant};

use chaos::check::{InvariantResult, InvariantStatus, InvariantViolation};
use chaos::run::FaultRecord;
use node_api::client::{ApiClient, ClientError};
use node_api::stamps::ReplicationView;
use node_bench::harness::{HarnessError, Interrupt};
use node_bench::local_cluster::{LocalCluster, LocalClusterOptions};
use node_bench::stamps::{self, NetworkState, PORTS_PER_NODE};
use tokio::sync::watch;

use super::fleet::Fleet;
use super::StampDrillOptions;
use crate::launcher::CurrentBinaryLauncher;
use crate::output;

pub const NAMES: [&str; 3] = ["eu", "us", "witness"];
pub const EU: usize = 0;
pub const US: usize = 1;
pub const TENANT: &str = "default";
pub const SHARDS: u16 = 4;
/// How long the stamps may take to reach an expected state.
const PATIENCE: Duration = Duration::from_secs(90);
const VIOLATIONS_MAX: usize = 100;

pub enum DrillFailure {
    /// The stamps did not do what was asked.
    Product(String),
    Harness(HarnessError),
}

impl From<HarnessError> for DrillFailure {
    fn from(error: HarnessError) -> Self {
        Self::Harness(error)
    }
}

pub struct Regions {
    pub fleet: Fleet,
    pub stamps: Vec<LocalCluster>,
    pub network: watch::Sender<NetworkState>,
    pub faults: Vec<FaultRecord>,
    pub rulings: Vec<InvariantResult>,
    pub notes: Vec<String>,
    pub interrupt: Interrupt,
    steady: Duration,
}

impl Regions {
    /// Starts and links the stamps, replicates the tenant from `eu` to `us`, and starts the fleet.
    pub fn start(options: &StampDrillOptions, has_witness: bool, interrupt: Interrupt) -> Result<Self, HarnessError> {
        let runtime = stamps::proxy_runtime()?;
        let (network, mut stamps) = (watch::Sender::new(NetworkState::default()), Vec::<LocalCluster>::new());
        output::warn(&format!(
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
            let stamp = stamps::start((name, plan), (&runtime, &network), &CurrentBinaryLauncher, &interrupt)?;
            stamps
                .iter()
                .try_for_each(|inviter| stamps::link(inviter, &stamp, name))?;
            stamps.push(stamp);
        }
        let mut replicate = vec!["tenant", "replicate", TENANT, "--to", NAMES[US], "--wait"];
        replicate.extend(has_witness.then_some("--witness=witness"));
        stamps[EU].command(&replicate)?;
        output::warn(&format!(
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
            faults: Vec::new(),
            rulings: Vec::new(),
            notes: Vec::new(),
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
        let from_us = self.fleet.elapsed_us();
        output::warn(&format!("{:>5.1} s  {what}", from_us as f64 / 1e6));
        let result = action(self);
        self.faults.push(FaultRecord {
            id: id.to_owned(),
            kind: id.to_owned(),
            mechanism: "stamp".to_owned(),
            from_us,
            to_us: self.fleet.elapsed_us(),
            outcome: "installed".to_owned(),
            why: what.to_owned(),
            healed_by: Some("asked".to_owned()),
            ..FaultRecord::default()
        });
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
        let end = Instant::now() + PATIENCE;
        while !condition(self) {
            if Instant::now() >= end {
                return Err(DrillFailure::Product(format!("timed out waiting until {what}")));
            }
            self.interrupt.sleep(Duration::from_millis(100))?;
        }
        Ok(())
    }

    /// Waits until the stamp serves the fleet, and lets it do so for a while.
    pub fn run_on(&self, stamp: usize) -> Result<(), DrillFailure> {
        let since_us = self.fleet.elapsed_us();
        self.wait_until(&format!("{} acknowledges messages", NAMES[stamp]), |it| {
            it.fleet.is_served_by(stamp, since_us)
        })?;
        Ok(self.interrupt.sleep(self.steady)?)
    }

    /// Records the result of checking an invariant.
    pub fn rule(&mut self, invariant: &str, sentence: &str, evidence: String, violations: Vec<String>) {
        let violation = |what| InvariantViolation {
            what,
            file: "result.json".to_owned(),
            ..InvariantViolation::default()
        };
        self.rulings.push(InvariantResult {
            invariant: invariant.to_owned(),
            sentence: sentence.to_owned(),
            holds: if violations.is_empty() {
                InvariantStatus::Yes
            } else {
                InvariantStatus::No
            },
            evidence,
            count: violations.len() as u64,
            breaches: violations.into_iter().take(VIOLATIONS_MAX).map(violation).collect(),
        });
    }

    /// Best effort: the verdict does not depend on the logs.
    pub fn save_logs(&self, out: &Path) {
        let logs = out.join("nodes");
        let _ = std::fs::create_dir_all(&logs);
        for (name, stamp) in NAMES.iter().zip(&self.stamps) {
            for node in &stamp.file.nodes {
                let _ = std::fs::copy(
                    stamp.dir().join(&node.log),
                    logs.join(format!("{name}-{}.log", node.id)),
                );
            }
        }
    }
}
