//! Where and how the messages of a stream are published: topic, content type and retain flag.

use actor_types::id::DeviceId;
use actor_types::wire::topic::{parse_publish, PublishTopic};

use super::topic::{covering_filters, TopicInputs, TopicTemplate};
use super::LoadPlan;
use crate::scenario::messages::MessageSettings;
use crate::scenario::{LoadedScenario, TargetKind};

const BROKER_TOPIC: &str = "devices/${device}/telemetry";

#[derive(Clone, Debug)]
pub struct StreamPublication {
    /// `None` means Holdfast's own topics, which can also carry the message ID and the content type.
    pub topic: Option<TopicTemplate>,
    pub content_type: Option<String>,
    /// The content type as it is written in a topic for MQTT 3.1.1; `None` if the topic cannot carry it.
    pub topic_content_type: Option<String>,
    pub retain: bool,
    /// Whether a profile of the cluster interprets the topic.
    is_mapped: bool,
}

impl StreamPublication {
    /// Returns one entry for each of the fleet's streams.
    pub fn of_fleet(loaded: &LoadedScenario, at: usize) -> Vec<Self> {
        let (target, fleet, profile) = (&loaded.scenario.target, &loaded.scenario.fleet[at], loaded.profile(at));
        let default_topic = target.topic.as_deref();
        let default_topic = default_topic.or((target.kind == TargetKind::Mqtt).then_some(BROKER_TOPIC));
        let has_ids = fleet.message_ids.unwrap_or(profile.message_ids);
        let prepare = |settings: MessageSettings<'_>| {
            let topic = settings.topic.or(default_topic);
            // A topic with properties cannot name a stream.
            let has_properties = topic.is_none() && (has_ids || settings.stream.is_empty());
            // Holdfast's topic for the unnamed stream has no final slash.
            let is_unnamed = settings.stream.is_empty() && target.kind == TargetKind::Holdfast;
            let shortened = topic.and_then(|text| text.strip_suffix("/${stream}"));
            let topic = shortened.filter(|_| is_unnamed).or(topic);
            let in_topic = settings.content_type.filter(|_| has_properties);
            Self {
                topic: topic.map(|text| TopicTemplate::new(text, fleet, settings.stream)),
                content_type: settings.content_type.map(str::to_owned),
                topic_content_type: in_topic.map(|name| format!("$.ct={}", crate::drive::ingest::escape(name))),
                retain: settings.retain,
                is_mapped: profile.mqtt_profile.is_some(),
            }
        };
        MessageSettings::of_fleet(fleet, profile)
            .into_iter()
            .map(prepare)
            .collect()
    }

    /// Explains why Holdfast would not store these messages. An MQTT 3.1.1 device cannot find out, because it gets a
    /// normal PUBACK.
    pub fn holdfast_rejection(&self, inputs: TopicInputs<'_>) -> Option<String> {
        let topic = self.topic.as_ref().filter(|_| !self.is_mapped)?.render(inputs);
        let parsed = parse_publish(&DeviceId::parse(inputs.subject).ok()?, &topic);
        let is_telemetry = matches!(
            parsed,
            Ok(PublishTopic::Telemetry { .. } | PublishTopic::AzureTelemetry { .. })
        );
        (!is_telemetry).then(|| {
            format!(
                "Holdfast rejects telemetry on the topic {topic:?}; use devices/${{device}}/telemetry, optionally \
                 followed by /STREAM, remove the key topic, or use the profile generic"
            )
        })
    }
}

impl LoadPlan {
    /// Calls `visit` with each subject of a fleet on a broker and each of its topics.
    pub fn visit_topics(&self, fleet: usize, mut visit: impl FnMut(u32, &str)) {
        let publications = StreamPublication::of_fleet(&self.loaded, fleet);
        let subjects = self.roster.subjects_of(fleet);
        let per_device = subjects.len() as u32 / self.loaded.scenario.fleet[fleet].count;
        for subject in subjects.clone() {
            let (id, gateway) = self.roster.subject_id(&self.loaded, subject);
            let connected = gateway.as_deref().unwrap_or(&id);
            let credentials = self.loaded.credentials.get(&fleet);
            let login = credentials.and_then(|all| all.login(connected, (subject - subjects.start) / per_device));
            let inputs = TopicInputs {
                subject: &id,
                connected,
                login: login.as_ref(),
            };
            for topic in publications.iter().filter_map(|it| it.topic.as_ref()) {
                visit(subject, &topic.render(inputs));
            }
        }
    }

    /// Filters that match everything that the fleets publish on a broker.
    pub fn topic_filters(&self) -> Vec<String> {
        let fleets = 0..self.loaded.scenario.fleet.len();
        let publications: Vec<_> = fleets
            .flat_map(|at| StreamPublication::of_fleet(&self.loaded, at))
            .collect();
        covering_filters(publications.iter().filter_map(|it| it.topic.as_ref()))
    }
}
