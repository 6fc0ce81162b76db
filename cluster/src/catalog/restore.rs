//! Stores the [`RestoreState`] as a catalog definition. A restore creates it; the first start and the resume command
//! update it (`docs/internals/adr/0069`).

use actors::id::ShardMap;
use std::io;

use actors::level::Level;
use actors::restore::RestoreState;
use actors::time::Timestamp;
use actors::wire::codec;

use super::jobs::ModifiedEntries;
use super::{
    credential_rows, job_rows, rows, CatalogApply, DefinitionChange, DefinitionKey, DefinitionKind, DefinitionType,
    Definitions, JobRecord,
};
use crate::audit::CLUSTER;
use crate::raft::machine::{GroupShared, RowWriter};
use crate::state_kinds::RowKind;

const NAME: &str = "state";

impl Definitions {
    /// The last restore. A record that cannot be parsed counts as paused.
    pub fn restore(&self) -> RestoreState {
        self.find(CLUSTER, NAME).map_or_else(RestoreState::default, |stored| {
            stored.read().unwrap_or(RestoreState::paused(Timestamp(0)))
        })
    }

    /// The revision of [`Self::restore`]; `None`: the cluster was never restored.
    pub fn restore_revision(&self) -> Option<u64> {
        Some(self.get(&RestoreState::key(CLUSTER, NAME))?.revision)
    }

    /// Builds the change that stores `state`. It is rejected if the state has changed since `self` was read.
    pub fn restore_update(&self, state: RestoreState) -> DefinitionChange {
        let text = serde_json::json!(state).to_string();
        let revision = self.restore_revision().unwrap_or(0);
        DefinitionChange::put(RestoreState::key(CLUSTER, NAME), text, Some(revision))
    }
}

impl JobRecord {
    /// Whether the post-restore pause blocks the job. An operator can still stop it.
    pub fn is_paused_by(&self, restore: RestoreState) -> bool {
        restore.is_paused() && self.stage.is_active()
    }

    /// The job in a cluster with a multiple of the shards.
    pub(super) fn resharded(&self, sources: ShardMap, targets: ShardMap) -> Self {
        let addressed = targets
            .shards()
            .filter(|shard| self.addressed.contains(&sources.ancestor_of(*shard)));
        Self {
            addressed: addressed.collect(),
            ..self.clone()
        }
    }

    /// Extends the deadline and soak time by the period during which the job could not run.
    fn extend(&mut self, restored_to: Timestamp, resumed_at: Timestamp) {
        let idle_ms = resumed_at.0.saturating_sub(restored_to.max(self.created).0);
        self.plan.until = self.plan.until.plus_millis(idle_ms);
        if let Some(since) = self.proven_since.as_mut().filter(|since| **since != Self::ADVANCED) {
            *since = since.plus_millis(idle_ms);
        }
    }
}

impl CatalogApply {
    /// Extends the unfinished jobs if the definition that just changed is a resume.
    pub(super) fn extend_jobs_on_resume(&mut self, changed: &DefinitionKey, rows: &mut RowWriter<'_>) {
        if changed.1 != DefinitionKind::Restore {
            return;
        }
        // A resume is the last update of the record: it is accepted only after the start was recorded.
        let state = self.definitions.restore();
        let Some((restored_to, resumed_at)) = state.restored_to.zip(state.resumed_at) else {
            return;
        };
        let live: Vec<_> = self
            .jobs
            .unfinished()
            .map(|(at, job)| (at, JobRecord::clone(job)))
            .collect();
        let mut touched = ModifiedEntries::default();
        for (at, mut job) in live {
            job.extend(restored_to, resumed_at);
            self.jobs.put_job(at, job);
            touched.jobs.push(at);
        }
        self.jobs.version += 1;
        job_rows::write(&self.jobs, &touched, rows);
    }
}

/// Marks a restored catalog as paused and raises its feature level so that older binaries cannot ignore the pause. The
/// group must not be running. Deterministic: every node that restores the same restore point writes the same bytes.
pub(crate) fn pause(shared: &GroupShared, restored_to: Timestamp) -> io::Result<()> {
    let mut definitions = Definitions::read(shared)?;
    let change = definitions.restore_update(RestoreState::paused(restored_to));
    let changed = definitions.apply(change);
    let changed =
        changed.ok_or_else(|| io::Error::other("failed to record the restore: the catalog rejected the change"))?;
    let level = rows::read::<Level>(shared, RowKind::FeatureLevel)?.max(Level::RESTORE_PAUSE);
    shared.write(RowWriter::collect(shared.space(), |rows| {
        definitions.write(&changed, rows);
        rows.put(rows.space.key(RowKind::FeatureLevel), codec::encode(&level));
        super::stamp_changes::unlink_restored(shared, rows)
    })?)
}

/// Adapts a paused catalog to more shards. The group must not be running. Deterministic.
pub(crate) fn reshard(shared: &GroupShared, sources: ShardMap, targets: ShardMap) -> io::Result<()> {
    let (mut definitions, mut jobs) = (Definitions::read(shared)?, job_rows::read(shared)?);
    let change = definitions.restore_update(RestoreState {
        split_from: Some(sources.count()),
        ..definitions.restore()
    });
    let changed = definitions
        .apply(change)
        .ok_or_else(|| io::Error::other("failed to record the new number of shards"))?;
    let level = rows::read::<Level>(shared, RowKind::FeatureLevel)?.max(Level::STAMPS);
    let tenants = Grants::read(&*shared.store)?.tenants;
    shared.write(RowWriter::collect(shared.space(), |rows| {
        definitions.write(&changed, rows);
        rows.put(rows.space.key(RowKind::FeatureLevel), codec::encode(&level));
        let mut touched = ModifiedEntries::default();
        for tenant in tenants.all() {
            let all: Vec<_> = jobs
                .for_tenant(tenant.id)
                .map(|(id, job)| ((tenant.id, id), job.resharded(sources, targets)))
                .collect();
            for (at, job) in all {
                let listed = job_rows::all_listed(shared, at)?;
                job_rows::delete_lists(at, rows);
                job_rows::put_lists(at, &listed, targets.count(), rows);
                jobs.put_job(at, job);
                touched.jobs.push(at);
            }
        }
        job_rows::write(&jobs, &touched, rows);
        Ok(())
    })?)
}

/// The state that grants access (tokens, policies, tenants and enrollment groups), read from a stopped catalog.
#[derive(Default)]
pub(crate) struct Grants {
    pub access: super::AccessControl,
    pub tenants: super::Tenants,
    pub catalog: super::Catalog,
}

impl Grants {
    pub fn read(store: &dyn crate::storage::StateStore) -> io::Result<Self> {
        let Some(space) = super::space_on_disk(store)? else {
            return Ok(Self::default());
        };
        Ok(Self {
            access: credential_rows::read_access(store, space)?,
            tenants: super::row_on_disk(store, RowKind::Tenants)?,
            catalog: credential_rows::read_catalog(store, space)?,
        })
    }
}
