//! The socket of one client: headers, the SASL layer, frames in and out, and heartbeats.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use cluster::quota::SlotPool;
use futures::StreamExt as _;
use node_base::audit::Desk;
use node_base::backend::Backend;
use node_base::pipe::Pipes;
use node_base::readers::{Door, Reader as Signed, Refused};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::{timeout, Instant};

use super::access::Grant;
use super::client::{Client, FRAME_BYTES_MAX, IDLE_MS};
use super::device::mqtt::Way;
use super::device::FromDevice;
use super::sasl::{self, Outcome, Said};
use super::wire::frame::{PLAIN, SASL};
use super::wire::performative::Error;
use super::wire::{Frame, Kind, Malformed, HEADER};

/// From the connection to its first frame, and to a token that is good.
const SIGN_IN: Duration = Duration::from_secs(30);
/// Bytes of messages that one client has sent and that are not answered, before more is read of it; of somebody
/// unknown; and of all clients, while one has anything.
const HELD_BYTES_MAX: usize = 4 << 20;
const STRANGERS_HELD_BYTES_MAX: usize = 64 << 10;
const ALL_HELD_BYTES_MAX: usize = 128 << 20;
/// For a client to take what is written.
const SLOW: Duration = Duration::from_secs(30);
/// How often it is looked whether tokens still count.
const LOOK: Duration = Duration::from_secs(2);
/// A wrong password is answered so late.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);

/// What all clients of this node share.
pub struct Shared {
    pub backend: Arc<dyn Backend>,
    pub door: Arc<Door>,
    pub desk: Arc<Desk>,
    pub pipes: Arc<dyn Pipes>,
    /// Partitions that are read at a time.
    pub readers: SlotPool,
    /// Connections of back ends.
    pub connections: SlotPool,
    /// Bytes that are kept of what clients have sent.
    pub held_bytes: Cell<usize>,
}

/// Why a connection ends.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    #[error(transparent)]
    Broken(#[from] io::Error),
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error("the client speaks another protocol")]
    Stranger,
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
    way: Way,
) -> Result<(), Ended> {
    let mut input = Vec::new();
    let signed = timeout(SIGN_IN, begin(&shared, &mut stream, &mut input)).await??;
    let (told, from_devices) = mpsc::unbounded_channel();
    let mut client = Client::new(shared, way, told);
    match signed {
        In::Later => {}
        In::As(signed) => client.grants.push(Grant {
            signed: *signed,
            path: String::new(),
            expires: None,
        }),
        In::Refused => {
            client.note_refusal();
            return Ok(());
        }
        In::Unavailable => return Ok(()),
    }
    let ended = exchange(&mut client, stream, input, from_devices).await;
    client.release_partitions();
    ended
}

async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
    client: &mut Client,
    mut stream: S,
    mut input: Vec<u8>,
    mut from_devices: mpsc::UnboundedReceiver<FromDevice>,
) -> Result<(), Ended> {
    let (mut heard, mut beat, mut look) = (Instant::now(), Instant::now(), Instant::now() + LOOK);
    let known_by = Instant::now() + SIGN_IN;
    let mut held = Held::of(&client.shared);
    loop {
        while let Some(frame) = Frame::take(&mut input, FRAME_BYTES_MAX as usize)? {
            if let Err(error) = client.received(&frame) {
                client.close(Error::new("amqp:decode-error", error.to_string()));
                let _ = timeout(SLOW, write(&mut stream, &mut client.output)).await;
                return Err(error.into());
            }
        }
        client.admit_tenants().await;
        client.pump();
        if !client.output.is_empty() {
            timeout(SLOW, write(&mut stream, &mut client.output)).await??;
            beat = Instant::now();
        }
        if client.is_over {
            stream.shutdown().await?;
            return Ok(());
        }
        let silence = Duration::from_millis(IDLE_MS.into()) * 2;
        // Twice as often as the client wants to hear of us.
        let beats = client.beat_ms.map(|ms| beat + Duration::from_millis(ms.into()) / 2);
        let next = [Some(heard + silence), Some(look), beats, client.look_at()];
        let next = next.into_iter().flatten().min().unwrap_or(look);
        input.reserve(16 << 10);
        let may_send = held.has_room(client.held_bytes(), client.is_known());
        tokio::select! {
            read = stream.read_buf(&mut input), if may_send => {
                if read? == 0 {
                    return Ok(());
                }
                heard = Instant::now();
            }
            Some(note) = client.notes.next(), if !client.notes.is_empty() => client.noted(note),
            Some(told) = from_devices.recv() => client.device_told(told),
            () = tokio::time::sleep_until(next) => {
                let now = Instant::now();
                if now >= heard + silence {
                    client.close(Error::new("amqp:resource-limit-exceeded", "nothing was heard for too long"));
                } else if beats.is_some_and(|at| at <= now) {
                    Frame::put(&mut client.output, Kind::Amqp, 0, |_| ());
                }
                if look <= now {
                    look = now + LOOK;
                    client.revalidate_grants();
                    if now >= known_by && !client.is_known() {
                        client.close(Error::new("amqp:unauthorized-access", "no valid token was shown in time"));
                    }
                }
            }
        }
    }
}

/// What one client has of the bytes that are kept of all.
struct Held {
    shared: Rc<Shared>,
    bytes: usize,
}

impl Held {
    fn of(shared: &Rc<Shared>) -> Self {
        Self {
            shared: shared.clone(),
            bytes: 0,
        }
    }

    /// Whether more may be read; whoever has nothing always gets on.
    fn has_room(&mut self, bytes: usize, is_known: bool) -> bool {
        let all = &self.shared.held_bytes;
        all.set(all.get() + bytes - self.bytes);
        self.bytes = bytes;
        let own = if is_known {
            HELD_BYTES_MAX
        } else {
            STRANGERS_HELD_BYTES_MAX
        };
        bytes == 0 || (bytes < own && all.get() < ALL_HELD_BYTES_MAX)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let all = &self.shared.held_bytes;
        all.set(all.get() - self.bytes);
    }
}

async fn write<S: AsyncWrite + Unpin>(stream: &mut S, output: &mut Vec<u8>) -> io::Result<()> {
    stream.write_all(output).await?;
    output.clear();
    output.shrink_to(FRAME_BYTES_MAX as usize);
    stream.flush().await
}

/// What is known of a client before its first frame.
enum In {
    /// It shows a token later, or has a certificate.
    Later,
    As(Box<Signed>),
    Refused,
    /// This node cannot check credentials at present.
    Unavailable,
}

async fn begin<S: AsyncRead + AsyncWrite + Unpin>(
    shared: &Shared,
    stream: &mut S,
    input: &mut Vec<u8>,
) -> Result<In, Ended> {
    let mut signed = In::Later;
    if header(stream, input).await? == SASL {
        signed = sign_in(shared, stream, input).await?;
        if matches!(signed, In::Refused | In::Unavailable) {
            return Ok(signed);
        }
        if header(stream, input).await? != PLAIN {
            return Err(Ended::Stranger);
        }
    }
    Ok(signed)
}

/// Reads a header and answers it; says which protocol it names.
async fn header<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, input: &mut Vec<u8>) -> Result<u8, Ended> {
    more(stream, input, HEADER.len()).await?;
    let told: Vec<u8> = input.drain(..HEADER.len()).collect();
    let id = told[4];
    let mut known = HEADER;
    known[4] = id;
    let is_known = told == known && [PLAIN, SASL].contains(&id);
    if !is_known {
        // As AMQP has it: whoever asks for something else is told what there is.
        known[4] = SASL;
    }
    stream.write_all(&known).await?;
    stream.flush().await?;
    match is_known {
        true => Ok(id),
        false => Err(Ended::Stranger),
    }
}

async fn more<S: AsyncRead + Unpin>(stream: &mut S, input: &mut Vec<u8>, bytes: usize) -> io::Result<()> {
    while input.len() < bytes {
        if stream.read_buf(input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(())
}

async fn sign_in<S: AsyncRead + AsyncWrite + Unpin>(
    shared: &Shared,
    stream: &mut S,
    input: &mut Vec<u8>,
) -> Result<In, Ended> {
    let mut out = Vec::new();
    Frame::put(&mut out, Kind::Sasl, 0, sasl::mechanisms);
    write(stream, &mut out).await?;
    let frame = loop {
        if let Some(frame) = Frame::take(input, FRAME_BYTES_MAX as usize)? {
            break frame;
        }
        let bytes = input.len() + 1;
        more(stream, input, bytes).await?;
    };
    let signed = match sasl::init(&frame.body)? {
        Said::Nothing => In::Later,
        Said::Unknown => In::Refused,
        Said::Plain(plain, host) => match by_password(shared, &plain, host.as_deref()).await {
            Some(Ok(signed)) => In::As(signed.into()),
            Some(Err(Refused::Unavailable)) => In::Unavailable,
            Some(Err(_)) | None => {
                tokio::time::sleep(REFUSAL_PAUSE).await;
                In::Refused
            }
        },
    };
    let outcome = match signed {
        In::Later | In::As(_) => Outcome::Ok,
        In::Refused => Outcome::AuthenticationFailed,
        In::Unavailable => Outcome::TransientError,
    };
    Frame::put(&mut out, Kind::Sasl, 0, |out| sasl::outcome(out, outcome));
    write(stream, &mut out).await?;
    Ok(signed)
}

/// With a token of the cluster, or with a shared access policy and its key. `None`: the message is malformed.
async fn by_password(shared: &Shared, plain: &[u8], host: Option<&str>) -> Option<Result<Signed, Refused>> {
    let mut parts = plain.splitn(3, |byte| *byte == 0).skip(1);
    let mut text = || parts.next().and_then(|part| std::str::from_utf8(part).ok());
    let (user, password) = (text()?, text()?);
    if shared.door.is_token(password) {
        return Some(shared.door.authenticate(|door| door.let_in(user, password)).await);
    }
    let host = host.unwrap_or_default();
    let string = format!("HostName={host};SharedAccessKeyName={user};SharedAccessKey={password}");
    Some(
        shared
            .door
            .authenticate(|door| door.let_in("$ConnectionString", &string))
            .await,
    )
}
