//! Builds audit records for changes to the catalog group: the requester and the object's state before and after.
//! Records contain no secrets: tokens are already hashed, and keys are replaced by digests.

use super::stamps::StampChange;
use std::io;

use actors::audit::{bounded_text, digest, AuditRetention};
use actors::id::{ImageId, NodeId, TenantId};
use actors::time::Timestamp;
use serde_json::{json, Value};

use super::definitions::LEVEL_1_BYTES_MAX;
use super::enrollment::EnrollmentGroup;
use super::hosts::HostStep;
use super::test_runs::{self, TestRunEffect};
use super::{
    AccessChange, AccessControl, AccessPolicy, Catalog, CatalogApply, CatalogCommand, DefinitionKey, DefinitionKind,
    JobChange, JobKey, NodeRecord, TenantChange,
};
use crate::audit::{AuditChainKind, AuditContext, AuditEvent, AuditRecord, AuditRecordKind, CLUSTER};
use crate::raft::machine::RowWriter;

/// The object that a command modifies.
enum AuditSubject {
    /// Replica placement and membership.
    Placement,
    Node(NodeId),
    /// A node that may have no id yet.
    Uuid(u128),
    JoinToken(String),
    Enrollment(TenantId, String),
    Tenant(String),
    /// A token and its tenant.
    ApiToken(String, TenantId),
    Policy(TenantId, String),
    Image(TenantId, ImageId),
    Level,
    Job(JobKey),
    Configuration(TenantId, String),
    Definition(DefinitionKey),
    Stamp(String),
    Replication(TenantId),
    Nothing,
}

impl AuditSubject {
    fn of(command: &CatalogCommand, access: &AccessControl) -> Self {
        match command {
            CatalogCommand::InitPlacement { .. } | CatalogCommand::RecordMembership { .. } => Self::Placement,
            CatalogCommand::SetTargets { leaving, .. } => leaving.map_or(Self::Placement, |(node, _)| Self::Node(node)),
            CatalogCommand::Register { node, .. }
            | CatalogCommand::SetDraining { node, .. }
            | CatalogCommand::MarkRemoved { node } => Self::Node(*node),
            CatalogCommand::Host(change) => match change.step {
                HostStep::Admit(_) => Self::Node(change.node),
                HostStep::TakeOver { .. } => Self::Placement,
            },
            CatalogCommand::Admit { record, .. } => Self::Uuid(record.uuid),
            CatalogCommand::AddToken { id, .. } | CatalogCommand::RevokeToken { id } => Self::JoinToken(id.clone()),
            CatalogCommand::PutEnrollment { tenant, id, .. } | CatalogCommand::DropEnrollment { tenant, id } => {
                Self::Enrollment(*tenant, id.clone())
            }
            CatalogCommand::Tenants(TenantChange::Create { name, .. } | TenantChange::Set { name, .. }) => {
                Self::Tenant(name.clone())
            }
            CatalogCommand::Access(AccessChange::AddToken { id, token } | AccessChange::AddFirst { id, token }) => {
                Self::ApiToken(id.clone(), token.tenant.unwrap_or(CLUSTER))
            }
            CatalogCommand::Access(AccessChange::RevokeToken { id }) => {
                let tenant = access.tokens.get(id).and_then(|token| token.tenant);
                Self::ApiToken(id.clone(), tenant.unwrap_or(CLUSTER))
            }
            CatalogCommand::Access(AccessChange::Policy(change)) => {
                let (tenant, name) = change.target();
                Self::Policy(tenant, name.to_owned())
            }
            CatalogCommand::Images(change) => {
                let (tenant, id) = change.key();
                Self::Image(tenant, id)
            }
            CatalogCommand::Definitions(change) => Self::Definition(change.key().clone()),
            CatalogCommand::TestRun(change) => match &change.effect {
                Some(TestRunEffect::Drain(node) | TestRunEffect::Undrain(node)) => Self::Node(*node),
                Some(TestRunEffect::RemoveTenant(name)) => Self::Tenant(name.clone()),
                Some(TestRunEffect::CreateTenant(_)) | None => Self::Definition(test_runs::record_key(&change.id)),
            },
            CatalogCommand::RaiseLevel(_) => Self::Level,
            CatalogCommand::Stamps(change) => match &**change {
                StampChange::Invite(name, _) | StampChange::Unlink(name) => Self::Stamp(name.clone()),
                StampChange::Link(peer) => Self::Stamp(peer.profile.name.clone()),
                StampChange::SetTenant { tenant, .. } | StampChange::RemoveStandby { tenant, .. } => {
                    Self::Replication(*tenant)
                }
                StampChange::AddStandby { tenant, .. } => Self::Replication(tenant.id),
                _ => Self::Nothing,
            },
            CatalogCommand::Jobs(change) => match &**change {
                JobChange::Create {
                    at,
                    configuration: Some((id, _)),
                    ..
                } => Self::Configuration(at.0, id.clone()),
                change => Self::Job(change.at()),
            },
            CatalogCommand::GroupWindows(_) | CatalogCommand::Erasures(_) => Self::Nothing,
            CatalogCommand::UseRoot(_) | CatalogCommand::Audited { .. } | CatalogCommand::AuditNotes { .. } => {
                Self::Nothing
            }
        }
    }

    /// The tenant whose audit chain receives the record.
    fn tenant(&self) -> TenantId {
        match self {
            Self::ApiToken(_, tenant) => *tenant,
            Self::Enrollment(tenant, _) | Self::Policy(tenant, _) | Self::Configuration(tenant, _) => *tenant,
            Self::Job((tenant, _)) => *tenant,
            // A standby's chain of the tenant is a copy.
            Self::Definition((_, DefinitionKind::StampDeviceRoots, _)) => CLUSTER,
            Self::Image(tenant, _) | Self::Definition((tenant, _, _)) => *tenant,
            _ => CLUSTER,
        }
    }

    fn name(&self, catalog: &Catalog, tenants: &super::Tenants) -> String {
        match self {
            Self::Placement => "placement".to_owned(),
            Self::Node(node) => format!("node {node}"),
            Self::Uuid(uuid) => match catalog.nodes.iter().find(|(_, known)| known.uuid == *uuid) {
                Some((node, _)) => format!("node {node}"),
                None => "node".to_owned(),
            },
            Self::JoinToken(id) => format!("join-token {id}"),
            Self::Enrollment(_, id) => format!("enrollment {id}"),
            Self::Tenant(name) => format!("tenant {name}"),
            Self::ApiToken(id, _) => format!("token {id}"),
            Self::Policy(_, name) => format!("policy {name}"),
            Self::Image(_, id) => format!("artifact {id}"),
            Self::Level => "feature level".to_owned(),
            Self::Job((_, id)) => format!("job {id}"),
            Self::Configuration(_, id) => format!("configuration {id}"),
            Self::Definition((_, kind, name)) => format!("{} {name}", kind.name()),
            Self::Stamp(name) => format!("stamp {name}"),
            Self::Replication(tenant) => match tenants.get(*tenant) {
                Some(record) => format!("replication {}", record.name),
                None => format!("replication {}", tenant.0),
            },
            Self::Nothing => String::new(),
        }
    }

    /// The object's current state, or null if it does not exist.
    fn to_json(&self, state: &CatalogApply) -> Value {
        let (catalog, access, tenants, images) = (&state.catalog, &state.access, &state.tenants, &state.images);
        match self {
            Self::Placement => json!({
                "replication": catalog.replication, "replication_wanted": catalog.replication_wanted,
                "replicas_missing": catalog.replicas_missing(),
            }),
            Self::Node(node) => node_json(catalog.nodes.get(node)),
            Self::Uuid(uuid) => node_json(catalog.nodes.values().find(|known| known.uuid == *uuid)),
            Self::JoinToken(id) => json!(catalog
                .tokens
                .get(id)
                .map(|token| json!({ "expires": token.expires.0 }))),
            Self::Enrollment(tenant, id) => {
                let group = catalog.enrollments.get(&(*tenant, id.clone()));
                json!(group.map(enrollment_json))
            }
            Self::Tenant(name) => json!(tenants.by_name(name).map(|tenant| json!({
                "id": tenant.id.0, "hosts": tenant.hosts, "id_scope": tenant.id_scope, "enabled": tenant.enabled,
                "quota": tenant.quota,
            }))),
            Self::ApiToken(id, _) => json!(access.tokens.get(id).map(|token| {
                let mut shown = json!({
                    "name": token.name, "role": token.role, "scopes": token.scopes, "expires": token.expires.0,
                });
                // Replicas of every version must compute the same record.
                let has_origins = state.level >= actors::level::Level::TOKEN_ORIGINS;
                if let Some(person) = access.tokens.origin(token).person().filter(|_| has_origins) {
                    shown["person"] = json!({ "subject": person.subject, "name": person.name });
                }
                shown
            })),
            Self::Policy(tenant, name) => json!(access.policy(*tenant, name).map(AccessPolicy::to_audit_json)),
            Self::Level => json!(state.level),
            Self::Job(at) => json!(state.jobs.job(*at).map(|job| json!({
                "name": job.name, "state": job.stage.as_str(), "waves": job.waves.len(),
                "asked": serde_json::from_str::<Value>(&job.request_json).unwrap_or_default(),
            }))),
            Self::Configuration(tenant, id) => json!(state.jobs.configuration(*tenant, id).map(|record| json!({
                "priority": record.priority, "job": record.job.to_string(),
                "where": record.current.as_ref().map(|settings| &settings.condition),
                "desired_sha256": record.current.as_ref().map(|settings| digest(settings.desired.as_bytes())),
            }))),
            Self::Image(tenant, id) => json!(images.get(*tenant, *id).map(|image| json!({
                "name": image.name, "size": image.size,
            }))),
            Self::Definition(at) if at.1.has_secret() || at.1 == DefinitionKind::Settings => {
                let stored = state
                    .definitions
                    .get(at)
                    .and_then(|it| serde_json::from_str::<Value>(&it.text).ok());
                let member = if at.1.has_secret() { "summary" } else { "values" };
                stored.unwrap_or_default()[member].clone()
            }
            Self::Definition(at) => json!(state.definitions.get(at).map(|definition| json!({
                "revision": definition.revision,
                "asked": match definition.text.len() {
                    bytes if bytes > LEVEL_1_BYTES_MAX => json!({ "bytes": bytes }),
                    _ => serde_json::from_str::<Value>(&definition.text).unwrap_or_default(),
                },
            }))),
            Self::Stamp(name) => {
                let (peer, invitation) = (tenants.stamps().peers.get(name), tenants.stamps().invitations.get(name));
                json!({
                    "urls": peer.map(|peer| &peer.profile.urls),
                    "key_sha256": peer.map(|peer| digest(&peer.public_key)),
                    "invitation_expires": invitation.map(|invitation| invitation.expires.0),
                })
            }
            Self::Replication(tenant) => json!(tenants.stamps().tenants.get(tenant).map(|record| json!({
                "tenant": tenants.get(*tenant).map(|tenant| &tenant.name),
                "state": record.phase.name(),
                "peer": record.peer,
                "epoch": record.epoch,
                "witness": record.witness.as_ref().map(|witness| &witness.stamp),
                "confirmed_revision": record.confirmed_revision,
                "failover_lag_ms": record.current_failover().map(|failover| failover.lag_ms),
            }))),
            Self::Nothing => Value::Null,
        }
    }
}

fn remove_equal_members(before: &mut Value, after: &mut Value) {
    if let (Value::Object(before), Value::Object(after)) = (before, after) {
        before.retain(|name, value| after.get(name) != Some(value) || after.remove(name).is_none());
    }
}

fn node_json(record: Option<&NodeRecord>) -> Value {
    json!(record.map(|node| json!({
        "stage": format!("{:?}", node.stage).to_lowercase(), "draining": node.draining, "zone": node.zone,
        "peer": node.peer,
    })))
}

fn enrollment_json(group: &EnrollmentGroup) -> Value {
    json!({
        "version": group.version, "enabled": group.enabled, "quarantine": group.quarantine,
        "reprovision": format!("{:?}", group.reprovision).to_lowercase(),
        "primary_sha256": group.primary.fingerprint(), "secondary_sha256": group.secondary.fingerprint(),
        "authorities_sha256": group.authorities.iter().map(|der| digest(der)).collect::<Vec<_>>(),
        "desired_sha256": digest(group.desired.as_bytes()), "tags_sha256": digest(group.tags.as_bytes()),
    })
}

impl CatalogApply {
    /// Like [`Self::change`], but appends an audit record if the object changed.
    pub(super) fn change_audited(
        &mut self,
        request: AuditContext,
        command: CatalogCommand,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<bool> {
        let subject = AuditSubject::of(&command, &self.access);
        let mut before = subject.to_json(self);
        let accepted = self.change(command, rows)?;
        let mut after = subject.to_json(self);
        if matches!(subject, AuditSubject::Definition((_, DefinitionKind::Settings, _))) {
            remove_equal_members(&mut before, &mut after);
        }
        if before != after {
            let AuditContext { by, at, keep } = request;
            let details = (
                subject.name(&self.catalog, &self.tenants),
                bounded_text(&before),
                bounded_text(&after),
            );
            let record = AuditRecord::of(AuditRecordKind::Changed, by.truncated(), at, details);
            self.chains
                .append((subject.tenant(), AuditChainKind::Changes), record, keep, rows)?;
        }
        Ok(accepted)
    }

    /// Appends `notes` to the audit log.
    pub(super) fn append_notes(
        &mut self,
        at: Timestamp,
        keep: AuditRetention,
        notes: Vec<AuditEvent>,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        for note in notes {
            // The chains of a standby are copies of the active stamp's.
            let is_served = self.tenants.stamps().phase(note.tenant).accepts_writes();
            let chain_key = (if is_served { note.tenant } else { CLUSTER }, note.lane());
            let object = match self.tenants.get(note.tenant).filter(|_| !is_served) {
                Some(tenant) => format!("standby of tenant {}", tenant.name),
                None => note.object,
            };
            let record = AuditRecord {
                count: note.count,
                since: note.since,
                until: note.until,
                ..AuditRecord::of(note.kind, note.by.truncated(), at, (object, note.before, note.after))
            };
            self.chains.append(chain_key, record, keep, rows)?;
        }
        Ok(())
    }
}
