//! Who may read a partition for a consumer group: whoever attaches with an epoch displaces those with a lower one, the
//! same, or none.
//!
//! The claim lies beside how far the group has come, so all nodes see it. Whoever loses it hears so at its next look.

use std::fmt;

use actors::time::Timestamp;

/// How long a reader that is silent keeps its partition.
const LEASE_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLease {
    pub epoch: u64,
    /// Which reader, by a number of chance.
    pub owner: u64,
    pub until: Timestamp,
}

impl PartitionLease {
    pub fn new(epoch: u64, owner: u64, now: Timestamp) -> Self {
        Self {
            epoch,
            owner,
            until: now.plus_millis(LEASE_MS),
        }
    }

    /// `None`: nobody's, or somebody's own words.
    pub fn read(note: &str) -> Option<Self> {
        let mut words = note.split(' ');
        let mut word = |name| words.next().and_then(|word| word.strip_prefix(name));
        Some(Self {
            epoch: word("epoch=")?.parse().ok()?,
            owner: u64::from_str_radix(word("by=")?, 16).ok()?,
            until: Timestamp(word("until=")?.parse().ok()?),
        })
    }

    /// Whether a reader may begin in spite of this claim.
    pub fn yields(&self, epoch: Option<u64>, now: Timestamp) -> bool {
        self.until <= now || epoch.is_some_and(|epoch| epoch >= self.epoch)
    }
}

impl fmt::Display for PartitionLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch={} by={:x} until={}", self.epoch, self.owner, self.until.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_or_equal_epoch_displaces() {
        let now = Timestamp(1_000);
        let lease = PartitionLease::new(5, 0xab, now);
        assert_eq!(PartitionLease::read(&lease.to_string()), Some(lease));
        assert_eq!(PartitionLease::read("mine"), None);
        for (epoch, yields) in [(None, false), (Some(4), false), (Some(5), true), (Some(6), true)] {
            assert_eq!(lease.yields(epoch, now), yields, "{epoch:?}");
        }
        assert!(lease.yields(None, now.plus_millis(LEASE_MS)), "it is silent");
    }
}
