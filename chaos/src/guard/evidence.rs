//! Combines the views of all nodes into statements about one replica: it is in sync, it has failed, or neither is known.
//!
//! Views disagree during a partition, and a busy node misses single status requests. A replica therefore counts as
//! failed only if no usable view contradicts that.

use std::fmt;
use std::sync::Arc;

use crate::drill::{Loss, ObservedCluster, ObservedNode, ObservedShard, ShardName};

/// A recent response of one node.
#[derive(Clone, Debug)]
pub struct NodeReport {
    pub node: u64,
    pub requested_us: u64,
    /// `None` if the connection failed.
    pub view: Option<Arc<ObservedCluster>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaFailure {
    Down,
    Unresponsive,
    CutOff,
    CannotWrite,
    Behind,
}

impl fmt::Display for ReplicaFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Down => "is down",
            Self::Unresponsive => "does not respond",
            Self::CutOff => "cannot be reached by its peers",
            Self::CannotWrite => "cannot store data",
            Self::Behind => "is not in sync",
        })
    }
}

pub(super) struct Evidence<'a> {
    /// The reporting node and its view, the most recent first.
    views: Vec<(u64, &'a ObservedCluster)>,
    refused: Vec<u64>,
}

impl<'a> Evidence<'a> {
    /// Uses the reports that were requested at or after `since_us`. `reports` has the most recent one first.
    pub fn new(reports: &'a [NodeReport], since_us: u64) -> Self {
        let recent = || reports.iter().filter(|report| report.requested_us >= since_us);
        Self {
            views: recent().filter_map(|it| Some((it.node, it.view.as_deref()?))).collect(),
            refused: recent().filter(|it| it.view.is_none()).map(|it| it.node).collect(),
        }
    }

    /// The shard according to its latest leader.
    fn led(&self, name: ShardName) -> Option<&'a ObservedShard> {
        let shards = self.views.iter().rev().filter_map(|&(_, view)| view.group(name));
        let led = shards.filter(|shard| shard.leader.is_some());
        led.max_by_key(|shard| (shard.term, shard.in_sync.len()))
    }

    pub fn in_sync(&self, name: ShardName) -> &'a [u64] {
        self.led(name).map_or(&[], |shard| &shard.in_sync)
    }

    pub fn has_answered(&self, node: u64) -> bool {
        self.views.iter().any(|(reporter, _)| *reporter == node)
    }

    /// The node's entry in its own view, or else in the most recent view that reaches it.
    fn entry(&self, node: u64) -> Option<&'a ObservedNode> {
        let own = self.views.iter().filter(|(reporter, _)| *reporter == node);
        let mut entries = own.chain(&self.views).filter_map(|&(_, view)| view.node(node));
        entries.find(|entry| entry.state != "down")
    }

    /// The failure of a node that answers neither the controller nor any other node.
    pub fn absence(&self, node: u64) -> Option<ReplicaFailure> {
        let failure = if self.refused.contains(&node) {
            ReplicaFailure::Down
        } else {
            ReplicaFailure::Unresponsive
        };
        self.entry(node).is_none().then_some(failure)
    }

    /// The failure of a running replica. Nodes and links in `own` are disturbed on purpose, so they prove nothing.
    pub fn failure(&self, node: u64, name: ShardName, voters: &[u64], own: &Loss) -> Option<ReplicaFailure> {
        if own.nodes.contains(&node) {
            return None;
        }
        // Telemetry needs a majority with space. If no replica has space, a fault changes nothing about that.
        let is_low = |node: &u64| self.entry(*node).is_some_and(|entry| entry.is_disk_low);
        let lacks_space = name != ShardName::Catalog && is_low(&node) && !voters.iter().all(is_low);
        if !self.entry(node)?.can_write || lacks_space {
            return Some(ReplicaFailure::CannotWrite);
        }
        let is_witness = |other: u64| other != node && !own.nodes.contains(&other) && !own.is_cut(other, node);
        let witnesses = self
            .views
            .iter()
            .filter(|(other, _)| voters.contains(other) && is_witness(*other));
        let mut entries = witnesses.filter_map(|(_, view)| view.node(node)).peekable();
        if entries.peek().is_some() && entries.all(|entry| entry.state == "down") {
            return Some(ReplicaFailure::CutOff);
        }
        let shard = self.led(name)?;
        (shard.leader.is_some_and(is_witness) && !shard.in_sync.contains(&node)).then_some(ReplicaFailure::Behind)
    }

    /// Updates `known`. A shard without a leader keeps its last known voters.
    pub fn update(&self, known: &mut ObservedCluster) {
        // A node that is starting or quarantined may not know the current members.
        let has_catalog = |view: &&ObservedCluster| view.catalog.as_ref().is_some_and(|it| it.leader.is_some());
        if let Some(view) = self.views.iter().map(|(_, view)| *view).find(has_catalog) {
            known.nodes.clone_from(&view.nodes);
            known.instance.clone_from(&view.instance);
        }
        for node in &mut known.nodes {
            match self.entry(node.id) {
                Some(entry) => node.clone_from(entry),
                None => (node.state, node.can_write) = ("down".into(), false),
            }
        }
        let shards = known.shards.iter_mut().map(|shard| (ShardName::Data(shard.id), shard));
        for (name, shard) in shards.chain(known.catalog.iter_mut().map(|it| (ShardName::Catalog, it))) {
            match self.led(name) {
                Some(led) => shard.clone_from(led),
                None => (shard.leader, shard.in_sync) = (None, Vec::new()),
            }
        }
    }
}
