//! The state of a cluster that was restored from a backup.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::health::HealthIssue;

/// The last restore.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct RestoreView {
    /// Whether jobs, routes, notifications and rule actions are paused until `POST /api/v1/backups/resume`.
    pub paused: bool,
    /// The restore point; null if the cluster was never restored.
    pub restored_to: Option<String>,
    /// When the restored cluster first started.
    pub started_at: Option<String>,
    pub resumed_at: Option<String>,
    /// Firmware images that no connected node has. Backups do not include images.
    pub missing_artifacts: Vec<MissingArtifact>,
    /// Health issues that need an operator's action, as in `GET /api/v1/cluster`.
    pub health_issues: Vec<HealthIssue>,
    /// The former name of `health_issues`, with the same content.
    pub worries: Vec<HealthIssue>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MissingArtifact {
    pub tenant: String,
    pub artifact: String,
    pub name: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ResumeView {
    /// False if the cluster was not paused, in which case nothing changed.
    pub was_paused: bool,
    pub resumed_at: Option<String>,
}
