//! The MQTT of one device, as it goes through the pipe: signs in, publishes, subscribes, acknowledges.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use node_base::pipe::{Pipe, Pipes};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{self, Packet};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::{timeout, Instant};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::codec::{Decoder as _, Encoder as _};

/// Bytes in the pipe, each way.
const PIPE_BYTES: usize = 64 << 10;
/// Of packets that wait for the pipe; beyond, the device is asked for nothing more.
const WAITING_BYTES_MAX: usize = 256 << 10;
/// Messages that a device may have, and not have answered.
const MESSAGES_MAX: u16 = 32;
/// For the gateway's answer to a sign-in.
const SIGN_IN: Duration = Duration::from_secs(30);
/// How long the gateway keeps the session of a connection that broke off, or that signs in with a new token.
const EXPIRY_SECS: u32 = 60;
/// For what is on its way when a new token comes.
const SETTLING: Duration = Duration::from_secs(10);

/// The connection that a device came by, and where its MQTT goes.
#[derive(Clone)]
pub struct Way {
    pub pipes: Arc<dyn Pipes>,
    pub peer: SocketAddr,
    pub certificates: Vec<CertificateDer<'static>>,
    pub server_name: Option<String>,
    pub is_private: bool,
}

#[derive(Clone)]
pub struct Login {
    /// Of the hub, as the client knows it.
    pub host: String,
    pub device: String,
    /// A shared access signature; `None`: the certificate counts.
    pub password: Option<String>,
}

/// What the device wants. What has a token is answered under it.
#[derive(Debug)]
pub enum Ask {
    Publish {
        topic: String,
        body: Vec<u8>,
        token: u64,
    },
    Subscribe {
        filter: String,
        token: u64,
    },
    Unsubscribe {
        filter: String,
        token: u64,
    },
    /// Of a message that arrived.
    Acknowledge {
        packet: u16,
        accepted: bool,
    },
    /// The former token ends.
    Renew {
        password: String,
    },
}

#[derive(Debug)]
pub enum Told {
    /// It is signed in.
    Open,
    Done {
        token: u64,
        result: Result<(), String>,
    },
    /// `packet`: to be acknowledged; 0: not.
    Arrived {
        topic: String,
        body: Vec<u8>,
        packet: u16,
    },
    /// There will be nothing more, and why; with the gateway's reason code if it refused the sign-in.
    Gone(String, Option<v5::ConnectAckReason>),
}

/// Serves one device until either side has enough.
pub async fn run(way: Way, login: Login, asks: mpsc::UnboundedReceiver<Ask>, tell: impl Fn(Told)) {
    let mut device = Device {
        way,
        login,
        asks,
        tell,
        waiting: BTreeMap::new(),
        filters: BTreeSet::new(),
        arrived: BTreeSet::new(),
        last_id: 0,
        refusal: None,
    };
    let why = match device.serve().await {
        Ok(why) => why,
        Err(error) => error.to_string(),
    };
    (device.tell)(Told::Gone(why, device.refusal));
}

struct Device<T> {
    way: Way,
    login: Login,
    asks: mpsc::UnboundedReceiver<Ask>,
    tell: T,
    /// Sent, and not answered by the gateway.
    waiting: BTreeMap<u16, u64>,
    filters: BTreeSet<String>,
    /// Packets that the device has, and has not acknowledged.
    arrived: BTreeSet<u16>,
    last_id: u16,
    refusal: Option<v5::ConnectAckReason>,
}

enum Next {
    /// The client has gone.
    End,
    Renew(String),
}

impl<T: Fn(Told)> Device<T> {
    async fn serve(&mut self) -> io::Result<String> {
        let mut is_first = true;
        loop {
            let mut link = self.connect(is_first).await?;
            let ack = match timeout(SIGN_IN, link.signed_in()).await?? {
                Ok(ack) => ack,
                Err((reason, why)) => {
                    self.refusal = Some(reason);
                    return Ok(why);
                }
            };
            if is_first {
                (self.tell)(Told::Open);
            } else if !ack.session_present {
                self.arrived.clear();
                for filter in self.filters.clone() {
                    // Nobody waits for the answer again.
                    self.ask(&mut link, Ask::Subscribe { filter, token: 0 })?;
                }
            }
            is_first = false;
            let room = ack.receive_max;
            match self.exchange(&mut link, usize::from(room.get())).await? {
                Ok(Next::Renew(password)) => {
                    // The session goes on.
                    link.send(Packet::Disconnect(v5::Disconnect::default()))?;
                    link.flush().await?;
                    self.login.password = Some(password);
                }
                Ok(Next::End) => {
                    let goodbye = v5::Disconnect {
                        session_expiry_interval_secs: Some(0),
                        ..v5::Disconnect::default()
                    };
                    link.send(Packet::Disconnect(goodbye))?;
                    link.flush().await?;
                    return Ok("the client has gone".to_owned());
                }
                Err(why) => return Ok(why),
            }
        }
    }

    async fn connect(&self, is_first: bool) -> io::Result<Link> {
        let (own, theirs) = tokio::io::duplex(PIPE_BYTES);
        let Way {
            pipes,
            peer,
            certificates,
            server_name,
            is_private,
        } = self.way.clone();
        pipes.take(Pipe {
            stream: theirs,
            peer,
            certificates,
            server_name,
            is_private,
        });
        let (read, write) = tokio::io::split(own);
        let mut link = Link {
            read,
            write,
            codec: v5::Codec::default(),
            received: BytesMut::new(),
            waiting: BytesMut::new(),
        };
        let Login { host, device, password } = &self.login;
        let connect = v5::Connect {
            clean_start: is_first,
            session_expiry_interval_secs: EXPIRY_SECS,
            // The AMQP connection has heartbeats of its own.
            keep_alive: 0,
            receive_max: NonZeroU16::new(MESSAGES_MAX),
            client_id: device.as_str().into(),
            username: Some(format!("{host}/{device}/?api-version=2021-04-12&DeviceClientType=amqp").into()),
            password: password.clone().map(|password| password.into_bytes().into()),
            ..v5::Connect::default()
        };
        link.send(Packet::Connect(Box::new(connect)))?;
        link.flush().await?;
        Ok(link)
    }

    /// Passes on what comes from both sides; `Err`: the gateway ended it, and why.
    async fn exchange(&mut self, link: &mut Link, room: usize) -> io::Result<Result<Next, String>> {
        let mut renewal: Option<(String, Instant)> = None;
        loop {
            if let Some((password, _)) = renewal.take_if(|_| self.waiting.is_empty()) {
                return Ok(Ok(Next::Renew(password)));
            }
            let has_room = self.waiting.len() < room && link.waiting.len() < WAITING_BYTES_MAX;
            let may_ask = renewal.is_none() && has_room;
            let until = renewal.as_ref().map_or_else(Instant::now, |(_, until)| *until);
            let has_waiting = !link.waiting.is_empty();
            let Link {
                read,
                write,
                codec,
                received,
                waiting,
            } = link;
            tokio::select! {
                packet = next(read, codec, received) => match packet? {
                    Some(packet) => {
                        if let Some(why) = self.received(packet) {
                            return Ok(Err(why));
                        }
                    }
                    None => return Ok(Err("the gateway has closed the connection".to_owned())),
                },
                written = write.write_buf(waiting), if has_waiting => drop(written?),
                ask = self.asks.recv(), if may_ask => match ask {
                    None => return Ok(Ok(Next::End)),
                    Some(Ask::Renew { password }) => renewal = Some((password, Instant::now() + SETTLING)),
                    Some(ask) => self.ask(link, ask)?,
                },
                () = tokio::time::sleep_until(until), if renewal.is_some() => {
                    return Ok(Err("the gateway did not answer in time".to_owned()));
                }
            }
        }
    }

    fn wait(&mut self, token: u64) -> NonZeroU16 {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if let Some(id) = NonZeroU16::new(self.last_id).filter(|id| !self.waiting.contains_key(&id.get())) {
                self.waiting.insert(id.get(), token);
                return id;
            }
        }
    }

    fn ask(&mut self, link: &mut Link, ask: Ask) -> io::Result<()> {
        let packet = match ask {
            Ask::Publish { topic, body, token } => Packet::Publish(Box::new(Publish {
                dup: false,
                retain: false,
                qos: QoS::AtLeastOnce,
                topic: topic.into(),
                packet_id: Some(self.wait(token)),
                payload: body.into(),
                properties: Some(v5::PublishProperties::default()),
            })),
            Ask::Subscribe { filter, token } => {
                self.filters.insert(filter.clone());
                let options = v5::SubscriptionOptions {
                    qos: QoS::AtLeastOnce,
                    ..v5::SubscriptionOptions::default()
                };
                Packet::Subscribe(v5::Subscribe {
                    packet_id: self.wait(token),
                    id: None,
                    user_properties: Vec::new(),
                    topic_filters: vec![(filter.into(), options)],
                })
            }
            Ask::Unsubscribe { filter, token } => {
                self.filters.remove(&filter);
                Packet::Unsubscribe(v5::Unsubscribe {
                    packet_id: self.wait(token),
                    user_properties: Vec::new(),
                    topic_filters: vec![filter.into()],
                })
            }
            Ask::Acknowledge { packet, accepted } => {
                self.arrived.remove(&packet);
                let Some(packet_id) = NonZeroU16::new(packet) else {
                    return Ok(());
                };
                let reason_code = match accepted {
                    true => v5::PublishAckReason::Success,
                    false => v5::PublishAckReason::UnspecifiedError,
                };
                Packet::PublishAck(v5::PublishAck {
                    packet_id,
                    reason_code,
                    properties: Vec::new(),
                    reason_string: None,
                })
            }
            Ask::Renew { .. } => return Ok(()),
        };
        link.send(packet)
    }

    /// Says why the gateway ends it, if it does.
    fn received(&mut self, packet: Packet) -> Option<String> {
        let (id, result) = match packet {
            Packet::PublishAck(ack) => {
                let refused = |reason: v5::PublishAckReason| (u8::from(reason) >= 128).then(|| format!("{reason:?}"));
                let told = ack.reason_string.map(|text| text.to_string());
                let why = refused(ack.reason_code).map(|code| told.unwrap_or(code));
                (ack.packet_id, why.map_or(Ok(()), Err))
            }
            Packet::SubscribeAck(ack) => {
                let refused = ack.status.iter().find(|status| u8::from(**status) >= 128);
                (
                    ack.packet_id,
                    refused.map_or(Ok(()), |status| Err(format!("{status:?}"))),
                )
            }
            Packet::UnsubscribeAck(ack) => (ack.packet_id, Ok(())),
            Packet::Publish(publish) => {
                self.publish(*publish);
                return None;
            }
            Packet::Disconnect(goodbye) => {
                let code = format!("{:?}", goodbye.reason_code);
                return Some(goodbye.reason_string.map_or(code, |text| text.to_string()));
            }
            _ => return None,
        };
        if let Some(token) = self.waiting.remove(&id.get()) {
            (self.tell)(Told::Done { token, result });
        }
        None
    }

    fn publish(&mut self, publish: Publish) {
        let packet = publish.packet_id.map_or(0, NonZeroU16::get);
        // After a new sign-in it comes again, and the device has it.
        if packet != 0 && !self.arrived.insert(packet) && publish.dup {
            return;
        }
        (self.tell)(Told::Arrived {
            topic: publish.topic.to_string(),
            body: publish.payload.to_vec(),
            packet,
        });
    }
}

struct Link {
    read: ReadHalf<DuplexStream>,
    write: WriteHalf<DuplexStream>,
    codec: v5::Codec,
    received: BytesMut,
    /// To be written.
    waiting: BytesMut,
}

impl Link {
    fn send(&mut self, packet: Packet) -> io::Result<()> {
        let encoded = self.codec.encode(packet, &mut self.waiting);
        encoded.map_err(|error| io::Error::other(format!("{error:?}")))
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.write.write_all_buf(&mut self.waiting).await
    }

    /// `Err`: nobody is let in, and why.
    async fn signed_in(&mut self) -> io::Result<Result<v5::ConnectAck, (v5::ConnectAckReason, String)>> {
        match next(&mut self.read, &mut self.codec, &mut self.received).await? {
            Some(Packet::ConnectAck(ack)) if ack.reason_code == v5::ConnectAckReason::Success => Ok(Ok(*ack)),
            Some(Packet::ConnectAck(ack)) => {
                let code = format!("{:?}", ack.reason_code);
                Ok(Err((
                    ack.reason_code,
                    ack.reason_string.map_or(code, |text| text.to_string()),
                )))
            }
            _ => Ok(Err((
                v5::ConnectAckReason::QuotaExceeded,
                "the gateway takes no more devices".to_owned(),
            ))),
        }
    }
}

/// `None`: the gateway has closed. May be broken off at any time.
async fn next(
    read: &mut ReadHalf<DuplexStream>,
    codec: &mut v5::Codec,
    received: &mut BytesMut,
) -> io::Result<Option<Packet>> {
    loop {
        let decoded = codec.decode(received);
        if let Some((packet, _)) = decoded.map_err(|error| io::Error::other(format!("{error:?}")))? {
            return Ok(Some(packet));
        }
        if read.read_buf(received).await? == 0 {
            return Ok(None);
        }
    }
}
