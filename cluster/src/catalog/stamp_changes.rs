//! Applies [`StampChange`]s, and rejects all other changes to a tenant that this stamp does not serve.

use std::io;

use actors::id::TenantId;
use actors::level::Level;
use actors::wire::codec;
use serde::{Deserialize, Serialize};

use super::jobs::{JobChange, JobStage};
use super::stamps::{LeaseKey, ReplicationPhase, StampChange, Stamps, TenantReplication, STAMPS_MAX};
use super::tenant_documents::{DocumentHashes, DocumentKey};
use super::{
    rows, AccessChange, AccessControl, CatalogApply, CatalogCommand, DefinitionKind, TenantChange, TenantRecord,
    Tenants,
};
use crate::audit::AuditChainKind;
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::{InReplication, RowKind};

/// Job ids that a failover skips, because the other stamp may have assigned them. The random part keeps two stamps
/// that fail over in turn from skipping to the same id.
const JOB_IDS_SKIPPED_MIN: u64 = 1_000;
const JOB_IDS_SKIPPED_RANDOM: u64 = 100_000;
/// Each stamp numbers its tenants within one of this many ranges. The choice is random, so that a cluster that
/// replaces a lost stamp does not reuse its numbers.
const TENANT_RANGES: u64 = 20_000;
const TENANT_RANGE_SIZE: u64 = 10_000;

/// The tenant's part of the catalog at a forced failover. What differs on the other stamp was not replicated.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FailoverBaseline {
    pub documents: DocumentHashes,
    /// The last record in the chain of changes.
    pub audit_seq: u64,
}

impl FailoverBaseline {
    pub(crate) fn read(shared: &GroupShared, tenant: TenantId) -> io::Result<Self> {
        shared.write_back()?;
        rows::read_named(shared, RowKind::FailoverBaseline, &tenant.0.to_be_bytes())
    }

    /// The baseline of the first takeover since the last complete recovery, and its epoch. The epoch is 0 if that
    /// takeover was below [`Level::RESYNC`].
    pub(crate) fn read_first(shared: &GroupShared, tenant: TenantId) -> io::Result<(u64, Self)> {
        shared.write_back()?;
        match rows::read_named(shared, RowKind::DivergenceBaseline, &tenant.0.to_be_bytes())? {
            (0, _) => Ok((0, Self::read(shared, tenant)?)),
            first => Ok(first),
        }
    }
}

impl CatalogCommand {
    /// The tenant whose data the command changes.
    pub fn tenant(&self, tenants: &Tenants, access: &AccessControl) -> Option<TenantId> {
        match self {
            Self::PutEnrollment { tenant, .. } | Self::DropEnrollment { tenant, .. } => Some(*tenant),
            Self::Access(AccessChange::AddToken { token, .. }) => token.tenant,
            Self::Access(AccessChange::RevokeToken { id }) => access.tokens.get(id)?.tenant,
            Self::Access(AccessChange::Policy(change)) => Some(change.target().0),
            Self::Tenants(TenantChange::Set { name, .. }) => Some(tenants.by_name(name)?.id),
            Self::Jobs(change) => Some(change.at().0),
            Self::Images(change) => Some(change.key().0),
            Self::Definitions(change) => {
                (!DefinitionKind::OF_OTHER_STAMPS.contains(&change.key().1)).then_some(change.key().0)
            }
            // The caller checks the inner command.
            Self::Audited { .. } => None,
            // These change the cluster, or records that a standby also writes.
            Self::Access(AccessChange::AddFirst { .. })
            | Self::Tenants(TenantChange::Create { .. })
            | Self::InitPlacement { .. }
            | Self::Register { .. }
            | Self::SetDraining { .. }
            | Self::Admit { .. }
            | Self::Host(_)
            | Self::SetTargets { .. }
            | Self::RecordMembership { .. }
            | Self::MarkRemoved { .. }
            | Self::AddToken { .. }
            | Self::RevokeToken { .. }
            | Self::AuditNotes { .. }
            | Self::UseRoot(_)
            | Self::RaiseLevel(_)
            | Self::GroupWindows(_)
            | Self::Erasures(_)
            | Self::TestRun(_)
            | Self::Stamps(_) => None,
        }
    }
}

impl CatalogApply {
    /// Returns whether the change was accepted.
    pub(super) fn change_stamps(&mut self, change: StampChange, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        let mut stamps = Stamps::clone(self.tenants.stamps());
        stamps.version += 1;
        let revision = |stamps: &Stamps, tenant| stamps.tenants.get(&tenant).map_or(0, |known| known.revision);
        let is_standby_in = |stamps: &Stamps, tenant, epoch| {
            let record = stamps.tenants.get(&tenant);
            record.is_some_and(|known| known.epoch == epoch && known.phase.is_follower())
        };
        match change {
            StampChange::Identify(identity) => {
                if stamps.name() == Some(&identity.name) || !stamps.peers.is_empty() {
                    return Ok(stamps.name() == Some(&identity.name));
                }
                let range = 1 + xxhash_rust::xxh3::xxh3_64(&identity.salt) % TENANT_RANGES;
                self.tenants
                    .number_from(u32::try_from(range * TENANT_RANGE_SIZE).expect("the ranges end below 2^31"));
                stamps.invitations.clear();
                stamps.identity = Some(identity);
            }
            StampChange::Invite(name, invitation) => {
                stamps.invitations.insert(name, invitation);
                if stamps.invitations.len() > STAMPS_MAX {
                    let oldest = stamps.invitations.iter().min_by_key(|(_, known)| known.expires);
                    let oldest = oldest.map(|(name, _)| name.clone()).unwrap_or_default();
                    stamps.invitations.remove(&oldest);
                }
            }
            StampChange::Link(peer) => {
                let name = peer.profile.name.clone();
                if stamps
                    .peers
                    .get(&name)
                    .is_none_or(|known| known.public_key != peer.public_key)
                {
                    stamps.invitations.remove(&name);
                }
                stamps.peers.insert(name, peer);
                if stamps.peers.len() >= STAMPS_MAX {
                    return Ok(false);
                }
            }
            StampChange::Unlink(name) => {
                let is_invited = stamps.invitations.remove(&name).is_some();
                if stamps.user_of(&name).is_some() || (stamps.peers.remove(&name).is_none() && !is_invited) {
                    return Ok(false);
                }
                stamps.claims.retain(|key, _| !key.involves(&name));
            }
            StampChange::SetTenant {
                tenant,
                if_revision,
                mut record,
                is_confirmed,
            } => {
                let is_linked = record.is_detached() || stamps.peers.contains_key(&record.peer);
                if revision(&stamps, tenant) != if_revision || !is_linked {
                    return Ok(false);
                }
                record.revision = stamps.version;
                if is_confirmed {
                    record.confirmed_revision = stamps.version;
                }
                if stamps.phase(tenant) == ReplicationPhase::Promoting && record.phase == ReplicationPhase::Active {
                    self.activate(tenant, &record, rows)?;
                }
                let before = stamps.tenants.get(&tenant);
                if self.level >= Level::RESYNC && before.is_some_and(|before| before.diverges_with(&record)) {
                    let first = codec::encode(&(record.epoch, self.baseline(tenant, rows)?));
                    rows::put(RowKind::DivergenceBaseline, &tenant.0.to_be_bytes(), Some(first), rows);
                }
                stamps.tenants.insert(tenant, *record);
            }
            StampChange::AddStandby {
                tenant,
                if_revision,
                mut record,
            } => {
                let id = tenant.id;
                if revision(&stamps, id) != if_revision || !self.add_standby(*tenant, rows) {
                    return Ok(false);
                }
                record.revision = stamps.version;
                stamps.tenants.insert(id, *record);
            }
            StampChange::RemoveStandby { tenant, if_revision } => {
                if revision(&stamps, tenant) != if_revision || stamps.tenants.remove(&tenant).is_none() {
                    return Ok(false);
                }
                self.remove_tenant(tenant, rows);
            }
            StampChange::CopyDocuments { tenant, epoch, changes } => {
                return Ok(is_standby_in(&stamps, tenant, epoch) && self.store_documents(tenant, changes, rows));
            }
            StampChange::CopyAuditRecords { tenant, epoch, segment } => {
                return Ok(is_standby_in(&stamps, tenant, epoch) && self.chains.mirror(tenant, segment, rows));
            }
            StampChange::RecoverDocuments {
                tenant,
                expected,
                changes,
            } => {
                let own = self.snapshot().hashes(tenant, 0);
                let is_expected = changes.iter().all(|(key, _)| own.get(key) == expected.get(key));
                let is_active = stamps.phase(tenant) == ReplicationPhase::Active;
                return Ok(is_active && is_expected && self.store_documents(tenant, changes, rows));
            }
            StampChange::Claim(key, epoch) => {
                if stamps.claims.insert(key, epoch) > Some(epoch) {
                    return Ok(false);
                }
            }
        }
        rows.put(rows.space.key(RowKind::Stamps), codec::encode(&stamps));
        self.tenants.set_stamps(stamps);
        self.tenants.version += 1;
        Ok(true)
    }

    /// Removes a tenant with its part of the catalog. The caller increments the version of the tenants.
    pub(super) fn remove_tenant(&mut self, tenant: TenantId, rows: &mut RowWriter<'_>) {
        let keys = self.snapshot().documents(tenant, 0).into_keys();
        let keys = keys.chain(DefinitionKind::OF_OTHER_STAMPS.into_iter().flat_map(|kind| {
            let local = self.definitions.for_tenant(tenant, kind);
            local.map(move |(name, _)| DocumentKey::Definition(kind, name.to_owned()))
        }));
        let deletions = keys.filter(|key| *key != DocumentKey::Tenant).map(|key| (key, None));
        let deletions = deletions.collect();
        self.store_documents(tenant, deletions, rows);
        self.chains.remove(tenant, rows);
        for range in rows.space.tenant_ranges(tenant, InReplication::PerStamp) {
            rows.delete_range(range);
        }
        self.tenants.remove(tenant);
    }

    /// A local tenant with the same number or name must be empty. One with another name gets a new number.
    fn add_standby(&mut self, tenant: TenantRecord, rows: &mut RowWriter<'_>) -> bool {
        let (snapshot, id) = (self.snapshot(), tenant.id);
        let replaced = [self.tenants.get(id), self.tenants.by_name(&tenant.name)];
        let replaced: Vec<TenantId> = replaced.into_iter().flatten().map(|known| known.id).collect();
        let mut tenants = self.tenants.clone();
        if replaced.iter().any(|id| snapshot.documents(*id, 0).len() > 1) || tenants.add_standby(tenant).is_err() {
            return false;
        }
        self.tenants = tenants;
        self.chains.remove(id, rows);
        true
    }

    fn baseline(&mut self, tenant: TenantId, rows: &RowWriter<'_>) -> io::Result<FailoverBaseline> {
        Ok(FailoverBaseline {
            documents: self.snapshot().hashes(tenant, 0),
            audit_seq: self.chains.head((tenant, AuditChainKind::Changes), rows.space)?.last,
        })
    }

    /// The tenant's silence rules and job timeouts count from now. After a forced failover its jobs are paused, because
    /// executions may have run without a replicated result.
    fn activate(&mut self, tenant: TenantId, record: &TenantReplication, rows: &mut RowWriter<'_>) -> io::Result<()> {
        let is_forced = record.current_failover().is_some();
        let baseline = self.baseline(tenant, rows)?;
        rows::put(
            RowKind::FailoverBaseline,
            &tenant.0.to_be_bytes(),
            is_forced.then(|| codec::encode(&baseline)),
            rows,
        );
        self.tenants.touch(tenant, record.since);
        if is_forced {
            let unfinished = self.jobs.unfinished().map(|(at, _)| at);
            for at in unfinished.filter(|at| at.0 == tenant).collect::<Vec<_>>() {
                let (to, now) = (JobStage::Paused, record.since);
                self.change_jobs(&JobChange::SetStage { at, to, now }, rows);
            }
            self.jobs.last.0 += JOB_IDS_SKIPPED_MIN + record.timeline % JOB_IDS_SKIPPED_RANDOM;
            self.jobs.version += 1;
            super::job_rows::write(&self.jobs, &Default::default(), rows);
        }
        Ok(())
    }
}

/// Reads the tenants together with their replication state.
pub(super) fn read_tenants(shared: &GroupShared) -> io::Result<Tenants> {
    let mut tenants: Tenants = rows::read(shared, RowKind::Tenants)?;
    tenants.set_stamps(rows::read(shared, RowKind::Stamps)?);
    tenants.implicit = rows::read(shared, RowKind::ImplicitTenant)?;
    Ok(tenants)
}

/// A restored cluster is linked to no stamp, so that a restore drill cannot affect the original's peers. The tenants
/// that the original did not serve are disabled, and those that it replicated await a confirmation.
pub(super) fn unlink_restored(shared: &GroupShared, rows: &mut RowWriter<'_>) -> io::Result<()> {
    let mut tenants = read_tenants(shared)?;
    let stamps = tenants.stamps().clone();
    if stamps.version == 0 {
        return Ok(());
    }
    for (id, _) in stamps.tenants.iter().filter(|(_, it)| !it.phase.accepts_writes()) {
        if let Some(record) = tenants.get(*id).cloned() {
            let disabled = TenantRecord {
                enabled: false,
                ..record
            };
            tenants.store(disabled).map_err(io::Error::other)?;
        }
    }
    // Version 0 would mean that no receipt has an epoch.
    let mut unlinked = Stamps {
        version: stamps.version + 1,
        ..Stamps::default()
    };
    for (id, record) in stamps
        .tenants
        .iter()
        .filter(|(_, it)| it.phase == ReplicationPhase::Active)
    {
        tracing::warn!(
            tenant = tenants.get(*id).map(|it| it.name.as_str()),
            standby = record.peer,
            "restored a replicated tenant; it accepts no writes until its standby, its witness or \
             `holdfast tenant resume NAME --force` confirms that no other stamp serves it"
        );
        let detached = TenantReplication {
            revision: unlinked.version,
            confirmed_revision: 0,
            timeline: 0,
            failover: None,
            ..record.clone()
        };
        unlinked.tenants.insert(*id, detached);
        let key = LeaseKey::new(*id, [stamps.name().unwrap_or_default(), &record.peer]);
        unlinked.claims.insert(key, record.epoch);
    }
    rows.put(rows.space.key(RowKind::Stamps), codec::encode(&unlinked));
    rows.put(rows.space.key(RowKind::Tenants), codec::encode(&tenants));
    Ok(())
}
