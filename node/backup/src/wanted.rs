//! Asks all nodes for new bases, through the depot.

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::depot::{Depot, DepotError};
use crate::layout::History;
use crate::reached::{self, Reached};

#[derive(Debug, Serialize, Deserialize)]
struct Wanted {
    at: Timestamp,
}

/// From `at` on, by the cluster's clock, every shard shall have a new base.
///
/// # Errors
/// See [`DepotError`].
pub async fn want(depot: &Depot, history: &History, at: Timestamp) -> Result<(), DepotError> {
    depot.put_json(&history.wanted(), &Wanted { at }).await
}

pub(crate) async fn read(depot: &Depot, history: &History) -> Result<Option<Timestamp>, DepotError> {
    let wanted: Option<Wanted> = depot.get_json_if_valid(&history.wanted()).await?;
    Ok(wanted.map(|wanted| wanted.at))
}

/// How many groups have a base from `at` on, of how many.
pub fn done(all: &[Reached], at: Timestamp) -> (usize, usize) {
    let shard_count = all.iter().map(|reached| reached.shard_count).max().unwrap_or(0);
    let groups: Vec<_> = reached::groups(shard_count).collect();
    let bases = groups.iter().filter_map(|shard| reached::newest(all, *shard)?.base);
    (bases.filter(|base| base.at >= at).count(), groups.len())
}
