//! What operators want of many devices, as one device knows it: its shares of jobs, and the settings that standing
//! configurations hold.
//!
//! The rules are in `decide/shares.rs` and `decide/settings.rs`. Knows nothing of other devices, waves or counts.

mod active;
mod execution;
mod paths;
mod undo;
mod window;

pub use active::{
    rollout_position, ActiveJob, ActiveJobSet, Configuration, ConfigurationSettings, JobAction, JobHalt,
    SuccessCriterion, POSITIONS_END,
};
pub use execution::{
    DeviceJobs, ExecutionCounts, ExecutionReason, ExecutionRequest, ExecutionState, JobExecution, JobId, ManagedPath,
    MethodCallResult, DETAIL_BYTES_MAX, OPEN_EXECUTIONS_MAX,
};
pub(super) use paths::{leaves, satisfies_patch, value_at};
pub use undo::{PatchUndo, ReplacedValue};
pub use window::{MaintenanceWindow, WindowTimeZone};
