//! The applied state of devices that were written lately: what the store does not hold yet, and
//! what need not be read back from it.

use std::hash::{BuildHasherDefault, Hasher};
use std::io;

use actors::device::{DeviceState, Section};
use actors::id::DeviceKey;
use actors::rules::Tracks;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::packs::OpenPack;
use super::{alarms, rows};
use crate::raft::machine::Rows;

/// About what a device holds, beside what may be large.
const CORE_BYTES: usize = 512;

/// How much there may be.
#[derive(Clone, Copy, Default)]
pub struct Bounds {
    pub devices: usize,
    /// About, and without telemetry.
    pub bytes: usize,
}

/// One device in memory.
#[derive(Default)]
pub struct Held {
    pub state: DeviceState,
    pub pack: OpenPack,
    /// What rules remember has changed, and its row has not.
    pub has_new_tracks: bool,
    /// The same for its rejected messages.
    pub has_new_rejections: bool,
    changed: bool,
    size: Size,
}

/// About how many bytes a state takes. Narrow numbers, so that [`Held`] fits an allocation of 320 bytes.
#[derive(Clone, Copy, Default)]
struct Size {
    /// What is written whenever anything has changed.
    core: u32,
    /// What has rows of its own.
    beside: u32,
}

impl Size {
    fn new(core: usize, beside: usize) -> Self {
        let [core, beside] = [core, beside].map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
        Self { core, beside }
    }

    fn core(self) -> usize {
        self.core as usize
    }

    fn all(self) -> usize {
        self.core() + self.beside as usize
    }
}

impl Held {
    fn new(state: DeviceState) -> Self {
        let mut held = Self {
            state,
            ..Self::default()
        };
        held.measure();
        held
    }

    /// To be called after every change but telemetry, which makes a state little larger.
    pub fn measure(&mut self) {
        let session = self.state.session.as_deref();
        let will = session.and_then(|session| session.will.as_deref());
        let subscriptions = session.map_or(&[][..], |session| session.subscriptions.as_slice());
        let filters = subscriptions.iter().map(|subscription| subscription.filter.len());
        let document = |section| self.state.twin.section(section).json.as_deref();
        let documents = Section::ALL.map(|section| document(section).map_or(0, str::len));
        let messages = self.state.messages();
        let core = CORE_BYTES
            + will.map_or(0, |will| will.telemetry.bytes())
            + filters.sum::<usize>()
            + session.map_or(0, |session| size_of_val(&*session.refused));
        let beside = self.state.windows.heap_bytes()
            + documents.iter().sum::<usize>()
            + size_of_val(&*messages.queue)
            + size_of_val(&*messages.dead)
            + self.state.rejections.as_deref().map_or(0, |list| list.heap_bytes())
            + self.state.rules.as_deref().map_or(0, Tracks::heap_bytes);
        self.size = Size::new(core, beside);
    }
}

/// Never iterated, and hashed with a fixed seed: no run differs from another by it.
#[allow(clippy::disallowed_types)]
type Map = std::collections::HashMap<DeviceKey, Box<Held>, BuildHasherDefault<KeyHasher>>;

/// For a few short pieces: xxh3's own hasher sets up a buffer of 256 bytes first.
#[derive(Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Two generations: when the young one is full it becomes the old one, and what was not used
/// since then is dropped. Changed devices are always in the young one, and are never dropped.
#[derive(Default)]
pub struct StateCache {
    young: Map,
    old: Map,
    /// When the young one is full.
    half: Bounds,
    /// Of the young one.
    bytes: usize,
    /// In the order in which they were changed first.
    changed: Vec<DeviceKey>,
    /// What they will write, beside telemetry.
    core_bytes: usize,
    telemetry_bytes: usize,
}

impl StateCache {
    pub fn new(most: Bounds) -> Self {
        let half = Bounds {
            devices: (most.devices / 2).max(1),
            bytes: most.bytes / 2,
        };
        Self {
            half,
            ..Self::default()
        }
    }

    pub fn get(&self, key: &DeviceKey) -> Option<&DeviceState> {
        let held = self.young.get(key).or_else(|| self.old.get(key))?;
        Some(&held.state)
    }

    /// The device, to be looked at or changed; `change` says whether it was.
    ///
    /// # Errors
    /// It had to be loaded, and could not.
    pub fn with<T>(
        &mut self,
        key: &DeviceKey,
        load: impl FnOnce() -> io::Result<DeviceState>,
        change: impl FnOnce(&mut Held) -> (T, bool),
    ) -> io::Result<T> {
        let held = match self.young.get_mut(key) {
            Some(held) => held,
            None => {
                let held = match self.old.remove(key) {
                    Some(held) => held,
                    None => Box::new(Held::new(load()?)),
                };
                self.bytes += held.size.all();
                self.young.entry(key.clone()).or_insert(held)
            }
        };
        let (packed, size) = (held.pack.len_bytes(), held.size);
        let (result, changed) = change(held);
        self.telemetry_bytes = (self.telemetry_bytes + held.pack.len_bytes()).saturating_sub(packed);
        self.bytes = self.bytes + held.size.all() - size.all();
        if held.changed {
            self.core_bytes = self.core_bytes + held.size.core() - size.core();
        } else if changed {
            held.changed = true;
            self.core_bytes += held.size.core();
            self.changed.push(key.clone());
        }
        Ok(result)
    }

    /// About what is held back. What the young generation has too much counts as well: nothing but
    /// [`Self::drain`] lets go of it.
    pub fn held_bytes(&self) -> usize {
        self.telemetry_bytes + self.core_bytes + self.bytes.saturating_sub(self.half.bytes)
    }

    /// Turns everything changed into rows. Only then may anything be forgotten, or a device would
    /// be read back as it was before.
    pub fn drain(&mut self, rows: &mut Rows<'_>) {
        for key in std::mem::take(&mut self.changed) {
            let held = self.young.get_mut(&key).expect("a changed device is young");
            if held.state.version == 0 && !held.state.quarantined {
                // Purged.
                rows.delete(rows.space.device(&key));
            } else {
                rows.put(rows.space.device(&key), rows::encode_core(&mut held.state));
            }
            held.pack.close(&key, rows);
            if std::mem::take(&mut held.has_new_tracks) {
                alarms::write_tracks(&held.state, &key, rows);
            }
            if std::mem::take(&mut held.has_new_rejections) {
                rows::write_rejections(&held.state, &key, rows);
            }
            held.changed = false;
        }
        (self.core_bytes, self.telemetry_bytes) = (0, 0);
        if self.young.len() >= self.half.devices || self.bytes >= self.half.bytes {
            self.grow_old();
        }
    }

    /// Forgets what was not used since the last time, so that devices that fell silent leave memory.
    /// Not while some are changed and not yet turned into rows.
    pub fn rest(&mut self) {
        if self.changed.is_empty() {
            self.grow_old();
        }
    }

    fn grow_old(&mut self) {
        self.old = std::mem::take(&mut self.young);
        self.bytes = 0;
    }

    pub fn clear(&mut self) {
        *self = Self {
            half: self.half,
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use actors::device::{Command, OpenSession, Policy, Proof, Telemetry, Will};
    use actors::id::{Gateway, ShardId};

    use super::*;
    use crate::storage::keys::Space;
    use crate::testing::fleet::{device, Fleet};

    const SPACE: Space = Space {
        shard: ShardId(0),
        generation: 0,
    };

    fn with_document(bytes: usize) -> DeviceState {
        let mut state = DeviceState::default();
        state.twin.section_mut(Section::Reported).json = Some("x".repeat(bytes).into());
        state
    }

    fn documents(cache: &StateCache) -> usize {
        let all = cache.young.values().chain(cache.old.values());
        let documents = all.filter_map(|held| held.state.twin.section(Section::Reported).json.as_deref());
        documents.map(str::len).sum()
    }

    fn drain(cache: &mut StateCache) {
        Rows::collect(SPACE, |rows| {
            cache.drain(rows);
            Ok(())
        })
        .unwrap();
    }

    /// Whether they were as large when they came, or have grown since.
    #[test]
    fn large_devices_leave_memory_before_there_are_many() {
        const MOST: Bounds = Bounds {
            devices: 1_000,
            bytes: 1_000_000,
        };
        const HELD_MAX: usize = 100_000;
        for grows in [false, true] {
            let mut cache = StateCache::new(MOST);
            for number in 0..500 {
                let load = || Ok(with_document(if grows { 0 } else { 30_000 }));
                let change = |held: &mut Held| {
                    held.state = with_document(30_000);
                    held.measure();
                    ((), true)
                };
                cache.with(&device(&format!("d{number}")), load, change).unwrap();
                if cache.held_bytes() >= HELD_MAX {
                    drain(&mut cache);
                }
                let kept = documents(&cache);
                assert!(kept <= MOST.bytes + 2 * HELD_MAX, "{kept} after {number}");
            }
            assert!(documents(&cache) >= MOST.bytes / 4, "it is still good for something");
        }
    }

    /// It is written again with whatever changes.
    #[test]
    fn a_large_will_counts_as_held_back() {
        let will = Will {
            delay_secs: 0,
            telemetry: Telemetry {
                body: vec![0; 60_000],
                ..Telemetry::default()
            },
        };
        let open = OpenSession {
            gateway: Gateway { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 60,
            protocol: 5,
            will: Some(will),
            via: None,
            proof: Proof::Nothing,
            connect_id: 1,
            model: None,
        };
        let policy = Policy {
            auto_register: true,
            open_devices: true,
            ..Policy::default()
        };
        let mut fleet = Fleet {
            policy,
            ..Fleet::default()
        };
        let lamp = device("lamp");
        fleet.decide(&lamp, &Command::OpenSession(Box::new(open))).unwrap();
        let mut cache = StateCache::new(Bounds {
            devices: 1_000,
            bytes: 1_000_000,
        });
        let load = || Ok(fleet.states[&lamp].clone());
        cache.with(&lamp, load, |_| ((), true)).unwrap();
        assert!(cache.held_bytes() > 60_000);
        drain(&mut cache);
        assert_eq!(cache.held_bytes(), 0);
    }
}
