//! Sends requests to other stamps over pooled connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use cluster::config::ClusterSecret;
use futures::future::BoxFuture;
use node_regions::{LinkCall, LinkTransport};
use tokio::runtime::Handle;

use crate::connection::{Connection, Dialer};
use crate::tls::{self, LinkKey};
use crate::tunnel::{ProxyChoice, TrafficMeter, TunnelError, TunnelOptions};
use crate::PING_INTERVAL;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The HTTP server's send buffer limits one connection to about 256 KiB per round trip.
const BULK_CONNECTIONS_MAX: usize = 8;
/// Short enough to renew a lease through another node.
const CONTROL_SILENCE_MAX: Duration = Duration::from_millis(3_000);
const BULK_SILENCE_MAX: Duration = Duration::from_secs(6);

/// This stamp's salt, the other stamp's key, and whether the connections are for bulk transfers.
type PoolKey = ([u8; 32], Vec<u8>, bool);

#[derive(Default)]
struct Pools {
    connections: BTreeMap<PoolKey, Vec<Connection>>,
    /// Selects the URL that a new connection tries first.
    opened: usize,
}

#[derive(Clone)]
pub struct LinkClient {
    secret: ClusterSecret,
    runtime: Handle,
    pools: Arc<Mutex<Pools>>,
}

impl LinkClient {
    /// The connections run on `runtime`.
    pub fn new(secret: ClusterSecret, runtime: Handle) -> Self {
        Self {
            secret,
            runtime,
            pools: Arc::default(),
        }
    }

    async fn send(&self, call: &LinkCall) -> Result<Bytes, TunnelError> {
        self.connection(call).send(call.request.clone()).await
    }

    /// The least loaded connection, or a new one if all are busy.
    fn connection(&self, call: &LinkCall) -> Connection {
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let Pools { connections, opened } = &mut *pools;
        connections.retain(|_, pool| pool.iter().any(Connection::is_open));
        let pool = connections
            .entry((call.salt, call.public_key.clone(), call.is_bulk))
            .or_default();
        if let Some(open) = Connection::least_loaded(pool, if call.is_bulk { BULK_CONNECTIONS_MAX } else { 1 }) {
            return open;
        }
        let silence_max = if call.is_bulk {
            BULK_SILENCE_MAX
        } else {
            CONTROL_SILENCE_MAX
        };
        let dialer = Dialer {
            config: LinkKey::derive(&self.secret, &call.salt).client_config(call.public_key.clone()),
            wrong_key: "it has another key; if it was rebuilt or its cluster secret has changed, link it again",
            connect_timeout: silence_max,
            idle_timeout: IDLE_TIMEOUT,
            tunnel: TunnelOptions {
                // Only for proxies and their logs.
                query: format!("from={}&bulk={}", call.caller, call.is_bulk),
                url_key: "stamp.url",
                https: tls::outer_config(Vec::new()),
                proxy: ProxyChoice::Direct,
                ping_interval: PING_INTERVAL,
                silence_max,
                chunk_bytes: crate::CHUNK_BYTES,
                meter: TrafficMeter::default(),
            },
        };
        let connection = Connection::open((call.urls.clone(), *opened), dialer, &self.runtime);
        *opened = opened.wrapping_add(1);
        pool.push(connection.clone());
        connection
    }
}

impl LinkTransport for LinkClient {
    fn public_key(&self, salt: &[u8; 32]) -> Vec<u8> {
        LinkKey::derive(&self.secret, salt).public_key()
    }

    fn connected_url(&self, public_key: &[u8]) -> Option<String> {
        let pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        let mut of_stamp = pools.connections.iter().filter(|((_, key, _), _)| key == public_key);
        of_stamp.find_map(|(_, pool)| pool.iter().find_map(Connection::url).cloned())
    }

    fn call(&self, call: LinkCall) -> BoxFuture<'static, Result<Bytes, String>> {
        let client = self.clone();
        Box::pin(async move {
            let response = match client.send(&call).await {
                // The other node is stopping, or had only granted one request. All requests are safe to repeat.
                Err(TunnelError::Closed) => client.send(&call).await,
                response => response,
            };
            response.map_err(|error| error.to_string())
        })
    }
}
