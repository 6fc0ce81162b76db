//! A group's replicated state machine, stored in the node's state store.
//!
//! The effects of applied entries are buffered in memory and periodically *written back* in one atomic write together
//! with the applied index (docs/internals/adr/0028). Readers of rows must write back first. [`GroupApplication`]
//! interprets application payloads; this module handles barriers and digest markers.

mod application;
mod digests;
mod halt;
mod meta;
mod mismatched;
mod overlay;
mod replay;
mod shared;
mod snapshots;
mod state_machine;
mod write_back;

pub use application::{
    row_by_row, CanonicalScan, GroupApplication, RowWriter, StoreAccess, PAYLOAD_BARRIER, PAYLOAD_DIGEST,
};
pub use digests::{hash_rows, DigestStatus};
pub use halt::undecodable;
pub use meta::{GroupMeta, RaftPosition};
pub use shared::GroupShared;
pub use state_machine::GroupMachine;
#[cfg(test)]
pub use state_machine::MetadataSnapshotBuilder;
