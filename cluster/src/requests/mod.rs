//! Requests between nodes, other than Raft messages.
//!
//! Each request is a type that implements [`NodeRequest`], which defines its response type and its handler. To add one,
//! define it next to related requests and append it to [`protocol::Query`].

pub mod alarms;
pub mod archive;
pub mod archive_deletions;
mod batch;
pub mod catalog;
mod client;
pub mod consumer_sessions;
pub mod control;
pub mod dead_letters;
pub mod delivery_errors;
pub mod dependencies;
pub mod device_trace;
pub mod devices;
pub mod driver_contacts;
pub mod edge_children;
pub mod edges;
pub mod erasure;
pub mod feed;
pub mod groups;
pub mod images;
pub mod jobs;
pub mod logins;
pub mod node;
pub mod protocol;
pub mod rebuilds;
pub mod replicas;
pub mod scrubbing;
pub mod security;
mod service;
pub mod settings;
pub mod slos;
pub mod spellings;
pub mod stamps;
#[cfg(test)]
mod tests;
pub mod unevaluated;
pub mod usage;

use std::future::Future;

use actors::ports::CallError;

pub use client::RpcClient;
use protocol::{AnyRequest, AnyResponse};
pub(crate) use service::barrier;
pub use service::{RequestService, SNAPSHOT_SENDS_MAX};

/// A request to one node. Its fields are the wire payload.
pub trait NodeRequest: Into<AnyRequest> + Clone + Send + Sync + 'static {
    type Response: Into<AnyResponse> + TryFrom<AnyResponse>;

    /// Handles the request on this node.
    ///
    /// # Errors
    /// `NotLeader` if this node is not responsible; the request then had no effect.
    fn handle(self, service: &RequestService) -> impl Future<Output = Result<Self::Response, CallError>> + Send;

    /// Whether a retry is unsafe: a delayed first attempt could undo or repeat a change that a client has since
    /// observed.
    fn is_retry_unsafe(&self) -> bool {
        false
    }
}
