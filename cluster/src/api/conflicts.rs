//! The conflicts that a failback has found for devices (`docs/internals/adr/0134`). The types are logged and exchanged,
//! and require [`actors::level::Level::CONFLICT_ROWS`].

use actors::id::{DeviceId, TenantId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConflictKey {
    pub device: DeviceId,
    pub epoch: u64,
    /// A hash of the contents, so that finding a conflict again adds no row.
    pub hash: u64,
}

/// `None` deletes the row.
pub type ConflictChanges = Vec<(ConflictKey, Option<String>)>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ConflictQuery {
    pub tenant: TenantId,
    /// Selects the ids that start with this one.
    pub device: Option<DeviceId>,
    pub after: Option<ConflictKey>,
    pub limit: u32,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConflictRows {
    pub rows: Vec<(ConflictKey, String)>,
    pub has_more: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConflictTotals {
    pub count: u64,
    pub bytes: u64,
}
