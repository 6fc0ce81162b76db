//! Single sign-on. These requests need no token.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::tokens::ApiTokenView;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct OidcStatusView {
    pub enabled: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct OidcLoginParams {
    /// Selects a role, for a person who has roles in several tenants.
    pub tenant: Option<String>,
}

#[derive(Clone, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct OidcCallbackParams {
    pub code: Option<String>,
    pub state: Option<String>,
    pub error: Option<String>,
}

#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct DeviceLoginView {
    /// Identifies the sign-in when polling. Keep it secret.
    pub device_code: String,
    pub user_code: String,
    pub verification_uri: String,
    pub verification_uri_complete: Option<String>,
    /// Seconds.
    pub expires_in: u64,
    /// Seconds between polls.
    pub interval: u64,
}

#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeviceLoginPollBody {
    pub device_code: String,
    /// Selects a role, for a person who has roles in several tenants.
    pub tenant: Option<String>,
}

#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct DeviceLoginPollView {
    /// Null until the person has signed in.
    pub token: Option<ApiTokenView>,
    /// Whether to add five seconds to the interval.
    pub slow_down: bool,
}
