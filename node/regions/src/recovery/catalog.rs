//! Recovers the unreplicated changes to a tenant's part of the catalog, by comparing both stamps with the state at the
//! failover.

use actors::id::TenantId;
use actors::level::Level;
use actors::wire::codec;
use cluster::audit::chains::AuditRow;
use cluster::audit::mirror::{ChainSegment, SegmentStart};
use cluster::audit::{AuditChainKind, AuditEvent};
use cluster::catalog::jobs::JobStage;
use cluster::catalog::stamps::{ReplicationPhase, StampChange, TenantReplication, CERTIFICATE_RECOVERY_ACTOR};
use cluster::catalog::tenant_documents::{DocumentKey, TenantDocument};
use cluster::catalog::{DefinitionKind, TenantRecord};
use cluster::replica::FailoverBaseline;
use cluster::state_kinds::InFailback;

use super::{recovered_origin, CHANGED_ON_BOTH, DEVICE_DEADLINE};
use crate::protocol::LinkRequest;
use crate::{Conflict, Result, StampError, StampService};

enum Resolution {
    Apply(Option<TenantDocument>),
    Skip,
    Conflict(&'static str),
}

/// `baseline` is the hash at the failover.
fn resolve(
    key: &DocumentKey,
    baseline: Option<u64>,
    own: Option<&TenantDocument>,
    theirs: Option<&TenantDocument>,
) -> Resolution {
    let own_hash = own.map(TenantDocument::hash);
    let their_hash = theirs.map(TenantDocument::hash);
    match (key, own, theirs) {
        _ if own_hash == their_hash => Resolution::Skip,
        // The other stamp has listed it in its own failback.
        (DocumentKey::Definition(DefinitionKind::Conflict, _), None, Some(_)) if baseline.is_none() => {
            Resolution::Apply(theirs.cloned())
        }
        (DocumentKey::Definition(DefinitionKind::Conflict, _), ..) => Resolution::Skip,
        (_, Some(TenantDocument::Job(own, _)), Some(TenantDocument::Job(theirs, _)))
            if matches!(theirs.stage, JobStage::Stopping(_) | JobStage::Stopped(_)) && own.stage.is_active() =>
        {
            Resolution::Conflict("the job was stopped on the other stamp, but not on this one")
        }
        // The job is paused here, and its executions show how far it had come.
        (DocumentKey::Job(_), ..) if baseline.is_some() => Resolution::Skip,
        _ if key.row_kind().lifecycle().failback != InFailback::Reapplied => {
            Resolution::Conflict("jobs and configurations are not reapplied")
        }
        (_, Some(TenantDocument::Tenant(own)), Some(TenantDocument::Tenant(theirs))) => {
            let settings = |it: &TenantRecord| (it.hosts.clone(), it.id_scope.clone(), it.quota, it.enabled);
            if settings(own) == settings(theirs) {
                Resolution::Skip
            } else if own_hash == baseline {
                Resolution::Apply(Some(TenantDocument::Tenant(TenantRecord {
                    updated: own.updated,
                    ..theirs.clone()
                })))
            } else if own.enabled && !theirs.enabled {
                Resolution::Apply(Some(TenantDocument::Tenant(TenantRecord {
                    enabled: false,
                    ..own.clone()
                })))
            } else {
                Resolution::Conflict(CHANGED_ON_BOTH)
            }
        }
        (DocumentKey::Token(_) | DocumentKey::Policy(_) | DocumentKey::Enrollment(_), _, None) => {
            Resolution::Apply(None)
        }
        (_, Some(TenantDocument::Definition(own)), _) if own.changed_by == CERTIFICATE_RECOVERY_ACTOR => {
            Resolution::Apply(theirs.cloned())
        }
        _ if own_hash == baseline => Resolution::Apply(theirs.cloned()),
        _ => Resolution::Conflict(CHANGED_ON_BOTH),
    }
}

/// Tokens, policies, enrollment groups and CAs have secrets, and so no value.
fn conflict(key: &DocumentKey, reason: &str, theirs: Option<&TenantDocument>) -> Conflict {
    let value = match theirs {
        _ if matches!(key, DocumentKey::Definition(kind, _) if kind.has_secret()) => None,
        Some(TenantDocument::Definition(definition)) => Some(definition.text.clone()),
        Some(TenantDocument::Job(job, _)) => Some(job.request_json.clone()),
        Some(TenantDocument::Configuration(it)) => serde_json::to_string(it).ok(),
        Some(TenantDocument::Tenant(it)) => Some(
            serde_json::json!({ "hosts": it.hosts, "id_scope": it.id_scope, "enabled": it.enabled, "quota": it.quota })
                .to_string(),
        ),
        _ => None,
    };
    Conflict::new(None, &key.to_string(), reason, value.as_deref())
}

impl StampService {
    /// Idempotent, except that audit records may be repeated.
    pub(crate) async fn recover_catalog(&self, tenant: TenantId, record: &TenantReplication) -> Result<()> {
        self.recover_documents(tenant, &record.peer, record.epoch).await?;
        let baseline = self.common_baseline(tenant, &record.peer).await?;
        self.recover_audit_records(tenant, &record.peer, baseline.audit_seq)
            .await
    }

    /// The state before the stamps diverged. If the other stamp had not finished its own recovery, that may be its
    /// baseline, because this stamp's contains changes that were never replicated.
    async fn common_baseline(&self, tenant: TenantId, peer: &str) -> Result<FailoverBaseline> {
        let (own_epoch, own) = self.cluster.local_catalog()?.first_failover_baseline(tenant)?;
        if self.level_of_peer(peer).await? < Level::RESYNC {
            return Ok(own);
        }
        let theirs: Option<(u64, FailoverBaseline)> = self.call_peer(peer, LinkRequest::Baseline { tenant }).await?;
        Ok(theirs.filter(|(epoch, _)| *epoch < own_epoch).map_or(own, |it| it.1))
    }

    pub(crate) fn interrupted_baseline(&self, tenant: TenantId) -> Result<Option<(u64, FailoverBaseline)>> {
        match self.stamps().tenants.get(&tenant) {
            Some(record) if record.has_interrupted_recovery() => {
                Ok(Some(self.cluster.local_catalog()?.first_failover_baseline(tenant)?))
            }
            Some(record) if record.phase == ReplicationPhase::Fenced => Ok(None),
            _ => Err(StampError::Conflict("the other stamp is not fenced yet".to_owned())),
        }
    }

    /// Idempotent, and safe to run on several nodes at once.
    pub(crate) async fn recover_documents(&self, tenant: TenantId, peer: &str, epoch: u64) -> Result<()> {
        let baseline = self.common_baseline(tenant, peer).await?;
        let latest = self.cluster.local_catalog()?.failover_baseline(tenant)?.documents;
        let mut after = None;
        loop {
            let page = self.fetch_documents(peer, tenant, &baseline.documents, after).await?;
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            let snapshot = self.cluster.catalog_snapshot();
            let own = snapshot.documents(tenant, 0);
            let mut changes = Vec::new();
            let mut conflicts = Vec::new();
            // The other stamp may have recovered a document that this one has changed again since its last takeover.
            let is_own = |(key, theirs): &(DocumentKey, Option<TenantDocument>)| {
                theirs.as_ref().map(TenantDocument::hash) == latest.get(key).copied()
            };
            for (key, theirs) in page.into_iter().filter(|it| !is_own(it)) {
                match resolve(
                    &key,
                    baseline.documents.get(&key).copied(),
                    own.get(&key),
                    theirs.as_ref(),
                ) {
                    Resolution::Apply(document) => changes.push((key, document)),
                    Resolution::Skip => {}
                    Resolution::Conflict(reason) => conflicts.push(conflict(&key, reason, theirs.as_ref())),
                }
            }
            for (key, document) in changes {
                let expected = own.get(&key).map(|it| (key.clone(), it.hash())).into_iter().collect();
                let change = StampChange::RecoverDocuments {
                    tenant,
                    expected,
                    changes: vec![(key.clone(), document.clone())],
                };
                match self.change(change, None).await {
                    Err(StampError::Conflict(_)) => {
                        // Another node may have made the same change.
                        let current = self.cluster.catalog_snapshot().hashes(tenant, 0).get(&key).copied();
                        if current != document.as_ref().map(TenantDocument::hash) {
                            conflicts.push(conflict(&key, "it conflicts with the current state", document.as_ref()));
                        }
                    }
                    result => result?,
                }
            }
            self.add_conflicts((tenant, epoch), conflicts, None).await?;
        }
        Ok(())
    }

    async fn recover_audit_records(&self, tenant: TenantId, peer: &str, mut after: u64) -> Result<()> {
        loop {
            let request = LinkRequest::AuditRecords {
                tenant,
                lane: AuditChainKind::Changes,
                start: SegmentStart::After(after),
            };
            let segment: ChainSegment = self.call_peer(peer, request).await?;
            let records = segment
                .rows
                .iter()
                .flat_map(|row| codec::decode::<AuditRow>(row))
                .map(|row| row.record);
            let notes = records.map(|it| AuditEvent {
                tenant,
                kind: it.kind,
                by: recovered_origin(actors::audit::AuditOrigin {
                    who: it.who,
                    name: it.name,
                    from: it.from,
                    node: it.node,
                    what: it.what,
                    detail: String::new(),
                }),
                object: it.object,
                before: it.before,
                after: it.after,
                since: it.since,
                until: it.until,
                count: it.count,
            });
            if !segment.rows.is_empty() {
                self.cluster.write_audit_notes(notes.collect(), DEVICE_DEADLINE).await?;
            }
            if segment.is_last || segment.rows.is_empty() {
                return Ok(());
            }
            after = segment.first + segment.rows.len() as u64 - 1;
        }
    }
}
