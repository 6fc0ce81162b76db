//! Tests of a Raft group's guarantees: log, state, snapshots and replication.

mod crashes;
mod elections;
mod group;
mod halt;
mod log;
mod membership;
mod quiescence;
mod suite;
mod truncation;
