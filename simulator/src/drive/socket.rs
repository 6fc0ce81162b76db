//! One socket of one device: connecting without waiting, and its bytes in and out.
//!
//! Bytes pass the framing (WebSocket or none) and, where there is one, the cipher.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use bytes::BytesMut;
use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use socket2::{Domain, Protocol, Socket, Type};

use super::errors::SimConnectionError;
use super::framing::MqttFraming;
use super::tls_session::{TlsHandshakeKind, TlsSession};

/// Buffers that grew beyond this are given back when empty. Unit: bytes.
const RETAINED_BUFFER_BYTES_MAX: usize = 4 * 1024;

pub struct DeviceSocket {
    stream: TcpStream,
    pub framing: MqttFraming,
    tls_session: Option<Box<TlsSession>>,
    /// MQTT (or HTTP) bytes to be sent.
    pub out: Vec<u8>,
    /// MQTT (or HTTP) bytes received.
    pub input: BytesMut,
    /// Framed bytes that the cipher has not taken yet.
    plain: Vec<u8>,
    /// Bytes for the socket; from `sent` on.
    outbound: Vec<u8>,
    sent: usize,
    raw: BytesMut,
    /// Waiting for the socket to become writable.
    blocked: bool,
    pub is_connected: bool,
    /// Not read from: the device is a slow reader just now.
    pub is_read_paused: bool,
}

impl DeviceSocket {
    /// Begins to connect; readiness for writing tells the end.
    ///
    /// # Errors
    /// No descriptor, no port, or refused at once.
    pub fn connect(
        to: SocketAddr,
        from: Option<Ipv4Addr>,
        (framing, tls_session): (MqttFraming, Option<TlsSession>),
        registry: &Registry,
        token: Token,
    ) -> Result<Self, SimConnectionError> {
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_nonblocking(true)?;
        socket.set_tcp_nodelay(true)?;
        if let (Some(from), true) = (from, to.is_ipv4()) {
            // The port is chosen at connect, so that one address serves as many targets as it can.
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
        let upgrade_request = framing
            .upgrade_request(&to.to_string())
            .unwrap_or_default()
            .into_bytes();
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

    /// Whether the TCP connection stands; `false`: not yet.
    ///
    /// # Errors
    /// It failed.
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

    /// Whether what is written now is on its way to the server: TCP stands, and so does TLS.
    pub fn is_open(&self) -> bool {
        self.is_connected
            && self
                .tls_session
                .as_ref()
                .is_none_or(|tls_session| tls_session.handshake().is_some())
    }

    /// `None` without TLS, or before its handshake is over.
    pub fn handshake(&self) -> Option<TlsHandshakeKind> {
        self.tls_session.as_ref()?.handshake()
    }

    /// The socket said that it takes bytes again.
    pub fn unblock(&mut self) {
        self.blocked = false;
    }

    /// Bytes that were not handed to the kernel yet.
    pub fn pending(&self) -> usize {
        self.out.len() + self.plain.len() + self.outbound.len() - self.sent
    }

    /// Writes what the socket takes.
    ///
    /// # Errors
    /// The connection is gone.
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

    /// Reads until the socket has no more, through the thread's buffer.
    ///
    /// # Errors
    /// The connection is gone; what came before is in `input`.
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
                    // Less than there was room for: the rest will be announced.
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
            // The server is told what is wrong, if it listens.
            let _ = self.write();
        }
        result
    }

    /// Gives large empty buffers back.
    pub fn shrink_buffers(&mut self) {
        for buffer in [&mut self.input, &mut self.raw] {
            if buffer.is_empty() && buffer.capacity() > RETAINED_BUFFER_BYTES_MAX {
                *buffer = BytesMut::new();
            }
        }
    }

    pub fn close(mut self, registry: &Registry) {
        let _ = registry.deregister(&mut self.stream);
        // Dropping closes; a farewell was written before if there was one.
    }
}
