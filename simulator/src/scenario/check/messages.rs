//! Validates how devices publish and subscribe, and reports the settings that a protocol or Holdfast does not support.

use actor_types::id::DeviceId;
use actor_types::wire::topic::check_filter;

use super::ScenarioValidator;
use crate::payloads::{PayloadTemplate, SimPayloadFormat};
use crate::plan::names;
use crate::plan::publication::StreamPublication;
use crate::plan::topic::{TopicInputs, TopicTemplate};
use crate::profiles::DeviceProfile;
use crate::scenario::limits::{PAYLOAD_BYTES_MAX, SUBSCRIPTIONS_MAX, TOPIC_BYTES_MAX};
use crate::scenario::messages::{payload_notes, MessageSettings};
use crate::scenario::{DeviceProtocol, LoadScenario, LoadedScenario, ScenarioFleet, TargetKind};

/// The placeholders of a topic. Those of a filter lack the last one.
const PLACEHOLDERS: [&str; 5] = ["${device}", "${client_id}", "${username}", "${fleet}", "${stream}"];

/// Whether a topic template gives each device a topic of its own.
pub(super) fn names_device(topic: &str) -> bool {
    PLACEHOLDERS[..3].iter().any(|name| topic.contains(name))
}

impl ScenarioValidator {
    pub(super) fn messages(
        &mut self,
        key: &str,
        fleet: &ScenarioFleet,
        profile: &DeviceProfile,
        scenario: &LoadScenario,
    ) {
        self.publication(key, fleet.topic.as_deref(), fleet.content_type.as_deref());
        if fleet.subscribe.len() > SUBSCRIPTIONS_MAX {
            let reason = format!(
                "has {} entries, but the maximum is {SUBSCRIPTIONS_MAX}",
                fleet.subscribe.len()
            );
            self.reject(format!("{key}.subscribe"), reason);
        }
        for (at, filter) in fleet.subscribe.iter().enumerate() {
            if let Some(reason) = filter_problem(filter) {
                self.reject(format!("{key}.subscribe[{at}]"), reason);
            }
        }
        self.range(
            format!("{key}.subscribe_qos"),
            f64::from(fleet.subscribe_qos.unwrap_or(1)),
            0.0,
            2.0,
        );
        if fleet
            .payload
            .as_ref()
            .is_some_and(|text| text.len() > PAYLOAD_BYTES_MAX as usize)
        {
            self.reject(
                format!("{key}.payload"),
                format!("is longer than {PAYLOAD_BYTES_MAX} bytes"),
            );
        }
        let has_broker_consumers = scenario.target.kind == TargetKind::Mqtt && !scenario.consumer.is_empty();
        let problem = |settings: &MessageSettings<'_>| {
            let own_topic = settings.topic.or(scenario.target.topic.as_deref());
            if has_broker_consumers && own_topic.is_some_and(|topic| !names_device(topic)) {
                return Some((
                    "topic",
                    "must contain ${device} so that consumers can distinguish devices".into(),
                ));
            }
            if settings.format == SimPayloadFormat::Protobuf && settings.descriptor.is_none() {
                return Some(("descriptor", "is required for the format protobuf".into()));
            }
            // The profile's own template and format are validated with the profile.
            let template = settings
                .template
                .filter(|_| fleet.payload.is_some() || fleet.format.is_some())?;
            let error = PayloadTemplate::parse_as(settings.format, template, &profile.variables).err()?;
            Some(("payload", error.to_string()))
        };
        if let Some((name, reason)) = MessageSettings::of_fleet(fleet, profile).iter().find_map(problem) {
            self.reject(format!("{key}.{name}"), reason);
        }
    }

    /// Validates the `topic` and the `content_type` of a fleet or a stream.
    pub(super) fn publication(&mut self, key: &str, topic: Option<&str>, content_type: Option<&str>) {
        if let Some(reason) = topic.and_then(topic_problem) {
            self.reject(format!("{key}.topic"), reason);
        }
        let is_valid = |name: &str| name.len() <= 255 && name.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if !content_type.is_none_or(is_valid) {
            self.reject(
                format!("{key}.content_type"),
                "must have at most 255 printable ASCII characters",
            );
        }
    }
}

fn text_problem(text: &str, placeholders: &[&str]) -> Option<String> {
    if text.is_empty() || text.len() > TOPIC_BYTES_MAX || text.contains(char::is_control) {
        return Some(format!(
            "must have 1 to {TOPIC_BYTES_MAX} bytes and no control characters"
        ));
    }
    let is_known = |at: usize| placeholders.iter().any(|name| text[at..].starts_with(name));
    let has_unknown = text.match_indices("${").any(|(at, _)| !is_known(at));
    has_unknown.then(|| format!("has an unknown placeholder; available: {}", placeholders.join(", ")))
}

fn topic_problem(topic: &str) -> Option<String> {
    let wildcard = topic
        .contains(['+', '#'])
        .then(|| "must not contain the wildcards + and #".into());
    text_problem(topic, &PLACEHOLDERS).or(wildcard)
}

fn filter_problem(filter: &str) -> Option<String> {
    let mut levels = filter.strip_suffix("/#").unwrap_or(filter).split('/');
    let is_valid = filter == "#" || levels.all(|level| level == "+" || !level.contains(['+', '#']));
    let wildcard = (!is_valid).then(|| "is not a topic filter: + must be a whole level, and # the last level".into());
    text_problem(filter, &PLACEHOLDERS[..4]).or(wildcard)
}

/// Describes the settings of messages that have no effect, or that will end the run.
pub fn message_notes(loaded: &LoadedScenario) -> Vec<String> {
    let fleets = 0..loaded.scenario.fleet.len();
    let mut notes: Vec<String> = fleets.clone().flat_map(|at| fleet_notes(loaded, at)).collect();
    let uses_target_topic = |at: usize| {
        let fleet = &loaded.scenario.fleet[at];
        let streams = MessageSettings::of_fleet(fleet, loaded.profile(at));
        uses(fleet, |protocol| protocol != DeviceProtocol::Http) && streams.iter().any(|it| it.topic.is_none())
    };
    if loaded.scenario.target.topic.is_some() && !fleets.into_iter().any(uses_target_topic) {
        notes.push("target.topic has no effect: no MQTT device has a stream without a topic of its own".into());
    }
    // A note and not an error, because the scenarios of earlier runs must still load.
    let problem = loaded.scenario.target.topic.as_deref().and_then(topic_problem);
    notes.extend(problem.map(|reason| format!("target.topic {reason}")));
    notes
}

fn uses(fleet: &ScenarioFleet, is_match: impl Fn(DeviceProtocol) -> bool) -> bool {
    let mut protocols = fleet.protocols.iter();
    protocols.any(|(protocol, weight)| *weight > 0 && is_match(*protocol))
}

fn fleet_notes(loaded: &LoadedScenario, at: usize) -> Vec<String> {
    let (fleet, profile) = (&loaded.scenario.fleet[at], loaded.profile(at));
    let (streams, publications) = (
        MessageSettings::of_fleet(fleet, profile),
        StreamPublication::of_fleet(loaded, at),
    );
    let any = |is_match: &dyn Fn(&MessageSettings<'_>) -> bool| streams.iter().any(is_match);
    let (qos, retains) = (fleet.qos.unwrap_or(profile.qos), any(&|it| it.retain));
    let mut notes = payload_notes(loaded, at);
    let mut report = |keys: &[(&str, bool)], condition: bool, reason: &str| {
        for (name, _) in keys.iter().filter(|(_, is_set)| *is_set && condition) {
            notes.push(format!("fleet[{at}].{name} {reason}"));
        }
    };
    let of_mqtt = [
        ("topic", any(&|it| it.topic.is_some())),
        ("qos", qos != 1),
        ("retain", retains),
        ("subscribe", !fleet.subscribe.is_empty()),
        ("clean_start", fleet.clean_start.is_some()),
        ("password_env", fleet.password_env.is_some()),
    ];
    let has_http = uses(fleet, |protocol| protocol == DeviceProtocol::Http);
    report(
        &of_mqtt,
        has_http,
        "has no effect on HTTP devices: it is an MQTT setting",
    );
    let of_messages = [
        ("payload", fleet.payload.is_some()),
        ("format", fleet.format.is_some()),
        ("content_type", fleet.content_type.is_some()),
        ("topic", fleet.topic.is_some()),
        ("qos", fleet.qos.is_some()),
        ("retain", fleet.retain.is_some()),
    ];
    report(
        &of_messages,
        streams.is_empty(),
        "has no effect: the profile has no stream",
    );
    report(
        &of_messages[..1],
        fleet.replay.is_some(),
        "has no effect: the fleet replays a trace",
    );
    let of_protobuf = [
        ("descriptor", any(&|it| it.descriptor.is_some())),
        ("message", any(&|it| it.message.is_some())),
    ];
    let has_protobuf = any(&|it| it.format == SimPayloadFormat::Protobuf);
    report(&of_protobuf, !has_protobuf, "has no effect: the format is not protobuf");
    let has_window = fleet.window != ScenarioFleet::new("", "", 1).window;
    let reason = "has no effect: QoS 0 messages are not acknowledged";
    report(&[("window", has_window)], qos == 0 && !has_http, reason);
    let has_qos = fleet.subscribe_qos.is_some();
    report(
        &[("subscribe_qos", has_qos)],
        fleet.subscribe.is_empty(),
        "has no effect without subscribe",
    );
    let has_mqtt311 = uses(fleet, |protocol| protocol != DeviceProtocol::Http && !protocol.is_v5());
    let drops_type = publications
        .iter()
        .any(|it| it.content_type.is_some() && it.topic_content_type.is_none());
    let reason = "is not sent by MQTT 3.1.1 devices: the protocol has no such field, and the topic cannot carry it";
    report(&[("content_type", drops_type)], has_mqtt311, reason);
    if loaded.scenario.target.kind != TargetKind::Holdfast || !uses(fleet, |protocol| protocol != DeviceProtocol::Http)
    {
        return notes;
    }
    let has_ids = fleet.message_ids.unwrap_or(profile.message_ids);
    let drops_id = has_ids && publications.iter().any(|it| it.topic.is_some());
    let reason = "has no effect on MQTT 3.1.1 devices with a configured topic: the audit matches messages by content";
    report(&[("message_ids", drops_id)], has_mqtt311, reason);
    let unsupported = [
        (
            "subscribe_qos = 2",
            fleet.subscribe_qos == Some(2) && !fleet.subscribe.is_empty(),
        ),
        ("retain", retains),
    ];
    report(&unsupported, true, "is not supported by Holdfast, so the run will fail");
    // A topic without a placeholder can be right for one device.
    let numbers = [fleet.first, fleet.first.saturating_add(fleet.count.saturating_sub(1))];
    let rejection = numbers.into_iter().find_map(|number| {
        let id = names::device(fleet, number);
        let inputs = TopicInputs {
            subject: &id,
            connected: &id,
            login: None,
        };
        let of_filter = |text: &String| {
            let filter = TopicTemplate::new(text, fleet, "").render(inputs);
            // Azure's filters and those of a gateway's children are outside the device's own tree.
            let may_be_allowed =
                filter.starts_with("$iothub/") || profile.gateway.is_some() || profile.mqtt_profile.is_some();
            let is_rejected = !may_be_allowed && check_filter(&DeviceId::parse(&id).ok()?, &filter).is_err();
            is_rejected.then(|| {
                format!("Holdfast rejects the subscription to {filter}; use filters under devices/${{device}}/")
            })
        };
        let of_topics = publications.iter().find_map(|it| it.holdfast_rejection(inputs));
        of_topics.or_else(|| fleet.subscribe.iter().find_map(of_filter))
    });
    notes.extend(rejection.map(|reason| format!("fleet[{at}] will fail: {reason}")));
    notes
}
