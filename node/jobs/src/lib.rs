//! Validates job specifications from users and rules and converts them to plans. Callers handle authorization.

pub mod amounts;
mod rule_job;
mod spec;

use actors::expr::ExprParseError;
use actors::id::ImageId;
use actors::time::Timestamp;
pub use rule_job::job_for_rule;
pub use spec::{condition, plan_job, required_permission, waves};

/// The reason why a job specification is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidJob {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Condition(ExprParseError),
    #[error("{0}")]
    DeviceId(String),
    #[error("{0}")]
    MethodName(String),
    /// The firmware image does not exist in the tenant.
    #[error("{0}")]
    Image(String),
}

/// Download URL and size of a firmware image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageLinkInfo {
    pub url: String,
    pub size: u64,
}

/// Creates a download link that is valid until the given time.
pub type ImageLinkFn<'a> = dyn Fn(ImageId, Timestamp) -> Result<ImageLinkInfo, InvalidJob> + 'a;
