//! Server TLS configuration for all client listeners, with one certificate that can be replaced at runtime.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::pki_types::CertificateDer;
use rustls::server::{ClientHello, ResolvesServerCert, ServerSessionMemoryCache};
use rustls::sign::CertifiedKey;
use rustls::{Error, ServerConfig};

use super::proof::ProofOfPossession;
use super::{provider, TlsIdentity};

/// Size of the session cache for TLS 1.2 clients without ticket support. Each entry holds the client's certificate
/// chain.
const SESSIONS_MAX: usize = 1_024;

/// Shared by all listeners of a node.
pub struct ServerTls {
    current: Arc<ReloadableCertResolver>,
    issuers: RwLock<Vec<CertificateDer<'static>>>,
    mqtt: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
}

impl ServerTls {
    pub fn new(identity: TlsIdentity) -> Result<Self, Error> {
        let current = Arc::new(ReloadableCertResolver(RwLock::new(identity)));
        let provider = provider();
        let verifier = Arc::new(ProofOfPossession::new(provider.clone()));
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(current.clone());
        // Tickets need no per-session state, and their keys survive a reload.
        config.ticketer = rustls::crypto::ring::Ticketer::new()?;
        config.send_tls13_tickets = 1;
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
        let mut http = config.clone();
        http.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        Ok(Self {
            current,
            issuers: RwLock::default(),
            // No ALPN, so that clients that request a protocol (`mqtt`, `x-amzn-mqtt-ca`) are also accepted.
            mqtt: Arc::new(config),
            http: Arc::new(http),
        })
    }

    /// Replaces the certificate for new connections.
    pub fn replace(&self, identity: TlsIdentity) {
        *self.current.0.write().unwrap_or_else(PoisonError::into_inner) = identity;
    }

    pub fn identity(&self) -> TlsIdentity {
        self.current.get()
    }

    /// The CA certificates with which a client can verify the listeners.
    pub fn issuers(&self) -> Vec<CertificateDer<'static>> {
        self.issuers.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_issuers(&self, issuers: Vec<CertificateDer<'static>>) {
        *self.issuers.write().unwrap_or_else(PoisonError::into_inner) = issuers;
    }

    /// For MQTT and MQTT over WebSocket.
    pub fn mqtt(&self) -> Arc<ServerConfig> {
        self.mqtt.clone()
    }

    /// For Kafka, which does not use ALPN.
    pub fn kafka(&self) -> Arc<ServerConfig> {
        self.mqtt.clone()
    }

    /// For AMQP, which does not use ALPN.
    pub fn amqp(&self) -> Arc<ServerConfig> {
        self.mqtt.clone()
    }

    /// For HTTP/1.1.
    pub fn http(&self) -> Arc<ServerConfig> {
        self.http.clone()
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServerTls").field(&self.identity()).finish()
    }
}

/// Serves the current certificate regardless of SNI. Clients detect a name mismatch themselves.
struct ReloadableCertResolver(RwLock<TlsIdentity>);

impl ReloadableCertResolver {
    fn get(&self) -> TlsIdentity {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl fmt::Debug for ReloadableCertResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

impl ResolvesServerCert for ReloadableCertResolver {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().unwrap_or_else(PoisonError::into_inner).key.clone())
    }
}
