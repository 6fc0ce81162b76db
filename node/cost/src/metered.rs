//! Derives the traffic of a fleet from its metered usage.

use std::collections::BTreeMap;
use std::time::Duration;

use node_api::usage::{UsageParams, UsageRow, UsageView};
use time::format_description::well_known::Rfc3339;
use time::OffsetDateTime;

use crate::units::{count, DAY_SECS};
use crate::workload::FleetWorkload;

/// Usage does not show how well payloads compress. This is an assumption for small JSON documents.
const COMPRESSION_DEFAULT: f64 = 0.4;
const HOUR_SECS: f64 = 3600.0;
const OBSERVED_SECS_MIN: f64 = 60.0;
/// The first hour with messages starts at an unknown minute, and often has a backlog. It is left out if this much
/// follows it.
const LATER_SECS_MIN: f64 = 600.0;
/// Otherwise the current traffic is sampled, and used if it has enough messages.
const SAMPLE: Duration = Duration::from_secs(10);
const SAMPLED_MESSAGES_MIN: f64 = 20.0;

type UsageValue = fn(&UsageRow) -> f64;

const MESSAGES: UsageValue = |row| row.messages as f64;
const CONNECTED_SECS: UsageValue = |row| row.connected_minutes * 60.0;

/// Both reports are in UTC.
pub struct MeteredUsage {
    pub hourly: UsageView,
    /// The response to [`Self::second_request`].
    pub total: UsageView,
}

impl MeteredUsage {
    /// The request for the distinct devices, and how long to wait before it.
    pub fn second_request(hourly: &UsageView) -> (Duration, UsageParams) {
        let uncounted = hourly.items.iter().filter(|row| row.active_devices.is_none());
        let counted_from = uncounted.map(|row| &row.to).max().filter(|from| **from < hourly.to);
        let params = UsageParams {
            from: Some(counted_from.unwrap_or(&hourly.from).clone()),
            to: (!is_growing(hourly)).then(|| hourly.to.clone()),
            ..UsageParams::default()
        };
        (if needs_sample(hourly) { SAMPLE } else { Duration::ZERO }, params)
    }

    /// `None` without messages or devices.
    pub fn workload(&self, warnings: &mut Vec<String>) -> Option<FleetWorkload> {
        let mut by_hour = messages_by_hour(&self.hourly);
        let first = *by_hour.keys().next()?;
        let is_first_left_out = first != self.hourly.from && by_hour.len() > 1 && !is_short(&self.hourly, first);
        let mut start = secs(first);
        if is_first_left_out {
            by_hour.remove(first);
            start += HOUR_SECS;
        }
        let observed = (end_secs(&self.hourly) - start).max(OBSERVED_SECS_MIN);
        let rows = self.hourly.items.iter().filter(|row| secs(&row.from) >= start);
        let average = |value: UsageValue| rows.clone().map(value).sum::<f64>() / observed;

        let sampled_secs = secs(&self.total.as_of) - secs(&self.hourly.as_of);
        let has_sample = needs_sample(&self.hourly) && sampled_secs >= SAMPLE.as_secs_f64() / 2.0;
        let uses_sample = has_sample && self.increase(MESSAGES) >= SAMPLED_MESSAGES_MIN;
        let rate = |value: UsageValue| {
            if uses_sample {
                self.increase(value) / sampled_secs
            } else {
                average(value)
            }
        };
        if uses_sample {
            warnings.push(format!(
                "the usage covers only about an hour, so the rates are those of the last {sampled_secs:.0} s"
            ));
        } else if observed < DAY_SECS {
            warnings.push(format!(
                "the usage is averaged over only {:.0} minutes; forecast a short load test with --scenario",
                observed / 60.0
            ));
        }
        let messages = rate(MESSAGES);
        let peaks = by_hour.values().map(|hour| hour / HOUR_SECS / messages);
        Some(FleetWorkload {
            devices: self.devices(warnings)?,
            connections: if has_sample {
                self.increase(CONNECTED_SECS) / sampled_secs
            } else {
                average(CONNECTED_SECS)
            },
            messages_per_sec: messages,
            peak_factor: if uses_sample { 1.0 } else { peaks.fold(1.0, f64::max) },
            payload_bytes: (rate(|row| row.bytes as f64) / messages * 100.0).round() / 100.0,
            compression: COMPRESSION_DEFAULT,
            units_4k_per_message: rate(|row| row.units_4k as f64) / messages,
            units_5k_per_message: rate(|row| row.units_5k as f64) / messages,
            twin_updates_per_sec: rate(|row| row.twin_updates as f64),
            messages_to_devices_per_sec: rate(|row| row.messages_to_devices as f64),
            method_calls_per_sec: rate(|row| row.method_calls as f64),
            connects_per_sec: rate(|row| row.connects as f64),
        })
    }

    /// Between the two reports.
    fn increase(&self, value: UsageValue) -> f64 {
        let before = self.hourly.items.iter().filter(|row| row.from >= self.total.from);
        (self.total.items.iter().map(value).sum::<f64>() - before.map(value).sum::<f64>()).max(0.0)
    }

    fn devices(&self, warnings: &mut Vec<String>) -> Option<f64> {
        let registered = self.total.devices as f64;
        let active: Option<i64> = self.total.items.iter().map(|row| row.active_devices).sum();
        let Some(active) = active.filter(|active| *active > 0).map(|active| active as f64) else {
            warnings.push(
                "the period has no count of active devices, so the traffic is divided among all registered devices"
                    .to_owned(),
            );
            return (registered > 0.0).then_some(registered);
        };
        if self.total.from != self.hourly.from {
            warnings.push(format!("active devices are counted only since {}", self.total.from));
        }
        if registered > 1.1 * active {
            warnings.push(format!(
                "only {} of {} registered devices were active; the forecast leaves out the others",
                count(active),
                count(registered)
            ));
        }
        Some(active)
    }
}

fn messages_by_hour(hourly: &UsageView) -> BTreeMap<&str, f64> {
    let mut by_hour = BTreeMap::<&str, f64>::new();
    for row in hourly.items.iter().filter(|row| row.messages > 0) {
        *by_hour.entry(&row.from).or_default() += row.messages as f64;
    }
    by_hour
}

fn needs_sample(hourly: &UsageView) -> bool {
    let by_hour = messages_by_hour(hourly);
    is_growing(hourly) && by_hour.keys().next().is_some_and(|first| is_short(hourly, first))
}

fn is_short(usage: &UsageView, first_hour: &str) -> bool {
    end_secs(usage) - secs(first_hour) < HOUR_SECS + LATER_SECS_MIN
}

fn is_growing(usage: &UsageView) -> bool {
    secs(&usage.as_of) < secs(&usage.to)
}

fn end_secs(usage: &UsageView) -> f64 {
    secs(&usage.to).min(secs(&usage.as_of))
}

/// Since 1970.
fn secs(time: &str) -> f64 {
    OffsetDateTime::parse(time, &Rfc3339).map_or(0.0, |time| time.unix_timestamp_nanos() as f64 / 1e9)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(clock: &str) -> String {
        format!("2027-01-05T{clock}.000Z")
    }

    /// Each row has its hour, messages and connected minutes. 1,000 devices are registered.
    fn view(as_of: &str, rows: &[(u32, i64, f64)], active_devices: Option<i64>) -> UsageView {
        let hour = |hour: u32| time(&format!("{hour:02}:00:00"));
        let row = |&(start, messages, connected_minutes): &(u32, i64, f64)| UsageRow {
            from: hour(start),
            to: hour(start + 1),
            messages,
            connected_minutes,
            active_devices,
            ..UsageRow::default()
        };
        UsageView {
            from: hour(0),
            to: hour(as_of[..2].parse::<u32>().unwrap() + 1),
            time_zone: "UTC".to_owned(),
            as_of: time(as_of),
            complete: true,
            missing_shards: Vec::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            devices: 1000,
            items: rows.iter().map(row).collect(),
        }
    }

    /// Seconds of waiting, devices, connections and messages per second.
    fn derive(hourly: UsageView, total: UsageView) -> [f64; 4] {
        let wait = MeteredUsage::second_request(&hourly).0.as_secs_f64();
        let load = MeteredUsage { hourly, total }.workload(&mut Vec::new()).unwrap();
        [wait, load.devices, load.connections, load.messages_per_sec].map(f64::round)
    }

    #[test]
    fn a_fleet_that_has_just_started_with_a_backlog_has_its_current_rates() {
        let hourly = view("08:10:00", &[(8, 28_000, 100.0)], Some(100));
        let total = view("08:10:10", &[(0, 28_060, 116.0)], Some(100));
        assert_eq!(derive(hourly, total), [10.0, 100.0, 96.0, 6.0]);
    }

    #[test]
    fn the_first_hour_is_left_out_and_only_active_devices_count() {
        for (active, devices) in [(Some(100), 100.0), (None, 1000.0)] {
            let hourly = view("09:30:00", &[(8, 28_000, 100.0), (9, 10_800, 2880.0)], active);
            let total = view("09:30:00", &[(0, 38_800, 2980.0)], active);
            assert_eq!(derive(hourly, total), [0.0, devices, 96.0, 6.0]);
        }
    }
}
