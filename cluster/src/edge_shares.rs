//! On an edge with rules: divides the last space for `normal` messages among the devices.
//!
//! A client that gets no acknowledgements stops sending, and rules then miss its readings. A device may therefore take
//! only as much of this space as it leaves free, so that one device cannot stall the others. The counts are held in
//! memory only; after a restart, the space that is still free is divided again.

use std::collections::BTreeMap;

use actors::device::TelemetryMessage;
use actors::edge::EDGE_DEVICES_MAX;
use actors::id::DeviceId;

/// Leaves room for module identities. Further ids are not counted.
const DEVICES_MAX: usize = 2 * EDGE_DEVICES_MAX;
/// About what a record needs besides its device id, properties and payload.
const RECORD_OVERHEAD_BYTES: usize = 45;

/// The part of the buffer that is divided.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DividedSpace {
    pub used_bytes: u64,
    pub free_bytes: u64,
}

/// The bytes that devices have stored since the backlog reached the divided space.
#[derive(Debug, Default)]
pub(crate) struct DeviceShares {
    by_device: BTreeMap<DeviceId, u64>,
    total_bytes: u64,
}

impl DeviceShares {
    pub fn charge(&mut self, device: &DeviceId, message: &TelemetryMessage) {
        let properties: usize = message.properties.iter().map(|it| it.0.len() + it.1.len()).sum();
        let bytes = (RECORD_OVERHEAD_BYTES + device.as_str().len() + properties + message.body.len()) as u64;
        if self.by_device.len() < DEVICES_MAX || self.by_device.contains_key(device) {
            *self.by_device.entry(device.clone()).or_default() += bytes;
        }
        self.total_bytes += bytes;
    }

    pub fn has_room(&self, device: &DeviceId, space: DividedSpace) -> bool {
        let charged = self.by_device.get(device).copied().unwrap_or(0);
        // An upload frees the shares of all devices in proportion.
        let pending = u128::from(charged) * u128::from(space.used_bytes.min(self.total_bytes));
        pending / u128::from(self.total_bytes.max(1)) < u128::from(space.free_bytes)
    }

    /// The devices that have used their share.
    pub fn exhausted(&self, space: DividedSpace) -> Vec<DeviceId> {
        let devices = self.by_device.keys();
        devices
            .filter(|device| !self.has_room(device, space))
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPACE_BYTES: u64 = 120_000;

    fn space(used_bytes: u64) -> DividedSpace {
        let free_bytes = SPACE_BYTES - used_bytes;
        DividedSpace { used_bytes, free_bytes }
    }

    /// The devices take turns in sending 100 bytes until none has room. Returns the used bytes.
    fn fill(shares: &mut DeviceShares, names: &[&str], mut used_bytes: u64) -> u64 {
        let message = TelemetryMessage {
            body: vec![0; 54],
            ..TelemetryMessage::default()
        };
        loop {
            let before = used_bytes;
            for device in names.iter().map(|name| DeviceId::parse(name).unwrap()) {
                if shares.has_room(&device, space(used_bytes)) {
                    shares.charge(&device, &message);
                    used_bytes += 100;
                }
            }
            if used_bytes == before {
                return used_bytes;
            }
        }
    }

    #[test]
    fn devices_that_have_used_their_share_leave_room_for_another() {
        for (busy, used_bytes) in [(&["a"][..], 60_000), (&["a", "b", "c"][..], 90_000)] {
            let mut shares = DeviceShares::default();
            assert_eq!(fill(&mut shares, busy, 0), used_bytes);
            assert_eq!(shares.exhausted(space(used_bytes)).len(), busy.len());
            assert_eq!(fill(&mut shares, &["z"], used_bytes), (used_bytes + SPACE_BYTES) / 2);
        }
    }

    #[test]
    fn a_share_returns_as_the_backlog_is_uploaded() {
        let mut shares = DeviceShares::default();
        let used_bytes = fill(&mut shares, &["a"], 0);
        for _ in 0..20 {
            assert_eq!(fill(&mut shares, &["a"], used_bytes - 10_000), used_bytes);
        }
    }
}
