//! Keeps the election that ends every leadership transfer from appearing in the status as an outage.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use actors::id::NodeId;
use tokio::time::{sleep, Instant};

use crate::node::reports::leader_rows;
use crate::requests::node::NodeReport;

/// A group that takes longer to elect a leader is reported as having none.
const ELECTION_WAIT: Duration = Duration::from_millis(600);
const POLL: Duration = Duration::from_millis(50);

type Reports = BTreeMap<NodeId, NodeReport>;

/// Fetches the reports of `nodes`, and again from those that respond while a group has not shown a leader that it can
/// elect.
pub(super) async fn reports_after_elections<F: Future<Output = Reports>>(
    nodes: BTreeSet<NodeId>,
    fetch: impl Fn(BTreeSet<NodeId>) -> F,
) -> Reports {
    let deadline = Instant::now() + ELECTION_WAIT;
    let mut reports = fetch(nodes).await;
    while is_electing(&reports) {
        sleep(POLL).await;
        let mut later = fetch(reports.keys().copied().collect()).await;
        keep_leaders(&reports, &mut later);
        reports = later;
        if Instant::now() >= deadline {
            break;
        }
    }
    reports
}

/// Whether a group has no leader although a majority of its voters takes part.
fn is_electing(reports: &Reports) -> bool {
    let led = leader_rows(reports);
    let mut present = BTreeMap::<_, usize>::new();
    reports.values().any(|report| {
        report.shards.iter().chain(&report.catalog).any(|row| {
            let count = present.entry(row.id).or_default();
            *count += usize::from(row.fault.is_none() && row.voters.contains(&report.node));
            *count > row.voters.len() / 2 && !led.contains_key(&row.id)
        })
    })
}

/// A rebalance starts one transfer after another, so there may be no instant without an election. A group whose
/// election began during this request keeps the leader that it had when the request arrived.
fn keep_leaders(earlier: &Reports, later: &mut Reports) {
    let led = BTreeSet::from_iter(leader_rows(later).into_keys());
    let former = leader_rows(earlier);
    for report in later.values_mut() {
        for row in report.shards.iter_mut().chain(&mut report.catalog) {
            let own = former.get(&row.id).filter(|it| it.leader == Some(report.node));
            if let Some(own) = own.filter(|_| !led.contains(&row.id) && row.fault.is_none()) {
                row.clone_from(own);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use actors::id::ShardId;

    use super::*;
    use crate::api::ShardGroupStatus;

    /// Each round lists the leader of each shard; 0 is none. The last round repeats.
    async fn observe(responding: &[NodeId], rounds: &[[NodeId; 2]]) -> (Vec<NodeId>, Duration) {
        let (start, remaining) = (Instant::now(), RefCell::new(rounds.iter()));
        let fetch = |_| {
            let leaders = remaining.borrow_mut().next().or(rounds.last()).unwrap();
            let rows = (0..).zip(leaders).map(|(shard, leader)| ShardGroupStatus {
                leader: Some(*leader).filter(|it| *it > 0),
                voters: vec![1, 2, 3],
                ..ShardGroupStatus::unknown(ShardId(shard))
            });
            let report = |node: &NodeId| NodeReport {
                node: *node,
                shards: rows.clone().collect(),
                catalog: None,
                condition: Default::default(),
                aftermath: None,
                scrub: Default::default(),
            };
            std::future::ready(responding.iter().map(|node| (*node, report(node))).collect())
        };
        let reports = reports_after_elections([1, 2, 3].into(), fetch).await;
        let leaders = leader_rows(&reports).into_values().filter_map(|row| row.leader);
        (leaders.collect(), start.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_lasting_election_shows_as_a_missing_leader() {
        let all = [1, 2, 3];
        assert_eq!(observe(&all, &[[1, 2]]).await, (vec![1, 2], Duration::ZERO));
        assert_eq!(observe(&all, &[[0, 2], [0, 2], [3, 2]]).await, (vec![3, 2], 2 * POLL));
        assert_eq!(observe(&all, &[[0, 2], [3, 0]]).await, (vec![3, 2], POLL));
        assert_eq!(observe(&all, &[[0, 2]]).await, (vec![2], ELECTION_WAIT));
        assert_eq!(observe(&[1], &[[0, 0]]).await, (vec![], Duration::ZERO));
    }
}
