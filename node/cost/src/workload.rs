//! The traffic of a fleet, and how it is derived from metered usage.

use std::collections::BTreeMap;

use node_api::usage::{UsageRow, UsageView};
use serde::Serialize;
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use crate::units::DAY_SECS;

/// Usage does not show how well payloads compress. This is an assumption for small JSON documents.
const COMPRESSION_DEFAULT: f64 = 0.4;
const OBSERVED_SECS_MIN: f64 = 60.0;

/// Rates and sizes are averages.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FleetWorkload {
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
    /// `usage` has hourly rows. The time before the first message is ignored. `None` without messages or devices.
    pub fn from_usage(usage: &UsageView, warnings: &mut Vec<String>) -> Option<Self> {
        let secs = |time: &str| Some(OffsetDateTime::parse(time, &Rfc3339).ok()?.unix_timestamp() as f64);
        let mut by_hour = BTreeMap::<&str, f64>::new();
        for row in usage.items.iter().filter(|row| row.messages > 0) {
            *by_hour.entry(&row.from).or_default() += row.messages as f64;
        }
        let start = *by_hour.keys().next().filter(|_| usage.devices > 0)?;
        let observed = (secs(&usage.to)?.min(secs(&usage.as_of)?) - secs(start)?).max(OBSERVED_SECS_MIN);
        if observed < DAY_SECS {
            warnings.push(format!("the usage is averaged over only {:.0} minutes since {start}; forecast a short load test with --scenario", observed / 60.0));
        }
        let rows = usage.items.iter().filter(|row| row.from.as_str() >= start);
        let rate = |value: fn(&UsageRow) -> i64| rows.clone().map(|row| value(row) as f64).sum::<f64>() / observed;
        let messages = rate(|row| row.messages);
        Some(Self {
            devices: usage.devices as f64,
            connections: rows.clone().map(|row| row.connected_minutes).sum::<f64>() * 60.0 / observed,
            messages_per_sec: messages,
            peak_factor: by_hour
                .values()
                .map(|hour| hour / 3600.0 / messages)
                .fold(1.0, f64::max),
            payload_bytes: (rate(|row| row.bytes) / messages * 100.0).round() / 100.0,
            compression: COMPRESSION_DEFAULT,
            units_4k_per_message: rate(|row| row.units_4k) / messages,
            units_5k_per_message: rate(|row| row.units_5k) / messages,
            twin_updates_per_sec: rate(|row| row.twin_updates),
            messages_to_devices_per_sec: rate(|row| row.messages_to_devices),
            method_calls_per_sec: rate(|row| row.method_calls),
            connects_per_sec: rate(|row| row.connects),
        })
    }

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
