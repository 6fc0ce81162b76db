//! Publishes the security settings that are in effect, and starts to monitor device certificates.

use cluster::Cluster;
use node_api::security::{NodeCertificateView, SecuritySettingsView, StoreEncryptionView};
use node_auth::identity::SecurityMode;
use node_backend::KeyWrapping;
use node_config::control::Control;
use node_config::settings::CERTIFICATES;
use node_config::NodeConfig;
use tracing::{info, warn};

pub fn report(control: &Control, cluster: &Cluster) {
    let keys = cluster.data_keys();
    match (keys.is_enabled, keys.is_complete) {
        (true, true) => info!("the log and the state are encrypted at rest"),
        (true, false) => warn!("older data is not encrypted yet; run `holdfast cluster reencrypt`"),
        (false, _) if keys.keys > 0 => warn!("storage.encryption is off: new data is not encrypted"),
        (false, _) => {}
    }
    let (start, node) = (control.start().clone(), cluster.clone());
    control.on_reload(move |current| {
        node.set_security_settings(serde_json::json!(settings(&start, current, keys.is_enabled)).to_string())
    });
    cluster.supervise_local("the certificate expiry monitor", (), |cluster, ()| async move {
        node_est::expiry::monitor(&KeyWrapping(cluster)).await;
    });
}

/// Reloadable keys come from `current`, and the others from `start`.
fn settings(start: &NodeConfig, current: &NodeConfig, is_storage_encrypted: bool) -> SecuritySettingsView {
    let listener = |(name, address)| format!("{name} {address}");
    let plain = start
        .listen
        .plain()
        .into_iter()
        .filter(|(name, address)| *name != "peer" && !address.ip().is_loopback());
    let certificates = CERTIFICATES.iter().filter_map(|(key, read)| {
        let info = read(start).and(read(current))?;
        Some(NodeCertificateView {
            key: (*key).to_owned(),
            sha256: info.sha256.clone(),
            expires_at: info.not_after_text(),
        })
    });
    let stores = [
        ("archive", &start.archive.url, &start.archive.store),
        ("uploads", &start.uploads.url, &start.uploads.store),
    ];
    let stores = stores
        .into_iter()
        .filter(|(_, url, _)| url.is_some())
        .map(|(name, _, store)| StoreEncryptionView {
            name: name.to_owned(),
            server_side_encryption: store.access.server_side_encryption.clone(),
        });
    let is_wrapped = current
        .security
        .keyring
        .as_ref()
        .is_some_and(|it| it.kms_wrapped_count() == it.ids().len());
    SecuritySettingsView {
        cluster_id: start.cluster.id.clone(),
        production: start.security.mode == SecurityMode::Production,
        tls_listeners: start.listen.encrypted().into_iter().map(listener).collect(),
        remote_plaintext_listeners: plain.map(listener).collect(),
        peer_tls: start
            .tls
            .peers
            .as_ref()
            .is_some_and(|peers| peers.mode == cluster::transport::tls::PeerMode::Require),
        certificates: certificates.collect(),
        kms: current
            .security
            .kms
            .as_ref()
            .filter(|_| is_wrapped)
            .map(|kms| kms.provider().to_owned()),
        backup_encryption: start
            .backup
            .url
            .as_ref()
            .map(|_| start.backup.encryption.unwrap_or(is_storage_encrypted)),
        object_stores: stores.collect(),
        oidc_issuer: current.oidc.as_ref().map(|oidc| oidc.issuer.clone()),
        operator_token: current.security.operator_token.is_some(),
        audit_retention_secs: current.retention.audit_age.as_secs(),
        telemetry_retention_secs: start.retention.telemetry_age.as_secs(),
        telemetry_retention_bytes: start.retention.telemetry_bytes,
    }
}
