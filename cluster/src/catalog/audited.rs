//! What the audit log says of changes of the catalog's group: who asked, and what the thing that
//! changed was before and is after. Never a secret: tokens are hashes already, keys become digests.

use std::io;

use actors::audit::{bounded_text, digest, Keep};
use actors::id::{ImageId, NodeId, TenantId};
use actors::time::Timestamp;
use serde_json::{json, Value};

use super::definitions::LEVEL_1_BYTES_MAX;
use super::enrollment::EnrollmentGroup;
use super::{
    Access, AccessChange, AccessPolicy, Catalog, CatalogApply, CatalogCommand, DefinitionKey, JobChange, JobKey,
    NodeRecord, TenantChange,
};
use crate::audit::{Asked, Kind, Lane, Note, Record, CLUSTER};
use crate::raft::machine::Rows;

/// What a command changes.
enum Subject {
    /// The map of replicas, and who takes part.
    Placement,
    Node(NodeId),
    /// A node that may have no id yet.
    Uuid(u128),
    JoinToken(String),
    Enrollment(TenantId, String),
    Tenant(String),
    /// A token, and whose it is.
    ApiToken(String, TenantId),
    Policy(TenantId, String),
    Image(TenantId, ImageId),
    Level,
    Job(JobKey),
    Configuration(TenantId, String),
    Definition(DefinitionKey),
    Nothing,
}

impl Subject {
    fn of(command: &CatalogCommand, access: &Access) -> Self {
        match command {
            CatalogCommand::Place { .. } | CatalogCommand::Note { .. } => Self::Placement,
            CatalogCommand::Aim { leaving, .. } => leaving.map_or(Self::Placement, |(node, _)| Self::Node(node)),
            CatalogCommand::Register { node, .. }
            | CatalogCommand::SetDraining { node, .. }
            | CatalogCommand::Gone { node } => Self::Node(*node),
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
                let (tenant, name) = change.about();
                Self::Policy(tenant, name.to_owned())
            }
            CatalogCommand::Images(change) => {
                let (tenant, id) = change.about();
                Self::Image(tenant, id)
            }
            CatalogCommand::Definitions(change) => Self::Definition(change.about().clone()),
            CatalogCommand::Raise(_) => Self::Level,
            CatalogCommand::Jobs(change) => match &**change {
                JobChange::Create {
                    at,
                    configuration: Some((id, _)),
                    ..
                } => Self::Configuration(at.0, id.clone()),
                change => Self::Job(change.at()),
            },
            CatalogCommand::GroupWindows(_) | CatalogCommand::Erasures(_) => Self::Nothing,
            CatalogCommand::UseRoot(_) | CatalogCommand::Audited { .. } | CatalogCommand::Noted { .. } => Self::Nothing,
        }
    }

    /// Whose chain tells of it.
    fn tenant(&self) -> TenantId {
        match self {
            Self::ApiToken(_, tenant) => *tenant,
            Self::Enrollment(tenant, _) | Self::Policy(tenant, _) | Self::Configuration(tenant, _) => *tenant,
            Self::Job((tenant, _)) => *tenant,
            Self::Image(tenant, _) | Self::Definition((tenant, _, _)) => *tenant,
            _ => CLUSTER,
        }
    }

    fn name(&self, catalog: &Catalog) -> String {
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
            Self::Nothing => String::new(),
        }
    }

    /// As it is now; null where there is none.
    fn told(&self, of: &CatalogApply) -> Value {
        let (catalog, access, tenants, images) = (&of.catalog, &of.access, &of.tenants, &of.images);
        match self {
            Self::Placement => json!({
                "replication": catalog.replication, "replication_wanted": catalog.replication_wanted,
                "replicas_missing": catalog.replicas_missing(),
            }),
            Self::Node(node) => node_told(catalog.nodes.get(node)),
            Self::Uuid(uuid) => node_told(catalog.nodes.values().find(|known| known.uuid == *uuid)),
            Self::JoinToken(id) => json!(catalog
                .tokens
                .get(id)
                .map(|token| json!({ "expires": token.expires.0 }))),
            Self::Enrollment(tenant, id) => {
                let group = catalog.enrollments.get(&(*tenant, id.clone()));
                json!(group.map(enrollment_told))
            }
            Self::Tenant(name) => json!(tenants.named(name).map(|tenant| json!({
                "id": tenant.id.0, "hosts": tenant.hosts, "id_scope": tenant.id_scope, "enabled": tenant.enabled,
                "quota": tenant.quota,
            }))),
            Self::ApiToken(id, _) => json!(access.tokens.get(id).map(|token| json!({
                "name": token.name, "role": token.role, "scopes": token.scopes, "expires": token.expires.0,
            }))),
            Self::Policy(tenant, name) => json!(access.policy(*tenant, name).map(AccessPolicy::told)),
            Self::Level => json!(of.level),
            Self::Job(at) => json!(of.jobs.job(*at).map(|job| json!({
                "name": job.name, "state": job.stage.told(), "waves": job.waves.len(),
                "asked": serde_json::from_str::<Value>(&job.told).unwrap_or_default(),
            }))),
            Self::Configuration(tenant, id) => json!(of.jobs.configuration(*tenant, id).map(|record| json!({
                "priority": record.priority, "job": record.job.to_string(),
                "where": record.current.as_ref().map(|settings| &settings.condition),
                "desired_sha256": record.current.as_ref().map(|settings| digest(settings.desired.as_bytes())),
            }))),
            Self::Image(tenant, id) => json!(images.get(*tenant, *id).map(|image| json!({
                "name": image.name, "size": image.size,
            }))),
            Self::Definition(at) => json!(of.definitions.get(at).map(|definition| json!({
                "revision": definition.revision,
                "asked": match definition.text.len() {
                    bytes if bytes > LEVEL_1_BYTES_MAX => json!({ "bytes": bytes }),
                    _ => serde_json::from_str::<Value>(&definition.text).unwrap_or_default(),
                },
            }))),
            Self::Nothing => Value::Null,
        }
    }
}

fn node_told(record: Option<&NodeRecord>) -> Value {
    json!(record.map(|node| json!({
        "stage": format!("{:?}", node.stage).to_lowercase(), "draining": node.draining, "zone": node.zone,
        "peer": node.peer,
    })))
}

fn enrollment_told(group: &EnrollmentGroup) -> Value {
    json!({
        "version": group.version, "enabled": group.enabled, "quarantine": group.quarantine,
        "reprovision": format!("{:?}", group.reprovision).to_lowercase(),
        "primary_sha256": group.primary.told(), "secondary_sha256": group.secondary.told(),
        "authorities_sha256": group.authorities.iter().map(|der| digest(der)).collect::<Vec<_>>(),
        "desired_sha256": digest(group.desired.as_bytes()), "tags_sha256": digest(group.tags.as_bytes()),
    })
}

impl CatalogApply {
    /// As [`Self::change`], with a record of what changed, if something did.
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
    pub(super) fn change_audited(
        &mut self,
        asked: Asked,
        command: CatalogCommand,
        rows: &mut Rows<'_>,
    ) -> io::Result<bool> {
        let subject = Subject::of(&command, &self.access);
        let before = subject.told(self);
        let accepted = self.change(command, rows);
        let after = subject.told(self);
        if before != after {
            let Asked { by, at, keep } = asked;
            let told = (subject.name(&self.catalog), bounded_text(&before), bounded_text(&after));
            let record = Record::of(Kind::Changed, by.bounded(), at, told);
            self.chains
                .append((subject.tenant(), Lane::Changes), record, keep, rows)?;
        }
        Ok(accepted)
    }

    /// # Errors
    /// As [`Self::change_audited`].
    pub(super) fn note(&mut self, at: Timestamp, keep: Keep, notes: Vec<Note>, rows: &mut Rows<'_>) -> io::Result<()> {
        for note in notes {
            let place = (note.tenant, note.lane());
            let told = (note.object, note.before, note.after);
            let record = Record {
                count: note.count,
                since: note.since,
                until: note.until,
                ..Record::of(note.kind, note.by.bounded(), at, told)
            };
            self.chains.append(place, record, keep, rows)?;
        }
        Ok(())
    }
}
