//! Starts the edge service: the hub that serves edges, and on an edge its uplink.

use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use actors::id::TenantId;
use cluster::Cluster;
use node_auth::identity::SecurityMode;
use node_auth::tls::decode_root;
use node_base::observe::log_tail::RotatingLog;
use node_config::control::Control;
use node_config::NodeConfig;
use node_edge::{EdgeHost, EdgeHub, EdgeUplink, HubSettings, UplinkSettings};
use node_http::EdgeServices;
use node_images::ImageServer;
use node_link::edge::{UplinkClient, UplinkServer};
use node_regions::RecordedRoots;

use super::edge_trust::EdgeTrust;
use super::stamps::LinkThread;

pub fn start(
    control: &Control,
    cluster: &Cluster,
    (images, trust): (Arc<ImageServer>, EdgeTrust),
    thread: &LinkThread,
) -> EdgeServices {
    let (config, latest) = (control.start(), LatestConfig::follow(control));
    let (current, node) = (latest.clone(), cluster.clone());
    let settings = HubSettings {
        is_production: config.security.mode == SecurityMode::Production,
        device_ca: Arc::new(move |tenant| device_ca(&current.get(), &node, tenant)),
        trust: Some(trust.hub.clone()),
    };
    let hub = EdgeHub::start(cluster, settings, &thread.arbiter);
    let uplink = config.edge.as_ref().and_then(|section| {
        let (origin, current) = (format!("http://{}", config.listen.http), latest.clone());
        let settings = UplinkSettings {
            tenant: section.tenant.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            // With a leading dot, every version accepts the file in an otherwise empty data directory.
            instance_file: Some(config.node.data_dir.join(".edge-instance")),
            host: EdgeHost {
                data_dir: Some(config.node.data_dir.clone()),
                node_log: control.log.lines(),
            },
            image_bytes_max: config.artifacts.bytes_max,
            trust: trust.site.clone(),
            image_link: Arc::new(move |id, until| images.link(&origin, (TenantId::DEFAULT, id), until)),
            has_destination: Arc::new(move |name| current.get().destinations.contains_key(name)),
        };
        let client = UplinkClient::new(move || {
            node_local::uplink::uplink_route(latest.get().edge.as_ref().ok_or("edge.upstream is not set")?)
        });
        EdgeUplink::start(cluster, settings, client, &thread.arbiter)
    });
    if let Some(uplink) = uplink.clone() {
        trust.hub.registrar.forward_to(uplink.clone());
        control.on_reload(move |config| {
            config
                .edge
                .iter()
                .for_each(|section| uplink.reconfigure(section.limits.clone()))
        });
    }
    EdgeServices {
        server: UplinkServer::new(hub.clone(), thread.runtime.clone()),
        hub,
        uplink,
    }
}

/// An edge keeps a copy of its log, because the node cannot read the journal. A new data directory may contain files
/// with this extension.
pub fn log_file(data_dir: &Path) -> RotatingLog {
    RotatingLog {
        current: data_dir.join("edge.log"),
        older: data_dir.join("edge.1.log"),
    }
}

/// The configuration as of the last reload.
#[derive(Clone)]
struct LatestConfig(Arc<RwLock<Arc<NodeConfig>>>);

impl LatestConfig {
    fn follow(control: &Control) -> Self {
        let latest = Self(Arc::new(RwLock::new(Arc::new(control.start().clone()))));
        let reloaded = latest.0.clone();
        control.on_reload(move |config| {
            *reloaded.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(config.clone())
        });
        latest
    }

    fn get(&self) -> Arc<NodeConfig> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn device_ca(config: &NodeConfig, cluster: &Cluster, tenant: TenantId) -> Option<String> {
    let recorded = RecordedRoots::read(&cluster.definitions().borrow());
    let implicit = cluster.tenants().borrow().implicit();
    let roots = recorded.for_edge(tenant, implicit, &node_config::standby::device_roots(config));
    let roots = roots.iter().filter_map(|root| decode_root(root).ok());
    let roots: Vec<_> = roots.map(|der| pem::Pem::new("CERTIFICATE", der.to_vec())).collect();
    (!roots.is_empty()).then(|| pem::encode_many(&roots))
}
