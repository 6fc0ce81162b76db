//! One Raft group: openraft's types, storage, network and state machine, tied to ours.
//!
//! The only module that names openraft's traits. It moves opaque payloads: what a shard or the
//! catalog does with them is behind [`machine::GroupApplication`].

mod append;
mod election;
pub mod group;
pub mod heartbeat;
pub mod leader_liveness;
pub mod log;
pub mod machine;
pub mod membership;
pub mod network;
mod quiescence;
mod quorum;
pub mod retire;
pub mod rpc;
pub mod runtime;
pub mod snapshot;
mod tail;
#[cfg(test)]
mod tests;
pub mod types;
