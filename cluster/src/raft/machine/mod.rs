//! A group's replicated state: what openraft applies, kept in the node's state store.
//!
//! Effects of applied entries are held back in memory and *settled* now and then (docs/adr/0028):
//! one atomic write that carries the applied index with it. Whoever reads rows settles first. What
//! an application payload means is the business of [`GroupApplication`]; barriers and digest markers are ours.

mod application;
mod digests;
mod meta;
mod mismatched;
mod replay;
mod shared;
mod snapshots;
mod state_machine;
mod write_back;

pub use application::{
    CanonicalScan, FeedEnd, GroupApplication, RowWriter, PAYLOAD_APP, PAYLOAD_BARRIER, PAYLOAD_DELETE_JOB,
    PAYLOAD_DIGEST, PAYLOAD_FEED, PAYLOAD_RENUMBER,
};
pub use application::{CATALOG_VERSION_ROW, PAYLOAD_CATALOG_VERSION};
pub use digests::{hash_rows, DigestStatus};
pub use meta::{GroupMeta, RaftPosition};
pub use shared::GroupShared;
pub use state_machine::GroupMachine;
#[cfg(test)]
pub use state_machine::MetadataSnapshotBuilder;
