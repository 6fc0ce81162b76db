//! Validates fleets: device IDs, protocols, ranges, and the total number of devices and messages.

use std::collections::BTreeSet;

use actor_types::id::DeviceId;

use super::ScenarioValidator;
use crate::plan::names;
use crate::profiles::{self, DeviceProfile};
use crate::scenario::limits::{DEVICES_MAX, OFFLINE_QUEUE_MAX, PAYLOAD_BYTES_MAX, RATE_MAX, WINDOW_MAX};
use crate::scenario::{DeviceProtocol, LoadScenario, ScenarioFleet, TargetKind, WindowOverflow};

impl ScenarioValidator {
    pub fn fleets(&mut self, scenario: &LoadScenario) {
        let (mut names, mut devices, mut rate) = (BTreeSet::new(), 0u64, 0.0);
        let builtin = profiles::builtin_profiles();
        for (at, fleet) in scenario.fleet.iter().enumerate() {
            let key = format!("fleet[{at}]");
            if !names.insert(fleet.name.as_str()) {
                self.reject(
                    format!("{key}.name"),
                    format!("{:?} is already used by another fleet", fleet.name),
                );
            }
            if fleet.name.is_empty() || fleet.name.len() > 64 {
                self.reject(format!("{key}.name"), "is empty or longer than 64 bytes");
            }
            let profile = scenario
                .profile
                .get(&fleet.profile)
                .or_else(|| builtin.get(&fleet.profile));
            let Some(profile) = profile else {
                let known: Vec<&str> = scenario
                    .profile
                    .keys()
                    .map(String::as_str)
                    .chain(profiles::NAMES)
                    .collect();
                let near = crate::scenario::shape::nearest(&fleet.profile, &known);
                let near = near.map_or_else(String::new, |near| format!(" (did you mean {near}?)"));
                let reason = format!(
                    "unknown profile {:?}{near}; available: {}",
                    fleet.profile,
                    known.join(", ")
                );
                self.reject(format!("{key}.profile"), reason);
                continue;
            };
            let children = profile.gateway.as_ref().map_or(0, |gateway| gateway.children);
            devices += u64::from(fleet.count) * (1 + u64::from(children));
            if devices > DEVICES_MAX || fleet.count == 0 {
                let reason =
                    format!("results in {devices} devices in total, but the total must be from 1 to {DEVICES_MAX}");
                self.reject(format!("{key}.count"), reason);
                devices = devices.min(DEVICES_MAX);
            }
            self.fleet(&key, fleet, profile, scenario);
            self.distinct_ids(at, scenario);
            rate += fleet_rate(fleet, profile) * scenario.compression;
            if rate > RATE_MAX {
                let reason =
                    format!("results in {rate:.0} messages per second in total, but the maximum is {RATE_MAX}");
                self.reject(format!("{key}.rate"), reason);
                rate = 0.0;
            }
        }
    }

    fn fleet(&mut self, key: &str, fleet: &ScenarioFleet, profile: &DeviceProfile, scenario: &LoadScenario) {
        self.identity(key, fleet);
        self.tenant(&format!("{key}.tenant"), fleet.tenant.as_deref(), scenario.target.kind);
        if let Some(rate) = fleet.rate {
            if rate <= 0.0 || !rate.is_finite() {
                self.reject(format!("{key}.rate"), format!("is {rate}, but must be above 0"));
            }
            if fleet.interval.is_some() {
                self.reject(format!("{key}.rate"), "and interval are mutually exclusive");
            }
        }
        if let Some(interval) = fleet.interval {
            self.range(format!("{key}.interval"), interval.as_secs_f64(), 0.0001, 31_536_000.0);
        }
        let qos = fleet.qos.unwrap_or(0);
        self.range(format!("{key}.qos"), f64::from(qos), 0.0, 2.0);
        self.range(
            format!("{key}.window"),
            f64::from(fleet.window),
            1.0,
            f64::from(WINDOW_MAX),
        );
        let payload = fleet.payload_bytes.unwrap_or(0);
        self.range(
            format!("{key}.payload_bytes"),
            f64::from(payload),
            0.0,
            f64::from(PAYLOAD_BYTES_MAX),
        );
        let queue = fleet.offline_queue.unwrap_or(0);
        self.range(
            format!("{key}.offline_queue"),
            f64::from(queue),
            0.0,
            f64::from(OFFLINE_QUEUE_MAX),
        );
        if let Some(stale) = fleet.stale_after {
            self.range(format!("{key}.stale_after"), stale.as_secs_f64(), 0.0, 3_600.0);
            if fleet.overflow != WindowOverflow::Drop {
                self.reject(format!("{key}.stale_after"), "needs overflow = \"drop\"");
            }
        }
        self.range(
            format!("{key}.keep_alive"),
            fleet.keep_alive.as_secs_f64(),
            2.0,
            65_535.0,
        );
        self.range(
            format!("{key}.session_expiry"),
            fleet.session_expiry.as_secs_f64(),
            0.0,
            4e9,
        );
        let joins = fleet.joins.map_or(0, |joins| joins.micros());
        if fleet.leaves.is_some_and(|leaves| leaves.micros() <= joins) {
            self.reject(format!("{key}.leaves"), "must be after joins");
        }
        let credentials = fleet.credentials.as_ref();
        let has_passwords = credentials.is_some_and(|with| with.has_keys() || with.passwords_file.is_some());
        if fleet.password_env.is_some() && (fleet.password.is_some() || has_passwords) {
            self.reject(
                format!("{key}.password_env"),
                "cannot be combined with password, or with credentials other than certificates",
            );
        }
        if fleet.username_env.is_some() && (fleet.username.is_some() || has_passwords) {
            self.reject(
                format!("{key}.username_env"),
                "cannot be combined with username, or with credentials other than certificates",
            );
        }
        if let Some(with) = &fleet.credentials {
            let key = format!("{key}.credentials");
            self.range(
                format!("{key}.token_lifetime"),
                with.token_lifetime.as_secs_f64(),
                60.0,
                366.0 * 86_400.0,
            );
            if fleet.password.is_some() && has_passwords {
                self.reject(key.clone(), "and password are mutually exclusive");
            }
            if with.register && with.passwords_file.is_some() {
                self.reject(
                    format!("{key}.register"),
                    "needs keys or certificates; Holdfast stores no passwords",
                );
            } else if with.register && scenario.target.kind == TargetKind::Mqtt {
                self.reject(
                    format!("{key}.register"),
                    "needs a Holdfast target; a plain broker has no API to register keys",
                );
            }
        }
        if let Some(replay) = &fleet.replay {
            self.range(format!("{key}.replay.speed"), replay.speed, 0.001, 100_000.0);
        }
        self.protocols(key, fleet, profile, scenario);
        self.messages(key, fleet, profile, scenario);
    }

    fn identity(&mut self, key: &str, fleet: &ScenarioFleet) {
        let pattern = names::pattern(fleet);
        let last = fleet.first.saturating_add(fleet.count.saturating_sub(1));
        if !pattern.contains("${n") {
            self.reject(
                format!("{key}.id"),
                "must contain ${n} so that each device has its own ID",
            );
            return;
        }
        for number in [fleet.first, last] {
            // Leave space for the ID suffix of a gateway's children.
            let id = names::device(fleet, number) + "-c1000";
            if let Err(error) = DeviceId::parse(&id) {
                self.reject(format!("{key}.id"), format!("{id:?} is not a valid device ID: {error}"));
                return;
            }
        }
    }

    /// Rejects overlapping device IDs, because two devices with the same ID would disconnect each other.
    fn distinct_ids(&mut self, at: usize, scenario: &LoadScenario) {
        let fleet = &scenario.fleet[at];
        let numbers = |fleet: &ScenarioFleet| u64::from(fleet.first)..u64::from(fleet.first) + u64::from(fleet.count);
        let overlapping = scenario.fleet[..at].iter().find(|other| {
            let (a, b) = (numbers(fleet), numbers(other));
            names::pattern(fleet) == names::pattern(other)
                && scenario.tenant(fleet) == scenario.tenant(other)
                && a.start < b.end
                && b.start < a.end
        });
        if let Some(other) = overlapping {
            self.reject(
                format!("fleet[{at}].id"),
                format!(
                    "produces the same device IDs as fleet {:?}; use another id, or first = {}",
                    other.name,
                    numbers(other).end
                ),
            );
        }
    }

    fn protocols(&mut self, key: &str, fleet: &ScenarioFleet, profile: &DeviceProfile, scenario: &LoadScenario) {
        let key = format!("{key}.protocols");
        if fleet.protocols.values().all(|weight| *weight == 0) {
            self.reject(key.clone(), "has no weight above 0");
        }
        let has = |protocol| fleet.protocols.get(&protocol).is_some_and(|weight| *weight > 0);
        if has(DeviceProtocol::Http) {
            if scenario.target.kind == TargetKind::Mqtt {
                self.reject(
                    format!("{key}.http"),
                    "needs a Holdfast target; a plain broker has no HTTP ingest",
                );
            }
            if profile.mqtt_profile.is_some() {
                let reason = format!("profile {:?} publishes on MQTT topics", fleet.profile);
                self.reject(format!("{key}.http"), reason);
            }
            let needs_mqtt = profile.gateway.is_some() || profile.twin.is_some() || profile.methods.is_some();
            if needs_mqtt || profile.firmware.is_some() || profile.misbehave.is_some() {
                let reason = format!(
                    "profile {:?} needs an MQTT connection to receive data from the server",
                    fleet.profile
                );
                self.reject(format!("{key}.http"), reason);
            }
        }
        for at in &fleet.endpoints {
            if *at >= 1_000 {
                self.reject(
                    key.replace("protocols", "endpoints"),
                    format!("{at} is not a valid endpoint index"),
                );
            }
        }
    }
}

/// Messages per second of scenario time at factor 1.
pub fn fleet_rate(fleet: &ScenarioFleet, profile: &DeviceProfile) -> f64 {
    if let Some(rate) = fleet.rate {
        return rate;
    }
    let subjects = f64::from(fleet.count) * f64::from(profile.gateway.as_ref().map_or(1, |gateway| gateway.children));
    let per_second = |interval: f64| if interval > 0.0 { 1.0 / interval } else { 0.0 };
    match fleet.interval {
        Some(interval) => subjects * per_second(interval.as_secs_f64()) * profile.stream.len().min(1) as f64,
        None => {
            let streams = profile.stream.iter();
            subjects
                * streams
                    .map(|stream| per_second(stream.interval.as_secs_f64()))
                    .sum::<f64>()
        }
    }
}
