//! Pure replica placement: spreads replicas across zones and balances them across nodes with as few moves as possible.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use actors::id::{NodeId, ShardMap};

use crate::config::ClusterMember;

/// The id and zone of a node that can hold replicas.
pub type NodeZone<'a> = (NodeId, &'a str);

/// The effective replication factor. If there are fewer nodes than requested, it is the node count rounded down to an
/// odd number, because an even count tolerates no additional failure.
pub fn replication(wanted: u8, nodes: usize) -> u8 {
    let limit = usize::from(wanted).min(nodes.max(1));
    let preferred = if limit < usize::from(wanted) && limit.is_multiple_of(2) {
        limit - 1
    } else {
        limit
    };
    u8::try_from(preferred).unwrap_or(wanted)
}

/// The target replication factor of a new cluster. With fewer than three initial nodes it is at least three, so that
/// replication increases as nodes join.
pub fn wanted(replication: u8, initial_nodes: usize) -> u8 {
    if initial_nodes < 3 {
        replication.max(3)
    } else {
        replication
    }
}

/// The number of catalog voters: one, three or five. With three or more zones, five is used only if losing any zone
/// leaves three voters.
pub fn catalog_voters(sites: &[NodeZone<'_>]) -> u8 {
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    for (_, zone) in sites {
        *zones.entry(zone).or_default() += 1;
    }
    let two_of_each: usize = zones.values().map(|nodes| (*nodes).min(2)).sum();
    match sites.len() {
        0..=2 => 1,
        3..=4 => 3,
        _ if zones.len() >= 3 && two_of_each < 5 => 3,
        _ => 5,
    }
}

/// Each member's id and zone.
pub fn sites_of(members: &[ClusterMember]) -> Vec<NodeZone<'_>> {
    members.iter().map(|member| (member.id, &*member.zone)).collect()
}

/// Computes each shard's target voters, preferred leader first, from the current placement. Replicas move off nodes
/// that are not in `sites`.
pub fn targets(sites: &[NodeZone<'_>], current: &[Vec<NodeId>], replication: u8) -> Vec<Vec<NodeId>> {
    let mut plan = PlacementPlanner::new(sites, current, replication);
    plan.spread_zones();
    plan.fill();
    plan.balance_replicas();
    plan.with_leaders(current)
}

struct PlacementPlanner<'a> {
    zones: BTreeMap<NodeId, &'a str>,
    load: BTreeMap<NodeId, usize>,
    shards: Vec<BTreeSet<NodeId>>,
    /// The placement before planning. Among equal moves, one that restores it is preferred.
    previous: Vec<BTreeSet<NodeId>>,
    replicas: usize,
    /// Maximum replicas of one shard per zone. With three or more zones, losing any one leaves a quorum.
    zone_max: usize,
}

impl<'a> PlacementPlanner<'a> {
    fn new(sites: &[NodeZone<'a>], current: &[Vec<NodeId>], replication: u8) -> Self {
        let zones: BTreeMap<NodeId, &str> = sites.iter().copied().collect();
        let names: BTreeSet<&str> = zones.values().copied().collect();
        let replicas = usize::from(replication).min(zones.len());
        let zone_max = replicas
            .div_ceil(names.len().max(1))
            .max(replicas.saturating_sub(1) / 2)
            .max(1);
        let mut plan = Self {
            load: zones.keys().map(|id| (*id, 0)).collect(),
            shards: Vec::new(),
            previous: current.iter().map(|voters| voters.iter().copied().collect()).collect(),
            zones,
            replicas,
            zone_max,
        };
        for voters in current {
            let retained: BTreeSet<NodeId> = voters
                .iter()
                .copied()
                .filter(|id| plan.zones.contains_key(id))
                .collect();
            for id in &retained {
                plan.adjust_load(*id, 1);
            }
            plan.shards.push(retained);
        }
        plan
    }

    fn adjust_load(&mut self, node: NodeId, by: isize) {
        let load = self.load.entry(node).or_default();
        *load = load.saturating_add_signed(by);
    }

    fn add_replica(&mut self, shard: usize, node: NodeId) {
        if self.shards[shard].insert(node) {
            self.adjust_load(node, 1);
        }
    }

    fn remove_replica(&mut self, shard: usize, node: NodeId) {
        if self.shards[shard].remove(&node) {
            self.adjust_load(node, -1);
        }
    }

    fn in_zone(&self, shard: usize, node: NodeId) -> usize {
        let zone = self.zones.get(&node);
        self.shards[shard]
            .iter()
            .filter(|id| self.zones.get(id) == zone)
            .count()
    }

    /// Whether `node` may join the shard, once `leaving` has left.
    fn can_place(&self, shard: usize, node: NodeId, leaving: Option<NodeId>) -> bool {
        let same = leaving.is_some_and(|id| self.zones.get(&id) == self.zones.get(&node));
        !self.shards[shard].contains(&node) && self.in_zone(shard, node) < self.zone_max + usize::from(same)
    }

    /// Removes replicas from shards that have too many in total or in one zone, most loaded node first.
    fn spread_zones(&mut self) {
        for shard in 0..self.shards.len() {
            while let Some(node) = self.surplus(shard) {
                self.remove_replica(shard, node);
            }
        }
    }

    fn surplus(&self, shard: usize) -> Option<NodeId> {
        let too_many = self.shards[shard].len() > self.replicas;
        let here = self.shards[shard].iter().copied();
        here.filter(|id| too_many || self.in_zone(shard, *id) > self.zone_max)
            .max_by_key(|id| (self.in_zone(shard, *id), self.load[id], *id))
    }

    /// Adds missing replicas on the least loaded eligible nodes.
    fn fill(&mut self) {
        for shard in 0..self.shards.len() {
            while self.shards[shard].len() < self.replicas {
                let fits = |id: &NodeId| self.can_place(shard, *id, None);
                // Ignore the zone limit rather than leave a shard under-replicated.
                let any = |id: &NodeId| !self.shards[shard].contains(id);
                let least_loaded = |ids: Vec<NodeId>| {
                    ids.into_iter()
                        .min_by_key(|id| (self.load[id], !self.previous[shard].contains(id), *id))
                };
                let all = || self.zones.keys().copied();
                let Some(node) =
                    least_loaded(all().filter(fits).collect()).or_else(|| least_loaded(all().filter(any).collect()))
                else {
                    return;
                };
                self.add_replica(shard, node);
            }
        }
    }

    /// Moves replicas from the most to the least loaded nodes, via intermediate nodes if necessary, until loads differ
    /// by at most one or zone limits prevent further moves.
    fn balance_replicas(&mut self) {
        let mut nodes: Vec<NodeId> = self.zones.keys().copied().collect();
        loop {
            nodes.sort_by_key(|id| (std::cmp::Reverse(self.load[id]), *id));
            let Some(chain) = nodes.iter().find_map(|from| self.chain(*from)) else {
                return;
            };
            for (shard, from, to) in chain {
                self.remove_replica(shard, from);
                self.add_replica(shard, to);
            }
        }
    }

    /// The shortest chain of moves that transfers one replica from `from` to a node with at least two fewer.
    fn chain(&self, from: NodeId) -> Option<Vec<(usize, NodeId, NodeId)>> {
        let goal = self.load[&from].checked_sub(2)?;
        let mut predecessors: BTreeMap<NodeId, (usize, NodeId)> = BTreeMap::new();
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            let mut next: Vec<NodeId> = self.zones.keys().copied().filter(|id| *id != from).collect();
            next.sort_by_key(|id| (self.load[id], *id));
            for to in next {
                if predecessors.contains_key(&to) {
                    continue;
                }
                let Some(shard) = self.movable(node, to) else { continue };
                predecessors.insert(to, (shard, node));
                if self.load[&to] <= goal {
                    return Some(walk_back(&predecessors, from, to));
                }
                queue.push_back(to);
            }
        }
        None
    }

    /// A shard whose replica can move from `from` to `to`. Prefers one that this plan just placed on `from` or that was
    /// on `to` before, since that adds no data movement.
    fn movable(&self, from: NodeId, to: NodeId) -> Option<usize> {
        (0..self.shards.len())
            .filter(|shard| self.shards[*shard].contains(&from) && self.can_place(*shard, to, Some(from)))
            .min_by_key(|shard| {
                let moved = self.shards[*shard].difference(&self.previous[*shard]).count();
                let is_free_move = !self.previous[*shard].contains(&from) || self.previous[*shard].contains(&to);
                (!is_free_move, moved, *shard)
            })
    }

    /// Puts each shard's preferred leader first, keeping the current one as long as leadership stays balanced.
    fn with_leaders(&self, current: &[Vec<NodeId>]) -> Vec<Vec<NodeId>> {
        let mut leads: BTreeMap<NodeId, usize> = self.zones.keys().map(|id| (*id, 0)).collect();
        let mut leaders: Vec<Option<NodeId>> = vec![None; self.shards.len()];
        for (shard, voters) in current.iter().enumerate() {
            let first = voters.first().filter(|id| self.shards[shard].contains(id));
            if let Some(first) = first {
                leaders[shard] = Some(*first);
                *leads.entry(*first).or_default() += 1;
            }
        }
        for (shard, leader) in leaders.iter_mut().enumerate() {
            if leader.is_none() {
                *leader = self.shards[shard].iter().copied().min_by_key(|id| (leads[id], *id));
                if let Some(id) = leader {
                    *leads.entry(*id).or_default() += 1;
                }
            }
        }
        self.balance_leaders(&mut leaders, &mut leads);
        let with_first = leaders.iter().zip(&self.shards).enumerate();
        with_first
            .map(|(number, (leader, voters))| {
                let previous = &current[number];
                // An unchanged shard keeps its order.
                if previous.first().copied() == *leader && self.previous[number] == *voters {
                    return previous.clone();
                }
                in_order(number, self.zones.len(), *leader, voters)
            })
            .collect()
    }

    fn balance_leaders(&self, leaders: &mut [Option<NodeId>], leads: &mut BTreeMap<NodeId, usize>) {
        loop {
            let mut nodes: Vec<NodeId> = leads.keys().copied().collect();
            nodes.sort_by_key(|id| (std::cmp::Reverse(leads[id]), *id));
            let found = nodes.iter().find_map(|from| self.lead_chain(*from, leaders, leads));
            let Some(chain) = found else { return };
            for (shard, from, to) in chain {
                leaders[shard] = Some(to);
                *leads.entry(from).or_default() -= 1;
                *leads.entry(to).or_default() += 1;
            }
        }
    }

    fn lead_chain(
        &self,
        from: NodeId,
        leaders: &[Option<NodeId>],
        leads: &BTreeMap<NodeId, usize>,
    ) -> Option<Vec<(usize, NodeId, NodeId)>> {
        let goal = leads[&from].checked_sub(2)?;
        let mut predecessors: BTreeMap<NodeId, (usize, NodeId)> = BTreeMap::new();
        let mut queue = VecDeque::from([from]);
        while let Some(node) = queue.pop_front() {
            for (shard, voters) in self.shards.iter().enumerate() {
                if leaders[shard] != Some(node) {
                    continue;
                }
                for to in voters {
                    if *to == from || predecessors.contains_key(to) {
                        continue;
                    }
                    predecessors.insert(*to, (shard, node));
                    if leads[to] <= goal {
                        return Some(walk_back(&predecessors, from, *to));
                    }
                    queue.push_back(*to);
                }
            }
        }
        None
    }
}

/// Returns a chain's moves in reverse order, so that no node is temporarily overloaded.
fn walk_back(
    predecessors: &BTreeMap<NodeId, (usize, NodeId)>,
    from: NodeId,
    to: NodeId,
) -> Vec<(usize, NodeId, NodeId)> {
    let mut chain = Vec::new();
    let mut at = to;
    while at != from {
        let (shard, before) = predecessors[&at];
        chain.push((shard, before, at));
        at = before;
    }
    chain
}

/// Orders the leader first and rotates the other voters by shard, so that a failed node's shards fail over evenly.
fn in_order(shard: usize, nodes: usize, leader: Option<NodeId>, voters: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let mut others: Vec<NodeId> = voters.iter().copied().filter(|id| Some(*id) != leader).collect();
    if !others.is_empty() {
        let turn = shard / nodes.max(1) % others.len();
        others.rotate_left(turn);
    }
    leader.into_iter().chain(others).collect()
}

/// The placement of a new cluster. Shard *s* takes `replication` consecutive nodes from a ring that alternates zones;
/// the first is the preferred leader. If zones differ in size, placements that wrap around the ring are corrected
/// afterwards.
pub fn initial(members: &[ClusterMember], shards: u16, replication: u8) -> Vec<Vec<NodeId>> {
    targets(
        &sites_of(members),
        &along_ring(members, shards, replication),
        replication,
    )
}

fn along_ring(members: &[ClusterMember], shards: u16, replication: u8) -> Vec<Vec<NodeId>> {
    let ring = ring(members);
    let replicas = usize::from(replication).min(ring.len());
    ShardMap::new(shards)
        .shards()
        .map(|shard| usize::from(shard.0))
        .map(|shard| {
            // Rotate the followers of shards with the same preferred leader, so that a failed node's shards fail over
            // evenly.
            let turn = shard / ring.len().max(1);
            let mut voters: Vec<NodeId> = (0..replicas).map(|i| ring[(shard + i) % ring.len()]).collect();
            if voters.len() > 1 {
                let others = voters.len() - 1;
                voters[1..].rotate_left(turn % others);
            }
            voters
        })
        .collect()
}

fn ring(members: &[ClusterMember]) -> Vec<NodeId> {
    let mut zones: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    let mut sorted: Vec<&ClusterMember> = members.iter().collect();
    sorted.sort_by_key(|m| m.id);
    for member in sorted {
        zones.entry(&member.zone).or_default().push(member.id);
    }
    let mut ring = Vec::new();
    let longest = zones.values().map(Vec::len).max().unwrap_or(0);
    for row in 0..longest {
        ring.extend(zones.values().filter_map(|nodes| nodes.get(row)));
    }
    ring
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;
