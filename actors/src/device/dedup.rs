//! Deduplication windows: bounded records of what a device sent recently.
//!
//! There are three windows, each ordered oldest first: message IDs (as 128-bit hashes, which do not collide by
//! accident), packet IDs of QoS 1 publishes without a message ID, and batch keys. All are flat byte arrays, because
//! they are written with every telemetry message and held in memory for a whole fleet.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// Entry layout: hash u128 | seq u64.
const MESSAGE_LEN: usize = 24;
/// Entry layout: packet ID u16 | low 48 bits of the digest | low 32 bits of the seq | commit time u32, in seconds.
const PACKET_LEN: usize = 16;
/// Entry layout: low 64 bits of the key's hash | digest u64 | seq u64.
const BATCH_LEN: usize = 24;
/// Batch keys retained per device.
const BATCHES_MAX: u16 = 64;

/// Maximum time to detect a dead connection with a long keep-alive or none; TCP times out by then.
const DETECTION_SECS_MAX: u32 = 15 * 60;
/// Additional time until the disconnect is committed, including detection of a failed node.
const COMMIT_DELAY_SECS_MAX: u32 = 60;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupWindows {
    messages: EntryRing<MESSAGE_LEN>,
    packets: EntryRing<PACKET_LEN>,
    batches: EntryRing<BATCH_LEN>,
}

/// A batch that was stored with an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownBatch {
    /// Distinguishes it from a different batch with the same key.
    pub digest: u64,
    /// Seq of its first new message.
    pub first_seq: u64,
}

impl DedupWindows {
    /// The seq at which `message_id` was stored, if it is still in the window.
    pub fn message(&self, message_id: &str) -> Option<u64> {
        let hash = hash_of(message_id);
        let entry = self.messages.entries().rev().find(|entry| entry[..16] == hash)?;
        Some(read_u64(&entry[16..]))
    }

    /// The batch that was stored with `key`, if it is still in the window.
    pub(super) fn batch(&self, key: &str) -> Option<KnownBatch> {
        let hash = hash_of(key);
        let entry = self.batches.entries().rev().find(|entry| entry[..8] == hash[..8])?;
        Some(KnownBatch {
            digest: read_u64(&entry[8..16]),
            first_seq: read_u64(&entry[16..]),
        })
    }

    pub fn has_batch(&self, key: &str) -> bool {
        self.batch(key).is_some()
    }

    /// The seq at which this packet was stored, if it is still in the window. `last_seq` is the device's latest seq.
    pub fn packet(&self, packet_id: u16, digest: u64, last_seq: u64) -> Option<u64> {
        let key = packet_key(packet_id, digest);
        let entry = self.packets.entries().rev().find(|entry| entry[..8] == key)?;
        let low = read_u32(&entry[8..12]);
        // Entries are recent, so the seq is the highest one up to `last_seq` with these low bits.
        let back = (last_seq as u32).wrapping_sub(low);
        Some(last_seq.saturating_sub(u64::from(back)))
    }

    pub(super) fn record_message(&mut self, message_id: &str, seq: u64, count_max: u16) {
        let mut entry = [0; MESSAGE_LEN];
        entry[..16].copy_from_slice(&hash_of(message_id));
        entry[16..].copy_from_slice(&seq.to_le_bytes());
        self.messages.push(&entry, count_max);
    }

    pub(super) fn record_batch(&mut self, key: &str, batch: KnownBatch) {
        let mut entry = [0; BATCH_LEN];
        entry[..8].copy_from_slice(&hash_of(key)[..8]);
        entry[8..16].copy_from_slice(&batch.digest.to_le_bytes());
        entry[16..].copy_from_slice(&batch.first_seq.to_le_bytes());
        self.batches.push(&entry, BATCHES_MAX);
    }

    pub(super) fn record_packet(
        &mut self,
        (packet_id, digest): (u16, u64),
        (seq, committed_at): (u64, Timestamp),
        count_max: u16,
    ) {
        self.free_packet(packet_id);
        let mut entry = [0; PACKET_LEN];
        entry[..8].copy_from_slice(&packet_key(packet_id, digest));
        entry[8..12].copy_from_slice(&(seq as u32).to_le_bytes());
        entry[12..].copy_from_slice(&secs(committed_at).to_le_bytes());
        self.packets.push(&entry, count_max);
    }

    /// Refreshes the entry's timestamp, because its acknowledgement is resent and may be lost again.
    pub(super) fn renew_packet(&mut self, packet_id: u16, at: Timestamp) {
        let entries = self.packets.bytes.chunks_exact_mut(PACKET_LEN);
        for entry in entries.filter(|entry| entry[..2] == packet_id.to_le_bytes()) {
            entry[12..].copy_from_slice(&secs(at).to_le_bytes());
        }
    }

    /// Whether the window has an entry for the packet ID.
    pub(super) fn contains_packet(&self, packet_id: u16) -> bool {
        self.packets
            .entries()
            .any(|entry| entry[..2] == packet_id.to_le_bytes())
    }

    /// Removes the entry for a packet ID that the client has reused.
    pub(super) fn free_packet(&mut self, packet_id: u16) {
        self.packets.remove_where(|entry| entry[..2] == packet_id.to_le_bytes());
    }

    /// Evicts old packets when a connection ends at `at`. A client resends only the publishes whose acknowledgement it
    /// missed, and those were committed shortly before. An older entry must not match a new publish with the same
    /// packet ID and payload whose first attempt was lost.
    pub(super) fn connection_ended(&mut self, keep_alive_secs: u16, at: Timestamp) {
        let detection_secs = match u32::from(keep_alive_secs) * 3 / 2 {
            0 => DETECTION_SECS_MAX,
            secs => secs.min(DETECTION_SECS_MAX),
        };
        let age_max = detection_secs + COMMIT_DELAY_SECS_MAX;
        // Another leader's clock may be behind; the entry then counts as recent.
        self.packets
            .remove_where(|entry| secs(at).saturating_sub(read_u32(&entry[12..])) > age_max);
    }

    /// Clears the packet window after a DISCONNECT with all publishes acknowledged. Later publishes with those packet
    /// IDs are new, even with the DUP flag.
    pub(super) fn clear_packets(&mut self) {
        self.packets = EntryRing::EMPTY;
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.messages.bytes.capacity() + self.packets.bytes.capacity() + self.batches.bytes.capacity()
    }
}

/// Whether the message ID was derived from the batch key and an index in the batch. If so, the key is retained instead
/// of the ID.
pub(super) fn is_derived_id(key: Option<&str>, message_id: &str) -> bool {
    let rest = key.and_then(|key| message_id.strip_prefix(key)?.strip_prefix('/'));
    rest.is_some_and(|index| (1..=3).contains(&index.len()) && index.bytes().all(|byte| byte.is_ascii_digit()))
}

pub(super) fn hash_of(message_id: &str) -> [u8; 16] {
    xxhash_rust::xxh3::xxh3_128(message_id.as_bytes()).to_le_bytes()
}

fn packet_key(packet_id: u16, digest: u64) -> [u8; 8] {
    ((digest << 16) | u64::from(packet_id)).to_le_bytes()
}

fn secs(at: Timestamp) -> u32 {
    (at.0 / 1000) as u32
}

fn read_u64(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("a u64 has 8 bytes"))
}

fn read_u32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes.try_into().expect("a u32 has 4 bytes"))
}

/// A bounded FIFO of `N`-byte entries, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryRing<const N: usize> {
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
}

impl<const N: usize> EntryRing<N> {
    pub(super) const EMPTY: Self = Self { bytes: Vec::new() };

    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.bytes.as_chunks::<N>().0.iter().map(|entry| &entry[..])
    }

    pub(super) fn push(&mut self, entry: &[u8; N], count_max: u16) {
        let retained_max = usize::from(count_max).saturating_sub(1);
        let surplus = (self.bytes.len() / N).saturating_sub(retained_max);
        self.bytes.drain(..surplus * N);
        if count_max > 0 {
            self.bytes.extend_from_slice(entry);
        }
    }

    /// Removes all entries that match `should_remove`.
    fn remove_where(&mut self, should_remove: impl Fn(&[u8]) -> bool) {
        while let Some(index) = self
            .bytes
            .as_chunks::<N>()
            .0
            .iter()
            .position(|entry| should_remove(entry))
        {
            self.bytes.drain(index * N..(index + 1) * N);
        }
    }
}
