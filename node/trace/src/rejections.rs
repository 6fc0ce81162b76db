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
