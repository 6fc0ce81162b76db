//! Evaluates the in-sync replicas of a cluster: which nodes are behind, and whether a node can be stopped.

use crate::cluster::ShardProgressView;
use crate::health::{HealthIssue, NodeRow, ShardRow};

/// Leaders of earlier versions report only the lag. An in-sync replica is at most this many entries behind.
const LAG_IN_SYNC_MAX: u64 = 8;
/// Commit latency from which a health issue is reported.
const SLOW_COMMIT_MS: u32 = 500;
/// With fewer replicas, no node can stop without an outage, so a drain only warns.
pub const REPLICAS_MIN: usize = 3;

impl NodeRow {
    pub fn is_drained(&self) -> bool {
        matches!(self.state.as_str(), "draining" | "drained")
    }

    pub fn is_disk_low(&self) -> bool {
        self.unfit.iter().any(|issue| issue.reason == "disk_low")
    }

    /// Whether the node can store log entries.
    pub fn can_write(&self) -> bool {
        let is_blocked = |reason: &str| matches!(reason, "disk_stalled" | "disk_full" | "worker_stalled" | "stopping");
        matches!(
            self.state.as_str(),
            "up" | "draining" | "drained" | "leaving" | "rebuilding"
        ) && !self.unfit.iter().any(|issue| is_blocked(&issue.reason))
    }
}

impl ShardProgressView {
    /// The bytes sent so far by the snapshots in progress.
    pub fn snapshot_bytes(&self) -> u64 {
        self.snapshots.iter().map(|(_, bytes)| bytes).sum()
    }
}

impl ShardRow {
    /// The voters that have the committed entries and can store new ones. Empty without a leader.
    pub fn in_sync(&self, nodes: &[NodeRow]) -> Vec<u64> {
        let is_current = |id: u64| match &self.progress {
            Some(progress) => progress.in_sync.contains(&id),
            None => {
                self.leader == Some(id)
                    || self
                        .lags
                        .iter()
                        .any(|(node, lag)| *node == id && *lag <= LAG_IN_SYNC_MAX)
            }
        };
        let works = |id: u64| {
            nodes.iter().any(|row| row.id == id && row.can_write()) && self.faults.iter().all(|(node, _)| *node != id)
        };
        self.voters
            .iter()
            .copied()
            .filter(|id| self.leader.is_some() && is_current(*id) && works(*id))
            .collect()
    }

    /// Whether the leader runs a version that does not report its progress.
    pub fn has_earlier_leader(&self) -> bool {
        self.leader.is_some() && self.progress.is_none()
    }

    /// Whether an in-sync majority has space for telemetry, not counting the node `without`.
    fn has_space(&self, nodes: &[NodeRow], without: Option<u64>) -> bool {
        let counts = |id: &u64| Some(*id) != without && nodes.iter().all(|row| row.id != *id || !row.is_disk_low());
        2 * self.in_sync(nodes).into_iter().filter(counts).count() > self.voters.len()
    }

    /// Whether the shard has no in-sync majority without `node`, or would begin to reject telemetry. False for a node
    /// that is already out of service.
    pub fn depends_on(&self, node: u64, nodes: &[NodeRow]) -> bool {
        let others = self.in_sync(nodes).into_iter().filter(|id| *id != node).count();
        // A node that missed one status request may still be part of the quorum.
        let is_serving = self.progress.as_ref().is_some_and(|it| it.in_sync.contains(&node))
            || nodes.iter().any(|row| row.id == node && row.can_write());
        let needs_its_space = !self.is_catalog() && self.has_space(nodes, None) && !self.has_space(nodes, Some(node));
        is_serving && self.voters.contains(&node) && (2 * others <= self.voters.len() || needs_its_space)
    }

    /// The voters that are down, faulty, short of disk space or lagging. Unlike [`Self::in_sync`], a leadership
    /// transfer does not affect the result.
    pub fn impaired_voters(&self, nodes: &[NodeRow]) -> Vec<u64> {
        let is_impaired = |id: &u64| {
            !nodes
                .iter()
                .any(|row| row.id == *id && row.can_write() && !row.is_disk_low())
                || self.faults.iter().any(|(node, _)| node == id)
                || self.progress.as_ref().is_some_and(|it| it.lagging.contains(id))
        };
        self.voters.iter().copied().filter(is_impaired).collect()
    }
}

/// Describes the other nodes that are out of service when `node` is taken out too.
pub fn other_outages(node: u64, nodes: &[NodeRow]) -> Vec<String> {
    let mut warnings = Vec::new();
    for other in nodes.iter().filter(|row| row.id != node) {
        let id = other.id;
        if !other.can_write() {
            warnings.push(format!(
                "node {id} is down or cannot store data, so redundancy is already reduced"
            ));
        } else if other.is_drained() {
            warnings.push(format!("node {id} is drained too; stop only one node at a time"));
        }
    }
    if nodes.len() > 1 && nodes.iter().all(|row| row.id == node || row.state != "up") {
        warnings.push(format!(
            "no other node is in service, so no device can connect without node {node}"
        ));
    }
    warnings
}

/// One issue for each running node with replicas that are out of sync, one for rejected telemetry, and one for slow
/// commits.
pub(crate) fn issues(nodes: &[NodeRow], shards: &[ShardRow]) -> Vec<HealthIssue> {
    let measured = || {
        shards
            .iter()
            .filter_map(|shard| Some((shard, shard.progress.as_ref()?)))
    };
    let mut issues = Vec::new();
    for id in nodes.iter().filter(|row| row.can_write()).map(|row| row.id) {
        let behind: Vec<_> = measured().filter(|(_, it)| it.lagging.contains(&id)).collect();
        if behind.is_empty() {
            continue;
        }
        let lags = behind.iter().flat_map(|(shard, _)| &shard.lags);
        let entries: u64 = lags.filter(|(node, _)| *node == id).map(|(_, lag)| lag).sum();
        let mut what = format!(
            "node {id} is not in sync in {} of {} groups, by up to {entries} entries",
            behind.len(),
            shards.len()
        );
        for (shard, progress) in behind {
            for (_, bytes) in progress.snapshots.iter().filter(|(node, _)| *node == id) {
                what += &format!("; it has received {} MiB of shard {}", bytes >> 20, shard.id);
            }
        }
        let advice =
            "stop no other node until it has caught up; see HoldfastUnderReplicated in docs/operations".to_owned();
        issues.push(HealthIssue {
            serious: true,
            what,
            advice,
            since: None,
        });
    }
    let is_full = |shard: &ShardRow| {
        !shard.is_catalog() && 2 * shard.in_sync(nodes).len() > shard.voters.len() && !shard.has_space(nodes, None)
    };
    let full = measured().filter(|(shard, _)| is_full(shard)).count();
    issues.extend((full > 0).then(|| HealthIssue {
        serious: true,
        what: format!("{full} shards reject telemetry, because no majority of their replicas has disk space"),
        advice: "free some space or start the stopped nodes; see HoldfastDiskLow in docs/operations".to_owned(),
        since: None,
    }));
    let slow = || {
        measured()
            .filter_map(|(_, it)| it.commit_latency_ms)
            .filter(|ms| *ms >= SLOW_COMMIT_MS)
    };
    issues.extend(slow().max().map(|ms| HealthIssue {
        serious: false,
        what: format!(
            "commits are slow in {} of {} groups: up to {ms} ms",
            slow().count(),
            shards.len()
        ),
        advice: "check the network latency between the nodes, their CPU load and their disks".to_owned(),
        since: None,
    }));
    issues
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(third: &str) -> Vec<NodeRow> {
        let row = |(id, state): (u64, &str)| NodeRow {
            id,
            state: state.to_owned(),
            ..NodeRow::default()
        };
        (1..).zip(["up", "up", third, "up"]).map(row).collect()
    }

    fn shard(in_sync: Option<&[u64]>, lag_of_third: u64) -> ShardRow {
        ShardRow {
            id: "7".into(),
            leader: Some(1),
            voters: vec![1, 2, 3],
            lags: vec![(2, 0), (3, lag_of_third)],
            progress: in_sync.map(|ids| ShardProgressView {
                in_sync: ids.to_vec(),
                ..ShardProgressView::default()
            }),
            ..ShardRow::default()
        }
    }

    #[test]
    fn a_node_is_needed_unless_the_others_are_an_in_sync_majority() {
        for (shard, third, needed) in [
            (shard(Some(&[1, 2, 3]), 500), "up", &[][..]),
            (shard(Some(&[1, 2]), 1), "up", &[1, 2]),
            (shard(Some(&[1, 2, 3]), 0), "stopped", &[1, 2]),
            (shard(Some(&[1, 3]), 0), "down", &[1, 2, 3]),
            (shard(None, 2), "up", &[]),
            (shard(None, 700), "up", &[1, 2]),
            (
                ShardRow {
                    leader: None,
                    ..shard(None, 0)
                },
                "down",
                &[1, 2],
            ),
        ] {
            let found: Vec<u64> = (1..=4).filter(|id| shard.depends_on(*id, &nodes(third))).collect();
            assert_eq!(found, needed, "{shard:?}, {third}");
        }
    }

    #[test]
    fn a_down_node_is_named_even_if_the_majority_does_not_need_it() {
        let (nodes, shard) = (nodes("down"), shard(Some(&[1]), 0));
        assert!(!shard.depends_on(4, &nodes));
        assert!(other_outages(4, &nodes)[0].starts_with("node 3 is down"));
        assert!(other_outages(3, &nodes).is_empty());
        assert_eq!(shard.impaired_voters(&nodes), [3]);
    }

    #[test]
    fn a_node_with_a_low_disk_does_not_replace_another() {
        let mut nodes = nodes("up");
        nodes[2].unfit.push(crate::health::NodeHealthIssueView {
            reason: "disk_low".into(),
            says: String::new(),
            detail: String::new(),
            may_lead: false,
            devices: "elsewhere".into(),
        });
        let complete = shard(Some(&[1, 2, 3]), 0);
        assert_eq!([1, 2, 3].map(|id| complete.depends_on(id, &nodes)), [true, true, false]);
        assert!(issues(&nodes, &[complete]).is_empty());
        let found = issues(&nodes, &[shard(Some(&[1, 3]), 0)]);
        assert!(found[0].serious && found[0].what.contains("reject telemetry"));
    }

    #[test]
    fn a_lagging_node_is_a_serious_issue_with_its_progress() {
        let mut shard = shard(Some(&[1, 2]), 700);
        let progress = shard.progress.as_mut().expect("set above");
        (progress.lagging, progress.snapshots) = (vec![3], vec![(3, 5 << 20)]);
        let found = issues(&nodes("up"), &[shard]);
        assert!(found.len() == 1 && found[0].serious);
        assert!(
            found[0].what.ends_with("700 entries; it has received 5 MiB of shard 7"),
            "{found:?}"
        );
    }
}
