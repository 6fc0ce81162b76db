//! Counts the payload bytes of a replica's telemetry exactly (`docs/internals/adr/0115`). The sizes of a few seq ranges
//! per device stay in memory, so a count reads only the new messages and the range in which a trim ended.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Mutex, MutexGuard, PoisonError};

use actors::device::{DeviceState, TelemetryHead};
use actors::id::DeviceKey;
use actors::time::Timestamp;

use super::{packs, rows};
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::GroupShared;
use crate::storage::StateView;

/// A span is closed when it holds one part in this many of its device's bytes.
const SPAN_DIVISOR: u64 = 8;
/// A device has fewer spans than this.
const SPANS_MAX: usize = 16;
/// Beyond this many invalidated devices, the whole replica is counted again.
const STALE_DEVICES_MAX: usize = 256;

/// What the previous count of a replica found. Empty without retention by size.
#[derive(Default)]
pub struct TelemetrySizes {
    stale: Mutex<Option<StaleSizes>>,
    counted: Mutex<Option<(KeySpace, BTreeMap<DeviceKey, DeviceSizes>)>>,
    /// The sum of `counted`, which is locked for the duration of a count.
    payload_bytes: Mutex<Option<u64>>,
}

enum StaleSizes {
    Devices(BTreeSet<DeviceKey>),
    All,
}

impl TelemetrySizes {
    /// `None` before the first count.
    pub fn payload_bytes(&self) -> Option<u64> {
        *self.payload_bytes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Call while applying a change of packs that the telemetry heads do not show.
    pub(super) fn invalidate(&self) {
        *self.stale() = Some(StaleSizes::All);
    }

    /// Like [`Self::invalidate`], for one device.
    pub(super) fn invalidate_device(&self, key: DeviceKey) {
        match self.stale().get_or_insert_with(|| StaleSizes::Devices(BTreeSet::new())) {
            StaleSizes::Devices(keys) if keys.len() < STALE_DEVICES_MAX => {
                keys.insert(key);
            }
            stale => *stale = StaleSizes::All,
        }
    }

    fn take_stale(&self) -> Option<StaleSizes> {
        self.stale().take()
    }

    fn stale(&self) -> MutexGuard<'_, Option<StaleSizes>> {
        self.stale.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A view of a replica, with the telemetry in it.
pub(super) struct MeasuredReplica {
    pub space: KeySpace,
    pub view: Box<dyn StateView>,
    pub payload_bytes: u64,
    /// The part that the previous count did not include.
    pub added_bytes: u64,
    pub oldest_at: Option<Timestamp>,
}

impl MeasuredReplica {
    /// Counts what the replica has written to the store. Blocks.
    pub fn read(shared: &GroupShared, is_cancelled: &dyn Fn() -> bool) -> io::Result<Self> {
        let sizes = &shared.published().telemetry_sizes;
        let mut counted = sizes.counted.lock().unwrap_or_else(PoisonError::into_inner);
        let mut space = shared.space();
        let mut view = shared.store.view();
        while let Some(stale) = sizes.take_stale() {
            match (stale, &mut *counted) {
                (StaleSizes::Devices(keys), Some((_, devices))) => devices.retain(|key, _| !keys.contains(key)),
                _ => *counted = None,
            }
            (space, view) = shared.pinned()?;
        }
        let mut previous = match counted.take() {
            Some((known, devices)) if known == space => devices,
            _ => BTreeMap::new(),
        };
        let mut devices = BTreeMap::new();
        let mut oldest_at: Option<Timestamp> = None;
        let mut added_bytes = 0;
        scan_devices(space, &*view, is_cancelled, |key, state| {
            let registered_at = state.registration.as_ref().map(|registration| registration.created_at);
            let known = previous
                .remove(&key)
                .filter(|known| known.registered_at == registered_at);
            let mut device: DeviceSizes = known.unwrap_or_default();
            device.registered_at = registered_at;
            added_bytes += device.update(&state.telemetry, |seqs, each| {
                packs::messages(&*view, space, &key, *seqs.start(), &mut |message| {
                    if seqs.contains(&message.seq) {
                        each(message.seq, message.telemetry.body.len() as u64);
                    }
                    message.seq < *seqs.end() && !is_cancelled()
                })
            })?;
            oldest_at = oldest_at.into_iter().chain(state.telemetry.oldest_at).min();
            devices.insert(key, device);
            Ok(())
        })?;
        let payload_bytes: u64 = devices.values().map(DeviceSizes::bytes).sum();
        *sizes.payload_bytes.lock().unwrap_or_else(PoisonError::into_inner) = Some(payload_bytes);
        *counted = Some((space, devices));
        Ok(Self {
            space,
            view,
            payload_bytes,
            added_bytes,
            oldest_at,
        })
    }
}

/// Calls `each` with every device that retains telemetry. Fails with `Interrupted` once `is_cancelled` returns `true`.
pub(super) fn scan_devices(
    space: KeySpace,
    view: &dyn StateView,
    is_cancelled: &dyn Fn() -> bool,
    mut each: impl FnMut(DeviceKey, &DeviceState) -> io::Result<()>,
) -> io::Result<()> {
    let KeyRange { from, to } = space.devices();
    let mut result = Ok(());
    view.scan_stored(&from, &to, &mut |row, value| {
        result = rows::decode_core(value).and_then(|(state, _)| {
            if !state.telemetry.has_rows() {
                return Ok(());
            }
            let key = keys::parse_device(row).ok_or_else(|| rows::invalid("invalid device key"))?;
            each(key, &state)
        });
        if is_cancelled() {
            result = Err(io::ErrorKind::Interrupted.into());
        }
        result.is_ok()
    })?;
    result
}

/// The messages after the previous span, up to `last_seq`.
struct SizedSpan {
    last_seq: u64,
    bytes: u64,
}

#[derive(Default)]
struct DeviceSizes {
    /// Distinguishes a device from a deleted one with the same ID.
    registered_at: Option<Timestamp>,
    first_seq: u64,
    spans: Vec<SizedSpan>,
}

impl DeviceSizes {
    fn bytes(&self) -> u64 {
        self.spans.iter().map(|span| span.bytes).sum()
    }

    /// `read` calls its second argument with the seq and payload bytes of each message in a range. Returns the bytes of
    /// the new messages.
    fn update(
        &mut self,
        head: &TelemetryHead,
        mut read: impl FnMut(RangeInclusive<u64>, &mut dyn FnMut(u64, u64)) -> io::Result<()>,
    ) -> io::Result<u64> {
        if head.first_seq != self.first_seq {
            self.first_seq = head.first_seq;
            self.spans.retain(|span| span.last_seq >= head.first_seq);
            if let Some(oldest) = self.spans.first_mut() {
                oldest.bytes = 0;
                read(head.first_seq..=oldest.last_seq, &mut |_, bytes| oldest.bytes += bytes)?;
            }
        }
        let known_bytes = self.bytes();
        let next_seq = self.spans.last().map_or(head.first_seq, |span| span.last_seq + 1);
        if next_seq <= head.last_seq {
            read(next_seq..=head.last_seq, &mut |seq, bytes| self.push(seq, bytes))?;
        }
        Ok(self.bytes() - known_bytes)
    }

    fn push(&mut self, last_seq: u64, bytes: u64) {
        let span_bytes_max = self.bytes() / SPAN_DIVISOR;
        match self.spans.last_mut() {
            Some(newest) if newest.bytes <= span_bytes_max => {
                newest.last_seq = last_seq;
                newest.bytes += bytes;
            }
            _ => self.spans.push(SizedSpan { last_seq, bytes }),
        }
        if self.spans.len() == SPANS_MAX {
            let smallest_pair = (0..SPANS_MAX - 1)
                .min_by_key(|&index| self.spans[index].bytes + self.spans[index + 1].bytes)
                .expect("there are several spans");
            let merged = self.spans.remove(smallest_pair);
            self.spans[smallest_pair].bytes += merged.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sliding_window_is_counted_exactly_without_reading_all_of_it() {
        let size = |seq: u64| seq * seq % 1_009;
        let mut device = DeviceSizes::default();
        for step in 0..50 {
            let head = TelemetryHead {
                first_seq: 1 + step * 100,
                last_seq: 1_600 + step * 100,
                ..TelemetryHead::default()
            };
            let mut messages_read = 0;
            let updated = device.update(&head, |seqs, each| {
                for seq in seqs {
                    messages_read += 1;
                    each(seq, size(seq));
                }
                Ok(())
            });
            updated.unwrap();
            assert_eq!(device.bytes(), (head.first_seq..=head.last_seq).map(size).sum::<u64>());
            assert!(step == 0 || messages_read < 400, "{messages_read}");
            assert!(device.spans.len() < SPANS_MAX);
        }
    }
}
