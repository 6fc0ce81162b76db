//! Who of a shared subscription reads which shard.
//!
//! The members meet in the notes beside how far their group has come: a part is whose note says so, for some seconds
//! from the last time that it was renewed. Who has too few parts takes those that nobody has, and else asks the member
//! with the most, which finishes what it has begun and passes the part on. A failover changes nothing, because the
//! notes are replicated; two who write at once see at their next look whose note has stayed.

use std::collections::BTreeMap;
use std::fmt;

use actors::time::Timestamp;
use cluster::api::FeedPartition;

/// How long a member that is silent keeps its parts.
const CLAIM_TTL_MS: u64 = 10_000;

/// A note: who reads a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionClaim {
    pub owner: u64,
    pub until: Timestamp,
    /// Who has asked for it.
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

    /// `None`: nobody's, or somebody's own words.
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

/// What a member does about a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimAction {
    /// It is mine, and stays so.
    Keep,
    /// It is mine, and this one has asked for it.
    HandOver(u64),
    /// It is nobody's.
    Take,
    /// It is this one's, who has more than I do.
    Request(PartitionClaim),
}

/// What `me` does about each part; those it leaves alone are not there.
pub fn plan(
    me: u64,
    now: Timestamp,
    parts: &BTreeMap<FeedPartition, Option<PartitionClaim>>,
) -> BTreeMap<FeedPartition, ClaimAction> {
    let mut steps = BTreeMap::new();
    // How many each will have once all is passed on.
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
        // The one with the most first; parts go until it makes no difference.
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

    /// One look of a member, and what it writes then; parts are passed on at once.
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
        /// Whoever comes, goes or dies, and whoever looks while another one writes.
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
            // Only these are left; the others are silent.
            for _ in 0..20 {
                for me in &last {
                    let snapshot = parts.clone();
                    poll_group(*me, now, &snapshot, &mut parts);
                }
                now = now.plus_millis(2_000);
            }
            let mut counts: BTreeMap<u64, usize> = last.iter().map(|me| (*me, 0)).collect();
            for claim in parts.values() {
                let claim = claim.expect("each part is somebody's");
                prop_assert!(last.contains(&claim.owner) && claim.until > now);
                *counts.entry(claim.owner).or_default() += 1;
            }
            let (least, most) = (counts.values().min().unwrap(), counts.values().max().unwrap());
            prop_assert!(most - least <= 1, "{:?}", counts);
        }
    }
}
