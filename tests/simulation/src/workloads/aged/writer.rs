//! Writes incompressible messages for one device, and checks that exactly the right ones remain.

use std::collections::BTreeMap;
use std::ops::Range;

use actors::device::{Command, Precondition, TelemetryMessage, WriteOrigin};
use actors::ports::CallError;
use cluster::Cluster;
use rand::rngs::SmallRng;
use rand::{Rng, RngCore};
use xxhash_rust::xxh3::xxh3_64 as digest;

use crate::coverage;
use crate::machine::time::{now_ms, sleep_ms};
use crate::schedule::AgedLayout;
use crate::workloads::{audit, device_key, register};
use crate::world::{Phase, Violation, World, REQUEST_DEADLINE};

const HISTORY_MESSAGE_BYTES: usize = 16_000;
/// The nodes' estimates of the cluster time may differ from the true time by this much.
const CLOCK_MARGIN_MS: u64 = 1_000;

pub struct HistoryWriter<'a> {
    world: &'a World,
    layout: AgedLayout,
    device: u32,
    rng: SmallRng,
    /// The seq and the duration of each acknowledged write, by the digest of its body.
    acknowledged: BTreeMap<u64, (u64, Range<u64>)>,
    is_deleted: bool,
}

impl<'a> HistoryWriter<'a> {
    pub fn new(world: &'a World, layout: AgedLayout, device: u32) -> Self {
        Self {
            world,
            layout,
            device,
            rng: world.seeds.rng(format!("writer {device}")),
            acknowledged: BTreeMap::new(),
            is_deleted: false,
        }
    }

    pub async fn write_history(&mut self) {
        let bytes = self.layout.history_bytes / u64::from(self.world.schedule.load.devices);
        for _ in 0..bytes / HISTORY_MESSAGE_BYTES as u64 {
            self.write(HISTORY_MESSAGE_BYTES).await;
        }
    }

    /// Writes until the audit, or until the device is deleted.
    pub async fn run(&mut self) -> Result<(), Violation> {
        let world = self.world;
        let delete_at_ms = self.layout.delete_at_ms.filter(|_| self.device == 1);
        while world.phase.get() < Phase::Audit {
            if delete_at_ms.is_some_and(|ms| now_ms() >= world.faults_from_ms.get() + ms) {
                return self.delete().await;
            }
            self.write(self.layout.payload_bytes).await;
            sleep_ms(self.rng.random_range(1..2 * world.schedule.load.message_interval_ms)).await;
        }
        Ok(())
    }

    async fn write(&mut self, bytes: usize) {
        let (key, sent_ms, mut body) = (device_key(self.device), now_ms(), vec![0; bytes]);
        self.rng.fill_bytes(&mut body);
        let digest = digest(&body);
        let command = Command::RecordTelemetry {
            origin: WriteOrigin::Operator,
            telemetry: TelemetryMessage {
                body,
                ..TelemetryMessage::default()
            },
        };
        // Like a load balancer, skip nodes that are not ready.
        let write = async move |node: Cluster| {
            if node.unready().is_empty() {
                node.call(&key, command, REQUEST_DEADLINE).await
            } else {
                Err(CallError::Unknown)
            }
        };
        let response = self.world.call(self.world.random_node(&mut self.rng), write).await;
        if let Some(receipt) = response.ok().and_then(|response| response.receipt) {
            self.acknowledged.insert(digest, (receipt.seq, sent_ms..now_ms()));
        }
    }

    async fn delete(&mut self) -> Result<(), Violation> {
        let (key, command) = (
            device_key(self.device),
            Command::DeleteDevice {
                condition: Precondition::None,
            },
        );
        let delete = async move |node: Cluster| match node.call(&key, command, REQUEST_DEADLINE).await {
            // An earlier attempt has deleted it.
            Err(CallError::Refused(_)) => Ok(()),
            other => other.map(drop),
        };
        self.is_deleted = true;
        self.world.retry("delete a device", delete).await
    }

    /// `erasure` is the interval that contains the cutoff of the device's erasure.
    pub async fn audit(&self, erasure: Option<&Range<u64>>) -> Result<(), Violation> {
        let (key, started_ms) = (device_key(self.device), now_ms());
        if self.is_deleted {
            register(self.world, key.clone()).await?;
        }
        let rows = audit::read_telemetry(self.world, &key).await?;
        let stored: BTreeMap<u64, u64> = rows.iter().map(|row| (digest(&row.telemetry.body), row.seq)).collect();
        let [expired_ms, retained_ms] = [started_ms - CLOCK_MARGIN_MS, now_ms() + CLOCK_MARGIN_MS]
            .map(|ms| ms.saturating_sub(self.layout.retention_ms));
        let erasure = erasure.unwrap_or(&(0..0));
        for (digest, (seq, write)) in &self.acknowledged {
            let violation = |invariant, state| {
                Err(Violation::new(
                    invariant,
                    format!("{}: seq {seq}, written in {write:?} ms, is {state}", key.device),
                ))
            };
            if self.is_deleted || write.end < expired_ms.max(erasure.start) {
                if stored.contains_key(digest) {
                    return violation("removed_data_is_gone", "still readable");
                }
                coverage::count("checked: removed_data_is_gone");
            } else if write.start > retained_ms.max(erasure.end) && stored.get(digest) != Some(seq) {
                return violation("acked_survive", "missing");
            }
        }
        if self.acknowledged.is_empty() {
            Err(Violation::new(
                "serves_again",
                format!("no write of {} was acknowledged", key.device),
            ))
        } else {
            Ok(())
        }
    }
}
