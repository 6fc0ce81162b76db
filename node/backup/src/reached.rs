//! How far a node has backed up the groups it leads: what nodes tell one another through the depot.

use actors::id::{NodeId, ShardId};
use actors::time::Timestamp;
use cluster::backup::Position;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};

use crate::depot::{Depot, DepotError, Listed};
use crate::layout::History;

/// The document of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reached {
    pub node: NodeId,
    /// Of the node's run.
    pub boot: u64,
    /// By the cluster's clock.
    pub written: Timestamp,
    /// Shards of the cluster, without the catalog.
    pub shard_count: u16,
    /// Also of shards that others lead now.
    pub shards: Vec<Standing>,
}

/// How far one shard is backed up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub shard: ShardId,
    /// The last entry that lies in the depot.
    pub position: Position,
    /// When this was true.
    pub at: Timestamp,
    /// Everything that was acknowledged until then can be restored.
    pub vouched: Option<Timestamp>,
    /// Since when the log has no gap behind the last base. `None`: it needs another one.
    pub whole: Option<Timestamp>,
    pub base: Option<BaseNote>,
    /// Bytes of log objects behind the base.
    pub log_bytes: u64,
}

/// A base that lies in the depot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BaseNote {
    pub position: Position,
    pub at: Timestamp,
    /// Of its object.
    pub bytes: u64,
}

/// The groups of a cluster with so many shards.
pub fn groups(shard_count: u16) -> impl Iterator<Item = ShardId> {
    (0..shard_count).map(ShardId).chain([ShardId::CATALOG])
}

/// The progress files, without stray files such as those that NFS leaves.
///
/// # Errors
/// See [`DepotError`].
pub async fn list(depot: &Depot, history: &History) -> Result<Vec<Listed>, DepotError> {
    let mut listed = depot.list(&history.reached_all()).await?;
    listed.retain(|file| {
        let name = file.name.rsplit('/').next().unwrap_or_default();
        name.strip_suffix(".json")
            .is_some_and(|node| node.parse::<NodeId>().is_ok())
    });
    Ok(listed)
}

/// The documents of all nodes that ever wrote one. Damaged documents are skipped.
///
/// # Errors
/// See [`DepotError`].
pub async fn read_all(depot: &Depot, history: &History) -> Result<Vec<Reached>, DepotError> {
    let mut all = Vec::new();
    for listed in list(depot, history).await? {
        all.extend(depot.get_json_if_valid(&listed.name).await?);
    }
    Ok(all)
}

/// The documents of these nodes, as far as they have written one: asks for no list, which stores charge more for.
///
/// # Errors
/// See [`DepotError`].
pub async fn read_of(depot: &Depot, history: &History, nodes: &[NodeId]) -> Result<Vec<Reached>, DepotError> {
    let names: Vec<String> = nodes.iter().map(|node| history.reached(*node)).collect();
    let all = try_join_all(names.iter().map(|name| depot.get_json_if_valid(name))).await?;
    Ok(all.into_iter().flatten().collect())
}

/// What is known last of a shard.
pub fn newest(all: &[Reached], shard: ShardId) -> Option<Standing> {
    let standings = all.iter().flat_map(|reached| &reached.shards);
    let of_shard = standings.filter(|standing| standing.shard == shard);
    of_shard.max_by_key(|standing| standing.at).copied()
}

/// The newest moment for which every shard vouches.
pub fn restorable(all: &[Reached]) -> Option<Timestamp> {
    let shard_count = all.iter().map(|reached| reached.shard_count).max()?;
    let vouched = |shard| {
        let standings = all.iter().flat_map(|reached| &reached.shards);
        let of_shard = standings.filter(|standing| standing.shard == shard);
        of_shard.filter_map(|standing| standing.vouched).max()
    };
    // `None` is the least: one shard without is none for all.
    groups(shard_count).map(vouched).min().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(shard: ShardId, at: u64, vouched: Option<u64>) -> Standing {
        Standing {
            shard,
            position: Position { term: 1, index: at },
            at: Timestamp(at),
            vouched: vouched.map(Timestamp),
            whole: None,
            base: None,
            log_bytes: 0,
        }
    }

    #[test]
    fn a_moment_counts_when_every_shard_vouches_for_it() {
        let of = |node, shards: Vec<Standing>| Reached {
            node,
            shard_count: 2,
            shards,
            ..Reached::default()
        };
        let [one, two, catalog] = [ShardId(0), ShardId(1), ShardId::CATALOG];
        let first = of(1, vec![standing(one, 50, Some(50)), standing(catalog, 70, Some(70))]);
        assert_eq!(restorable(&[]), None);
        assert_eq!(
            restorable(std::slice::from_ref(&first)),
            None,
            "nobody vouches for a shard"
        );
        let second = of(2, vec![standing(two, 60, Some(60)), standing(one, 65, Some(65))]);
        let all = [first, second];
        assert_eq!(restorable(&all), Some(Timestamp(60)));
        assert_eq!(newest(&all, one).unwrap().at, Timestamp(65));
        let broken = of(3, vec![standing(two, 90, None)]);
        assert_eq!(restorable(&[all[0].clone(), broken]), None);
    }
}
