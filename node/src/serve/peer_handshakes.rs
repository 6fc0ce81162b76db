//! Tries a peer certificate and its roots on the other members, without using them for the cluster's connections.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{is_same_host, NodeId};
use cluster::transport::tls::{PeerIdentity, PeerMode, PeerTls, TlsConnector};
use cluster::transport::{PeerConnector, TcpConnector};
use cluster::Cluster;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the members that are unreachable, or with which either side rejects the other's certificate. Call it
/// on a blocking thread of the runtime.
pub fn failures(cluster: &Cluster, cluster_id: &str, identity: &PeerIdentity) -> BTreeSet<NodeId> {
    let (cluster, cluster_id, identity) = (cluster.clone(), cluster_id.to_owned(), identity.clone());
    let (sender, result) = oneshot::channel();
    Handle::current().spawn(async move { sender.send(try_all(&cluster, &cluster_id, identity).await) });
    // There is no result only while the node stops.
    result.blocking_recv().unwrap_or_default()
}

async fn try_all(cluster: &Cluster, cluster_id: &str, identity: PeerIdentity) -> BTreeSet<NodeId> {
    let (own, catalog) = (cluster.gateway().node, cluster.catalog());
    let peers = || catalog.present().filter(|(id, _)| !is_same_host(*id, own));
    let mut failed: BTreeSet<NodeId> = peers().map(|(id, _)| id).collect();
    let Ok(tls) = PeerTls::new(cluster_id, own, identity, PeerMode::Require) else {
        return failed;
    };
    let connector = Arc::new(TlsConnector::new(TcpConnector::default(), Arc::new(tls)));
    let mut attempts = JoinSet::new();
    for (peer, record) in peers() {
        let (connector, address) = (connector.clone(), record.peer.clone());
        attempts.spawn(async move { connects(&connector, peer, &address).await.then_some(peer) });
    }
    for peer in attempts.join_all().await.into_iter().flatten() {
        failed.remove(&peer);
    }
    failed
}

async fn connects(connector: &TlsConnector, peer: NodeId, address: &str) -> bool {
    let Ok(Ok(addresses)) = timeout(TIMEOUT, tokio::net::lookup_host(address)).await else {
        return false;
    };
    for address in addresses {
        let handshake = async {
            let mut stream = connector.dial(peer, address).await?;
            stream.shutdown().await?;
            // In TLS 1.3, the server rejects a certificate after the client has finished its handshake.
            match stream.read_u8().await {
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
                _ => Ok(()),
            }
        };
        if matches!(timeout(TIMEOUT, handshake).await, Ok(Ok(()))) {
            return true;
        }
    }
    false
}
