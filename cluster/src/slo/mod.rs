//! Service level objectives: their definition, the counters on each node, and the stored history
//! (`docs/internals/adr/0105`). `node/slo` evaluates them.

mod backlog;
mod counters;
mod definition;
mod freeze;
pub mod history;
mod listener_use;
mod measurements;
mod probes;
mod status;

pub use backlog::{DeviceBacklog, BACKLOG_PAUSE_MAX, BACKLOG_TIME_MAX};
pub use counters::{Disruption, EventCounts, RecoveryCounts, SliCounters, SliSample, TenantGauges, RECOVERY_PERIOD};
pub use definition::{BudgetingMethod, Objective, SloIndicator, SloKeyError};
pub use freeze::LastFreeze;
pub use listener_use::{ListenerSet, ListenerUse, UnidentifiedRefusals};
pub use measurements::{slo_of_history, EarlierMeasurement};
pub use probes::{add_probe_source, is_probe_source, ProbeState, ProbeSubject, PROBE_DEVICE};
pub use status::{BurnLevel, BurnRule, SloStatus};

/// Stores the history of all SLOs. Unlike the catalog, a shard is replicated to standbys entry by entry.
pub const HISTORY_SHARD: actors::id::ShardId = actors::id::ShardId(0);
/// Of an SLO's stored definition.
pub const DEFINITION_BYTES_MAX: usize = 16 << 10;
