//! Webhooks that the profile of a gateway device maps to its children.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// Other parameters are ignored, because the sender chooses them.
#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct WebhookParams {
    /// The topic, as ChirpStack sends it. It takes precedence over the path.
    pub event: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct WebhookResult {
    /// The gateway, or the child that the request names.
    pub device: String,
    /// `telemetry`, `reported` or `ignore`.
    pub to: String,
    /// Of stored telemetry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// An earlier request has stored the message.
    pub repeated: bool,
    /// Why the profile could not be applied. The request is then stored as telemetry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
