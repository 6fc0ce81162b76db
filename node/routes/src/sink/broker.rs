//! One connection to a broker of Kafka, and the few requests of a producer.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_base::destinations::SaslMechanism;
use node_kafka::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest};
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{timeout, Instant};

use super::dial::{dial, BrokerStream};
use super::scram::{Scram, ScramHash};
use super::{unavailable_error, SinkError, RESPONSE_TIMEOUT};

/// Of an answer; one about a topic of thousands of partitions is the largest.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
const CLIENT: &str = "holdfast";

/// A request's key and version: the oldest that Kafka 4 answers, or older ones that it answers too.
type ApiKeyVersion = (i16, i16);
const PRODUCE: ApiKeyVersion = (0, 3);
const METADATA: ApiKeyVersion = (3, 4);
const SASL_HANDSHAKE: ApiKeyVersion = (17, 1);
const SASL_AUTHENTICATE: ApiKeyVersion = (36, 0);

/// By which a cluster calls its brokers.
pub type KafkaBrokerId = i32;
/// What became of a partition's batch.
pub type ProduceErrorCode = i16;

pub struct KafkaBrokerConnection {
    stream: BrokerStream,
    correlation: i32,
    /// When the last request was sent.
    pub used_at: Instant,
}

/// Why authentication with one mechanism failed.
pub enum SaslError {
    /// The broker does not offer the mechanism.
    Unsupported,
    /// The broker refused the credentials. The user may exist for another mechanism.
    Denied(String),
    Failed(SinkError),
}

impl From<SinkError> for SaslError {
    fn from(failure: SinkError) -> Self {
        Self::Failed(failure)
    }
}

/// Who leads the partitions of a topic.
pub struct KafkaTopicMetadata {
    pub brokers: BTreeMap<KafkaBrokerId, (String, u16)>,
    /// By partition; at least one.
    pub leaders: Vec<KafkaBrokerId>,
}

impl KafkaBrokerConnection {
    /// # Errors
    /// The broker is unreachable.
    pub async fn open((host, port): (&str, u16), tls: Option<&Arc<ClientConfig>>) -> Result<Self, SinkError> {
        Ok(Self {
            stream: dial(host, port, tls).await?,
            correlation: 0,
            used_at: Instant::now(),
        })
    }

    /// Sets `offered` to the mechanisms that the broker has enabled.
    ///
    /// # Errors
    /// The connection is unusable afterwards.
    pub async fn authenticate(
        &mut self,
        mechanism: SaslMechanism,
        user: &str,
        password: &[u8],
        offered: &mut Option<Vec<String>>,
    ) -> Result<(), SaslError> {
        let response = self
            .send_request(SASL_HANDSHAKE, |out| out.text(mechanism.name()))
            .await?;
        let (code, enabled) = read(&response, |reader| Ok((reader.i16()?, reader.list(KafkaReader::text)?)))?;
        *offered = Some(enabled);
        if code != 0 {
            return Err(SaslError::Unsupported);
        }
        let hash = match mechanism {
            SaslMechanism::Plain => {
                let message = [b"\0", user.as_bytes(), b"\0", password].concat();
                return self.sasl_step(user, &message).await.map(drop);
            }
            SaslMechanism::ScramSha256 => ScramHash::Sha256,
            SaslMechanism::ScramSha512 => ScramHash::Sha512,
        };
        let scram = Scram::new(hash, user).map_err(unavailable_error)?;
        let challenge = self.sasl_step(user, scram.client_first().as_bytes()).await?;
        let (message, verifier) = scram.client_final(password, &challenge).map_err(unavailable_error)?;
        let server_final = self.sasl_step(user, message.as_bytes()).await?;
        Ok(verifier.verify(&server_final).map_err(unavailable_error)?)
    }

    /// Sends one SASL message and returns the broker's.
    async fn sasl_step(&mut self, user: &str, message: &[u8]) -> Result<Vec<u8>, SaslError> {
        let response = self.send_request(SASL_AUTHENTICATE, |out| out.bytes(message)).await?;
        let (code, reason, reply) = read(&response, |reader| {
            let (code, reason) = (reader.i16()?, reader.text_or_none()?);
            Ok((code, reason, reader.bytes_or_none()?.unwrap_or_default().to_vec()))
        })?;
        match code {
            0 => Ok(reply),
            _ => Err(SaslError::Denied(format!(
                "authentication failed, the broker does not let {user} in: {}",
                reason.as_deref().unwrap_or("wrong password")
            ))),
        }
    }

    /// # Errors
    /// There is no such topic, or nobody leads it.
    pub async fn topic(&mut self, name: &str) -> Result<KafkaTopicMetadata, SinkError> {
        let response = self.send_request(METADATA, |out| {
            out.list([name], KafkaWriter::text);
            // The cluster's own settings say whether it makes topics.
            out.flag(true);
        });
        let response = response.await?;
        let (brokers, (code, mut partitions)) = read(&response, |reader| {
            reader.i32()?;
            let broker = |reader: &mut KafkaReader<'_>| {
                let (node, host, port) = (reader.i32()?, reader.text()?, reader.i32()?);
                reader.text_or_none()?;
                let port = u16::try_from(port).map_err(|_| MalformedKafkaRequest("a port"))?;
                Ok((node, (host, port)))
            };
            let brokers = reader.list(broker)?;
            reader.text_or_none()?;
            reader.i32()?;
            let mut topics = reader.list(|reader| {
                let code = reader.i16()?;
                reader.text()?;
                reader.i8()?;
                let part = |reader: &mut KafkaReader<'_>| {
                    let (_, partition, leader) = (reader.i16()?, reader.i32()?, reader.i32()?);
                    reader.list(KafkaReader::i32)?;
                    reader.list(KafkaReader::i32)?;
                    Ok((partition, leader))
                };
                Ok((code, reader.list(part)?))
            })?;
            Ok((brokers, topics.pop().ok_or(MalformedKafkaRequest("a topic"))?))
        })?;
        check_error_code(code)?;
        partitions.sort_unstable();
        if partitions.is_empty() {
            return Err(unavailable_error("the topic has no partitions yet"));
        }
        Ok(KafkaTopicMetadata {
            brokers: brokers.into_iter().collect(),
            leaders: partitions.into_iter().map(|(_, leader)| leader).collect(),
        })
    }

    /// Writes a batch to each partition. Returns once all replicas have them.
    ///
    /// # Errors
    /// The connection ended, and nobody knows.
    pub async fn produce(
        &mut self,
        topic: &str,
        batches: &[(usize, Vec<u8>)],
    ) -> Result<BTreeMap<usize, ProduceErrorCode>, SinkError> {
        let deadline = i32::try_from(RESPONSE_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        let response = self.send_request(PRODUCE, |out| {
            out.text_or_none(None);
            // All replicas that are in sync.
            out.i16(-1);
            out.i32(deadline);
            out.list([topic], |out, topic| {
                out.text(topic);
                out.list(batches, |out, (partition, batch)| {
                    out.i32(i32::try_from(*partition).unwrap_or(i32::MAX));
                    out.bytes(batch);
                });
            });
        });
        let response = response.await?;
        let topics = read(&response, |reader| {
            reader.list(|reader| {
                reader.text()?;
                reader.list(|reader| {
                    let (partition, code) = (reader.i32()?, reader.i16()?);
                    reader.i64()?;
                    reader.i64()?;
                    Ok((usize::try_from(partition).unwrap_or(usize::MAX), code))
                })
            })
        })?;
        Ok(topics.into_iter().flatten().collect())
    }

    async fn send_request(
        &mut self,
        (key, version): ApiKeyVersion,
        write: impl FnOnce(&mut KafkaWriter),
    ) -> Result<Vec<u8>, SinkError> {
        self.correlation = self.correlation.wrapping_add(1);
        self.used_at = Instant::now();
        let mut out = KafkaWriter::default();
        out.i16(key);
        out.i16(version);
        out.i32(self.correlation);
        out.text(CLIENT);
        write(&mut out);
        let request = out.into_bytes();
        let length = u32::try_from(request.len()).expect("batches are bounded");
        let exchange = async {
            self.stream.write_all(&length.to_be_bytes()).await?;
            self.stream.write_all(&request).await?;
            self.stream.flush().await?;
            let length = self.stream.read_u32().await? as usize;
            if !(4..=RESPONSE_BYTES_MAX).contains(&length) {
                return Err(std::io::Error::other("this is no broker of Kafka"));
            }
            let mut response = vec![0; length];
            self.stream.read_exact(&mut response).await?;
            Ok(response)
        };
        let response = timeout(RESPONSE_TIMEOUT * 2, exchange).await;
        let response = response.map_err(|_| unavailable_error("the broker does not answer in time"))?;
        let mut response = response.map_err(|error| SinkError::Ambiguous(format!("the broker has gone: {error}")))?;
        let rest = response.split_off(4);
        match response == self.correlation.to_be_bytes() {
            true => Ok(rest),
            false => Err(unavailable_error("the broker answers another question")),
        }
    }
}

fn read<T>(
    response: &[u8],
    read: impl FnOnce(&mut KafkaReader<'_>) -> Result<T, MalformedKafkaRequest>,
) -> Result<T, SinkError> {
    read(&mut KafkaReader::new(response)).map_err(|_| unavailable_error("the broker's answer cannot be read"))
}

/// # Errors
/// What the code means, and whether a record can be the cause.
pub fn check_error_code(code: ProduceErrorCode) -> Result<(), SinkError> {
    let reason = match code {
        0 => return Ok(()),
        2 => "the batch arrived damaged",
        3 => "there is no such topic, and the cluster makes none",
        5 | 6 => "the partition has no leader at the moment",
        7 => "the replicas did not answer in time",
        10 | 18 => return Err(SinkError::Rejected("it is larger than the topic allows".to_owned())),
        17 => "this is no name of a topic",
        19 | 20 => "the topic has too few replicas in sync",
        29 => "the user may not write to the topic",
        31 => "the user may not write to the cluster",
        32 | 87 => {
            return Err(SinkError::Rejected(format!(
                "the topic rejects the record with Kafka error {code}"
            )))
        }
        56 => "the broker's disk has failed",
        58 => "the broker does not let us in",
        _ => {
            return Err(unavailable_error(format!(
                "the broker answers with Kafka's error {code}"
            )))
        }
    };
    Err(unavailable_error(reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permanent_and_transient_errors_are_distinguished() {
        assert_eq!(check_error_code(0), Ok(()));
        assert!(matches!(check_error_code(10), Err(SinkError::Rejected(_))));
        assert!(matches!(check_error_code(6), Err(SinkError::Unavailable(..))));
        assert_eq!(
            check_error_code(99),
            Err(unavailable_error("the broker answers with Kafka's error 99"))
        );
    }
}
