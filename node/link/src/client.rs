//! Sends requests to other stamps over pooled connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cluster::config::ClusterSecret;
use cluster::services::stamps::{LinkCall, LinkTransport};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{SinkExt as _, StreamExt as _};
use rustls::pki_types::ServerName;
use rustls::ClientConfig;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::client::TlsStream;
use tokio_rustls::TlsConnector;
use tokio_util::codec::Framed;

use crate::frame::{FrameCodec, FRAME_BYTES_MAX};
use crate::tls::LinkKey;
use crate::tunnel::{self, Pump, CLOSED};

/// The HTTP server's send buffer limits one connection to about 256 KiB per round trip.
const BULK_CONNECTIONS_MAX: usize = 8;
const QUEUE_MAX: usize = 256;

/// How long an attempt to connect runs alone before the next URL is tried too.
const CONNECT_STAGGER: Duration = Duration::from_millis(700);
/// Short enough to renew a lease through another node.
const CONTROL_SILENCE_MAX: Duration = Duration::from_millis(3_000);
const BULK_SILENCE_MAX: Duration = Duration::from_secs(6);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

type Responder = oneshot::Sender<Result<Bytes, String>>;
/// This stamp's salt, the other stamp's key, and whether the connections are for bulk transfers.
type PoolKey = ([u8; 32], Vec<u8>, bool);

struct Connection {
    requests: mpsc::Sender<(Bytes, Responder)>,
    /// Each unanswered call holds a reference.
    load: Arc<()>,
}

struct Dialer {
    config: Arc<ClientConfig>,
    /// Only for proxies and their logs.
    query: String,
    silence_max: Duration,
}

#[derive(Default)]
struct Pools {
    connections: BTreeMap<PoolKey, Vec<Connection>>,
    /// Selects the URL that a new connection tries first.
    opened: usize,
}

#[derive(Clone)]
pub struct LinkClient {
    secret: ClusterSecret,
    runtime: Handle,
    pools: Arc<Mutex<Pools>>,
}

impl LinkClient {
    /// The connections run on `runtime`.
    pub fn new(secret: ClusterSecret, runtime: Handle) -> Self {
        Self {
            secret,
            runtime,
            pools: Arc::default(),
        }
    }

    async fn send(&self, call: &LinkCall) -> Result<Bytes, String> {
        let ((requests, _load), (responder, response)) = (self.connection(call), oneshot::channel());
        // If this fails, so does the response.
        let _ = requests.send((call.request.clone(), responder)).await;
        response.await.unwrap_or_else(|_| Err(CLOSED.to_owned()))
    }

    /// The least loaded connection, or a new one if all are busy.
    fn connection(&self, call: &LinkCall) -> (mpsc::Sender<(Bytes, Responder)>, Arc<()>) {
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let Pools { connections, opened } = &mut *pools;
        connections.retain(|_, pool| {
            pool.retain(|connection| !connection.requests.is_closed());
            !pool.is_empty()
        });
        let pool = connections
            .entry((call.salt, call.public_key.clone(), call.is_bulk))
            .or_default();
        let is_full = pool.len() >= if call.is_bulk { BULK_CONNECTIONS_MAX } else { 1 };
        let best = pool.iter().min_by_key(|connection| Arc::strong_count(&connection.load));
        if let Some(best) = best.filter(|best| is_full || Arc::strong_count(&best.load) == 1) {
            return (best.requests.clone(), best.load.clone());
        }
        let mut urls = call.urls.clone();
        urls.rotate_left(opened.checked_rem(call.urls.len()).unwrap_or(0));
        *opened = opened.wrapping_add(1);
        let config = LinkKey::derive(&self.secret, &call.salt).client_config(call.public_key.clone());
        let ((requests, queue), load) = (mpsc::channel(QUEUE_MAX), Arc::new(()));
        let dialer = Dialer {
            config,
            query: format!("from={}&bulk={}", call.caller, call.is_bulk),
            silence_max: if call.is_bulk {
                BULK_SILENCE_MAX
            } else {
                CONTROL_SILENCE_MAX
            },
        };
        self.runtime.spawn(run(urls, dialer, queue));
        pool.push(Connection {
            requests: requests.clone(),
            load: load.clone(),
        });
        (requests, load)
    }
}

impl LinkTransport for LinkClient {
    fn public_key(&self, salt: &[u8; 32]) -> Vec<u8> {
        LinkKey::derive(&self.secret, salt).public_key()
    }

    fn call(&self, call: LinkCall) -> BoxFuture<'static, Result<Bytes, String>> {
        let client = self.clone();
        Box::pin(async move {
            match client.send(&call).await {
                // The other node is stopping, or had only granted one request. All requests are safe to repeat.
                Err(reason) if reason == CLOSED => client.send(&call).await,
                response => response,
            }
        })
    }
}

/// Serves one connection. When it ends, its unanswered calls fail with the reason.
async fn run(urls: Vec<String>, dialer: Dialer, mut queue: mpsc::Receiver<(Bytes, Responder)>) {
    let pending = Mutex::new(BTreeMap::new());
    let reason = match connect_any(&urls, &dialer).await {
        Ok((stream, pump)) => tokio::select! {
            reason = exchange(stream, &mut queue, &pending) => reason,
            reason = pump => reason,
        },
        Err(reason) => reason,
    };
    queue.close();
    let queued = std::iter::from_fn(|| Some(queue.try_recv().ok()?.1));
    for responder in pending
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner)
        .into_values()
        .chain(queued)
    {
        let _ = responder.send(Err(reason.clone()));
    }
}

async fn exchange(
    stream: TlsStream<DuplexStream>,
    queue: &mut mpsc::Receiver<(Bytes, Responder)>,
    pending: &Mutex<BTreeMap<u32, Responder>>,
) -> String {
    let pending = || pending.lock().unwrap_or_else(PoisonError::into_inner);
    let (mut sink, mut frames) = Framed::new(
        stream,
        FrameCodec {
            bytes_max: FRAME_BYTES_MAX,
        },
    )
    .split();
    let send = async {
        let mut id = 0_u32;
        loop {
            let next = tokio::time::timeout(IDLE_TIMEOUT, queue.recv()).await;
            pending().retain(|_, responder| !responder.is_closed());
            match next {
                Ok(Some((_, responder))) if responder.is_closed() => {}
                Ok(Some((request, responder))) => {
                    id = id.wrapping_add(1);
                    pending().insert(id, responder);
                    if sink.send((id, request)).await.is_err() {
                        return;
                    }
                }
                Err(_) if !pending().is_empty() => {}
                _ => return,
            }
        }
    };
    let receive = async {
        while let Some(Ok((id, response))) = frames.next().await {
            if let Some(responder) = pending().remove(&id) {
                let _ = responder.send(Ok(response));
            }
        }
    };
    tokio::select! {
        () = send => {}
        () = receive => {}
    }
    CLOSED.to_owned()
}

async fn connect_any(urls: &[String], dialer: &Dialer) -> Result<(TlsStream<DuplexStream>, Pump), String> {
    let (mut remaining, mut attempts) = (urls.iter(), FuturesUnordered::new());
    let mut failures = BTreeMap::new();
    loop {
        attempts.extend(remaining.next().map(|url| async move {
            let connected = tokio::time::timeout(dialer.silence_max, connect(url, dialer)).await;
            (url, connected.unwrap_or_else(|_| Err("timed out".to_owned())))
        }));
        match tokio::time::timeout(CONNECT_STAGGER, attempts.next()).await {
            Ok(Some((_, Ok(connection)))) => return Ok(connection),
            Ok(Some((url, Err(reason)))) => drop(failures.insert(url, reason)),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    let others = if failures.len() > 1 {
        "; its other URLs failed too"
    } else {
        ""
    };
    Err(failures
        .pop_first()
        .map_or("it has announced no URL".to_owned(), |(url, reason)| {
            format!("{url}: {reason}{others}")
        }))
}

async fn connect(url: &str, dialer: &Dialer) -> Result<(TlsStream<DuplexStream>, Pump), String> {
    let (pipe, mut pump) = tunnel::open(url, &dialer.query, dialer.silence_max).await?;
    let name = ServerName::try_from("stamp").expect("a valid host name");
    let connected = tokio::select! {
        connected = TlsConnector::from(dialer.config.clone()).connect(name, pipe) => connected,
        reason = &mut pump => return Err(reason),
    };
    let stream = connected.map_err(|error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => {
            "it has another key; if it was rebuilt or its cluster secret has changed, link it again".to_owned()
        }
        _ => format!("the link's TLS handshake failed: {error}"),
    })?;
    Ok((stream, pump))
}
