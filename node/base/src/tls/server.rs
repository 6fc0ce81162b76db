//! The server's side of all outward TLS listeners: one certificate, exchanged while they run.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use rustls::server::{ClientHello, ResolvesServerCert, ServerSessionMemoryCache};
use rustls::sign::CertifiedKey;
use rustls::{Error, ServerConfig};

use super::proof::ProofOfPossession;
use super::{provider, TlsIdentity};

/// Sessions of TLS 1.2 clients that take no tickets, remembered for resumption. Each holds the
/// chain that its client showed.
const SESSIONS_MAX: usize = 1_024;

/// Shared by all listeners of a node.
pub struct ServerTls {
    current: Arc<ReloadableCertResolver>,
    mqtt: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
}

impl ServerTls {
    /// # Errors
    /// The cryptography gives no ticket keys.
    pub fn new(identity: TlsIdentity) -> Result<Self, Error> {
        let current = Arc::new(ReloadableCertResolver(RwLock::new(identity)));
        let provider = provider();
        let verifier = Arc::new(ProofOfPossession::new(provider.clone()));
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(current.clone());
        // Nothing has to be kept per session, and a reload leaves the keys alone.
        config.ticketer = rustls::crypto::ring::Ticketer::new()?;
        config.send_tls13_tickets = 1;
        config.session_storage = ServerSessionMemoryCache::new(SESSIONS_MAX);
        let mut http = config.clone();
        http.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Self {
            current,
            // No ALPN: clients that name a protocol (`mqtt`, `x-amzn-mqtt-ca`) are let in as well.
            mqtt: Arc::new(config),
            http: Arc::new(http),
        })
    }

    /// Whoever connects from now on meets this certificate.
    pub fn replace(&self, identity: TlsIdentity) {
        *self.current.0.write().unwrap_or_else(PoisonError::into_inner) = identity;
    }

    pub fn identity(&self) -> TlsIdentity {
        self.current.get()
    }

    /// For MQTT, bare or in a WebSocket.
    pub fn mqtt(&self) -> Arc<ServerConfig> {
        self.mqtt.clone()
    }

    /// For Kafka's protocol, whose clients name none.
    pub fn kafka(&self) -> Arc<ServerConfig> {
        self.mqtt.clone()
    }

    /// For AMQP; likewise.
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

/// The certificate of the next handshake, whatever name the client asks for: who asks for another
/// one finds out that it is not there.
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
