//! Configuration of the HTTP server. Ranges are validated here; `node::config` handles files and keys.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use cluster::config::ClusterSecret;
use futures::future::LocalBoxFuture;
use node_archive::Archive;
use node_auth::identity::HubHosts;
use node_auth::login::LoginGuard;
use node_auth::provisioning::Registrar;
use node_auth::proxy::TrustedProxies;
use node_auth::tls::ServerTls;
use node_auth::websockets::WebSocketAcceptor;
use node_backend::Backend;
use node_backup::export::BackupExporter;
use node_backup::BackupService;
use node_base::audit::AuditBuffer;
use node_base::limiter::ShardLimiters;
use node_config::destinations::{Destination, Destinations};
use node_erasure::ErasureService;
use node_images::ImageServer;
use node_sql::SqlService;

use super::seal::SessionCookieCipher;

/// The operator's bearer token. It is redacted in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct OperatorToken(String);

impl OperatorToken {
    /// Returns `None` if the text is empty or not valid in an `Authorization` header.
    pub fn new(text: impl Into<String>) -> Option<Self> {
        let text = text.into();
        let fits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic());
        fits.then_some(Self(text))
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for OperatorToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(…)")
    }
}

/// Sends a test notification for a tenant. The error is the reason, without secrets.
pub type DestinationTest =
    fn(Arc<dyn Backend>, TenantId, Arc<Destination>) -> LocalBoxFuture<'static, Result<(), String>>;

#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The operator's bearer token. If `None`, only API tokens are accepted.
    pub token: Option<OperatorToken>,
    /// HTTP worker threads, separate from the device arbiters. Default 1; 1..=16.
    pub workers: usize,
    /// Maximum open connections across all workers; further ones wait in the backlog. Default 1024; 1..=65536.
    pub connections_max: usize,
    /// Maximum live event subscribers; further ones get 429. Default 128; 1..=10,000.
    pub event_subscribers_max: usize,
    /// Maximum bytes of large responses that clients have not read; further requests get 429. Default 128 MiB; 16
    /// MiB..=64 GiB.
    pub response_bytes_max: usize,
    /// How long a client may leave a response unread. Default 30 s; 1 s..=1 h.
    pub slow_reader_timeout: Duration,
    /// Maximum size of a request body; larger ones get 413. Default 256 KiB; 1 KiB..=2 MiB.
    pub body_bytes_max: usize,
    /// Timeout for the request headers, and separately for the body. Default 10 s; 1 s..=60 s (the library's clock has
    /// a resolution of 500 ms, so less would cause spurious timeouts).
    pub request_timeout: Duration,
    /// Idle time after which a connection is closed. Default 75 s; 1 s..=10 min.
    pub keep_alive: Duration,
    /// Deadline of a request that specifies none. Default 10 s; 100 ms..=60 s.
    pub deadline: Duration,
    /// How long shutdown waits for requests in flight. Default 10 s; 1 s..=60 s.
    pub stop_timeout: Duration,
    /// The optional TLS listener.
    pub tls: Option<HttpTls>,
    /// Load balancers that may report the address of a client. Default: none.
    pub proxies: TrustedProxies,
    /// Verifies the passwords of devices, together with MQTT. Default: a separate guard.
    pub logins: LoginGuard,
    /// Per-shard concurrency limiters, shared with MQTT. Default: separate limiters for 16 shards.
    pub limiters: Arc<ShardLimiters>,
    /// Audit buffer for denied requests and operations on this node. Default: a separate buffer.
    pub audit: Arc<AuditBuffer>,
    /// Handles device self-registration; `None` if provisioning is disabled.
    pub registrar: Option<Arc<Registrar>>,
    /// Host names by which Azure clients reach the cluster. Default: none.
    pub hub: HubHosts,
    /// The CAs of `tls.device_roots_file`. Default: none.
    pub device_roots: node_auth::tls::DeviceTrustStore,
    /// `None` disables single sign-on.
    pub oidc: Option<Arc<crate::OidcProvider>>,
    /// `None` disables file upload.
    pub uploads: Option<Arc<node_uploads::UploadStore>>,
    /// The backup service, if backups are enabled.
    pub backups: Option<Arc<BackupService>>,
    /// `None` if the node is quarantined.
    pub data_services: Option<DataServices>,
    /// Serves firmware images; `None` if unavailable.
    pub images: Option<Arc<ImageServer>>,
    /// Data source for CLI commands that write a backup themselves.
    pub origin: Option<BackupExporter>,
    /// Destinations available to routes. Default: none.
    pub destinations: Arc<Destinations>,
    /// Sends test notifications. Default: none, so destination tests fail.
    pub destination_test: Option<DestinationTest>,
    /// Seals the tokens stored in browser cookies. Default: derived from an empty cluster secret.
    pub seal: Arc<SessionCookieCipher>,
    /// While this is set, `/readyz` fails; other requests are served. Default: not set.
    pub starting: Arc<AtomicBool>,
}

/// The services that archive, query, erase and replicate stored data.
#[derive(Clone)]
pub struct DataServices {
    pub cluster: cluster::Cluster,
    pub archive: Archive,
    pub sql: SqlService,
    pub erasures: ErasureService,
    pub test_runs: node_test_runs::TestRunService,
    pub stamps: Arc<node_regions::StampService>,
    pub link: node_link::LinkServer,
    pub edges: crate::EdgeServices,
}

impl fmt::Debug for DataServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataServices").finish_non_exhaustive()
    }
}

/// The HTTP/1.1 over TLS listener. Its connections count towards `connections_max`.
#[derive(Clone, Debug)]
pub struct HttpTls {
    /// Port 0 selects a free port.
    pub listen: SocketAddr,
    pub tls: Arc<ServerTls>,
    /// Timeout from accepting a connection to the end of the handshake.
    pub handshake_timeout: Duration,
    /// Handler for device WebSocket connections on this port, if any.
    pub websockets: Option<Arc<dyn WebSocketAcceptor>>,
}

/// A setting outside its range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("http.{key}: {given} is outside the range {range}")]
pub struct BadHttpConfig {
    pub key: &'static str,
    pub given: String,
    pub range: String,
}

impl HttpConfig {
    /// Creates a configuration with default values.
    pub fn new(listen: SocketAddr, token: impl Into<Option<OperatorToken>>) -> Self {
        Self {
            listen,
            token: token.into(),
            workers: 1,
            connections_max: 1024,
            event_subscribers_max: 128,
            response_bytes_max: 128 << 20,
            slow_reader_timeout: Duration::from_secs(30),
            body_bytes_max: 256 * 1024,
            request_timeout: Duration::from_secs(10),
            keep_alive: Duration::from_secs(75),
            deadline: Duration::from_secs(10),
            stop_timeout: Duration::from_secs(10),
            tls: None,
            proxies: TrustedProxies::default(),
            logins: LoginGuard::default(),
            limiters: ShardLimiters::new(16),
            audit: AuditBuffer::new(),
            registrar: None,
            device_roots: Default::default(),
            oidc: None,
            uploads: None,
            hub: HubHosts::default(),
            backups: None,
            data_services: None,
            images: None,
            origin: None,
            destinations: Arc::default(),
            destination_test: None,
            seal: Arc::new(SessionCookieCipher::derived_from(&ClusterSecret(Vec::new()))),
            starting: Arc::default(),
        }
    }

    pub fn check(&self) -> Result<(), BadHttpConfig> {
        check_count("workers", self.workers, 1, 16)?;
        check_count("connections_max", self.connections_max, 1, 65_536)?;
        check_count("event_subscribers_max", self.event_subscribers_max, 1, 10_000)?;
        check_count("body_bytes_max", self.body_bytes_max, 1024, 2 * 1024 * 1024)?;
        check_count("response_bytes_max", self.response_bytes_max, 16 << 20, 1 << 36)?;
        check_millis("slow_reader_timeout", self.slow_reader_timeout, 1_000, 3_600_000)?;
        check_millis("request_timeout", self.request_timeout, 1_000, 60_000)?;
        check_millis("keep_alive", self.keep_alive, 1_000, 600_000)?;
        check_millis("deadline", self.deadline, 100, 60_000)?;
        check_millis("stop_timeout", self.stop_timeout, 1_000, 60_000)
    }
}

fn check_count(key: &'static str, given: usize, min: usize, max: usize) -> Result<(), BadHttpConfig> {
    if (min..=max).contains(&given) {
        return Ok(());
    }
    Err(BadHttpConfig {
        key,
        given: given.to_string(),
        range: format!("{min} to {max}"),
    })
}

fn check_millis(key: &'static str, given: Duration, min: u64, max: u64) -> Result<(), BadHttpConfig> {
    if (Duration::from_millis(min)..=Duration::from_millis(max)).contains(&given) {
        return Ok(());
    }
    Err(BadHttpConfig {
        key,
        given: format!("{given:?}"),
        range: format!("{min} ms to {max} ms"),
    })
}
