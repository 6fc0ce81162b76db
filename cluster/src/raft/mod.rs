//! Adapts openraft's types, storage, network and state machine to this crate, for one Raft group.
//!
//! This is the only module that uses openraft's traits. Payloads are opaque here; shards and the catalog interpret them
//! through [`machine::GroupApplication`].

mod append;
pub mod catch_up;
mod election;
mod election_timer;
pub mod group;
pub mod heartbeat;
mod in_sync;
pub mod key_space;
pub mod leader_liveness;
pub mod log;
pub mod machine;
pub mod membership;
pub mod network;
mod purge;
mod quiescence;
mod quorum;
pub mod retire;
pub mod rpc;
mod runtime;
pub mod snapshot;
mod snapshot_pacer;
mod tail;
#[cfg(test)]
mod tests;
pub mod types;
