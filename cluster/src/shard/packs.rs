//! Telemetry storage. Consecutive messages of a device share one row, a *pack*, keyed by the seq of its last message.
//! Pack boundaries may differ between replicas; the messages do not.

use std::io;
use std::ops::Range;

use actors::device::TelemetryMessage;
use actors::id::{DeviceKey, ShardId};
use actors::time::Timestamp;
use actors::wire::codec;
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

use super::rows;
use crate::api::TelemetryRow;
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::{RaftPosition, RowWriter};
use crate::storage::StateView;

/// A pack is closed when it reaches this size.
const PACK_BYTES_MAX: usize = 32 * 1024;
/// Approximate overhead of a pack with one message.
const FRAMING_BYTES: usize = 48;
/// A new pack preallocates at most this many times the size of its first message. Unused capacity does not count as
/// buffered.
const PREALLOCATED_MESSAGES_MAX: usize = 64;

#[derive(Serialize)]
struct PackedMessageRef<'a> {
    at: Timestamp,
    position: RaftPosition,
    will: bool,
    telemetry: &'a TelemetryMessage,
}

#[derive(Deserialize)]
pub struct PackedMessage {
    pub at: Timestamp,
    position: RaftPosition,
    will: bool,
    pub telemetry: TelemetryMessage,
}

/// The newest messages of a device, not yet in the store: consecutive, oldest first.
#[derive(Default)]
pub struct OpenPack {
    /// The row's value: the first seq, then the messages. Empty if there are none.
    bytes: Vec<u8>,
    count: u32,
    /// Size of the previous pack, used to preallocate the next one.
    previous_bytes: u32,
    /// The seqs whose stored packs are still to be deleted. A small count limit trims with every message.
    trimmed: Range<u64>,
}

impl OpenPack {
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends the message with the next seq and passes its encoding to `on_encoded`. A full pack is written as a row.
    pub fn push(
        &mut self,
        key: &DeviceKey,
        (seq, at, position, will): (u64, Timestamp, RaftPosition, bool),
        telemetry: &TelemetryMessage,
        rows: &mut RowWriter<'_>,
        on_encoded: impl FnOnce(&[u8]),
    ) {
        #[cfg(feature = "planted")]
        if self.last_seq().is_some_and(|last| seq <= last) {
            self.close(key, rows);
        }
        if self.bytes.is_empty() {
            let (one, guess) = (telemetry.bytes() + FRAMING_BYTES, self.previous_bytes as usize * 5 / 4);
            self.bytes
                .reserve_exact(guess.clamp(one, one * PREALLOCATED_MESSAGES_MAX));
            self.bytes.extend_from_slice(&seq.to_be_bytes());
        }
        let message = PackedMessageRef {
            at,
            position,
            will,
            telemetry,
        };
        let before = self.bytes.len();
        codec::encode_into(&mut self.bytes, &message);
        on_encoded(&self.bytes[before..]);
        self.count += 1;
        if self.bytes.len() >= PACK_BYTES_MAX {
            self.close(key, rows);
        }
    }

    /// Writes the buffered messages as a row, and deletes the trimmed packs.
    pub fn close(&mut self, key: &DeviceKey, rows: &mut RowWriter<'_>) {
        let trimmed = std::mem::take(&mut self.trimmed);
        if !trimmed.is_empty() {
            rows.delete_range(KeyRange {
                from: rows.space.telemetry(key, trimmed.start),
                to: rows.space.telemetry(key, trimmed.end),
            });
        }
        let Some(last_seq) = self.last_seq() else { return };
        let value = std::mem::take(self).bytes;
        self.previous_bytes = value.len().min(PACK_BYTES_MAX) as u32;
        rows.put(rows.space.telemetry(key, last_seq), value);
    }

    fn last_seq(&self) -> Option<u64> {
        let first = u64::from_be_bytes(*self.bytes.first_chunk()?);
        Some(first + u64::from(self.count - 1))
    }

    /// Removes the packs that end within `seqs`, which must start at the first retained message.
    pub fn trim(&mut self, mut seqs: Range<u64>) {
        if !self.trimmed.is_empty() {
            seqs.start = self.trimmed.start;
        }
        if self.last_seq().is_some_and(|last| last < seqs.end) {
            *self = Self::default();
        }
        self.trimmed = seqs;
    }
}

fn corrupt(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("failed to decode telemetry: {what}"),
    )
}

/// Calls `each` with the seq and encoding of every message in a pack, until it returns `false`.
pub fn unpack<'a>(
    row_key: &[u8],
    value: &'a [u8],
    each: &mut dyn FnMut(u64, PackedMessage, &'a [u8]) -> bool,
) -> io::Result<bool> {
    let last = keys::parse_telemetry_seq(row_key).ok_or_else(|| corrupt("invalid key"))?;
    let (first, mut rest) = value
        .split_first_chunk()
        .ok_or_else(|| corrupt("a pack is too short"))?;
    let mut seq = u64::from_be_bytes(*first);
    while !rest.is_empty() {
        let (message, used) = codec::decode_prefix::<PackedMessage>(rest).map_err(corrupt)?;
        let (encoded, after) = rest.split_at(used);
        if !each(seq, message, encoded) {
            return Ok(false);
        }
        (seq, rest) = (seq + 1, after);
    }
    if seq != last + 1 {
        return Err(corrupt(format!("a pack ends before seq {seq} instead of after {last}")));
    }
    Ok(true)
}

/// Calls `each` with a device's stored messages from `seq` on, until it returns `false`. `seq` must not be below the
/// first retained message.
pub fn messages(
    view: &dyn StateView,
    space: KeySpace,
    key: &DeviceKey,
    seq: u64,
    each: &mut dyn FnMut(TelemetryRow) -> bool,
) -> io::Result<()> {
    let KeyRange { from, to } = space.telemetry_from(key, seq);
    let mut result = Ok(true);
    view.scan(&from, &to, &mut |row_key, value| {
        result = unpack(row_key, value, &mut |at_seq, message, _| {
            at_seq < seq || each(row(space.shard, at_seq, message))
        });
        matches!(result, Ok(true))
    })?;
    result.map(|_| ())
}

/// Removes the messages with the ascending `seqs` that were stored by `until`. Their packs are split around the gaps.
pub fn erase(
    view: &dyn StateView,
    key: &DeviceKey,
    (mut seqs, until): (&[u64], Timestamp),
    rows: &mut RowWriter<'_>,
) -> io::Result<()> {
    // Trimming would never delete a new pack below this seq.
    let first_retained = rows::load(view, rows.space, key)?.telemetry.first_seq;
    while let Some(next) = seqs.first() {
        let KeyRange { from, to } = rows.space.telemetry_from(key, *next);
        let Some((row_key, value)) = view.first(&from, &to)? else {
            break;
        };
        rows.delete(row_key.clone());
        let (mut pack, mut last) = (OpenPack::default(), *next);
        unpack(&row_key, &value, &mut |seq, message, _| {
            if seq < first_retained || (message.at <= until && seqs.binary_search(&seq).is_ok()) {
                pack.close(key, rows);
            } else {
                let metadata = (seq, message.at, message.position, message.will);
                pack.push(key, metadata, &message.telemetry, rows, |_| ());
            }
            last = seq;
            true
        })?;
        pack.close(key, rows);
        seqs = &seqs[seqs.iter().take_while(|seq| **seq <= last).count()..];
    }
    Ok(())
}

fn row(shard: ShardId, seq: u64, message: PackedMessage) -> TelemetryRow {
    let receipt = Receipt {
        shard,
        term: message.position.term,
        index: message.position.index,
        seq,
    };
    TelemetryRow {
        seq,
        enqueued_at: message.at,
        receipt,
        will: message.will,
        telemetry: message.telemetry,
    }
}

/// The [`crate::raft::machine::CanonicalScan`] of a shard: visits all rows, presenting each telemetry message as a
/// separate row.
pub fn visit_canonical_rows(
    view: &dyn StateView,
    space: KeySpace,
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> io::Result<()> {
    visit_canonical_range(view, space, space.all(), visit)
}

/// Like [`visit_canonical_rows`], for a part of the rows.
pub fn visit_canonical_range(
    view: &dyn StateView,
    space: KeySpace,
    KeyRange { from, to }: KeyRange,
    visit_canonical_rows: &mut dyn FnMut(&[u8], &[u8]),
) -> io::Result<()> {
    let mut retained_from: Option<(DeviceKey, u64)> = None;
    let mut result = Ok(true);
    view.scan(&from, &to, &mut |row_key, value| {
        let Some(key) = keys::parse_telemetry_device(row_key) else {
            if !keys::is_replica_local(row_key) {
                visit_canonical_rows(row_key, value);
            }
            return true;
        };
        let first = match &retained_from {
            Some((known, first)) if *known == key => *first,
            _ => match rows::load(view, space, &key) {
                Ok(state) => state.telemetry.first_seq,
                Err(error) => {
                    result = Err(error);
                    return false;
                }
            },
        };
        result = unpack(row_key, value, &mut |seq, _, encoded| {
            if seq >= first {
                visit_canonical_rows(&space.telemetry(&key, seq), encoded);
            }
            true
        });
        retained_from = Some((key, first));
        result.is_ok()
    })?;
    result.map(|_| ())
}
