//! How a connection or an attempt at one ended, in one word each for counters and histories.

use std::fmt;
use std::io;

use super::tls;
use super::tls_session;
use crate::protocol::SimProtocolError;

/// Codes in histories: the server's certificate was not accepted, or TLS failed otherwise.
pub const UNTRUSTED: u16 = 1_009;
pub const TLS_FAILED: u16 = 1_010;
/// The server ended the connection without a word.
pub const CLOSED: u16 = 1_003;
pub const RESET: u16 = 1_004;

/// Reason of a DISCONNECT: another client has connected with the same id.
pub const TAKEN_OVER: u8 = 0x8e;
/// What is counted then, unless the scenario wants rivals.
pub const TAKEN_OVER_TEXT: &str = "taken over: another client connected with the same id";

#[derive(Debug)]
pub enum SimConnectionError {
    /// Nobody listens there.
    Refused,
    /// No answer to TCP connect, CONNECT, or the WebSocket's request in time.
    ConnectTimeout,
    /// CONNACK with this code; final: real devices do not come back.
    ConnectRefused {
        code: u8,
        is_final: bool,
    },
    /// The server closed without a word.
    Closed,
    Reset,
    /// DISCONNECT with this reason.
    Disconnected(u8),
    /// Something awaited did not come for `ack_timeout`.
    AckTimeout,
    Protocol(SimProtocolError),
    /// The request for a WebSocket or over HTTP was answered with this status.
    Status(u16),
    /// The handshake failed, or what came after it was no TLS.
    Tls(Box<rustls::Error>),
    /// The device has no certificate to show, or one of no use.
    Identity(&'static str),
    /// No descriptors or ports left on this machine.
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
    /// A number for histories: the code of the protocol, or one of our own from 1000.
    pub fn code(&self) -> u16 {
        match self {
            Self::ConnectRefused { code, .. } | Self::Disconnected(code) => u16::from(*code),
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
            Self::ConnectRefused { code, is_final: false } => write!(f, "CONNACK 0x{code:02X}, come back later"),
            Self::ConnectRefused { code, is_final: true } => write!(f, "CONNACK 0x{code:02X}, for good"),
            Self::Closed => f.write_str("closed by the server"),
            Self::Reset => f.write_str("reset"),
            Self::Disconnected(code) => write!(f, "DISCONNECT 0x{code:02X}"),
            Self::AckTimeout => f.write_str("no answer for ack_timeout"),
            Self::Protocol(_) => f.write_str("unreadable packet"),
            Self::Status(status) => write!(f, "HTTP {status}"),
            Self::Tls(error) => f.write_str(&tls::describe_error(error)),
            Self::Identity(reason) => f.write_str(reason),
            Self::Exhausted(_) => f.write_str("no descriptors or ports left here"),
            Self::Io(error) => write!(f, "{:?}", error.kind()),
        }
    }
}
