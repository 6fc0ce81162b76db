//! Estimates a plan's traffic for the cost forecast, from its nominal rates in simulated time and sampled payloads.

use super::cursor::{CursorContext, StreamSender};
use super::curve::LoadCurve;
use super::roster::DevicePlan;
use super::stream::PayloadSource;
use super::LoadPlan;
use crate::scenario::{DeviceProtocol, LoopMode};

const SAMPLED_DEVICES: u32 = 20;
const SAMPLED_MESSAGES: usize = 50;
const TIMED_MESSAGES: u32 = 2_000;
/// The state store compresses blocks of this size.
const BLOCK_BYTES: usize = 4096;
/// Points of each phase at which the load factor is read.
const PHASE_POINTS: u64 = 1_000;

/// Rates and sizes are averages.
#[derive(Debug, Default)]
pub struct PlannedTraffic {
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
    pub method_calls_per_sec: f64,
    pub connects_per_sec: f64,
}

impl PlannedTraffic {
    /// # Errors
    /// The scenario has no message rate.
    pub fn estimate(plan: &LoadPlan, warnings: &mut Vec<String>) -> Result<Self, &'static str> {
        let scenario = &plan.loaded.scenario;
        if scenario.run.mode == LoopMode::Closed {
            return Err("a closed loop sends as fast as it can; use loop = \"open\"");
        }
        let (load, peak) = load_factors(plan);
        let mut all = Self {
            peak_factor: peak / load,
            twin_updates_per_sec: scenario.operator.desired_rate,
            method_calls_per_sec: scenario.operator.method_rate,
            ..Self::default()
        };
        let mut first = 0;
        for (at, fleet) in scenario.fleet.iter().enumerate() {
            let (profile, count) = (plan.loaded.profile(at), f64::from(fleet.count));
            let http = fleet.protocols.get(&DeviceProtocol::Http).copied().unwrap_or(0);
            let clients = count * (1.0 - f64::from(http) / f64::from(fleet.protocols.values().sum::<u32>().max(1)));
            let cycle = profile
                .connectivity
                .as_ref()
                .map(|it| (it.online_secs.mean(), it.online_secs.mean() + it.offline_secs.mean()));
            let online = cycle.map_or(1.0, |(online, length)| online / length);
            let reports = profile.twin.as_ref().and_then(|twin| twin.report_interval);
            all.devices += plan.roster.subjects_of(at).len() as f64;
            all.connections += clients * online;
            all.connects_per_sec += cycle.map_or(0.0, |(_, length)| clients / length);
            all.twin_updates_per_sec += reports.map_or(0.0, |interval| {
                (clients * online / interval.as_secs_f64())
                    .max(cycle.map_or(0.0, |(_, length)| clients / length.max(interval.as_secs_f64())))
            });
            let payloads: Vec<_> = (first..first + fleet.count.min(SAMPLED_DEVICES))
                .flat_map(|device| sample(plan, device))
                .collect();
            all.add_telemetry(
                plan.loaded.rate(at) / scenario.compression
                    * load
                    * state_factor(plan, first..first + fleet.count.min(SAMPLED_DEVICES)),
                &payloads,
            );
            if plan.streams(at).iter().any(|stream| stream.align) {
                warnings.push(format!(
                    "the devices of fleet {} send at the same time; the sizing assumes that they can wait",
                    fleet.name
                ));
            }
            first += fleet.count;
        }
        if all.messages_per_sec == 0.0 {
            return Err("it sends no telemetry");
        }
        all.compression /= all.payload_bytes.max(f64::MIN_POSITIVE);
        for sum in [
            &mut all.payload_bytes,
            &mut all.units_4k_per_message,
            &mut all.units_5k_per_message,
        ] {
            *sum /= all.messages_per_sec;
        }
        Ok(all)
    }

    /// Adds to the averages as sums that are weighted by the rate.
    fn add_telemetry(&mut self, rate: f64, payloads: &[Vec<u8>]) {
        let (weight, joined) = (rate / payloads.len().max(1) as f64, payloads.concat());
        let units = |size: usize| {
            payloads
                .iter()
                .map(|it| it.len().div_ceil(size).max(1))
                .sum::<usize>()
                .max(1) as f64
        };
        self.messages_per_sec += rate;
        self.payload_bytes += weight * joined.len() as f64;
        self.compression += weight
            * joined
                .chunks(BLOCK_BYTES)
                .map(|block| lz4_flex::compress(block).len().min(block.len()))
                .sum::<usize>() as f64;
        self.units_4k_per_message += weight * units(4 << 10);
        self.units_5k_per_message += weight * units(5 << 10);
    }
}

/// The average without ramps and drains, which belong to a test and not to a fleet, and the maximum.
fn load_factors(plan: &LoadPlan) -> (f64, f64) {
    let (mut work, mut time, mut peak) = (0.0, 0.0, 0.0_f64);
    for span in plan.curve.spans() {
        let length = span.end_us - span.start_us;
        peak = (0..PHASE_POINTS)
            .map(|point| plan.curve.factor(span.start_us + length / PHASE_POINTS * point))
            .fold(peak, f64::max);
        if !["ramp", "drain"].contains(&span.kind.as_str()) {
            work += plan.curve.operational(span.end_us) - plan.curve.operational(span.start_us);
            time += length as f64;
        }
    }
    let average = if work > 0.0 { work / time } else { 1.0 };
    (average, peak.max(average))
}

/// The actual rate as a multiple of the nominal one. They differ if an interval depends on the device's state.
fn state_factor(plan: &LoadPlan, devices: std::ops::Range<u32>) -> f64 {
    let steady = toml::from_str("kind = 'steady'\nduration = '30d'").expect("the phase is valid");
    let mut plan = plan.clone();
    plan.curve = LoadCurve::new(&[steady]).into();
    let (mut nominal, mut actual) = (0.0, 0.0);
    for device in devices.map(|number| plan.device(number)) {
        let sender = sender(&plan, &device);
        for (stream, mut cursor) in
            plan.streams(device.fleet)
                .iter()
                .zip(plan.cursors(&device, device.children.min(1), sender))
        {
            let context = CursorContext::new(stream, &plan.curve, sender);
            let has_states = matches!(&stream.source, PayloadSource::Template(source) if source.by.is_some());
            let (start, mut rate) = (cursor.at_us, 1.0 / stream.interval_us(device.at));
            nominal += rate;
            for count in (1..=TIMED_MESSAGES).filter(|_| has_states) {
                cursor.advance(&context);
                if cursor.at_us < u64::MAX {
                    rate = f64::from(count) / (cursor.at_us - start).max(1) as f64;
                }
            }
            actual += rate;
        }
    }
    Some(actual / nominal)
        .filter(|factor| factor.is_finite())
        .unwrap_or(1.0)
}

fn sender<'a>(plan: &'a LoadPlan, device: &'a DevicePlan) -> StreamSender<'a> {
    StreamSender {
        device: &device.id,
        fleet: &plan.loaded.scenario.fleet[device.fleet].name,
        at: device.at,
        clock_skew_ms: 0,
    }
}

/// The device's first messages. Streams take turns by their rates, even if the scenario ends before they are due.
fn sample(plan: &LoadPlan, number: u32) -> Vec<Vec<u8>> {
    let device = plan.device(number);
    let sender = sender(plan, &device);
    let (streams, mut payloads) = (plan.streams(device.fleet), Vec::new());
    let total_rate: f64 = streams.iter().map(|stream| 1.0 / stream.interval_us(device.at)).sum();
    for (stream, mut cursor) in streams
        .iter()
        .zip(plan.cursors(&device, device.children.min(1), sender))
    {
        let context = CursorContext::new(stream, &plan.curve, sender);
        let share = if streams.len() == 1 {
            1.0
        } else {
            1.0 / stream.interval_us(device.at) / total_rate
        };
        // The offset differs between devices, so that a rare stream is sampled in its proportion.
        let offset = f64::from(device.at) / f64::from(SAMPLED_DEVICES);
        for _ in 0..(SAMPLED_MESSAGES as f64 * share + offset) as usize {
            let mut payload = Vec::new();
            cursor.write(&context, &mut payload);
            payloads.push(payload);
            cursor.advance_untimed(&context);
        }
    }
    payloads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scenario_gives_rates_sizes_and_connections() {
        let dir = tempfile::tempdir().unwrap();
        let load = |fleet: &str| {
            let file = dir.path().join("s.toml");
            let text = "name = 's'\ntarget.mqtt = ['127.0.0.1:1']\ntarget.http = ['127.0.0.1:2']\nphase = [{ kind = 'steady', duration = '1m' }]";
            std::fs::write(
                &file,
                format!("{text}\nfleet = [{{ name = 'f', count = 20, {fleet} }}]"),
            )
            .unwrap();
            let plan = LoadPlan::new(crate::scenario::load(&file).unwrap().into());
            PlannedTraffic::estimate(&plan, &mut Vec::new()).unwrap()
        };
        let it = load("profile = 'thermostat', interval = '2s', payload_bytes = 4500");
        let values = [
            it.connections,
            it.messages_per_sec,
            it.payload_bytes,
            it.units_4k_per_message,
            it.units_5k_per_message,
        ];
        assert_eq!(values.map(f64::round), [20.0, 10.0, 4500.0, 2.0, 1.0]);
        // Its interval depends on its state. The nominal rate is 1.07.
        assert!(load("profile = 'elevator'").messages_per_sec > 1.5);
    }
}
