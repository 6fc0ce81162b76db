//! Detects a cluster that was started empty where a restore was probably intended (`docs/adr/0076`).
//!
//! The node cannot refuse to start instead: clusters may share a backup location and a cluster id.

use actors::time::Timestamp;

use super::desk::Desk;
use crate::depot::DepotError;
use crate::layout::{BaseName, History};
use crate::library::histories;
use crate::lineage::{is_restored, last_write, unless_foreign, Lineage};

/// Only a cluster whose backup is younger than this is reported.
const REPORTED_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// A cluster has stopped if it has written nothing for one backup interval plus this.
const STOPPED_EXTRA_MS: u64 = 10_000;

/// The backup of a cluster that stopped before this one started, and that no other cluster was restored from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnrestoredBackup {
    pub name: String,
    pub last_write: Timestamp,
}

/// The most recently written one, unless this cluster was restored itself.
pub async fn find(desk: &Desk, own: &History) -> Result<Option<UnrestoredBackup>, DepotError> {
    let (depot, lineage, now) = (&desk.depot, desk.lineage(), desk.groups.now());
    let is_new = lineage.ancestors.is_empty() && now < lineage.started.plus_millis(REPORTED_MS);
    if !is_new || desk.settings.ignore_other_clusters {
        return Ok(None);
    }
    let mut others = histories(depot, None).await?;
    others.retain(|other| other != own);
    // Earlier versions recorded no ancestors.
    if others.is_empty() || catalog_backups(desk, own).await?.iter().any(is_restored) {
        return Ok(None);
    }
    let interval_ms = u64::try_from(desk.settings.interval.as_millis()).unwrap_or(u64::MAX);
    let stopped_before = lineage
        .started
        .min(now.minus_millis(interval_ms.saturating_add(STOPPED_EXTRA_MS)));
    let mut stopped: Vec<UnrestoredBackup> = Vec::new();
    let mut restored: Vec<String> = Vec::new();
    for other in others {
        let Some(of_other) = unless_foreign(Lineage::read(depot, &other).await, (own, &other))? else {
            continue;
        };
        restored.extend(of_other.ancestors);
        let last_write = last_write(depot, &other).await?;
        if last_write < stopped_before && !catalog_backups(desk, &other).await?.is_empty() {
            let name = other.folder;
            stopped.push(UnrestoredBackup { name, last_write });
        }
    }
    stopped.retain(|backup| !restored.contains(&backup.name));
    Ok(stopped.into_iter().max_by_key(|backup| backup.last_write))
}

async fn catalog_backups(desk: &Desk, history: &History) -> Result<Vec<BaseName>, DepotError> {
    let listed = desk.depot.list(&format!("{}/catalog", history.bases())).await?;
    Ok(listed.iter().filter_map(|base| BaseName::parse(&base.name)).collect())
}
