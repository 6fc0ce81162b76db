//! TLS client configuration for a fleet: trusted roots, session resumption and error descriptions.
//!
//! Server certificates are verified unless the scenario explicitly disables verification. Each device has its own
//! session cache, as real devices do.

use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ClientSessionMemoryCache, ResolvesClientCert, Resumption};
use rustls::crypto::{ring, verify_tls12_signature, verify_tls13_signature, CryptoProvider};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};
use serde::{Deserialize, Serialize};

use super::roots::ReloadingCaVerifier;
use super::tls_session;

/// Size of each device's session cache: only the last server.
const SESSION_CACHE_SERVERS: usize = 1;

/// TLS settings from the scenario, supplemented from `cluster.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsSpec {
    pub roots_file: Option<PathBuf>,
    /// Skips verification of the certificate's name and issuer.
    pub any_certificate: bool,
    pub resume: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum TlsTrustError {
    #[error("no trusted CA certificates are configured: set target.tls.roots_file or --ca-file")]
    NoRoots,
    #[error("{path}: {reason}")]
    Roots { path: PathBuf, reason: String },
    #[error("failed to set up TLS: {0}")]
    Tls(#[from] Error),
}

/// A device's client certificate chain and private key.
pub struct SimClientIdentity {
    pub chain: Vec<CertificateDer<'static>>,
    pub key: PrivateKeyDer<'static>,
}

/// Creates TLS client configurations that all trust the same roots.
pub struct TlsClientFactory {
    provider: Arc<CryptoProvider>,
    trust: ServerTrust,
    resume: bool,
}

impl TlsClientFactory {
    pub fn new(spec: &TlsSpec) -> Result<Self, TlsTrustError> {
        let provider = Arc::new(ring::default_provider());
        let trust = match (&spec.roots_file, spec.any_certificate) {
            (_, true) => ServerTrust::AnyCertificate,
            (None, false) => return Err(TlsTrustError::NoRoots),
            (Some(path), false) => {
                let bad = |reason: String| TlsTrustError::Roots {
                    path: path.clone(),
                    reason,
                };
                let roots = ReloadingCaVerifier::read(path, provider.clone()).map_err(bad)?;
                ServerTrust::Roots(Arc::new(roots))
            }
        };
        Ok(Self {
            provider,
            trust,
            resume: spec.resume,
        })
    }

    /// Creates a configuration that verifies the dialed host against the CA certificates in `roots_file`.
    pub fn trusting(roots_file: &std::path::Path) -> Result<ClientConfig, TlsTrustError> {
        let factory = Self::new(&TlsSpec {
            roots_file: Some(roots_file.to_owned()),
            ..TlsSpec::default()
        })?;
        Ok(factory.client(None, None)?)
    }

    /// Creates the configuration of one device, with its own session cache.
    pub fn device(&self, identity: Option<SimClientIdentity>) -> Result<Arc<ClientConfig>, Error> {
        let mut config = self.client(None, identity)?;
        config.resumption = if self.resume {
            Resumption::store(Arc::new(ClientSessionMemoryCache::new(SESSION_CACHE_SERVERS)))
        } else {
            Resumption::disabled()
        };
        Ok(Arc::new(config))
    }

    /// Creates the configuration for an HTTP client that connects to an address and expects a certificate for `name`.
    pub fn http(&self, name: &str) -> Result<ClientConfig, Error> {
        let mut config = self.client(Some(server_name(name)?), None)?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }

    fn client(
        &self,
        name: Option<ServerName<'static>>,
        identity: Option<SimClientIdentity>,
    ) -> Result<ClientConfig, Error> {
        let verifier = Arc::new(SimServerVerifier {
            provider: self.provider.clone(),
            trust: self.trust.clone(),
            name,
        });
        let builder = ClientConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        match identity {
            None => Ok(builder.with_no_client_auth()),
            Some(identity) => builder.with_client_auth_cert(identity.chain, identity.key),
        }
    }

    /// Performs one handshake to check whether the server is trusted.
    pub fn try_handshake(&self, address: &SocketAddr, name: &str, timeout: Duration) -> Result<(), EndpointProbeError> {
        let mut socket = TcpStream::connect_timeout(address, timeout)?;
        socket.set_read_timeout(Some(timeout))?;
        socket.set_write_timeout(Some(timeout))?;
        let (mut config, request) = (self.client(None, None)?, Arc::new(ClientCertificateRequest::default()));
        config.client_auth_cert_resolver = request.clone();
        let mut connection = ClientConnection::new(Arc::new(config), server_name(name)?)?;
        while connection.is_handshaking() {
            let Err(error) = connection.complete_io(&mut socket) else {
                continue;
            };
            return match tls_session::rustls_error(&error) {
                // With TLS 1.2, the server rejects a client without a certificate during the handshake.
                Some(Error::AlertReceived(_)) | None if request.0.load(Ordering::Relaxed) => Ok(()),
                Some(tls) => Err(EndpointProbeError::Tls(tls.clone())),
                None => Err(EndpointProbeError::Io(error)),
            };
        }
        connection.send_close_notify();
        let _ = connection.write_tls(&mut socket).and_then(|_| socket.flush());
        Ok(())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum EndpointProbeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{}", describe_error(.0))]
    Tls(#[from] Error),
}

pub fn server_name(name: &str) -> Result<ServerName<'static>, Error> {
    let parsed = ServerName::try_from(name.to_owned());
    parsed.map_err(|_| Error::General(format!("{name:?} is not a valid server name")))
}

/// Returns a short, stable description of a TLS error, for counters and messages.
pub fn describe_error(error: &Error) -> String {
    use CertificateError as Bad;
    let certificate = |text: &str| format!("TLS: the server's certificate {text}");
    match error {
        Error::InvalidCertificate(bad) => match bad {
            // `BadSignature` occurs when a trusted root has the same name but a different key.
            Bad::UnknownIssuer | Bad::BadSignature => certificate("is not signed by a trusted root"),
            Bad::NotValidForName | Bad::NotValidForNameContext { .. } => certificate("is for another name"),
            Bad::Expired | Bad::ExpiredContext { .. } => certificate("is expired"),
            Bad::NotValidYet | Bad::NotValidYetContext { .. } => certificate("is not valid yet"),
            Bad::Revoked => certificate("is revoked"),
            _ => certificate("is not accepted"),
        },
        Error::AlertReceived(alert) => format!("TLS: the server sent the alert {alert:?}"),
        Error::InvalidMessage(_) | Error::InappropriateMessage { .. } => "TLS: the server's response is not TLS".into(),
        Error::PeerIncompatible(_) => "TLS: no common protocol version or cipher suite".into(),
        Error::DecryptError => "TLS: failed to decrypt a record".into(),
        _ => "TLS: the handshake failed".into(),
    }
}

/// Presents no certificate, and records whether the server asked for one.
#[derive(Debug, Default)]
struct ClientCertificateRequest(AtomicBool);

impl ResolvesClientCert for ClientCertificateRequest {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.store(true, Ordering::Relaxed);
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct SimServerVerifier {
    provider: Arc<CryptoProvider>,
    trust: ServerTrust,
    /// Is verified instead of the dialed host.
    name: Option<ServerName<'static>>,
}

#[derive(Clone, Debug)]
enum ServerTrust {
    Roots(Arc<ReloadingCaVerifier>),
    /// The server must still prove possession of its key.
    AnyCertificate,
}

impl ServerCertVerifier for SimServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        dialed: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verifier = match &self.trust {
            ServerTrust::Roots(roots) => roots.current_verifier(),
            ServerTrust::AnyCertificate => return Ok(ServerCertVerified::assertion()),
        };
        let name = self.name.as_ref().unwrap_or(dialed);
        verifier.verify_server_cert(end_entity, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustls::server::WebPkiClientVerifier;
    use rustls::version::{TLS12, TLS13};
    use rustls::{RootCertStore, ServerConfig, ServerConnection};

    use super::*;

    #[test]
    fn probe_verifies_a_server_that_requires_a_client_certificate() {
        let issued = rcgen::generate_simple_self_signed(vec!["broker".to_owned()]).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), issued.cert.pem()).unwrap();
        let spec = TlsSpec {
            roots_file: Some(file.path().to_owned()),
            ..TlsSpec::default()
        };
        let trust = TlsClientFactory::new(&spec).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(issued.cert.der().clone()).unwrap();
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), trust.provider.clone());
        let verifier = verifier.build().unwrap();
        for (version, name) in [(&TLS12, "broker"), (&TLS13, "broker"), (&TLS12, "other")] {
            let key = PrivateKeyDer::Pkcs8(issued.signing_key.serialize_der().into());
            let config = ServerConfig::builder_with_provider(trust.provider.clone())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_client_cert_verifier(verifier.clone())
                .with_single_cert(vec![issued.cert.der().clone()], key)
                .unwrap();
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let server = std::thread::spawn(move || {
                let mut connection = ServerConnection::new(Arc::new(config)).unwrap();
                connection.complete_io(&mut listener.accept().unwrap().0).is_ok()
            });
            let probed = trust.try_handshake(&address, name, Duration::from_secs(60));
            assert_eq!(probed.is_ok(), name == "broker", "{version:?}: {probed:?}");
            assert!(!server.join().unwrap());
        }
    }
}
