//! Minimal Kafka consumer that reads and counts all telemetry with as little overhead as possible.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use chaos::harness::HarnessError;
use chaos::local_cluster::LocalCluster;
use simulator::clients::kafka::{wire, SimKafkaClient, SimKafkaSettings};
use simulator::clients::within;
use tokio::net::TcpStream;

const SETTINGS: SimKafkaSettings<'_> = SimKafkaSettings {
    client_id: "bench",
    response_timeout: Duration::from_secs(20),
    fetch_wait_ms: 200,
    partition_bytes: 1 << 20,
    is_tls: false,
    server_name: None,
};
/// Consumer lag below which the consumer counts as caught up.
const CAUGHT_UP_LAG: u64 = 5_000;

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
                simulator::run::api::runtime()?.block_on(read(at, &token, &partitions, start_at, &progress, number))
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

async fn read(
    at: SocketAddr,
    token: &str,
    partitions: &[i32],
    start_at: ConsumerStart,
    progress: &ConsumerProgress,
    number: usize,
) -> io::Result<()> {
    let lag = &progress.lag[number];
    if partitions.is_empty() {
        lag.store(0, Ordering::Relaxed);
        return Ok(());
    }
    let stream = within(SETTINGS.response_timeout, TcpStream::connect(at)).await?;
    stream.set_nodelay(true)?;
    let mut client = SimKafkaClient::authenticate(stream, SETTINGS, "bench", token).await?;
    let mut offsets = client.list_offsets(partitions, start_at as i64).await?;
    while !progress.is_stopped.load(Ordering::Relaxed) {
        let mut remaining = 0;
        for partition in client.fetch(&offsets).await? {
            if partition.error != 0 {
                let reason = format!("partition {}: error {}", partition.index, partition.error);
                return Err(io::Error::other(reason));
            }
            let offset = offsets.entry(partition.index).or_insert(partition.high_watermark);
            let (records, next) = wire::count_records(&partition.batches, *offset)?;
            *offset = next;
            progress.records.fetch_add(records, Ordering::Relaxed);
            remaining += u64::try_from(partition.high_watermark - next).unwrap_or(0);
        }
        lag.store(remaining, Ordering::Relaxed);
    }
    Ok(())
}
