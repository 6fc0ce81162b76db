//! What nodes ask of one another besides Raft.
//!
//! A question is a type of its own, tied to its answer by [`Request`], which also says how a node answers it. To add
//! one, write it beside those of its kind and append it to [`protocol::Ask`].

pub mod alarms;
mod asking;
pub mod catalog;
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

pub use asking::Asking;
use protocol::{Ask, Told};
pub(crate) use service::barrier;
pub use service::{Service, SENDING_MAX};

/// A question to one node; its fields are what is sent.
pub trait Request: Into<Ask> + Clone + Send + Sync + 'static {
    type Answer: Into<Told> + TryFrom<Told>;

    /// Answers as this node.
    ///
    /// # Errors
    /// `NotLeader` when this node is not the one to ask; nothing was done then.
    fn answer(self, service: &Service) -> impl Future<Output = Result<Self::Answer, CallError>> + Send;

    /// Whether a late first attempt could undo, or do again, what somebody saw done since.
    fn acts_twice(&self) -> bool {
        false
    }
}
