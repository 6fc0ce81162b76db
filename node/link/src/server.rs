//! Answers the connections of other stamps. The HTTP server passes the bytes of each WebSocket.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::config::ClusterSecret;
use futures::future::BoxFuture;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use node_regions::StampService;
use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio::sync::{watch, OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::codec::Framed;

use crate::frame::{FrameCodec, FRAME_BYTES_MAX};
use crate::tls::LinkKey;
use crate::CHUNK_BYTES;

/// Connections whose client has not proved the key of a linked stamp yet.
pub(crate) const UNLINKED_CONNECTIONS_MAX: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for a request to join.
const UNLINKED_REQUEST_BYTES_MAX: usize = 16 * 1024;
/// Per connection.
const CONCURRENT_REQUESTS_MAX: usize = 256;

/// What the server needs of a [`StampService`].
pub trait LinkEndpoint: Send + Sync + 'static {
    /// The salt of the stamp's key; `None` while this node cannot serve other stamps.
    fn salt(&self) -> Option<[u8; 32]>;

    fn is_linked(&self, public_key: &[u8]) -> bool;

    fn serve<'a>(&'a self, public_key: &'a [u8], request: &'a [u8]) -> BoxFuture<'a, Bytes>;
}

impl LinkEndpoint for StampService {
    fn salt(&self) -> Option<[u8; 32]> {
        StampService::salt(self).filter(|_| self.is_caught_up())
    }

    fn is_linked(&self, public_key: &[u8]) -> bool {
        StampService::is_linked(self, public_key)
    }

    fn serve<'a>(&'a self, public_key: &'a [u8], request: &'a [u8]) -> BoxFuture<'a, Bytes> {
        Box::pin(StampService::serve(self, public_key, request))
    }
}

#[derive(Clone)]
pub struct LinkServer {
    secret: ClusterSecret,
    endpoint: Arc<dyn LinkEndpoint>,
    runtime: Handle,
    unlinked: Arc<Semaphore>,
    stopped: watch::Sender<bool>,
}

impl LinkServer {
    /// The connections run on `runtime`.
    pub fn new(secret: ClusterSecret, endpoint: Arc<dyn LinkEndpoint>, runtime: Handle) -> Self {
        let unlinked = Arc::new(Semaphore::new(UNLINKED_CONNECTIONS_MAX));
        Self {
            secret,
            endpoint,
            runtime,
            unlinked,
            stopped: watch::Sender::new(false),
        }
    }

    /// Returns the stream to connect to the client, or `None` if this node accepts no link connection now.
    pub fn accept(&self) -> Option<DuplexStream> {
        let salt = self.endpoint.salt().filter(|_| !*self.stopped.borrow())?;
        let permit = self.unlinked.clone().try_acquire_owned().ok()?;
        let ((outer, inner), server) = (tokio::io::duplex(4 * CHUNK_BYTES), self.clone());
        self.runtime.spawn(async move {
            let mut stopped = server.stopped.subscribe();
            tokio::select! {
                Err(error) = server.serve(inner, salt, permit) => tracing::debug!(%error, "a link connection has ended"),
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
        });
        Some(outer)
    }

    /// Closes all connections; the other stamps continue with other nodes.
    pub fn stop(&self) {
        self.stopped.send_replace(true);
    }

    /// Always ends with the reason.
    async fn serve(
        &self,
        pipe: DuplexStream,
        salt: [u8; 32],
        permit: OwnedSemaphorePermit,
    ) -> io::Result<std::convert::Infallible> {
        let endpoint = &*self.endpoint;
        let admission = async {
            let (key, mut frames) = handshake(pipe, &LinkKey::derive(&self.secret, &salt)).await?;
            if !endpoint.is_linked(&key) {
                let (id, request) = frames.try_next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
                frames.send((id, endpoint.serve(&key, &request).await)).await?;
            }
            io::Result::Ok((key, frames))
        };
        let (key, mut frames) = tokio::time::timeout(HANDSHAKE_TIMEOUT, admission).await??;
        if !endpoint.is_linked(&key) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        drop(permit);
        frames.codec_mut().bytes_max = FRAME_BYTES_MAX;
        let ((sink, requests), key) = (frames.split(), &key);
        let responses = requests.map_ok(|(id, request)| async move {
            // Closing sends the client to another node.
            if endpoint.salt() != Some(salt) || !endpoint.is_linked(key) {
                return Err(io::Error::other("the node is not ready, or the stamp was unlinked"));
            }
            Ok((id, endpoint.serve(key, &request).await))
        });
        responses
            .try_buffer_unordered(CONCURRENT_REQUESTS_MAX)
            .forward(sink)
            .await?;
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Returns the key that the client has proved, and the frames, which are limited to a request to join or enroll.
pub(crate) async fn handshake(
    pipe: DuplexStream,
    own: &LinkKey,
) -> io::Result<(
    Vec<u8>,
    Framed<tokio_rustls::server::TlsStream<DuplexStream>, FrameCodec>,
)> {
    let stream = TlsAcceptor::from(own.server_config()).accept(pipe).await?;
    let key = stream.get_ref().1.peer_certificates().and_then(|keys| keys.first());
    let key = key.ok_or(io::ErrorKind::PermissionDenied)?.to_vec();
    let frames = Framed::new(
        stream,
        FrameCodec {
            bytes_max: UNLINKED_REQUEST_BYTES_MAX,
        },
    );
    Ok((key, frames))
}
