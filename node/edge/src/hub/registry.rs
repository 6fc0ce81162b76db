//! Creates, lists, revokes and deletes edges. The catalog has their names; everything else is in the device that
//! represents an edge.

use std::collections::BTreeSet;

use actors::audit::AuditOrigin;
use actors::device::{Command, DeviceCredentials, DeviceState, KeyOwner, Precondition, Refusal, SecretKey};
use actors::edge::{EdgeCommand, EdgeOptions, EDGE_OFFLINE};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::rules::RuleRequest;
use actors::time::Timestamp;
use cluster::catalog::{DefinitionChange, DefinitionKey, DefinitionKind};
use cluster::edge_links::LinkSummary;
use cluster::requests::edges::{ListFormerDevices, ScopedDevice};
use futures::{stream, StreamExt, TryStreamExt};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{audited, not_found, EdgeHub};
use crate::calls::{administer, call_for_state, read_state};
use crate::protocol::{EdgeError, EdgeReport, RuleHealth};
use crate::remote::RequestedSettings;
use crate::{Result, DEADLINE};

pub struct EdgeInvitation {
    /// `None` keeps the options of an existing edge.
    pub options: Option<EdgeOptions>,
    pub may_replace: bool,
    pub expires_at: Timestamp,
    /// Random, like `key`, which only a new edge uses.
    pub token: [u8; 32],
    pub key: [u8; 32],
}

pub struct EdgeStatus {
    pub name: DeviceId,
    pub options: EdgeOptions,
    pub settings: Option<RequestedSettings>,
    /// Of the device that represents the edge.
    pub state: DeviceState,
    /// `None` if no running node has had contact.
    pub link: Option<LinkSummary>,
    /// `None` until the edge has connected.
    pub report: Option<EdgeReport>,
    /// Set while a copy of the edge is detected.
    pub copy_problem: Option<&'static str>,
}

impl EdgeHub {
    /// Creates an edge, or gives it a new token. Returns [`Self::server_seed`].
    pub async fn create(&self, by: AuditOrigin, edge: &DeviceKey, invitation: EdgeInvitation) -> Result<[u8; 32]> {
        if self.cluster.level() < Level::EDGES {
            return Err(EdgeError::Invalid(
                "not every node supports edges yet; run `holdfast cluster upgrade --finish`".to_owned(),
            ));
        }
        let options = invitation.options.or(self.options(edge)).unwrap_or_default();
        let definition = put(definition_key(edge), self.definition_with(edge, json!(options)).0, None);
        let definitions = self.cluster.definitions().borrow().clone();
        definitions
            .validate(&definition)
            .map_err(|refusal| EdgeError::Invalid(refusal.to_string()))?;
        self.cluster.check_device_quota(edge, DEADLINE).await?;

        let key = self
            .cluster
            .policy()
            .get()
            .keys
            .import(&SecretKey(invitation.key.to_vec()), &KeyOwner::Device(edge));
        let key = key.map_err(CallError::Refused)?;
        let invite = EdgeCommand::Invite {
            credentials: DeviceCredentials::Keys {
                primary: key.clone(),
                secondary: key,
            },
            token: (Sha256::digest(invitation.token).into(), invitation.expires_at),
            may_replace: invitation.may_replace,
        };
        let state = call_for_state(&self.cluster, edge, audited(by.clone(), invite.into())).await?;
        let rule = (edge.tenant, DefinitionKind::Rule, EDGE_OFFLINE.to_owned());
        if self.names(edge.tenant).is_empty() && definitions.get(&rule).is_none() {
            match administer(&self.cluster, Some(by.clone()), put(rule, offline_rule(), Some(0))).await {
                Err(EdgeError::Invalid(reason)) => tracing::warn!(reason, "failed to create the rule {EDGE_OFFLINE}"),
                result => result?,
            }
        }
        administer(&self.cluster, Some(by), definition).await?;
        self.cluster.freshness().sync(DEADLINE).await;
        self.seed_of(edge, &state)
    }

    /// The edges of a tenant, sorted.
    pub fn names(&self, tenant: TenantId) -> Vec<DeviceKey> {
        let definitions = self.cluster.definitions().borrow().clone();
        let names = definitions
            .for_tenant(tenant, DefinitionKind::Edge)
            .filter_map(|(name, _)| DeviceId::parse(name).ok());
        names.map(|name| DeviceKey::new(tenant, name)).collect()
    }

    pub async fn statuses(&self, edges: Vec<DeviceKey>) -> Result<Vec<EdgeStatus>> {
        edges.iter().try_for_each(|edge| self.check_exists(edge))?;
        if !edges.is_empty() {
            self.cluster.rpc().refresh_edge_links().await;
        }
        let statuses = stream::iter(edges).map(|edge| async move {
            let state = read_state(&self.cluster, &edge).await?;
            Ok(EdgeStatus {
                copy_problem: self.has_copy(&state).then_some(super::copies::COPY_PROBLEM),
                options: self.options(&edge).unwrap_or_default(),
                settings: self.requested_settings(&edge),
                link: self.cluster.edge_links().summary(&edge),
                report: state
                    .edge_identity()
                    .and_then(|identity| serde_json::from_str(&identity.report).ok()),
                name: edge.device,
                state,
            })
        });
        statuses.buffered(32).try_collect().await
    }

    /// The last reported health of a rule on each edge of the tenant where it has a fault.
    pub async fn rule_health(&self, tenant: TenantId, rule: &str) -> Result<Vec<(DeviceId, RuleHealth)>> {
        let statuses = self.statuses(self.names(tenant)).await?.into_iter();
        let active = statuses.filter(|it| it.state.edge_identity().is_some_and(|it| it.revoked_at.is_none()));
        let faulty = active.filter_map(|it| Some((it.name, it.report?.rules.into_iter().find(|it| it.name == rule)?)));
        Ok(faulty.collect())
    }

    /// The devices of an edge, including its own.
    pub async fn devices(&self, edge: &DeviceKey) -> Result<Vec<ScopedDevice>> {
        self.check_exists(edge)?;
        Ok(self.whole_scope(edge, false).await?.devices)
    }

    /// Rejects all further requests of the edge, and returns the devices whose current keys it may have. Idempotent.
    pub async fn revoke(&self, by: AuditOrigin, edge: &DeviceKey) -> Result<BTreeSet<DeviceId>> {
        self.check_exists(edge)?;
        let clear = RuleRequest::Clear {
            rule: EDGE_OFFLINE.to_owned(),
            by: by.who.clone(),
            note: "the edge was revoked".to_owned(),
        };
        call_for_state(&self.cluster, edge, audited(by, EdgeCommand::Revoke.into())).await?;
        // Fails if there is no such alarm.
        let _ = self.cluster.call(edge, Command::Rules(clear), DEADLINE).await;
        let assigned = self
            .devices(edge)
            .await?
            .into_iter()
            .filter(|it| it.has_keys && it.entry.device != edge.device);
        let requests: Vec<_> = self
            .cluster
            .shard_map()
            .shards()
            .map(|shard| (shard, ListFormerDevices(shard, edge.clone())))
            .collect();
        let former = self.cluster.rpc().all_leaders(requests.into_iter(), DEADLINE).await?;
        Ok(assigned
            .map(|it| it.entry.device)
            .chain(former.into_iter().flat_map(|list| list.0))
            .collect())
    }

    pub async fn delete(&self, by: AuditOrigin, edge: &DeviceKey) -> Result<()> {
        let assigned = self
            .devices(edge)
            .await?
            .into_iter()
            .map(|it| it.entry.device)
            .find(|id| *id != edge.device);
        if let Some(device) = assigned {
            return Err(EdgeError::Invalid(format!(
                "devices such as {device} are still assigned to the edge; rotate their keys, then move or delete them"
            )));
        }
        if read_state(&self.cluster, edge).await?.edge_identity().is_some() {
            let delete = audited(
                by.clone(),
                Command::DeleteDevice {
                    condition: Precondition::None,
                },
            );
            match self.cluster.call(edge, delete, DEADLINE).await {
                Ok(_) | Err(CallError::Refused(Refusal::NotRegistered)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.delete_settings(by.clone(), edge).await?;
        administer(
            &self.cluster,
            Some(by),
            Box::new(DefinitionChange::Remove {
                at: definition_key(edge),
            }),
        )
        .await
    }

    /// Whether a device must not authenticate upstream, because it is an edge or must connect to one.
    pub async fn excludes(&self, device: &DeviceKey) -> Result<bool, CallError> {
        if self
            .cluster
            .definitions()
            .borrow()
            .for_tenant(device.tenant, DefinitionKind::Edge)
            .next()
            .is_none()
        {
            return Ok(false);
        }
        let edge = self
            .cluster
            .policy()
            .get()
            .edge_of(device, &read_state(&self.cluster, device).await?);
        Ok(edge.is_some_and(|edge| edge == *device || self.options(&edge).is_some_and(|it| !it.allow_direct)))
    }

    fn options(&self, edge: &DeviceKey) -> Option<EdgeOptions> {
        let definitions = self.cluster.definitions().borrow().clone();
        let stored = definitions.find::<EdgeOptions>(edge.tenant, edge.device.as_str())?;
        // The policy installer logs unreadable options, and enforces the defaults.
        Some(stored.read().unwrap_or_default())
    }

    pub(super) fn check_exists(&self, edge: &DeviceKey) -> Result<()> {
        if !self.cluster.caught_up() {
            return Err(EdgeError::Unavailable("the upstream node is not ready".to_owned()));
        }
        self.options(edge).map(drop).ok_or_else(|| not_found(edge))
    }
}

pub(super) fn definition_key(edge: &DeviceKey) -> DefinitionKey {
    (edge.tenant, DefinitionKind::Edge, edge.device.to_string())
}

fn put(at: DefinitionKey, json: serde_json::Value, if_revision: Option<u64>) -> Box<DefinitionChange> {
    Box::new(DefinitionChange::put(at, json.to_string(), if_revision))
}

/// An ordinary rule, so that operators can add destinations or a hold time.
fn offline_rule() -> serde_json::Value {
    json!({
        "about": "An edge has lost its uplink",
        "on": "session",
        "raise": format!("change = 'disconnected' AND cause = '{EDGE_OFFLINE}'"),
        "clear": "change IN ('connected', 'resumed')",
    })
}
