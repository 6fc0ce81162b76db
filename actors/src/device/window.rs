//! Duplicate suppression: what the device sent lately, bounded.
//!
//! Three windows, oldest first: message ids (as 128-bit hashes, which cannot collide by accident), the
//! packet ids of QoS 1 publishes without a message id, and the keys of batches. All are flat bytes:
//! they are written with every telemetry, and a fleet's worth of them is in memory.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// hash u128 | seq u64
const MESSAGE_LEN: usize = 24;
/// packet id u16 | digest, its low 48 bits | seq, its low 32 bits | when it was committed, u32 in s
const PACKET_LEN: usize = 16;
/// hash of the key, its low 64 bits | digest u64 | seq u64
const BATCH_LEN: usize = 24;
/// Batches remembered per device.
const BATCHES_MAX: u16 = 64;

/// How long it may take until a connection without keep-alive, or with a long one, is found dead: TCP
/// gives up by then.
const SILENCE_SECS_MAX: u32 = 15 * 60;
/// What passes beyond that until the end is committed, that of a node's silence included.
const END_SECS_MAX: u32 = 60;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Windows {
    messages: Ring<MESSAGE_LEN>,
    packets: Ring<PACKET_LEN>,
    batches: Ring<BATCH_LEN>,
}

/// A batch that was stored under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownBatch {
    /// Tells it from another one under the same key.
    pub digest: u64,
    /// Where its first new message lies.
    pub first_seq: u64,
}

impl Windows {
    /// The seq under which `message_id` was stored, while the window remembers.
    pub fn message(&self, message_id: &str) -> Option<u64> {
        let hash = hash_of(message_id);
        let entry = self.messages.entries().rev().find(|entry| entry[..16] == hash)?;
        Some(number(&entry[16..]))
    }

    /// The batch that was stored under `key`, while the window remembers.
    pub(super) fn batch(&self, key: &str) -> Option<KnownBatch> {
        let hash = hash_of(key);
        let entry = self.batches.entries().rev().find(|entry| entry[..8] == hash[..8])?;
        Some(KnownBatch {
            digest: number(&entry[8..16]),
            first_seq: number(&entry[16..]),
        })
    }

    /// The seq under which this packet was stored, while the window remembers. `last_seq` is the
    /// device's newest.
    pub fn packet(&self, packet_id: u16, digest: u64, last_seq: u64) -> Option<u64> {
        let key = packet_key(packet_id, digest);
        let entry = self.packets.entries().rev().find(|entry| entry[..8] == key)?;
        let low = half(&entry[8..12]);
        // Entries are young: the seq is the last one at or before `last_seq` that ends like this.
        let back = (last_seq as u32).wrapping_sub(low);
        Some(last_seq.saturating_sub(u64::from(back)))
    }

    pub(super) fn remember_message(&mut self, message_id: &str, seq: u64, count_max: u16) {
        let mut entry = [0; MESSAGE_LEN];
        entry[..16].copy_from_slice(&hash_of(message_id));
        entry[16..].copy_from_slice(&seq.to_le_bytes());
        self.messages.push(&entry, count_max);
    }

    pub(super) fn remember_batch(&mut self, key: &str, batch: KnownBatch) {
        let mut entry = [0; BATCH_LEN];
        entry[..8].copy_from_slice(&hash_of(key)[..8]);
        entry[8..16].copy_from_slice(&batch.digest.to_le_bytes());
        entry[16..].copy_from_slice(&batch.first_seq.to_le_bytes());
        self.batches.push(&entry, BATCHES_MAX);
    }

    pub(super) fn remember_packet(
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

    /// Its acknowledgement goes out again, and may be lost again.
    pub(super) fn renew_packet(&mut self, packet_id: u16, at: Timestamp) {
        let entries = self.packets.bytes.chunks_exact_mut(PACKET_LEN);
        for entry in entries.filter(|entry| entry[..2] == packet_id.to_le_bytes()) {
            entry[12..].copy_from_slice(&secs(at).to_le_bytes());
        }
    }

    /// Whether the packet id stands for something.
    pub(super) fn holds_packet(&self, packet_id: u16) -> bool {
        self.packets
            .entries()
            .any(|entry| entry[..2] == packet_id.to_le_bytes())
    }

    /// The client has used the packet id again: whatever it stood for before is forgotten.
    pub(super) fn free_packet(&mut self, packet_id: u16) {
        self.packets.forget(|entry| entry[..2] == packet_id.to_le_bytes());
    }

    /// A connection ended at `at`. Of its publishes a client sends those again whose acknowledgement did
    /// not reach it, and they were committed shortly before. An older one must not be taken for a new
    /// one with the same packet id and payload that was lost on its way.
    pub(super) fn connection_ended(&mut self, keep_alive_secs: u16, at: Timestamp) {
        let silence = match u32::from(keep_alive_secs) * 3 / 2 {
            0 => SILENCE_SECS_MAX,
            secs => secs.min(SILENCE_SECS_MAX),
        };
        let age_max = silence + END_SECS_MAX;
        // The clock of another leader may be behind: then the entry is young.
        self.packets
            .forget(|entry| secs(at).saturating_sub(half(&entry[12..])) > age_max);
    }

    /// The client has said goodbye, with an answer to all of its publishes: whatever comes under their packet
    /// ids is new, also where it says that it was sent before.
    pub(super) fn forget_packets(&mut self) {
        self.packets = Ring::EMPTY;
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.messages.bytes.capacity() + self.packets.bytes.capacity() + self.batches.bytes.capacity()
    }
}

/// Whether the key of a batch stands for the message id, which was made from it and a place in the
/// batch: then the batch is remembered, and not the id.
pub(super) fn stands_for(key: Option<&str>, message_id: &str) -> bool {
    let rest = key.and_then(|key| message_id.strip_prefix(key)?.strip_prefix('/'));
    rest.is_some_and(|place| (1..=3).contains(&place.len()) && place.bytes().all(|byte| byte.is_ascii_digit()))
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

fn number(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes.try_into().expect("a number has 8 bytes"))
}

fn half(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes.try_into().expect("half a number has 4 bytes"))
}

/// Entries of `N` bytes, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ring<const N: usize> {
    #[serde(with = "serde_bytes")]
    bytes: Vec<u8>,
}

impl<const N: usize> Ring<N> {
    pub(super) const EMPTY: Self = Self { bytes: Vec::new() };

    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.bytes.as_chunks::<N>().0.iter().map(|entry| &entry[..])
    }

    pub(super) fn push(&mut self, entry: &[u8; N], count_max: u16) {
        let room_for = usize::from(count_max).saturating_sub(1);
        let surplus = (self.bytes.len() / N).saturating_sub(room_for);
        self.bytes.drain(..surplus * N);
        if count_max > 0 {
            self.bytes.extend_from_slice(entry);
        }
    }

    /// Takes out every entry that is `gone`.
    fn forget(&mut self, gone: impl Fn(&[u8]) -> bool) {
        while let Some(place) = self.bytes.as_chunks::<N>().0.iter().position(|entry| gone(entry)) {
            self.bytes.drain(place * N..(place + 1) * N);
        }
    }
}
