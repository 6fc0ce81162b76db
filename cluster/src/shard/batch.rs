//! The payload of a shard's log entry: the events of many commands, each item encoded once.

use actors::device::Event;
use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::codec::{self, CodecError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::payload::PAYLOAD_APP;

/// The events that one command produced for one device.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ShardBatchItem {
    pub key: DeviceKey,
    /// The expected device version. An item whose version does not match has no effect.
    pub prev_version: u64,
    pub at: Timestamp,
    pub events: Vec<Event>,
}

#[derive(Serialize)]
struct ItemRef<'a> {
    key: &'a DeviceKey,
    prev_version: u64,
    at: Timestamp,
    events: &'a [Event],
}

/// Collects items into one payload.
pub struct BatchBuilder {
    bytes: Vec<u8>,
    items: u32,
}

impl Default for BatchBuilder {
    fn default() -> Self {
        Self {
            bytes: vec![PAYLOAD_APP],
            items: 0,
        }
    }
}

impl BatchBuilder {
    /// Creates an empty builder with preallocated capacity, to avoid copying on growth.
    pub fn with_capacity(bytes: usize) -> Self {
        let mut builder = Self::default();
        builder.bytes.reserve(bytes);
        builder
    }

    /// Adds an item; returns its position in the batch.
    pub fn push(&mut self, key: &DeviceKey, prev_version: u64, at: Timestamp, events: &[Event]) -> u32 {
        codec::encode_into(
            &mut self.bytes,
            &ItemRef {
                key,
                prev_version,
                at,
                events,
            },
        );
        let position = self.items;
        self.items += 1;
        position
    }

    pub fn is_empty(&self) -> bool {
        self.items == 0
    }

    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn take(&mut self) -> Bytes {
        Bytes::from(std::mem::take(self).bytes)
    }
}

/// Decodes the items of a payload (without its first byte) in order.
pub fn items(payload: &[u8]) -> impl Iterator<Item = Result<ShardBatchItem, CodecError>> + '_ {
    let mut rest = payload;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let decoded = codec::decode_prefix::<ShardBatchItem>(rest);
        match decoded {
            Ok((item, used)) => {
                rest = &rest[used..];
                Some(Ok(item))
            }
            Err(error) => {
                rest = &[];
                Some(Err(error))
            }
        }
    })
}

/// Bytes of a payload (without its first byte) up to the first item that was decided after `until`.
pub fn len_until(payload: &[u8], until: Timestamp) -> usize {
    let mut len = 0;
    while let Ok((item, used)) = codec::decode_prefix::<ShardBatchItem>(&payload[len..]) {
        if item.at > until {
            return len;
        }
        len += used;
    }
    payload.len()
}
