//! Write-back cache of the applied state of recently changed devices. It buffers changes that are not yet in the store
//! and avoids reading them back.

use std::collections::BTreeMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::io;
use std::sync::Arc;

use actors::device::{DeviceState, TwinSection};
use actors::id::DeviceKey;
use actors::rules::DeviceRuleState;
use actors::usage::DeviceUsage;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::capitals::CapitalsFilter;
use super::packs::OpenPack;
use super::{alarms, rows};
use crate::raft::machine::RowWriter;

/// Estimated size of a device's state, excluding its variable-size parts.
const CORE_BYTES: usize = 512;

/// A cached device.
#[derive(Default)]
pub struct CachedDeviceState {
    pub state: DeviceState,
    pub usage: DeviceUsage,
    pub pack: OpenPack,
    /// The rule state has changed since its row was written.
    pub is_rule_state_dirty: bool,
    /// The list of rejected messages has changed since its row was written.
    pub has_new_rejections: bool,
    /// The same for the edge-related state.
    pub is_edge_state_dirty: bool,
    pub is_profile_state_dirty: bool,
    changed: bool,
    size: StateSize,
}

/// Estimated size of a state in bytes. Uses `u32` to keep [`CachedDeviceState`] small.
#[derive(Clone, Copy, Default)]
struct StateSize {
    /// Size of the core row, which is rewritten on every change.
    core: u32,
    /// Size of the parts stored in separate rows.
    separate: u32,
}

impl StateSize {
    fn new(core: usize, separate: usize) -> Self {
        let [core, separate] = [core, separate].map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
        Self { core, separate }
    }

    fn core(self) -> usize {
        self.core as usize
    }

    fn total(self) -> usize {
        self.core() + self.separate as usize
    }
}

impl CachedDeviceState {
    fn new((state, usage): (DeviceState, DeviceUsage)) -> Self {
        let mut cached = Self {
            state,
            usage,
            ..Self::default()
        };
        cached.measure();
        cached
    }

    /// Recomputes the size estimate. Call it after every change except telemetry, which barely grows the state.
    pub fn measure(&mut self) {
        let session = self.state.session.as_deref();
        let will = session.and_then(|session| session.will.as_deref());
        let subscriptions = session.map_or(&[][..], |session| session.subscriptions.as_slice());
        let filters = subscriptions.iter().map(|subscription| subscription.filter.len());
        let document = |section| self.state.twin.section(section).json.as_deref();
        let documents = TwinSection::ALL.map(|section| document(section).map_or(0, str::len));
        let messages = self.state.messages();
        let core = CORE_BYTES
            + will.map_or(0, |will| will.telemetry.bytes())
            + filters.sum::<usize>()
            + session
                .and_then(|it| it.unreleased.as_deref())
                .map_or(0, |it| it.heap_bytes())
            + session.map_or(0, |session| size_of_val(&*session.refused));
        let separate = self.state.windows.heap_bytes()
            + documents.iter().sum::<usize>()
            + size_of_val(&*messages.queue)
            + size_of_val(&*messages.dead)
            + self.state.rejections.as_deref().map_or(0, |list| list.heap_bytes())
            + self.state.edge.as_deref().map_or(0, |edge| 2 * size_of_val(edge))
            + self.state.profile.as_deref().map_or(0, |it| it.heap_bytes())
            + self.state.fork.as_deref().map_or(0, |fork| fork.heap_bytes())
            + self.state.rules.as_deref().map_or(0, DeviceRuleState::heap_bytes);
        self.size = StateSize::new(core, separate);
    }
}

/// Deterministic: never iterated, and hashed with a fixed seed.
#[allow(clippy::disallowed_types)]
type DeviceMap = std::collections::HashMap<DeviceKey, Box<CachedDeviceState>, BuildHasherDefault<KeyHasher>>;

/// Hasher for a few short inputs. xxh3's own hasher first initializes a 256-byte buffer.
#[derive(Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// The tenant, which only seeds the hash of the id that follows.
    fn write_u32(&mut self, number: u32) {
        self.0 ^= u64::from(number);
    }

    /// The terminator of a string.
    fn write_u8(&mut self, byte: u8) {
        self.0 ^= u64::from(byte);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A two-generation cache. When the young generation is full it replaces the old one, which evicts devices unused since
/// the previous rotation. Dirty devices are always in the young generation and are never evicted.
#[derive(Default)]
pub struct StateCache {
    young: DeviceMap,
    old: DeviceMap,
    /// Size at which the young generation is full.
    generation_bytes: usize,
    /// Size of the young generation.
    bytes: usize,
    /// Dirty devices, in the order of their first change.
    changed: Vec<DeviceKey>,
    pub capitals: Arc<CapitalsFilter>,
    /// The dirty devices with capitals that have no row yet, by their id in lowercase.
    unwritten: BTreeMap<String, Vec<DeviceKey>>,
    /// Bytes that the dirty devices will write, excluding telemetry.
    core_bytes: usize,
    telemetry_bytes: usize,
}

impl StateCache {
    pub fn new(bytes_max: usize) -> Self {
        let mut cache = Self::default();
        cache.resize(bytes_max);
        cache
    }

    /// The limit is approximate, and excludes telemetry.
    pub fn resize(&mut self, bytes_max: usize) {
        self.generation_bytes = bytes_max / 2;
    }

    pub fn get(&self, key: &DeviceKey) -> Option<&DeviceState> {
        let cached = self.young.get(key).or_else(|| self.old.get(key))?;
        Some(&cached.state)
    }

    pub fn unwritten(&self, lowercase_id: &str) -> &[DeviceKey] {
        self.unwritten.get(lowercase_id).map_or(&[], Vec::as_slice)
    }

    /// Runs `change` on the device, loading it if necessary. `change` returns whether it modified the device.
    pub fn with<T>(
        &mut self,
        key: &DeviceKey,
        load: impl FnOnce() -> io::Result<(DeviceState, DeviceUsage)>,
        change: impl FnOnce(&mut CachedDeviceState) -> (T, bool),
    ) -> io::Result<T> {
        let cached = match self.young.get_mut(key) {
            Some(cached) => cached,
            None => {
                let cached = match self.old.remove(key) {
                    Some(cached) => cached,
                    None => Box::new(CachedDeviceState::new(load()?)),
                };
                self.bytes += cached.size.total();
                self.young.entry(key.clone()).or_insert(cached)
            }
        };
        let (packed, size, is_new) = (cached.pack.len_bytes(), cached.size, cached.state.version == 0);
        let (result, changed) = change(cached);
        self.telemetry_bytes = (self.telemetry_bytes + cached.pack.len_bytes()).saturating_sub(packed);
        self.bytes = self.bytes + cached.size.total() - size.total();
        if cached.changed {
            self.core_bytes = self.core_bytes + cached.size.core() - size.core();
        } else if changed {
            cached.changed = true;
            self.core_bytes += cached.size.core();
            self.changed.push(key.clone());
            if is_new && self.capitals.add(key) {
                let lowercase_id = key.device.as_str().to_ascii_lowercase();
                self.unwritten.entry(lowercase_id).or_default().push(key.clone());
            }
        }
        Ok(result)
    }

    /// Estimated size of the buffered writes. Includes the excess of the young generation, because only [`Self::drain`]
    /// releases it.
    pub fn buffered_bytes(&self) -> usize {
        self.telemetry_bytes + self.core_bytes + self.bytes.saturating_sub(self.generation_bytes)
    }

    /// Writes all dirty devices to rows. Eviction is only safe afterwards; otherwise a stale state would be read back.
    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        for key in std::mem::take(&mut self.changed) {
            let cached = self
                .young
                .get_mut(&key)
                .expect("a dirty device is in the young generation");
            if cached.state.version == 0 && !cached.state.quarantined {
                // Purged.
                rows.delete(rows.space.device(&key));
            } else {
                rows.put(
                    rows.space.device(&key),
                    rows::encode_core(&mut cached.state, &cached.usage),
                );
            }
            cached.pack.close(&key, rows);
            if std::mem::take(&mut cached.is_rule_state_dirty) {
                alarms::write_rule_state(&cached.state, &key, rows);
            }
            if std::mem::take(&mut cached.has_new_rejections) {
                rows::write_rejections(&cached.state, &key, rows);
            }
            if std::mem::take(&mut cached.is_edge_state_dirty) {
                rows::write_edge_state(&cached.state, &key, rows);
            }
            if std::mem::take(&mut cached.is_profile_state_dirty) {
                rows::write_profile_state(&cached.state, &key, rows);
            }
            assert!(cached.changed, "a dirty device is listed once");
            cached.changed = false;
            // Telemetry grows the deduplication windows.
            self.bytes -= cached.size.total();
            cached.measure();
            self.bytes += cached.size.total();
        }
        (self.core_bytes, self.telemetry_bytes) = (0, 0);
        self.unwritten.clear();
        if self.bytes >= self.generation_bytes {
            self.rotate();
        }
    }

    /// Evicts devices unused since the previous call, so that inactive devices leave memory. Does nothing while any
    /// device is dirty.
    pub fn evict_idle(&mut self) {
        if self.changed.is_empty() {
            self.rotate();
        }
    }

    fn rotate(&mut self) {
        assert!(self.changed.is_empty(), "a dirty device is never evicted");
        self.old = std::mem::take(&mut self.young);
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use actors::device::{AuthProof, Command, OpenSession, Policy, TelemetryMessage, Will};
    use actors::id::{GatewayId, ShardId};

    use super::*;
    use crate::keys::KeySpace;
    use crate::testing::fleet::{device, TestFleet};

    const SPACE: KeySpace = KeySpace {
        shard: ShardId(0),
        generation: 0,
    };

    fn with_document(bytes: usize) -> DeviceState {
        let mut state = DeviceState::default();
        state.twin.section_mut(TwinSection::Reported).json = Some("x".repeat(bytes).into());
        state
    }

    fn documents(cache: &StateCache) -> usize {
        let all = cache.young.values().chain(cache.old.values());
        let documents = all.filter_map(|cached| cached.state.twin.section(TwinSection::Reported).json.as_deref());
        documents.map(str::len).sum()
    }

    fn drain(cache: &mut StateCache) {
        RowWriter::collect(SPACE, |rows| {
            cache.drain(rows);
            Ok(())
        })
        .unwrap();
    }

    /// Covers devices that were loaded large and devices that grew in the cache.
    #[test]
    fn large_devices_are_evicted_by_size() {
        const BYTES_MAX: usize = 1_000_000;
        const BUFFERED_MAX: usize = 100_000;
        for grows in [false, true] {
            let mut cache = StateCache::new(BYTES_MAX);
            for number in 0..500 {
                let load = || Ok((with_document(if grows { 0 } else { 30_000 }), DeviceUsage::default()));
                let change = |cached: &mut CachedDeviceState| {
                    cached.state = with_document(30_000);
                    cached.measure();
                    ((), true)
                };
                cache.with(&device(&format!("d{number}")), load, change).unwrap();
                if cache.buffered_bytes() >= BUFFERED_MAX {
                    drain(&mut cache);
                }
                let retained = documents(&cache);
                assert!(retained <= BYTES_MAX + 2 * BUFFERED_MAX, "{retained} after {number}");
            }
            assert!(
                documents(&cache) >= BYTES_MAX / 4,
                "the cache must still retain devices"
            );
        }
    }

    /// The will is part of the core row, which is rewritten on every change.
    #[test]
    fn large_will_counts_as_buffered() {
        let will = Will {
            delay_secs: 0,
            telemetry: TelemetryMessage {
                body: vec![0; 60_000],
                ..TelemetryMessage::default()
            },
        };
        let open = OpenSession {
            gateway: GatewayId { node: 1, boot: 1 },
            clean_start: true,
            expiry_secs: 0,
            keep_alive_secs: 60,
            protocol: 5,
            will: Some(will),
            via: None,
            proof: AuthProof::Nothing,
            connect_id: 1,
            model: None,
        };
        let policy = Policy {
            auto_register: true,
            open_devices: true,
            ..Policy::default()
        };
        let mut fleet = TestFleet {
            policy,
            ..TestFleet::default()
        };
        let lamp = device("lamp");
        fleet.decide(&lamp, &Command::OpenSession(Box::new(open))).unwrap();
        let mut cache = StateCache::new(1_000_000);
        let load = || Ok((fleet.states[&lamp].clone(), DeviceUsage::default()));
        cache.with(&lamp, load, |_| ((), true)).unwrap();
        assert!(cache.buffered_bytes() > 60_000);
        drain(&mut cache);
        assert_eq!(cache.buffered_bytes(), 0);
    }
}
