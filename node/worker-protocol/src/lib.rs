//! The interface between a node and its `holdfast-worker` processes (`docs/internals/adr/0092`).
//!
//! A node starts `holdfast-worker files|sql --protocol N --memory-bytes N` with an empty environment and a Unix socket
//! as standard input. The worker has no credentials: it reads and writes only through the node. Messages are
//! [frames](frame). They are never stored, so both programs must have the same [`VERSION`].

pub mod admission;
pub mod deletion;
pub mod field_path;
pub mod file;
pub mod frame;
pub mod pack;
pub mod rollup_sources;
pub mod row;
pub mod schema;
pub mod search;
pub mod sql;
mod stored;
pub mod task;
pub mod unstored;

/// Increment it whenever a message changes.
pub const VERSION: u32 = 6;
