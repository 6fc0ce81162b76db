//! The settings of a stream's messages after the fleet's overrides, and the Protobuf descriptors that they name.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use super::check::KeyedError;
use super::limits::DESCRIPTOR_BYTES_MAX;
use super::{LoadedScenario, ScenarioFleet};
use crate::payloads::protobuf::ProtobufEncoder;
use crate::payloads::SeededRng;
use crate::payloads::{SimPayloadEncoder, SimPayloadFormat};
use crate::plan::cursor::{CursorContext, MessageCursor, StreamSender};
use crate::plan::curve::LoadCurve;
use crate::plan::stream::StreamPlan;
use crate::plan::{names, stream};
use crate::profiles::{DeviceProfile, StreamProfile};

/// Number of payloads of each binary stream that are encoded when a scenario is loaded.
const SAMPLED_PAYLOADS: usize = 100;

/// The content of descriptor files, by their path as the scenario has it.
pub type DescriptorSets = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Copy, Debug)]
pub struct MessageSettings<'a> {
    pub stream: &'a str,
    /// `None` for a replayed trace.
    pub template: Option<&'a str>,
    pub format: SimPayloadFormat,
    pub content_type: Option<&'a str>,
    pub descriptor: Option<&'a str>,
    pub message: Option<&'a str>,
    pub topic: Option<&'a str>,
    pub retain: bool,
}

impl<'a> MessageSettings<'a> {
    /// `stream` is `None` for a replayed trace.
    pub fn new(fleet: &'a ScenarioFleet, stream: Option<&'a StreamProfile>) -> Self {
        let of_stream = stream.and_then(|stream| stream.format).unwrap_or_default();
        let format = fleet.format.unwrap_or(of_stream);
        // The stream's content type describes the stream's format.
        let content_type = stream
            .filter(|_| format == of_stream)
            .and_then(|it| it.content_type.as_deref());
        // The stream's text is no template for raw bytes, and a size alone asks for random ones.
        let is_filler = format == SimPayloadFormat::Bytes && format != of_stream && fleet.payload_bytes.is_some();
        let of_fleet = fleet.payload.as_deref().or(is_filler.then_some("${pad}"));
        Self {
            stream: stream.map_or("", |stream| &stream.name),
            template: stream.map(|stream| of_fleet.unwrap_or(&stream.payload)),
            format,
            content_type: (fleet.content_type.as_deref().or(content_type))
                .or(format.default_content_type())
                .filter(|name| !name.is_empty()),
            descriptor: fleet
                .descriptor
                .as_deref()
                .or(stream.and_then(|it| it.descriptor.as_deref())),
            message: fleet.message.as_deref().or(stream.and_then(|it| it.message.as_deref())),
            topic: fleet.topic.as_deref().or(stream.and_then(|it| it.topic.as_deref())),
            retain: fleet.retain.unwrap_or(stream.is_some_and(|stream| stream.retain)),
        }
    }

    /// Returns one entry for each stream that the fleet sends.
    pub fn of_fleet(fleet: &'a ScenarioFleet, profile: &'a DeviceProfile) -> Vec<Self> {
        match fleet.replay {
            Some(_) => vec![Self::new(fleet, None)],
            None => profile.stream.iter().map(|it| Self::new(fleet, Some(it))).collect(),
        }
    }

    /// Returns `None` if the payloads need no conversion.
    pub fn encoder(&self, descriptors: &DescriptorSets) -> Option<SimPayloadEncoder> {
        match self.format {
            SimPayloadFormat::Text | SimPayloadFormat::Json => None,
            SimPayloadFormat::Bytes => self.template.is_none().then_some(SimPayloadEncoder::Hex),
            SimPayloadFormat::Cbor => Some(SimPayloadEncoder::Cbor),
            SimPayloadFormat::Protobuf => {
                let path = self.descriptor.unwrap_or_default();
                let set = descriptors.get(path).ok_or_else(|| "the file is not loaded".to_owned());
                Some(match set.and_then(|set| ProtobufEncoder::new(set, self.message)) {
                    Ok(encoder) => SimPayloadEncoder::Protobuf(encoder),
                    Err(reason) => SimPayloadEncoder::Unavailable(format!("{path}: {reason}")),
                })
            }
        }
    }
}

/// The key under which a setting of a fleet's stream is written: in the fleet, or in a custom profile.
pub(super) fn key_of(loaded: &LoadedScenario, fleet: usize, stream: usize, is_in_fleet: bool, name: &str) -> String {
    let spec = &loaded.scenario.fleet[fleet];
    if is_in_fleet {
        format!("fleet[{fleet}].{name}")
    } else if spec.replay.is_none() && loaded.scenario.profile.contains_key(&spec.profile) {
        format!("profile.{}.stream[{stream}].{name}", spec.profile)
    } else {
        format!("fleet[{fleet}].format")
    }
}

/// Reads the descriptors of a valid scenario, and encodes the first payloads of each binary stream.
pub(super) fn load_descriptors(loaded: &mut LoadedScenario) -> Vec<KeyedError> {
    let base = loaded.path.parent().unwrap_or(Path::new("."));
    let (mut descriptors, mut found) = (DescriptorSets::new(), Vec::new());
    for (at, fleet) in loaded.scenario.fleet.iter().enumerate() {
        for (stream, settings) in MessageSettings::of_fleet(fleet, loaded.profile(at)).iter().enumerate() {
            let is_needed =
                |path: &&str| settings.format == SimPayloadFormat::Protobuf && !descriptors.contains_key(*path);
            let Some(path) = settings.descriptor.filter(is_needed) else {
                continue;
            };
            match read_descriptor(&base.join(path)) {
                Ok(bytes) => drop(descriptors.insert(path.to_owned(), bytes)),
                Err(error) => {
                    let key = key_of(loaded, at, stream, fleet.descriptor.is_some(), "descriptor");
                    found.push((key, format!("failed to read {path}: {error}")));
                }
            }
        }
    }
    loaded.descriptors = descriptors;
    if found.is_empty() {
        found.extend((0..loaded.scenario.fleet.len()).flat_map(|at| encoding_problems(loaded, at)));
    }
    found.dedup();
    found
}

fn read_descriptor(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(DESCRIPTOR_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > DESCRIPTOR_BYTES_MAX {
        return Err(std::io::Error::other(format!(
            "it is larger than {DESCRIPTOR_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

fn encoding_problems(loaded: &LoadedScenario, at: usize) -> Vec<KeyedError> {
    let fleet = &loaded.scenario.fleet[at];
    let streams = stream::prepare(fleet, loaded.profile(at), loaded.traces.get(&at), &loaded.descriptors);
    let problem = |(index, plan): (usize, &StreamPlan)| match plan.encoder.as_ref()? {
        SimPayloadEncoder::Unavailable(reason) => {
            let key = key_of(loaded, at, index, fleet.descriptor.is_some(), "descriptor");
            Some((key, reason.clone()))
        }
        _ => {
            let reason = find_in_payloads(loaded, fleet, plan, SAMPLED_PAYLOADS, Result::err)?;
            Some((key_of(loaded, at, index, fleet.payload.is_some(), "payload"), reason))
        }
    };
    streams.iter().enumerate().filter_map(problem).collect()
}

/// Describes how the first payload of each stream differs from what the fleet's keys ask for.
pub(super) fn payload_notes(loaded: &LoadedScenario, at: usize) -> Vec<String> {
    let (fleet, profile) = (&loaded.scenario.fleet[at], loaded.profile(at));
    if fleet.replay.is_some() {
        return Vec::new();
    }
    let plans = stream::prepare(fleet, profile, None, &loaded.descriptors);
    let mut notes = Vec::new();
    for (index, (plan, stream)) in plans.iter().zip(&profile.stream).enumerate() {
        let is_json = MessageSettings::new(fleet, Some(stream)).format == SimPayloadFormat::Json;
        let is_unpadded = fleet.payload.as_ref().is_some_and(|text| !text.contains("${pad}"));
        if is_unpadded && stream.size.is_some() && fleet.payload_bytes.is_none() {
            notes.push(format!(
                "fleet[{at}].payload has no ${{pad}}, so the profile's size has no effect"
            ));
        }
        if !is_json && fleet.payload_bytes.is_none() {
            continue;
        }
        let Some(payload) = find_in_payloads(loaded, fleet, plan, 1, Result::ok) else {
            continue;
        };
        if fleet.payload_bytes.is_some_and(|bytes| payload.len() > bytes as usize) {
            let bytes = payload.len();
            notes.push(format!(
                "fleet[{at}].payload_bytes is exceeded: the payload has {bytes} bytes without padding"
            ));
        }
        if let (true, Err(error)) = (is_json, serde_json::from_slice::<serde::de::IgnoredAny>(&payload)) {
            let key = key_of(loaded, at, index, fleet.payload.is_some(), "payload");
            notes.push(format!(
                "{key} gives invalid JSON, although the format is json: {error}"
            ));
        }
    }
    notes.dedup();
    notes
}

/// Applies `find` to the first `count` payloads of a stream of the fleet's first device.
fn find_in_payloads<T>(
    loaded: &LoadedScenario,
    fleet: &ScenarioFleet,
    plan: &StreamPlan,
    count: usize,
    find: impl Fn(Result<Vec<u8>, String>) -> Option<T>,
) -> Option<T> {
    let curve = LoadCurve::new(&loaded.scenario.phase);
    let device = names::device(fleet, fleet.first);
    let sender = StreamSender {
        device: &device,
        fleet: &fleet.name,
        at: 0,
        clock_skew_ms: 0,
    };
    let context = CursorContext::new(plan, &curve, sender);
    let mut cursor = MessageCursor::start(0, &context, 0, SeededRng::new(loaded.scenario.seed));
    // The first message may be due after the end of a short run.
    cursor.at_us = 0;
    (0..count).find_map(|_| {
        let mut payload = Vec::new();
        let written = cursor.try_write(&context, &mut payload);
        cursor.advance_untimed(&context);
        find(written.map(|()| payload))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::plan::LoadPlan;

    const PROTOBUF: &str = "format = 'protobuf'\ndescriptor = 'meter.pb'\nmessage = 'acme.Reading'";

    fn load(fleet: &str) -> Result<LoadedScenario, String> {
        let text = format!(
            "name = 't'\n[[phase]]\nkind = 'steady'\nduration = '10s'\n[[fleet]]\nname = 'f'\nprofile = 'constant'\n\
             count = 1\n{fleet}"
        );
        let path = std::env::current_dir().unwrap().join("tests/data/s.toml");
        crate::scenario::parse(&path, text).map_err(|error| error.to_string())
    }

    #[test]
    fn payload_bytes_is_the_size_on_the_wire() {
        for format in [
            "format = 'cbor'",
            "format = 'cbor'\npayload = '[{\"v\":${n}}]'",
            "format = 'bytes'",
            "format = 'bytes'\npayload = '${n:u32}'",
            &format!("{PROTOBUF}\npayload = '{{\"n\":${{n}}}}'"),
        ] {
            for size in [100, 300, 70_000] {
                let plan = LoadPlan::new(Arc::new(load(&format!("{format}\npayload_bytes = {size}")).unwrap()));
                let sender = StreamSender {
                    device: "d",
                    fleet: "f",
                    at: 0,
                    clock_skew_ms: 0,
                };
                let (context, mut out) = (CursorContext::new(&plan.streams(0)[0], &plan.curve, sender), Vec::new());
                plan.cursors(&plan.device(0), 0, sender)[0]
                    .try_write(&context, &mut out)
                    .unwrap();
                assert_eq!(out.len(), size, "{format}");
            }
        }
    }

    #[test]
    fn invalid_settings_are_rejected_by_key() {
        for (fleet, expected) in [
            ("format = 'protobuf'", "fleet[0].descriptor: is required"),
            (
                "format = 'protobuf'\ndescriptor = 'none.pb'",
                "fleet[0].descriptor: failed to read",
            ),
            (
                "format = 'protobuf'\ndescriptor = 'meter.proto'",
                "is not a descriptor set",
            ),
            (
                &format!("{PROTOBUF}\npayload = '{{\"x\":1}}'"),
                "fleet[0].payload: acme.Reading has no field",
            ),
            (
                "format = 'cbor'\npayload = 't=${n}'",
                "fleet[0].payload: the format needs JSON",
            ),
            (
                "format = 'bytes'",
                "fleet[0].payload: the format needs pairs of hexadecimal digits",
            ),
            ("topic = 'a/+'", "fleet[0].topic: must not contain"),
            ("topic = 'a/${id}'", "fleet[0].topic: has an unknown placeholder"),
            ("subscribe = ['a/#/b']", "fleet[0].subscribe[0]: is not a topic filter"),
            ("content_type = \"a\\r\\nb\"", "fleet[0].content_type: must have"),
            (
                "password_env = 'SIM_TEST_UNSET'",
                "fleet[0].password_env: the environment variable SIM_TEST_UNSET",
            ),
        ] {
            let error = load(fleet).unwrap_err();
            assert!(error.contains(expected), "{fleet}: {error}");
        }
    }

    #[test]
    fn settings_that_cannot_be_honoured_are_reported() {
        for (fleet, expected) in [
            ("retain = true", "retain is not supported by Holdfast"),
            ("payload_bytes = 4", "payload_bytes is exceeded"),
            (
                "format = 'json'\npayload = '{nope'",
                "fleet[0].payload gives invalid JSON",
            ),
            (
                "subscribe = ['cmd/${device}']",
                "Holdfast rejects the subscription to cmd/f-1",
            ),
            ("qos = 0\nwindow = 2", "window has no effect"),
            ("qos = 0\n[thresholds]\nlatency_p99 = '1s'", "latency thresholds need"),
            (
                "subscribe = ['a']\n[thresholds]\nreceived_share_min = 0.9",
                "only to a plain broker",
            ),
            (
                "topic = 'plant/${device}/up'",
                "Holdfast rejects telemetry on the topic \"plant/f-1/up\"",
            ),
            (
                "retain = true\nprotocols = { http = 1 }",
                "retain has no effect on HTTP devices",
            ),
            (
                "format = 'cbor'\ntopic = 'devices/${device}/telemetry/a'\nprotocols = { mqtt311 = 1 }",
                "content_type is not sent",
            ),
        ] {
            let notes = load(fleet).unwrap().notes().join("\n");
            assert!(notes.contains(expected), "{fleet}: {notes}");
        }
        assert!(load("format = 'cbor'\ntopic = 'devices/${device}/telemetry/${stream}'")
            .unwrap()
            .notes()
            .is_empty());
    }
}
