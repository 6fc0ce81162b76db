//! Archives telemetry as Parquet files, exactly once (`docs/internals/adr/0093`).
//!
//! A tenant's *manifest* lists its files and, for each shard, the position up to which they contain its telemetry. Both
//! change in one commit. This crate decides and commits; `holdfast-worker` processes encode and decode the files.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // file and network I/O use the real clock

mod adoption;
mod blocks;
mod checkpoint;
mod cleanup;
mod columns;
mod completeness;
mod coverage;
mod deletions;
mod device_index;
mod error;
mod flush;
mod folder;
mod health;
mod iceberg;
mod listing;
#[cfg(test)]
mod longevity;
mod maintenance;
mod manifest;
mod mirror;
mod ownership;
mod page;
mod planner;
mod policy;
mod reader;
mod redecode;
mod scheduler;
mod search;
mod service;
mod snapshot;
mod status;
mod task;
mod tenant;
mod upkeep;
mod verification;
mod worker;

pub use columns::ColumnEdit;
pub use coverage::{ExpiringPolicy, MessageSelection, RangeCoverage};
pub use deletions::{DeletionState, ErasedRows, ErasureScope, ExpiredErasures};
pub use error::{describe_call_error, ArchiveError};
pub use health::ArchiveProblems;
pub use listing::FileListing;
pub use mirror::{ArchiveLink, PeerError, PeerResult};
pub use policy::{PolicyOptions, PolicyPreview, RetentionPolicy};
pub use search::{ArchiveFindings, SearchPurpose, TableFindings};
pub use service::{Archive, ArchiveSettings};
pub use snapshot::{TableSnapshot, UnarchivedRows};
pub use worker::{WorkerProcess, WorkerProgram};
