//! The `[[consumer]]` table of a scenario and its validation.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::drive::endpoints::parse_endpoint;
use crate::scenario::check::KeyedError;
use crate::scenario::{LoadScenario, TargetKind};

/// Maximum number of `[[consumer]]` tables. Each has its own thread and tracks every message.
pub const CONSUMERS_MAX: usize = 8;
/// Maximum `count` of one table.
pub const MEMBERS_MAX: u16 = 64;
/// The keys of `[thresholds]` that apply to consumers.
const THRESHOLD_KEYS: [&str; 4] = [
    "end_to_end_p99",
    "consumer_lost_max",
    "consumer_duplicates_max",
    "consumer_reordered_max",
];

/// A consumer group that must receive all acknowledged telemetry of its tenant's fleets.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Consumer")]
pub struct ScenarioConsumer {
    pub protocol: ConsumerProtocol,
    /// Number of clients, or of routes for a webhook, that share the messages. 1..=64.
    #[serde(default = "one")]
    #[schemars(range(min = 1, max = MEMBERS_MAX))]
    pub count: u16,
    /// Shown in reports and metrics. Default: the protocol.
    pub name: Option<String>,
    /// The tenant whose feed is read. Default: the target's.
    pub tenant: Option<String>,
    /// kafka: bootstrap servers, as `kafka://host:port` or `kafkas://host:port`. Default: the nodes' listeners.
    #[serde(default)]
    pub brokers: Vec<String>,
    /// mqtt: user name at a plain broker.
    pub username: Option<String>,
    /// mqtt: environment variable with the password at a plain broker.
    pub password_env: Option<String>,
    /// webhook: a destination in the nodes' configuration that points to `listen`. Optional for a local cluster.
    pub destination: Option<String>,
    /// webhook: the `ip:port` at which the simulator receives the requests of `destination`.
    pub listen: Option<String>,
    /// PEM certificate chain, relative to the scenario. mqtt, kafka: the client certificate. webhook: the server
    /// certificate for HTTPS.
    #[schemars(extend("x-path" = true))]
    pub cert_file: Option<String>,
    /// PEM private key of `cert_file`.
    #[schemars(extend("x-path" = true))]
    pub key_file: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ConsumerProtocol {
    Kafka,
    #[default]
    Mqtt,
    Webhook,
}

impl ConsumerProtocol {
    pub fn name(self) -> &'static str {
        match self {
            Self::Kafka => "kafka",
            Self::Mqtt => "mqtt",
            Self::Webhook => "webhook",
        }
    }
}

impl ScenarioConsumer {
    /// `None` means the default tenant.
    pub fn tenant<'a>(&'a self, scenario: &'a LoadScenario) -> Option<&'a str> {
        self.tenant.as_deref().or(scenario.target.tenant.as_deref())
    }

    /// Indexes of the fleets whose messages this consumer receives.
    pub fn fleets(&self, scenario: &LoadScenario) -> Vec<usize> {
        let tenant = self.tenant(scenario).unwrap_or("default");
        let is_read = |at: &usize| scenario.tenant(&scenario.fleet[*at]).unwrap_or("default") == tenant;
        (0..scenario.fleet.len()).filter(is_read).collect()
    }
}

/// The name of the consumer at `index`. Unnamed consumers are called `mqtt`, `mqtt-2`, and so on.
pub fn name(scenario: &LoadScenario, index: usize) -> String {
    let consumer = &scenario.consumer[index];
    let is_alike = |other: &&ScenarioConsumer| other.name.is_none() && other.protocol == consumer.protocol;
    match (
        &consumer.name,
        scenario.consumer[..index].iter().filter(is_alike).count(),
    ) {
        (Some(name), _) => name.clone(),
        (None, 0) => consumer.protocol.name().to_owned(),
        (None, earlier) => format!("{}-{}", consumer.protocol.name(), earlier + 1),
    }
}

/// Returns the validation errors of the consumers and their thresholds.
pub fn problems(scenario: &LoadScenario) -> Vec<KeyedError> {
    let limits = &scenario.thresholds;
    let is_set = [
        limits.end_to_end_p99.is_some(),
        limits.consumer_lost_max.is_some(),
        limits.consumer_duplicates_max.is_some(),
        limits.consumer_reordered_max.is_some(),
    ];
    let mut errors = Vec::new();
    for (key, is_set) in THRESHOLD_KEYS.into_iter().zip(is_set) {
        if is_set && scenario.consumer.is_empty() {
            errors.push((format!("thresholds.{key}"), "needs at least one [[consumer]]".into()));
        }
    }
    if scenario.consumer.len() > CONSUMERS_MAX {
        return vec![("consumer".into(), format!("must have at most {CONSUMERS_MAX} entries"))];
    }
    for index in 0..scenario.consumer.len() {
        validate(scenario, index, &mut |key, reason| {
            errors.push((format!("consumer[{index}].{key}"), reason.to_owned()));
        });
    }
    errors
}

fn validate(scenario: &LoadScenario, index: usize, reject: &mut dyn FnMut(&str, &str)) {
    let (consumer, own_name) = (&scenario.consumer[index], name(scenario, index));
    let is_broker = scenario.target.kind == TargetKind::Mqtt;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !(1..=32).contains(&own_name.len()) || !own_name.chars().all(is_allowed) {
        reject("name", "must have 1 to 32 letters, digits, - and _");
    } else if (0..index).any(|earlier| name(scenario, earlier) == own_name) {
        reject("name", "is already the name of another consumer");
    }
    if !(1..=MEMBERS_MAX).contains(&consumer.count) {
        reject(
            "count",
            &format!("is {}, but must be from 1 to {MEMBERS_MAX}", consumer.count),
        );
    }
    if is_broker && consumer.protocol != ConsumerProtocol::Mqtt {
        reject(
            "protocol",
            "needs a Holdfast target; a plain broker supports only mqtt consumers",
        );
    }
    if !scenario.fleet.is_empty() && consumer.fleets(scenario).is_empty() {
        reject("tenant", "must be the tenant of at least one fleet");
    }
    let (has_listen, has_destination) = (consumer.listen.is_some(), consumer.destination.is_some());
    let (has_cert, has_key) = (consumer.cert_file.is_some(), consumer.key_file.is_some());
    let (has_user, has_password) = (consumer.username.is_some(), consumer.password_env.is_some());
    for (key, is_set, protocol) in [
        ("brokers", !consumer.brokers.is_empty(), ConsumerProtocol::Kafka),
        ("username", has_user, ConsumerProtocol::Mqtt),
        ("destination", has_destination, ConsumerProtocol::Webhook),
    ] {
        if is_set && consumer.protocol != protocol {
            reject(key, &format!("applies only to {} consumers", protocol.name()));
        }
    }
    for (key, is_set, required, is_present) in [
        ("password_env", has_password, "username", has_user),
        ("destination", has_destination, "listen", has_listen),
        ("listen", has_listen, "destination", has_destination),
        (
            "cert_file",
            has_cert && consumer.protocol == ConsumerProtocol::Webhook,
            "destination",
            has_destination,
        ),
        ("cert_file", has_cert, "key_file", has_key),
        ("key_file", has_key, "cert_file", has_cert),
    ] {
        if is_set && !is_present {
            reject(key, &format!("requires {required}"));
        }
    }
    if let Some(listen) = consumer
        .listen
        .as_ref()
        .filter(|text| text.parse::<SocketAddr>().is_err())
    {
        reject("listen", &format!("{listen:?} is not a valid ip:port"));
    }
    if has_listen
        && scenario.consumer[..index]
            .iter()
            .any(|other| other.listen == consumer.listen)
    {
        reject("listen", "is already the address of another consumer");
    }
    for (at, broker) in consumer.brokers.iter().enumerate() {
        if let Err(reason) = parse_endpoint("kafka", broker) {
            reject(&format!("brokers[{at}]"), &reason);
        }
    }
}

fn one() -> u16 {
    1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_consumers_are_rejected_by_key() {
        for (text, expected) in [
            ("consumer = [{protocol='mqtt'}, {protocol='mqtt'}]", ""),
            ("consumer = [{protocol='mqtt', cert_file='c', key_file='k'}]", ""),
            ("consumer = [{protocol='mqtt', cert_file='c'}]", "consumer[0].cert_file"),
            ("thresholds.end_to_end_p99 = '1s'", "thresholds.end_to_end_p99"),
            ("consumer = [{protocol='mqtt', count=0}]", "consumer[0].count"),
            ("consumer = [{protocol='mqtt', name='a/b'}]", "consumer[0].name"),
            (
                "consumer = [{protocol='mqtt'}, {protocol='kafka', name='mqtt'}]",
                "consumer[1].name",
            ),
            ("consumer = [{protocol='mqtt', tenant='acme'}]", "consumer[0].tenant"),
            (
                "consumer = [{protocol='kafka', brokers=['host']}]",
                "consumer[0].brokers[0]",
            ),
            (
                "consumer = [{protocol='webhook', destination='d'}]",
                "consumer[0].destination",
            ),
            (
                "target.kind = 'mqtt'\nconsumer = [{protocol='kafka'}]",
                "consumer[0].protocol",
            ),
        ] {
            let text = format!("name = 'x'\nfleet = [{{name='f', profile='constant', count=1}}]\n{text}");
            let errors = problems(&toml::from_str(&text).unwrap());
            assert_eq!(
                errors.into_iter().map(|(key, _)| key).collect::<String>(),
                expected,
                "{text}"
            );
        }
    }
}
