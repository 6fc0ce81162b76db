//! Connects the edge service to the certificates, device CAs and registrar of this node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cluster::Cluster;
use node_auth::provisioning::{Registrar, RegistrationRateLimiter};
use node_auth::tls::{self, edge_ca, DeviceTrustStore, ServerTls};
use node_base::audit::AuditBuffer;
use node_config::control::Control;
use node_config::NodeConfig;
use node_edge::{ConfiguredRoots, HubTrust, SiteListeners, SiteTrust};

/// The name under which `edge init` copies upstream's device CAs.
const COPIED_ROOTS_FILE: &str = "device-ca.pem";
const INIT_DURATION_MAX: Duration = Duration::from_secs(120);

pub struct EdgeTrust {
    pub hub: Arc<HubTrust>,
    /// Set if this node is an edge.
    pub site: Option<Arc<SiteTrust>>,
}

/// Call it before the listeners start: on an edge, it applies the stored trust settings.
pub fn start(
    control: &Arc<Control>,
    cluster: &Cluster,
    (tls, device_roots): (Option<&Arc<ServerTls>>, &DeviceTrustStore),
    (registrar, audit): (Arc<Registrar>, Arc<AuditBuffer>),
) -> EdgeTrust {
    let config = control.start();
    let site = config.edge.is_some().then(|| {
        let (renewed, data_dir) = (control.clone(), config.node.data_dir.clone());
        let listeners = SiteListeners {
            device_roots: device_roots.clone(),
            policy: cluster.policy(),
            tls: tls.cloned(),
            load_renewal: Box::new(move || load_renewal(&renewed, &data_dir)),
        };
        let site = Arc::new(SiteTrust::open(&config.node.data_dir, listeners));
        let reloaded = site.clone();
        control.on_reload(move |config| reloaded.configure(configured_roots(config)));
        site
    });
    let hub = Arc::new(HubTrust {
        registrar,
        device_roots: device_roots.clone(),
        tls: tls.cloned(),
        hub_hosts: config.azure.hub_hosts.clone(),
        audit,
        forwarded: RegistrationRateLimiter::for_edges(),
    });
    EdgeTrust { hub, site }
}

/// The CA that `edge init` has created on this machine or received from upstream, if the node can read it.
pub fn site_roots(config: &NodeConfig) -> Vec<tls::CertificateDer<'static>> {
    let mut files = ["ca/ca.pem", "../ca/ca.pem"]
        .into_iter()
        .filter(|_| config.edge.is_some());
    let found = files.find_map(|file| tls::certificates(&config.file.with_file_name(file)).ok());
    found.unwrap_or_default()
}

fn load_renewal(control: &Control, data_dir: &Path) {
    control.renew(|config| {
        let identity = config.tls.identity.take();
        config.tls.identity = identity.map(|it| edge_ca::with_renewal(it, data_dir));
        true
    });
}

fn configured_roots(config: &NodeConfig) -> ConfiguredRoots {
    let setting = config.settings.iter().find(|it| it.key == "tls.device_roots_file");
    let file = setting.and_then(|it| it.value.as_deref());
    let is_copy = file.is_some_and(|it| it.trim_matches(['"', '\'']) == COPIED_ROOTS_FILE);
    ConfiguredRoots {
        roots: config.tls.device_roots.clone(),
        is_copy,
        is_unedited_copy: is_copy && is_unedited(config),
    }
}

/// Whether the copy is as old as the secret that `edge init` has written, and has the layout that upstream produces.
fn is_unedited(config: &NodeConfig) -> bool {
    let modified = |name| std::fs::metadata(config.file.with_file_name(name)).and_then(|it| it.modified());
    let is_as_old = matches!((modified(COPIED_ROOTS_FILE), modified("secret")), (Ok(copy), Ok(secret)) if copy <= secret + INIT_DURATION_MAX);
    let blocks = config
        .tls
        .device_roots
        .iter()
        .map(|der| pem::Pem::new("CERTIFICATE", der.to_vec()));
    let text = std::fs::read_to_string(config.file.with_file_name(COPIED_ROOTS_FILE));
    is_as_old && text.is_ok_and(|text| text == pem::encode_many(&Vec::from_iter(blocks)))
}
