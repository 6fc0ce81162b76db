//! A shard: the replicated event log of a set of devices, and the runtime that serves them on the leader.
//!
//! `apply` maintains the rows on every replica; `journal` and `runtime` serve the devices on the leader.

pub mod alarms;
pub(crate) mod aliases;
pub mod apply;
pub mod batch;
mod batch_reader;
mod cache;
pub mod capitals;
pub mod census;
pub mod conflicts;
pub mod due;
pub mod erased_device;
pub mod excess;
pub mod expiry;
pub mod fence;
pub mod job_executions;
pub mod journal;
pub mod late_deliveries;
pub mod live;
pub mod messages;
pub mod metering;
mod outages;
pub mod outbox;
pub mod packs;
pub mod presence;
pub mod proposal_scheduler;
pub mod quarantine;
pub mod reads;
pub mod renumbering;
pub mod replication;
mod reused_ids;
pub mod rows;
pub mod runtime;
pub mod search;
pub mod size_limit;
pub mod stages;
mod tallies;
pub(crate) mod telemetry_scan;
pub mod telemetry_sizes;
mod tenant_gate;
pub mod tombstones;
mod trim_scanner;

#[cfg(test)]
mod tests;
