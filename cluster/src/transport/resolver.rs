//! Which IP addresses are behind the name of a peer's host: looked up for each dial, because a host
//! may come back elsewhere, and remembered for when nobody can be asked.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::connector::{ByteStream, PeerConnector};
use crate::address::NodeAddress;

/// How long an answer is awaited where a former one is known: a slow server of names must not make a
/// dead process look like a lost one.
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
    /// One at a time: it may take many seconds, and dialing does not wait for its end.
    pending_lookup: Option<SharedLookup>,
}

impl HostResolver {
    /// # Errors
    /// `NotFound`: the name has no address, and never had one since start.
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
            // Better an old address than none: whoever answers there has to prove who it is.
            Some(last) => match tokio::time::timeout(LOOKUP_TIMEOUT, pending_lookup).await {
                Ok(Ok(found)) => Ok(found),
                Ok(Err(_)) | Err(_) => Ok(last),
            },
        };
        let found = found.map_err(|error| {
            let reason = format!("{host} is not known as a name: {error}");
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
        // Whoever dials may give up before it ends.
        tokio::spawn(pending_lookup.clone());
        (entry.last.clone(), pending_lookup)
    }

    fn hosts(&self) -> MutexGuard<'_, BTreeMap<String, HostEntry>> {
        self.hosts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The first stream that one of `addresses` gives. That all refuse is told as a refusal; one that
/// does not answer may be the right one.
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
