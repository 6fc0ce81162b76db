//! The description of a built-in drill, as the CLI prints it and the HTTP API returns it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A built-in drill.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ShippedDrill {
    pub name: String,
    pub title: String,
    pub teaches: String,
    /// Whether the drill is safe for a permanent cluster: it changes no files, certificates or members.
    pub anywhere: bool,
}
