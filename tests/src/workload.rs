//! A fleet that loads a cluster while a test breaks it, and the judgement afterwards.
//!
//! Half of the devices speak MQTT 5 and give their messages ids, half speak 3.1.1 and have none;
//! both send telemetry (QoS 1) and twin reports. What is judged: nothing acknowledged is lost,
//! each message is stored once, in order, without a gap in seq, and receipts tell the truth.

use std::sync::atomic::AtomicU64;
use std::sync::Arc;
use std::time::Duration;

use crate::harness::{eventually, TestCluster};
use crate::witness::{
    read_back, FleetConfig, ReadBackConfig, WitnessFindings, WitnessFleet, WitnessLedger, WitnessLoad, WitnessProgress,
    WitnessTiming, WitnessVerdict,
};

const CONNECT_DEADLINE: Duration = Duration::from_secs(60);
const PROGRESS_DEADLINE: Duration = Duration::from_secs(90);
const DRAIN: Duration = Duration::from_secs(40);
const READ_DEADLINE: Duration = Duration::from_secs(60);
/// Below the packet ids a node remembers per device, so that 3.1.1 is stored once as well.
pub const WINDOW: u16 = 16;

/// Who sends how much.
#[derive(Clone, Debug)]
pub struct WorkloadPlan {
    /// Each run on one cluster needs a prefix of its own.
    pub prefix: String,
    pub devices: usize,
    pub load: WitnessLoad,
    pub payload_bytes: usize,
    pub twin_interval: Option<Duration>,
}

impl WorkloadPlan {
    /// 48 devices (three per shard of a local cluster), as fast as answers come, four at a time.
    pub fn busy(prefix: &str) -> Self {
        Self {
            prefix: prefix.to_owned(),
            devices: 48,
            load: WitnessLoad::Closed { window: 4 },
            payload_bytes: 128,
            twin_interval: Some(Duration::from_millis(500)),
        }
    }
}

pub struct Workload {
    fleet: WitnessFleet,
}

impl Workload {
    /// Connects the fleet and lets it publish.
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
        .expect("the fleet starts");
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

    /// Waits until the fleet has got `more` acknowledgements from now on.
    #[track_caller]
    pub fn wait_for_acks(&self, more: u64) {
        self.wait_for_acks_within(more, PROGRESS_DEADLINE);
    }

    /// As [`Self::wait_for_acks`], for many.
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
            // With the gaps reset, what is left is the present silence.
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
                .ok_or_else(|| format!("shards {silent:?} are silent"))
        });
    }

    /// Shards that have devices of this fleet which were acknowledged at least once.
    pub fn shards(&self) -> Vec<usize> {
        let gaps = self.fleet.progress.shard_gaps().into_iter().enumerate();
        gaps.filter(|(_, gap)| gap.is_some()).map(|(shard, _)| shard).collect()
    }

    /// Devices that were told never to come back.
    pub fn permanent_rejections(&self) -> u64 {
        WitnessProgress::read(&self.fleet.progress.permanent_rejections)
    }

    /// Ends the fleet after its outstanding messages were answered, and returns what it saw.
    pub fn finish(self) -> Arc<WitnessLedger> {
        Arc::new(self.fleet.finish(DRAIN).expect("the fleet's record is complete").ledger)
    }

    /// Ends the fleet at once: what is outstanding stays unknown.
    pub fn abandon(self) -> Arc<WitnessLedger> {
        Arc::new(
            self.fleet
                .finish(Duration::ZERO)
                .expect("the fleet's record is complete")
                .ledger,
        )
    }

    /// Ends the fleet and holds the product to its promises.
    #[track_caller]
    pub fn finish_and_verify(self, cluster: &TestCluster) -> WitnessFindings {
        verify(cluster, self.finish())
    }
}

/// Reads everything back and fails the test unless every fact holds.
#[track_caller]
pub fn verify(cluster: &TestCluster, ledger: Arc<WitnessLedger>) -> WitnessFindings {
    let findings = findings(cluster, ledger);
    let verdict = WitnessVerdict::of(&findings);
    assert!(matches!(verdict, WitnessVerdict::Pass), "{verdict:#?}\n{findings:#?}");
    println!(
        "judged: {} messages and {} reports acknowledged, {} stored, {} unknown were stored",
        findings.acknowledged, findings.twin_acknowledged, findings.stored, findings.unknown_stored
    );
    findings
}

/// Reads everything back and says what holds, whatever it is.
pub fn findings(cluster: &TestCluster, ledger: Arc<WitnessLedger>) -> WitnessFindings {
    let from = ReadBackConfig {
        nodes: cluster.http(),
        token: cluster.file.token.clone(),
        request_deadline: READ_DEADLINE,
    };
    let read = read_back(from, ledger, Arc::new(AtomicU64::new(0)));
    cluster.runtime().block_on(read).expect("everything can be read back")
}
