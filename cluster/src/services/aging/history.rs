//! Generates the history of many slow devices. The shard's state machine turns it into rows.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::device::{Event, RegistrationStatus, TelemetryMessage, TelemetryRecorded};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::time::{ClockSteps, Timestamp};
use rand::rngs::SmallRng;
use rand::{Rng, RngCore, SeedableRng};

use crate::keys::KeySpace;
use crate::raft::machine::{GroupApplication, RaftPosition, RowWriter};
use crate::shard::apply::ShardApply;
use crate::shard::batch::BatchBuilder;
use crate::shard::expiry::TelemetryExpiry;
use crate::storage::memory::MemoryState;
use crate::storage::StateOp;

/// Messages of one device per retention period.
const MESSAGES_PER_DEVICE: u64 = 200;
/// The part of a message that does not compress.
const RANDOM_BYTES: usize = 500;
const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

pub(super) type GeneratedRows = Vec<(Vec<u8>, Vec<u8>)>;

/// A fleet that has been sending at a constant rate for longer than its retention period.
#[derive(Clone, Copy, Debug)]
pub struct SyntheticHistory {
    pub devices: u64,
    pub retention: Duration,
    pub now: Timestamp,
}

impl SyntheticHistory {
    /// The least disk space that a device's unexpired messages take on one replica.
    pub const DEVICE_BYTES: u64 = MESSAGES_PER_DEVICE * RANDOM_BYTES as u64;

    /// The number of unexpired messages.
    pub fn messages(&self) -> u64 {
        self.devices * MESSAGES_PER_DEVICE
    }

    /// In key order, so that the state store need not rewrite its files.
    pub(super) fn device_keys(&self) -> impl Iterator<Item = DeviceKey> {
        let id = |number| DeviceId::parse(&format!("aged-{number:08}")).expect("a valid device id");
        (1..=self.devices).map(move |number| DeviceKey::new(TenantId::DEFAULT, id(number)))
    }

    pub(super) fn generator(self, shard: ShardId) -> io::Result<HistoryGenerator> {
        // An empty shard has neither feeds nor metering.
        let empty = super::open_group(shard, Arc::new(MemoryState::new()))?;
        Ok(HistoryGenerator {
            history: self,
            machine: ShardApply::new(&empty)?,
            space: empty.space(),
            rng: SmallRng::seed_from_u64(shard.0.into()),
            other_rows: BTreeMap::new(),
        })
    }
}

pub(super) struct HistoryGenerator {
    history: SyntheticHistory,
    machine: ShardApply,
    space: KeySpace,
    rng: SmallRng,
    /// The latest value of every row other than telemetry.
    other_rows: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl HistoryGenerator {
    /// Returns the device's telemetry rows.
    pub fn add_device(&mut self, key: &DeviceKey) -> io::Result<GeneratedRows> {
        let SyntheticHistory { retention, now, .. } = self.history;
        let retention_ms = retention.as_millis() as u64;
        // Each device is at another point between two trims.
        let trim_age_ms = TelemetryExpiry::new(now, ClockSteps::default(), retention).trim_age_ms();
        let first = now.minus_millis(self.rng.random_range(retention_ms..=trim_age_ms));
        let interval_ms = (retention_ms / MESSAGES_PER_DEVICE).max(1);
        let batch = RowWriter::collect(self.space, |rows| {
            let registered = Event::DeviceRegistered {
                status: RegistrationStatus::Enabled,
                automatic: true,
            };
            self.apply(key, (0, first), registered, rows)?;
            for (seq, at) in (1..).zip((first.0..now.0).step_by(interval_ms as usize)) {
                let message = self.message(seq);
                self.apply(key, (seq, Timestamp(at)), message, rows)?;
            }
            Ok(())
        })?;
        let (range, mut telemetry) = (self.space.telemetry_of(key), Vec::new());
        for op in batch.ops {
            match op {
                StateOp::Put { key, value } if range.from <= key && key < range.to => telemetry.push((key, value)),
                StateOp::Put { key, value } => drop(self.other_rows.insert(key, value)),
                StateOp::Delete { key } => drop(self.other_rows.remove(&key)),
                StateOp::DeleteRange { .. } => {
                    return Err(io::Error::other("a generated event deletes a range of rows"))
                }
            }
        }
        Ok(telemetry)
    }

    /// Returns the remaining rows.
    pub fn finish(self) -> GeneratedRows {
        self.other_rows.into_iter().collect()
    }

    /// Writes each event back by itself, as a shard does for a slow device.
    fn apply(
        &mut self,
        key: &DeviceKey,
        (version, at): (u64, Timestamp),
        event: Event,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        let mut entry = BatchBuilder::with_capacity(2 * RANDOM_BYTES);
        entry.push(key, version, at, &[event]);
        let applied = self
            .machine
            .apply(RaftPosition { term: 1, index: 1 }, &entry.take(), rows)?;
        self.machine.drain(rows);
        if applied.mismatched.is_empty() && applied.quarantined.is_empty() {
            Ok(())
        } else {
            Err(io::Error::other("the shard rejected a generated event"))
        }
    }

    fn message(&mut self, seq: u64) -> Event {
        let mut random = [0; RANDOM_BYTES];
        self.rng.fill_bytes(&mut random);
        random
            .iter_mut()
            .for_each(|byte| *byte = ALPHABET[usize::from(*byte) % ALPHABET.len()]);
        let start = format!(r#"{{"temperature":{},"data":""#, self.rng.random_range(10..40));
        let telemetry = TelemetryMessage {
            body: [start.as_bytes(), &random, br#""}"#].concat(),
            ..TelemetryMessage::default()
        };
        Event::TelemetryRecorded(Box::new(TelemetryRecorded {
            seq,
            ordinal: 0,
            will: false,
            packet: None,
            message_ids_max: 0,
            packet_ids_max: 0,
            telemetry,
        }))
    }
}
