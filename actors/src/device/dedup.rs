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
const DETECTION_SECS_MAX: u32 = 15 * 60;
/// What passes beyond that until the end is committed, that of a node's silence included.
const COMMIT_DELAY_SECS_MAX: u32 = 60;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupWindows {
    messages: EntryRing<MESSAGE_LEN>,
    packets: EntryRing<PACKET_LEN>,
    batches: EntryRing<BATCH_LEN>,
}

/// A batch that was stored under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KnownBatch {
    /// Tells it from another one under the same key.
    pub digest: u64,
    /// Where its first new message lies.
    pub first_seq: u64,
}

impl DedupWindows {
    /// The seq under which `message_id` was stored, while the window remembers.
    pub fn message(&self, message_id: &str) -> Option<u64> {
        let hash = hash_of(message_id);
        let entry = self.messages.entries().rev().find(|entry| entry[..16] == hash)?;
        Some(read_u64(&entry[16..]))
    }

    /// The batch that was stored under `key`, while the window remembers.
    pub(super) fn batch(&self, key: &str) -> Option<KnownBatch> {
        let hash = hash_of(key);
        let entry = self.batches.entries().rev().find(|entry| entry[..8] == hash[..8])?;
        Some(KnownBatch {
            digest: read_u64(&entry[8..16]),
            first_seq: read_u64(&entry[16..]),
        })
    }

    /// The seq under which this packet was stored, while the window remembers. `last_seq` is the
    /// device's newest.
    pub fn packet(&self, packet_id: u16, digest: u64, last_seq: u64) -> Option<u64> {
        let key = packet_key(packet_id, digest);
        let entry = self.packets.entries().rev().find(|entry| entry[..8] == key)?;
        let low = read_u32(&entry[8..12]);
        // Entries are young: the seq is the last one at or before `last_seq` that ends like this.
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

    /// Its acknowledgement goes out again, and may be lost again.
    pub(super) fn renew_packet(&mut self, packet_id: u16, at: Timestamp) {
        let entries = self.packets.bytes.chunks_exact_mut(PACKET_LEN);
        for entry in entries.filter(|entry| entry[..2] == packet_id.to_le_bytes()) {
            entry[12..].copy_from_slice(&secs(at).to_le_bytes());
        }
    }

    /// Whether the packet id stands for something.
    pub(super) fn contains_packet(&self, packet_id: u16) -> bool {
        self.packets
            .entries()
            .any(|entry| entry[..2] == packet_id.to_le_bytes())
    }

    /// The client has used the packet id again: whatever it stood for before is forgotten.
    pub(super) fn free_packet(&mut self, packet_id: u16) {
        self.packets.remove_where(|entry| entry[..2] == packet_id.to_le_bytes());
    }

    /// A connection ended at `at`. Of its publishes a client sends those again whose acknowledgement did
    /// not reach it, and they were committed shortly before. An older one must not be taken for a new
    /// one with the same packet id and payload that was lost on its way.
    pub(super) fn connection_ended(&mut self, keep_alive_secs: u16, at: Timestamp) {
        let detection_secs = match u32::from(keep_alive_secs) * 3 / 2 {
            0 => DETECTION_SECS_MAX,
            secs => secs.min(DETECTION_SECS_MAX),
        };
        let age_max = detection_secs + COMMIT_DELAY_SECS_MAX;
        // The clock of another leader may be behind: then the entry is young.
        self.packets
            .remove_where(|entry| secs(at).saturating_sub(read_u32(&entry[12..])) > age_max);
    }

    /// The client has said goodbye, with an answer to all of its publishes: whatever comes under their packet
    /// ids is new, also where it says that it was sent before.
    pub(super) fn clear_packets(&mut self) {
        self.packets = EntryRing::EMPTY;
    }

    /// Bytes on the heap.
    pub fn heap_bytes(&self) -> usize {
        self.messages.bytes.capacity() + self.packets.bytes.capacity() + self.batches.bytes.capacity()
    }
}

/// Whether the key of a batch stands for the message id, which was made from it and a place in the
/// batch: then the batch is remembered, and not the id.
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
    u64::from_le_bytes(bytes.try_into().expect("a number has 8 bytes"))
}

fn read_u32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes.try_into().expect("half a number has 4 bytes"))
}

/// Entries of `N` bytes, oldest first.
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

    /// Takes out every entry that is `gone`.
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
