//! Device traces (`docs/internals/adr/0118`). Protocols report events to a [`DeviceTracer`], each node buffers them,
//! and the node that serves the operator polls all buffers with a [`TraceCollector`]. Nothing is stored.
//!
//! Like logs and metrics, the buffers belong to the process, so that a connection needs no handle to them.
#![allow(clippy::disallowed_methods)] // traces measure real time

mod buffers;
mod collector;
pub mod redact;
pub mod rejections;
#[cfg(test)]
mod tests;
mod tracer;

pub use buffers::{is_active, poll};
pub use collector::{NodeTraceRecord, TraceCollector, TracePeers};
pub use tracer::{CommandTimer, DeviceTracer, TraceEventKind};
