//! Lets a host that has lost its disk rejoin under a new node id (`docs/internals/adr/0117`).
//!
//! The cluster calls the host, because an empty host may not know the current nodes. `monitor` is the caller, and
//! `local_host` answers. `listener` answers in a process that cannot start a node until it has been called.

mod directory;
mod listener;
mod local_host;
mod monitor;
mod protocol;

use actors::id::NodeId;
use actors::level::Level;

use crate::catalog::Catalog;

pub(crate) use directory::adopt_stored_id;
pub use directory::mark_lost;
pub use listener::{wait_for_call, CalledHost};
pub(crate) use local_host::{DirectoryStanding, LocalHost};
pub(crate) use monitor::{is_lost, HostMonitor};

/// The reason why the host of `node` cannot rejoin at this feature level.
pub(crate) fn level_blocker(level: Level, node: NodeId) -> Option<String> {
    (level < Level::REJOIN).then(|| {
        format!(
            "rejoining needs feature level {}, and the cluster uses {level}; run `holdfast cluster upgrade --finish`, or \
             `holdfast cluster repair {node}`",
            Level::REJOIN
        )
    })
}

/// Describes what `me` has yet to take over. Until then, its host adds nothing to some majorities.
pub(crate) fn progress(catalog: &Catalog, me: NodeId) -> Option<String> {
    match catalog.nodes.get(&me) {
        None if catalog.host_of(me) != me => return Some("waiting for the catalog".to_owned()),
        Some(record) if record.stays() => {}
        _ => return None,
    }
    let (old, _) = catalog
        .nodes_on_host(me)
        .find(|(id, _)| *id != me && catalog.is_needed(*id))?;
    let shards = catalog
        .shards
        .iter()
        .filter(|placement| placement.voters.contains(&old));
    Some(format!("shards left to take over from node {old}: {}", shards.count()))
}
