//! Writes the rows of an incoming snapshot under a new generation, and installs it once it is complete.

use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use actors::id::NodeId;
use actors::wire::codec;
use bytes::Bytes;
use openraft::raft::SnapshotResponse;
use openraft::type_config::alias::SnapshotOf;
use tokio::time::Instant;

use super::{
    ChunkRows, RaftSnapshotPayload, SnapshotChunk, SnapshotHeader, SnapshotReply, SnapshotTrailer, CHUNK_DEADLINE,
    STORED_CHUNK_PREFIX,
};
use crate::raft::key_space::KeySpace;
use crate::raft::machine::{GroupMeta, GroupShared};
use crate::raft::purge::TRANSFER_TIMEOUT;
use crate::raft::rpc;
use crate::raft::types::{RaftHandle, RaftVote, TypeConfig};
use crate::storage::bulk_load::BulkLoad;
use crate::storage::disk_space::HasSpace;
use crate::storage::keys::KeyRange;
use crate::storage::{compression, StateBatch, StateOp};

const BACKLOG_POLL: Duration = Duration::from_millis(100);
/// The longest pause after a snapshot that did not fit.
const SPACE_BACKOFF_MAX: Duration = Duration::from_secs(300);

/// Receives at most one snapshot at a time for its group.
pub struct SnapshotReceiver {
    shared: Arc<GroupShared>,
    /// Whether the disk has space for a snapshot.
    pub(in crate::raft) has_space: HasSpace,
    incoming: Mutex<Option<IncomingSnapshot>>,
    shortage: Mutex<Option<SpaceShortage>>,
    space_backoff: Mutex<SpaceBackoff>,
    /// The last generation assigned to a snapshot. Never reused, because an earlier snapshot may still be installing.
    last_generation: AtomicU32,
    /// Total bytes of rows received.
    bytes: AtomicU64,
    /// Set once a snapshot has been written directly to the store, so that no second one replaces it.
    adopted: tokio::sync::Mutex<bool>,
}

/// A leader's snapshot that was rejected for lack of space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpaceShortage {
    pub leader: NodeId,
    pub term: u64,
    /// The generation that the snapshot would have replaced.
    pub generation: u32,
    pub at: Instant,
}

/// Spaces out transfers that fill the disk, each of which loads the sender and the link in vain.
#[derive(Default)]
struct SpaceBackoff {
    failures: u32,
    until: Option<Instant>,
}

impl SpaceBackoff {
    /// The first failure causes no pause, because discarding the old state usually resolves it.
    fn record_failure(&mut self, transfer_time: Duration) {
        self.until = Some(Instant::now() + transfer_time.saturating_mul(self.failures).min(SPACE_BACKOFF_MAX));
        self.failures = self.failures.saturating_add(1);
    }
}

/// The destination of a completely received snapshot.
pub enum SnapshotTarget<'a> {
    /// A running group, which decides whether to install it.
    Raft(&'a RaftHandle),
    /// The state store of a replica whose group is not running yet.
    Store,
}

struct IncomingSnapshot {
    from: NodeId,
    begin: SnapshotHeader,
    generation: u32,
    next: u64,
    started_at: Instant,
    received_at: Instant,
    hasher: xxhash_rust::xxh3::Xxh3,
    load: SharedLoad,
}

/// Has its own lock, because the event loops must not wait for the disk.
type SharedLoad = Arc<Mutex<Box<dyn BulkLoad>>>;

struct AcceptedChunk {
    rows: ChunkRows,
    /// The key prefix of the new generation.
    prefix: Vec<u8>,
    load: SharedLoad,
}

impl SnapshotReceiver {
    pub fn new(shared: Arc<GroupShared>, has_space: HasSpace) -> Self {
        Self {
            shared,
            has_space,
            incoming: Mutex::new(None),
            shortage: Mutex::new(None),
            space_backoff: Mutex::default(),
            last_generation: AtomicU32::new(0),
            bytes: AtomicU64::new(0),
            adopted: tokio::sync::Mutex::default(),
        }
    }

    /// Handles the last message of a snapshot and returns the encoded response.
    pub async fn install(&self, into: SnapshotTarget<'_>, from: NodeId, body: Bytes) -> Bytes {
        encode_reply(self.end(into, from, &body).await)
    }

    /// Like [`Self::install`], for all other messages. Blocks.
    pub fn store(&self, from: NodeId, kind: u8, body: Bytes) -> Bytes {
        encode_reply(match kind {
            rpc::KIND_SNAPSHOT_BEGIN => self.begin(from, &body),
            rpc::KIND_SNAPSHOT_STORED_CHUNK => self.stored_chunk(from, body),
            _ => self.chunk(from, &body),
        })
    }

    /// The response to a snapshot that must wait for others.
    pub fn busy() -> Bytes {
        encode_reply(Err("it is receiving other shards first".into()))
    }

    pub fn bytes_received(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether the disk has filled up during a transfer since the last complete one.
    pub fn has_run_out_of_space(&self) -> bool {
        self.space_backoff().failures > 0
    }

    /// The latest shortage since the previous call.
    pub fn take_shortage(&self) -> Option<SpaceShortage> {
        self.shortage.lock().expect("lock is not poisoned").take()
    }

    /// Delays the response to a chunk, and so the sender, while the store is behind. A stall would block every shard.
    pub async fn wait_for_store(&self) {
        let deadline = Instant::now() + CHUNK_DEADLINE / 2;
        while self.shared.store.compaction_load().is_backlogged && Instant::now() < deadline {
            tokio::time::sleep(BACKLOG_POLL).await;
        }
    }

    pub(in crate::raft) fn is_receiving(&self) -> bool {
        self.lock().is_some()
    }

    /// Deletes the rows of a snapshot that its sender has abandoned.
    pub fn delete_abandoned(&self, now: Instant) -> Result<(), String> {
        let abandoned = self.lock().take_if(|it| now > it.received_at + TRANSFER_TIMEOUT);
        abandoned.map_or(Ok(()), |incoming| self.delete(incoming.generation))
    }

    /// Starts a snapshot, replacing any unfinished one.
    fn begin(&self, from: NodeId, body: &[u8]) -> Result<SnapshotReply, String> {
        let begin: SnapshotHeader = codec::decode(body).map_err(|e| e.to_string())?;
        let current = self.shared.with_meta(|meta| meta.generation);
        let generation = self
            .last_generation
            .load(Ordering::Relaxed)
            .max(current)
            .saturating_add(1);
        self.last_generation.store(generation, Ordering::Relaxed);
        self.abort()?;
        self.check_space(from, begin.vote)?;
        if self.space_backoff().until.is_some_and(|until| Instant::now() < until) {
            return Err("the previous snapshot did not fit on its disk; free some space there".into());
        }
        let KeyRange { from: first, to } = KeySpace {
            shard: self.shared.shard,
            generation,
        }
        .all();
        // The loaded files would have to be compacted through a needless deletion.
        if self
            .shared
            .store
            .view()
            .first(&first, &to)
            .map_err(|e| e.to_string())?
            .is_some()
        {
            self.delete(generation)?;
        }
        let incoming = IncomingSnapshot {
            load: Arc::new(Mutex::new(self.shared.store.clone().start_load())),
            from,
            begin,
            generation,
            next: 0,
            started_at: Instant::now(),
            received_at: Instant::now(),
            hasher: xxhash_rust::xxh3::Xxh3::new(),
        };
        *self.lock() = Some(incoming);
        Ok(SnapshotReply::Ok)
    }

    /// Deletes the rows of an unfinished snapshot.
    fn abort(&self) -> Result<(), String> {
        let unfinished = self.lock().take();
        unfinished.map_or(Ok(()), |incoming| self.delete(incoming.generation))
    }

    fn delete(&self, generation: u32) -> Result<(), String> {
        let shard = self.shared.shard;
        let KeyRange { from, to } = KeySpace { shard, generation }.all();
        self.write(vec![StateOp::DeleteRange { from, to }])
    }

    /// A snapshot must not use the disk space that this node's existing shards need.
    fn check_space(&self, from: NodeId, vote: RaftVote) -> Result<(), String> {
        if (self.has_space)() {
            return Ok(());
        }
        if let Some(incoming) = &*self.lock() {
            self.space_backoff().record_failure(incoming.started_at.elapsed());
        }
        self.abort()?;
        if vote.committed && vote.leader_id.voted_for == from {
            let (term, generation) = (vote.leader_id.term, self.shared.space().generation);
            *self.shortage.lock().expect("lock is not poisoned") = Some(SpaceShortage {
                at: Instant::now(),
                leader: from,
                term,
                generation,
            });
        }
        Err("its disk is nearly full; free some space there".into())
    }

    fn chunk(&self, from: NodeId, body: &[u8]) -> Result<SnapshotReply, String> {
        let AcceptedChunk { rows, prefix, .. } = self.accept_chunk(from, body)?;
        let ops = rows.into_iter().map(|(key, value)| StateOp::Put {
            key: [&prefix[..], &key[..]].concat(),
            value: value.into_vec(),
        });
        self.write(ops.collect())?;
        Ok(SnapshotReply::Ok)
    }

    fn stored_chunk(&self, from: NodeId, body: Bytes) -> Result<SnapshotReply, String> {
        let body = compression::decompress(body).map_err(|e| e.to_string())?;
        let body = body
            .strip_prefix(&[STORED_CHUNK_PREFIX])
            .ok_or("the chunk has an unknown format")?;
        let AcceptedChunk { rows, prefix, load } = self.accept_chunk(from, body)?;
        let mut rows = rows
            .iter()
            .map(|(key, value)| ([&prefix[..], &key[..]].concat(), &value[..]));
        let added = self
            .shared
            .unless_closed(|| load.lock().expect("lock is not poisoned").add(&mut rows));
        if let Err(error) = added {
            self.abort()?;
            return Err(error.to_string());
        }
        Ok(SnapshotReply::Ok)
    }

    /// Checks that a chunk is the next one, and that it fits on the disk.
    fn accept_chunk(&self, from: NodeId, body: &[u8]) -> Result<AcceptedChunk, String> {
        let chunk: SnapshotChunk = codec::decode(body).map_err(|e| e.to_string())?;
        let (generation, vote, load) = {
            let mut slot = self.lock();
            let incoming = slot
                .as_mut()
                .filter(|i| i.from == from && i.begin.session == chunk.session);
            let incoming = incoming.ok_or("superseded by another snapshot")?;
            if incoming.next != chunk.number {
                return Err(format!("received chunk {}, expected {}", chunk.number, incoming.next));
            }
            incoming.next += 1;
            incoming.hasher.update(body);
            incoming.received_at = Instant::now();
            (incoming.generation, incoming.begin.vote, incoming.load.clone())
        };
        self.check_space(from, vote)?;
        self.bytes.fetch_add(body.len() as u64, Ordering::Relaxed);
        let prefix = KeySpace {
            shard: self.shared.shard,
            generation,
        }
        .all()
        .from;
        Ok(AcceptedChunk {
            rows: chunk.rows,
            prefix,
            load,
        })
    }

    async fn end(&self, into: SnapshotTarget<'_>, from: NodeId, body: &[u8]) -> Result<SnapshotReply, String> {
        let end: SnapshotTrailer = codec::decode(body).map_err(|e| e.to_string())?;
        let incoming = {
            let mut slot = self.lock();
            slot.take_if(|i| i.from == from && i.begin.session == end.session)
        };
        let incoming = incoming.ok_or("superseded by another snapshot")?;
        if incoming.next != end.chunks || incoming.hasher.digest() != end.digest {
            self.delete(incoming.generation)?;
            return Err("the snapshot arrived incomplete".into());
        }
        let (shared, load) = (self.shared.clone(), incoming.load.clone());
        let finish = move || shared.unless_closed(|| load.lock().expect("lock is not poisoned").finish());
        if let Err(error) = self.shared.background.call(finish).await.and_then(|finished| finished) {
            self.delete(incoming.generation)?;
            return Err(error.to_string());
        }
        *self.space_backoff() = SpaceBackoff::default();
        let raft = match into {
            SnapshotTarget::Raft(raft) => raft,
            SnapshotTarget::Store => {
                let vote = incoming.begin.vote;
                self.adopt(incoming).await.map_err(|e| e.to_string())?;
                return Ok(SnapshotReply::Installed(vote));
            }
        };
        // A snapshot sent for a rebuild may arrive late with the vote of an earlier leader. If that was this node, it
        // would wrongly resume leadership.
        let vote = incoming.begin.vote;
        if !vote.committed || vote.leader_id.voted_for != from {
            self.delete(incoming.generation)?;
            return Err("the sender is not the leader".into());
        }
        let data = RaftSnapshotPayload::Received {
            generation: incoming.generation,
            terms: incoming.begin.terms,
        };
        let snapshot = SnapshotOf::<TypeConfig, RaftSnapshotPayload> {
            meta: incoming.begin.meta,
            snapshot: data,
        };
        let response: SnapshotResponse<TypeConfig> = raft
            .install_full_snapshot(incoming.begin.vote, snapshot)
            .await
            .map_err(|e| e.to_string())?;
        Ok(SnapshotReply::Installed(response.vote))
    }

    async fn adopt(&self, incoming: IncomingSnapshot) -> io::Result<()> {
        let mut adopted = self.adopted.lock().await;
        if *adopted {
            return Err(io::Error::other("another replica has already sent its state"));
        }
        let meta = GroupMeta {
            generation: incoming.generation,
            applied: incoming.begin.meta.last_log_id,
            membership: incoming.begin.meta.last_membership,
            terms: incoming.begin.terms,
        };
        self.shared.adopt(meta).await?;
        *adopted = true;
        Ok(())
    }

    fn write(&self, ops: Vec<StateOp>) -> Result<(), String> {
        self.shared.write(StateBatch { ops }).map_err(|e| e.to_string())
    }

    fn space_backoff(&self) -> MutexGuard<'_, SpaceBackoff> {
        self.space_backoff.lock().expect("lock is not poisoned")
    }

    fn lock(&self) -> MutexGuard<'_, Option<IncomingSnapshot>> {
        self.incoming.lock().expect("lock is not poisoned")
    }
}

fn encode_reply(result: Result<SnapshotReply, String>) -> Bytes {
    Bytes::from(codec::encode(&result.unwrap_or_else(SnapshotReply::Refused)))
}

#[cfg(test)]
#[path = "receiver_tests.rs"]
mod tests;
