//! Firmware images and their download links: `/api/v1/artifacts`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A firmware image.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArtifactView {
    /// `sha256:` and 64 hexadecimal digits.
    pub artifact: String,
    pub name: String,
    /// Size in bytes.
    pub size: u64,
    pub added_at: String,
    pub added_by: String,
    /// Number of nodes that store the complete image.
    pub copies: usize,
    /// Number of nodes that should store the image.
    pub nodes: usize,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ArtifactList {
    pub items: Vec<ArtifactView>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ArtifactUploadParams {
    /// Display name, 1 to 128 characters. Default: the start of the digest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Expected digest. If it does not match, nothing is stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// How long to wait for replication to other nodes after the upload, in milliseconds, 100 to 60000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LinkBody {
    /// Lifetime of the link, 60 to 7776000 seconds. Default: one hour.
    #[serde(default)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_secs: Option<u64>,
}

/// A signed link that allows downloading the image without a token.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LinkView {
    pub url: String,
    /// 64 hexadecimal digits.
    pub sha256: String,
    pub size: u64,
    pub until: String,
}
