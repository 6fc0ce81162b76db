//! Counts of the readings that a rule could not evaluate.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Readings that a rule could not evaluate for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnevaluatedView {
    /// `late`, `unreadable_time`, `wrong_type`, `missing_value`, `missing_table`, `missing_row`, `arithmetic`,
    /// `mixed_series` or `too_many_rules`; for SenML also `too_many_readings`; for a group rule `too_many_groups` and
    /// `incomplete_window`, which count windows; for a hold over the backlog of an edge, `overtaken`.
    pub reason: String,
    pub count: u64,
    /// The device, or the group, of a recent example; empty if none is known.
    pub device: String,
    /// Why that example could not be evaluated.
    pub detail: String,
}
