//! One connection to a broker of Kafka, and the few requests of a producer.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_base::destinations::SaslMechanism;
use node_kafka::wire::{Malformed, Reader, Writer};
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{timeout, Instant};

use super::dial::{dial, Stream};
use super::scram::{Hash, Scram};
use super::{away, Failure, ANSWER_DEADLINE};

/// Of an answer; one about a topic of thousands of partitions is the largest.
const ANSWER_BYTES_MAX: usize = 8 << 20;
const CLIENT: &str = "holdfast";

/// A request's key and version: the oldest that Kafka 4 answers, or older ones that it answers too.
type Api = (i16, i16);
const PRODUCE: Api = (0, 3);
const METADATA: Api = (3, 4);
const SASL_HANDSHAKE: Api = (17, 1);
const SASL_AUTHENTICATE: Api = (36, 0);

/// By which a cluster calls its brokers.
pub type Node = i32;
/// What became of a partition's batch.
pub type Code = i16;

pub struct Connection {
    stream: Stream,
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
    Failed(Failure),
}

impl From<Failure> for SaslError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Who leads the partitions of a topic.
pub struct Topic {
    pub brokers: BTreeMap<Node, (String, u16)>,
    /// By partition; at least one.
    pub leaders: Vec<Node>,
}

impl Connection {
    /// # Errors
    /// The broker is unreachable.
    pub async fn open((host, port): (&str, u16), tls: Option<&Arc<ClientConfig>>) -> Result<Self, Failure> {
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
        let answer = self.ask(SASL_HANDSHAKE, |out| out.text(mechanism.name())).await?;
        let (code, enabled) = read(&answer, |reader| Ok((reader.i16()?, reader.list(Reader::text)?)))?;
        *offered = Some(enabled);
        if code != 0 {
            return Err(SaslError::Unsupported);
        }
        let hash = match mechanism {
            SaslMechanism::Plain => {
                let message = [b"\0", user.as_bytes(), b"\0", password].concat();
                return self.sasl_step(user, &message).await.map(drop);
            }
            SaslMechanism::ScramSha256 => Hash::Sha256,
            SaslMechanism::ScramSha512 => Hash::Sha512,
        };
        let scram = Scram::new(hash, user).map_err(away)?;
        let challenge = self.sasl_step(user, scram.client_first().as_bytes()).await?;
        let (message, verifier) = scram.client_final(password, &challenge).map_err(away)?;
        let server_final = self.sasl_step(user, message.as_bytes()).await?;
        Ok(verifier.verify(&server_final).map_err(away)?)
    }

    /// Sends one SASL message and returns the broker's.
    async fn sasl_step(&mut self, user: &str, message: &[u8]) -> Result<Vec<u8>, SaslError> {
        let answer = self.ask(SASL_AUTHENTICATE, |out| out.bytes(message)).await?;
        let (code, reason, reply) = read(&answer, |reader| {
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
    pub async fn topic(&mut self, name: &str) -> Result<Topic, Failure> {
        let answer = self.ask(METADATA, |out| {
            out.list([name], Writer::text);
            // The cluster's own settings say whether it makes topics.
            out.flag(true);
        });
        let answer = answer.await?;
        let (brokers, (code, mut parts)) = read(&answer, |reader| {
            reader.i32()?;
            let broker = |reader: &mut Reader<'_>| {
                let (node, host, port) = (reader.i32()?, reader.text()?, reader.i32()?);
                reader.text_or_none()?;
                let port = u16::try_from(port).map_err(|_| Malformed("a port"))?;
                Ok((node, (host, port)))
            };
            let brokers = reader.list(broker)?;
            reader.text_or_none()?;
            reader.i32()?;
            let mut topics = reader.list(|reader| {
                let code = reader.i16()?;
                reader.text()?;
                reader.i8()?;
                let part = |reader: &mut Reader<'_>| {
                    let (_, partition, leader) = (reader.i16()?, reader.i32()?, reader.i32()?);
                    reader.list(Reader::i32)?;
                    reader.list(Reader::i32)?;
                    Ok((partition, leader))
                };
                Ok((code, reader.list(part)?))
            })?;
            Ok((brokers, topics.pop().ok_or(Malformed("a topic"))?))
        })?;
        judge(code)?;
        parts.sort_unstable();
        if parts.is_empty() {
            return Err(away("the topic has no partitions yet"));
        }
        Ok(Topic {
            brokers: brokers.into_iter().collect(),
            leaders: parts.into_iter().map(|(_, leader)| leader).collect(),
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
    ) -> Result<BTreeMap<usize, Code>, Failure> {
        let deadline = i32::try_from(ANSWER_DEADLINE.as_millis()).unwrap_or(i32::MAX);
        let answer = self.ask(PRODUCE, |out| {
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
        let answer = answer.await?;
        let topics = read(&answer, |reader| {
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

    async fn ask(&mut self, (key, version): Api, write: impl FnOnce(&mut Writer)) -> Result<Vec<u8>, Failure> {
        self.correlation = self.correlation.wrapping_add(1);
        self.used_at = Instant::now();
        let mut out = Writer::default();
        out.i16(key);
        out.i16(version);
        out.i32(self.correlation);
        out.text(CLIENT);
        write(&mut out);
        let request = out.take();
        let length = u32::try_from(request.len()).expect("batches are bounded");
        let asked = async {
            self.stream.write_all(&length.to_be_bytes()).await?;
            self.stream.write_all(&request).await?;
            self.stream.flush().await?;
            let length = self.stream.read_u32().await? as usize;
            if !(4..=ANSWER_BYTES_MAX).contains(&length) {
                return Err(std::io::Error::other("this is no broker of Kafka"));
            }
            let mut answer = vec![0; length];
            self.stream.read_exact(&mut answer).await?;
            Ok(answer)
        };
        let answer = timeout(ANSWER_DEADLINE * 2, asked).await;
        let answer = answer.map_err(|_| away("the broker does not answer in time"))?;
        let mut answer = answer.map_err(|error| Failure::Lost(format!("the broker has gone: {error}")))?;
        let rest = answer.split_off(4);
        match answer == self.correlation.to_be_bytes() {
            true => Ok(rest),
            false => Err(away("the broker answers another question")),
        }
    }
}

fn read<T>(answer: &[u8], read: impl FnOnce(&mut Reader<'_>) -> Result<T, Malformed>) -> Result<T, Failure> {
    read(&mut Reader::new(answer)).map_err(|_| away("the broker's answer cannot be read"))
}

/// # Errors
/// What the code means, and whether a record can be the cause.
pub fn judge(code: Code) -> Result<(), Failure> {
    let why = match code {
        0 => return Ok(()),
        2 => "the batch arrived damaged",
        3 => "there is no such topic, and the cluster makes none",
        5 | 6 => "the partition has no leader at the moment",
        7 => "the replicas did not answer in time",
        10 | 18 => return Err(Failure::Refused("it is larger than the topic allows".to_owned())),
        17 => "this is no name of a topic",
        19 | 20 => "the topic has too few replicas in sync",
        29 => "the user may not write to the topic",
        31 => "the user may not write to the cluster",
        32 | 87 => {
            return Err(Failure::Refused(format!(
                "the topic rejects the record with Kafka error {code}"
            )))
        }
        56 => "the broker's disk has failed",
        58 => "the broker does not let us in",
        _ => return Err(away(format!("the broker answers with Kafka's error {code}"))),
    };
    Err(away(why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_final_is_told_from_what_passes() {
        assert_eq!(judge(0), Ok(()));
        assert!(matches!(judge(10), Err(Failure::Refused(_))));
        assert!(matches!(judge(6), Err(Failure::Away(..))));
        assert_eq!(judge(99), Err(away("the broker answers with Kafka's error 99")));
    }
}
