//! Live device events, read from the log as it is committed.
//!
//! Events come from a replica's log, up to its applied index. They are therefore ordered, gap-free and committed, and
//! cost nothing without watchers. The log is retained for a while after it is applied, so a reconnecting watcher can
//! resume at any node. If the entries have been purged, the page reports a gap.

use std::time::Duration;

use actors::ports::CallError;

use super::batch;
use crate::api::{LiveEntry, LiveItem, LivePage, LiveQuery, WatchFilter};
use crate::payload::PAYLOAD_APP;
use crate::raft::group::{PlainLogEntry, RaftGroup};

/// Maximum number of entries read per page.
const ENTRIES_MAX: u64 = 256;
/// Maximum log bytes read per page. The first entry is always read.
const BYTES_MAX: usize = 1 << 20;
/// Maximum long-poll duration.
pub const WAIT_MAX: Duration = Duration::from_secs(2);
/// Reads one page from a local replica, long-polling for new entries.
pub async fn page(group: &RaftGroup, query: &LiveQuery) -> Result<LivePage, CallError> {
    group.admit_reader().await;
    let Some(after) = query.after else {
        return Ok(start(group));
    };
    let wait = Duration::from_millis(query.wait_ms).min(WAIT_MAX);
    let _ = tokio::time::timeout(wait, group.applied_beyond(after)).await;
    let to = group.applied_index().min(query.through);
    let leader = group.role();
    let mut page = LivePage {
        through: after,
        term_before: group.shared.with_meta(|meta| meta.term_at(after)),
        leader: leader.leader.map(|node| (leader.term, node)),
        ..LivePage::default()
    };
    if to <= after {
        return Ok(page);
    }
    let end = to.min(after + ENTRIES_MAX);
    let entries = read(group, (after + 1, end + 1), BYTES_MAX)?;
    if entries.is_empty() {
        // The entries were purged after a snapshot install or during this read. The remaining log may start much later.
        let first = read(group, (end + 1, to + 1), 1)?.first().map(|entry| entry.index);
        let through = first.map_or(to, |first| first - 1);
        page.gap = true;
        page.through = through;
        page.term_before = group.shared.with_meta(|meta| meta.term_at(through));
        return Ok(page);
    }
    fill(&mut page, group, entries, &query.interest);
    Ok(page)
}

fn read(group: &RaftGroup, (from, to): (u64, u64), bytes_max: usize) -> Result<Vec<PlainLogEntry>, CallError> {
    group.log_entries(from, to, bytes_max).map_err(|error| {
        tracing::error!(shard = %group.shard, %error, "failed to read the log for a watcher");
        CallError::Unknown
    })
}

/// Returns the starting position for a watcher that wants only future events.
fn start(group: &RaftGroup) -> LivePage {
    let role = group.role();
    let (through, term) = group
        .shared
        .with_meta(|meta| (meta.applied_index(), meta.term_at(meta.applied_index())));
    LivePage {
        through,
        term_before: term,
        leader: role.leader.map(|node| (role.term, node)),
        ..LivePage::default()
    }
}

fn fill(page: &mut LivePage, group: &RaftGroup, entries: Vec<PlainLogEntry>, interest: &WatchFilter) {
    let first = entries.first().map_or(0, |entry| entry.index);
    if first > page.through + 1 {
        page.gap = true;
        page.term_before = group.shared.with_meta(|meta| meta.term_at(first - 1));
    }
    let mut term = page.term_before;
    for entry in entries {
        let items = items_of(group, &entry, interest);
        let new_term = term.is_some_and(|term| term < entry.term);
        if new_term || !items.is_empty() {
            page.entries.push(LiveEntry {
                index: entry.index,
                term: entry.term,
                items,
            });
        }
        term = Some(entry.term);
        page.through = entry.index;
    }
}

fn items_of(group: &RaftGroup, entry: &PlainLogEntry, interest: &WatchFilter) -> Vec<LiveItem> {
    let payload = match &entry.payload {
        Some(payload) if payload.first() == Some(&PAYLOAD_APP) => &payload[1..],
        _ => return Vec::new(),
    };
    let mismatched = group.shared.mismatched_at(entry.index);
    let items = (0u32..).zip(batch::items(payload).flatten());
    items
        .filter(|(position, item)| {
            interest.matches(&item.key) && !item.key.device.is_internal() && !mismatched.contains(position)
        })
        .map(|(position, item)| LiveItem {
            position,
            key: item.key,
            prev_version: item.prev_version,
            at: item.at,
            events: item.events,
        })
        .collect()
}

/// Whether this replica can serve watchers. A learner that is receiving a snapshot applies nothing for a while and then
/// skips entries.
pub fn serves_watchers(group: &RaftGroup) -> bool {
    group.voters().contains(&group.node)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::testing::fleet::TestFleet;
    use crate::testing::replicas::{propose, TestReplicaSet};
    use crate::testing::{run, SHARD};
    use crate::transport::testing::eventually;

    #[test]
    fn purged_entries_are_reported_as_one_gap() {
        run(async {
            let replicas = TestReplicaSet::start(1).await;
            let replica = replicas.leader().await;
            let (group, mut fleet) = (&replica.group, TestFleet::default());
            let mut outcomes = Vec::new();
            for _ in 0..1_500 {
                outcomes.push(propose(group, fleet.report("lamp", vec![1])).await);
            }
            for outcome in outcomes {
                outcome.await.unwrap().unwrap();
            }
            replica.flush().await;
            let purged = || group.log_entries(0, 3 * ENTRIES_MAX, 1).unwrap().is_empty();
            eventually("the log is purged", purged).await;

            let (mut after, mut gaps) = (0, Vec::new());
            while after < group.applied_index() {
                let query = LiveQuery {
                    shard: SHARD,
                    after: Some(after),
                    through: u64::MAX,
                    wait_ms: 0,
                    interest: WatchFilter::default(),
                };
                let page = page(group, &query).await.unwrap();
                assert!(page.through > after, "each page makes progress");
                gaps.extend(page.gap.then_some(after));
                after = page.through;
            }
            assert_eq!(gaps, [0]);
        });
    }

    #[test]
    fn learner_does_not_serve_watchers() {
        run(async {
            let replicas = TestReplicaSet::start_voting(2, 1).await;
            let serving = replicas.all.iter().map(|replica| serves_watchers(&replica.group));
            assert_eq!(serving.collect::<Vec<_>>(), [true, false]);
        });
    }
}
