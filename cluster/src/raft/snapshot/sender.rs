//! Reads a pinned view of a shard and streams it to another node in pipelined, rate-limited chunks.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use actors::id::NodeId;
use actors::level::Level;
use actors::wire::codec;
use bytes::Bytes;
use openraft::type_config::alias::SnapshotOf;
use serde::Serialize;

use super::{
    ChunkRows, RaftSnapshotPayload, SnapshotChunk, SnapshotHeader, SnapshotReply, SnapshotTrailer, CHUNK_DEADLINE,
    STORED_CHUNK_PREFIX,
};
use crate::raft::catch_up::CatchUpLimits;
use crate::raft::key_space::KeySpace;
use crate::raft::machine::GroupShared;
use crate::raft::purge::{LogHolds, TransferProgress};
use crate::raft::rpc;
use crate::raft::types::{RaftVote, TypeConfig};
use crate::storage::compression::ValueCompressor;
use crate::storage::keys::{self, KeyRange};
use crate::storage::StateView;
use crate::transport::{SendError, TrafficClass, Transport};

/// Bytes of rows in one chunk.
const CHUNK_BYTES: usize = 256 * 1024;
/// Unacknowledged chunks of one snapshot.
const CHUNKS_IN_FLIGHT_MAX: usize = 8;
/// How long a receiver may take to switch generations and flush.
const INSTALL_DEADLINE: Duration = Duration::from_secs(120);

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error(transparent)]
    Send(#[from] SendError),
    #[error("failed to read the snapshot: {0}")]
    Read(#[from] io::Error),
    #[error("the receiver rejected the snapshot: {0}")]
    Refused(String),
    #[error("the log was purged beyond the snapshot, for an erasure or for lack of space")]
    Outdated,
}

/// Streams one snapshot to one follower.
pub(in crate::raft) struct SnapshotSender<'a> {
    pub limits: &'a CatchUpLimits,
    pub holds: &'a LogHolds,
    pub transport: &'a Transport,
    pub shared: &'a GroupShared,
    pub target: NodeId,
}

impl SnapshotSender<'_> {
    /// # Errors
    /// Fails if the follower is unreachable or rejects the snapshot. openraft retries from the start.
    pub async fn send(
        &self,
        vote: RaftVote,
        snapshot: SnapshotOf<TypeConfig, RaftSnapshotPayload>,
    ) -> Result<RaftVote, TransferError> {
        let RaftSnapshotPayload::View {
            view,
            generation,
            terms,
        } = snapshot.snapshot
        else {
            return Err(TransferError::Refused("this snapshot has no rows to send".into()));
        };
        // The receiver identifies a transfer by this session and the sender's id.
        let session = self.shared.next_session();
        let progress = self
            .holds
            .start_transfer(self.target, snapshot.meta.last_log_id.map_or(0, |id| id.index));
        let begin = SnapshotHeader {
            session,
            vote,
            meta: snapshot.meta,
            terms,
        };
        self.request(rpc::KIND_SNAPSHOT_BEGIN, &begin, CHUNK_DEADLINE).await?;
        let (chunks, digest) = self.send_rows(session, view, generation, &progress).await?;
        match self
            .request(
                rpc::KIND_SNAPSHOT_END,
                &SnapshotTrailer {
                    session,
                    chunks,
                    digest,
                },
                INSTALL_DEADLINE,
            )
            .await?
        {
            SnapshotReply::Installed(vote) => Ok(vote),
            _ => Err(TransferError::Refused(
                "the receiver did not install the snapshot".into(),
            )),
        }
    }

    async fn send_rows(
        &self,
        session: u64,
        mut view: Box<dyn StateView>,
        generation: u32,
        progress: &TransferProgress<'_>,
    ) -> Result<(u64, u64), TransferError> {
        let KeyRange { mut from, to } = KeySpace {
            shard: self.shared.shard,
            generation,
        }
        .all();
        let is_stored = self.limits.level.get() >= Level::STORED_SNAPSHOTS;
        let kind = if is_stored {
            rpc::KIND_SNAPSHOT_STORED_CHUNK
        } else {
            rpc::KIND_SNAPSHOT_CHUNK
        };
        let mut hasher = Box::new(xxhash_rust::xxh3::Xxh3::new());
        let (mut number, mut in_flight) = (0, VecDeque::new());
        loop {
            let to = to.clone();
            let read = self.limits.worker.call(move || {
                let (rows, next) = read_chunk(&*view, &from, &to, is_stored)?;
                let mut body = codec::encode(&SnapshotChunk { session, number, rows });
                hasher.update(&body);
                if is_stored {
                    body.insert(0, STORED_CHUNK_PREFIX);
                    body = ValueCompressor::default().compress(body);
                }
                io::Result::Ok((view, hasher, body, next))
            });
            let (body, next);
            (view, hasher, body, next) = read.await??;
            number += 1;
            tokio::time::sleep_until(self.limits.schedule_chunk(body.len())).await;
            in_flight.push_back((body.len() as u64, self.start_request(kind, &body, CHUNK_DEADLINE).await));
            let pending_max = if next.is_some() { CHUNKS_IN_FLIGHT_MAX - 1 } else { 0 };
            for (bytes, response) in in_flight.drain(..in_flight.len().saturating_sub(pending_max)) {
                self.reply(response).await?;
                progress.advance(bytes);
            }
            match next {
                Some(_) if progress.is_outdated() => return Err(TransferError::Outdated),
                Some(key) => from = key,
                None => return Ok((number, hasher.digest())),
            }
        }
    }

    async fn request<T: Serialize>(
        &self,
        kind: u8,
        value: &T,
        deadline: Duration,
    ) -> Result<SnapshotReply, TransferError> {
        self.reply(self.start_request(kind, &codec::encode(value), deadline).await)
            .await
    }

    /// Sends a request as soon as it fits into the peer's window.
    async fn start_request(&self, kind: u8, body: &[u8], deadline: Duration) -> PendingSnapshotReply {
        let (peer, body) = (self.limits.peer(self.target), rpc::envelope(self.shared.shard, body));
        let window = peer.reserve(body.len()).await;
        let deadline = deadline + peer.transmit_time_max(body.len());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = Box::new(move |response| drop((sender.send(response), window)));
        self.transport
            .request_with(self.target, TrafficClass::Snapshot, kind, body, deadline, done);
        receiver
    }

    async fn reply(&self, response: PendingSnapshotReply) -> Result<SnapshotReply, TransferError> {
        let bytes = response.await.unwrap_or(Err(SendError::NoResponse(self.target)))?;
        match codec::decode(&bytes) {
            Ok(SnapshotReply::Refused(reason)) => Err(TransferError::Refused(reason)),
            Ok(reply) => Ok(reply),
            Err(e) => Err(TransferError::Refused(e.to_string())),
        }
    }
}

type PendingSnapshotReply = tokio::sync::oneshot::Receiver<Result<Bytes, SendError>>;

/// Reads one chunk starting at `from`, with keys relative to the generation. Also returns the key to resume at.
pub(super) fn read_chunk(
    view: &dyn StateView,
    from: &[u8],
    to: &[u8],
    is_stored: bool,
) -> io::Result<(ChunkRows, Option<Vec<u8>>)> {
    let mut rows = ChunkRows::new();
    let mut bytes = 0;
    let mut next = None;
    let scan = if is_stored {
        <dyn StateView>::scan_stored
    } else {
        <dyn StateView>::scan
    };
    scan(view, from, to, &mut |key, value| {
        if bytes >= CHUNK_BYTES {
            next = Some(key.to_vec());
            return false;
        }
        bytes += key.len() + value.len();
        let key = serde_bytes::ByteBuf::from(&key[keys::GENERATION_PREFIX_LEN..]);
        rows.push((key, serde_bytes::ByteBuf::from(value)));
        true
    })?;
    #[cfg(feature = "planted")]
    if next.is_none() && actors::planted::is(actors::planted::Planted::ShortSnapshot) {
        rows.truncate(rows.len() / 2);
    }
    Ok((rows, next))
}
