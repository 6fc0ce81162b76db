//! Profiles, which map the topics of existing devices: `/api/v1/profiles`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfileBody {
    /// The profile as TOML, at most 32 KiB.
    pub source: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ProfileView {
    pub name: String,
    /// A built-in profile can be neither replaced nor deleted.
    pub built_in: bool,
    pub description: String,
    /// The TOML as it was stored. Lists omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// Why this node cannot use a profile that another version has stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Null for a built-in profile, like `by`.
    pub updated_at: Option<String>,
    pub by: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ProfileList {
    /// The built-in profiles and then the tenant's, each sorted by name.
    pub items: Vec<ProfileView>,
}

#[derive(Clone, Debug, Default, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ProfileDeleteParams {
    /// Delete the profile although devices have it. They cannot connect until it exists again or they get another.
    #[serde(default)]
    pub force: bool,
    /// Deadline in milliseconds, 100 to 60000.
    pub timeout_ms: Option<String>,
}

/// A message to map. Exactly one of `profile` and `source` is required.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfileTestBody {
    /// The name of a built-in or stored profile.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// A profile as TOML.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    pub topic: String,
    /// The payload as text. Default: empty.
    #[serde(default)]
    pub payload: String,
}

/// What a profile does with a message. Fields that do not apply are null.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ProfileTestView {
    /// The number of the first matching `[[publish]]` entry, from 1; null if none matches.
    pub entry: Option<usize>,
    /// The line of that entry.
    pub line: Option<usize>,
    /// The topic pattern that matches.
    pub pattern: Option<String>,
    /// `telemetry`, `reported`, `twin-get`, `method-response`, `presence`, `ignore` or `reject`.
    pub to: String,
    /// The values of the pattern's variables.
    pub variables: BTreeMap<String, String>,
    /// The child device that the message is for.
    pub child: Option<String>,
    pub stream: Option<String>,
    /// The device time of telemetry.
    pub time: Option<String>,
    pub message_id: Option<String>,
    /// The patch of the reported properties.
    #[schema(value_type = Option<Object>)]
    pub patch: Option<Value>,
    /// The presence of the child.
    pub online: Option<bool>,
    /// The request id of a method response.
    pub rid: Option<String>,
    /// The status of a method response.
    pub status: Option<i32>,
    /// The topic on which the device receives a reply.
    pub reply_topic: Option<String>,
    /// Why the entry cannot be applied. The message is then stored as telemetry.
    pub problem: Option<String>,
}
