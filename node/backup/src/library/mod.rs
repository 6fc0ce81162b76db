//! What a depot holds of a cluster, and which moments can be restored from it.

mod coverage;
mod damage;
mod replay;
mod survey;
mod verify;

use actors::time::Timestamp;
use serde::Serialize;

pub use coverage::{Hole, Plan, ShardPlan, Unrestorable};
pub use damage::{DamageReport, DamagedObject};
pub use replay::{Cache, Replay};
pub use survey::{survey, BaseFile, LogFile, Scope, Survey};
pub(crate) use survey::{survey_cached, LogCache, LOG_OPEN_MAX_MS};
pub(crate) use verify::check_object;
pub use verify::{verify, Checked, Progress};

use crate::depot::{Depot, DepotError};
use crate::layout::History;

/// Moments that can be restored, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Window {
    pub from: Timestamp,
    pub to: Timestamp,
}

/// The histories in a depot; those of one cluster only, if it is given.
///
/// # Errors
/// See [`DepotError`].
pub async fn histories(depot: &Depot, cluster_id: Option<&str>) -> Result<Vec<History>, DepotError> {
    let folders = depot.folders("").await?;
    let histories = folders.iter().map(|folder| History::named(folder));
    let wanted = |history: &History| history.is_of(cluster_id.unwrap_or(history.cluster_id()));
    Ok(histories.filter(wanted).collect())
}
