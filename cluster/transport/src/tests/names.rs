//! Tests of peers addressed by host name, which is resolved on every dial.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener as StdListener};
use std::sync::{Arc, Mutex};

use actor_types::id::NodeId;
use bytes::Bytes;
use cluster_base::address::NodeAddress;
use futures::future::BoxFuture;
use futures::FutureExt;

use crate::testing::*;
use crate::*;

/// A TCP connector with test-controlled name resolution. Lookups of unknown names never complete.
#[derive(Default)]
struct FakeDnsConnector {
    tcp: TcpConnector,
    known: Mutex<BTreeMap<String, Vec<IpAddr>>>,
}

impl FakeDnsConnector {
    fn set_addresses(&self, host: &str, addresses: &[SocketAddr]) {
        let addresses = addresses.iter().map(SocketAddr::ip).collect();
        self.known.lock().unwrap().insert(host.to_owned(), addresses);
    }
}

impl PeerConnector for FakeDnsConnector {
    fn dial(&self, peer: NodeId, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        self.tcp.dial(peer, address)
    }

    fn lookup(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> {
        let found = self.known.lock().unwrap().get(host).cloned();
        async move {
            match found {
                Some(found) if found.is_empty() => Err(io::Error::other("no such name")),
                Some(found) => Ok(found),
                None => std::future::pending().await,
            }
        }
        .boxed()
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn PeerListener>> {
        self.tcp.listen(address)
    }
}

/// Starts node 1, which addresses node 2 by the host name `two` and this port.
fn start_with_named_peer(hosts: &Arc<FakeDnsConnector>, port: u16) -> TransportTestNode {
    let (listener, at) = bind_loopback();
    drop(listener);
    let mut config = config(1, 11, at, &[]);
    let host = "two".to_owned();
    config.peers = vec![(2, NodeAddress::Named { host, port })];
    start_with(hosts.clone(), config, Arc::new(MemoryPeerLedger::default()))
}

/// Another address with the same port.
fn other_address(port: u16, last: u8) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::new(127, 2, 0, last), port))
}

#[tokio::test]
async fn peer_is_found_after_address_change() {
    let hosts = Arc::<FakeDnsConnector>::default();
    let (listener, at) = bind_loopback();
    hosts.set_addresses("two", &[]);
    let one = start_with_named_peer(&hosts, at.port());
    let two = start_on(listener, config(2, 21, at, &[(1, one.at)]));
    two.connected_to(1).await;
    assert_eq!(one.transport.boot_of(2), None, "the name does not resolve yet");
    hosts.set_addresses("two", &[at]);
    one.connected_to(2).await;

    drop(two);
    eventually("the process is known to be gone", || {
        one.recorded.events_of(2).contains(&PeerEvent::ProcessGone)
    })
    .await;
    let moved = other_address(at.port(), 1);
    hosts.set_addresses("two", &[moved]);
    let listener = StdListener::bind(moved).unwrap();
    let _two = start_on(listener, config(2, 22, moved, &[(1, one.at)]));
    one.connected_to(2).await;
    assert_eq!(one.transport.boot_of(2), Some(22));
}

#[tokio::test]
async fn any_address_suffices_and_cache_covers_resolver_outage() {
    let hosts = Arc::<FakeDnsConnector>::default();
    let (listener, at) = bind_loopback();
    hosts.set_addresses("two", &[other_address(at.port(), 2), at, other_address(at.port(), 3)]);
    let one = start_with_named_peer(&hosts, at.port());
    let two = start_on(listener, config(2, 21, at, &[(1, one.at)]));
    one.connected_to(2).await;
    hosts.known.lock().unwrap().clear();
    drop(two);
    eventually("an exited process is distinguished from an unreachable one", || {
        one.recorded.events_of(2).contains(&PeerEvent::ProcessGone)
    })
    .await;
    let _two = start(config(2, 22, at, &[(1, one.at)]));
    eventually("the peer reconnects", || one.transport.boot_of(2) == Some(22)).await;
    one.connected_to(2).await;
    assert_eq!(one.echo(2, "here").await, Ok(Bytes::from_static(b"here")));
}

/// The system resolver's result for `localhost` must include 127.0.0.1.
#[tokio::test]
async fn system_resolver_resolves_localhost() {
    let connector = TcpConnector::default();
    let found = connector.lookup("localhost").await.unwrap();
    assert!(found.contains(&IpAddr::V4(Ipv4Addr::LOCALHOST)), "{found:?}");
}
