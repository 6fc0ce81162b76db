//! Jobs as people and rules write them, checked and turned into plans. Knows nothing of who asks.

pub mod amounts;
mod given;
mod of_rule;

use actors::expr::BadExpr;
use actors::id::ImageId;
use actors::time::Timestamp;
pub use given::{condition, needs, waves, JobGiven, WaveGiven};
pub use of_rule::of_rule;

/// Why something is no job.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mistake {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Condition(BadExpr),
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
pub struct Linked {
    pub url: String,
    pub size: u64,
}

/// Makes a link that is good until that moment.
pub type Link<'a> = dyn Fn(ImageId, Timestamp) -> Result<Linked, Mistake> + 'a;
