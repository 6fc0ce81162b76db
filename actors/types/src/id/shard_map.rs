//! Maps keys to shards and enumerates the shards of a cluster. No other code does either (ADR 0084).

use std::collections::BTreeSet;

use super::{DeviceKey, ShardId, DEVICE_ID_LEN_MAX};

/// The shards of a cluster and the assignment of keys to them: the xxh3-64 hash of the key modulo the shard count.
///
/// Stored data depends on the assignment, so it must be the same in every release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardMap {
    count: u16,
}

impl ShardMap {
    /// The map of a cluster with `count` shards. If `count` is 0, the map has no shards and maps every key to shard 0.
    pub const fn new(count: u16) -> Self {
        Self { count }
    }

    /// The number of shards, excluding the catalog.
    pub const fn count(self) -> u16 {
        self.count
    }

    /// Whether `shard` is one of [`Self::shards`]. Returns false for the catalog.
    pub const fn contains(self, shard: ShardId) -> bool {
        shard.0 < self.count
    }

    /// All shards in ascending order, excluding the catalog.
    pub fn shards(self) -> impl ExactSizeIterator<Item = ShardId> + Clone {
        (0..self.count).map(ShardId)
    }

    /// All shards in ascending order, followed by the catalog.
    pub fn shards_and_catalog(self) -> impl Iterator<Item = ShardId> + Clone {
        self.shards().chain([ShardId::CATALOG])
    }

    /// The shard of this map whose keys include those of `shard` in a map with a multiple of the shards.
    pub fn ancestor_of(self, shard: ShardId) -> ShardId {
        ShardId(shard.0 % self.count.max(1))
    }

    /// The shards of this map that divide the keys of `shard` in `smaller`, whose count must divide this map's.
    pub fn descendants_of(self, shard: ShardId, smaller: Self) -> impl Iterator<Item = ShardId> + Clone {
        (shard.0..self.count)
            .step_by(usize::from(smaller.count.max(1)))
            .map(ShardId)
    }

    /// The device's shard, and those that it may have had before a resharding. They keep its earlier audit records.
    pub fn audit_shards_of(self, key: &DeviceKey) -> BTreeSet<ShardId> {
        let shard = self.shard_of(key);
        let divisors = (1..=self.count).filter(|count| self.count.is_multiple_of(*count));
        divisors.map(|count| Self::new(count).ancestor_of(shard)).collect()
    }

    /// The shard that stores a device.
    pub fn shard_of(self, key: &DeviceKey) -> ShardId {
        self.shard_of_hash(Self::hash_of(key))
    }

    /// The hash that places a device, for any number of shards.
    #[inline]
    pub fn hash_of(key: &DeviceKey) -> u64 {
        // Hash in one call: the streaming hasher first initializes about 512 bytes of state.
        let device = key.device.owner().as_bytes();
        let mut bytes = [0; 4 + DEVICE_ID_LEN_MAX];
        bytes[..4].copy_from_slice(&key.tenant.original().0.to_be_bytes());
        bytes[4..4 + device.len()].copy_from_slice(device);
        xxhash_rust::xxh3::xxh3_64(&bytes[..4 + device.len()])
    }

    /// The shard that stores an encoded key, such as that of a consumer group. The encoding must never change.
    #[inline]
    pub fn shard_of_encoded(self, key: &[u8]) -> ShardId {
        self.shard_of_hash(xxhash_rust::xxh3::xxh3_64(key))
    }

    /// The shard of a result of [`Self::hash_of`].
    #[inline]
    pub fn shard_of_hash(self, hash: u64) -> ShardId {
        let shard = hash % u64::from(self.count.max(1));
        ShardId(u16::try_from(shard).expect("the remainder is below the shard count"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shards_below_the_count_are_listed() {
        let map = ShardMap::new(2);
        assert_eq!(map.shards().collect::<Vec<_>>(), [ShardId(0), ShardId(1)]);
        assert_eq!(
            map.shards_and_catalog().collect::<Vec<_>>(),
            [ShardId(0), ShardId(1), ShardId::CATALOG]
        );
        assert!(map.contains(ShardId(1)));
        assert!(!map.contains(ShardId(2)));
        assert!(!map.contains(ShardId::CATALOG));
    }

    #[test]
    fn empty_map_assigns_keys_to_shard_zero() {
        let map = ShardMap::new(0);
        assert_eq!(map.shards().len(), 0);
        assert_eq!(map.shard_of_encoded(b"lamp"), ShardId(0));
    }
}
