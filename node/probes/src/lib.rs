//! Probes the external services that a node depends on, and renews its Vault token (`docs/internals/adr/0120`). It also
//! probes the node's own listeners.
//!
//! The results never reach the node's health conditions: all nodes share these services, so moving leaders or devices
//! would not help.

mod kms;
mod listeners;
mod monitor;
mod oidc;
mod store;
mod vault_token;

use std::sync::Arc;

use cluster::Cluster;
use node_api::dependencies::DependencyKind;
use node_config::control::Control;
use node_oidc::OidcProvider;
use tokio::sync::watch;

pub use listeners::{ListenerAccess, ProbeClient, ProbeStream};
use monitor::DependencyMonitor;

/// Returns the provider that sign-ins currently use.
pub type OidcProviderSource = Arc<dyn Fn() -> Option<Arc<OidcProvider>> + Send + Sync>;

/// Starts the probes on the current arbiter. Call it after `provider` has registered for reloads.
pub fn start(control: &Control, cluster: &Cluster, provider: OidcProviderSource, access: &ListenerAccess) {
    let (config, monitor) = (
        control.start(),
        Arc::new(DependencyMonitor::new(cluster.gateway().node)),
    );
    let ((sender, security), reloaded) = (watch::channel(config.security.clone()), monitor.clone());
    let (proxy_sender, proxies) = watch::channel(config.proxy.protocol.clone());
    let listeners = listeners::ListenerProbe::new(cluster.clone(), &config.listen, access, proxies);
    control.on_reload(move |config| {
        proxy_sender.send_replace(config.proxy.protocol.clone());
        sender.send_replace(config.security.clone());
        reloaded.request_probes();
    });
    let stores = [
        (DependencyKind::Backup, &config.backup.url, &config.backup.store),
        (DependencyKind::Archive, &config.archive.url, &config.archive.store),
        (DependencyKind::Uploads, &config.uploads.url, &config.uploads.store),
    ];
    let stores = stores.map(|(kind, url, store)| {
        let settings = |url| node_backup::configured::blob_store_settings(url, store, config.security.mode);
        (kind, url.as_ref().map(settings))
    });
    let state = (monitor, security, provider, stores, listeners);
    cluster.supervise_local(
        "the dependency probes",
        state,
        |cluster, (monitor, security, provider, stores, listeners)| async move {
            let stores = stores.into_iter().filter_map(|(kind, settings)| {
                Some(monitor.run(kind, store::StoreProbe::new(settings?, cluster.clone())))
            });
            futures::future::join5(
                futures::future::join(
                    listeners.follow_slos(&monitor),
                    monitor.run(DependencyKind::Listeners, listeners.clone()),
                ),
                monitor.run(DependencyKind::Kms, kms::KmsProbe::new(security, cluster.root())),
                monitor.run(DependencyKind::Oidc, provider),
                futures::future::join_all(stores),
                // Last, so that no report omits a dependency.
                async { cluster.set_dependency_reporter(monitor.clone()) },
            )
            .await;
        },
    );
}
