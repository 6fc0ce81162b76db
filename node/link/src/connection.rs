//! One client connection: dials the first URL that answers, and matches responses to requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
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
use crate::tunnel::{self, Pump, TunnelError, TunnelOptions};

const QUEUE_MAX: usize = 256;
/// How long an attempt to connect runs alone before the next URL is tried too.
const CONNECT_STAGGER: Duration = Duration::from_millis(700);

type Responder = oneshot::Sender<Result<Bytes, TunnelError>>;

pub struct Dialer {
    pub config: Arc<ClientConfig>,
    /// The error if the server proves another key.
    pub wrong_key: &'static str,
    pub connect_timeout: Duration,
    /// The connection is closed when it has had no request for this long, and no call is unanswered.
    pub idle_timeout: Duration,
    pub tunnel: TunnelOptions,
}

/// The pool holds one clone, and each unanswered call another.
#[derive(Clone)]
pub struct Connection(mpsc::Sender<(Bytes, Responder)>, Arc<OnceLock<String>>);

impl Connection {
    /// `turn` selects the URL to try first.
    pub fn open((mut urls, turn): (Vec<String>, usize), dialer: Dialer, runtime: &Handle) -> Self {
        let (first, (requests, queue)) = (turn.checked_rem(urls.len()).unwrap_or(0), mpsc::channel(QUEUE_MAX));
        urls.rotate_left(first);
        let url = Arc::new(OnceLock::new());
        runtime.spawn(run(urls, dialer, queue, url.clone()));
        Self(requests, url)
    }

    /// The URL that has answered, while the connection is open.
    pub fn url(&self) -> Option<&String> {
        self.1.get().filter(|_| self.is_open())
    }

    /// `None` if all connections are busy and the pool has capacity for another.
    pub fn least_loaded(pool: &mut Vec<Self>, size_max: usize) -> Option<Self> {
        pool.retain(Self::is_open);
        let best = pool.iter().min_by_key(|connection| connection.0.strong_count());
        best.filter(|best| pool.len() >= size_max || best.0.strong_count() == 1)
            .cloned()
    }

    pub fn is_open(&self) -> bool {
        !self.0.is_closed()
    }

    pub async fn send(self, request: Bytes) -> Result<Bytes, TunnelError> {
        let (responder, response) = oneshot::channel();
        // If this fails, so does the response.
        let _ = self.0.send((request, responder)).await;
        response.await.unwrap_or(Err(TunnelError::Closed))
    }
}

/// Serves one connection. When it ends, its unanswered calls fail with the reason.
async fn run(
    urls: Vec<String>,
    dialer: Dialer,
    mut queue: mpsc::Receiver<(Bytes, Responder)>,
    url: Arc<OnceLock<String>>,
) {
    let pending = Mutex::new(BTreeMap::new());
    let reason = match connect_any(&urls, &dialer, &url).await {
        Ok((stream, pump)) => tokio::select! {
            reason = exchange(stream, &mut queue, &pending, dialer.idle_timeout) => reason,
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
    idle_timeout: Duration,
) -> TunnelError {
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
            let next = tokio::time::timeout(idle_timeout, queue.recv()).await;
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
    TunnelError::Closed
}

async fn connect_any(
    urls: &[String],
    dialer: &Dialer,
    connected_url: &OnceLock<String>,
) -> Result<(TlsStream<DuplexStream>, Pump), TunnelError> {
    let (mut remaining, mut attempts) = (urls.iter(), FuturesUnordered::new());
    let mut failures = BTreeMap::new();
    loop {
        attempts.extend(remaining.next().map(|url| async move {
            let connected = tokio::time::timeout(dialer.connect_timeout, connect(url, dialer)).await;
            (url, connected.unwrap_or_else(|_| Err("timed out".to_owned().into())))
        }));
        match tokio::time::timeout(CONNECT_STAGGER, attempts.next()).await {
            Ok(Some((url, Ok(connection)))) => {
                connected_url.get_or_init(|| url.clone());
                return Ok(connection);
            }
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
    // While one URL is unreachable, the cluster behind it may be the right one.
    let is_other = failures.values().all(|it| matches!(it, TunnelError::OtherCluster(_)));
    Err(match failures.pop_first() {
        Some((url, reason)) if is_other => TunnelError::OtherCluster(format!("{url}: {reason}{others}")),
        Some((url, reason)) => TunnelError::Failed(format!("{url}: {reason}{others}")),
        None => TunnelError::Failed("it has announced no URL".to_owned()),
    })
}

async fn connect(url: &str, dialer: &Dialer) -> Result<(TlsStream<DuplexStream>, Pump), TunnelError> {
    let (pipe, mut pump) = tunnel::open(url, &dialer.tunnel).await?;
    let name = ServerName::try_from("stamp").expect("a valid host name");
    let connected = tokio::select! {
        connected = TlsConnector::from(dialer.config.clone()).connect(name, pipe) => connected,
        reason = &mut pump => return Err(reason),
    };
    let stream = connected.map_err(|error| match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(_)) => TunnelError::OtherCluster(dialer.wrong_key.to_owned()),
        _ => TunnelError::Failed(format!("the link's TLS handshake failed: {error}")),
    })?;
    Ok((stream, pump))
}
