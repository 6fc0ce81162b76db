//! One subscription and how far it has come with the feeds.

use std::collections::{BTreeMap, BTreeSet};

use actors::time::Timestamp;
use cluster::api::{FeedCursor, FeedGroup, FeedGroupKey, FeedPartition};

use super::claims::{self, ClaimAction, PartitionClaim};
use super::filter::SubscriptionFilter;

/// Looks of a member at its group before it passes a part on, although messages of it are unacknowledged.
const HANDOVER_POLLS_MAX: u32 = 3;

/// What one client wants to hear: all filters that it does not share are one source, and each that it shares is one.
#[derive(Debug, Default)]
pub struct SubscriptionSource {
    pub filters: Vec<SubscriptionFilter>,
    /// Where how far it has come is kept; `None`: nowhere, and the next connection begins with what is new.
    pub group: Option<FeedGroupKey>,
    pub is_shared: bool,
    pub parts: BTreeMap<FeedPartition, PartitionState>,
}

/// Of one feed of one shard.
#[derive(Debug, Default)]
pub struct PartitionState {
    /// The record that comes next.
    pub next: u64,
    /// Those before it that the client has not got yet, as far as is known.
    unacked: BTreeSet<u64>,
    /// Tells reads that were begun before the last leap from later ones.
    pub epoch: u64,
    pub is_fetching: bool,
    /// Somebody has asked for it, so many looks ago.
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

    /// Where whoever comes after this connection has to go on.
    fn cursor(&self) -> u64 {
        // During a replay, `next` can be before the unacknowledged records.
        self.unacked.first().map_or(self.next, |first| self.next.min(*first))
    }

    pub fn needs_fetch(&self) -> bool {
        !self.is_fetching && self.handover_polls.is_none()
    }
}

/// What comes of a look at a group.
#[derive(Debug, Default, PartialEq)]
pub struct ReconcileOutcome {
    /// To be written.
    pub cursors: BTreeMap<FeedPartition, FeedCursor>,
    /// Somebody else goes on with this session.
    pub is_taken_over: bool,
    /// Parts were taken: whether that counts shows at the next look.
    pub has_new_claims: bool,
}

impl SubscriptionSource {
    /// The parts in which there can be something.
    pub fn needed_partitions(
        &self,
        of: impl Fn(&SubscriptionFilter) -> BTreeSet<FeedPartition>,
    ) -> BTreeSet<FeedPartition> {
        self.filters.iter().flat_map(of).collect()
    }

    /// Compares with how the group stands. `leap` tells new parts from former ones.
    pub fn reconcile(&mut self, me: u64, now: Timestamp, group: &FeedGroup, epoch: u64) -> ReconcileOutcome {
        match self.is_shared {
            true => self.reconcile_shared(me, now, group, epoch),
            false => self.reconcile_exclusive(me, now, group, epoch),
        }
    }

    fn reconcile_exclusive(&mut self, me: u64, now: Timestamp, group: &FeedGroup, epoch: u64) -> ReconcileOutcome {
        let mut outcome = ReconcileOutcome::default();
        for (at, part) in &mut self.parts {
            let stored = group.cursors.get(at);
            match stored.map(|cursor| (cursor, PartitionClaim::read(&cursor.metadata))) {
                Some((_, Some(claim))) if claim.owner != me => outcome.is_taken_over = true,
                // An operator has set it.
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
        // Another one has it now, or an operator has set it.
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

    /// How far it has come, for whoever goes on.
    pub fn final_offsets(&self) -> BTreeMap<FeedPartition, FeedCursor> {
        let cursor = |part: &PartitionState| FeedCursor {
            next: part.cursor(),
            metadata: String::new(),
        };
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
        let cursor = FeedCursor {
            next,
            metadata: String::new(),
        };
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
        // Somebody else had to have more than one part to be asked; this one is asked by hand.
        let claim = PartitionClaim {
            next: Some(2),
            ..PartitionClaim::new(1, Timestamp(1_200))
        };
        group.cursors.insert(AT, cursor_of(5, claim));
        poll_group(&mut one, 1, 1_300, &mut group);
        assert!(!one.parts[&AT].needs_fetch());
        poll_group(&mut two, 2, 1_400, &mut group);
        assert!(two.parts.is_empty(), "it is read twice");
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
        // An operator sets it back, and another connection takes it over.
        group.cursors.insert(
            AT,
            FeedCursor {
                next: 2,
                metadata: String::new(),
            },
        );
        poll_group(&mut session, 1, 2_000, &mut group);
        assert_eq!(session.parts[&AT].next, 2);
        group
            .cursors
            .insert(AT, cursor_of(2, PartitionClaim::new(3, Timestamp(0))));
        assert!(poll_group(&mut session, 1, 3_000, &mut group).is_taken_over);
    }
}
