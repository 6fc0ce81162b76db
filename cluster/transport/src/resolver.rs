//! Resolves peer host names. Every dial triggers a lookup, because a host's address may change. The last result is
//! cached as a fallback for when the resolver is unavailable.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cluster_base::address::NodeAddress;
use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::connector::{ByteStream, PeerConnector};

/// Lookup timeout when a cached result exists. A slow DNS server must not make an exited process look merely
/// unreachable.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

type HostLookupResult = Result<Vec<IpAddr>, Arc<io::Error>>;
type SharedLookup = Shared<BoxFuture<'static, HostLookupResult>>;

#[derive(Default)]
pub struct HostResolver {
    hosts: Mutex<BTreeMap<String, HostEntry>>,
}

#[derive(Default)]
struct HostEntry {
    last: Option<Vec<IpAddr>>,
    /// The lookup in progress. There is at most one, because it may take many seconds and outlive a dial.
    pending_lookup: Option<SharedLookup>,
}

impl HostResolver {
    /// # Errors
    /// `NotFound` if the name has not resolved since startup.
    pub async fn resolve(
        self: &Arc<Self>,
        connector: &Arc<dyn PeerConnector>,
        address: &NodeAddress,
    ) -> io::Result<Vec<SocketAddr>> {
        let (host, port) = match address {
            NodeAddress::At(address) => return Ok(vec![*address]),
            NodeAddress::Named { host, port } => (host, *port),
        };
        let (last, pending_lookup) = self.start_lookup(connector, host);
        let found = match last {
            None => pending_lookup.await,
            // A stale address is safe to try, because the handshake authenticates the peer.
            Some(last) => match tokio::time::timeout(LOOKUP_TIMEOUT, pending_lookup).await {
                Ok(Ok(found)) => Ok(found),
                Ok(Err(_)) | Err(_) => Ok(last),
            },
        };
        let found = found.map_err(|error| {
            let reason = format!("failed to resolve host name {host}: {error}");
            io::Error::new(io::ErrorKind::NotFound, reason)
        })?;
        Ok(found.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    fn start_lookup(
        self: &Arc<Self>,
        connector: &Arc<dyn PeerConnector>,
        host: &str,
    ) -> (Option<Vec<IpAddr>>, SharedLookup) {
        let mut hosts = self.hosts();
        let entry = hosts.entry(host.to_owned()).or_default();
        if let Some(pending_lookup) = &entry.pending_lookup {
            return (entry.last.clone(), pending_lookup.clone());
        }
        let (resolver, name, lookup) = (self.clone(), host.to_owned(), connector.lookup(host));
        let pending_lookup = async move {
            let found = lookup.await.map_err(Arc::new);
            if let Some(entry) = resolver.hosts().get_mut(&name) {
                entry.pending_lookup = None;
                entry.last = found.as_ref().ok().cloned().or(entry.last.take());
            }
            found
        };
        let pending_lookup = pending_lookup.boxed().shared();
        entry.pending_lookup = Some(pending_lookup.clone());
        // Spawn the lookup so that it completes even if the dialer gives up.
        tokio::spawn(pending_lookup.clone());
        (entry.last.clone(), pending_lookup)
    }

    fn hosts(&self) -> MutexGuard<'_, BTreeMap<String, HostEntry>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dials all `addresses` and returns the first stream. Reports a refusal only if all of them refuse, because one that
/// does not respond may be the right one.
pub async fn dial_any(
    connector: &Arc<dyn PeerConnector>,
    peer: u64,
    addresses: Vec<SocketAddr>,
) -> io::Result<Box<dyn ByteStream>> {
    let mut dialing: FuturesUnordered<_> = addresses.into_iter().map(|at| connector.dial(peer, at)).collect();
    let mut failure = io::Error::from(io::ErrorKind::NotFound);
    while let Some(outcome) = dialing.next().await {
        match outcome {
            Ok(stream) => return Ok(stream),
            Err(error)
                if failure.kind() == io::ErrorKind::NotFound || error.kind() != io::ErrorKind::ConnectionRefused =>
            {
                failure = error
            }
            Err(_) => {}
        }
    }
    Err(failure)
}
