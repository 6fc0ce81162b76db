//! The cluster layer of one node: opens the stores, transport and Raft groups, and runs their background tasks.

pub mod bootstrap;
mod catching_up;
pub mod damage_handler;
mod definition_cache;
pub mod disk;
#[cfg(test)]
mod disk_fault_tests;
pub mod downlink_counters;
pub mod edge_repair;
mod edge_space;
mod expired_space;
pub mod flusher;
mod full_disks;
pub mod health_monitor;
mod heartbeat;
mod lag_monitor;
pub mod leader_announcer;
pub mod leader_balancer;
pub mod ledger;
pub mod levels;
mod log_retention;
pub mod peers;
#[cfg(feature = "planted")]
mod planted;
pub mod policy_installer;
mod quarantine_monitor;
mod reachability;
pub mod rebalancer;
pub mod rebuild;
pub mod rejoin;
mod replica_removal;
pub mod replicas;
pub mod reports;
pub mod running;
mod schema_cache;
pub mod scrub;
mod size_retention;
mod slow_node;
mod snapshot_space;
mod space_reclaimer;
mod stagger;
pub mod stale_data;
mod stall;
pub mod start;
mod startup_catch_up;
pub mod tasks;
mod tombstone_purger;
