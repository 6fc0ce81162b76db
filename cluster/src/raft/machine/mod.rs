//! A group's replicated state: what openraft applies, kept in the node's state store.
//!
//! Effects of applied entries are held back in memory and *settled* now and then (docs/adr/0028):
//! one atomic write that carries the applied index with it. Whoever reads rows settles first. What
//! an application payload means is the business of [`Apply`]; barriers and digest markers are ours.

mod application;
mod digests;
mod meta;
mod mismatched;
mod replay;
mod settling;
mod shared;
mod snapshots;
mod state_machine;

pub use application::{
    Apply, FeedEnd, Rows, Telling, PAYLOAD_APP, PAYLOAD_BARRIER, PAYLOAD_DIGEST, PAYLOAD_FEED, PAYLOAD_FORGET,
    PAYLOAD_RENUMBER,
};
pub use application::{CATALOG_VERSION_ROW, PAYLOAD_CATALOG_VERSION};
pub use digests::{hash_rows, Digest};
pub use meta::{GroupMeta, Position};
pub use shared::GroupShared;
pub use state_machine::GroupMachine;
#[cfg(test)]
pub use state_machine::MetaOnly;
