//! Serves one Kafka client connection: SASL authentication, then one request at a time, as a Kafka broker does.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::TenantId;
use cluster::audit::{AuditRecordKind, CLUSTER};
use cluster::quota::{SlotPool, TenantSlot};
use node_auth::access::operation::Operation;
use node_auth::consumer_auth::{ConsumerAuthenticator, ConsumerConnectionPermit, ConsumerRejection, FeedPrincipal};
use node_backend::Backend;
use node_base::audit::{AuditBuffer, AuditDetails};
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_trace::rejections::{ClientRejection, RejectedOperation};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::brokers::BrokerDirectory;
use super::error::KafkaErrorCode;
use super::groups::{self, GroupCoordinator};
use super::server::KafkaConfig;
use super::wire::{KafkaApi, KafkaReader, KafkaRequestHeader, KafkaWriter, MalformedKafkaRequest, APIS, API_VERSIONS};
use super::{access, configs, fetch, offsets, produce, rejections, topics};

/// Maximum request size after authentication. The limit before it is much lower.
const REQUEST_BYTES_MAX: usize = 1 << 20;
const AUTH_REQUEST_BYTES_MAX: usize = 16 << 10;
/// Time allowed from connecting to successful authentication.
const AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before responding to a failed authentication. `AUTH_FAILURES_MAX` failures close the connection.
const AUTH_FAILURE_DELAY: Duration = Duration::from_millis(500);
const AUTH_FAILURES_MAX: u32 = 3;
/// Idle connections are closed after this time, as in Kafka.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Timeout for writing a response.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for writing each [`CHUNK_BYTES`] of a response that holds one of the node's slots.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const CHUNK_BYTES: usize = 64 << 10;
/// Interval between checks of an open connection's token and of the node's state.
const REVALIDATE_INTERVAL: Duration = Duration::from_secs(1);
const MECHANISM: &str = "PLAIN";

/// State shared by all Kafka connections of this node.
pub struct KafkaContext {
    pub config: KafkaConfig,
    pub backend: Arc<dyn Backend>,
    pub brokers: BrokerDirectory,
    pub groups: GroupCoordinator,
    pub authenticator: Arc<ConsumerAuthenticator>,
    pub audit: Arc<AuditBuffer>,
    /// Large fetch responses that are being assembled or written.
    pub fetch_slots: SlotPool,
    /// Authenticated connections.
    pub connections: SlotPool,
}

impl KafkaContext {
    pub fn record_fetch_metrics(&self, records: usize, bytes: usize) {
        metrics::counter!(names::KAFKA_RECORDS).increment(records as u64);
        metrics::counter!(names::KAFKA_BYTES).increment(bytes as u64);
    }

    fn audit_auth_failure(&self, peer: SocketAddr) {
        let by = AuditOrigin {
            who: "nobody".to_owned(),
            from: peer.ip().to_canonical().to_string(),
            node: self.backend.node(),
            what: "KAFKA sign-in".to_owned(),
            ..AuditOrigin::default()
        };
        self.audit
            .note((CLUSTER, AuditRecordKind::Refused), by, AuditDetails::default(), now());
    }
}

/// An authenticated client.
pub struct KafkaClient {
    pub shared: Rc<KafkaContext>,
    pub reader: FeedPrincipal,
    pub tenant: TenantId,
    /// The listener on which the client connected.
    pub listener: &'static str,
    pub peer: SocketAddr,
    /// The client ID from the request header.
    pub name: RefCell<String>,
    /// The slot of a large fetch response, held until the response is written.
    pub fetch_slot: RefCell<Option<TenantSlot>>,
}

/// Why a connection was closed.
#[derive(Debug, thiserror::Error)]
pub enum KafkaConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("invalid request size of {0} bytes")]
    TooLong(i32),
    #[error(transparent)]
    Malformed(#[from] MalformedKafkaRequest),
    #[error("{0}")]
    Refused(&'static str),
    #[error(transparent)]
    Access(#[from] ConsumerRejection),
    #[error("{0}")]
    Unsupported(String),
    #[error("timed out waiting for the client to send or read")]
    TimedOut(#[from] tokio::time::error::Elapsed),
}

/// Serves one client until it disconnects.
///
/// # Errors
/// The reason for closing the connection, for the log.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    shared: Rc<KafkaContext>,
    mut stream: S,
    (peer, listener): (SocketAddr, &'static str),
) -> Result<(), KafkaConnectionError> {
    let login = timeout(AUTH_TIMEOUT, sasl_exchange(&shared, &mut stream, peer)).await;
    let login = login.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let Some((principal, _permit)) = login.inspect_err(|error| rejections::login_failed(peer, error))? else {
        return Ok(());
    };
    let client = KafkaClient {
        tenant: principal.tenant,
        reader: principal,
        listener,
        peer,
        name: RefCell::default(),
        fetch_slot: RefCell::default(),
        shared,
    };
    if client.shared.authenticator.check_active(client.tenant).is_err() {
        return timeout(AUTH_TIMEOUT, redirect(&client, &mut stream)).await?;
    }
    let result = tokio::select! {
        result = serve_requests(&client, &mut stream) => result,
        refused = access_ended(&client) => Err(refused.into()),
    };
    result.inspect_err(|error| client.report_closed(error))
}

async fn serve_requests<S: AsyncRead + AsyncWrite + Unpin>(
    client: &KafkaClient,
    stream: &mut S,
) -> Result<(), KafkaConnectionError> {
    let authenticator = &client.shared.authenticator;
    while let Some(frame) = timeout(IDLE_TIMEOUT, read(stream, REQUEST_BYTES_MAX)).await?? {
        authenticator.revalidate(&client.reader)?;
        let mut reader = KafkaReader::new(&frame);
        let header = KafkaRequestHeader::read(&mut reader)?;
        client.name.borrow_mut().clone_from(&header.client);
        let response = handle_request(client, &header, &mut reader).await?;
        let slot = client.fetch_slot.take();
        // A fetch may have waited for records since the last check.
        authenticator.revalidate(&client.reader)?;
        if let Some(response) = response {
            let stall = if slot.is_some() { STALL_TIMEOUT } else { WRITE_TIMEOUT };
            timeout(WRITE_TIMEOUT, write(stream, header.correlation, response, stall)).await??;
        }
    }
    Ok(())
}

/// Serves a client on a standby until it has the active stamp's brokers. Many clients never return to their bootstrap
/// servers, but all ask for metadata after a connection has closed.
async fn redirect<S: AsyncRead + AsyncWrite + Unpin>(
    client: &KafkaClient,
    stream: &mut S,
) -> Result<(), KafkaConnectionError> {
    while let Some(frame) = read(stream, REQUEST_BYTES_MAX).await? {
        let mut reader = KafkaReader::new(&frame);
        let header = KafkaRequestHeader::read(&mut reader)?;
        let response = match header.api {
            _ if header.key == API_VERSIONS => Some(versions(&header)),
            Some(KafkaApi::Metadata) => match client.shared.backend.active_listeners(client.tenant).await {
                Some(active) => topics::redirect_metadata((active, client.listener), header.version, &mut reader)?,
                None => None,
            },
            _ => None,
        };
        let response = response.ok_or(ConsumerRejection::Unavailable)?;
        write(stream, header.correlation, response, WRITE_TIMEOUT).await?;
    }
    Ok(())
}

/// Returns when the connection has to close, even if it is idle. Clients then refresh their metadata at another node.
async fn access_ended(client: &KafkaClient) -> ConsumerRejection {
    loop {
        cluster::aligned_tick::sleep(REVALIDATE_INTERVAL).await;
        if let Err(refused) = client.shared.authenticator.revalidate(&client.reader) {
            return refused;
        }
    }
}

/// The inner error is an authentication failure, which clients treat as fatal. The outer one closes the connection
/// without a response, after which they retry.
async fn authenticate(
    shared: &KafkaContext,
    plain: &[u8],
    peer: SocketAddr,
) -> Result<Result<(FeedPrincipal, ConsumerConnectionPermit), String>, KafkaConnectionError> {
    let principal = shared
        .authenticator
        .authenticate_for_queries(|authenticator| authenticator.sign_in_plain(plain))
        .await;
    match principal.and_then(|principal| principal.authorize(Operation::ReadFeed).map(|()| principal)) {
        Ok(principal) => {
            let permit = shared
                .authenticator
                .admit(principal.tenant, &shared.connections)
                .await?;
            Ok(Ok((principal, permit)))
        }
        Err(ConsumerRejection::Denied(reason)) => {
            shared.audit_auth_failure(peer);
            rejections::before_login(peer, "", || {
                ConsumerRejection::Denied(reason.clone()).describe(RejectedOperation::Connection)
            });
            tokio::time::sleep(AUTH_FAILURE_DELAY).await;
            Ok(Err(reason))
        }
        Err(retryable) => Err(retryable.into()),
    }
}

/// Returns `None` if the client disconnected.
async fn sasl_exchange<S: AsyncRead + AsyncWrite + Unpin>(
    shared: &KafkaContext,
    stream: &mut S,
    peer: SocketAddr,
) -> Result<Option<(FeedPrincipal, ConsumerConnectionPermit)>, KafkaConnectionError> {
    let (mut failures, mut is_bare) = (0, false);
    while let Some(frame) = read(stream, AUTH_REQUEST_BYTES_MAX).await? {
        // As early as possible: some clients report a disconnection during SASL as an authentication failure.
        if let Err(unavailable) = shared.authenticator.check_available() {
            tokio::time::sleep(AUTH_FAILURE_DELAY).await;
            return Err(unavailable.into());
        }
        if is_bare {
            // SASL v0: the token has no request header. The response is empty on success; on failure the connection
            // closes.
            return match authenticate(shared, &frame, peer).await? {
                Ok(principal) => {
                    stream.write_all(&0i32.to_be_bytes()).await?;
                    Ok(Some(principal))
                }
                Err(reason) => Err(ConsumerRejection::Denied(reason).into()),
            };
        }
        let mut reader = KafkaReader::new(&frame);
        let header = KafkaRequestHeader::read(&mut reader)?;
        let mut out = KafkaWriter::default();
        let mut principal = None;
        let report_sasl = |detail: &str| {
            rejections::before_login(peer, &header.client, || {
                ClientRejection::connection("kafka_sasl").detail(detail)
            });
        };
        match header.api {
            _ if header.key == API_VERSIONS => out = versions(&header),
            Some(KafkaApi::SaslHandshake) => {
                let is_known = reader.text()?.eq_ignore_ascii_case(MECHANISM);
                let code = if is_known {
                    KafkaErrorCode::None
                } else {
                    report_sasl("it requested another mechanism");
                    KafkaErrorCode::UnsupportedSaslMechanism
                };
                out.i16(code as i16);
                out.list([MECHANISM], KafkaWriter::text);
                is_bare = is_known && header.version == 0;
            }
            Some(KafkaApi::SaslAuthenticate) => match authenticate(shared, &reader.bytes()?, peer).await? {
                Ok(reader) => {
                    principal = Some(reader);
                    write_auth_response(&mut out, header.version, KafkaErrorCode::None, None);
                }
                Err(reason) => {
                    failures += 1;
                    write_auth_response(
                        &mut out,
                        header.version,
                        KafkaErrorCode::SaslAuthenticationFailed,
                        Some(&reason),
                    );
                }
            },
            // An unauthenticated client gets an authorization error in its first response instead of a dropped
            // connection.
            Some(KafkaApi::Metadata) => {
                report_sasl("");
                out = topics::unauthenticated_metadata(header.version, &mut reader)?;
            }
            None => return Err(unsupported(&header)),
            _ => {
                report_sasl("");
                return Err(KafkaConnectionError::Refused(
                    "the client sent a request before authenticating (SASL PLAIN)",
                ));
            }
        }
        write(stream, header.correlation, out, WRITE_TIMEOUT).await?;
        if principal.is_some() {
            return Ok(principal);
        }
        if failures == AUTH_FAILURES_MAX {
            return Err(KafkaConnectionError::Refused("too many failed authentication attempts"));
        }
    }
    Ok(None)
}

fn versions(header: &KafkaRequestHeader) -> KafkaWriter {
    let code = if header.api.is_some() {
        KafkaErrorCode::None
    } else {
        KafkaErrorCode::UnsupportedVersion
    };
    topics::api_versions(header.version, code)
}

/// The client sees only a closed connection, so the log names the remedy.
fn unsupported(header: &KafkaRequestHeader) -> KafkaConnectionError {
    let KafkaRequestHeader {
        key, version, client, ..
    } = header;
    KafkaConnectionError::Unsupported(match APIS.iter().find(|(_, known, ..)| known == key) {
        Some((api, _, first, _)) if version < first => format!(
            "client {client:?} sent {api:?} v{version}, which is too old (v{first} is the oldest supported); configure \
             it for Kafka 2.1.0 or later, in Telegraf with kafka_version = \"2.1.0\""
        ),
        Some((api, _, _, last)) => format!(
            "client {client:?} sent {api:?} v{version}, which is too new (v{last} is the newest supported); let it \
             negotiate versions, or configure it for Kafka 2.1.0"
        ),
        None => format!("client {client:?} sent a request with the unsupported API key {key}"),
    })
}

fn write_auth_response(out: &mut KafkaWriter, version: i16, code: KafkaErrorCode, reason: Option<&str>) {
    out.i16(code as i16);
    out.text_or_none(reason);
    out.bytes(&[]);
    if version >= 1 {
        // Session lifetime 0: the token is checked on every request, so re-authentication is unnecessary.
        out.i64(0);
    }
}

/// Returns `None` if the client expects no response.
async fn handle_request(
    client: &KafkaClient,
    header: &KafkaRequestHeader,
    reader: &mut KafkaReader<'_>,
) -> Result<Option<KafkaWriter>, KafkaConnectionError> {
    let version = header.version;
    let Some(api) = header.api else {
        if header.key == API_VERSIONS {
            return Ok(Some(versions(header)));
        }
        return Err(unsupported(header));
    };
    if let Some(operation) = access::operation(api) {
        client.reader.authorize(operation)?;
    }
    if matches!(api, KafkaApi::Produce | KafkaApi::InitProducerId) {
        client.report_producer();
    }
    Ok(Some(match api {
        KafkaApi::ApiVersions => versions(header),
        KafkaApi::Metadata => topics::metadata(client, version, reader).await?,
        KafkaApi::DescribeConfigs => {
            configs::describe(client.shared.config.policy.retention().limits.feed, version, reader)?
        }
        KafkaApi::Fetch => fetch::fetch(client, version, reader).await?,
        KafkaApi::ListOffsets => offsets::list(client, version, reader).await?,
        KafkaApi::OffsetCommit => offsets::commit(client, version, reader).await?,
        KafkaApi::OffsetFetch => offsets::fetch(client, version, reader).await?,
        KafkaApi::FindCoordinator => groups::find(client, version, reader).await?,
        KafkaApi::JoinGroup => groups::join(client, version, reader).await?,
        KafkaApi::SyncGroup => groups::sync(client, version, reader).await?,
        KafkaApi::Heartbeat => groups::heartbeat(client, version, reader)?,
        KafkaApi::LeaveGroup => groups::leave(client, version, reader)?,
        KafkaApi::DescribeGroups => groups::describe(client, version, reader).await?,
        KafkaApi::ListGroups => groups::list(client, version).await,
        KafkaApi::DeleteGroups => groups::delete(client, version, reader).await?,
        KafkaApi::Produce => return Ok(produce::reject(version, reader)?),
        KafkaApi::InitProducerId => produce::reject_producer_id(),
        KafkaApi::SaslHandshake | KafkaApi::SaslAuthenticate => {
            let mut out = KafkaWriter::default();
            out.i16(KafkaErrorCode::IllegalSaslState as i16);
            match api {
                KafkaApi::SaslHandshake => out.list([MECHANISM], KafkaWriter::text),
                _ => {
                    out.text_or_none(Some("the connection is already authenticated"));
                    out.bytes(&[]);
                    if version >= 1 {
                        out.i64(0);
                    }
                }
            }
            out
        }
    }))
}

/// Returns `None` if the client disconnected between requests.
async fn read<S: AsyncRead + Unpin>(stream: &mut S, bytes_max: usize) -> Result<Option<Vec<u8>>, KafkaConnectionError> {
    let mut length = [0; 4];
    match stream.read_exact(&mut length).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    };
    let declared = i32::from_be_bytes(length);
    let length = usize::try_from(declared).ok().filter(|length| *length <= bytes_max);
    let length = length.ok_or(KafkaConnectionError::TooLong(declared))?;
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(Some(frame))
}

/// Fails if the client does not read a chunk within `stall`.
async fn write<S: AsyncWrite + Unpin>(
    stream: &mut S,
    correlation: i32,
    response: KafkaWriter,
    stall: Duration,
) -> Result<(), KafkaConnectionError> {
    let length =
        i32::try_from(response.len() + 4).map_err(|_| KafkaConnectionError::Refused("the response is too large"))?;
    let head = [length.to_be_bytes(), correlation.to_be_bytes()].concat();
    stream.write_all(&head).await?;
    for chunk in response.into_bytes().chunks(CHUNK_BYTES) {
        timeout(stall, stream.write_all(chunk)).await??;
    }
    stream.flush().await?;
    Ok(())
}
