//! Per-fleet stream settings, prepared once and shared by all devices of the fleet.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::payloads::{Dist, PayloadTemplate, PayloadVariable, SimPayloadEncoder};
use crate::profiles::{DeviceProfile, IntervalSpread, StreamProfile};
use crate::scenario::messages::{DescriptorSets, MessageSettings};
use crate::scenario::ScenarioFleet;
use crate::trace::ReplayTrace;

/// One stream of a fleet.
#[derive(Clone, Debug)]
pub struct StreamPlan {
    pub name: String,
    pub source: PayloadSource,
    /// `None` if the source already gives the bytes to send.
    pub encoder: Option<SimPayloadEncoder>,
    /// Factor applied to all intervals, derived from the fleet's `rate` or `interval`.
    scale: f64,
    interval_us: f64,
    intervals_us: Vec<f64>,
    pub spread: IntervalSpread,
    pub jitter: f64,
    pub align: bool,
    pub duplicate_every: u64,
    pub reorder_every: u64,
}

#[derive(Clone, Debug)]
pub enum PayloadSource {
    Template(Box<TemplateSource>),
    Replay {
        trace: ReplayTrace,
        speed: f64,
        repeat: bool,
    },
}

#[derive(Clone, Debug)]
pub struct TemplateSource {
    pub template: PayloadTemplate,
    /// The variables that the payload or the intervals use, sorted by name.
    pub variables: Vec<PayloadVariable>,
    pub names: Vec<String>,
    pub size: Dist,
    /// Index of the variable that selects the interval, and the interval of each of its states in µs.
    pub by: Option<(usize, Vec<Option<f64>>)>,
}

impl StreamPlan {
    /// Mean interval of the fleet's device `at`, in operational µs.
    pub fn interval_us(&self, at: u32) -> f64 {
        let own = match self.intervals_us.len() {
            0 => self.interval_us,
            len => self.intervals_us[at as usize % len],
        };
        (own * self.scale).max(1.0)
    }

    pub fn state_interval_us(&self, state: u32) -> Option<f64> {
        let PayloadSource::Template(source) = &self.source else {
            return None;
        };
        let (_, intervals) = source.by.as_ref()?;
        intervals
            .get(state as usize)
            .copied()
            .flatten()
            .map(|us| (us * self.scale).max(1.0))
    }
}

/// Prepares the streams of a fleet. The scenario must have been validated.
pub fn prepare(
    fleet: &ScenarioFleet,
    profile: &DeviceProfile,
    trace: Option<&ReplayTrace>,
    descriptors: &DescriptorSets,
) -> Arc<[StreamPlan]> {
    if let (Some(trace), Some(replay)) = (trace, &fleet.replay) {
        let mut plan = default_plan(String::new(), 1.0);
        plan.source = PayloadSource::Replay {
            trace: trace.clone(),
            speed: replay.speed,
            repeat: replay.repeat,
        };
        plan.encoder = MessageSettings::new(fleet, None).encoder(descriptors);
        return [plan].into();
    }
    let scale = scale(fleet, profile);
    profile
        .stream
        .iter()
        .map(|stream| StreamPlan {
            encoder: MessageSettings::new(fleet, Some(stream)).encoder(descriptors),
            ..prepare_stream(stream, fleet, profile, scale)
        })
        .collect()
}

/// A fleet's `rate` sets the total over all streams; its `interval` sets that of the first stream.
fn scale(fleet: &ScenarioFleet, profile: &DeviceProfile) -> f64 {
    let seconds = |stream: &StreamProfile| stream.interval.as_secs_f64();
    if let Some(interval) = fleet.interval {
        return profile
            .stream
            .first()
            .map_or(1.0, |first| interval.as_secs_f64() / seconds(first));
    }
    let Some(rate) = fleet.rate else { return 1.0 };
    let subjects = f64::from(fleet.count) * f64::from(profile.gateway.as_ref().map_or(1, |gateway| gateway.children));
    let natural: f64 = profile.stream.iter().map(|stream| 1.0 / seconds(stream)).sum();
    subjects * natural / rate
}

fn default_plan(name: String, scale: f64) -> StreamPlan {
    StreamPlan {
        name,
        source: PayloadSource::Replay {
            trace: ReplayTrace::default(),
            speed: 1.0,
            repeat: false,
        },
        encoder: None,
        scale,
        interval_us: 1e6,
        intervals_us: Vec::new(),
        spread: IntervalSpread::Fixed,
        jitter: 0.0,
        align: false,
        duplicate_every: 0,
        reorder_every: 0,
    }
}

fn prepare_stream(stream: &StreamProfile, fleet: &ScenarioFleet, profile: &DeviceProfile, scale: f64) -> StreamPlan {
    let settings = MessageSettings::new(fleet, Some(stream));
    let payload = padded(settings.template.unwrap_or_default(), fleet.payload_bytes.is_some());
    let by = stream.by.as_ref();
    let is_used = |name: &String| {
        let named = payload.match_indices("${").any(|(at, _)| {
            let rest = &payload[at + 2..];
            rest.strip_prefix(name.as_str())
                .is_some_and(|rest| rest.starts_with(['}', ':', '.']))
        });
        named || by.is_some_and(|by| by.variable == *name)
    };
    let used: BTreeMap<String, PayloadVariable> = profile
        .variables
        .iter()
        .filter(|(name, _)| is_used(name))
        .map(|(name, variable)| (name.clone(), variable.clone()))
        .collect();
    let names: Vec<String> = used.keys().cloned().collect();
    let variables: Vec<PayloadVariable> = used.values().cloned().collect();
    let by = by.and_then(|by| {
        let at = names.iter().position(|name| *name == by.variable)?;
        let states = variables[at].texts().iter();
        let micros = |state: &String| by.intervals.get(state).map(|span| span.micros() as f64);
        Some((at, states.map(micros).collect()))
    });
    let template = PayloadTemplate::parse_as(settings.format, &payload, &used).expect("the scenario was validated");
    let size = fleet.payload_bytes.map(|bytes| Dist::Fixed(f64::from(bytes)));
    StreamPlan {
        source: PayloadSource::Template(Box::new(TemplateSource {
            template,
            variables,
            names,
            size: size.or_else(|| stream.size.clone()).unwrap_or_default(),
            by,
        })),
        interval_us: stream.interval.micros() as f64,
        intervals_us: stream.intervals.iter().map(|span| span.micros() as f64).collect(),
        spread: stream.spread,
        jitter: stream.jitter,
        align: stream.align,
        duplicate_every: u64::from(stream.duplicate_every),
        reorder_every: u64::from(stream.reorder_every),
        ..default_plan(stream.name.clone(), scale)
    }
}

/// Adds a `${pad}` placeholder if the fleet sets a payload size. JSON stays valid: an object gets a `pad`
/// field, as does the last record of an array such as SenML. Other arrays get another item.
fn padded(payload: &str, wants_size: bool) -> String {
    if !wants_size || payload.contains("${pad}") {
        return payload.to_owned();
    }
    let closes_object = |body: &&str| body.rsplit_once("${").is_none_or(|(_, rest)| rest.contains('}'));
    let comma = |open: &str| if open.trim_end().ends_with(['{', '[']) { "" } else { "," };
    let with_field = |text: &str| {
        let open = text.trim_end().strip_suffix('}').filter(closes_object)?;
        Some(format!("{open}{}\"pad\":\"${{pad}}\"}}", comma(open)))
    };
    let with_item = || {
        let open = payload.trim().strip_suffix(']').filter(|open| open.starts_with('['))?;
        let items = with_field(open).unwrap_or_else(|| format!("{open}{}\"${{pad}}\"", comma(open)));
        Some(items + "]")
    };
    let json = with_field(payload).or_else(with_item);
    json.unwrap_or_else(|| format!("{payload}${{pad}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_final_placeholder_is_not_the_end_of_an_object() {
        assert_eq!(padded("t=${n}", true), "t=${n}${pad}");
        assert_eq!(padded(r#"{"t":${n}}"#, true), r#"{"t":${n},"pad":"${pad}"}"#);
    }

    #[test]
    fn padded_json_stays_valid() {
        for (payload, expected) in [
            ("{}", r#"{"pad":"${pad}"}"#),
            ("[]", r#"["${pad}"]"#),
            ("[1,${n}]", r#"[1,${n},"${pad}"]"#),
            (r#"[{"v":${n}} ]"#, r#"[{"v":${n},"pad":"${pad}"}]"#),
        ] {
            assert_eq!(padded(payload, true), expected);
        }
    }
}
