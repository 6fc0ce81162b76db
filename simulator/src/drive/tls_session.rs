//! TLS layer between the framing and the socket: converts plaintext to TLS records and back.
//!
//! This module performs no I/O. Everything that a device writes in one event loop iteration is sent in as few records
//! as possible.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::BytesMut;
use rustls::{ClientConfig, ClientConnection, HandshakeKind};

use super::errors::SimConnectionError;
use super::tls;

/// The kind of TLS handshake that a connection used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsHandshakeKind {
    Full,
    /// Resumed with a session ticket from an earlier connection.
    Resumed,
}

pub struct TlsSession {
    connection: ClientConnection,
}

impl TlsSession {
    pub fn new(config: Arc<ClientConfig>, name: &str) -> Result<Self, SimConnectionError> {
        let connection = ClientConnection::new(config, tls::server_name(name)?)?;
        Ok(Self { connection })
    }

    /// Returns `None` while the handshake is in progress.
    pub fn handshake(&self) -> Option<TlsHandshakeKind> {
        if self.connection.is_handshaking() {
            return None;
        }
        Some(match self.connection.handshake_kind() {
            Some(HandshakeKind::Resumed) => TlsHandshakeKind::Resumed,
            _ => TlsHandshakeKind::Full,
        })
    }

    /// Appends pending handshake records to `records` and, once the handshake is complete, encrypts `plain`.
    pub fn encrypt(&mut self, plain: &mut Vec<u8>, records: &mut Vec<u8>) -> Result<(), SimConnectionError> {
        let mut taken = 0;
        while !self.connection.is_handshaking() && taken < plain.len() {
            taken += self.connection.writer().write(&plain[taken..])?;
            self.flush(records)?;
        }
        plain.drain(..taken);
        self.flush(records)
    }

    fn flush(&mut self, records: &mut Vec<u8>) -> Result<(), SimConnectionError> {
        while self.connection.wants_write() {
            self.connection.write_tls(records)?;
        }
        Ok(())
    }

    /// Decrypts bytes received from the socket into `plain`.
    ///
    /// # Errors
    /// Fails if the data is not TLS, the server cannot be authenticated, or the server closed the session. The next
    /// [`TlsSession::encrypt`] emits any resulting alert.
    pub fn decrypt(&mut self, mut received: &[u8], plain: &mut BytesMut) -> Result<(), SimConnectionError> {
        while !received.is_empty() {
            self.connection.read_tls(&mut received)?;
            let state = self.connection.process_new_packets()?;
            let (arrived, is_closed) = (state.plaintext_bytes_to_read(), state.peer_has_closed());
            if arrived > 0 {
                let start = plain.len();
                plain.resize(start + arrived, 0);
                self.connection.reader().read_exact(&mut plain[start..])?;
            }
            if is_closed {
                return Err(SimConnectionError::Closed);
            }
        }
        Ok(())
    }
}

impl From<rustls::Error> for SimConnectionError {
    fn from(error: rustls::Error) -> Self {
        Self::Tls(Box::new(error))
    }
}

/// Returns the rustls error that is wrapped in an I/O error, if any.
pub fn rustls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ServerConfig, ServerConnection};

    use super::super::tls::{TlsClientFactory, TlsSpec};
    use super::*;

    /// A server configuration and the directory that contains its CA certificate.
    struct TlsTestServer {
        config: Arc<ServerConfig>,
        dir: tempfile::TempDir,
    }

    fn test_server(name: &str) -> TlsTestServer {
        let (root_key, key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = params.self_signed(&root_key).unwrap();
        let issuer = Issuer::new(params, root_key);
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), root.pem()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivateKeyDer::Pkcs8(key.serialize_der().into()),
            )
            .unwrap();
        config.ticketer = rustls::crypto::ring::Ticketer::new().unwrap();
        TlsTestServer {
            config: Arc::new(config),
            dir,
        }
    }

    fn trust(test_server: &TlsTestServer, resume: bool) -> TlsClientFactory {
        let spec = TlsSpec {
            roots_file: Some(test_server.dir.path().join("ca.pem")),
            any_certificate: false,
            resume,
        };
        TlsClientFactory::new(&spec).unwrap()
    }

    /// Opens one connection and echoes `hello` through it.
    fn echo(
        test_server: &TlsTestServer,
        config: Arc<ClientConfig>,
        name: &str,
    ) -> Result<TlsHandshakeKind, SimConnectionError> {
        let mut session = TlsSession::new(config, name)?;
        let mut server = ServerConnection::new(test_server.config.clone()).unwrap();
        server.set_buffer_limit(None);
        let (mut plain, mut echoed) = (b"hello".repeat(20_000), BytesMut::new());
        for _ in 0..50 {
            let mut records = Vec::new();
            session.encrypt(&mut plain, &mut records)?;
            let mut records = &records[..];
            let mut buffer = vec![0; 200_000];
            while !records.is_empty() {
                server.read_tls(&mut records).unwrap();
                if server.process_new_packets().is_err() {
                    break;
                }
                if let Ok(count) = server.reader().read(&mut buffer) {
                    server.writer().write_all(&buffer[..count]).unwrap();
                }
            }
            let mut back = Vec::new();
            while server.wants_write() {
                server.write_tls(&mut back).unwrap();
            }
            // Deliver in chunks, as a network would.
            for chunk in back.chunks(1_000) {
                session.decrypt(chunk, &mut echoed)?;
            }
            if echoed.len() == 100_000 {
                assert_eq!(&echoed[..], b"hello".repeat(20_000));
                return Ok(session.handshake().unwrap());
            }
        }
        panic!("only {} bytes were echoed", echoed.len());
    }

    #[test]
    fn only_the_same_device_resumes_a_session() {
        let tls_fixture = test_server("hub.example");
        let trust = trust(&tls_fixture, true);
        let device = trust.device(None).unwrap();
        let of = |config: &Arc<ClientConfig>| echo(&tls_fixture, config.clone(), "hub.example").unwrap();
        assert_eq!(
            [of(&device), of(&device), of(&device)],
            [
                TlsHandshakeKind::Full,
                TlsHandshakeKind::Resumed,
                TlsHandshakeKind::Resumed
            ]
        );
        assert_eq!(of(&trust.device(None).unwrap()), TlsHandshakeKind::Full);
        let no_resumption = self::trust(&tls_fixture, false).device(None).unwrap();
        assert_eq!([of(&no_resumption), of(&no_resumption)], [TlsHandshakeKind::Full; 2]);
    }

    #[test]
    fn certificate_must_match_root_and_name() {
        let (own, other) = (test_server("hub.example"), test_server("hub.example"));
        let connect = |server: &TlsTestServer, roots: &TlsTestServer, name: &str| {
            let config = trust(roots, true).device(None).unwrap();
            echo(server, config, name).map_err(|fault| (fault.code(), fault.to_string()))
        };
        assert_eq!(connect(&own, &own, "hub.example"), Ok(TlsHandshakeKind::Full));
        let (code, text) = connect(&own, &other, "hub.example").unwrap_err();
        assert!(
            code == 1_009 && text.contains("not signed by a trusted root"),
            "{code} {text}"
        );
        let (code, text) = connect(&own, &own, "other.example").unwrap_err();
        assert!(code == 1_009 && text.contains("another name"), "{code} {text}");
        let insecure = TlsSpec {
            any_certificate: true,
            ..Default::default()
        };
        let config = TlsClientFactory::new(&insecure).unwrap().device(None).unwrap();
        assert!(echo(&own, config, "other.example").is_ok());
        assert!(
            TlsClientFactory::new(&TlsSpec::default()).is_err(),
            "a configuration without trusted roots must be rejected"
        );
    }

    #[test]
    fn non_tls_response_has_its_own_error() {
        let tls_fixture = test_server("hub.example");
        let mut session = TlsSession::new(trust(&tls_fixture, true).device(None).unwrap(), "hub.example").unwrap();
        let fault = session.decrypt(b"HTTP/1.1 400 Bad Request\r\n\r\n", &mut BytesMut::new());
        let fault = fault.unwrap_err();
        assert!(
            fault.code() == 1_010 && fault.to_string().contains("not TLS"),
            "{fault}"
        );
    }
}
