//! A map of bounded size that forgets the entries that were not written for the longest time.

use std::collections::HashMap;
use std::hash::Hash;

/// Entries per generation. A map has two.
pub(super) const GENERATION_ENTRIES: usize = 50_000;

pub(super) struct RecentMap<K, V> {
    current: HashMap<K, V>,
    previous: HashMap<K, V>,
}

impl<K, V> Default for RecentMap<K, V> {
    fn default() -> Self {
        Self {
            current: HashMap::new(),
            previous: HashMap::new(),
        }
    }
}

impl<K: Eq + Hash, V: Copy> RecentMap<K, V> {
    pub(super) fn get(&self, key: &K) -> Option<V> {
        self.current.get(key).or_else(|| self.previous.get(key)).copied()
    }

    pub(super) fn insert(&mut self, key: K, value: V) {
        if self.current.len() >= GENERATION_ENTRIES && !self.current.contains_key(&key) {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_is_bounded_and_recent_entries_stay() {
        let mut map = RecentMap::default();
        let count = 5 * GENERATION_ENTRIES + 1;
        (0..count).for_each(|key| map.insert(key, ()));
        assert!(map.current.len() + map.previous.len() <= 2 * GENERATION_ENTRIES);
        assert!(map.get(&0).is_none() && map.get(&(count - GENERATION_ENTRIES)).is_some());
    }
}
