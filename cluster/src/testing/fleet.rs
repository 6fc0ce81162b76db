//! Simulated devices that decide commands against their latest state, as a leader's actors do.

use std::collections::BTreeMap;

use actors::device::{apply, decide, Command, DeviceState, Policy, TelemetryMessage, WriteOrigin};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::time::Timestamp;
use bytes::Bytes;

use crate::shard::batch::{BatchBuilder, ShardBatchItem};

pub fn device(name: &str) -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(name).unwrap())
}

pub fn telemetry(body: Vec<u8>) -> Command {
    Command::RecordTelemetry {
        origin: WriteOrigin::Operator,
        telemetry: TelemetryMessage {
            body,
            ..TelemetryMessage::default()
        },
    }
}

#[derive(Default)]
pub struct TestFleet {
    pub policy: Policy,
    pub states: BTreeMap<DeviceKey, DeviceState>,
    pub now: Timestamp,
}

impl TestFleet {
    /// Returns the command's batch item, or `None` if it is rejected or changes nothing.
    pub fn decide(&mut self, key: &DeviceKey, command: &Command) -> Option<ShardBatchItem> {
        let state = self.states.entry(key.clone()).or_default();
        let events = decide(key, state, command, &self.policy, self.now).ok()?;
        let prev_version = state.version;
        for event in &events {
            apply(state, event, self.now).unwrap();
        }
        (!events.is_empty()).then(|| ShardBatchItem {
            key: key.clone(),
            prev_version,
            at: self.now,
            events,
        })
    }

    /// Returns a payload with one telemetry message, registering the device first if needed.
    pub fn report(&mut self, name: &str, body: Vec<u8>) -> Bytes {
        self.now = self.now.plus_millis(1);
        let key = device(name);
        let mut items = Vec::new();
        if !self.states.contains_key(&key) {
            items.extend(self.decide(&key, &Command::register()));
        }
        items.extend(self.decide(&key, &telemetry(body)));
        payload(&items)
    }
}

pub fn payload(items: &[ShardBatchItem]) -> Bytes {
    let mut builder = BatchBuilder::default();
    for item in items {
        builder.push(&item.key, item.prev_version, item.at, &item.events);
    }
    builder.take()
}
