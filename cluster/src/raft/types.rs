//! The openraft type configuration. All groups share it, so openraft is compiled only once.

use std::fmt;

use actors::id::NodeId;
use bytes::Bytes;
use openraft::raft::responder::Responder;
use openraft_rt::deterministic_rng::DeterministicRng;
use serde::{Deserialize, Serialize};

use super::runtime::RaftRuntime;

/// Standard Raft (one leader per term), so that (term, index) permanently identifies an entry.
#[derive(Debug, Clone, Copy, Default, Eq, PartialEq, Ord, PartialOrd)]
pub struct TypeConfig {}

impl openraft::RaftTypeConfig for TypeConfig {
    type D = RaftPayload;
    type R = ApplyResult;
    type NodeId = u64;
    type Node = ();
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = RaftMembership;
    type MembershipEdit = openraft::impls::ChangeMembers<u64, ()>;
    type Payload = EntryPayload;
    type Entry = openraft::impls::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = DeterministicRng<RaftRuntime>;
    type Responder<T>
        = CompletionCallback<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub type RaftVote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub type RaftEntry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub type EntryPayload = openraft::impls::EntryPayload<RaftPayload, RaftMembership>;
pub type RaftMembership = openraft::impls::Membership<u64, ()>;
pub type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub type RaftHandle = openraft::Raft<TypeConfig, super::machine::GroupMachine>;
pub type WriteResult = openraft::raft::ClientWriteResult<TypeConfig>;
pub type ClientWriteError = openraft::errors::ClientWriteError<TypeConfig>;

pub fn term_of(id: &LogId) -> u64 {
    id.committed_leader_id().term
}

/// The uncompressed size, in which all limits on entries are counted.
pub fn payload_len(payload: &EntryPayload) -> usize {
    match payload {
        EntryPayload::Normal(payload) => crate::storage::compression::original_len(&payload.0),
        _ => 0,
    }
}

/// The input of a group's state machine, encoded once by the leader.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftPayload(#[serde(with = "serde_bytes_shared")] pub Bytes);

impl fmt::Debug for RaftPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl fmt::Display for RaftPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The result of applying one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyResult {
    /// Positions, within the batch, of items whose version did not match their device; they changed nothing.
    pub mismatched: Vec<u32>,
    /// Positions of items that were applied in part and quarantined their device.
    pub quarantined: Vec<u32>,
}

impl ApplyResult {
    /// The result of an entry with a single command.
    pub fn of_command(is_accepted: bool) -> Self {
        Self {
            mismatched: if is_accepted { Vec::new() } else { vec![0] },
            quarantined: Vec::new(),
        }
    }
}

/// The progress of a group, as its leader measures it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ShardProgress {
    /// The voters that have recently stored all committed entries, including the leader.
    pub in_sync: Vec<NodeId>,
    /// Connected voters that have been out of sync for several seconds.
    pub lagging: Vec<NodeId>,
    /// `None` without recent commits.
    pub commit_latency_ms: Option<u32>,
    /// The receiver of each snapshot in progress, and the bytes sent to it.
    pub snapshots: Vec<(NodeId, u64)>,
}

/// Passes the result of a write directly to the proposer's callback, which avoids a channel per write.
pub struct CompletionCallback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> CompletionCallback<T> {
    pub fn new(done: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(done))
    }
}

impl<T: openraft::OptionalSend + 'static> Responder<TypeConfig, T> for CompletionCallback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

mod serde_bytes_shared {
    use bytes::Bytes;
    use serde::{Deserializer, Serializer};

    pub fn serialize<S: Serializer>(bytes: &Bytes, s: S) -> Result<S::Ok, S::Error> {
        serde_bytes::serialize(bytes.as_ref(), s)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Bytes, D::Error> {
        serde_bytes::deserialize::<Vec<u8>, D>(d).map(Bytes::from)
    }
}
