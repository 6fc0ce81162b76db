//! Partition ownership within a consumer group. A reader that attaches with an epoch displaces readers with a lower,
//! equal or no epoch.
//!
//! The lease is stored with the group's committed offset, so all nodes see it. A displaced reader finds out at its next
//! ownership check.

use std::fmt;

use actors::time::Timestamp;

/// Duration of a lease that is not renewed.
const LEASE_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLease {
    pub epoch: u64,
    /// Random ID of the owning reader.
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

    /// Returns `None` if the offset metadata is not a lease.
    pub fn read(note: &str) -> Option<Self> {
        let mut words = note.split(' ');
        let mut word = |name| words.next().and_then(|word| word.strip_prefix(name));
        Some(Self {
            epoch: word("epoch=")?.parse().ok()?,
            owner: u64::from_str_radix(word("by=")?, 16).ok()?,
            until: Timestamp(word("until=")?.parse().ok()?),
        })
    }

    /// Whether a new reader may take the partition despite this lease.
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
        assert!(lease.yields(None, now.plus_millis(LEASE_MS)), "the lease has expired");
    }
}
