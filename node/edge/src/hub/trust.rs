//! Signs the server certificates of edges, and provides the trust settings that they mirror.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::DeviceState;
use actors::edge::EdgeCommand;
use actors::id::{DeviceId, DeviceKey};
use actors::level::Level;
use actors::wire::codec;
use cluster::api::digest_of;
use cluster::catalog::{DefinitionChange, DefinitionKind};
use node_auth::provisioning::{Registrar, RegistrationRateLimiter};
use node_auth::tls::edge_ca::{self, EdgeCa};
use node_auth::tls::{CertificateInfo, DeviceTrustStore, ServerTls};
use node_base::audit::AuditBuffer;
use serde::{Deserialize, Serialize};
use serde_json::{json, Value};
use sha2::{Digest, Sha256};

use super::registry::definition_key;
use super::EdgeHub;
use crate::calls::{administer, call_for_state, read_state};
use crate::protocol::{EdgeError, EdgeReport};
use crate::trust_protocol::{CertifiedEnrollment, TrustReport, TrustRequest, TrustSettings};
use crate::Result;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);

/// What the hub needs from the listeners of its node.
pub struct HubTrust {
    pub registrar: Arc<Registrar>,
    pub device_roots: DeviceTrustStore,
    pub tls: Option<Arc<ServerTls>>,
    /// `azure.hub_hosts`.
    pub hub_hosts: Vec<String>,
    pub audit: Arc<AuditBuffer>,
    pub forwarded: RegistrationRateLimiter<DeviceKey>,
}

/// Stored in the edge's definition, next to the fields of [`actors::edge::EdgeOptions`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EdgeTrustOptions {
    /// The names and addresses in its certificate, besides loopback.
    pub hosts: Vec<String>,
    /// See [`node_auth::provisioning::forwarding::ForwardingEdge`].
    pub provisions_certificates: bool,
}

pub struct EdgeTrustStatus {
    pub options: EdgeTrustOptions,
    /// The certificate of the edge's CA, in DER.
    pub root: Vec<u8>,
    /// `None` until the edge has connected.
    pub report: Option<TrustReport>,
    /// Whether the edge last presented a certificate that `root` has not signed.
    pub has_site_certificate: bool,
}

impl EdgeHub {
    pub async fn trust_status(&self, edge: &DeviceKey) -> Result<EdgeTrustStatus> {
        self.check_exists(edge)?;
        self.trust_status_of(edge, &read_state(&self.cluster, edge).await?)
    }

    /// `None` keeps a value. The hosts must be [canonical](edge_ca::canonical_hosts).
    pub async fn change_trust(
        &self,
        by: AuditOrigin,
        edge: &DeviceKey,
        (hosts, provisions_certificates): (Option<Vec<String>>, Option<bool>),
    ) -> Result<()> {
        self.check_trust_level()?;
        self.sync_catalog().await?;
        self.check_exists(edge)?;
        let old = self.trust_options(edge);
        let new = EdgeTrustOptions {
            hosts: hosts.unwrap_or_else(|| old.hosts.clone()),
            provisions_certificates: provisions_certificates.unwrap_or(old.provisions_certificates),
        };
        if new != old {
            let (json, revision) = self.definition_with(edge, json!(new));
            let put = DefinitionChange::put(definition_key(edge), json.to_string(), revision);
            administer(&self.cluster, Some(by), Box::new(put)).await?;
            self.sync_catalog().await?;
        }
        Ok(())
    }

    /// The edge's definition with these fields replaced, and the revision that it has now.
    pub(super) fn definition_with(&self, edge: &DeviceKey, fields: Value) -> (Value, Option<u64>) {
        let definitions = self.cluster.definitions().borrow().clone();
        let stored = definitions.get(&definition_key(edge));
        let revision = stored.as_ref().map(|it| it.revision);
        match (stored.and_then(|it| serde_json::from_str(&it.text).ok()), fields) {
            (Some(Value::Object(mut all)), Value::Object(fields)) => {
                all.extend(fields);
                (Value::Object(all), revision)
            }
            (_, fields) => (fields, revision),
        }
    }

    pub(super) fn trust_options(&self, edge: &DeviceKey) -> EdgeTrustOptions {
        serde_json::from_value(self.definition_with(edge, json!({})).0).unwrap_or_default()
    }

    /// `key` is the uplink key that the client has proved. Unless it enrolls, the caller has authorized it.
    pub(super) async fn serve_trust(
        &self,
        (edge, state): (&DeviceKey, &DeviceState),
        key: &[u8],
        request: TrustRequest,
    ) -> Result<Vec<u8>> {
        self.check_trust_level()?;
        Ok(match request {
            TrustRequest::Enroll {
                token,
                hosts,
                public_key,
            } => codec::encode(&self.enroll_certified(edge, (key, token), &hosts, &public_key).await),
            TrustRequest::Settings { digest } => {
                let settings = self.trust_settings(edge, state);
                codec::encode(&settings.map(|it| (digest_of(&it) != digest).then_some(it)))
            }
            TrustRequest::Certify { .. } if self.is_paused() => {
                return Err(EdgeError::Unavailable(
                    "upstream was restored, and may lack hosts of the edge; check `holdfast edge trust NAME`, then run `holdfast backup resume`".to_owned(),
                ))
            }
            TrustRequest::Certify { public_key } => {
                self.sync_catalog().await?;
                codec::encode(&self.certify(edge, state, &public_key))
            }
            TrustRequest::Register(request) => codec::encode(&self.register_forwarded(edge, *request).await),
            TrustRequest::Est(request) => codec::encode(&self.est_forwarded(edge, *request).await),
        })
    }

    /// Makes an edge fetch its trust settings when they may have changed, by announcing the device that represents it.
    pub(super) async fn announce_trust(&self) {
        let Some(trust) = &self.settings.trust else { return };
        let mut announced = BTreeMap::new();
        let mut checked = None;
        loop {
            let definitions = self.cluster.definitions().borrow().clone();
            let shared = (trust.device_roots.generation(), self.cluster.level());
            if checked.replace((shared, definitions.version)) != Some((shared, definitions.version)) {
                let known = std::mem::take(&mut announced);
                for ((tenant, _, name), definition) in definitions.all(DefinitionKind::Edge) {
                    let Ok(name) = DeviceId::parse(name) else { continue };
                    let edge = DeviceKey::new(*tenant, name);
                    if known.get(&edge) != Some(&(shared, definition.revision)) {
                        self.cluster.edge_links().device_changed(&edge, edge.device.clone());
                    }
                    announced.insert(edge, (shared, definition.revision));
                }
            }
            cluster::aligned_tick::sleep(ANNOUNCE_INTERVAL).await;
        }
    }

    async fn enroll_certified(
        &self,
        edge: &DeviceKey,
        (key, token): (&[u8], [u8; 32]),
        hosts: &[String],
        public_key: &[u8],
    ) -> Result<CertifiedEnrollment> {
        self.check_exists(edge)?;
        let hosts = edge_ca::canonical_hosts(hosts).map_err(EdgeError::Denied)?;
        let state = call_for_state(&self.cluster, edge, EdgeCommand::ReadForWrite).await?;
        let token_hash: [u8; 32] = Sha256::digest(token).into();
        let unused = state.edge_identity().and_then(|identity| identity.token);
        // An enrolled edge may repeat this request without a token, and must not gain a name that way.
        let is_approved = unused.is_some_and(|(hash, until)| hash == token_hash && self.cluster.clock().now() < until);
        if is_approved && !hosts.is_empty() {
            self.sync_catalog().await?;
            let by = AuditOrigin {
                who: format!("edge:{}", edge.device),
                node: self.cluster.gateway().node,
                what: "enroll".to_owned(),
                ..AuditOrigin::default()
            };
            let hosts = self.without_upstream_hosts(edge, hosts);
            let changed = self.change_trust(by, edge, (Some(hosts), None)).await;
            changed.map_err(|error| EdgeError::Unavailable(error.to_string()))?;
        }
        let enrollment = self.enroll(edge, key, token).await?;
        self.sync_catalog().await?;
        Ok(CertifiedEnrollment {
            enrollment,
            settings: self.trust_settings(edge, &state)?,
            certificate: self.certify(edge, &state, public_key)?,
            changes_root: self.trust_status_of(edge, &state)?.has_site_certificate,
        })
    }

    /// A device that trusts an edge may also connect upstream, so only an operator can give an edge upstream's names.
    fn without_upstream_hosts(&self, edge: &DeviceKey, mut hosts: Vec<String>) -> Vec<String> {
        let mut reserved = Vec::new();
        if let Some(trust) = &self.settings.trust {
            reserved.extend(
                trust
                    .tls
                    .iter()
                    .flat_map(|tls| edge_ca::hosts_of(&tls.identity().facts)),
            );
            let without_port = |host: &String| host.split(':').next().map(str::to_owned);
            reserved.extend(trust.hub_hosts.iter().filter_map(without_port));
        }
        let tenants = self.cluster.tenants().borrow().clone();
        let approved = self.trust_options(edge).hosts;
        hosts.retain(|host| {
            let is_loopback = host == "localhost" || host.parse::<IpAddr>().is_ok_and(|it| it.is_loopback());
            is_loopback || approved.contains(host) || !reserved.contains(host) && tenants.by_host(host).is_none()
        });
        hosts
    }

    fn certify(&self, edge: &DeviceKey, state: &DeviceState, public_key: &[u8]) -> Result<Vec<u8>> {
        let hosts = self.trust_options(edge).hosts;
        let subject = (edge.device.as_str(), &hosts[..]);
        let issued = self
            .ca_of(edge, state)?
            .issue(subject, public_key, self.cluster.clock().now());
        issued.map_err(ca_failure).inspect(|_| {
            tracing::info!(%edge, ?hosts, "issued the server certificate of an edge");
        })
    }

    fn trust_settings(&self, edge: &DeviceKey, state: &DeviceState) -> Result<TrustSettings> {
        Ok(TrustSettings {
            is_production: self.settings.is_production,
            device_ca: (self.settings.device_ca)(edge.tenant),
            root: self.root_of(edge, state)?,
            hosts: self.trust_options(edge).hosts,
        })
    }

    fn trust_status_of(&self, edge: &DeviceKey, state: &DeviceState) -> Result<EdgeTrustStatus> {
        let root = self.root_of(edge, state)?;
        let subject = CertificateInfo::read(&root).map_err(EdgeError::Unavailable)?.subject;
        let report = state
            .edge_identity()
            .and_then(|identity| serde_json::from_str::<EdgeReport>(&identity.report).ok())
            .map(|report| report.trust);
        Ok(EdgeTrustStatus {
            options: self.trust_options(edge),
            root,
            has_site_certificate: report.as_ref().is_some_and(|it| it.issuer != subject),
            report,
        })
    }

    pub(super) fn root_of(&self, edge: &DeviceKey, state: &DeviceState) -> Result<Vec<u8>> {
        self.ca_of(edge, state)?.root().map_err(ca_failure)
    }

    fn ca_of(&self, edge: &DeviceKey, state: &DeviceState) -> Result<EdgeCa> {
        let seed = self.derive_seed(edge, state, b"edge server CA")?;
        EdgeCa::derive(edge.device.as_str(), &seed).map_err(ca_failure)
    }

    fn check_trust_level(&self) -> Result<()> {
        if self.cluster.level() < Level::UNATTENDED_EDGES {
            return Err(EdgeError::Invalid(
                "not every upstream node supports this yet; run `holdfast cluster upgrade --finish`".to_owned(),
            ));
        }
        Ok(())
    }
}

fn ca_failure(error: impl std::fmt::Display) -> EdgeError {
    EdgeError::Unavailable(format!("the CA of the edge failed: {error}"))
}
