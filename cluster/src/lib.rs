//! The replicated state of a cluster: shards as Raft groups, node storage, the shard map and the transport between
//! nodes.
//!
//! The `node` crates use [`Cluster`] and the plain types of [`api`]; openraft and RocksDB are not exposed.

pub mod active_consumers;
pub mod admin;
pub mod api;
pub mod audit;
mod background;
pub mod catalog;
pub mod child_ids;
mod clock;
pub mod config;
pub mod data_keys;
mod disk;
pub mod edge_admission;
pub mod edge_links;
mod edge_shares;
pub mod env;
mod erasure;
pub mod fatal;
mod feed;
pub mod fitness;
pub mod freshness;
mod handle;
pub mod images;
pub mod keys;
pub mod metrics_history;
mod node;
mod one_of;
mod payload;
pub mod quota;
mod raft;
pub mod replica;
pub mod requests;
mod router;
pub mod services;
mod shard;
mod shared_packs;
mod skip_index;
pub mod slo;
mod startup;
pub mod state_kinds;
pub mod test_leases;
#[cfg(test)]
mod testing;
pub mod write_gate;

pub use address::NodeAddress;
pub use clock::{EARLIEST as CLOCK_EARLIEST, OFFSET_MAX_MS as CLOCK_OFFSET_MAX_MS};
pub use cluster_base::{address, aligned_tick, faults, task_panics};
pub use cluster_storage as storage;
pub use cluster_transport as transport;
pub use erasure::{ErasureMatcher, ErasureVerdict};
pub use handle::{logins::LoginClaim, retention_forecast::RetentionForecast, Cluster};
pub use node::rejoin;
pub use node::replicas::own_version;
pub use router::TraceSource;
pub use services::feed::ConsumerLag;
