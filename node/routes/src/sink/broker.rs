//! One connection to a Kafka broker, with the few requests that a producer needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_config::destinations::SaslMechanism;
use node_kafka::wire::{KafkaReader, KafkaWriter, MalformedKafkaRequest};
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{timeout, Instant};

use super::dial::{dial, BrokerStream};
use super::scram::{Scram, ScramHash};
use super::{unavailable_error, SinkError, RESPONSE_TIMEOUT};

/// Maximum response size. The largest is the metadata of a topic with thousands of partitions.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
const CLIENT: &str = "holdfast";

/// A request's API key and version. The versions are old ones that Kafka 4 still supports.
type ApiKeyVersion = (i16, i16);
const PRODUCE: ApiKeyVersion = (0, 3);
const METADATA: ApiKeyVersion = (3, 4);
const SASL_HANDSHAKE: ApiKeyVersion = (17, 1);
const SASL_AUTHENTICATE: ApiKeyVersion = (36, 0);

pub type KafkaBrokerId = i32;
/// The Kafka error code for a partition's batch.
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
    /// The broker rejected the credentials. The user may exist for another mechanism.
    Denied(String),
    Failed(SinkError),
}

impl From<SinkError> for SaslError {
    fn from(failure: SinkError) -> Self {
        Self::Failed(failure)
    }
}

/// The brokers and partition leaders of a topic.
pub struct KafkaTopicMetadata {
    pub brokers: BTreeMap<KafkaBrokerId, (String, u16)>,
    /// Indexed by partition; never empty.
    pub leaders: Vec<KafkaBrokerId>,
}

impl KafkaBrokerConnection {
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
                "authentication failed, the broker rejected user {user}: {}",
                reason.as_deref().unwrap_or("wrong password")
            ))),
        }
    }

    pub async fn topic(&mut self, name: &str) -> Result<KafkaTopicMetadata, SinkError> {
        let response = self.send_request(METADATA, |out| {
            out.list([name], KafkaWriter::text);
            // Allows automatic topic creation; the cluster's own settings decide.
            out.flag(true);
        });
        let response = response.await?;
        let (brokers, (code, mut partitions)) = read(&response, |reader| {
            reader.i32()?;
            let broker = |reader: &mut KafkaReader<'_>| {
                let (node, host, port) = (reader.i32()?, reader.text()?, reader.i32()?);
                reader.text_or_none()?;
                let port = u16::try_from(port).map_err(|_| MalformedKafkaRequest("port"))?;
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
            Ok((brokers, topics.pop().ok_or(MalformedKafkaRequest("topic"))?))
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

    /// Writes a batch to each partition and returns once all in-sync replicas have them.
    ///
    /// # Errors
    /// The connection failed, so the outcome is unknown.
    pub async fn produce(
        &mut self,
        topic: &str,
        batches: &[(usize, Vec<u8>)],
    ) -> Result<BTreeMap<usize, ProduceErrorCode>, SinkError> {
        let deadline = i32::try_from(RESPONSE_TIMEOUT.as_millis()).unwrap_or(i32::MAX);
        let response = self.send_request(PRODUCE, |out| {
            out.text_or_none(None);
            // acks=all.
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
        let length = u32::try_from(request.len()).expect("batch size is limited");
        let exchange = async {
            self.stream.write_all(&length.to_be_bytes()).await?;
            self.stream.write_all(&request).await?;
            self.stream.flush().await?;
            let length = self.stream.read_u32().await? as usize;
            if !(4..=RESPONSE_BYTES_MAX).contains(&length) {
                return Err(std::io::Error::other(
                    "invalid response length; the server is not a Kafka broker",
                ));
            }
            let mut response = vec![0; length];
            self.stream.read_exact(&mut response).await?;
            Ok(response)
        };
        let response = timeout(RESPONSE_TIMEOUT * 2, exchange).await;
        let response = response.map_err(|_| unavailable_error("timed out waiting for the broker"))?;
        let mut response =
            response.map_err(|error| SinkError::Ambiguous(format!("the connection to the broker failed: {error}")))?;
        let rest = response.split_off(4);
        if response == self.correlation.to_be_bytes() {
            Ok(rest)
        } else {
            Err(unavailable_error("the broker's response has the wrong correlation id"))
        }
    }
}

fn read<T>(
    response: &[u8],
    read: impl FnOnce(&mut KafkaReader<'_>) -> Result<T, MalformedKafkaRequest>,
) -> Result<T, SinkError> {
    read(&mut KafkaReader::new(response)).map_err(|_| unavailable_error("failed to decode the broker's response"))
}

/// # Errors
/// Describes the error code and classifies whether a record can be its cause.
pub fn check_error_code(code: ProduceErrorCode) -> Result<(), SinkError> {
    let reason = match code {
        0 => return Ok(()),
        2 => "the broker received a corrupt batch",
        3 => "the topic does not exist, and the cluster does not create topics automatically",
        5 | 6 => "the partition currently has no leader",
        7 => "timed out waiting for the topic's replicas",
        10 | 18 => {
            return Err(SinkError::Rejected(
                "the record is larger than the topic allows".to_owned(),
            ))
        }
        17 => "invalid topic name",
        19 | 20 => "the topic has too few in-sync replicas",
        29 => "the user may not write to the topic",
        31 => "the user may not write to the cluster",
        32 | 87 => {
            return Err(SinkError::Rejected(format!(
                "the topic rejects the record with Kafka error {code}"
            )))
        }
        56 => "the broker's disk has failed",
        58 => "SASL authentication failed",
        _ => return Err(unavailable_error(format!("the broker returned Kafka error {code}"))),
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
            Err(unavailable_error("the broker returned Kafka error 99"))
        );
    }
}
