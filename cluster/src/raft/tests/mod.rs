//! Promises of one Raft group: its log, its state, its snapshots, its replicas together.

mod crashes;
mod elections;
mod group;
mod log;
mod membership;
mod quiescence;
mod suite;
mod truncation;
