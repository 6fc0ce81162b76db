//! A connection to one Kafka broker, with the requests that a consumer of the telemetry feed needs.

pub mod wire;

use std::collections::BTreeMap;
use std::io;

use bytes::BufMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use self::wire::KafkaDecoder;
use crate::consumer::context::{with_timeout, ConsumerContext, ConsumerStream};

/// The special timestamps of ListOffsets.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;

const TOPIC: &str = "telemetry";
const FETCH_WAIT_MS: i32 = 500;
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
    pub fn new(context: &ConsumerContext, host: &str, port: u16, is_tls: bool) -> Self {
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = context
            .scenario()
            .target
            .tls
            .as_ref()
            .and_then(|tls| tls.server_name.clone());
        Self {
            tls: is_tls.then(|| name.unwrap_or(host.clone())),
            host,
            port,
        }
    }
}

pub struct FetchedPartition {
    pub index: i32,
    pub error: i16,
    pub batches: Vec<u8>,
}

/// An authenticated connection. It must be dropped after an error.
pub struct SimKafkaClient<'a> {
    context: &'a ConsumerContext,
    stream: Box<dyn ConsumerStream>,
    is_tls: bool,
}

impl<'a> SimKafkaClient<'a> {
    pub async fn connect(context: &'a ConsumerContext, address: &KafkaAddress) -> io::Result<Self> {
        let KafkaAddress { host, port, tls } = address;
        let stream = context.connect((host.as_str(), *port), tls.as_deref()).await;
        let stream =
            stream.map_err(|error| io::Error::other(format!("failed to connect to {host}:{port}: {error}")))?;
        let mut client = Self {
            context,
            stream,
            is_tls: tls.is_some(),
        };
        let response = client.call(SASL_HANDSHAKE, |out| put_string(out, "PLAIN")).await?;
        KafkaDecoder(&response).success("SaslHandshake")?;
        let (user, token) = context.login()?;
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
        let request = |out: &mut Vec<u8>| {
            out.put_i32(-1); // replica
            out.put_i32(FETCH_WAIT_MS);
            out.put_i32(1); // minimum bytes
            out.put_i32(FETCH_BYTES);
            out.put_u8(0); // isolation level
            put_partitions(out, offsets, &FETCH_BYTES.to_be_bytes());
        };
        let response = self.call(FETCH, request).await?;
        let mut input = KafkaDecoder(&response);
        let _throttle_ms = input.i32()?;
        input.partitions(|input| {
            let (index, error) = (input.i32()?, input.i16()?);
            let (_watermarks, _aborted) = (input.take(16)?, input.list(|input| input.take(16))?);
            Ok(FetchedPartition {
                index,
                error,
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
        Ok((id, KafkaAddress::new(self.context, host, port, self.is_tls)))
    }

    /// Returns the response body. Only one request is in flight, so correlation IDs are not needed.
    async fn call(&mut self, (key, version): (i16, i16), body: impl FnOnce(&mut Vec<u8>)) -> io::Result<Vec<u8>> {
        let mut request = vec![0; 4];
        request.put_i16(key);
        request.put_i16(version);
        request.put_i32(0);
        put_string(&mut request, "holdfast-sim");
        body(&mut request);
        let length = request.len() as u32 - 4;
        request[..4].copy_from_slice(&length.to_be_bytes());
        with_timeout(async {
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
