//! Minimal Kafka consumer that reads and counts all telemetry with as little overhead as possible.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::harness::HarnessError;
use crate::local_cluster::LocalCluster;

const TOPIC: &str = "telemetry";
/// Response timeout.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time that a fetch waits for new records.
const WAIT_MS: i32 = 200;
const FETCH_BYTES: i32 = 4 << 20;
const PARTITION_BYTES: i32 = 1 << 20;
/// Consumer lag below which the consumer counts as caught up.
const CAUGHT_UP_LAG: u64 = 5_000;
const SASL_HANDSHAKE: (i16, i16) = (17, 1);
const SASL_AUTHENTICATE: (i16, i16) = (36, 0);
const LIST_OFFSETS: (i16, i16) = (2, 1);
const FETCH: (i16, i16) = (1, 4);

/// Start offset, using Kafka's ListOffsets timestamp values.
#[derive(Clone, Copy)]
pub enum ConsumerStart {
    End = -1,
    Oldest = -2,
}

/// Consumes on one thread per node until it is stopped.
pub struct BenchConsumer {
    progress: Arc<ConsumerProgress>,
    threads: Vec<JoinHandle<io::Result<()>>>,
}

#[derive(Default)]
struct ConsumerProgress {
    is_stopped: AtomicBool,
    records: AtomicU64,
    /// Consumer lag of each thread, in records.
    lag: Vec<AtomicU64>,
}

impl BenchConsumer {
    /// Starts consuming.
    ///
    /// # Errors
    /// The shard leaders are unknown, or a node has no Kafka listener.
    pub fn start(cluster: &LocalCluster, start_at: ConsumerStart) -> Result<Self, HarnessError> {
        let leaders = cluster.leaders()?;
        let nodes = &cluster.file.nodes;
        let progress = Arc::new(ConsumerProgress {
            lag: nodes.iter().map(|_| AtomicU64::new(u64::MAX)).collect(),
            ..ConsumerProgress::default()
        });
        let mut threads = Vec::new();
        for (number, node) in nodes.iter().enumerate() {
            let at = node
                .kafka
                .ok_or_else(|| HarnessError::Failed("a node has no Kafka listener".into()))?;
            let led = (0..).zip(&leaders).filter(|(_, leader)| **leader == node.id);
            let partitions: Vec<i32> = led.map(|(partition, _)| partition).collect();
            let (progress, token) = (progress.clone(), cluster.file.token.clone());
            threads.push(std::thread::spawn(move || {
                read(at, &token, &partitions, start_at, (&progress, number))
            }));
        }
        Ok(Self { progress, threads })
    }

    pub fn records(&self) -> u64 {
        self.progress.records.load(Ordering::Relaxed)
    }

    /// Whether the consumer has nearly caught up.
    pub fn is_caught_up(&self) -> bool {
        self.progress
            .lag
            .iter()
            .all(|lag| lag.load(Ordering::Relaxed) < CAUGHT_UP_LAG)
    }

    /// Stops the threads.
    ///
    /// # Errors
    /// A thread failed to read.
    pub fn stop(self) -> Result<(), HarnessError> {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.threads {
            let read = thread
                .join()
                .unwrap_or_else(|_| Err(io::Error::other("the consumer thread panicked")));
            read.map_err(|error| HarnessError::new("a consumer", error))?;
        }
        Ok(())
    }
}

fn read(
    at: SocketAddr,
    token: &str,
    partitions: &[i32],
    start_at: ConsumerStart,
    (progress, number): (&ConsumerProgress, usize),
) -> io::Result<()> {
    let lag = &progress.lag[number];
    if partitions.is_empty() {
        lag.store(0, Ordering::Relaxed);
        return Ok(());
    }
    let mut client = BenchKafkaClient::connect(at)?;
    client.call(SASL_HANDSHAKE, |out| text(out, "PLAIN"))?;
    let mut response = client.call(SASL_AUTHENTICATE, |out| {
        bytes(out, format!("\0bench\0{token}").as_bytes())
    })?;
    if response.i16()? != 0 {
        return Err(io::Error::other("the token was rejected"));
    }
    let mut response = client.call(LIST_OFFSETS, |out| {
        i32(out, -1);
        put_topic(out, partitions, |out, partition| {
            i32(out, *partition);
            out.extend_from_slice(&(start_at as i64).to_be_bytes());
        });
    })?;
    let mut offsets = response.partitions(|response| {
        let (partition, _, _) = (response.i32()?, response.i16()?, response.i64()?);
        Ok((partition, response.i64()?))
    })?;
    while !progress.is_stopped.load(Ordering::Relaxed) {
        let mut response = client.call(FETCH, |out| {
            [-1, WAIT_MS, 1, FETCH_BYTES]
                .into_iter()
                .for_each(|number| i32(out, number));
            out.push(0);
            put_topic(out, &offsets, |out, (partition, next)| {
                i32(out, *partition);
                out.extend_from_slice(&next.to_be_bytes());
                i32(out, PARTITION_BYTES);
            });
        })?;
        response.i32()?;
        let mut remaining = 0;
        offsets = response.partitions(|response| {
            let (partition, error, end, _, _) = (
                response.i32()?,
                response.i16()?,
                response.i64()?,
                response.i64()?,
                response.i32()?,
            );
            if error != 0 {
                return Err(io::Error::other(format!("partition {partition}: error {error}")));
            }
            let (records, next) = count_records(response.bytes()?);
            progress.records.fetch_add(records, Ordering::Relaxed);
            let next = next.or(offsets
                .iter()
                .find(|(known, _)| *known == partition)
                .map(|(_, next)| *next));
            let next = next.unwrap_or(end);
            remaining += u64::try_from(end - next).unwrap_or(0);
            Ok((partition, next))
        })?;
        lag.store(remaining, Ordering::Relaxed);
    }
    Ok(())
}

/// Counts the records in `batches` and returns the next offset.
fn count_records(mut batches: &[u8]) -> (u64, Option<i64>) {
    let (mut records, mut next) = (0, None);
    let int = |batch: &[u8], at: usize| Some(i32::from_be_bytes(*batch.get(at..)?.first_chunk()?));
    while let Some(base) = batches.first_chunk() {
        let Some(((length, last), count)) = int(batches, 8).zip(int(batches, 23)).zip(int(batches, 57)) else {
            break;
        };
        records += u64::try_from(count).unwrap_or(0);
        next = Some(i64::from_be_bytes(*base) + i64::from(last) + 1);
        batches = batches
            .get(12 + usize::try_from(length).unwrap_or(0)..)
            .unwrap_or_default();
    }
    (records, next)
}

struct BenchKafkaClient(TcpStream);

impl BenchKafkaClient {
    fn connect(at: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&at, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self(stream))
    }

    fn call(&mut self, (key, version): (i16, i16), body: impl FnOnce(&mut Vec<u8>)) -> io::Result<KafkaResponseReader> {
        let mut request = vec![0; 4];
        request.extend_from_slice(&key.to_be_bytes());
        request.extend_from_slice(&version.to_be_bytes());
        i32(&mut request, 0);
        text(&mut request, "bench");
        body(&mut request);
        let length = (request.len() - 4) as i32;
        request[..4].copy_from_slice(&length.to_be_bytes());
        self.0.write_all(&request)?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let length = i32::from_be_bytes(length);
        let mut response = vec![0; usize::try_from(length).map_err(io::Error::other)?];
        self.0.read_exact(&mut response)?;
        // Skip the correlation id.
        Ok(KafkaResponseReader { bytes: response, at: 4 })
    }
}

struct KafkaResponseReader {
    bytes: Vec<u8>,
    at: usize,
}

impl KafkaResponseReader {
    fn take(&mut self, count: usize) -> io::Result<&[u8]> {
        let start_at = self.at;
        self.at += count;
        self.bytes
            .get(start_at..self.at)
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn i16(&mut self) -> io::Result<i16> {
        Ok(i16::from_be_bytes(self.take(2)?.try_into().map_err(io::Error::other)?))
    }

    fn i32(&mut self) -> io::Result<i32> {
        Ok(i32::from_be_bytes(self.take(4)?.try_into().map_err(io::Error::other)?))
    }

    fn i64(&mut self) -> io::Result<i64> {
        Ok(i64::from_be_bytes(self.take(8)?.try_into().map_err(io::Error::other)?))
    }

    fn bytes(&mut self) -> io::Result<&[u8]> {
        let length = usize::try_from(self.i32()?).unwrap_or(0);
        self.take(length)
    }

    /// Parses the partitions of the single requested topic.
    fn partitions<T>(&mut self, mut one: impl FnMut(&mut Self) -> io::Result<T>) -> io::Result<Vec<T>> {
        self.i32()?;
        let name = usize::try_from(self.i16()?).unwrap_or(0);
        self.take(name)?;
        (0..self.i32()?).map(|_| one(self)).collect()
    }
}

fn i32(out: &mut Vec<u8>, number: i32) {
    out.extend_from_slice(&number.to_be_bytes());
}

fn text(out: &mut Vec<u8>, text: &str) {
    out.extend_from_slice(&(text.len() as i16).to_be_bytes());
    out.extend_from_slice(text.as_bytes());
}

fn bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    i32(out, bytes.len() as i32);
    out.extend_from_slice(bytes);
}

/// Encodes one topic with these partitions.
fn put_topic<T>(out: &mut Vec<u8>, partitions: &[T], one: impl Fn(&mut Vec<u8>, &T)) {
    i32(out, 1);
    text(out, TOPIC);
    i32(out, partitions.len() as i32);
    partitions.iter().for_each(|partition| one(out, partition));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_counted_from_batch_headers() {
        let batch = |base: i64, last: i32, count: i32| {
            let mut batch = vec![0; 70];
            batch[..8].copy_from_slice(&base.to_be_bytes());
            batch[8..12].copy_from_slice(&58i32.to_be_bytes());
            batch[23..27].copy_from_slice(&last.to_be_bytes());
            batch[57..61].copy_from_slice(&count.to_be_bytes());
            batch
        };
        assert_eq!(count_records(&[batch(5, 2, 3), batch(9, 9, 4)].concat()), (7, Some(19)));
        assert_eq!(count_records(&[]), (0, None));
        assert_eq!(count_records(&batch(5, 2, 3)[..40]), (0, None));
    }
}
