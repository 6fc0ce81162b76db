//! A data-skipping index that lets a search skip nearly all devices that cannot match.
//!
//! Devices are ordered by ID. A *granule* is a run of consecutive devices with the union of their fingerprints
//! ([`Fingerprint`]). Changes only add fingerprints, so there may be false positives but no false negatives. Searches
//! populate the index from the rows they read anyway, and rebuild granules that have changed. Each replica has its own
//! index, in memory only; it is empty before the first search.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::{Mutex, MutexGuard, PoisonError};

use actors::expr::{Fingerprint, Prefilter};

use crate::keys::KeyRange;

/// Number of devices in a new granule.
const GRANULE_DEVICES: usize = 16;
/// Minimum number of devices for which a granule is created, unless it already existed.
const DEVICES_MIN: usize = 4;
/// Maximum number of fingerprints per granule. With many more, it would match nearly everything.
const FINGERPRINTS_MAX: usize = 4096;
/// Memory limit per replica, enough for a million devices with fifty twin members each.
const BYTES_MAX: usize = 32 * 1024 * 1024;
/// Approximate size of a granule without its fingerprints.
const GRANULE_BYTES: usize = 160;
/// Number of recent changes retained for searches with an older view.
const RECENT_MAX: usize = 512;
/// Maximum number of consecutive granules per read. Starting a read costs as much as reading dozens of devices.
const GRANULES_PER_READ: usize = 32;
/// Number of granules skipped before the lock is released for writers.
const GRANULES_PER_LOCK: usize = 1024;

pub struct SkipIndex(Mutex<Granules>);

struct Granules {
    /// Keyed by the core row key at which each granule starts; it ends where the next one starts. The first starts at
    /// the empty key, and the contents of the last are unknown.
    all: BTreeMap<Box<[u8]>, Granule>,
    bytes: usize,
    recent: VecDeque<IndexChange>,
    /// Changes up to this log index may be missing from `recent`.
    evicted_through: u64,
    is_queried: bool,
}

#[derive(Clone, Default)]
struct Granule {
    /// Sorted. `None` may match anything.
    fingerprints: Option<Box<[Fingerprint]>>,
    /// The applied index at which its rows were read.
    as_of: u64,
    /// No fingerprint has been added since.
    is_exact: bool,
}

struct IndexChange {
    at: u64,
    key: Vec<u8>,
    fingerprints: Vec<Fingerprint>,
}

/// A range of devices that must be read because one of them may match.
#[derive(Debug, PartialEq, Eq)]
pub struct CandidateRange {
    pub range: KeyRange,
    /// The caller should pass these devices to [`SkipIndex::index_range`].
    pub needs_indexing: bool,
}

impl CandidateRange {
    /// The entire range, for queries that cannot use the index.
    pub fn all(range: &KeyRange) -> Self {
        Self {
            range: range.clone(),
            needs_indexing: false,
        }
    }
}

impl Granule {
    fn of(mut fingerprints: Vec<Fingerprint>, as_of: u64) -> Self {
        // The stable sort is fast on mostly sorted input, as after a change.
        fingerprints.sort();
        fingerprints.dedup();
        Self {
            fingerprints: (fingerprints.len() <= FINGERPRINTS_MAX).then(|| fingerprints.into()),
            as_of,
            is_exact: true,
        }
    }

    fn add(&mut self, more: &[Fingerprint]) {
        let Some(fingerprints) = &self.fingerprints else { return };
        if more
            .iter()
            .any(|fingerprint| fingerprints.binary_search(fingerprint).is_err())
        {
            *self = Self::of([fingerprints, more].concat(), self.as_of);
            self.is_exact = false;
        }
    }

    fn may_match(&self, prefilter: &Prefilter, as_of: u64) -> bool {
        match &self.fingerprints {
            Some(fingerprints) if self.as_of <= as_of => {
                prefilter.may_match_fingerprints(&|fingerprint| fingerprints.binary_search(&fingerprint).is_ok())
            }
            _ => true,
        }
    }

    fn bytes(&self) -> usize {
        GRANULE_BYTES + self.fingerprints.as_deref().map_or(0, size_of_val)
    }
}

impl Default for Granules {
    fn default() -> Self {
        Self {
            all: BTreeMap::from([(Box::default(), Granule::default())]),
            bytes: GRANULE_BYTES,
            recent: VecDeque::new(),
            evicted_through: 0,
            is_queried: false,
        }
    }
}

impl Granules {
    /// Returns the granule that contains this key.
    fn containing(&self, key: &[u8]) -> &Granule {
        let up_to = self.all.range::<[u8], _>((Unbounded, Included(key)));
        up_to
            .map(|(_, granule)| granule)
            .next_back()
            .expect("the first granule starts at the empty key")
    }

    /// Whether the range is worth indexing and the index has no newer information about it.
    fn should_index(&self, range: &KeyRange, devices: usize, as_of: u64) -> bool {
        let within = self
            .all
            .range::<[u8], _>((Excluded(&*range.from), Excluded(&*range.to)));
        let mut old = within.map(|(_, granule)| granule).chain([self.containing(&range.from)]);
        let was_there = [&range.from, &range.to]
            .iter()
            .all(|key| self.all.contains_key(&***key));
        let is_worth_it = was_there || devices >= DEVICES_MIN && self.bytes < BYTES_MAX;
        is_worth_it && as_of >= self.evicted_through && old.all(|old| old.as_of <= as_of)
    }

    fn remove(&mut self, range: &KeyRange) {
        let within = self
            .all
            .range::<[u8], _>((Included(&*range.from), Excluded(&*range.to)));
        for key in within.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.bytes -= self.all.remove(&key).map_or(0, |old| old.bytes());
        }
    }

    fn put(&mut self, from: &[u8], granule: Granule) {
        self.bytes += granule.bytes();
        self.bytes -= self.all.insert(from.into(), granule).map_or(0, |old| old.bytes());
    }

    fn add(&mut self, change: &IndexChange) {
        let up_to = self.all.range_mut::<[u8], _>((Unbounded, Included(&*change.key)));
        if let Some((_, granule)) = up_to.into_iter().next_back() {
            let before = granule.bytes();
            granule.add(&change.fingerprints);
            self.bytes = self.bytes + granule.bytes() - before;
        }
    }
}

impl Default for SkipIndex {
    fn default() -> Self {
        Self::new()
    }
}

impl SkipIndex {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    fn lock(&self) -> MutexGuard<'_, Granules> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the fingerprints that log entry `at` gave a device. Must be called before the change is visible to readers.
    pub fn add(&self, at: u64, change: impl FnOnce() -> (Vec<u8>, Vec<Fingerprint>)) {
        let mut granules = self.lock();
        if !granules.is_queried {
            granules.evicted_through = at;
            return;
        }
        let (key, fingerprints) = change();
        let change = IndexChange { at, key, fingerprints };
        granules.add(&change);
        granules.recent.push_back(change);
        if granules.recent.len() > RECENT_MAX {
            granules.evicted_through = granules.recent.pop_front().map_or(at, |change| change.at);
        }
    }

    /// Returns the first part of `range` that may contain a match, or `None`. `as_of` is the applied index of the
    /// reader's view.
    pub fn next(&self, range: &KeyRange, prefilter: &Prefilter, as_of: u64) -> Option<CandidateRange> {
        let mut from = range.from.clone();
        while from < range.to {
            let mut granules = self.lock();
            granules.is_queried = true;
            let (mut begin, mut granule) = (&*from, granules.containing(&from));
            let mut others = granules.all.range::<[u8], _>((Excluded(&*from), Excluded(&*range.to)));
            for _ in 0..GRANULES_PER_LOCK {
                let mut next = others.next();
                if granule.may_match(prefilter, as_of) {
                    let is_alike =
                        |next: &&Granule| next.is_exact == granule.is_exact && next.may_match(prefilter, as_of);
                    for _ in 1..GRANULES_PER_READ {
                        if next.map(|(_, next)| next).filter(is_alike).is_none() {
                            break;
                        }
                        next = others.next();
                    }
                    let range = KeyRange {
                        from: begin.to_vec(),
                        to: next.map_or_else(|| range.to.clone(), |(key, _)| key.to_vec()),
                    };
                    // Do not compute fingerprints that cannot be stored.
                    let has_capacity = granule.fingerprints.is_some() || granules.bytes < BYTES_MAX;
                    let needs_indexing = !granule.is_exact && has_capacity;
                    return Some(CandidateRange { range, needs_indexing });
                }
                (begin, granule) = next?;
            }
            from = begin.to_vec();
        }
        None
    }

    /// Indexes the devices of `range`, given in order with their fingerprints, as read from a view with applied index
    /// `as_of`.
    pub fn index_range(&self, range: &KeyRange, devices: &[(&[u8], Vec<Fingerprint>)], as_of: u64) {
        let mut granules = self.lock();
        if !granules.should_index(range, devices.len(), as_of) {
            return;
        }
        let following = granules.containing(&range.to).clone();
        granules.put(&range.to, following);
        granules.remove(range);
        granules.put(&range.from, Granule::of(Vec::new(), as_of));
        for (number, group) in devices.chunks(GRANULE_DEVICES).enumerate() {
            let from = if number == 0 { &range.from } else { group[0].0 };
            let fingerprints = group
                .iter()
                .flat_map(|(_, fingerprints)| fingerprints)
                .copied()
                .collect();
            granules.put(from, Granule::of(fingerprints, as_of));
        }
        let recent = std::mem::take(&mut granules.recent);
        for change in recent.iter().filter(|change| change.at > as_of) {
            if range.from <= change.key && change.key < range.to {
                granules.add(change);
            }
        }
        granules.recent = recent;
    }

    /// Resets the index after the rows were replaced.
    pub fn clear(&self) {
        *self.lock() = Granules::default();
    }

    /// Keeps searches with a view from before `index` from indexing what they read.
    pub fn ignore_views_before(&self, index: u64) {
        let mut granules = self.lock();
        granules.evicted_through = granules.evicted_through.max(index);
    }
}
