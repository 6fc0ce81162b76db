//! The body of an error response.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A problem document (RFC 9457). Additional members depend on `type`.
// A node sends all members. RFC 9457 makes them optional, so the error response of a proxy may lack some.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemBody {
    /// `urn:holdfast:problem:<name>`. After 429 and 503, nothing was committed; after `…:unknown`, the write may have
    /// been.
    #[serde(default, rename = "type")]
    #[schema(required = true)]
    pub kind: String,
    #[serde(default)]
    #[schema(required = true)]
    pub title: String,
    #[serde(default)]
    #[schema(required = true)]
    pub status: u16,
    /// The cause of the error and how to resolve it.
    #[serde(default)]
    #[schema(required = true)]
    pub detail: String,
}

impl ProblemBody {
    /// The last segment of the problem type, such as `not-found`.
    pub fn name(&self) -> &str {
        self.kind.rsplit(':').next().unwrap_or_default()
    }
}
