//! Finds the address of a client behind a load balancer, from the PROXY protocol or `X-Forwarded-For`
//! (`docs/internals/adr/0118`).
//!
//! Each mechanism has its own list of networks: a TCP proxy passes on whatever HTTP headers its client sends.

mod forwarded;
mod header;
mod networks;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use cluster::slo::is_probe_source;
use node_base::client_address::{AddressSource, ClientAddress};
use node_base::observe::metrics::names;
use tokio::net::TcpStream;

pub use self::header::skip_proxy_header;
use self::header::ProxyHeaderError;
pub use self::networks::{parse_network, ProxyNetworks};

pub const FORWARDED_FOR: &str = "x-forwarded-for";

/// The `[proxy]` section of the configuration.
#[derive(Clone, Debug, Default)]
pub struct ProxySettings {
    /// Proxies that must send a PROXY header.
    pub protocol: ProxyNetworks,
    /// Proxies that append to `X-Forwarded-For`.
    pub forwarded: ProxyNetworks,
    pub header_timeout: Duration,
}

/// The current settings, shared by all listeners. By default, no proxy is trusted.
#[derive(Clone, Debug, Default)]
pub struct TrustedProxies(Arc<RwLock<ProxySettings>>);

impl TrustedProxies {
    pub fn set(&self, settings: ProxySettings) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = settings;
    }

    /// Returns the client of a new connection, after reading the PROXY header if `peer` must send one. `listener` is
    /// a key of `[listen]`. Returns `None` if the connection must be closed.
    pub async fn accept(
        &self,
        listener: &'static str,
        stream: &mut TcpStream,
        peer: SocketAddr,
    ) -> Option<ClientAddress> {
        let timeout = {
            let settings = self.settings();
            if !settings.protocol.applies(listener, peer.ip()) {
                let is_proxy = settings.protocol.contains(peer.ip()) || settings.forwarded.contains(peer.ip());
                let source = if is_proxy {
                    AddressSource::Proxy
                } else {
                    AddressSource::Direct
                };
                return Some(ClientAddress::new(peer, source));
            }
            settings.header_timeout
        };
        let read = Box::pin(tokio::time::timeout(timeout, header::read(stream))).await;
        let (result, client) = match read.unwrap_or(Err(ProxyHeaderError::Timeout)) {
            Ok(Some(client)) => ("proxied", Some(ClientAddress::new(client, AddressSource::Proxy))),
            Ok(None) => ("local", Some(ClientAddress::new(peer, AddressSource::Undisclosed))),
            Err(error) => {
                log_rejection(listener, peer, error);
                (error.label(), None)
            }
        };
        if !is_probe_source(peer) {
            metrics::counter!(names::PROXY_HEADERS, "listener" => listener, "result" => result).increment(1);
        }
        client
    }

    /// Returns the client of an HTTP request from `peer`: the rightmost hop that is not a trusted proxy. `values` are
    /// the request's `X-Forwarded-For` headers in order.
    pub fn forwarded_client<'a>(
        &self,
        listener: &str,
        peer: ClientAddress,
        values: impl DoubleEndedIterator<Item = &'a [u8]>,
    ) -> ClientAddress {
        let trusted = &self.settings().forwarded;
        if peer.source == AddressSource::Undisclosed || !trusted.applies(listener, peer.ip()) {
            return peer;
        }
        let mut client = peer.socket();
        for hop in forwarded::hops_from_right(values) {
            client = hop;
            if !trusted.contains(hop.ip()) {
                break;
            }
        }
        ClientAddress::new(client, AddressSource::Proxy)
    }

    fn settings(&self) -> RwLockReadGuard<'_, ProxySettings> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Warns once a minute, because a misconfigured load balancer fails every connection.
fn log_rejection(listener: &str, peer: SocketAddr, error: ProxyHeaderError) {
    static WARNED_IN_MINUTE: AtomicU64 = AtomicU64::new(0);
    let minute = node_base::clock::now().0 / 60_000;
    if error != ProxyHeaderError::Closed && WARNED_IN_MINUTE.swap(minute, Ordering::Relaxed) != minute {
        tracing::warn!(
            listener, %peer, why = error.label(),
            "failed to read a PROXY header; enable the protocol on the load balancer, or remove the address from \
             proxy.protocol_networks"
        );
    }
}
