//! Reasons why a connection or connection attempt ended, with a short description for counters and a code for
//! histories.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use super::tls;
use super::tls_session;
use crate::protocol::SimProtocolError;

/// History codes for a rejected server certificate and for any other TLS failure.
pub const UNTRUSTED: u16 = 1_009;
pub const TLS_FAILED: u16 = 1_010;
/// The server closed the connection without a DISCONNECT.
pub const CLOSED: u16 = 1_003;
pub const RESET: u16 = 1_004;

/// DISCONNECT reason code: another client connected with the same ID.
pub const TAKEN_OVER: u8 = 0x8e;
/// The error counted for a session takeover, unless the scenario configures rivals.
pub const TAKEN_OVER_TEXT: &str = "taken over: another client connected with the same id";
pub const NO_CERTIFICATE: &str = "failed to read the device's client certificate";
/// The CONNACK codes "bad user name or password" and "not authorized" of MQTT 3.1.1 and 5.
const LOGIN_REFUSED: [u8; 4] = [0x04, 0x05, 0x86, 0x87];

/// The number of connection attempts among a run's `errors` that failed because of the device's credentials.
pub fn failed_logins(errors: &BTreeMap<String, u64>) -> u64 {
    let refused = LOGIN_REFUSED.map(|code| SimConnectionError::ConnectRefused { code, is_final: true });
    let causes = refused
        .into_iter()
        .chain([SimConnectionError::Identity(NO_CERTIFICATE)]);
    causes
        .filter_map(|cause| errors.get(&format!("connect: {cause}")))
        .sum()
}

#[derive(Debug)]
pub enum SimConnectionError {
    /// The TCP connection was refused.
    Refused,
    /// The TCP connect, MQTT CONNECT or WebSocket upgrade timed out.
    ConnectTimeout,
    /// CONNACK with this error code. `is_final` means that real devices would not retry.
    ConnectRefused {
        code: u8,
        is_final: bool,
    },
    /// The server closed the connection without a DISCONNECT.
    Closed,
    Reset,
    /// DISCONNECT with this reason code.
    Disconnected(u8),
    /// SUBACK with this reason code, for a filter that the server has accepted before.
    SubscriptionRefused(u8),
    /// An expected response did not arrive within `ack_timeout`.
    AckTimeout,
    Protocol(SimProtocolError),
    /// The WebSocket upgrade or HTTP request failed with this status.
    Status(u16),
    /// The TLS handshake failed, or the server sent invalid TLS data.
    Tls(Box<rustls::Error>),
    /// The device's client certificate is missing or unusable.
    Identity(&'static str),
    /// This machine ran out of file descriptors or ports.
    Exhausted(io::Error),
    Io(io::Error),
}

impl From<io::Error> for SimConnectionError {
    fn from(error: io::Error) -> Self {
        if let Some(inner) = tls_session::rustls_error(&error) {
            return Self::Tls(Box::new(inner.clone()));
        }
        match error.kind() {
            io::ErrorKind::ConnectionRefused => Self::Refused,
            io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => Self::Reset,
            io::ErrorKind::TimedOut => Self::ConnectTimeout,
            io::ErrorKind::AddrInUse | io::ErrorKind::AddrNotAvailable => Self::Exhausted(error),
            _ if matches!(error.raw_os_error(), Some(23 | 24)) => Self::Exhausted(error),
            _ => Self::Io(error),
        }
    }
}

impl From<SimProtocolError> for SimConnectionError {
    fn from(error: SimProtocolError) -> Self {
        Self::Protocol(error)
    }
}

impl SimConnectionError {
    /// The code recorded in histories: the protocol's own code, or a simulator code above 1000.
    pub fn code(&self) -> u16 {
        match self {
            Self::ConnectRefused { code, .. } | Self::Disconnected(code) | Self::SubscriptionRefused(code) => {
                u16::from(*code)
            }
            Self::Status(status) => *status,
            Self::Refused => 1_001,
            Self::ConnectTimeout => 1_002,
            Self::Closed => CLOSED,
            Self::Reset => RESET,
            Self::AckTimeout => 1_005,
            Self::Protocol(_) => 1_006,
            Self::Exhausted(_) => 1_007,
            Self::Io(_) => 1_008,
            Self::Tls(error) if matches!(**error, rustls::Error::InvalidCertificate(_)) => UNTRUSTED,
            Self::Tls(_) => TLS_FAILED,
            Self::Identity(_) => 1_011,
        }
    }

    pub fn is_final(&self) -> bool {
        matches!(self, Self::ConnectRefused { is_final: true, .. })
    }
}

impl fmt::Display for SimConnectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str("connection refused"),
            Self::ConnectTimeout => f.write_str("connect timed out"),
            Self::ConnectRefused { code, is_final: false } => write!(f, "CONNACK 0x{code:02X}, retry later"),
            Self::ConnectRefused { code, is_final: true } => write!(f, "CONNACK 0x{code:02X}, permanent"),
            Self::Closed => f.write_str("closed by the server"),
            Self::Reset => f.write_str("reset"),
            Self::Disconnected(code) => write!(f, "DISCONNECT 0x{code:02X}"),
            Self::SubscriptionRefused(code) => write!(f, "SUBACK 0x{code:02X}"),
            Self::AckTimeout => f.write_str("no response within ack_timeout"),
            Self::Protocol(_) => f.write_str("malformed packet"),
            Self::Status(status) => write!(f, "HTTP {status}"),
            Self::Tls(error) => f.write_str(&tls::describe_error(error)),
            Self::Identity(reason) => f.write_str(reason),
            Self::Exhausted(_) => f.write_str("out of local file descriptors or ports"),
            Self::Io(error) => write!(f, "{:?}", error.kind()),
        }
    }
}
