//! Destinations for feed records and alarm notifications: webhooks, Kafka topics, MQTT topics and email.
//!
//! This module only parses and validates them; it opens no connections.

mod redaction;
pub(crate) mod section;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use actors::wire::text::quoted;
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::config::ClusterSecret;
use cluster::NodeAddress;
use reqwest::header::HeaderMap;
use reqwest::Url;
use rustls::pki_types::CertificateDer;

/// Maximum bootstrap brokers per Kafka destination.
const BROKERS_MAX: usize = 16;
/// Maximum length of a Kafka topic name.
const KAFKA_TOPIC_BYTES_MAX: usize = 249;
/// Maximum length of an MQTT topic template.
const MQTT_TOPIC_BYTES_MAX: usize = 512;
/// Wildcard that matches all tenants.
const ALL_TENANTS: &str = "*";

/// Destinations by name.
pub type Destinations = BTreeMap<String, Arc<Destination>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub target: DestinationTarget,
    pub user: Option<String>,
    /// For Kafka. `None`: negotiated with the broker.
    pub sasl_mechanism: Option<SaslMechanism>,
    /// A password, the key that signs a webhook's requests, or PagerDuty's routing key.
    pub secret: Option<ClusterSecret>,
    /// CA certificates for the destination. Defaults to the system trust store.
    pub roots: Option<Vec<CertificateDer<'static>>>,
    /// The source of `roots`.
    pub ca_file: Option<std::path::PathBuf>,
    /// Tenants allowed to use the destination, or `*` for all.
    pub tenants: Vec<String>,
    /// Explicitly allows unencrypted traffic.
    pub plaintext: bool,
    /// Sender and recipients; set for email destinations.
    pub mail: Option<Mail>,
    /// The payload format of a webhook. `None`: Holdfast's own.
    pub format: Option<WebhookFormat>,
    /// Added to a webhook's requests. Every value is marked as sensitive, so `Debug` hides it.
    pub headers: HeaderMap,
}

/// A built-in payload format for notifications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WebhookFormat {
    Slack,
    Teams,
    PagerDuty,
    Alertmanager,
}

impl WebhookFormat {
    pub const ALL: [Self; 4] = [Self::Slack, Self::Teams, Self::PagerDuty, Self::Alertmanager];

    pub fn name(self) -> &'static str {
        match self {
            Self::Slack => "slack",
            Self::Teams => "teams",
            Self::PagerDuty => "pagerduty",
            Self::Alertmanager => "alertmanager",
        }
    }
}

/// How a route authenticates to Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    Plain,
    ScramSha256,
    ScramSha512,
}

impl SaslMechanism {
    /// In the order of negotiation: PLAIN is only sent to a broker that offers it.
    pub const ALL: [Self; 3] = [Self::Plain, Self::ScramSha512, Self::ScramSha256];

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::ScramSha256 => "SCRAM-SHA-256",
            Self::ScramSha512 => "SCRAM-SHA-512",
        }
    }
}

/// Email addresses, optionally with display names: `Pump watch <pumps@example.com>`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mail {
    pub from: String,
    pub to: Vec<String>,
}

impl Destination {
    pub fn allows_tenant(&self, tenant: &str) -> bool {
        self.tenants.iter().any(|known| known == tenant || known == ALL_TENANTS)
    }

    /// Removes this destination's secrets from a response, which may quote the request. Very short values are kept,
    /// because they would match ordinary words.
    pub fn redact(&self, response: &str) -> String {
        let decoded: Vec<_> = match &self.target {
            DestinationTarget::Webhook(url) => url.query_pairs().map(|(_, value)| value).collect(),
            _ => Vec::new(),
        };
        let mut secrets: Vec<&str> = decoded.iter().map(|value| &**value).collect();
        secrets.retain(|value| value.len() >= 8);
        secrets.extend(
            self.secret
                .iter()
                .filter_map(|secret| std::str::from_utf8(&secret.0).ok()),
        );
        for value in self.headers.values().filter_map(|value| value.to_str().ok()) {
            // The last word of `Bearer TOKEN`.
            secrets.extend([value, value.rsplit(' ').next().unwrap_or_default()]);
        }
        if let DestinationTarget::Webhook(url) = &self.target {
            let (path, query) = (url.path(), url.query().unwrap_or_default());
            secrets.extend([path, query]);
            let parts = path.split('/').chain(query.split(['&', '=']));
            secrets.extend(parts.filter(|part| part.len() >= 8));
        }
        secrets.retain(|secret| secret.len() >= 4);
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        let redact = |text: String, secret: &str| redaction::redact(&text, secret);
        secrets.into_iter().fold(response.to_owned(), redact)
    }
}

#[derive(Clone, PartialEq, Eq)]
pub enum DestinationTarget {
    Webhook(Url),
    Kafka {
        brokers: Vec<NodeAddress>,
        topic: String,
        tls: bool,
    },
    Mqtt {
        broker: NodeAddress,
        topic: TopicTemplate,
        tls: bool,
    },
    /// `tls` selects implicit TLS; otherwise STARTTLS is used.
    Mail {
        server: NodeAddress,
        tls: bool,
    },
}

/// Whether `host` is `localhost` or a loopback address.
pub fn is_loopback_host(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The key that signs webhook requests: the secret itself, or the base64-decoded value after a `whsec_` prefix. `None`
/// if that value is not valid base64.
pub fn signing_key(secret: &[u8]) -> Option<Vec<u8>> {
    match secret.strip_prefix(b"whsec_") {
        Some(text) => STANDARD.decode(text).ok(),
        None => Some(secret.to_vec()),
    }
}

const URL_FORMAT_HINT: &str =
    "use https://HOST/PATH, kafkas://HOST:PORT/TOPIC, mqtts://HOST:PORT/TOPIC or smtps://HOST:465";

impl DestinationTarget {
    /// # Errors
    /// Describes the problem without quoting parts that may be secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let (scheme, rest) = text
            .split_once("://")
            .ok_or_else(|| format!("is not a valid URL; {URL_FORMAT_HINT}"))?;
        let scheme = scheme.to_ascii_lowercase();
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        if authority.contains('@') {
            return Err("must not contain credentials; set `user`, and put the password in `secret_file`".to_owned());
        }
        match &*scheme {
            "http" | "https" => {
                let url = Url::parse(text).map_err(|error| format!("is not a valid URL: {error}"))?;
                Ok(Self::Webhook(url))
            }
            "kafka" | "kafkas" => Self::kafka(rest, scheme == "kafkas"),
            "mqtt" | "mqtts" => Self::mqtt(rest, scheme == "mqtts"),
            "smtp" | "smtps" => Self::mail(rest, scheme == "smtps"),
            _ => Err(format!(
                "has the unsupported scheme {}; {URL_FORMAT_HINT}",
                quoted(&scheme)
            )),
        }
    }

    fn kafka(rest: &str, tls: bool) -> Result<Self, String> {
        let (hosts, topic) = rest.split_once('/').unwrap_or((rest, ""));
        let brokers: Vec<NodeAddress> = hosts.split(',').map(address).collect::<Result<_, _>>()?;
        if brokers.len() > BROKERS_MAX {
            return Err(format!(
                "lists more than {BROKERS_MAX} brokers; a few bootstrap brokers are enough"
            ));
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let is_topic = (1..=KAFKA_TOPIC_BYTES_MAX).contains(&topic.len()) && topic.bytes().all(is_allowed);
        if !is_topic || topic == "." || topic == ".." {
            return Err(format!(
                "has the invalid topic {}; Kafka topics have 1 to {KAFKA_TOPIC_BYTES_MAX} letters, digits and - _ .",
                quoted(topic)
            ));
        }
        Ok(Self::Kafka {
            brokers,
            topic: topic.to_owned(),
            tls,
        })
    }

    fn mqtt(rest: &str, tls: bool) -> Result<Self, String> {
        let (host, topic) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(Self::Mqtt {
            broker: address(host)?,
            topic: TopicTemplate::parse(topic)?,
            tls,
        })
    }

    fn mail(rest: &str, tls: bool) -> Result<Self, String> {
        let (host, more) = rest.split_once('/').unwrap_or((rest, ""));
        if !more.is_empty() {
            return Err("must not have a path after the mail server; list recipients in `to`".to_owned());
        }
        Ok(Self::Mail {
            server: address(host)?,
            tls,
        })
    }

    /// The destination type as named in rules.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Webhook(_) => "webhook",
            Self::Kafka { .. } => "kafka",
            Self::Mqtt { .. } => "mqtt",
            Self::Mail { .. } => "email",
        }
    }

    /// Whether traffic leaves this host unencrypted.
    pub fn is_remote_plaintext(&self) -> bool {
        match self {
            Self::Webhook(url) => url.scheme() == "http" && !url.host_str().is_some_and(is_loopback_host),
            Self::Kafka { brokers, tls, .. } => !tls && !brokers.iter().all(|broker| is_loopback_host(&broker.host())),
            Self::Mqtt { broker, tls, .. } => !tls && !is_loopback_host(&broker.host()),
            // Remote mail servers always require TLS.
            Self::Mail { .. } => false,
        }
    }
}

impl fmt::Display for DestinationTarget {
    /// Omits a webhook's path, which many services use as a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Webhook(url) => write!(f, "{}/…", url.origin().ascii_serialization()),
            Self::Kafka { brokers, topic, tls } => {
                let brokers: Vec<String> = brokers.iter().map(NodeAddress::to_string).collect();
                let scheme = if *tls { "kafkas" } else { "kafka" };
                write!(f, "{scheme}://{}/{topic}", brokers.join(","))
            }
            Self::Mqtt { broker, topic, tls } => {
                let scheme = if *tls { "mqtts" } else { "mqtt" };
                write!(f, "{scheme}://{broker}/{topic}")
            }
            Self::Mail { server, tls } => {
                let scheme = if *tls { "smtps" } else { "smtp" };
                write!(f, "{scheme}://{server}")
            }
        }
    }
}

impl fmt::Debug for DestinationTarget {
    /// Same as `Display`, so that the webhook path stays hidden.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn address(text: &str) -> Result<NodeAddress, String> {
    let invalid_address = |_| format!("has the invalid address {}; use HOST:PORT", quoted(text));
    text.parse().map_err(invalid_address)
}

/// An MQTT topic with placeholders for a record's device, stream and kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicTemplate(Vec<TopicSegment>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum TopicSegment {
    Text(String),
    Device,
    Stream,
    Kind,
}

impl TopicTemplate {
    fn parse(text: &str) -> Result<Self, String> {
        let is_forbidden = |c: char| c == '+' || c == '#' || c.is_control();
        if text.is_empty() || text.len() > MQTT_TOPIC_BYTES_MAX || text.contains(is_forbidden) {
            return Err(format!(
                "has the invalid topic {}; use 1 to {MQTT_TOPIC_BYTES_MAX} bytes with neither + nor #; the \
                 placeholders are {{device}}, {{stream}} and {{kind}}",
                quoted(text)
            ));
        }
        let mut pieces = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('{') {
            let (name, after) = after.split_once('}').unwrap_or(("", after));
            let piece = match name {
                "device" => TopicSegment::Device,
                "stream" => TopicSegment::Stream,
                "kind" => TopicSegment::Kind,
                _ => {
                    return Err(format!(
                        "has the unknown placeholder {} in its topic; use {{device}}, {{stream}} or {{kind}}",
                        quoted(&format!("{{{name}}}"))
                    ))
                }
            };
            pieces.extend([TopicSegment::Text(before.to_owned()), piece]);
            rest = after;
        }
        pieces.push(TopicSegment::Text(rest.to_owned()));
        pieces.retain(|piece| *piece != TopicSegment::Text(String::new()));
        Ok(Self(pieces))
    }

    /// Expands the template. IDs and stream names contain no wildcards, and the levels of a stream stay levels. A
    /// leading `$` would select the broker's system topics and is escaped.
    pub fn topic(&self, device: &str, stream: &str, kind: &str) -> String {
        let mut topic = String::new();
        for piece in &self.0 {
            let (text, is_substituted) = match piece {
                TopicSegment::Text(text) => (text.as_str(), false),
                TopicSegment::Device => (device, true),
                TopicSegment::Stream if stream.is_empty() => ("default", true),
                TopicSegment::Stream => (stream, true),
                TopicSegment::Kind => (kind, true),
            };
            match text.strip_prefix('$') {
                Some(rest) if is_substituted && topic.is_empty() => topic.extend(["%24", rest]),
                _ => topic.push_str(text),
            }
        }
        topic
    }
}

impl fmt::Display for TopicTemplate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|piece| match piece {
            TopicSegment::Text(text) => f.write_str(text),
            TopicSegment::Device => f.write_str("{device}"),
            TopicSegment::Stream => f.write_str("{stream}"),
            TopicSegment::Kind => f.write_str("{kind}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_destination_urls() {
        let shown = |text: &str| {
            DestinationTarget::parse(text).map(|target| (target.to_string(), target.is_remote_plaintext()))
        };
        for (text, expected, plaintext) in [
            (
                "https://hooks.example.com/T0/secret",
                "https://hooks.example.com/…",
                false,
            ),
            ("http://127.0.0.1:9000/a", "http://127.0.0.1:9000/…", false),
            ("http://hooks.example.com", "http://hooks.example.com/…", true),
            ("kafka://localhost:9092/fleet", "kafka://localhost:9092/fleet", false),
            ("KAFKAS://a:1,b:2/fleet.all", "kafkas://a:1,b:2/fleet.all", false),
            ("kafka://127.0.0.1:1,b:2/fleet", "kafka://127.0.0.1:1,b:2/fleet", true),
            (
                "mqtts://b:8883/{kind}/{device}",
                "mqtts://b:8883/{kind}/{device}",
                false,
            ),
            (
                "mqtt://[::1]:1883/a/{stream}/b",
                "mqtt://[::1]:1883/a/{stream}/b",
                false,
            ),
        ] {
            assert_eq!(shown(text), Ok((expected.to_owned(), plaintext)), "{text}");
        }
        for (text, expected) in [
            ("hooks.example.com", "is not a valid URL"),
            ("smtp://a:25/b", "list recipients in `to`"),
            ("amqp://a:1/b", "unsupported scheme \"amqp\""),
            ("https://me:hunter2@a/b", "must not contain credentials"),
            ("https://", "is not a valid URL"),
            ("kafka://a/fleet", "use HOST:PORT"),
            ("kafka://a:1", "invalid topic"),
            ("kafka://a:1/a/b", "invalid topic"),
            ("mqtt://a:1", "invalid topic"),
            ("mqtt://a:1/devices/#", "neither + nor #"),
            ("mqtt://a:1/{id}", "\"{id}\" in its topic"),
            ("mqtt://a:1/{device", "\"{}\" in its topic"),
        ] {
            let reason = shown(text).expect_err(text);
            assert!(
                reason.contains(expected) && !reason.contains("hunter2"),
                "{text}: {reason}"
            );
        }
    }

    #[test]
    fn device_id_cannot_select_system_topic() {
        let topic = |template: &str, device, stream| {
            let template = TopicTemplate::parse(template).expect("valid template");
            template.topic(device, stream, "telemetry")
        };
        assert_eq!(topic("fleet/{device}/{stream}", "pump", ""), "fleet/pump/default");
        assert_eq!(topic("{kind}-{device}", "pump", "a"), "telemetry-pump");
        assert_eq!(topic("{device}/x", "$SYS", ""), "%24SYS/x");
        assert_eq!(topic("a/{device}", "$SYS", ""), "a/$SYS");
    }
}
