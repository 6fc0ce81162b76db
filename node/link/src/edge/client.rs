//! The edge's side of the uplink: one connection for polls, and up to three for uploads and downloads.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use node_edge::protocol::EdgeError;
use node_edge::UplinkTransport;
use percent_encoding::{utf8_percent_encode, NON_ALPHANUMERIC};
use rustls::pki_types::CertificateDer;

use super::identity::key_hint;
use super::{EdgeAccess, PING_INTERVAL, SEND_CHUNK_BYTES, SILENCE_MAX};
use crate::connection::{Connection, Dialer};
use crate::tls::{self, LinkKey};
use crate::tunnel::{ProxyChoice, TrafficMeter, TunnelError, TunnelOptions};
use crate::HttpProxy;

const BULK_CONNECTIONS_MAX: usize = 3;
const CONTROL_CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Shorter than [`PING_INTERVAL`], so that an unused connection closes before it costs anything.
const BULK_IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const CONTROL_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How an edge reaches upstream.
#[derive(Clone)]
pub struct UplinkRoute {
    pub urls: Vec<String>,
    /// With the edge's private key as its secret.
    pub access: EdgeAccess,
    /// `None` follows the environment.
    pub proxy: Option<HttpProxy>,
    /// If there are any, the HTTPS certificate is verified too.
    pub roots: Vec<CertificateDer<'static>>,
}

#[derive(Default)]
struct UplinkPool {
    connections: Vec<Connection>,
    /// Selects the URL that a new connection tries first.
    failures: usize,
    /// Of the newest connection.
    access: Option<EdgeAccess>,
    meter: TrafficMeter,
}

pub struct UplinkClient {
    route: Box<dyn Fn() -> Result<UplinkRoute, String> + Send + Sync>,
    /// By `is_bulk`.
    pools: [Mutex<UplinkPool>; 2],
}

impl UplinkClient {
    /// `route` is called for each new connection, so a new key or URL needs no restart.
    pub fn new(route: impl Fn() -> Result<UplinkRoute, String> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            route: Box::new(route),
            pools: Default::default(),
        })
    }

    /// Sends a request over the connection for polls.
    pub async fn send(&self, request: Bytes) -> Result<Bytes, TunnelError> {
        self.connection(false)?.send(request).await
    }

    fn pool(&self, is_bulk: bool) -> MutexGuard<'_, UplinkPool> {
        self.pools[usize::from(is_bulk)]
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn connection(&self, is_bulk: bool) -> Result<Connection, String> {
        let mut pool = self.pool(is_bulk);
        if let Some(open) =
            Connection::least_loaded(&mut pool.connections, if is_bulk { BULK_CONNECTIONS_MAX } else { 1 })
        {
            return Ok(open);
        }
        let UplinkRoute {
            urls,
            access,
            proxy,
            roots,
        } = (self.route)()?;
        pool.access = Some(access.clone());
        let name = utf8_percent_encode(access.edge.device.as_str(), NON_ALPHANUMERIC);
        let (tenant, expected) = (access.edge.tenant.0, key_hint(&access.upstream_key));
        let dialer = Dialer {
            config: LinkKey::from_seed(&access.secret).client_config(access.upstream_key),
            wrong_key: "it is not the cluster that issued the token, or the edge was deleted and created again",
            connect_timeout: if is_bulk { SILENCE_MAX } else { CONTROL_CONNECT_TIMEOUT },
            idle_timeout: if is_bulk {
                BULK_IDLE_TIMEOUT
            } else {
                CONTROL_IDLE_TIMEOUT
            },
            tunnel: TunnelOptions {
                query: format!("edge={name}&tenant={tenant}&bulk={is_bulk}&expects={expected}&quiet=true"),
                url_key: "edge.upstream",
                https: tls::outer_config(roots),
                proxy: proxy.map_or(ProxyChoice::Environment, ProxyChoice::Fixed),
                ping_interval: PING_INTERVAL,
                silence_max: SILENCE_MAX,
                chunk_bytes: SEND_CHUNK_BYTES,
                meter: pool.meter.clone(),
            },
        };
        let connection = Connection::open((urls, pool.failures), dialer, &tokio::runtime::Handle::current());
        pool.connections.push(connection.clone());
        Ok(connection)
    }
}

impl UplinkTransport for UplinkClient {
    fn call(&self, request: Bytes, is_bulk: bool) -> BoxFuture<'static, Result<Bytes, EdgeError>> {
        let connection = self.connection(is_bulk);
        Box::pin(async move {
            let response = connection.map_err(EdgeError::Unavailable)?.send(request).await;
            response.map_err(|error| match error {
                TunnelError::OtherCluster(reason) => EdgeError::NotFound(reason),
                error => EdgeError::Unavailable(error.to_string()),
            })
        })
    }

    fn has_new_key(&self) -> bool {
        (self.route)().is_ok_and(|route| self.pool(false).access != Some(route.access))
    }

    fn take_traffic_bytes(&self) -> u64 {
        self.pool(false).meter.take()
    }

    fn reconnect(&self, is_bulk: bool) {
        let mut pool = self.pool(is_bulk);
        // A connection closes when its last call has ended.
        pool.connections.clear();
        pool.failures = pool.failures.wrapping_add(1);
    }
}
