//! Reports rejected connections, subscriptions and messages to an observer in this process, such as `holdfast dev`.
//!
//! Protocols call [`report`] only after they have rejected something, and a report is built only if an observer is
//! installed. Accepted traffic never reaches this module.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::OnceLock;

type Observer = Box<dyn Fn(ClientRejection) + Send + Sync>;

static OBSERVER: OnceLock<Observer> = OnceLock::new();

/// Only the first call has an effect. The observer runs on the threads that serve clients, so it must not block.
pub fn observe(observer: impl Fn(ClientRejection) + Send + Sync + 'static) {
    OBSERVER.get_or_init(|| Box::new(observer));
}

pub fn report(describe: impl FnOnce() -> ClientRejection) {
    if let Some(observer) = OBSERVER.get() {
        observer(describe());
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RejectedOperation {
    Connection,
    /// The node closed a connection that it had accepted.
    Session,
    Subscription,
    Message,
    /// Any other request, such as a registration or an upload.
    Request,
}

/// The texts come from clients and are not escaped. They contain no password, token or payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRejection {
    pub operation: RejectedOperation,
    /// A stable code, usually the label of a metric.
    pub reason: &'static str,
    pub protocol: &'static str,
    pub peer: Option<SocketAddr>,
    /// The client id or device id; empty if it is unknown.
    pub client: String,
    /// The name of the tenant; empty if it is unknown.
    pub tenant: String,
    /// The topic, topic filter or request path; may be empty.
    pub subject: String,
    /// What the reason code does not tell, such as a limit; may be empty.
    pub detail: String,
}

impl ClientRejection {
    pub fn new(operation: RejectedOperation, reason: &'static str) -> Self {
        Self {
            operation,
            reason,
            protocol: "mqtt",
            peer: None,
            client: String::new(),
            tenant: String::new(),
            subject: String::new(),
            detail: String::new(),
        }
    }

    pub fn connection(reason: &'static str) -> Self {
        Self::new(RejectedOperation::Connection, reason)
    }

    /// A client that does not speak the protocol of the port. `first_bytes` are the first that it sent.
    pub fn wrong_protocol(first_bytes: &[u8]) -> Self {
        match ClientProtocol::detect(first_bytes) {
            Some(ClientProtocol::Tls) => Self::connection("tls_on_plain_port"),
            Some(protocol) => Self::connection("wrong_protocol").detail(format!("it sent {}", protocol.name())),
            None => Self::connection("wrong_protocol"),
        }
    }

    #[must_use]
    pub fn over(self, protocol: &'static str, peer: impl Into<Option<SocketAddr>>) -> Self {
        let peer = peer.into();
        Self { protocol, peer, ..self }
    }

    #[must_use]
    pub fn client(self, id: &str) -> Self {
        let client = id.to_owned();
        Self { client, ..self }
    }

    #[must_use]
    pub fn subject(self, subject: &str) -> Self {
        let subject = subject.to_owned();
        Self { subject, ..self }
    }

    #[must_use]
    pub fn detail(self, detail: impl Display) -> Self {
        let detail = detail.to_string();
        Self { detail, ..self }
    }
}

/// A protocol that the first bytes of a connection identify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientProtocol {
    Tls,
    Mqtt,
    Http,
    Amqp,
    /// Both start with a 32-bit size.
    KafkaOrPostgres,
}

impl ClientProtocol {
    pub fn detect(first_bytes: &[u8]) -> Option<Self> {
        const METHODS: [&[u8]; 7] = [b"GET ", b"POST", b"PUT ", b"HEAD", b"PATC", b"DELE", b"OPTI"];
        match first_bytes {
            [0x16, ..] => Some(Self::Tls),
            [0x10, ..] => Some(Self::Mqtt),
            [0, ..] => Some(Self::KafkaOrPostgres),
            [b'A', b'M', b'Q', b'P', ..] => Some(Self::Amqp),
            _ if METHODS.iter().any(|method| first_bytes.starts_with(method)) => Some(Self::Http),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Tls => "TLS",
            Self::Mqtt => "MQTT",
            Self::Http => "HTTP",
            Self::Amqp => "AMQP",
            Self::KafkaOrPostgres => "the Kafka or PostgreSQL protocol",
        }
    }
}
