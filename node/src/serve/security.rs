//! Publishes the security settings that are in effect, and starts to monitor device certificates.

use cluster::Cluster;
use node_api::security::{NodeCertificateView, SecuritySettingsView, StoreEncryptionView};
use node_auth::identity::SecurityMode;
use node_auth::tls::CertificateInfo;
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
    cluster.supervise_local("the certificate recovery monitor", (), |cluster, ()| async move {
        node_est::recovery::monitor(&KeyWrapping(cluster)).await;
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
            valid_from: Some(time_text(info.not_before)),
            issuers_expire_at: issuers_expiry(info, current).map(time_text),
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
    let root_keys = start.security.keyring.iter().flat_map(|keyring| keyring.ids());
    SecuritySettingsView {
        cluster_id: start.cluster.id.clone(),
        commit: node_base::version::commit().map(str::to_owned),
        backup_location: start.backup.url.as_ref().map(ToString::to_string),
        production: start.security.mode == SecurityMode::Production,
        tls_listeners: start.listen.encrypted().into_iter().map(listener).collect(),
        remote_plaintext_listeners: plain.map(listener).collect(),
        peer_tls: start
            .tls
            .peers
            .as_ref()
            .is_some_and(|peers| peers.mode == cluster::transport::tls::PeerMode::Require),
        certificates: certificates.collect(),
        root_keys: root_keys.map(|id| id.to_string()).collect(),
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
        telemetry_retention_secs: current.retention.telemetry_age.as_secs(),
        telemetry_retention_bytes: current.retention.telemetry_bytes,
    }
}

/// Follows the issuers through the node's chains and trusted CAs. Of a renewed CA, the newer certificate counts.
fn issuers_expiry(leaf: &CertificateInfo, config: &NodeConfig) -> Option<i64> {
    let server = config.tls.identity.iter().flat_map(|it| &it.key.cert);
    let peers = config
        .tls
        .peers
        .iter()
        .flat_map(|it| it.identity.key.cert.iter().chain(&it.identity.roots));
    let known: Vec<_> = server
        .chain(peers)
        .filter_map(|der| CertificateInfo::read(der).ok())
        .collect();
    let chain = std::iter::successors(Some(leaf), |child| {
        known
            .iter()
            .filter(|it| it.is_ca && it.subject == child.issuer)
            .max_by_key(|it| it.not_after)
    });
    chain.skip(1).take(known.len()).map(|it| it.not_after).min()
}

fn time_text(unix_secs: i64) -> String {
    node_base::rfc3339::text(actors::time::Timestamp(u64::try_from(unix_secs).unwrap_or(0) * 1000))
}
