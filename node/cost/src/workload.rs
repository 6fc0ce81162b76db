//! The traffic of a fleet.

use serde::Serialize;

/// Rates and sizes are averages.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FleetWorkload {
    /// Active devices.
    pub devices: f64,
    pub connections: f64,
    pub messages_per_sec: f64,
    /// The highest message rate as a multiple of the average.
    pub peak_factor: f64,
    pub payload_bytes: f64,
    /// The size of payloads after LZ4, as a share of their original size.
    pub compression: f64,
    pub units_4k_per_message: f64,
    pub units_5k_per_message: f64,
    pub twin_updates_per_sec: f64,
    pub messages_to_devices_per_sec: f64,
    pub method_calls_per_sec: f64,
    pub connects_per_sec: f64,
}

impl FleetWorkload {
    /// The same behaviour with `factor` times the devices.
    #[must_use]
    pub fn scaled(&self, factor: f64) -> Self {
        Self {
            devices: self.devices * factor,
            connections: self.connections * factor,
            messages_per_sec: self.messages_per_sec * factor,
            twin_updates_per_sec: self.twin_updates_per_sec * factor,
            messages_to_devices_per_sec: self.messages_to_devices_per_sec * factor,
            method_calls_per_sec: self.method_calls_per_sec * factor,
            connects_per_sec: self.connects_per_sec * factor,
            ..*self
        }
    }

    /// Replicated writes. A connection opens and closes, a call is audited and metered, and a message to a device is
    /// queued, sent and completed.
    pub(crate) fn writes_per_sec(&self) -> f64 {
        self.messages_per_sec
            + self.twin_updates_per_sec
            + 2.0 * (self.connects_per_sec + self.method_calls_per_sec)
            + 3.0 * self.messages_to_devices_per_sec
    }
}
