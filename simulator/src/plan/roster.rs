//! Maps indexes to the devices of the fleets, without materializing a list.
//!
//! A *device* has a connection. A *subject* has its own messages: every device, and every child behind a gateway. Both
//! are numbered across all fleets, and histories refer to subjects.

use super::curve::LoadCurve;
use super::names;
use crate::payloads::seeded_rng::{salt, SeededRng};
use crate::profiles::misbehavior::Habits;
use crate::scenario::{DeviceProtocol, LoadPhaseKind, LoadedScenario};

#[derive(Clone, Debug)]
struct FleetSpan {
    devices_before: u32,
    subjects_before: u32,
    count: u32,
    children: u32,
    /// Cumulative protocol weights, normalized to 1.
    protocols: Vec<(f64, DeviceProtocol)>,
}

#[derive(Clone, Debug)]
pub struct FleetRoster {
    fleets: Vec<FleetSpan>,
    seed: u64,
}

/// The plan of one device.
#[derive(Clone, Debug, PartialEq)]
pub struct DevicePlan {
    pub device: u32,
    pub fleet: usize,
    /// Index within the fleet, starting at 0.
    pub at: u32,
    /// The device's own subject number; those of its children follow.
    pub subject: u32,
    pub children: u32,
    pub id: String,
    pub protocol: DeviceProtocol,
    pub habits: Habits,
    /// Time of the first connection, in scenario µs.
    pub connect_us: u64,
}

impl FleetRoster {
    pub fn new(loaded: &LoadedScenario) -> Self {
        let (mut devices, mut subjects) = (0, 0);
        let fleets = loaded.scenario.fleet.iter().enumerate().map(|(at, fleet)| {
            let children = loaded
                .profile(at)
                .gateway
                .as_ref()
                .map_or(0, |gateway| gateway.children);
            let span = FleetSpan {
                devices_before: devices,
                subjects_before: subjects,
                count: fleet.count,
                children,
                protocols: cumulative_weights(&fleet.protocols),
            };
            devices += fleet.count;
            subjects += fleet.count * (1 + children);
            span
        });
        Self {
            fleets: fleets.collect(),
            seed: loaded.scenario.seed,
        }
    }

    pub fn devices(&self) -> u32 {
        self.fleets.last().map_or(0, |last| last.devices_before + last.count)
    }

    pub fn subjects(&self) -> u32 {
        let end = |last: &FleetSpan| last.subjects_before + last.count * (1 + last.children);
        self.fleets.last().map_or(0, end)
    }

    pub fn subjects_of(&self, fleet: usize) -> std::ops::Range<u32> {
        let span = &self.fleets[fleet];
        span.subjects_before..span.subjects_before + span.count * (1 + span.children)
    }

    pub fn fleet_of(&self, device: u32) -> usize {
        self.fleets.partition_point(|span| span.devices_before <= device) - 1
    }

    pub fn fleets(&self) -> usize {
        self.fleets.len()
    }

    /// The fleet of a subject; `None` if the subject does not exist.
    pub fn known_fleet(&self, subject: u32) -> Option<usize> {
        (subject < self.subjects()).then(|| self.fleet_of_subject(subject))
    }

    pub fn fleet_of_subject(&self, subject: u32) -> usize {
        self.fleets.partition_point(|span| span.subjects_before <= subject) - 1
    }

    /// Returns the ID of a subject and, for a child, the ID of its gateway.
    pub fn subject_id(&self, loaded: &LoadedScenario, subject: u32) -> (String, Option<String>) {
        let fleet = self.fleet_of_subject(subject);
        let span = &self.fleets[fleet];
        let (at, child) = (
            (subject - span.subjects_before) / (1 + span.children),
            (subject - span.subjects_before) % (1 + span.children),
        );
        let spec = &loaded.scenario.fleet[fleet];
        let id = names::device(spec, spec.first + at);
        match child {
            0 => (id, None),
            child => (names::child(&id, child), Some(id)),
        }
    }

    pub fn device(&self, loaded: &LoadedScenario, curve: &LoadCurve, device: u32) -> DevicePlan {
        let fleet = self.fleet_of(device);
        let span = &self.fleets[fleet];
        let at = device - span.devices_before;
        let spec = &loaded.scenario.fleet[fleet];
        let fraction = golden_ratio_fraction(at);
        let drawn = span.protocols.iter().find(|(end, _)| fraction < *end);
        let mut rng = SeededRng::fork(self.seed, &[salt("habits"), salt(&spec.name), u64::from(at)]);
        let habits = match &loaded.profile(fleet).misbehave {
            Some(misbehave) => Habits::draw(misbehave, &mut rng),
            None => Habits::default(),
        };
        DevicePlan {
            device,
            fleet,
            at,
            subject: span.subjects_before + at * (1 + span.children),
            children: span.children,
            id: names::device(spec, spec.first + at),
            protocol: drawn
                .or(span.protocols.last())
                .map_or(DeviceProtocol::Mqtt5, |(_, protocol)| *protocol),
            habits,
            connect_us: self.connect_us(loaded, curve, device),
        }
    }

    /// Spreads connections evenly over an initial ramp phase, or otherwise at the connect rate.
    fn connect_us(&self, loaded: &LoadedScenario, curve: &LoadCurve, device: u32) -> u64 {
        let scenario = &loaded.scenario;
        let connect_duration_us =
            |devices: u32| f64::from(devices) / scenario.run.connect_rate * 1e6 * scenario.compression;
        let fleet = &scenario.fleet[self.fleet_of(device)];
        if let Some(joins) = fleet.joins {
            let after = golden_ratio_fraction(device.wrapping_mul(7)) * connect_duration_us(fleet.count);
            return (joins.micros() + after as u64).min(curve.end_us());
        }
        let at_rate = connect_duration_us(self.devices());
        let ramp_us = match scenario.phase.first() {
            Some(first) if first.kind == LoadPhaseKind::Ramp => first.duration.micros() as f64,
            _ => at_rate,
        };
        ((golden_ratio_fraction(device.wrapping_mul(7)) * ramp_us) as u64).min(curve.end_us())
    }

    /// The times at which reconnect storms disconnect a device, in scenario µs, in order.
    pub fn storms(&self, loaded: &LoadedScenario, curve: &LoadCurve, device: u32) -> Vec<u64> {
        let phases = loaded.scenario.phase.iter().zip(curve.spans()).enumerate();
        let storms = phases.filter(|(_, (phase, _))| phase.kind == LoadPhaseKind::ReconnectStorm);
        let hits = storms.filter_map(|(at, (phase, span))| {
            let mut rng = SeededRng::fork(self.seed, &[salt("storm"), at as u64, u64::from(device)]);
            let (hit, fraction) = (rng.unit() < phase.share.unwrap_or(1.0), rng.unit());
            let over = phase.over.map_or(0.0, |over| over.micros() as f64);
            hit.then_some(span.start_us + (fraction * over) as u64)
        });
        hits.collect()
    }
}

/// Golden-ratio sequence: maps consecutive numbers to evenly spread values in 0..1.
pub fn golden_ratio_fraction(number: u32) -> f64 {
    (f64::from(number) * 0.618_033_988_749_894_9 + 0.5).fract()
}

fn cumulative_weights(weights: &std::collections::BTreeMap<DeviceProtocol, u32>) -> Vec<(f64, DeviceProtocol)> {
    let total: u32 = weights.values().sum();
    let mut end = 0.0;
    let cumulative_weights = weights
        .iter()
        .filter(|(_, weight)| **weight > 0)
        .map(|(protocol, weight)| {
            end += f64::from(*weight) / f64::from(total.max(1));
            (end, *protocol)
        });
    cumulative_weights.collect()
}
