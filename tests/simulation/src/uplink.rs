//! The uplink of a simulated edge: one connection per call, without encryption.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

use actors::expr::{Expr, ExprDialect};
use actors::id::{DeviceId, DeviceKey, TenantId};
use bytes::Bytes;
use cluster::edge_admission::{EdgeAdmission, EdgeLimits};
use cluster::Cluster;
use futures::future::BoxFuture;
use node_edge::protocol::EdgeError;
use node_edge::{EdgeHub, EdgeUplink, HubSettings, UplinkSettings, UplinkTransport};
use tokio::io::AsyncWriteExt as _;

use crate::link::{frame, read_frame, LINK_PORT};
use crate::machine::env::SimulatedEnv;
use crate::schedule::{EdgeLayout, EDGE_NODE};

/// The two cluster ids. The second is also the edge's name.
pub const UPSTREAM: &str = "upstream";
pub const EDGE: &str = "edge";
pub const PUBLIC_KEY: &[u8] = b"key";
/// Longer than a poll, and shorter than some pauses, so that an upload can be processed after its retry.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);

pub fn edge_key() -> DeviceKey {
    DeviceKey::new(TenantId::DEFAULT, DeviceId::parse(EDGE).expect("a valid device id"))
}

pub fn admission(layout: EdgeLayout) -> Arc<EdgeAdmission> {
    let stream = |name| Expr::parse(&format!("stream = '{name}'"), ExprDialect::Event).ok();
    let limits = EdgeLimits {
        buffer_bytes: layout.buffer_bytes,
        rate_bytes: 0,
        offline_max: Duration::from_secs(86_400),
        high: stream("high"),
        local: None,
        low: stream("low"),
    };
    Arc::new(EdgeAdmission::new(edge_key().device, limits))
}

pub fn start_hub(cluster: &Cluster, env: &SimulatedEnv) -> Arc<EdgeHub> {
    let hub = EdgeHub::start(
        cluster,
        HubSettings {
            is_production: false,
            device_ca: Arc::new(|_| None),
            trust: None,
        },
        &env.arbiter,
    );
    let (mut accepted, server) = (env.network.listen(env.node, LINK_PORT), hub.clone());
    actix_rt::spawn(async move {
        while let Some(mut stream) = accepted.recv().await {
            let hub = server.clone();
            actix_rt::spawn(async move {
                let request = read_frame(&mut stream).await?;
                stream
                    .write_all(&frame(&hub.serve(&edge_key(), PUBLIC_KEY, &request).await))
                    .await
            });
        }
    });
    hub
}

pub fn start_edge(cluster: &Cluster, env: &SimulatedEnv) -> Arc<EdgeUplink> {
    let settings = UplinkSettings {
        tenant: "default".to_owned(),
        version: String::new(),
        instance_file: None,
        host: node_edge::EdgeHost::default(),
        image_bytes_max: 0,
        trust: None,
        image_link: Arc::new(|_, _| String::new()),
        has_destination: Arc::new(|_| false),
    };
    let transport = Arc::new(SimulatedUplink {
        env: env.clone(),
        failures: Default::default(),
    });
    EdgeUplink::start(cluster, settings, transport, &env.arbiter).expect("the node is configured as an edge")
}

struct SimulatedUplink {
    env: SimulatedEnv,
    /// By `is_bulk`; selects the node to call.
    failures: [AtomicU64; 2],
}

impl UplinkTransport for SimulatedUplink {
    fn call(&self, request: Bytes, is_bulk: bool) -> BoxFuture<'static, Result<Bytes, EdgeError>> {
        let (network, to) = (
            self.env.network.clone(),
            1 + self.failures[usize::from(is_bulk)].load(Relaxed) % (EDGE_NODE - 1),
        );
        let exchange = async move {
            let mut stream = network.connect(EDGE_NODE, to, LINK_PORT).await?;
            stream.write_all(&frame(&request)).await?;
            read_frame(&mut stream).await
        };
        Box::pin(async move {
            let response = tokio::time::timeout(CALL_TIMEOUT, exchange)
                .await
                .map_err(io::Error::from)
                .flatten();
            response
                .map(Bytes::from)
                .map_err(|error| EdgeError::Unavailable(error.to_string()))
        })
    }

    fn poll_wait_max(&self) -> Duration {
        CALL_TIMEOUT - Duration::from_secs(1)
    }

    fn reconnect(&self, is_bulk: bool) {
        self.failures[usize::from(is_bulk)].fetch_add(1, Relaxed);
    }
}
