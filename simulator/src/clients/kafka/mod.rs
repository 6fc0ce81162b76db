//! A connection to one Kafka broker, with the requests that a consumer of the telemetry feed needs.

pub mod wire;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::BufMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use self::wire::KafkaDecoder;
use super::within;

/// The special timestamps of ListOffsets.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;

const TOPIC: &str = "telemetry";
const FETCH_BYTES: i32 = 4 << 20;
const RESPONSE_BYTES_MAX: u32 = 80 << 20;

/// API keys with the versions that are used.
const FETCH: (i16, i16) = (1, 4);
const LIST_OFFSETS: (i16, i16) = (2, 1);
const METADATA: (i16, i16) = (3, 0);
const OFFSET_COMMIT: (i16, i16) = (8, 2);
const FIND_COORDINATOR: (i16, i16) = (10, 0);
const SASL_HANDSHAKE: (i16, i16) = (17, 1);
const SASL_AUTHENTICATE: (i16, i16) = (36, 0);

/// Offsets by partition.
pub type KafkaOffsets = BTreeMap<i32, i64>;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KafkaAddress {
    pub host: String,
    pub port: u16,
    /// The name that the certificate must match; `None` for plaintext.
    pub tls: Option<String>,
}

impl KafkaAddress {
    pub fn new(server_name: Option<&str>, host: &str, port: u16, is_tls: bool) -> Self {
        let host = host.trim_matches(['[', ']']).to_owned();
        Self {
            tls: is_tls.then(|| server_name.unwrap_or(&host).to_owned()),
            host,
            port,
        }
    }
}

pub struct FetchedPartition {
    pub index: i32,
    pub error: i16,
    pub high_watermark: i64,
    pub batches: Vec<u8>,
}

#[derive(Clone, Copy)]
pub struct SimKafkaSettings<'a> {
    pub client_id: &'a str,
    pub response_timeout: Duration,
    /// Maximum time that a fetch waits for new records.
    pub fetch_wait_ms: i32,
    /// Maximum size of one partition in a fetch.
    pub partition_bytes: i32,
    /// Whether the brokers that this one advertises use TLS.
    pub is_tls: bool,
    /// The name in their certificates, if it is not their host.
    pub server_name: Option<&'a str>,
}

/// An authenticated connection. It must be dropped after an error.
pub struct SimKafkaClient<'a, S> {
    settings: SimKafkaSettings<'a>,
    stream: S,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> SimKafkaClient<'a, S> {
    /// Fails with [`io::ErrorKind::PermissionDenied`] if the broker rejects the token.
    pub async fn authenticate(stream: S, settings: SimKafkaSettings<'a>, user: &str, token: &str) -> io::Result<Self> {
        let mut client = Self { settings, stream };
        let response = client.call(SASL_HANDSHAKE, |out| put_string(out, "PLAIN")).await?;
        KafkaDecoder(&response).success("SaslHandshake")?;
        let login = format!("\0{user}\0{token}");
        let request = |out: &mut Vec<u8>| {
            out.put_u32(login.len() as u32);
            out.put_slice(login.as_bytes());
        };
        let result = KafkaDecoder(&client.call(SASL_AUTHENTICATE, request).await?).success("authentication");
        result.map_err(|error| io::Error::new(io::ErrorKind::PermissionDenied, error))?;
        Ok(client)
    }

    /// Returns the leader of each partition. Fails if a partition has none.
    pub async fn leaders(&mut self) -> io::Result<BTreeMap<i32, KafkaAddress>> {
        let response = self.call(METADATA, put_topic).await?;
        let mut input = KafkaDecoder(&response);
        let brokers = BTreeMap::from_iter(input.list(|input| self.broker(input))?);
        let (_topics, (), _name) = (input.i32()?, input.success("Metadata")?, input.string()?);
        let leaders = input.list(|input| {
            let (_error, index, leader) = (input.i16()?, input.i32()?, input.i32()?);
            let (_replicas, _in_sync) = (input.list(KafkaDecoder::i32)?, input.list(KafkaDecoder::i32)?);
            let leader = brokers.get(&leader).cloned();
            Ok((
                index,
                leader.ok_or_else(|| io::Error::other(format!("partition {index} has no leader")))?,
            ))
        });
        leaders.map(BTreeMap::from_iter)
    }

    /// Returns the [`LATEST`] or [`EARLIEST`] offset of each partition.
    pub async fn list_offsets(&mut self, partitions: &[i32], time: i64) -> io::Result<KafkaOffsets> {
        let request = |out: &mut Vec<u8>| {
            out.put_i32(-1); // replica
            put_partitions(out, &partitions.iter().map(|index| (*index, time)).collect(), &[]);
        };
        let offsets = KafkaDecoder(&self.call(LIST_OFFSETS, request).await?).partitions(|input| {
            let (index, (), _time) = (input.i32()?, input.success("ListOffsets")?, input.i64()?);
            Ok((index, input.i64()?))
        });
        offsets.map(BTreeMap::from_iter)
    }

    pub async fn fetch(&mut self, offsets: &KafkaOffsets) -> io::Result<Vec<FetchedPartition>> {
        let settings = self.settings;
        let request = |out: &mut Vec<u8>| {
            out.put_i32(-1); // replica
            out.put_i32(settings.fetch_wait_ms);
            out.put_i32(1); // minimum bytes
            out.put_i32(FETCH_BYTES);
            out.put_u8(0); // isolation level
            put_partitions(out, offsets, &settings.partition_bytes.to_be_bytes());
        };
        let response = self.call(FETCH, request).await?;
        let mut input = KafkaDecoder(&response);
        let _throttle_ms = input.i32()?;
        input.partitions(|input| {
            let index = input.i32()?;
            let error = input.i16()?;
            let high_watermark = input.i64()?;
            let _last_stable = input.i64()?;
            let _aborted = input.list(|input| input.take(16))?;
            Ok(FetchedPartition {
                index,
                error,
                high_watermark,
                batches: input.bytes()?.to_vec(),
            })
        })
    }

    pub async fn coordinator(&mut self, group: &str) -> io::Result<KafkaAddress> {
        let response = self.call(FIND_COORDINATOR, |out| put_string(out, group)).await?;
        let mut input = KafkaDecoder(&response);
        input.success("FindCoordinator")?;
        Ok(self.broker(&mut input)?.1)
    }

    pub async fn commit(&mut self, group: &str, offsets: &KafkaOffsets) -> io::Result<()> {
        let request = |out: &mut Vec<u8>| {
            put_string(out, group);
            out.put_i32(-1); // generation
            put_string(out, ""); // member
            out.put_i64(-1); // retention
            put_partitions(out, offsets, &[0, 0]); // with empty metadata
        };
        let response = self.call(OFFSET_COMMIT, request).await?;
        let results =
            KafkaDecoder(&response).partitions(|input| input.i32().and_then(|_| input.success("OffsetCommit")));
        results.map(drop)
    }

    fn broker(&self, input: &mut KafkaDecoder<'_>) -> io::Result<(i32, KafkaAddress)> {
        let (id, host, port) = (input.i32()?, input.string()?, input.i32()?);
        let port = u16::try_from(port).map_err(io::Error::other)?;
        let address = KafkaAddress::new(self.settings.server_name, host, port, self.settings.is_tls);
        Ok((id, address))
    }

    /// Returns the response body. Only one request is in flight, so correlation IDs are not needed.
    async fn call(&mut self, (key, version): (i16, i16), body: impl FnOnce(&mut Vec<u8>)) -> io::Result<Vec<u8>> {
        let mut request = vec![0; 4];
        request.put_i16(key);
        request.put_i16(version);
        request.put_i32(0);
        put_string(&mut request, self.settings.client_id);
        body(&mut request);
        let length = request.len() as u32 - 4;
        request[..4].copy_from_slice(&length.to_be_bytes());
        within(self.settings.response_timeout, async {
            self.stream.write_all(&request).await?;
            self.stream.flush().await?;
            let length = (self.stream.read_u64().await? >> 32) as u32;
            if !(4..=RESPONSE_BYTES_MAX).contains(&length) {
                return Err(io::Error::other("the response is not in the Kafka protocol"));
            }
            let mut response = vec![0; length as usize - 4];
            self.stream.read_exact(&mut response).await?;
            Ok(response)
        })
        .await
    }
}

fn put_string(out: &mut Vec<u8>, text: &str) {
    out.put_u16(text.len() as u16);
    out.put_slice(text.as_bytes());
}

fn put_topic(out: &mut Vec<u8>) {
    out.put_i32(1);
    put_string(out, TOPIC);
}

/// Appends the topic and its partitions, each with its value and `suffix`.
fn put_partitions(out: &mut Vec<u8>, values: &KafkaOffsets, suffix: &[u8]) {
    put_topic(out);
    out.put_u32(values.len() as u32);
    for (index, value) in values {
        out.put_i32(*index);
        out.put_i64(*value);
        out.put_slice(suffix);
    }
}
