//! Jobs as people and rules write them, checked and turned into plans. Knows nothing of who asks.

pub mod amounts;
mod rule_job;
mod spec;

use actors::expr::ExprParseError;
use actors::id::ImageId;
use actors::time::Timestamp;
pub use rule_job::job_for_rule;
pub use spec::{condition, required_permission, waves, JobSpec, WaveSpec};

/// Why something is no job.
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
    /// The tenant has no such image.
    #[error("{0}")]
    Image(String),
}

/// Where devices fetch an image, and its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageLinkInfo {
    pub url: String,
    pub size: u64,
}

/// Makes a link that is good until that moment.
pub type ImageLinkFn<'a> = dyn Fn(ImageId, Timestamp) -> Result<ImageLinkInfo, InvalidJob> + 'a;
