//! Temporary clusters that are linked as stamps, with a round trip of 150 ms between them.

mod proxy;

use std::net::{Ipv4Addr, SocketAddr};

use node_api::stamps::{CreateInvitationBody, LinkStampBody};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::harness::{ClusterLauncher, HarnessError, Interrupt};
use crate::local_cluster::{LocalCluster, LocalClusterOptions};
use crate::ports::{PortReservation, PORTS_PER_NODE};

pub use proxy::NetworkState;

/// A runtime for the proxies, which run until it is dropped.
pub fn proxy_runtime() -> Result<Runtime, HarnessError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    runtime.map_err(|error| HarnessError::new("failed to create the async runtime", error))
}

/// Starts a cluster that other stamps reach through a proxy for each node.
pub fn start(
    (name, mut plan): (&'static str, LocalClusterOptions),
    (runtime, network): (&Runtime, &watch::Sender<NetworkState>),
    launcher: &'static dyn ClusterLauncher,
    interrupt: &Interrupt,
) -> Result<LocalCluster, HarnessError> {
    let ports = PortReservation::for_cluster(plan.base_port, plan.nodes)?;
    let mut urls = Vec::new();
    for node in 0..plan.nodes {
        let failed = |error| HarnessError::new("failed to start a proxy", error);
        let listener = runtime
            .block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
            .map_err(failed)?;
        urls.push(format!("http://{}", listener.local_addr().map_err(failed)?));
        let http = SocketAddr::from((
            Ipv4Addr::LOCALHOST,
            ports.base.saturating_add(node * PORTS_PER_NODE + 1),
        ));
        runtime.spawn(proxy::serve(listener, (name, http), network.subscribe()));
    }
    plan.env.extend([
        ("HOLDFAST_STAMP_NAME", name.to_owned()),
        ("HOLDFAST_STAMP_URL", urls.join(",")),
    ]);
    LocalCluster::up_on(ports, launcher, plan, interrupt)
}

/// Links the stamp `invitee`, which has the given name, to `inviter`.
pub fn link(inviter: &LocalCluster, invitee: &LocalCluster, name: &str) -> Result<(), HarnessError> {
    let failed = |error| HarnessError::new("failed to link the stamps", error);
    let body = CreateInvitationBody {
        name: name.to_owned(),
        own_name: None,
    };
    let invitation = inviter
        .runtime()
        .block_on(inviter.clients()[0].invite_stamp(&body))
        .map_err(failed)?
        .body
        .invitation;
    invitee
        .runtime()
        .block_on(invitee.clients()[0].link_stamp(&LinkStampBody { invitation }))
        .map(drop)
        .map_err(failed)
}
