//! A TCP proxy in front of a node's MQTT port that injects faults between clients and nodes.
//!
//! Discarded bytes cannot be recovered, so a connection that lost data is reset when the fault heals and never
//! continues with a gap in its stream. Each direction of a connection buffers up to 64 chunks of 16 KiB; when the
//! buffer is full, the proxy stops reading from the sender.

mod framing;
mod identity;
#[cfg(test)]
mod tests;
mod upstream;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use simulator::payloads::SeededRng;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, Notify};
use tokio::time::Instant;

use framing::PacketBoundaryTracker;
pub use identity::DeviceFilter;
use identity::{ClientIdentity, ConnectSniffer};
use upstream::ProxyUpstream;

const CHUNK_BYTES: usize = 16 * 1024;
const BUFFERED_CHUNKS_MAX: usize = 64;

/// A fault that the proxy applies to connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "toxic", rename_all = "snake_case")]
pub enum Toxic {
    Latency { ms: u64, jitter_ms: u64 },
    Loss { percent: u8, ms: u64 },
    Reset { percent: u8 },
    HalfOpen,
    BlackHole,
    Bandwidth { bytes_per_second: u64 },
    SlowReader { bytes_per_second: u64 },
    Corrupt { percent: u8 },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum StreamDirection {
    /// From the client to the node.
    Up,
    Down,
}

/// The proxy of one node: forwards connections from `listen` to `upstream`.
pub struct NodeProxy {
    pub listen: SocketAddr,
    upstream: ProxyUpstream,
    toxics: Mutex<BTreeMap<String, (ActiveToxic, Option<DeviceFilter>)>>,
    seed: AtomicU64,
}

/// A toxic and the number of times it was triggered.
#[derive(Clone)]
struct ActiveToxic {
    toxic: Toxic,
    hits: Arc<AtomicU64>,
}

/// All proxies of a fault agent. They stop when the agent exits.
pub struct Proxies {
    runtime: tokio::runtime::Runtime,
    by_node: Mutex<BTreeMap<u64, Arc<NodeProxy>>>,
}

impl Proxies {
    pub fn new() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        Ok(Self {
            runtime,
            by_node: Mutex::default(),
        })
    }

    /// Opens a proxy for a node on an ephemeral port. With `ca`, the proxy connects to the node over TLS.
    pub fn open(&self, node: u64, upstream: &str, ca: Option<&Path>) -> io::Result<SocketAddr> {
        let upstream = ProxyUpstream::new(upstream, ca)?;
        let listener = self.runtime.block_on(TcpListener::bind(("127.0.0.1", 0)))?;
        let proxy = Arc::new(NodeProxy {
            listen: listener.local_addr()?,
            upstream,
            toxics: Mutex::default(),
            seed: AtomicU64::new(node << 32),
        });
        let listen = proxy.listen;
        self.runtime.spawn(accept(listener, proxy.clone()));
        self.lock().insert(node, proxy);
        Ok(listen)
    }

    /// Sets a toxic for all devices, or for those that match `only`. Returns `false` if the node has no proxy.
    pub fn set(&self, node: u64, name: &str, toxic: Toxic, only: Option<DeviceFilter>) -> bool {
        let proxy = self.lock().get(&node).cloned();
        let active = ActiveToxic {
            toxic,
            hits: Arc::default(),
        };
        proxy.is_some_and(|proxy| {
            proxy.toxics().insert(name.to_owned(), (active, only));
            true
        })
    }

    pub fn clear(&self, name: &str) {
        for proxy in self.lock().values() {
            proxy.toxics().remove(name);
        }
    }

    /// How often the named toxic was triggered across all proxies; 0 once it is cleared.
    pub fn hits(&self, name: &str) -> u64 {
        let hits_on = |proxy: &Arc<NodeProxy>| {
            let toxics = proxy.toxics();
            toxics
                .get(name)
                .map_or(0, |(active, _)| active.hits.load(Ordering::Relaxed))
        };
        self.lock().values().map(hits_on).sum()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<u64, Arc<NodeProxy>>> {
        self.by_node.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl NodeProxy {
    fn toxics(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, (ActiveToxic, Option<DeviceFilter>)>> {
        self.toxics.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// The toxics that currently apply to a client. Only unfiltered toxics apply to a client that is not yet
    /// identified.
    fn toxics_for(&self, client: Option<&ClientIdentity>) -> Vec<ActiveToxic> {
        let toxics = self.toxics();
        let applies = |only: &Option<DeviceFilter>| match (only, client) {
            (None, _) => true,
            (Some(only), Some(client)) => only.matches(client),
            (Some(_), None) => false,
        };
        let active = toxics.values().filter(|(_, only)| applies(only));
        active.map(|(active, _)| active.clone()).collect()
    }
}

impl ActiveToxic {
    /// Counts a hit if `triggered` is true, and returns `triggered`.
    fn record_hit(&self, triggered: bool) -> bool {
        self.hits.fetch_add(u64::from(triggered), Ordering::Relaxed);
        triggered
    }

    fn delay_ms(&self, rng: &mut SeededRng) -> u64 {
        let ms = self.toxic.delay_ms(rng);
        self.record_hit(ms > 0);
        ms
    }

    fn rate(&self, direction: StreamDirection) -> Option<u64> {
        let rate = self.toxic.rate(direction);
        self.record_hit(rate.is_some());
        rate
    }
}

async fn accept(listener: TcpListener, proxy: Arc<NodeProxy>) {
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(connection(client, proxy.clone()))),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// State shared by both directions of a connection.
struct ProxiedConnection {
    proxy: Arc<NodeProxy>,
    /// Bytes were discarded, so the connection must be reset when the fault heals.
    has_gap: AtomicBool,
    cut: Notify,
    client: OnceLock<ClientIdentity>,
}

impl ProxiedConnection {
    fn toxics(&self) -> Vec<ActiveToxic> {
        self.proxy.toxics_for(self.client.get())
    }
}

async fn connection(mut client: TcpStream, proxy: Arc<NodeProxy>) {
    // Reset the client if the node is not listening, as would happen without the proxy.
    let Ok(mut server) = proxy.upstream.connect().await else {
        reset(&client);
        return;
    };
    let _ = client.set_nodelay(true);
    let shared = Arc::new(ProxiedConnection {
        proxy,
        has_gap: AtomicBool::new(false),
        cut: Notify::new(),
        client: OnceLock::new(),
    });
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = tokio::io::split(&mut server);
    let up = pump(StreamDirection::Up, from_client, to_server, shared.clone());
    let down = pump(StreamDirection::Down, from_server, to_client, shared.clone());
    let both = async { tokio::join!(up, down) };
    tokio::select! {
        biased;
        () = shared.cut.notified() => {}
        _ = both => return,
    }
    reset(&client);
    reset(upstream::socket(&server));
}

/// Makes the next close send RST instead of FIN.
fn reset(stream: &TcpStream) {
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

struct StreamChunk {
    due: Instant,
    bytes: Vec<u8>,
    /// Send only half of this chunk, then reset both ends.
    last: bool,
}

async fn pump(
    direction: StreamDirection,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    shared: Arc<ProxiedConnection>,
) {
    let (send, mut chunks) = mpsc::channel::<StreamChunk>(BUFFERED_CHUNKS_MAX);
    let reading = read(direction, &mut from, send, &shared);
    let writing = async {
        while let Some(chunk) = chunks.recv().await {
            tokio::time::sleep_until(chunk.due).await;
            let rate = shared.toxics().iter().filter_map(|active| active.rate(direction)).min();
            let part = if chunk.last {
                chunk.bytes.len() / 2
            } else {
                chunk.bytes.len()
            };
            if write(&mut to, &chunk.bytes[..part], rate).await.is_err() || chunk.last {
                shared.cut.notify_one();
                return;
            }
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(reading, writing);
}

async fn write(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8], rate: Option<u64>) -> io::Result<()> {
    let Some(rate) = rate else {
        to.write_all(bytes).await?;
        return to.flush().await;
    };
    // Write in 20 small steps per second, so that the rate is even.
    let step = usize::try_from(rate / 20).unwrap_or(1).max(1);
    for part in bytes.chunks(step) {
        to.write_all(part).await?;
        to.flush().await?;
        tokio::time::sleep(Duration::from_secs_f64(part.len() as f64 / rate as f64)).await;
    }
    Ok(())
}

async fn read(
    direction: StreamDirection,
    from: &mut (impl AsyncRead + Unpin),
    send: mpsc::Sender<StreamChunk>,
    shared: &ProxiedConnection,
) {
    let mut rng =
        SeededRng::new(shared.proxy.seed.fetch_add(2, Ordering::Relaxed) + (direction == StreamDirection::Up) as u64);
    let (mut framing, mut sniffer) = (PacketBoundaryTracker::default(), ConnectSniffer::default());
    let mut buffer = vec![0; CHUNK_BYTES];
    // Due times never decrease, so chunks stay in order regardless of their delays.
    let mut due = Instant::now();
    loop {
        let ready = tokio::time::timeout(Duration::from_millis(200), from.read(&mut buffer)).await;
        if let (StreamDirection::Up, Ok(Ok(length))) = (direction, &ready) {
            if let Some(identity) = sniffer.feed(&buffer[..*length]) {
                let _ = shared.client.set(identity);
            }
        }
        let toxics = shared.toxics();
        let discards = |active: &ActiveToxic| active.toxic.discards(direction);
        let is_discarded = toxics.iter().any(discards);
        let has_gap = shared.has_gap.load(Ordering::Relaxed);
        if has_gap && !is_discarded && !toxics.iter().any(|active| active.toxic.is_black_hole()) {
            shared.cut.notify_one();
            return;
        }
        let length = match ready {
            Err(_) => continue,
            Ok(Ok(0) | Err(_)) => return,
            Ok(Ok(length)) => length,
        };
        if is_discarded {
            shared.has_gap.store(true, Ordering::Relaxed);
            for active in &toxics {
                active.record_hit(discards(active));
            }
            continue;
        }
        let mut bytes = buffer[..length].to_vec();
        if direction == StreamDirection::Up {
            let percents = toxics.iter().filter_map(|active| active.toxic.corrupt_percent());
            let percent = percents.max().unwrap_or(0);
            let is_corrupted = framing.corrupt(&mut bytes, || rng.hit(f64::from(percent) / 100.0));
            for active in &toxics {
                active.record_hit(is_corrupted && active.toxic.corrupt_percent().is_some());
            }
        }
        let delay: u64 = toxics.iter().map(|active| active.delay_ms(&mut rng)).sum();
        due = due.max(Instant::now() + Duration::from_millis(delay));
        let last = toxics
            .iter()
            .any(|active| active.record_hit(active.toxic.resets(&mut rng)));
        if send.send(StreamChunk { due, bytes, last }).await.is_err() {
            return;
        }
    }
}

impl Toxic {
    fn delay_ms(self, rng: &mut SeededRng) -> u64 {
        match self {
            Self::Latency { ms, jitter_ms } => (ms + rng.below(2 * jitter_ms + 1)).saturating_sub(jitter_ms),
            Self::Loss { percent, ms } if rng.hit(f64::from(percent) / 100.0) => ms,
            _ => 0,
        }
    }

    fn resets(self, rng: &mut SeededRng) -> bool {
        matches!(self, Self::Reset { percent } if rng.hit(f64::from(percent) / 100.0))
    }

    fn corrupt_percent(self) -> Option<u8> {
        match self {
            Self::Corrupt { percent } => Some(percent),
            _ => None,
        }
    }

    fn is_black_hole(self) -> bool {
        matches!(self, Self::BlackHole | Self::HalfOpen)
    }

    fn discards(self, direction: StreamDirection) -> bool {
        self == Self::BlackHole || (self == Self::HalfOpen && direction == StreamDirection::Up)
    }

    fn rate(self, direction: StreamDirection) -> Option<u64> {
        match self {
            Self::Bandwidth { bytes_per_second } => Some(bytes_per_second),
            Self::SlowReader { bytes_per_second } if direction == StreamDirection::Down => Some(bytes_per_second),
            _ => None,
        }
    }
}
