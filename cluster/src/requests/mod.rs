//! What nodes ask of one another besides Raft.
//!
//! A question is a type of its own, tied to its answer by [`NodeRequest`], which also says how a node answers it. To add
//! one, write it beside those of its kind and append it to [`protocol::Query`].

pub mod alarms;
pub mod catalog;
mod client;
pub mod consumer_sessions;
pub mod dead_letters;
pub mod delivery_errors;
pub mod devices;
pub mod driver_contacts;
pub mod feed;
pub mod groups;
pub mod images;
pub mod jobs;
pub mod node;
pub mod protocol;
pub mod rebuilds;
pub mod replicas;
pub mod scrubbing;
mod service;
#[cfg(test)]
mod tests;
pub mod unevaluated;

use std::future::Future;

use actors::ports::CallError;

pub use client::RpcClient;
use protocol::{AnyRequest, AnyResponse};
pub(crate) use service::barrier;
pub use service::{RequestService, SNAPSHOT_SENDS_MAX};

/// A question to one node; its fields are what is sent.
pub trait NodeRequest: Into<AnyRequest> + Clone + Send + Sync + 'static {
    type Response: Into<AnyResponse> + TryFrom<AnyResponse>;

    /// Answers as this node.
    ///
    /// # Errors
    /// `NotLeader` when this node is not the one to ask; nothing was done then.
    fn handle(self, service: &RequestService) -> impl Future<Output = Result<Self::Response, CallError>> + Send;

    /// Whether a late first attempt could undo, or do again, what somebody saw done since.
    fn is_retry_unsafe(&self) -> bool {
        false
    }
}
