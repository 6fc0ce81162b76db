//! Sinks: deliver batches to a destination and report which records it accepted.

mod broker;
mod dial;
mod kafka;
mod kafka_cluster;
mod mqtt;
mod packets;
mod partition;
mod scram;
mod webhook;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use node_config::destinations::{Destination, DestinationTarget};
use rustls::ClientConfig;

use super::batch::RouteBatch;
use kafka::KafkaSink;
use kafka_cluster::KafkaCluster;
use mqtt::MqttSink;
pub use webhook::Webhook;

/// Timeout for a destination's response.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// An unused connection to a broker is closed after this time. Azure drops it silently after 240 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// With a body template each record is one request, and the route's offset advances only after a batch.
const TEMPLATED_RECORDS_MAX: usize = 32;

/// Why a destination did not accept an entire batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SinkError {
    /// The destination is unavailable, with the retry delay that it requested, if any.
    Unavailable(String, Option<Duration>),
    /// It rejected these records. The cause is one of them, or something that affects all, such as a wrong secret.
    Rejected(String),
    /// An ambiguous failure: the connection ended while records were sent, or the receiver's handler failed. Usually
    /// the destination is at fault, but one record can cause it too.
    Ambiguous(String),
}

impl SinkError {
    pub fn into_reason(self) -> String {
        let (Self::Unavailable(reason, _) | Self::Rejected(reason) | Self::Ambiguous(reason)) = self;
        reason
    }

    /// The failure happened before any record was sent, so no record caused it.
    fn into_unavailable(self) -> Self {
        match self {
            Self::Rejected(reason) | Self::Ambiguous(reason) => unavailable_error(reason),
            unavailable @ Self::Unavailable(..) => unavailable,
        }
    }
}

pub fn unavailable_error(reason: impl Into<String>) -> SinkError {
    SinkError::Unavailable(reason.into(), None)
}

/// Identifies a route in its requests.
#[derive(Clone, Debug)]
pub struct RouteIdentity {
    pub cluster: String,
    pub route: String,
    /// Revision of the route's definition.
    pub revision: u64,
}

/// Creates as many [`Sink`]s for a destination as are needed.
pub enum SinkFactory {
    /// The destination is unusable, for this reason.
    Invalid(String),
    Webhook(Webhook),
    Kafka(Rc<KafkaCluster>),
    Mqtt(Arc<Destination>, Option<Arc<ClientConfig>>),
}

impl SinkFactory {
    pub fn new(destination: Arc<Destination>, identity: RouteIdentity) -> Self {
        let factory = match &destination.target {
            DestinationTarget::Webhook(url) => {
                Webhook::new(url.clone(), destination.clone(), identity).map(Self::Webhook)
            }
            DestinationTarget::Kafka { tls, .. } => dial::tls(&destination, *tls)
                .map(|tls| Self::Kafka(Rc::new(KafkaCluster::new(destination.clone(), tls)))),
            DestinationTarget::Mqtt { tls, .. } => {
                dial::tls(&destination, *tls).map(|tls| Self::Mqtt(destination.clone(), tls))
            }
            DestinationTarget::Mail { .. } => {
                Err("an email destination accepts only alarm notifications, not feed records".to_owned())
            }
        };
        factory.unwrap_or_else(Self::Invalid)
    }

    /// Sets a route's body template, which only a webhook uses.
    #[must_use]
    pub fn with_body(mut self, template: Option<&str>) -> Self {
        if let Self::Webhook(webhook) = &mut self {
            webhook.template = template.map(Arc::from);
        }
        self
    }

    /// Maximum number of records per batch.
    pub fn records_max(&self) -> usize {
        match self {
            Self::Webhook(webhook) if webhook.template.is_some() => TEMPLATED_RECORDS_MAX,
            _ => usize::MAX,
        }
    }

    /// Whether telemetry is sent as JSON.
    pub fn wants_json(&self) -> bool {
        matches!(self, Self::Webhook(_))
    }

    pub fn create_sink(&self) -> Sink {
        match self {
            Self::Invalid(reason) => Sink::Invalid(reason.clone()),
            Self::Webhook(webhook) => Sink::Webhook(webhook.clone()),
            Self::Kafka(cluster) => Sink::Kafka(KafkaSink::new(cluster.clone())),
            Self::Mqtt(destination, tls) => Sink::Mqtt(MqttSink::new(destination.clone(), tls.clone())),
        }
    }
}

/// Sends one batch at a time and reuses its connections.
pub enum Sink {
    Invalid(String),
    Webhook(Webhook),
    Kafka(KafkaSink),
    Mqtt(MqttSink),
}

impl Sink {
    /// Returns once the destination has accepted all records. Records accepted before a failure are marked in the
    /// batch.
    pub async fn send(&mut self, batch: &mut RouteBatch) -> Result<(), SinkError> {
        self.close_idle();
        let was_open = self.is_open();
        match self.try_send(batch).await {
            // Brokers close idle connections, so one retry uses a new connection.
            Err(SinkError::Ambiguous(_)) if was_open => {
                self.close();
                self.try_send(batch).await
            }
            sent => sent,
        }
    }

    pub fn close_idle(&mut self) {
        match self {
            Self::Invalid(_) | Self::Webhook(_) => {}
            Self::Kafka(kafka) => kafka.close_idle(),
            Self::Mqtt(mqtt) => mqtt.close_idle(),
        }
    }

    async fn try_send(&mut self, batch: &mut RouteBatch) -> Result<(), SinkError> {
        match self {
            Self::Invalid(reason) => Err(unavailable_error(reason.clone())),
            Self::Webhook(webhook) => webhook.send(batch).await,
            Self::Kafka(kafka) => kafka.send(batch).await,
            Self::Mqtt(mqtt) => mqtt.send(batch).await,
        }
    }

    fn is_open(&self) -> bool {
        match self {
            Self::Invalid(_) | Self::Webhook(_) => false,
            Self::Kafka(kafka) => kafka.is_open(),
            Self::Mqtt(mqtt) => mqtt.is_open(),
        }
    }

    fn close(&mut self) {
        match self {
            Self::Invalid(_) | Self::Webhook(_) => {}
            Self::Kafka(kafka) => kafka.close(),
            Self::Mqtt(mqtt) => mqtt.close(),
        }
    }
}
