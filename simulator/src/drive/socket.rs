//! A simulated device's non-blocking socket and its buffers.
//!
//! Bytes pass through the framing (WebSocket or none) and, if enabled, the TLS session.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use bytes::BytesMut;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use socket2::{Domain, Protocol, Socket, Type};

use super::errors::SimConnectionError;
use super::framing::MqttFraming;
use super::tls_session::{TlsHandshakeKind, TlsSession};

/// Empty buffers with a larger capacity than this many bytes are released.
const RETAINED_BUFFER_BYTES_MAX: usize = 4 * 1024;

pub struct DeviceSocket {
    stream: TcpStream,
    pub framing: MqttFraming,
    tls_session: Option<Box<TlsSession>>,
    /// MQTT (or HTTP) bytes to be sent.
    pub out: Vec<u8>,
    /// MQTT (or HTTP) bytes received.
    pub input: BytesMut,
    /// Framed bytes that have not been encrypted yet.
    plain: Vec<u8>,
    /// Bytes for the socket; those before offset `sent` are already written.
    outbound: Vec<u8>,
    sent: usize,
    raw: BytesMut,
    /// Waiting for the socket to become writable.
    blocked: bool,
    pub is_connected: bool,
    /// Reading is paused to simulate a slow consumer.
    pub is_read_paused: bool,
}

impl DeviceSocket {
    /// Starts connecting. The socket becomes writable when the attempt completes.
    pub fn connect(
        (to, authority): (SocketAddr, &str),
        from: Option<Ipv4Addr>,
        (framing, tls_session): (MqttFraming, Option<TlsSession>),
        registry: &Registry,
        token: Token,
    ) -> Result<Self, SimConnectionError> {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        if let (Some(from), true) = (from, to.is_ipv4()) {
            // Defer port selection to connect, so that one address can reuse ports for different targets.
            let _ = nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::IpBindAddressNoPort, &true);
            socket.bind(&SocketAddr::new(IpAddr::V4(from), 0).into())?;
        }
        match socket.connect(&to.into()) {
            Ok(()) => {}
            Err(error) if error.raw_os_error() == Some(115) || error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error.into()),
        }
        let mut stream = TcpStream::from_std(socket.into());
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        let upgrade_request = framing.upgrade_request(authority).unwrap_or_default().into_bytes();
        let (plain, outbound) = match &tls_session {
            Some(_) => (upgrade_request, Vec::new()),
            None => (Vec::new(), upgrade_request),
        };
        Ok(Self {
            stream,
            framing,
            tls_session: tls_session.map(Box::new),
            out: Vec::new(),
            input: BytesMut::new(),
            plain,
            outbound,
            sent: 0,
            raw: BytesMut::new(),
            blocked: true,
            is_connected: false,
            is_read_paused: false,
        })
    }

    /// Returns whether the TCP connection is established yet.
    pub fn finish_connect(&mut self) -> Result<bool, SimConnectionError> {
        if self.is_connected {
            return Ok(true);
        }
        if let Some(error) = self.stream.take_error()? {
            return Err(error.into());
        }
        match self.stream.peer_addr() {
            Ok(_) => {
                (self.is_connected, self.blocked) = (true, false);
                Ok(true)
            }
            Err(error) if error.kind() == io::ErrorKind::NotConnected => Ok(false),
            Err(error) if error.raw_os_error() == Some(115) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Whether the TCP connection and the TLS handshake, if any, are complete.
    pub fn is_open(&self) -> bool {
        self.is_connected
            && self
                .tls_session
                .as_ref()
                .is_none_or(|tls_session| tls_session.handshake().is_some())
    }

    /// `None` without TLS or before the handshake completes.
    pub fn handshake(&self) -> Option<TlsHandshakeKind> {
        self.tls_session.as_ref()?.handshake()
    }

    /// Marks the socket as writable again.
    pub fn unblock(&mut self) {
        self.blocked = false;
    }

    /// Number of bytes not yet written to the socket.
    pub fn pending(&self) -> usize {
        self.out.len() + self.plain.len() + self.outbound.len() - self.sent
    }

    /// Writes as much as the socket accepts.
    pub fn write(&mut self) -> Result<(), SimConnectionError> {
        if !self.is_connected {
            return Ok(());
        }
        match &mut self.tls_session {
            None => self.framing.wrap(&mut self.out, &mut self.outbound),
            Some(tls_session) => {
                self.framing.wrap(&mut self.out, &mut self.plain);
                tls_session.encrypt(&mut self.plain, &mut self.outbound)?;
            }
        }
        self.write_out()
    }

    fn write_out(&mut self) -> Result<(), SimConnectionError> {
        while !self.blocked && self.sent < self.outbound.len() {
            match self.stream.write(&self.outbound[self.sent..]) {
                Ok(0) => return Err(SimConnectionError::Closed),
                Ok(written) => self.sent += written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.blocked = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        if self.sent == self.outbound.len() {
            self.outbound.clear();
            self.sent = 0;
            for buffer in [&mut self.outbound, &mut self.plain, &mut self.out] {
                if buffer.is_empty() && buffer.capacity() > RETAINED_BUFFER_BYTES_MAX {
                    *buffer = Vec::new();
                }
            }
        }
        Ok(())
    }

    /// Reads all available bytes, using the thread's shared buffer.
    ///
    /// # Errors
    /// Fails if the connection is lost. Bytes received before that are in `input`.
    pub fn read(&mut self, scratch: &mut [u8]) -> Result<(), SimConnectionError> {
        if self.is_read_paused || !self.is_connected {
            return Ok(());
        }
        let result = loop {
            match self.stream.read(scratch) {
                Ok(0) => break Err(SimConnectionError::Closed),
                Ok(count) => {
                    if let Some(tls_session) = &mut self.tls_session {
                        if let Err(tls_error) = tls_session.decrypt(&scratch[..count], &mut self.raw) {
                            break Err(tls_error);
                        }
                    } else {
                        self.raw.extend_from_slice(&scratch[..count]);
                    }
                    // A short read means that the socket is drained; more data triggers a new event.
                    if count < scratch.len() {
                        break Ok(());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(error.into()),
            }
        };
        if !self.raw.is_empty() {
            let replies = match self.tls_session {
                Some(_) => &mut self.plain,
                None => &mut self.outbound,
            };
            self.framing.unwrap(&mut self.raw, &mut self.input, replies)?;
        }
        if matches!(result, Err(SimConnectionError::Tls(_))) {
            // Best effort: send the TLS alert to the server.
            let _ = self.write();
        }
        result
    }

    /// Releases large empty buffers.
    pub fn shrink_buffers(&mut self) {
        for buffer in [&mut self.input, &mut self.raw] {
            if buffer.is_empty() && buffer.capacity() > RETAINED_BUFFER_BYTES_MAX {
                *buffer = BytesMut::new();
            }
        }
    }

    pub fn close(mut self, registry: &Registry) {
        let _ = registry.deregister(&mut self.stream);
        // Dropping the stream closes it. Any DISCONNECT was already written.
    }
}
