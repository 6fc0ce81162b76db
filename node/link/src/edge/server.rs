//! The upstream side of the uplink. The HTTP server passes the bytes of each WebSocket.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::id::DeviceKey;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use node_edge::protocol::{EdgeError, REQUEST_BYTES_MAX};
use node_edge::EdgeHub;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch, OwnedSemaphorePermit, Semaphore};

use super::identity::key_hint;
use crate::server::handshake;
use crate::tls::LinkKey;
use crate::CHUNK_BYTES;

/// Connections whose client has not proved the key of an edge yet.
const UNAUTHENTICATED_MAX: usize = 128;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(15);
/// Per edge and node. A further connection closes the oldest, which is usually dead.
const CONNECTIONS_MAX: usize = 8;
/// Per connection.
const CONCURRENT_REQUESTS_MAX: usize = 4;

#[derive(Clone)]
pub struct UplinkServer {
    hub: Arc<EdgeHub>,
    runtime: Handle,
    unauthenticated: Arc<Semaphore>,
    /// Dropping a sender closes its connection.
    connections: Arc<Mutex<BTreeMap<DeviceKey, VecDeque<oneshot::Sender<()>>>>>,
    stopped: watch::Sender<bool>,
}

impl UplinkServer {
    /// The connections run on `runtime`.
    pub fn new(hub: Arc<EdgeHub>, runtime: Handle) -> Self {
        Self {
            hub,
            runtime,
            unauthenticated: Arc::new(Semaphore::new(UNAUTHENTICATED_MAX)),
            connections: Arc::default(),
            stopped: watch::Sender::new(false),
        }
    }

    /// Returns the stream to connect to a client that claims to be `edge`, or one of its `namesakes` in other
    /// tenants. `expected` is the upstream key that the client expects, which earlier versions do not send.
    pub async fn accept(
        &self,
        mut edge: DeviceKey,
        namesakes: Vec<DeviceKey>,
        expected: Option<&str>,
    ) -> Result<DuplexStream, EdgeError> {
        let permit = self
            .unauthenticated
            .clone()
            .try_acquire_owned()
            .ok()
            .filter(|_| !*self.stopped.borrow());
        let permit =
            permit.ok_or_else(|| EdgeError::Unavailable("this node accepts no edge connection now".to_owned()))?;
        for other in namesakes.into_iter().filter(|_| expected.is_some()) {
            let seed = self.hub.server_seed(&other).await;
            if seed.is_ok_and(|seed| Some(&*key_hint(&LinkKey::from_seed(&seed).public_key())) == expected) {
                edge = other;
                break;
            }
        }
        let key = LinkKey::from_seed(&self.hub.server_seed(&edge).await?);
        let ((outer, inner), server) = (tokio::io::duplex(4 * CHUNK_BYTES), self.clone());
        self.runtime.spawn(async move {
            let mut stopped = server.stopped.subscribe();
            tokio::select! {
                result = server.serve(&edge, (inner, key), permit) => tracing::debug!(%edge, ?result, "an edge connection has ended"),
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        });
        Ok(outer)
    }

    /// Closes all connections; the edges continue with other nodes.
    pub fn stop(&self) {
        self.stopped.send_replace(true);
    }

    async fn serve(
        &self,
        edge: &DeviceKey,
        (pipe, own_key): (DuplexStream, LinkKey),
        permit: OwnedSemaphorePermit,
    ) -> io::Result<()> {
        let admission = async {
            let (key, mut frames) = handshake(pipe, &own_key).await?;
            if !self.hub.knows_key(edge, &key).await {
                // One request, to enroll or to learn the reason.
                let (id, request) = frames.try_next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
                frames.send((id, self.hub.serve(edge, &key, &request).await)).await?;
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            io::Result::Ok((key, frames))
        };
        let (key, mut frames) = tokio::time::timeout(HANDSHAKE_TIMEOUT, admission).await??;
        drop(permit);
        frames.codec_mut().bytes_max = REQUEST_BYTES_MAX;
        let ((sink, requests), key) = (frames.split(), &key);
        // The error cancels a waiting poll, which marks the edge as disconnected at once.
        let requests = requests.chain(futures::stream::iter([Err(io::ErrorKind::UnexpectedEof.into())]));
        let responses =
            requests.map_ok(|(id, request)| async move { Ok((id, self.hub.serve(edge, key, &request).await)) });
        tokio::select! {
            result = responses.try_buffer_unordered(CONCURRENT_REQUESTS_MAX).forward(sink) => result,
            _ = self.register(edge) => Ok(()),
        }
    }

    /// Resolves when newer connections of the edge have displaced this one.
    fn register(&self, edge: &DeviceKey) -> oneshot::Receiver<()> {
        let mut all = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, open| {
            open.retain(|connection| !connection.is_closed());
            !open.is_empty()
        });
        let (open, (sender, displaced)) = (all.entry(edge.clone()).or_default(), oneshot::channel());
        open.push_front(sender);
        open.truncate(CONNECTIONS_MAX);
        displaced
    }
}
