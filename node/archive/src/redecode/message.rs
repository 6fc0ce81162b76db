//! Decides what becomes of one archived message under the current decoders.

use std::cell::Cell;

use actors::device::TelemetryMessage;
use actors::event_time::from_properties;
use actors::feed::TelemetryRecord;
use actors::id::DeviceId;
use actors::payload::{archived_pack, DecodedPayload};
use actors::time::Timestamp;
use serde::de::IgnoredAny;
use worker_protocol::file::DataFile;
use worker_protocol::row::MessageRow;

use crate::policy::PolicySet;

/// Decodes the messages of one raw file.
pub(super) struct MessageDecoder<'a> {
    policies: &'a PolicySet,
    file: &'a DataFile,
    /// Whether the file may have values from a decoder that no longer exists. They cannot be computed again.
    may_have_orphaned_values: bool,
    found_orphaned_values: Cell<bool>,
}

/// The rows that replace those of a message.
#[derive(Debug)]
pub(super) struct MessageReplacement {
    pub rows: Vec<MessageRow>,
    /// How many rows the message had besides item 0. They can be in other files.
    pub old_continuations: u32,
    /// Whether rollups of the old rows can have values of the message.
    pub had_values: bool,
}

impl<'a> MessageDecoder<'a> {
    pub fn new(policies: &'a PolicySet, file: &'a DataFile) -> Self {
        let exists = |name: &String| policies.decoders.all().iter().any(|decoder| decoder.name == *name);
        Self {
            policies,
            file,
            found_orphaned_values: Cell::new(false),
            may_have_orphaned_values: file
                .decoding
                .as_ref()
                .is_none_or(|old| !old.decoders.iter().all(exists)),
        }
    }

    /// Whether [`Self::replacement`] has kept values that no current decoder produces.
    pub fn has_found_orphaned_values(&self) -> bool {
        self.found_orphaned_values.get()
    }

    /// `None` if the message keeps its rows, and for a row other than item 0, which has no payload.
    pub fn replacement(&self, row: &MessageRow) -> Option<MessageReplacement> {
        let mut record = record_of(row).filter(|_| row.item == 0)?;
        let old_pack = old_pack(row, &mut record);
        let decoders = &self.policies.decoders;
        let has_decoder = decoders.decoder_of(&row.device, &record.telemetry).is_some();
        let format = decoders.format_of(&row.device, &record.telemetry);
        let is_empty_will = record.will && record.telemetry.body.is_empty();
        let mut rows = Vec::new();
        self.policies
            .expand_archived(&self.file.policy, record, |message| rows.push(message.row));
        let first = rows.first()?;
        // No payload is valid in two formats with readings.
        let stays_pack = old_pack.is_some() && format.has_readings() && first.decoded.is_some();
        if self.may_have_orphaned_values && row.decoded.is_some() && !stays_pack && first.decoded != row.decoded {
            let is_decoded = first.decoded.is_some() || format.is_json() && is_json(&row.payload);
            if !(is_empty_will || has_decoder && is_decoded) {
                self.found_orphaned_values.set(true);
                return None;
            }
        }
        let legacy_pack = old_pack.clone().filter(|_| self.file.decoding.is_none());
        let legacy_pack = legacy_pack.map(DecodedPayload::into_legacy);
        let has_same_values = match &legacy_pack {
            _ if !stays_pack => first.decoded == row.decoded,
            Some(_) => legacy_pack == old_pack,
            // The text differs if the column of an alias was added or dropped.
            None => true,
        };
        if has_same_values && first.component == row.component {
            return None;
        }
        if has_same_values && old_pack.is_none() {
            // The message only gains its component, so a policy that has changed since must not move it.
            rows[0].time = row.time;
        }
        let old_rows = legacy_pack.or(old_pack).map_or(1, |pack| pack.readings.len());
        Some(MessageReplacement {
            rows,
            old_continuations: old_rows as u32 - 1,
            had_values: row.decoded.is_some() || is_json(&row.payload),
        })
    }
}

fn record_of(row: &MessageRow) -> Option<TelemetryRecord> {
    Some(TelemetryRecord {
        device: DeviceId::parse_with_module(&row.device).ok()?,
        seq: row.seq,
        at: Timestamp(row.enqueued_at as u64),
        term: 0,
        index: 0,
        will: false,
        telemetry: TelemetryMessage {
            stream: row.stream.clone(),
            properties: row.properties.clone(),
            content_type: row.content_type.clone(),
            message_id: row.message_id.clone(),
            device_time: row.device_time.map(|ms| Timestamp(ms as u64)),
            body: row.payload.clone(),
        },
    })
}

/// The pack, if the row is its first reading. Such a row has the reading's time as its device time, so this also
/// restores the device time of the message, from which relative times count.
fn old_pack(row: &MessageRow, record: &mut TelemetryRecord) -> Option<DecodedPayload> {
    // Another format decodes a pack as an array.
    let json = row.decoded.as_ref().filter(|json| json.starts_with('{'))?;
    let (message, stored_at) = (&mut record.telemetry, record.at);
    let reading_time = message.device_time.take();
    let pack = archived_pack(message, stored_at, json);
    let first_time = pack.as_ref().and_then(|pack| pack.readings.first()?.time);
    message.device_time = match first_time.zip(reading_time) {
        None => reading_time,
        Some((decoded, archived)) if decoded == archived => None,
        Some((decoded, archived)) => {
            let base = from_properties(&message.properties).ok().flatten().unwrap_or(stored_at);
            Some(Timestamp((base.0 + archived.0).saturating_sub(decoded.0)))
        }
    };
    match message.device_time {
        Some(_) => pack.and_then(|_| archived_pack(message, stored_at, json)),
        None => pack,
    }
}

fn is_json(payload: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload)).is_ok()
}
