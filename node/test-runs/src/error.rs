//! The errors of requests for test runs, and of their cleanup.

use std::fmt::Display;

use actors::ports::CallError;
use node_auth::access::permission::Permission;

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum TestRunError {
    #[error("{0}")]
    Invalid(String),
    #[error("there is no test run {0}")]
    NotFound(String),
    /// The run's state, its holder or a limit does not allow the request.
    #[error("{0}")]
    Conflict(String),
    #[error("the token lacks the permission {}", .0.name())]
    Forbidden(Permission),
    #[error("this node's catalog is not current")]
    StaleCatalog,
    #[error(transparent)]
    Call(#[from] CallError),
}

pub(crate) type Result<T, E = TestRunError> = std::result::Result<T, E>;

/// Why an attempt at a cleanup failed. Every cause is retried.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CleanupError(pub String);

/// Names the step that failed.
pub(crate) fn failed_to<E: Display>(step: impl Display) -> impl FnOnce(E) -> CleanupError {
    move |error| CleanupError(format!("failed to {step}: {error}"))
}
