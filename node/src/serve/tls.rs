//! Manages this node's certificates: loads them from the configuration, replaces them on reload and when their
//! files change, and monitors their expiry.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use actors::id::NodeId;
use cluster::catalog::DefinitionKind;
use cluster::fitness::UnhealthyReason;
use cluster::task_panics::report_panic;
use cluster::transport::tls::{PeerMode, PeerTls};
use cluster::Cluster;
use node_auth::tls::{CertificateInfo, DeviceTrustStore, ServerTls};
use node_base::observe::metrics::names;
use node_config::certificate_watcher::CertificateWatcher;
use node_config::control::Control;
use node_regions::RecordedRoots;
use tracing::{info, warn};

use super::{peer_handshakes, ServeError};

/// Update interval of the expiry gauge.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const FILE_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Startup and reload log a warning if a certificate expires within this many days.
pub const EXPIRY_WARNING_DAYS: f64 = 14.0;

/// Returns `None` if no certificate is configured.
pub fn start(control: &Arc<Control>) -> Result<Option<Arc<ServerTls>>, ServeError> {
    let Some(identity) = control.start().tls.identity.clone() else {
        return Ok(None);
    };
    let tls = ServerTls::new(identity).map_err(|error| ServeError::internal("failed to initialize TLS", error))?;
    let tls = Arc::new(tls);
    let reloaded = tls.clone();
    control.on_reload(move |config| {
        if let Some(identity) = &config.tls.identity {
            let peer_roots = config.tls.peers.as_ref().map_or(&[][..], |it| &it.identity.roots);
            let known = [peer_roots, &super::edge_trust::site_roots(config)[..]].concat();
            reloaded.set_issuers(node_est::trust_store::server_issuers(identity, &known));
            reloaded.replace(identity.clone());
            log_certificate(LISTENERS, &identity.facts);
        }
    });
    let watched = tls.clone();
    watch(LISTENERS, move || watched.identity().facts);
    Ok(Some(tls))
}

/// The trusted CAs for device certificates, updated on reload and when the records of other stamps change.
pub fn authority(control: &Arc<Control>, cluster: &Cluster) -> DeviceTrustStore {
    let authority = DeviceTrustStore::default();
    let reloaded = authority.clone();
    authority.replace(&control.start().tls.device_roots);
    // An edge adds the CAs that it mirrors; see `edge_trust`.
    if control.start().edge.is_none() {
        control.on_reload(move |config| reloaded.replace(&config.tls.device_roots));
    }
    cluster.supervise_local("the device CAs of other stamps", authority.clone(), follow_stamp_roots);
    authority
}

async fn follow_stamp_roots(cluster: Cluster, authority: DeviceTrustStore) {
    let (mut definitions, mut applied) = (cluster.definitions(), None);
    loop {
        let current = definitions.borrow_and_update().clone();
        let records = current.all(DefinitionKind::StampDeviceRoots);
        let revisions = Some(Vec::from_iter(records.map(|(_, it)| it.revision)));
        if applied != revisions {
            let recorded = RecordedRoots::read(&current);
            let foreign = recorded.foreign(cluster.tenants().borrow().implicit());
            authority.replace_scoped(&recorded.by_root, &foreign);
            applied = revisions;
        }
        if definitions.changed().await.is_err() {
            return;
        }
    }
}

/// TLS settings for peer connections, or `None` if they use plaintext.
///
/// # Errors
/// `PeerCertificate` if the certificate was issued for another node id.
pub fn peers(control: &Arc<Control>, id: NodeId) -> Result<Option<Arc<PeerTls>>, ServeError> {
    let config = control.start();
    let Some(peers) = config.tls.peers.clone() else {
        return Ok(None);
    };
    if peers.mode == PeerMode::Accept {
        warn!(
            "tls.peer_mode is \"accept\": nodes without TLS are accepted; set it to \"require\" once every node \
             uses TLS"
        );
    }
    let tls = PeerTls::new(&config.cluster.id, id, peers.identity, peers.mode).map_err(|error| {
        ServeError::PeerCertificate(format!(
            "tls.peer_ca_file: {error}; this is node {id} and its id cannot change: issue a certificate with the \
                 cluster's CA (`holdfast cert issue --node {id} …`), install it at tls.cert_file and tls.key_file, \
                 and start the node again"
        ))
    })?;
    let tls = Arc::new(tls);
    let (reloaded, current_facts) = (tls.clone(), Arc::new(Mutex::new(peers.facts)));
    let watched = current_facts.clone();
    control.on_reload(move |config| {
        let Some(peers) = &config.tls.peers else { return };
        match reloaded.replace(id, peers.identity.clone()) {
            Ok(()) => *current_facts.lock().unwrap_or_else(PoisonError::into_inner) = peers.facts.clone(),
            Err(error) => return warn!(%error, "failed to replace the peer certificate; keeping the previous one"),
        }
        log_certificate(PEERS, &peers.facts);
    });
    watch(PEERS, move || {
        watched.lock().unwrap_or_else(PoisonError::into_inner).clone()
    });
    Ok(Some(tls))
}

/// Loads renewed certificate files until the node stops.
pub fn watch_files(control: &Arc<Control>, cluster: &Cluster) {
    cluster.supervise_local(
        "the certificate file watcher",
        control.clone(),
        |cluster, control| async move {
            let mut watcher = CertificateWatcher::new(cluster.gateway().node, &control);
            loop {
                let (control, node) = (control.clone(), cluster.clone());
                let poll = actix_rt::task::spawn_blocking(move || {
                    let cluster_id = &control.start().cluster.id;
                    watcher.poll(&control, &|identity| {
                        peer_handshakes::failures(&node, cluster_id, identity)
                    });
                    watcher
                });
                watcher = match poll.await.map_err(tokio::task::JoinError::try_into_panic) {
                    Ok(watcher) => watcher,
                    Err(Ok(panic)) => std::panic::resume_unwind(panic),
                    Err(Err(_)) => return,
                };
                cluster
                    .health()
                    .report(UnhealthyReason::CertificateFile, watcher.failure());
                cluster::aligned_tick::sleep(FILE_POLL_INTERVAL).await;
            }
        },
    );
}

const LISTENERS: &str = "listeners";
const PEERS: &str = "peers";

/// Periodically updates the expiry gauge of a certificate.
fn watch(role: &'static str, facts: impl Fn() -> CertificateInfo + 'static) {
    actix_rt::spawn(report_panic("the certificate expiry gauge", async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            measure(role, &facts());
        }
    }));
}

fn measure(role: &'static str, facts: &CertificateInfo) -> f64 {
    let days = facts.days_left(SystemTime::now());
    metrics::gauge!(names::CERTIFICATE_EXPIRY, "role" => role).set(days);
    days
}

fn log_certificate(role: &'static str, facts: &CertificateInfo) {
    let days = measure(role, facts).floor();
    let (subject, until, sha1) = (&facts.subject, facts.not_after_text(), &facts.sha1);
    if days <= 0.0 {
        warn!(
            role,
            subject, until, sha1, "the certificate has EXPIRED and will be rejected"
        );
    } else if days <= EXPIRY_WARNING_DAYS {
        warn!(role, subject, until, days, sha1, "the certificate expires soon");
    } else {
        info!(role, subject, until, days, sha1, "certificate loaded");
    }
}
