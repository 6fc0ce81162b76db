//! The probe's TLS handshake. It does not know which names and CAs the devices trust, so it expects the node's own
//! certificate, and checks that it is valid now.

use std::io;
use std::sync::Arc;

use node_auth::tls::{provider, ServerTls, TlsIdentity};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::TlsConnector;

#[derive(Debug)]
struct OwnCertificateVerifier {
    identity: TlsIdentity,
    algorithms: WebPkiSupportedAlgorithms,
}

/// A new configuration has no session to resume, so each handshake is a full one.
pub async fn connect(server: &ServerTls, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
    let provider = provider();
    let verifier = OwnCertificateVerifier {
        identity: server.identity(),
        algorithms: provider.signature_verification_algorithms,
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    let name = ServerName::from(stream.peer_addr()?.ip());
    TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

impl ServerCertVerifier for OwnCertificateVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let (facts, now_secs) = (&self.identity.facts, (node_base::clock::now().0 / 1000) as i64);
        if self.identity.key.cert.first().is_none_or(|own| own[..] != leaf[..]) {
            Err(CertificateError::UnknownIssuer.into())
        } else if now_secs > facts.not_after {
            Err(CertificateError::Expired.into())
        } else if now_secs < facts.not_before {
            Err(CertificateError::NotValidYet.into())
        } else {
            Ok(ServerCertVerified::assertion())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
