//! Destinations of rules and routes: `/api/v1/destinations` and `/api/v1/cluster/destination-failures`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DestinationView {
    pub name: String,
    /// `webhook`, `email`, `mqtt` or `kafka`.
    pub kind: String,
    /// `slack`, `teams`, `pagerduty` or `alertmanager`.
    pub format: Option<String>,
    /// `failing`; `ok` if no failure is known; `unknown` if a node did not respond.
    pub state: String,
    /// Why delivery fails, with the receiver's response.
    pub last_error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DestinationList {
    /// Ordered by name.
    pub items: Vec<DestinationView>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DestinationFailure)]
pub struct DestinationFailureView {
    pub tenant: String,
    pub destination: String,
    /// The failing route; null for alarm notifications.
    pub route: Option<String>,
    /// The error, including the receiver's response.
    pub error: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DestinationFailureList {
    pub items: Vec<DestinationFailureView>,
    /// False if a node did not respond.
    pub complete: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct DestinationTestResult {
    pub destination: String,
    /// The node that sent the notification, using its own configuration.
    pub node: u64,
    pub delivered: bool,
    /// The error, including the receiver's response.
    pub error: Option<String>,
}
