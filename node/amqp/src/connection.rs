//! Socket handling for one AMQP connection: protocol headers, SASL, frame I/O and heartbeats.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::quota::SlotPool;
use futures::StreamExt as _;
use node_auth::consumer_auth::{ConsumerAuthenticator, ConsumerRejection, FeedPrincipal};
use node_backend::Backend;
use node_base::audit::AuditBuffer;
use node_base::client_address::ClientAddress;
use node_base::pipe::PipeAcceptor;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::{timeout, Instant};

use super::access::TokenGrant;
use super::client::{AmqpClient, FRAME_BYTES_MAX, IDLE_MS};
use super::device::mqtt::AmqpPeerInfo;
use super::device::DeviceBridgeEvent;
use super::rejections::login_failed;
use super::sasl::{self, SaslCredentials, SaslOutcome};
use super::wire::frame::{PLAIN, SASL};
use super::wire::performative::Error;
use super::wire::{AmqpFrame, AmqpFrameType, MalformedAmqp, HEADER};

/// Time allowed for the protocol handshake, and again for presenting a valid token.
const AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Limits on unsettled inbound bytes, beyond which reading pauses: per client, per unauthenticated client, and for all
/// clients together. A client with nothing buffered is always read.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
const UNAUTHENTICATED_BUFFERED_BYTES_MAX: usize = 64 << 10;
const TOTAL_BUFFERED_BYTES_MAX: usize = 128 << 20;
/// Timeout for writing to a client.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between token revalidations.
const REVALIDATE_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before responding to a wrong password.
const AUTH_FAILURE_DELAY: Duration = Duration::from_millis(500);

/// State shared by all AMQP connections of this node.
pub struct AmqpContext {
    pub backend: Arc<dyn Backend>,
    pub authenticator: Arc<ConsumerAuthenticator>,
    pub audit: Arc<AuditBuffer>,
    pub pipes: Arc<dyn PipeAcceptor>,
    /// Limits concurrent partition readers.
    pub readers: SlotPool,
    /// Limits application connections.
    pub connections: SlotPool,
    /// Inbound bytes buffered for all clients.
    pub buffered_bytes: Cell<usize>,
}

/// Why a connection was closed.
#[derive(Debug, thiserror::Error)]
pub enum AmqpConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Malformed(#[from] MalformedAmqp),
    /// With the bytes that the client sent instead.
    #[error("unsupported protocol header")]
    UnsupportedProtocol(Vec<u8>),
    #[error("timed out waiting for the client to send or read")]
    TimedOut(#[from] tokio::time::error::Elapsed),
}

/// Serves one client until it disconnects.
///
/// # Errors
/// The reason for closing the connection, for the log.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    shared: Rc<AmqpContext>,
    mut stream: S,
    peer_info: AmqpPeerInfo,
) -> Result<(), AmqpConnectionError> {
    let mut input = Vec::new();
    let auth = timeout(
        AUTH_TIMEOUT,
        handshake(&shared, &mut stream, &mut input, peer_info.peer),
    )
    .await??;
    let (device_events, from_devices) = mpsc::unbounded_channel();
    let mut client = AmqpClient::new(shared, peer_info, device_events);
    match auth {
        AmqpHandshake::Deferred => {}
        AmqpHandshake::Authenticated(auth) => client.grants.push(TokenGrant {
            principal: *auth,
            path: String::new(),
            expires: None,
        }),
        AmqpHandshake::Rejected => {
            client.record_auth_failure();
            return Ok(());
        }
        AmqpHandshake::Unavailable => return Ok(()),
    }
    let result = exchange(&mut client, stream, input, from_devices).await;
    client.release_partitions();
    result
}

async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
    client: &mut AmqpClient,
    mut stream: S,
    mut input: Vec<u8>,
    mut from_devices: mpsc::UnboundedReceiver<DeviceBridgeEvent>,
) -> Result<(), AmqpConnectionError> {
    let (mut last_read, mut last_write, mut revalidate_at) =
        (Instant::now(), Instant::now(), Instant::now() + REVALIDATE_INTERVAL);
    let auth_deadline = Instant::now() + AUTH_TIMEOUT;
    let mut buffer_share = InboundBufferShare::new(&client.shared);
    loop {
        while let Some(frame) = AmqpFrame::take(&mut input, FRAME_BYTES_MAX as usize)? {
            if let Err(error) = client.on_frame(&frame) {
                client.close(Error::new("amqp:decode-error", error.to_string()));
                let _ = timeout(WRITE_TIMEOUT, write(&mut stream, &mut client.output)).await;
                return Err(error.into());
            }
        }
        client.admit_tenants().await;
        client.pump();
        if !client.output.is_empty() {
            timeout(WRITE_TIMEOUT, write(&mut stream, &mut client.output)).await??;
            last_write = Instant::now();
        }
        if client.is_closing {
            stream.shutdown().await?;
            return Ok(());
        }
        let idle_timeout = Duration::from_millis(IDLE_MS.into()) * 2;
        // Sends heartbeats at half the client's idle timeout.
        let heartbeat_at = client
            .peer_idle_ms
            .map(|ms| last_write + Duration::from_millis(ms.into()) / 2);
        let next = [
            Some(last_read + idle_timeout),
            Some(revalidate_at),
            heartbeat_at,
            client.check_at(),
        ];
        let next = next.into_iter().flatten().min().unwrap_or(revalidate_at);
        input.reserve(16 << 10);
        let may_send = buffer_share.may_read(client.buffered_bytes(), client.is_authenticated());
        tokio::select! {
            read = stream.read_buf(&mut input), if may_send => {
                if read? == 0 {
                    return Ok(());
                }
                last_read = Instant::now();
            }
            Some(completion) = client.completions.next(), if !client.completions.is_empty() => client.on_completion(completion),
            Some(event) = from_devices.recv() => client.on_bridge_event(event),
            () = tokio::time::sleep_until(next) => {
                let now = Instant::now();
                if now >= last_read + idle_timeout {
                    client.close(Error::new("amqp:resource-limit-exceeded", "idle timeout expired"));
                } else if heartbeat_at.is_some_and(|at| at <= now) {
                    AmqpFrame::put(&mut client.output, AmqpFrameType::Amqp, 0, |_| ());
                }
                if revalidate_at <= now {
                    revalidate_at = now + REVALIDATE_INTERVAL;
                    client.revalidate_grants();
                    if now >= auth_deadline && !client.is_authenticated() {
                        client.close(Error::new("amqp:unauthorized-access", "timed out waiting for a valid token"));
                    }
                }
            }
        }
    }
}

/// One client's share of the node's buffered inbound bytes.
struct InboundBufferShare {
    shared: Rc<AmqpContext>,
    bytes: usize,
}

impl InboundBufferShare {
    fn new(shared: &Rc<AmqpContext>) -> Self {
        Self {
            shared: shared.clone(),
            bytes: 0,
        }
    }

    /// Updates the share and returns whether more may be read. A client with nothing buffered may always read.
    fn may_read(&mut self, bytes: usize, is_authenticated: bool) -> bool {
        let all = &self.shared.buffered_bytes;
        all.set(all.get() + bytes - self.bytes);
        self.bytes = bytes;
        let limit = if is_authenticated {
            BUFFERED_BYTES_MAX
        } else {
            UNAUTHENTICATED_BUFFERED_BYTES_MAX
        };
        bytes == 0 || (bytes < limit && all.get() < TOTAL_BUFFERED_BYTES_MAX)
    }
}

impl Drop for InboundBufferShare {
    fn drop(&mut self) {
        let all = &self.shared.buffered_bytes;
        all.set(all.get() - self.bytes);
    }
}

async fn write<S: AsyncWrite + Unpin>(stream: &mut S, output: &mut Vec<u8>) -> io::Result<()> {
    stream.write_all(output).await?;
    output.clear();
    output.shrink_to(FRAME_BYTES_MAX as usize);
    stream.flush().await
}

/// The result of the handshake that precedes the first AMQP frame.
enum AmqpHandshake {
    /// The client presents a token later, or has a certificate.
    Deferred,
    Authenticated(Box<FeedPrincipal>),
    Rejected,
    /// This node cannot check credentials at present.
    Unavailable,
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    shared: &AmqpContext,
    stream: &mut S,
    input: &mut Vec<u8>,
    peer: ClientAddress,
) -> Result<AmqpHandshake, AmqpConnectionError> {
    let mut auth = AmqpHandshake::Deferred;
    if header(stream, input).await? == SASL {
        auth = sasl_exchange(shared, stream, input, peer).await?;
        if matches!(auth, AmqpHandshake::Rejected | AmqpHandshake::Unavailable) {
            return Ok(auth);
        }
        if header(stream, input).await? != PLAIN {
            return Err(MalformedAmqp("a second SASL header").into());
        }
    }
    Ok(auth)
}

/// Exchanges protocol headers and returns the protocol ID that the client requested.
async fn header<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    input: &mut Vec<u8>,
) -> Result<u8, AmqpConnectionError> {
    read_at_least(stream, input, HEADER.len()).await?;
    let received: Vec<u8> = input.drain(..HEADER.len()).collect();
    let id = received[4];
    let mut reply = HEADER;
    reply[4] = id;
    let is_supported = received == reply && [PLAIN, SASL].contains(&id);
    if !is_supported {
        // As AMQP specifies, an unsupported header is answered with a supported one.
        reply[4] = SASL;
    }
    stream.write_all(&reply).await?;
    stream.flush().await?;
    if is_supported {
        Ok(id)
    } else {
        Err(AmqpConnectionError::UnsupportedProtocol(received))
    }
}

async fn read_at_least<S: AsyncRead + Unpin>(stream: &mut S, input: &mut Vec<u8>, bytes: usize) -> io::Result<()> {
    while input.len() < bytes {
        if stream.read_buf(input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

async fn sasl_exchange<S: AsyncRead + AsyncWrite + Unpin>(
    shared: &AmqpContext,
    stream: &mut S,
    input: &mut Vec<u8>,
    peer: ClientAddress,
) -> Result<AmqpHandshake, AmqpConnectionError> {
    let mut out = Vec::new();
    AmqpFrame::put(&mut out, AmqpFrameType::Sasl, 0, sasl::mechanisms);
    write(stream, &mut out).await?;
    let frame = loop {
        if let Some(frame) = AmqpFrame::take(input, FRAME_BYTES_MAX as usize)? {
            break frame;
        }
        let bytes = input.len() + 1;
        read_at_least(stream, input, bytes).await?;
    };
    let auth = match sasl::init(&frame.body)? {
        SaslCredentials::Deferred => AmqpHandshake::Deferred,
        SaslCredentials::Unknown => {
            login_failed(peer, false, "the SASL mechanism is not supported");
            AmqpHandshake::Rejected
        }
        SaslCredentials::Plain(plain, host) => match authenticate_plain(shared, &plain, host.as_deref()).await {
            Ok(auth) => AmqpHandshake::Authenticated(auth.into()),
            Err(rejection) => {
                login_failed(peer, rejection.is_retryable(), &rejection.to_string());
                if rejection == ConsumerRejection::Unavailable {
                    AmqpHandshake::Unavailable
                } else {
                    tokio::time::sleep(AUTH_FAILURE_DELAY).await;
                    AmqpHandshake::Rejected
                }
            }
        },
    };
    let outcome = match auth {
        AmqpHandshake::Deferred | AmqpHandshake::Authenticated(_) => SaslOutcome::Ok,
        AmqpHandshake::Rejected => SaslOutcome::AuthenticationFailed,
        AmqpHandshake::Unavailable => SaslOutcome::TransientError,
    };
    AmqpFrame::put(&mut out, AmqpFrameType::Sasl, 0, |out| sasl::outcome(out, outcome));
    write(stream, &mut out).await?;
    Ok(auth)
}

/// Authenticates with a cluster token, or with a shared access policy and its key.
async fn authenticate_plain(
    shared: &AmqpContext,
    plain: &[u8],
    host: Option<&str>,
) -> Result<FeedPrincipal, ConsumerRejection> {
    let mut parts = plain.splitn(3, |byte| *byte == 0).skip(1);
    let mut text = || parts.next().and_then(|part| std::str::from_utf8(part).ok());
    let (Some(user), Some(password)) = (text(), text()) else {
        let reason = "SASL PLAIN requires a user name and a password";
        return Err(ConsumerRejection::Denied(reason.to_owned()));
    };
    if shared.authenticator.is_token(password) {
        return shared
            .authenticator
            .authenticate(|authenticator| authenticator.sign_in(user, password))
            .await;
    }
    let host = host.unwrap_or_default();
    let string = format!("HostName={host};SharedAccessKeyName={user};SharedAccessKey={password}");
    shared
        .authenticator
        .authenticate(|authenticator| authenticator.sign_in("$ConnectionString", &string))
        .await
}
