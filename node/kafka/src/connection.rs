//! One client: signs in, then asks one thing after the other, as Kafka's own brokers let it.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::By;
use actors::id::TenantId;
use cluster::audit::{Kind, CLUSTER};
use cluster::quota::{SlotPool, TenantSlot};
use node_base::access::operation::Operation;
use node_base::audit::{Desk, Told};
use node_base::backend::Backend;
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_base::readers::{ConnectionPermit, Door, Reader as Signed, Refused};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::brokers::Brokers;
use super::error::Code;
use super::groups::{self, Groups};
use super::server::KafkaConfig;
use super::wire::{Api, Header, Malformed, Reader, Writer, APIS, API_VERSIONS};
use super::{access, configs, fetch, offsets, produce, topics};

/// Of one request, once it is known who asks; before that, much less is read.
const REQUEST_BYTES_MAX: usize = 1 << 20;
const SIGN_IN_BYTES_MAX: usize = 16 << 10;
/// From the connection to a valid token.
const SIGN_IN: Duration = Duration::from_secs(30);
/// A wrong token is answered so late, and so often.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);
const REFUSALS_MAX: u32 = 3;
/// Clients that ask nothing for so long are let go, as Kafka does.
const IDLE: Duration = Duration::from_secs(10 * 60);
/// For a client to take an answer.
const SLOW: Duration = Duration::from_secs(30);
/// For a client to take the next [`CHUNK_BYTES`] of a response that holds one of the node's slots.
const STALL: Duration = Duration::from_secs(10);
const CHUNK_BYTES: usize = 64 << 10;
/// Between checks of an open connection's token and of the node's state.
const REVALIDATE: Duration = Duration::from_secs(1);
const MECHANISM: &str = "PLAIN";

/// What all clients of this node share.
pub struct Shared {
    pub config: KafkaConfig,
    pub backend: Arc<dyn Backend>,
    pub brokers: Brokers,
    pub groups: Groups,
    pub door: Arc<Door>,
    pub desk: Arc<Desk>,
    /// Large fetch responses that are being assembled or written.
    pub answers: SlotPool,
    /// Authenticated connections.
    pub connections: SlotPool,
}

impl Shared {
    pub fn told(&self, records: usize, bytes: usize) {
        metrics::counter!(names::KAFKA_RECORDS).increment(records as u64);
        metrics::counter!(names::KAFKA_BYTES).increment(bytes as u64);
    }

    fn note_refusal(&self, peer: SocketAddr) {
        let by = By {
            who: "nobody".to_owned(),
            from: peer.ip().to_canonical().to_string(),
            node: self.backend.node(),
            what: "KAFKA sign-in".to_owned(),
            ..By::default()
        };
        self.desk.note((CLUSTER, Kind::Refused), by, Told::default(), now());
    }
}

/// Somebody who has signed in.
pub struct Client {
    pub shared: Rc<Shared>,
    pub reader: Signed,
    pub tenant: TenantId,
    /// By which listener they came.
    pub listener: &'static str,
    pub peer: SocketAddr,
    /// As they call themselves.
    pub name: RefCell<String>,
    /// Room for records, until they are written.
    pub room: RefCell<Option<TenantSlot>>,
}

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    #[error(transparent)]
    Broken(#[from] io::Error),
    #[error("a request of {0} bytes")]
    TooLong(i32),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("{0}")]
    Refused(&'static str),
    #[error(transparent)]
    Access(#[from] Refused),
    #[error("{0}")]
    Unsupported(String),
    #[error("the client was silent, or did not read, for too long")]
    Silent(#[from] tokio::time::error::Elapsed),
}

/// Serves one client until it goes.
///
/// # Errors
/// Says why it ended, for the log.
pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    shared: Rc<Shared>,
    mut stream: S,
    (peer, listener): (SocketAddr, &'static str),
) -> Result<(), Ended> {
    let Some((signed, _permit)) = timeout(SIGN_IN, sign_in(&shared, &mut stream, peer)).await?? else {
        return Ok(());
    };
    let client = Client {
        tenant: signed.tenant,
        reader: signed,
        listener,
        peer,
        name: RefCell::default(),
        room: RefCell::default(),
        shared,
    };
    tokio::select! {
        ended = serve_requests(&client, &mut stream) => ended,
        refused = access_ended(&client) => Err(refused.into()),
    }
}

async fn serve_requests<S: AsyncRead + AsyncWrite + Unpin>(client: &Client, stream: &mut S) -> Result<(), Ended> {
    let door = &client.shared.door;
    while let Some(frame) = timeout(IDLE, read(stream, REQUEST_BYTES_MAX)).await?? {
        door.revalidate(&client.reader)?;
        let mut reader = Reader::new(&frame);
        let header = Header::read(&mut reader)?;
        client.name.borrow_mut().clone_from(&header.client);
        let response = answer(client, &header, &mut reader).await?;
        let slot = client.room.take();
        // A fetch may have waited for records since the last check.
        door.revalidate(&client.reader)?;
        if let Some(response) = response {
            let stall = if slot.is_some() { STALL } else { SLOW };
            timeout(SLOW, write(stream, header.correlation, response, stall)).await??;
        }
    }
    Ok(())
}

/// Returns when the connection has to close, even if it is idle. Clients then refresh their metadata at another node.
async fn access_ended(client: &Client) -> Refused {
    loop {
        cluster::grid::sleep(REVALIDATE).await;
        if let Err(refused) = client.shared.door.revalidate(&client.reader) {
            return refused;
        }
    }
}

/// The inner error is an authentication failure, which clients treat as fatal. The outer one closes the connection
/// without a response, after which they retry.
async fn authenticate(
    shared: &Shared,
    plain: &[u8],
    peer: SocketAddr,
) -> Result<Result<(Signed, ConnectionPermit), String>, Ended> {
    let signed = shared.door.authenticate(|door| door.let_in_plain(plain)).await;
    match signed.and_then(|signed| signed.authorize(Operation::ReadFeed).map(|()| signed)) {
        Ok(signed) => {
            let permit = shared.door.admit(signed.tenant, &shared.connections).await?;
            Ok(Ok((signed, permit)))
        }
        Err(Refused::Denied(reason)) => {
            shared.note_refusal(peer);
            tokio::time::sleep(REFUSAL_PAUSE).await;
            Ok(Err(reason))
        }
        Err(retryable) => Err(retryable.into()),
    }
}

/// `None`: the client hung up.
async fn sign_in<S: AsyncRead + AsyncWrite + Unpin>(
    shared: &Shared,
    stream: &mut S,
    peer: SocketAddr,
) -> Result<Option<(Signed, ConnectionPermit)>, Ended> {
    let (mut refusals, mut is_bare) = (0, false);
    while let Some(frame) = read(stream, SIGN_IN_BYTES_MAX).await? {
        // As early as possible: some clients report a disconnection during SASL as an authentication failure.
        if let Err(unavailable) = shared.door.check_available() {
            tokio::time::sleep(REFUSAL_PAUSE).await;
            return Err(unavailable.into());
        }
        if is_bare {
            // The oldest form: a token without a header, answered with nothing or the end.
            return match authenticate(shared, &frame, peer).await? {
                Ok(signed) => {
                    stream.write_all(&0i32.to_be_bytes()).await?;
                    Ok(Some(signed))
                }
                Err(reason) => Err(Refused::Denied(reason).into()),
            };
        }
        let mut reader = Reader::new(&frame);
        let header = Header::read(&mut reader)?;
        let mut out = Writer::default();
        let mut signed = None;
        match header.api {
            _ if header.key == API_VERSIONS => out = versions(&header),
            Some(Api::SaslHandshake) => {
                let is_known = reader.text()?.eq_ignore_ascii_case(MECHANISM);
                let code = if is_known {
                    Code::None
                } else {
                    Code::UnsupportedSaslMechanism
                };
                out.i16(code as i16);
                out.list([MECHANISM], Writer::text);
                is_bare = is_known && header.version == 0;
            }
            Some(Api::SaslAuthenticate) => match authenticate(shared, &reader.bytes()?, peer).await? {
                Ok(reader) => {
                    signed = Some(reader);
                    authenticated(&mut out, header.version, Code::None, None);
                }
                Err(reason) => {
                    refusals += 1;
                    authenticated(&mut out, header.version, Code::SaslAuthenticationFailed, Some(&reason));
                }
            },
            // Whoever forgot to sign in learns it from the first answer, in place of a connection that breaks off.
            Some(Api::Metadata) => out = topics::nothing_without_a_token(header.version, &mut reader)?,
            None => return Err(unsupported(&header)),
            _ => return Err(Ended::Refused("it asks before it signs in (SASL PLAIN)")),
        }
        write(stream, header.correlation, out, SLOW).await?;
        if signed.is_some() {
            return Ok(signed);
        }
        if refusals == REFUSALS_MAX {
            return Err(Ended::Refused("too many wrong tokens"));
        }
    }
    Ok(None)
}

fn versions(header: &Header) -> Writer {
    let code = if header.api.is_some() {
        Code::None
    } else {
        Code::UnsupportedVersion
    };
    topics::api_versions(header.version, code)
}

/// The client sees only a closed connection, so the log names the remedy.
fn unsupported(header: &Header) -> Ended {
    let Header {
        key, version, client, ..
    } = header;
    Ended::Unsupported(match APIS.iter().find(|(_, known, ..)| known == key) {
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

fn authenticated(out: &mut Writer, version: i16, code: Code, why: Option<&str>) {
    out.i16(code as i16);
    out.text_or_none(why);
    out.bytes(&[]);
    if version >= 1 {
        // It is looked at with each request: there is no need to sign in again.
        out.i64(0);
    }
}

/// `None`: the client wants none.
async fn answer(client: &Client, header: &Header, reader: &mut Reader<'_>) -> Result<Option<Writer>, Ended> {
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
    Ok(Some(match api {
        Api::ApiVersions => versions(header),
        Api::Metadata => topics::metadata(client, version, reader).await?,
        Api::DescribeConfigs => configs::describe(client.shared.config.retention, version, reader)?,
        Api::Fetch => fetch::fetch(client, version, reader).await?,
        Api::ListOffsets => offsets::list(client, version, reader).await?,
        Api::OffsetCommit => offsets::commit(client, version, reader).await?,
        Api::OffsetFetch => offsets::fetch(client, version, reader).await?,
        Api::FindCoordinator => groups::find(client, version, reader).await?,
        Api::JoinGroup => groups::join(client, version, reader).await?,
        Api::SyncGroup => groups::sync(client, version, reader).await?,
        Api::Heartbeat => groups::heartbeat(client, version, reader)?,
        Api::LeaveGroup => groups::leave(client, version, reader)?,
        Api::DescribeGroups => groups::describe(client, version, reader).await?,
        Api::ListGroups => groups::list(client, version).await,
        Api::DeleteGroups => groups::delete(client, version, reader).await?,
        Api::Produce => return Ok(produce::refuse(version, reader)?),
        Api::InitProducerId => produce::no_producer_id(),
        Api::SaslHandshake | Api::SaslAuthenticate => {
            let mut out = Writer::default();
            out.i16(Code::IllegalSaslState as i16);
            match api {
                Api::SaslHandshake => out.list([MECHANISM], Writer::text),
                _ => {
                    out.text_or_none(Some("the connection is signed in already"));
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

/// `None`: the client hung up between two requests.
async fn read<S: AsyncRead + Unpin>(stream: &mut S, bytes_max: usize) -> Result<Option<Vec<u8>>, Ended> {
    let mut length = [0; 4];
    match stream.read_exact(&mut length).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read?,
    };
    let told = i32::from_be_bytes(length);
    let length = usize::try_from(told).ok().filter(|length| *length <= bytes_max);
    let length = length.ok_or(Ended::TooLong(told))?;
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(Some(frame))
}

/// Fails when the client takes no chunk within `stall`.
async fn write<S: AsyncWrite + Unpin>(
    stream: &mut S,
    correlation: i32,
    answer: Writer,
    stall: Duration,
) -> Result<(), Ended> {
    let length = i32::try_from(answer.len() + 4).map_err(|_| Ended::Refused("an answer of gigabytes"))?;
    let head = [length.to_be_bytes(), correlation.to_be_bytes()].concat();
    stream.write_all(&head).await?;
    for chunk in answer.take().chunks(CHUNK_BYTES) {
        timeout(stall, stream.write_all(chunk)).await??;
    }
    stream.flush().await?;
    Ok(())
}
