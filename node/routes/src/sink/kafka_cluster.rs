//! State that all producers of one route share: the topic's metadata, the SASL mechanism and the request size limit.
//! Because they share one partition count, adding partitions moves a device only once.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use node_config::destinations::{Destination, DestinationTarget, SaslMechanism};
use rustls::ClientConfig;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::broker::{KafkaBrokerConnection, KafkaTopicMetadata, SaslError};
use super::{unavailable_error, SinkError};

/// Metadata is refreshed at this age.
const METADATA_AGE_MAX: Duration = Duration::from_secs(60);
/// Encoded size of a produce request. Azure Event Hubs closes the connection above 1,046,528 bytes.
const REQUEST_BYTES_MAX: usize = 1_000_000;
/// Repeated disconnects do not reduce requests below this size.
const REQUEST_BYTES_MIN: usize = 16 << 10;
/// How long a reduced size applies.
const REDUCED_FOR: Duration = Duration::from_secs(600);

pub struct KafkaCluster {
    destination: Arc<Destination>,
    tls: Option<Arc<ClientConfig>>,
    /// The metadata and the time of its last refresh. Locked during a refresh, so an older response never replaces a
    /// newer one.
    metadata: Mutex<Option<(Rc<KafkaTopicMetadata>, Instant)>>,
    is_stale: Cell<bool>,
    /// The mechanism that last succeeded.
    mechanism: Cell<Option<SaslMechanism>>,
    /// A lower limit for requests, and until when it applies.
    reduced: Cell<Option<(usize, Instant)>>,
}

impl KafkaCluster {
    pub fn new(destination: Arc<Destination>, tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            destination,
            tls,
            metadata: Mutex::new(None),
            is_stale: Cell::new(false),
            mechanism: Cell::new(None),
            reduced: Cell::new(None),
        }
    }

    pub fn topic_name(&self) -> &str {
        match &self.destination.target {
            DestinationTarget::Kafka { topic, .. } => topic,
            _ => "",
        }
    }

    /// # Errors
    /// No bootstrap broker returned metadata, and the cached metadata is missing or known to be stale.
    pub async fn topic(&self) -> Result<Rc<KafkaTopicMetadata>, SinkError> {
        let mut metadata = self.metadata.lock().await;
        let usable = metadata.clone().filter(|_| !self.is_stale.get());
        let topic = match usable {
            Some((topic, at)) if at.elapsed() < METADATA_AGE_MAX => return Ok(topic),
            // The partition leaders may be reachable while the bootstrap brokers are not.
            Some((topic, _)) => self.fetch_topic().await.unwrap_or(topic),
            None => self.fetch_topic().await?,
        };
        self.is_stale.set(false);
        *metadata = Some((topic.clone(), Instant::now()));
        Ok(topic)
    }

    /// Partition leaders may have changed.
    pub fn invalidate(&self) {
        self.is_stale.set(true);
    }

    pub fn request_bytes_max(&self) -> usize {
        let reduced = self.reduced.get().filter(|(_, until)| Instant::now() < *until);
        reduced.map_or(REQUEST_BYTES_MAX, |(bytes, _)| bytes)
    }

    /// The broker closed a new connection during a request of this size, which is how some report their limit.
    pub fn reduce_requests(&self, bytes: usize) {
        let halved = (bytes / 2).clamp(REQUEST_BYTES_MIN, self.request_bytes_max());
        self.reduced.set(Some((halved, Instant::now() + REDUCED_FOR)));
    }

    /// Connects and authenticates. Without a configured mechanism, tries those that the broker offers.
    ///
    /// # Errors
    /// Always [`SinkError::Unavailable`]: no record was sent.
    pub async fn connect(&self, host: &str, port: u16) -> Result<KafkaBrokerConnection, SinkError> {
        let open = || KafkaBrokerConnection::open((host, port), self.tls.as_ref());
        let (Some(user), Some(secret)) = (&self.destination.user, &self.destination.secret) else {
            return open().await;
        };
        let configured = self.destination.sasl_mechanism;
        let mut candidates = configured.map_or(SaslMechanism::ALL.to_vec(), |mechanism| vec![mechanism]);
        let supported: Vec<&str> = candidates.iter().map(|mechanism| mechanism.name()).collect();
        candidates.sort_by_key(|mechanism| Some(*mechanism) != self.mechanism.get());
        let (mut offered, mut denied) = (None::<Vec<String>>, None);
        for mechanism in candidates {
            let is_offered = |offered: &Vec<String>| offered.iter().any(|name| name == mechanism.name());
            if !offered.as_ref().is_none_or(is_offered) {
                continue;
            }
            // A broker closes the connection after a failed attempt.
            let mut connection = open().await?;
            match connection.authenticate(mechanism, user, &secret.0, &mut offered).await {
                Ok(()) => {
                    self.mechanism.set(Some(mechanism));
                    return Ok(connection);
                }
                Err(SaslError::Unsupported) => {}
                Err(SaslError::Denied(reason)) => denied = denied.or(Some(reason)),
                Err(SaslError::Failed(failure)) => return Err(failure.into_unavailable()),
            }
        }
        Err(unavailable_error(denied.unwrap_or_else(|| {
            let (offered, supported) = (offered.unwrap_or_default().join(", "), supported.join(", "));
            format!("the broker offers the SASL mechanisms [{offered}]; this destination uses {supported}")
        })))
    }

    async fn fetch_topic(&self) -> Result<Rc<KafkaTopicMetadata>, SinkError> {
        let DestinationTarget::Kafka { brokers, topic, .. } = &self.destination.target else {
            return Err(unavailable_error("the destination is not a Kafka cluster"));
        };
        let mut last = unavailable_error("the destination has no bootstrap broker");
        for broker in brokers {
            let fetched = async { self.connect(&broker.host(), broker.port()).await?.topic(topic).await };
            match fetched.await {
                Ok(topic) => return Ok(Rc::new(topic)),
                Err(failure) => last = failure.into_unavailable(),
            }
        }
        Err(last)
    }
}
