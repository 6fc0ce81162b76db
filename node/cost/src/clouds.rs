//! What a month of a workload costs on Azure IoT Hub and on AWS IoT Core, by each vendor's metering rules.

use serde::Serialize;

use crate::prices::{AwsPrices, AzurePrices};
use crate::units::{cents, DAY_SECS, MONTH_SECS};
use crate::workload::FleetWorkload;

/// Every hub accepts this many messages per second, however few units it has.
const HUB_SENDS_PER_SEC_MIN: f64 = 100.0;

#[derive(Clone, Debug, Serialize)]
pub struct AzureCharges {
    pub messages_per_day: f64,
    pub edition: String,
    pub hubs: u64,
    /// In all hubs.
    pub units: u64,
    pub service: f64,
}

#[derive(Clone, Debug, Serialize)]
pub struct AwsCharges {
    pub messaging: f64,
    pub connectivity: f64,
    pub shadow: f64,
    pub service: f64,
}

/// Chooses the cheapest edition that has both the daily quota and the peak rate.
pub fn azure(load: &FleetWorkload, prices: &AzurePrices) -> AzureCharges {
    // A method's request and response each count.
    let per_sec = load.messages_per_sec * load.units_4k_per_message
        + load.twin_updates_per_sec
        + load.messages_to_devices_per_sec
        + 2.0 * load.method_calls_per_sec;
    let (messages_per_day, peak) = (
        (per_sec * DAY_SECS).round(),
        (load.messages_per_sec * load.peak_factor).round(),
    );
    let offers = prices.editions.iter().map(|edition| {
        let for_peak = if peak > HUB_SENDS_PER_SEC_MIN {
            peak / edition.sends_second
        } else {
            1.0
        };
        let units = (messages_per_day / edition.messages_day).max(for_peak).ceil();
        let hubs = (units / edition.units_max)
            .max(load.devices.round() / prices.devices_per_hub)
            .ceil();
        let units = units.max(hubs);
        AzureCharges {
            messages_per_day,
            edition: edition.name.clone(),
            hubs: hubs as u64,
            units: units as u64,
            service: cents(units * edition.unit_month),
        }
    });
    offers
        .min_by(|a, b| a.service.total_cmp(&b.service))
        .expect("a price list has an edition")
}

pub fn aws(load: &FleetWorkload, prices: &AwsPrices) -> AwsCharges {
    let millions = |per_sec: f64| per_sec * MONTH_SECS / 1e6;
    // A message to a device counts when it is published, delivered and acknowledged. A method is a request and a
    // response, each published and delivered. CONNECT counts too.
    let mut unpriced = millions(
        load.messages_per_sec * load.units_5k_per_message
            + 3.0 * load.messages_to_devices_per_sec
            + 4.0 * load.method_calls_per_sec
            + load.connects_per_sec,
    );
    let mut messaging = 0.0;
    for tier in prices.message_tiers.iter().rev() {
        messaging += (unpriced - tier.from_millions).max(0.0) * tier.million;
        unpriced = unpriced.min(tier.from_millions);
    }
    let connectivity = cents(millions(load.connections / 60.0) * prices.million_connected_minutes);
    let shadow = cents(millions(load.twin_updates_per_sec) * prices.million_shadow_operations);
    AwsCharges {
        messaging: cents(messaging),
        connectivity,
        shadow,
        service: cents(messaging + connectivity + shadow),
    }
}
