//! Tracks the read position of a subscription in each feed partition and reconciles it with the consumer group.

use std::collections::{BTreeMap, BTreeSet};

use actors::time::Timestamp;
use cluster::api::{FeedCursor, FeedGroup, FeedGroupKey, FeedPartition};

use super::claims::{self, ClaimAction, PartitionClaim};
use super::filter::SubscriptionFilter;

/// Number of polls after which a requested partition is handed over even if messages are unacknowledged.
const HANDOVER_POLLS_MAX: u32 = 3;

/// Filters that use the same offsets. All non-shared filters of a client form one source; each shared subscription is
/// its own.
#[derive(Debug, Default)]
pub struct SubscriptionSource {
    pub filters: Vec<SubscriptionFilter>,
    /// The group that stores the offsets. If `None`, the next connection starts at the end of the feeds.
    pub group: Option<FeedGroupKey>,
    pub is_shared: bool,
    pub parts: BTreeMap<FeedPartition, PartitionState>,
}

/// Read state of one feed in one shard.
#[derive(Debug, Default)]
pub struct PartitionState {
    /// Offset of the next record to fetch.
    pub next: u64,
    /// Offsets of fetched records that the client has not yet acknowledged.
    unacked: BTreeSet<u64>,
    /// Changes on every seek, so that the results of earlier reads can be discarded.
    pub epoch: u64,
    pub is_fetching: bool,
    /// Number of polls since another member requested this partition.
    handover_polls: Option<u32>,
    committed: Option<u64>,
}

impl PartitionState {
    pub fn from(next: u64, epoch: u64) -> Self {
        Self {
            next,
            epoch,
            ..Self::default()
        }
    }

    pub fn mark_pending(&mut self, number: u64) {
        self.unacked.insert(number);
    }

    pub fn mark_acked(&mut self, number: u64) {
        self.unacked.remove(&number);
    }

    /// Returns the offset to commit, at which the next consumer resumes.
    fn cursor(&self) -> u64 {
        // During a replay, `next` can be before the unacknowledged records.
        self.unacked.first().map_or(self.next, |first| self.next.min(*first))
    }

    pub fn needs_fetch(&self) -> bool {
        !self.is_fetching && self.handover_polls.is_none()
    }
}

/// Result of reconciling a source with its consumer group.
#[derive(Debug, Default, PartialEq)]
pub struct ReconcileOutcome {
    /// Offsets to commit.
    pub cursors: BTreeMap<FeedPartition, FeedCursor>,
    /// Another connection has taken over the session.
    pub is_taken_over: bool,
    /// New partitions were claimed; the next poll shows whether the claims succeeded.
    pub has_new_claims: bool,
}

impl SubscriptionSource {
    /// Returns the partitions that can hold matching records.
    pub fn needed_partitions(
        &self,
        of: impl Fn(&SubscriptionFilter) -> BTreeSet<FeedPartition>,
    ) -> BTreeSet<FeedPartition> {
        self.filters.iter().flat_map(of).collect()
    }

    /// Reconciles this source with the group's stored state. Partitions that are added or reset get the given epoch.
    pub fn reconcile(&mut self, me: u64, now: Timestamp, group: &FeedGroup, epoch: u64) -> ReconcileOutcome {
        if self.is_shared {
            self.reconcile_shared(me, now, group, epoch)
        } else {
            self.reconcile_exclusive(me, now, group, epoch)
        }
    }

    fn reconcile_exclusive(&mut self, me: u64, now: Timestamp, group: &FeedGroup, epoch: u64) -> ReconcileOutcome {
        let mut outcome = ReconcileOutcome::default();
        for (at, part) in &mut self.parts {
            let stored = group.cursors.get(at);
            match stored.map(|cursor| (cursor, PartitionClaim::read(&cursor.metadata))) {
                Some((_, Some(claim))) if claim.owner != me => outcome.is_taken_over = true,
                // An operator has reset the offset.
                Some((cursor, None)) => *part = PartitionState::from(cursor.next, epoch),
                _ => {}
            }
            let cursor = part.cursor();
            if part.committed.replace(cursor) != Some(cursor) {
                outcome
                    .cursors
                    .insert(*at, cursor_of(cursor, PartitionClaim::new(me, now)));
            }
        }
        outcome
    }

    fn reconcile_shared(&mut self, me: u64, now: Timestamp, group: &FeedGroup, epoch: u64) -> ReconcileOutcome {
        let notes = group
            .cursors
            .iter()
            .map(|(part, cursor)| (*part, PartitionClaim::read(&cursor.metadata)));
        let notes: BTreeMap<_, _> = notes.collect();
        let steps = claims::plan(me, now, &notes);
        // Drop partitions that another member now owns or that an operator has reset.
        self.parts
            .retain(|at, _| matches!(steps.get(at), Some(ClaimAction::Keep | ClaimAction::HandOver(_))));
        let mut outcome = ReconcileOutcome::default();
        for (at, step) in steps {
            let stored = group.cursors[&at].next;
            let (next, claim) = match step {
                ClaimAction::Keep => {
                    let part = self
                        .parts
                        .entry(at)
                        .or_insert_with(|| PartitionState::from(stored, epoch));
                    (part.cursor(), PartitionClaim::new(me, now))
                }
                ClaimAction::HandOver(next) => {
                    let part = self
                        .parts
                        .entry(at)
                        .or_insert_with(|| PartitionState::from(stored, epoch));
                    let polls = part.handover_polls.map_or(0, |polls| polls + 1);
                    part.handover_polls = Some(polls);
                    let cursor = part.cursor();
                    if part.unacked.is_empty() || polls >= HANDOVER_POLLS_MAX {
                        self.parts.remove(&at);
                        (cursor, PartitionClaim::new(next, now))
                    } else {
                        let next = Some(next);
                        (
                            cursor,
                            PartitionClaim {
                                next,
                                ..PartitionClaim::new(me, now)
                            },
                        )
                    }
                }
                ClaimAction::Take => {
                    outcome.has_new_claims = true;
                    (stored, PartitionClaim::new(me, now))
                }
                ClaimAction::Request(claim) => (
                    stored,
                    PartitionClaim {
                        next: Some(me),
                        ..claim
                    },
                ),
            };
            outcome.cursors.insert(at, cursor_of(next, claim));
        }
        outcome
    }

    /// Returns the final offsets without claims, so that another consumer can resume.
    pub fn final_offsets(&self) -> BTreeMap<FeedPartition, FeedCursor> {
        let cursor = |part: &PartitionState| FeedCursor::at(part.cursor());
        self.parts.iter().map(|(at, part)| (*at, cursor(part))).collect()
    }
}

pub fn cursor_of(next: u64, claim: PartitionClaim) -> FeedCursor {
    FeedCursor {
        next,
        metadata: claim.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use actors::feed::FeedTopic;
    use actors::id::ShardId;

    use super::*;

    const AT: FeedPartition = (FeedTopic::Telemetry, ShardId(0));

    fn poll_group(source: &mut SubscriptionSource, me: u64, now: u64, group: &mut FeedGroup) -> ReconcileOutcome {
        let outcome = source.reconcile(me, Timestamp(now), group, now);
        group.cursors.extend(outcome.cursors.clone());
        outcome
    }

    fn group(next: u64) -> FeedGroup {
        let cursor = FeedCursor::at(next);
        FeedGroup {
            cursors: [(AT, cursor)].into(),
            ..FeedGroup::default()
        }
    }

    #[test]
    fn handover_waits_for_acknowledgements() {
        let shared = || SubscriptionSource {
            is_shared: true,
            ..SubscriptionSource::default()
        };
        let (mut one, mut two, mut group) = (shared(), shared(), group(5));
        assert!(poll_group(&mut one, 1, 1_000, &mut group).has_new_claims);
        poll_group(&mut one, 1, 1_100, &mut group);
        let part = one.parts.get_mut(&AT).unwrap();
        assert_eq!(part.next, 5);
        (part.next, part.unacked) = (9, [7, 8].into());
        // A member with one partition is never asked for it, so write the request manually.
        let claim = PartitionClaim {
            next: Some(2),
            ..PartitionClaim::new(1, Timestamp(1_200))
        };
        group.cursors.insert(AT, cursor_of(5, claim));
        poll_group(&mut one, 1, 1_300, &mut group);
        assert!(!one.parts[&AT].needs_fetch());
        poll_group(&mut two, 2, 1_400, &mut group);
        assert!(two.parts.is_empty(), "two members read the same partition");
        one.parts.get_mut(&AT).unwrap().mark_acked(7);
        one.parts.get_mut(&AT).unwrap().mark_acked(8);
        poll_group(&mut one, 1, 1_500, &mut group);
        poll_group(&mut two, 2, 1_600, &mut group);
        assert!(one.parts.is_empty());
        assert_eq!(two.parts[&AT].next, 9);
    }

    #[test]
    fn session_resumes_at_first_unacked_record() {
        let mut session = SubscriptionSource::default();
        session.parts.insert(AT, PartitionState::from(5, 0));
        let mut group = group(5);
        group
            .cursors
            .insert(AT, cursor_of(5, PartitionClaim::new(1, Timestamp(0))));
        let part = session.parts.get_mut(&AT).unwrap();
        part.mark_pending(6);
        part.next = 9;
        poll_group(&mut session, 1, 1_000, &mut group);
        assert_eq!(group.cursors[&AT].next, 6);
        // An operator rewinds the offset, then another connection takes over the session.
        group.cursors.insert(AT, FeedCursor::at(2));
        poll_group(&mut session, 1, 2_000, &mut group);
        assert_eq!(session.parts[&AT].next, 2);
        group
            .cursors
            .insert(AT, cursor_of(2, PartitionClaim::new(3, Timestamp(0))));
        assert!(poll_group(&mut session, 1, 3_000, &mut group).is_taken_over);
    }
}
