//! Runs the reference fleet against a cluster while a test injects faults, then verifies the stored data.
//!
//! Half of the devices use MQTT 5 with message ids and half use 3.1.1 without. All send telemetry (QoS 1) and twin
//! reports. Verification checks that no acknowledged write is lost, that each message is stored once, in order and
//! without seq gaps, and that receipts match the stored data.

use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Duration;

use crate::harness::{eventually, is_soak, TestCluster};
use crate::witness::{
    read_back, FleetConfig, ReadBackConfig, WitnessFindings, WitnessFleet, WitnessLedger, WitnessLoad, WitnessProgress,
    WitnessTiming, WitnessVerdict,
};

const CONNECT_DEADLINE: Duration = Duration::from_secs(60);
const PROGRESS_DEADLINE: Duration = Duration::from_secs(90);
const DRAIN: Duration = Duration::from_secs(40);
const READ_DEADLINE: Duration = Duration::from_secs(60);
/// Smaller than the number of packet ids a node retains per device, so MQTT 3.1.1 messages are deduplicated too.
pub const WINDOW: u16 = 16;

/// Fleet size and load.
#[derive(Clone, Debug)]
pub struct WorkloadPlan {
    /// Must be unique among the runs on one cluster.
    pub prefix: String,
    pub devices: usize,
    pub load: WitnessLoad,
    pub payload_bytes: usize,
    pub twin_interval: Option<Duration>,
}

impl WorkloadPlan {
    /// 48 devices in a closed loop with a window of four.
    pub fn busy(prefix: &str) -> Self {
        Self {
            prefix: prefix.to_owned(),
            devices: 48,
            load: WitnessLoad::Closed { window: 4 },
            payload_bytes: 128,
            twin_interval: Some(Duration::from_millis(500)),
        }
    }

    /// 200 messages per second, for tests that mostly wait for the cluster. `make soak` runs them with [`Self::busy`].
    pub fn paced(prefix: &str) -> Self {
        let mut plan = Self::busy(prefix);
        if !is_soak() {
            plan.load = WitnessLoad::open(200.0, plan.devices, 4);
            plan.twin_interval = Some(Duration::from_secs(2));
        }
        plan
    }
}

pub struct Workload {
    fleet: WitnessFleet,
}

impl Workload {
    /// Connects the fleet and starts publishing.
    pub fn start(cluster: &TestCluster, plan: WorkloadPlan) -> Self {
        let devices = plan.devices;
        let fleet = WitnessFleet::start(FleetConfig {
            endpoints: cluster.mqtt(),
            devices,
            device_prefix: plan.prefix,
            load: plan.load,
            timing: WitnessTiming {
                twin_interval: plan.twin_interval,
                ..Default::default()
            },
            payload_bytes: plan.payload_bytes,
            message_ids: true,
            shards: cluster.file.shards,
            ..Default::default()
        })
        .expect("failed to start the fleet");
        assert!(
            fleet.wait_connected(devices, CONNECT_DEADLINE),
            "only {} of {devices} devices connected",
            WitnessProgress::read(&fleet.progress.connected)
        );
        fleet.publish();
        Self { fleet }
    }

    pub fn acknowledged(&self) -> u64 {
        WitnessProgress::read(&self.fleet.progress.acknowledged)
    }

    /// Waits for `more` additional acknowledgements.
    #[track_caller]
    pub fn wait_for_acks(&self, more: u64) {
        self.wait_for_acks_within(more, PROGRESS_DEADLINE);
    }

    /// Like [`Self::wait_for_acks`], with an explicit deadline.
    #[track_caller]
    pub fn wait_for_acks_within(&self, more: u64, deadline: Duration) {
        let goal = self.acknowledged() + more;
        eventually("the fleet makes progress", deadline, || {
            let now = self.acknowledged();
            (now >= goal)
                .then_some(())
                .ok_or_else(|| format!("{now} of {goal} acknowledged"))
        });
    }

    /// Waits until each shard that has devices acknowledged something after this call.
    #[track_caller]
    pub fn wait_for_acks_on_all_shards(&self) {
        let called = self.fleet.progress.started.elapsed();
        eventually("every shard acknowledges", PROGRESS_DEADLINE, || {
            let now = self.fleet.progress.started.elapsed();
            self.fleet.progress.reset_gaps();
            // After the reset, only the current gap remains.
            let silent: Vec<usize> = self
                .fleet
                .progress
                .shard_gaps()
                .into_iter()
                .enumerate()
                .filter(|(_, gap)| gap.is_some_and(|gap| gap > now.saturating_sub(called)))
                .map(|(shard, _)| shard)
                .collect();
            silent
                .is_empty()
                .then_some(())
                .ok_or_else(|| format!("no acknowledgements from shards {silent:?}"))
        });
    }

    /// Shards that have devices of this fleet which were acknowledged at least once.
    pub fn shards(&self) -> Vec<usize> {
        let gaps = self.fleet.progress.shard_gaps().into_iter().enumerate();
        gaps.filter(|(_, gap)| gap.is_some()).map(|(shard, _)| shard).collect()
    }

    /// Number of permanent connection rejections.
    pub fn permanent_rejections(&self) -> u64 {
        WitnessProgress::read(&self.fleet.progress.permanent_rejections)
    }

    /// Drains outstanding messages, stops the fleet and returns its ledger.
    pub fn finish(self) -> Arc<WitnessLedger> {
        Arc::new(
            self.fleet
                .finish(DRAIN)
                .expect("failed to collect the fleet's ledger")
                .ledger,
        )
    }

    /// Stops the fleet immediately; outstanding messages have an unknown outcome.
    pub fn abandon(self) -> Arc<WitnessLedger> {
        Arc::new(
            self.fleet
                .finish(Duration::ZERO)
                .expect("failed to collect the fleet's ledger")
                .ledger,
        )
    }

    /// Stops the fleet and verifies all invariants.
    #[track_caller]
    pub fn finish_and_verify(self, cluster: &TestCluster) -> WitnessFindings {
        verify(cluster, self.finish())
    }
}

/// Reads all data back and panics unless every invariant holds.
#[track_caller]
pub fn verify(cluster: &TestCluster, ledger: Arc<WitnessLedger>) -> WitnessFindings {
    let findings = findings(cluster, ledger);
    let verdict = WitnessVerdict::of(&findings);
    assert!(matches!(verdict, WitnessVerdict::Pass), "{verdict:#?}\n{findings:#?}");
    println!(
        "verified: {} messages and {} reports acknowledged, {} stored, {} with unknown outcome stored",
        findings.acknowledged, findings.twin_acknowledged, findings.stored, findings.unknown_stored
    );
    findings
}

/// Reads all data back and returns the findings without asserting on them.
pub fn findings(cluster: &TestCluster, ledger: Arc<WitnessLedger>) -> WitnessFindings {
    let from = ReadBackConfig {
        nodes: cluster.http(),
        token: cluster.file.token.clone(),
        request_deadline: READ_DEADLINE,
    };
    let read = read_back(from, ledger, Arc::new(AtomicU64::new(0)));
    cluster
        .runtime()
        .block_on(read)
        .expect("failed to read back stored data")
}
