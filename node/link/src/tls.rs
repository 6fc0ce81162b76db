//! The link's keys, and TLS configurations that authenticate by them (RFC 7250).

use std::sync::Arc;

use cluster::config::ClusterSecret;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::{self, ring, CryptoProvider};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};

const ALPN: &[u8] = b"holdfast-link/1";
/// What precedes the seed in a PKCS #8 document for Ed25519 (RFC 8410).
const PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

type Verdict<T> = Result<T, Error>;

/// The same on every node of a stamp.
pub struct LinkKey(Arc<CertifiedKey>);

impl LinkKey {
    pub fn derive(secret: &ClusterSecret, salt: &[u8; 32]) -> Self {
        let seed = node_auth::keys::derive_key(secret, &format!("stamp link {}", cluster::catalog::token::hex(salt)));
        Self::from_seed(seed.as_ref())
    }

    /// `seed` has 32 bytes.
    pub fn from_seed(seed: &[u8]) -> Self {
        let document = PrivatePkcs8KeyDer::from([&PKCS8_PREFIX, seed].concat());
        let key = ring::sign::any_eddsa_type(&document).expect("any 32 bytes are an Ed25519 seed");
        let public = key.public_key().expect("ring exports Ed25519 public keys").to_vec();
        Self(Arc::new(CertifiedKey::new(vec![public.into()], key)))
    }

    pub fn public_key(&self) -> Vec<u8> {
        self.0.cert[0].to_vec()
    }

    /// Accepts only a server that has the private key of `expected`.
    pub fn client_config(&self, expected: Vec<u8>) -> Arc<ClientConfig> {
        let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut config = builder
            .expect("ring supports TLS 1.3")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerCheck(Some(expected))))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(self.0.clone())));
        (config.alpn_protocols, config.resumption) = (vec![ALPN.to_vec()], Resumption::disabled());
        Arc::new(config)
    }

    /// Accepts any client that proves a key. The caller decides what that key may do.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
        let mut config = builder
            .expect("ring supports TLS 1.3")
            .with_client_cert_verifier(Arc::new(ClientCheck))
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(self.0.clone())));
        (config.alpn_protocols, config.send_tls13_tickets) = (vec![ALPN.to_vec()], 0);
        Arc::new(config)
    }
}

/// For an `https://` URL. Without `roots` it accepts any certificate, because it carries only the inner TLS stream: the
/// two sides need not trust each other's CAs, and an expired certificate does not stop the link.
pub fn outer_config(roots: Vec<CertificateDer<'static>>) -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("ring supports the default versions");
    if !roots.is_empty() {
        let mut store = rustls::RootCertStore::empty();
        store.add_parsable_certificates(roots);
        return Arc::new(builder.with_root_certificates(store).with_no_client_auth());
    }
    Arc::new(
        builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerCheck(None)))
            .with_no_client_auth(),
    )
}

fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

fn verify_raw(message: &[u8], key: &[u8], signature: &DigitallySignedStruct) -> Verdict<HandshakeSignatureValid> {
    let algorithms = provider().signature_verification_algorithms;
    crypto::verify_tls13_signature_with_raw_key(message, &SubjectPublicKeyInfoDer::from(key), signature, &algorithms)
}

/// The expected raw key, or `None` for any certificate.
#[derive(Debug)]
struct ServerCheck(Option<Vec<u8>>);

impl ServerCertVerifier for ServerCheck {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verdict<ServerCertVerified> {
        if self.0.as_ref().is_none_or(|expected| expected[..] == presented[..]) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        crypto::verify_tls12_signature(
            message,
            presented,
            signature,
            &provider().signature_verification_algorithms,
        )
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        match self.0 {
            Some(_) => verify_raw(message, presented, signature),
            None => crypto::verify_tls13_signature(
                message,
                presented,
                signature,
                &provider().signature_verification_algorithms,
            ),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider().signature_verification_algorithms.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        self.0.is_some()
    }
}

#[derive(Debug)]
struct ClientCheck;

impl ClientCertVerifier for ClientCheck {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Verdict<ClientCertVerified> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        Err(Error::General("the link requires TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        verify_raw(message, presented, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
