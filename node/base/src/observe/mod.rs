//! Observability of the node itself: logs, traces and metrics. Unrelated to device telemetry.

pub mod level;
pub mod log_tail;
mod log_targets;
pub mod logs;
pub mod metrics;
pub mod mqtt;
pub mod process;
pub mod recent;
pub mod sampler;
mod tenant_series;
pub mod trace;
