//! Publishes to an MQTT broker with QoS 1. What it has acknowledged counts as taken.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::Arc;

use actors::feed::Record;
use bytes::{Bytes, BytesMut};
use node_base::destinations::{Destination, Place, Template};
use node_base::stamp;
use node_live::mqtt_text::escape;
use node_live::record;
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::PublishProperties;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{timeout, Instant};

use super::dial::{dial, Stream};
use super::packets::{Codec, Incoming};
use super::{away, Failure, ANSWER_DEADLINE, IDLE_TIMEOUT};
use crate::batch::{Batch, Item};

/// Publishes without PUBACK, where the broker allows as many.
const WINDOW_MAX: usize = 100;

pub struct Mqtt {
    destination: Arc<Destination>,
    tls: Option<Arc<ClientConfig>>,
    connection: Option<Connection>,
    /// The broker does not understand MQTT 5.
    is_old: bool,
}

struct Connection {
    stream: Stream,
    codec: Codec,
    window: usize,
    last_id: u16,
    input: BytesMut,
    used_at: Instant,
}

impl Mqtt {
    pub fn new(destination: Arc<Destination>, tls: Option<Arc<ClientConfig>>) -> Self {
        Self {
            destination,
            tls,
            connection: None,
            is_old: false,
        }
    }

    pub fn is_open(&self) -> bool {
        self.connection.is_some()
    }

    pub fn close(&mut self) {
        self.connection = None;
    }

    pub fn close_idle(&mut self) {
        self.connection
            .take_if(|connection| connection.used_at.elapsed() >= IDLE_TIMEOUT);
    }

    /// # Errors
    /// Some publishes are not acknowledged; those that are, are noted.
    pub async fn send(&mut self, batch: &mut Batch) -> Result<(), Failure> {
        let destination = self.destination.clone();
        let Place::Mqtt { topic, .. } = &destination.place else {
            return Err(away("it is no MQTT broker"));
        };
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open().await.map_err(Failure::of_connection)?,
        };
        let mut taken = Vec::new();
        let sent = connection.publish(batch, topic, &mut taken).await;
        batch.taken.extend(taken);
        // Behind any other failure are publishes whose answers would come later.
        if matches!(sent, Ok(()) | Err(Failure::Refused(_))) {
            connection.used_at = Instant::now();
            self.connection = Some(connection);
        }
        sent
    }

    async fn open(&mut self) -> Result<Connection, Failure> {
        let first = match self.greet().await {
            // Some brokers say nothing when they do not understand.
            Ok(None) | Err(Failure::Lost(_)) if !self.is_old => {
                self.is_old = true;
                self.greet().await
            }
            greeted => greeted,
        };
        if !matches!(first, Ok(Some(_))) {
            self.is_old = false;
        }
        first?.ok_or_else(|| away("the broker understands neither MQTT 5 nor 3.1.1"))
    }

    /// `None`: the broker does not understand this version.
    async fn greet(&self) -> Result<Option<Connection>, Failure> {
        let Place::Mqtt { broker, .. } = &self.destination.place else {
            return Err(away("it is no MQTT broker"));
        };
        let mut connection = Connection {
            stream: dial(&broker.host(), broker.port(), self.tls.as_ref()).await?,
            codec: Codec::new(self.is_old),
            window: WINDOW_MAX,
            last_id: 0,
            input: BytesMut::new(),
            used_at: Instant::now(),
        };
        let secret = self.destination.secret.as_ref();
        let password = secret.map(|secret| Bytes::copy_from_slice(&secret.0));
        let id = format!("holdfast-{:012x}", rand::random::<u64>() >> 16);
        let mut out = BytesMut::new();
        let written = connection
            .codec
            .connect(id, (self.destination.user.clone(), password), &mut out);
        written.map_err(away)?;
        connection.write(&out).await?;
        match connection.next().await? {
            Incoming::Connected { window } => {
                connection.window = window.min(WINDOW_MAX);
                Ok(Some(connection))
            }
            Incoming::OtherVersion => Ok(None),
            Incoming::Refused(why) => Err(away(format!("the broker does not let us in: {why}"))),
            _ => Err(away("the broker does not answer CONNECT")),
        }
    }
}

impl Connection {
    async fn publish(&mut self, batch: &Batch, topic: &Template, taken: &mut Vec<u64>) -> Result<(), Failure> {
        let mut items = batch.waiting().peekable();
        let mut unanswered: BTreeMap<NonZeroU16, u64> = BTreeMap::new();
        let (mut out, mut refused) = (BytesMut::new(), None);
        let mut acknowledged_at = Instant::now();
        while items.peek().is_some() || !unanswered.is_empty() {
            // Other packets from the broker restart the timeout of a read, but not this one.
            if acknowledged_at.elapsed() > ANSWER_DEADLINE * 2 {
                return Err(away("the broker does not acknowledge in time"));
            }
            while unanswered.len() < self.window {
                let Some(item) = items.next() else { break };
                let id = self.packet_id();
                match self.codec.publish(packet(batch, item, topic, id), &mut out) {
                    Ok(()) => drop(unanswered.insert(id, item.number)),
                    Err(why) => refused = Some(Failure::Refused(why)),
                }
            }
            self.write(&out).await?;
            out.clear();
            if unanswered.is_empty() {
                continue;
            }
            match self.next().await? {
                Incoming::Acknowledged { packet_id, outcome } => {
                    let Some(number) = unanswered.remove(&packet_id) else {
                        continue;
                    };
                    acknowledged_at = Instant::now();
                    match outcome {
                        Ok(()) => taken.push(number),
                        Err(failure @ Failure::Refused(_)) => refused = Some(failure),
                        Err(failure) => return Err(failure),
                    }
                }
                Incoming::Refused(why) => return Err(Failure::Lost(format!("the broker ends the connection: {why}"))),
                Incoming::OtherVersion => return Err(away("the broker's answer cannot be read")),
                Incoming::Connected { .. } | Incoming::Other => {}
            }
        }
        refused.map_or(Ok(()), Err)
    }

    fn packet_id(&mut self) -> NonZeroU16 {
        self.last_id = self.last_id.checked_add(1).unwrap_or(1);
        NonZeroU16::new(self.last_id).expect("it begins anew at 1")
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let written = async {
            self.stream.write_all(bytes).await?;
            self.stream.flush().await
        };
        let written = timeout(ANSWER_DEADLINE, written).await;
        written
            .map_err(|_| away("the broker does not read"))?
            .map_err(|error| lost(&error))
    }

    async fn next(&mut self) -> Result<Incoming, Failure> {
        let next = async {
            loop {
                if let Some(packet) = self.codec.next(&mut self.input).map_err(away)? {
                    return Ok(packet);
                }
                match self.stream.read_buf(&mut self.input).await {
                    Ok(0) => return Err(Failure::Lost("the broker has closed the connection".to_owned())),
                    Ok(_) => {}
                    Err(error) => return Err(lost(&error)),
                }
            }
        };
        let next = timeout(ANSWER_DEADLINE, next).await;
        next.map_err(|_| away("the broker does not answer in time"))?
    }
}

fn lost(error: &std::io::Error) -> Failure {
    Failure::Lost(format!("the connection to the broker has ended: {error}"))
}

/// As back ends get it that read a feed from this cluster over MQTT.
fn packet(batch: &Batch, item: &Item, topic: &Template, packet_id: NonZeroU16) -> Publish {
    let record = &item.record;
    let (payload, stream, headers) = match record {
        Record::Sent(sent) => (
            Bytes::copy_from_slice(&sent.telemetry.body),
            sent.telemetry.stream.as_str(),
            record::headers(sent),
        ),
        Record::Changed(_) => {
            let text = item.text.clone();
            let text = text.unwrap_or_else(|| record::told(batch.source.shard, batch.source.tenant, record).1);
            let payload = Bytes::copy_from_slice(text.as_bytes());
            (payload, "", record::headers_of_json(item.kind))
        }
    };
    let mut properties = PublishProperties::default();
    for (name, value) in headers {
        match &*name {
            "content-type" => properties.content_type = Some(escape(&value).into_owned().into()),
            _ => {
                let property = (escape(&name).into_owned().into(), escape(&value).into_owned().into());
                properties.user_properties.push(property);
            }
        }
    }
    let stored = ("hf-time".into(), stamp::text(record.at()).into());
    properties.user_properties.push(stored);
    Publish {
        dup: false,
        retain: false,
        qos: QoS::AtLeastOnce,
        topic: escape(&topic.topic(record.device().as_str(), stream, item.kind))
            .into_owned()
            .into(),
        packet_id: Some(packet_id),
        payload,
        properties: Some(properties),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    use rmqtt_codec::v3;
    use tokio_util::codec::Decoder as _;

    use super::*;
    use crate::batch::testing::batch;

    /// The next packet of a client that speaks MQTT 3.1.1.
    fn packet(stream: &mut TcpStream, input: &mut BytesMut) -> v3::Packet {
        let mut codec = v3::Codec::new(0);
        loop {
            if let Some((packet, _)) = codec.decode(input).expect("a packet") {
                return packet;
            }
            let mut some = [0; 1024];
            let count = stream.read(&mut some).expect("the client goes on");
            assert!(count > 0, "the client has gone");
            input.extend_from_slice(&some[..count]);
        }
    }

    #[test]
    fn stored_control_characters_are_escaped() {
        let mut batch = batch(&[("pump", "21")]);
        let Record::Sent(sent) = &mut batch.items[0].record else {
            panic!("it is telemetry");
        };
        sent.telemetry.properties = vec![("firm\tware".into(), "1.4.2\n".into())];
        sent.telemetry.content_type = Some("text/plain\0".into());
        let Ok(Place::Mqtt { topic, .. }) = Place::parse("mqtt://127.0.0.1:1/a\u{fffe}/{device}") else {
            panic!("it is a broker");
        };
        let publish = super::packet(&batch, &batch.items[0], &topic, NonZeroU16::MIN);
        assert_eq!(&*publish.topic, "a%EF%BF%BE/pump");
        let properties = publish.properties.unwrap();
        let (name, value) = &properties.user_properties[0];
        assert_eq!((&**name, &**value), ("firm%09ware", "1.4.2%0A"));
        assert_eq!(properties.content_type.as_deref(), Some("text/plain%00"));
    }

    /// As brokers do that are older than MQTT 5, of which none is at hand: the first one says so, the second one ends.
    #[actix_rt::test]
    async fn a_broker_without_mqtt_5_is_spoken_to_in_its_own_words() {
        for refusal in [&[0x20, 2, 0, 1][..], &[]] {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            let port = listener.local_addr().expect("it listens").port();
            let broker = std::thread::spawn(move || {
                let (mut stream, _) = listener.accept().expect("a client");
                let count = stream.read(&mut [0; 1024]).expect("CONNECT");
                assert!(count > 0);
                stream.write_all(refusal).expect("written");
                drop(stream);
                let (mut stream, mut input) = (listener.accept().expect("it comes back").0, BytesMut::new());
                assert!(matches!(packet(&mut stream, &mut input), v3::Packet::Connect(_)));
                stream.write_all(&[0x20, 2, 0, 0]).expect("written");
                let publishes = (0..2).map(|_| {
                    let v3::Packet::Publish(publish) = packet(&mut stream, &mut input) else {
                        panic!("something else comes");
                    };
                    let [high, low] = publish.packet_id.expect("QoS 1").get().to_be_bytes();
                    stream.write_all(&[0x40, 2, high, low]).expect("written");
                    (publish.topic.to_string(), publish.payload.to_vec())
                });
                publishes.collect::<Vec<_>>()
            });
            let destination = Destination {
                place: Place::parse(&format!("mqtt://127.0.0.1:{port}/a/{{device}}")).expect("a place"),
                user: None,
                sasl_mechanism: None,
                secret: None,
                roots: None,
                tenants: Vec::new(),
                plaintext: false,
                mail: None,
                format: None,
                headers: Default::default(),
            };
            let mut batch = batch(&[("pump", "21"), ("lamp", "7")]);
            let sent = Mqtt::new(Arc::new(destination), None).send(&mut batch).await;
            assert_eq!(sent, Ok(()));
            assert_eq!(batch.taken.into_iter().collect::<Vec<_>>(), [70, 71]);
            let seen = broker.join().expect("the broker got what it expected");
            assert_eq!(
                seen,
                [("a/pump".into(), b"21".to_vec()), ("a/lamp".into(), b"7".to_vec())]
            );
        }
    }
}
