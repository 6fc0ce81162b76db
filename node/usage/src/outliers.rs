//! Compares each device's recent activity with its group, in one pass and a few bytes per device.

use std::collections::BTreeMap;

use actors::id::DeviceId;
use actors::time::Timestamp;
use actors::usage::{DeviceActivity, DeviceUsage, HOUR_MS};
use cluster::api::{DeviceUsageRow, GROUPS_MAX};
use node_api::usage::{ChattyDevice, ChattyGroup, ReconnectLoop};
use serde_json::Value;

const LISTED_MAX: usize = 100;
const OUTLIER_FACTOR: f32 = 10.0;
/// A reconnect loop has at least this many connects per hour, and is either an outlier or mostly sends nothing. A
/// fleet that connects for each message is therefore none.
const LOOP_CONNECTS_PER_HOUR: f32 = 10.0;
const BATCH_SECS: f64 = 60.0;
const BATCH_BYTES: u64 = 4096;
/// Devices per group whose messages are searched for steady fields.
const SAMPLED_DEVICES: usize = 10;

pub struct FleetActivity {
    now: Timestamp,
    /// By the grouping field's value as JSON.
    pub groups: BTreeMap<String, GroupActivity>,
    pub has_too_many_groups: bool,
}

#[derive(Default)]
pub struct GroupActivity {
    name: Option<String>,
    messages: u64,
    bytes: u64,
    batches: u64,
    message_rates: HourlyRates,
    connect_rates: HourlyRates,
    intervals_secs: Vec<f32>,
    pub sampled: Vec<DeviceId>,
}

#[derive(Default)]
struct HourlyRates {
    all: Vec<f32>,
    /// By the bits of the rate, which sort like a positive number.
    highest: BTreeMap<(u32, DeviceId), DeviceActivity>,
}

impl HourlyRates {
    fn add(&mut self, rate: f32, device: &DeviceUsageRow) {
        self.all.push(rate);
        self.highest
            .insert((rate.to_bits(), device.id.clone()), device.activity);
        if self.highest.len() > LISTED_MAX {
            self.highest.pop_first();
        }
    }

    fn descending(&self) -> impl Iterator<Item = (f32, String, &DeviceActivity)> {
        self.highest
            .iter()
            .rev()
            .map(|((rate, id), activity)| (f32::from_bits(*rate), id.to_string(), activity))
    }
}

impl FleetActivity {
    pub fn new(now: Timestamp) -> Self {
        Self {
            now,
            groups: BTreeMap::new(),
            has_too_many_groups: false,
        }
    }

    pub fn add(&mut self, device: &DeviceUsageRow) {
        if self.groups.len() == GROUPS_MAX && !self.groups.contains_key(&device.group) {
            self.has_too_many_groups = true;
            return;
        }
        let group = self
            .groups
            .entry(device.group.clone())
            .or_insert_with_key(|json| GroupActivity {
                name: match serde_json::from_str(json) {
                    Ok(Value::Null) => None,
                    Ok(Value::String(text)) => Some(text),
                    _ => Some(json.clone()),
                },
                ..GroupActivity::default()
            });
        let activity = device.activity;
        let start = DeviceUsage::period_start(self.now).max(device.created_at);
        // The first messages of a new device are not extrapolated.
        let hours = self.now.0.saturating_sub(start.0).max(HOUR_MS) as f32 / HOUR_MS as f32;
        group.connect_rates.add(activity.connects as f32 / hours, device);
        if activity.messages == 0 {
            return;
        }
        let messages = u64::from(activity.messages);
        let active_secs = device
            .last_telemetry_at
            .unwrap_or(self.now)
            .0
            .saturating_sub(device.sending_since.max(start).0) as f64
            / 1000.0;
        group.message_rates.add(messages as f32 / hours, device);
        group.intervals_secs.push(match messages {
            1 => hours * 3600.0,
            _ => active_secs as f32 / (messages - 1) as f32,
        });
        group.messages += messages;
        group.bytes += activity.bytes;
        group.batches += (1 + (active_secs / BATCH_SECS) as u64)
            .max(activity.bytes.div_ceil(BATCH_BYTES))
            .min(messages);
        if messages > 1 && group.sampled.len() < SAMPLED_DEVICES {
            group.sampled.push(device.id.clone());
        }
    }

    pub fn reconnect_loops(&self) -> Vec<ReconnectLoop> {
        let mut loops = Vec::new();
        for rates in self.groups.values().map(|group| &group.connect_rates) {
            let usual = median(&rates.all);
            let found = rates.descending().filter(|(rate, _, it)| {
                *rate >= LOOP_CONNECTS_PER_HOUR && (*rate > OUTLIER_FACTOR * usual || it.connects / 2 > it.messages)
            });
            loops.extend(found.map(|(_, device, it)| ReconnectLoop {
                device,
                connects: it.connects.into(),
                messages: it.messages.into(),
            }));
        }
        loops.sort_by_key(|it| std::cmp::Reverse(it.connects));
        loops.truncate(LISTED_MAX);
        loops
    }
}

impl GroupActivity {
    pub fn summary(&self) -> ChattyGroup {
        let rates = &self.message_rates.all;
        let usual = median(&self.message_rates.all);
        ChattyGroup {
            group: self.name.clone(),
            devices: rates.len() as u64,
            messages: self.messages,
            bytes: self.bytes,
            outliers: rates.iter().filter(|rate| **rate > OUTLIER_FACTOR * usual).count() as u64,
            // The upper median, which belongs to the lower median of the rates.
            median_interval_secs: (f64::from(nth(&self.intervals_secs, rates.len() / 2)) * 1000.0).round() / 1000.0,
            suggested_interval_secs: None,
            messages_saved_by_interval: 0,
            messages_saved_by_batching: self.messages - self.batches,
        }
    }

    pub fn outliers(&self) -> Vec<ChattyDevice> {
        let usual = median(&self.message_rates.all);
        let found = self
            .message_rates
            .descending()
            .take_while(|(rate, ..)| *rate > OUTLIER_FACTOR * usual);
        found
            .map(|(rate, device, activity)| {
                let times = f64::from(rate / usual);
                let saved = |count: u64| count - (count as f64 / times).round() as u64;
                ChattyDevice {
                    device,
                    group: self.name.clone(),
                    messages: activity.messages.into(),
                    times_median: (times * 10.0).round() / 10.0,
                    messages_saved: saved(activity.messages.into()),
                    bytes_saved: saved(activity.bytes),
                }
            })
            .collect()
    }
}

/// The lower median, so that one of two devices can be an outlier.
fn median(values: &[f32]) -> f32 {
    nth(values, values.len().saturating_sub(1) / 2)
}

fn nth(values: &[f32], rank: usize) -> f32 {
    match values {
        [] => 0.0,
        _ => *values.to_vec().select_nth_unstable_by(rank, f32::total_cmp).1,
    }
}
