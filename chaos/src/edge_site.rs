//! A temporary edge behind a proxy that can cut its uplink, for the benchmark and the drills.

use std::net::{Ipv4Addr, SocketAddr};

use node_api::edges::{CreateEdgeBody, EdgeView};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::harness::{ClusterLauncher, HarnessError, Interrupt};
use crate::local_cluster::{LocalCluster, LocalClusterOptions};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UplinkState {
    Up,
    Down,
    /// Goes down instead of passing the next response on a connection that has uploaded this many bytes.
    LosesResponseAfter(usize),
}

pub struct EdgeSite {
    pub name: &'static str,
    pub node: LocalCluster,
    pub uplink: watch::Sender<UplinkState>,
    /// Runs the proxy.
    pub runtime: Runtime,
}

impl EdgeSite {
    /// Creates, enrolls and starts an edge of `upstream`.
    pub fn start(
        (name, plan): (&'static str, LocalClusterOptions),
        upstream: &LocalCluster,
        launcher: &'static dyn ClusterLauncher,
        interrupt: &Interrupt,
    ) -> Result<Self, HarnessError> {
        let (runtime, uplink) = (crate::stamps::proxy_runtime()?, watch::Sender::new(UplinkState::Up));
        let listener = runtime
            .block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
            .and_then(|it| Ok((it.local_addr()?, it)));
        let (address, listener) = listener.map_err(|error| HarnessError::new("failed to start the proxy", error))?;
        let (nodes, state) = (upstream.http(), uplink.clone());
        runtime.spawn(async move {
            for node in nodes.into_iter().cycle() {
                let Ok((client, _)) = listener.accept().await else {
                    return;
                };
                tokio::spawn(forward(client, node, state.clone()));
            }
        });
        let body = CreateEdgeBody {
            name: name.to_owned(),
            ..CreateEdgeBody::default()
        };
        let created = upstream.runtime().block_on(upstream.clients()[0].create_edge(&body));
        let token = created
            .map_err(|error| HarnessError::new("failed to create the edge", error))?
            .body
            .token;
        let plan = LocalClusterOptions {
            nodes: 1,
            shards: None,
            aged: None,
            edge_of: Some((format!("http://{address}"), token)),
            ..plan
        };
        Ok(Self {
            name,
            node: LocalCluster::up(launcher, plan, interrupt)?,
            uplink,
            runtime,
        })
    }

    pub fn status(&self) -> Result<EdgeView, HarnessError> {
        let response = self.node.runtime().block_on(self.node.clients()[0].edge(self.name));
        Ok(response
            .map_err(|error| HarnessError::new("failed to read the edge's status", error))?
            .body)
    }

    /// Connects the uplink, and waits until the edge has all changes and has uploaded its backlog.
    ///
    /// # Errors
    /// That takes longer than a minute.
    pub fn synchronize(&self) -> Result<(), HarnessError> {
        self.uplink.send_replace(UplinkState::Up);
        self.node.command(&["edge", "status", "--wait", "1m"])
    }
}

async fn forward(mut edge: TcpStream, node: SocketAddr, uplink: watch::Sender<UplinkState>) -> std::io::Result<()> {
    let (mut node, mut changes) = (TcpStream::connect(node).await?, uplink.subscribe());
    edge.set_nodelay(true).and(node.set_nodelay(true))?;
    let (mut up, mut down, mut uploaded) = (vec![0; 1 << 16], vec![0; 1 << 16], 0);
    while *changes.borrow_and_update() != UplinkState::Down {
        let (to, bytes) = tokio::select! {
            biased;
            _ = changes.changed() => continue,
            read = edge.read(&mut up) => (&mut node, &up[..read.inspect(|length| uploaded += length)?]),
            read = node.read(&mut down) => {
                if matches!(*uplink.borrow(), UplinkState::LosesResponseAfter(bytes) if uploaded >= bytes) {
                    uplink.send_replace(UplinkState::Down);
                    break;
                }
                (&mut edge, &down[..read?])
            }
        };
        if bytes.is_empty() {
            break;
        }
        to.write_all(bytes).await?;
    }
    Ok(())
}
