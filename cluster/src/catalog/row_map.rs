//! A sorted map for catalog entries that are stored one per row.
//!
//! The catalog publishes a copy of its state after every change. Copies of this map share their unchanged pages, and the
//! map records the keys that must be written.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

const PAGE_ENTRIES_MAX: usize = 128;

/// Encoded and compared like a `BTreeMap`.
#[derive(Clone, Debug)]
pub struct RowMap<K, V> {
    /// In key order. No page is empty.
    pages: Vec<Arc<BTreeMap<K, V>>>,
    /// The keys whose rows are missing or outdated.
    unwritten: BTreeSet<K>,
}

impl<K, V> RowMap<K, V> {
    pub fn len(&self) -> usize {
        self.pages.iter().map(|page| page.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.pages.iter().flat_map(|page| page.iter())
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.pages.iter().flat_map(|page| page.keys())
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.pages.iter().flat_map(|page| page.values())
    }
}

impl<K: Clone + Ord, V: Clone> RowMap<K, V> {
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.pages.get(self.page_of(key))?.get(key)
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// The entries from `first` on.
    pub fn starting_at(&self, first: K) -> impl Iterator<Item = (&K, &V)> {
        let pages = self.pages[self.page_of(&first)..].iter();
        pages.flat_map(move |page| page.range(first.clone()..))
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.unwritten.insert(key.clone());
        self.insert_written(key, value)
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let index = self.page_of(key);
        let page = Arc::make_mut(self.pages.get_mut(index)?);
        let (key, value) = page.remove_entry(key)?;
        if page.is_empty() {
            self.pages.remove(index);
        }
        self.unwritten.insert(key);
        Some(value)
    }

    /// Inserts an entry that needs no write, such as one that was read from its row.
    pub(super) fn insert_written(&mut self, key: K, value: V) -> Option<V> {
        let index = self.page_of(&key);
        if self.pages.is_empty() {
            self.pages.push(Arc::default());
        }
        let page = Arc::make_mut(&mut self.pages[index]);
        let previous = page.insert(key, value);
        if page.len() > PAGE_ENTRIES_MAX {
            let middle = page.keys().nth(PAGE_ENTRIES_MAX / 2).expect("the page is full").clone();
            let upper = page.split_off(&middle);
            self.pages.insert(index + 1, Arc::new(upper));
        }
        previous
    }

    pub(super) fn take_unwritten(&mut self) -> BTreeSet<K> {
        std::mem::take(&mut self.unwritten)
    }

    /// The index of the page to which the key belongs; 0 if there are no pages.
    fn page_of<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        let after = self.pages.partition_point(|page| {
            page.first_key_value()
                .is_some_and(|(first, _)| <K as Borrow<Q>>::borrow(first) <= key)
        });
        after.saturating_sub(1)
    }
}

impl<K, V> Default for RowMap<K, V> {
    fn default() -> Self {
        Self {
            pages: Vec::new(),
            unwritten: BTreeSet::new(),
        }
    }
}

impl<K: Eq, V: Eq> PartialEq for RowMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        // Shared pages are compared by address.
        self.len() == other.len() && (self.pages == other.pages || self.iter().eq(other.iter()))
    }
}

impl<K: Eq, V: Eq> Eq for RowMap<K, V> {}

impl<K: Ord + Serialize, V: Serialize> Serialize for RowMap<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.iter().collect::<BTreeMap<_, _>>().serialize(serializer)
    }
}

impl<'de, K: Clone + Ord + Deserialize<'de>, V: Clone + Deserialize<'de>> Deserialize<'de> for RowMap<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut map = Self::default();
        for (key, value) in BTreeMap::<K, V>::deserialize(deserializer)? {
            map.insert(key, value);
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use actors::wire::codec;

    use super::*;

    #[test]
    fn behaves_and_encodes_like_a_btree_map() {
        let mut map = RowMap::<u32, u32>::default();
        let mut model = BTreeMap::<u32, u32>::new();
        for step in 0..1_500 {
            let key = (step + 1) * 617 % 1_000;
            assert_eq!(map.insert(key, step), model.insert(key, step));
        }
        let copy = map.clone();
        let encoded = codec::encode(&model);
        for step in 0..1_100 {
            let key = step * 7 % 1_000;
            assert_eq!(map.get(&key), model.get(&key));
            assert_eq!(map.remove(&key), model.remove(&key));
            assert!(map.starting_at(key).take(3).eq(model.range(key..).take(3)));
        }
        assert!(map.is_empty());
        assert_eq!(codec::encode(&copy), encoded);
        assert_eq!(codec::decode::<RowMap<u32, u32>>(&encoded).unwrap(), copy);
    }
}
