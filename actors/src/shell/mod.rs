//! The actor runtime: one actix actor per active device, the host of a shard's actors, and ractor supervision of
//! long-lived tasks (`supervisor`).
//!
//! Callers use a [`ShardHost`] or a [`SupervisorHandle`] and never see a mailbox. This module has no access to Raft,
//! disks or sockets: events go to an `EventJournal`, and state is loaded from a `DeviceStateSource`.

mod admission;
mod device_actor;
mod downlink;
mod host;
mod idle;
mod live_policy;
mod run_on;
mod spawn;
pub mod supervisor;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use device_actor::{Decide, DeviceActorEnv};
pub use host::{HostCounts, HostLimits, HostParts, ShardHost, PROBE_TENANT};
pub use live_policy::LivePolicy;
pub use run_on::run_on;
pub use spawn::{local_set_spawner, DeviceSpawner, DeviceTask};
pub use supervisor::{
    RestartPolicy, StopSignal, SupervisedTask, Supervisor, SupervisorHandle, TaskError, TaskEscalation,
};
