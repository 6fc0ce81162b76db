//! Assigns feed partitions to the members of a shared subscription.
//!
//! Members coordinate through the notes stored with the group's offsets: a note holds a claim, which expires unless its
//! owner renews it. A member with too few partitions takes unclaimed ones, or requests one from the member with the
//! most, which finishes its in-flight messages and hands the partition over. Notes are replicated, so claims survive a
//! failover. If two members write concurrently, the next poll shows which claim won.

use std::collections::BTreeMap;
use std::fmt;

use actors::time::Timestamp;
use cluster::api::FeedPartition;

/// Lifetime of a claim that is not renewed.
const CLAIM_TTL_MS: u64 = 10_000;

/// A lease on one partition, stored in the note of its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionClaim {
    pub owner: u64,
    pub until: Timestamp,
    /// The member that has requested a handover.
    pub next: Option<u64>,
}

impl PartitionClaim {
    pub fn new(owner: u64, now: Timestamp) -> Self {
        Self {
            owner,
            until: now.plus_millis(CLAIM_TTL_MS),
            next: None,
        }
    }

    /// Returns `None` if the note is empty or is not a claim.
    pub fn read(note: &str) -> Option<Self> {
        let mut words = note.split(' ');
        let owner = u64::from_str_radix(words.next()?.strip_prefix("by=")?, 16).ok()?;
        let until = Timestamp(words.next()?.strip_prefix("until=")?.parse().ok()?);
        let next = words
            .next()
            .and_then(|word| u64::from_str_radix(word.strip_prefix("next=")?, 16).ok());
        Some(Self { owner, until, next })
    }
}

impl fmt::Display for PartitionClaim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "by={:x} until={}", self.owner, self.until.0)?;
        self.next.map_or(Ok(()), |next| write!(f, " next={next:x}"))
    }
}

/// The action that a member takes for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimAction {
    /// Renew this member's claim.
    Keep,
    /// Hand the partition over to the member that requested it.
    HandOver(u64),
    /// Claim an unowned partition.
    Take,
    /// Request the partition from a member that owns more.
    Request(PartitionClaim),
}

/// Plans the actions of member `me`. Partitions that need no action are omitted.
pub fn plan(
    me: u64,
    now: Timestamp,
    parts: &BTreeMap<FeedPartition, Option<PartitionClaim>>,
) -> BTreeMap<FeedPartition, ClaimAction> {
    let mut steps = BTreeMap::new();
    // Partitions per member after all pending handovers.
    let mut counts = BTreeMap::from([(me, 0)]);
    for (part, claim) in parts {
        let Some(claim) = claim.filter(|claim| claim.until > now) else {
            continue;
        };
        *counts.entry(claim.next.unwrap_or(claim.owner)).or_insert(0) += 1;
        match claim.next.filter(|next| *next != me) {
            _ if claim.owner != me => None,
            Some(next) => steps.insert(*part, ClaimAction::HandOver(next)),
            None => steps.insert(*part, ClaimAction::Keep),
        };
    }
    let fair_share = parts.len().div_ceil(counts.len());
    for (part, claim) in parts {
        let is_free = claim.is_none_or(|claim| claim.until <= now);
        if is_free && counts[&me] < fair_share {
            steps.insert(*part, ClaimAction::Take);
            *counts.entry(me).or_default() += 1;
        }
    }
    for (part, claim) in parts {
        let Some(claim) = claim.filter(|claim| claim.until > now && claim.owner != me && claim.next.is_none()) else {
            continue;
        };
        // Request from the member with the most partitions, until the counts differ by at most one.
        let max_count = counts.values().copied().max().unwrap_or(0);
        if counts[&claim.owner] == max_count && max_count > counts[&me] + 1 {
            steps.insert(*part, ClaimAction::Request(claim));
            *counts.entry(claim.owner).or_default() -= 1;
            *counts.entry(me).or_default() += 1;
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use actors::feed::FeedTopic;
    use actors::id::ShardId;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn claim_round_trips_through_note() {
        let mut claim = PartitionClaim::new(0xbeef, Timestamp(5));
        assert_eq!(PartitionClaim::read(&claim.to_string()), Some(claim));
        claim.next = Some(7);
        assert_eq!(PartitionClaim::read(&claim.to_string()), Some(claim));
        for other in ["", "by=x until=1", "by=1", "kafka's own words"] {
            assert_eq!(PartitionClaim::read(other), None, "{other}");
        }
    }

    /// Simulates one poll by a member and its writes. Handovers complete immediately.
    fn poll_group(
        me: u64,
        now: Timestamp,
        snapshot: &BTreeMap<FeedPartition, Option<PartitionClaim>>,
        into: &mut BTreeMap<FeedPartition, Option<PartitionClaim>>,
    ) {
        for (part, step) in plan(me, now, snapshot) {
            let claim = match step {
                ClaimAction::Keep | ClaimAction::Take => PartitionClaim::new(me, now),
                ClaimAction::HandOver(next) => PartitionClaim::new(next, now),
                ClaimAction::Request(claim) => PartitionClaim {
                    next: Some(me),
                    ..claim
                },
            };
            into.insert(part, Some(claim));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
        /// Holds for any order of joins, departures and failures, and with concurrent writes.
        #[test]
        fn assignment_converges_to_balance(
            shards in 1..20u16,
            history in proptest::collection::vec((0..6u64, any::<bool>(), any::<bool>()), 1..40),
            last in proptest::collection::btree_set(0..6u64, 1..5),
        ) {
            let mut parts: BTreeMap<_, _> = (0..shards).map(|shard| ((FeedTopic::Telemetry, ShardId(shard)), None)).collect();
            let mut now = Timestamp(1_000);
            for (me, is_late, rests) in history {
                let snapshot = parts.clone();
                if is_late {
                    poll_group((me + 1) % 6, now, &snapshot, &mut parts);
                }
                poll_group(me, now, &snapshot, &mut parts);
                now = now.plus_millis(if rests { 2_000 } else { 0 });
            }
            // Only these members remain; the others stop renewing.
            for _ in 0..20 {
                for me in &last {
                    let snapshot = parts.clone();
                    poll_group(*me, now, &snapshot, &mut parts);
                }
                now = now.plus_millis(2_000);
            }
            let mut counts: BTreeMap<u64, usize> = last.iter().map(|me| (*me, 0)).collect();
            for claim in parts.values() {
                let claim = claim.expect("every partition has an owner");
                prop_assert!(last.contains(&claim.owner) && claim.until > now);
                *counts.entry(claim.owner).or_default() += 1;
            }
            let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
            prop_assert!(most - least <= 1, "{:?}", counts);
        }
    }
}
