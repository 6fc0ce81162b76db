//! Wire encoding of Raft messages. Appends reuse the log encoding of their entries.

use actors::id::ShardId;
use actors::wire::codec;
use bytes::{Bytes, BytesMut};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use super::log::{decode_entry, entry_body, put_entry, ENTRY_HEADER_LEN};
use super::types::{LogId, RaftVote, TypeConfig};

pub const KIND_APPEND: u8 = 1;
pub const KIND_VOTE: u8 = 2;
pub const KIND_PRE_VOTE: u8 = 3;
pub const KIND_TRANSFER: u8 = 4;
pub const KIND_SNAPSHOT_BEGIN: u8 = 5;
pub const KIND_SNAPSHOT_CHUNK: u8 = 6;
pub const KIND_SNAPSHOT_END: u8 = 7;
/// The node heartbeat, which has no envelope. See [`super::heartbeat`].
pub const KIND_HEARTBEAT: u8 = 8;
/// A chunk with rows as they are stored. Requires [`actors::level::Level::STORED_SNAPSHOTS`].
pub const KIND_SNAPSHOT_STORED_CHUNK: u8 = 9;

pub fn is_snapshot(kind: u8) -> bool {
    matches!(
        kind,
        KIND_SNAPSHOT_BEGIN | KIND_SNAPSHOT_CHUNK | KIND_SNAPSHOT_STORED_CHUNK | KIND_SNAPSHOT_END
    )
}

#[derive(Serialize, Deserialize)]
struct AppendHead {
    vote: RaftVote,
    prev_log_id: Option<LogId>,
    leader_commit: Option<LogId>,
    entries: u32,
}

/// A vote or pre-vote request, in the encoding of all released versions.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct WireVoteRequest {
    pub vote: RaftVote,
    pub last_log_id: Option<LogId>,
    /// The leader has asked the candidate to take over.
    pub is_transfer: bool,
}

impl WireVoteRequest {
    pub fn of(request: &VoteRequest<TypeConfig>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    /// The encoding does not name the transferring leader, so a transfer overrides the lease of the voter's leader.
    pub fn for_voter_with(self, current: RaftVote) -> VoteRequest<TypeConfig> {
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: self.is_transfer.then_some(current),
        }
    }
}

/// The response to an append, in the encoding of all released versions.
#[derive(Serialize, Deserialize)]
pub(super) enum WireAppendResponse {
    Success,
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(RaftVote),
}

impl WireAppendResponse {
    pub fn of(result: &AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(*vote),
        }
    }

    /// Returns `None` if this is not a possible response to `request`.
    pub fn into_result(self, request: &AppendEntriesRequest<TypeConfig>) -> Option<AppendResult<TypeConfig>> {
        Some(match self {
            Self::Success => Ok(request.last_log_id()),
            Self::PartialSuccess(last) => Ok(last),
            Self::Conflict => Err(AppendError::Conflict {
                log_id: request.prev_log_id?,
                hint: None,
            }),
            Self::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// `shard u16 LE | body`
pub fn envelope(shard: ShardId, body: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(2 + body.len());
    out.extend_from_slice(&shard.0.to_le_bytes());
    out.extend_from_slice(body);
    out.freeze()
}

/// Splits a message into its shard and body.
pub fn open_envelope(mut bytes: Bytes) -> Option<(ShardId, Bytes)> {
    if bytes.len() < 2 {
        return None;
    }
    let body = bytes.split_off(2);
    Some((ShardId(u16::from_le_bytes([bytes[0], bytes[1]])), body))
}

pub fn encode_append(shard: ShardId, rpc: &AppendEntriesRequest<TypeConfig>) -> Bytes {
    let head = AppendHead {
        vote: rpc.vote,
        prev_log_id: rpc.prev_log_id,
        leader_commit: rpc.leader_commit,
        entries: u32::try_from(rpc.entries.len()).expect("openraft bounds the entries of one append"),
    };
    let head = codec::encode(&head);
    let bodies: Vec<_> = rpc.entries.iter().map(entry_body).collect();
    let entries: usize = bodies.iter().map(|(_, body)| 4 + ENTRY_HEADER_LEN + body.len()).sum();
    let mut out = Vec::with_capacity(2 + 4 + head.len() + entries);
    out.extend_from_slice(&shard.0.to_le_bytes());
    put_len(&mut out, head.len());
    out.extend_from_slice(&head);
    for (entry, (kind, body)) in rpc.entries.iter().zip(&bodies) {
        put_len(&mut out, ENTRY_HEADER_LEN + body.len());
        put_entry(&mut out, &entry.log_id, *kind, body);
    }
    Bytes::from(out)
}

/// Returns `None` if the message is malformed or truncated.
pub fn decode_append(mut body: Bytes) -> Option<AppendEntriesRequest<TypeConfig>> {
    let head: AppendHead = codec::decode(&take_chunk(&mut body)?).ok()?;
    let mut entries = Vec::with_capacity(head.entries.min(4096) as usize);
    for _ in 0..head.entries {
        entries.push(decode_entry(&take_chunk(&mut body)?).ok()?);
    }
    body.is_empty().then_some(AppendEntriesRequest {
        vote: head.vote,
        prev_log_id: head.prev_log_id,
        leader_commit: head.leader_commit,
        entries,
    })
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    let len = u32::try_from(len).expect("a chunk is far below 4 GiB");
    out.extend_from_slice(&len.to_le_bytes());
}

fn take_chunk(body: &mut Bytes) -> Option<Bytes> {
    if body.len() < 4 {
        return None;
    }
    let len = u32::from_le_bytes([body[0], body[1], body[2], body[3]]) as usize;
    if body.len() - 4 < len {
        return None;
    }
    let mut chunk = body.split_to(4 + len);
    Some(chunk.split_off(4))
}

#[cfg(test)]
mod tests {
    use openraft::raft::{TransferLeaderRequest, VoteResponse};

    use super::*;
    use crate::raft::log::log_id;

    /// Released versions encode each message as this sequence of fields.
    #[test]
    fn encodings_match_the_released_versions() {
        let (vote, last) = (RaftVote::new(7, 2), Some(log_id(6, 300)));
        let (vote_fields, last_fields) = ((7u64, Some(2u64), false), Some((6u64, 300u64)));
        let request = WireVoteRequest {
            vote,
            last_log_id: last,
            is_transfer: true,
        };
        for (actual, expected) in [
            (
                codec::encode(&request),
                codec::encode(&(vote_fields, last_fields, true)),
            ),
            (
                codec::encode(&VoteResponse::<TypeConfig>::new(vote, last, true)),
                codec::encode(&(vote_fields, true, last_fields)),
            ),
            (
                codec::encode(&TransferLeaderRequest::<TypeConfig>::new(vote, 3, last)),
                codec::encode(&(vote_fields, 3u64, last_fields)),
            ),
            (codec::encode(&WireAppendResponse::Success), codec::encode(&0u32)),
            (codec::encode(&WireAppendResponse::Conflict), codec::encode(&2u32)),
            (
                codec::encode(&WireAppendResponse::HigherVote(vote)),
                codec::encode(&(3u32, vote_fields)),
            ),
        ] {
            assert_eq!(actual, expected);
        }
    }
}
