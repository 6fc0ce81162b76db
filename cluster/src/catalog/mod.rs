//! The catalog: the cluster's nodes, and the current and target placement of each shard's replicas. Its Raft group also
//! stores tokens and policies ([`access`]), tenants ([`tenants`]), firmware images ([`images`]), jobs ([`jobs`]) and
//! other user definitions ([`definitions`]).
//!
//! The catalog is a small replicated document with an epoch that every change increments. Each node has a replica and
//! reads it locally; this module sends no messages.

pub mod access;
mod audited;
pub mod change;
mod credential_rows;
pub mod definitions;
pub mod enrollment;
pub(crate) mod erasure_records;
pub mod erasures;
pub mod group_windows;
pub mod hosts;
pub mod images;
pub mod job_rows;
pub mod jobs;
mod limits;
pub mod moves;
pub mod placement;
pub mod plan;
pub mod policy;
pub(crate) mod rename;
pub mod restore;
mod row_map;
mod rows;
pub mod sign_ins;
pub(crate) mod stamp_changes;
pub mod stamps;
pub mod tenant_documents;
pub mod tenants;
pub mod test_runs;
pub mod token;
pub mod token_origin;
mod token_table;
mod write;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use actors::device::RootId;
use actors::id::{NodeId, ShardId, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use access::{AccessChange, AccessControl, ApiToken};
pub use change::CatalogCommand;
pub use definitions::{
    Definition, DefinitionChange, DefinitionDraft, DefinitionKey, DefinitionKind, DefinitionSource, DefinitionType,
    Definitions, InvalidDefinition, ModelDocument, StoredDefinition, UnreadableDefinition,
};
pub use enrollment::{EnrollmentGroup, Reprovision, AUTHORITIES_MAX, AUTHORITY_BYTES_MAX};
pub use erasures::{ErasedDevice, ErasureChange};
pub use images::{Image, ImageChange, ImageRegistry};
pub use jobs::{JobChange, JobKey, JobRecord, JobRegistry};
pub use limits::CatalogLimits;
pub use policy::{AccessPolicy, PolicyChange};
pub use row_map::RowMap;
pub use tenants::{QuotaSettings, TenantChange, TenantQuota, TenantRecord, TenantSettings, Tenants};
pub use token::JoinToken;
pub use token_table::ApiTokenTable;
pub use write::write_catalog;

use rows::read;

use crate::address::NodeAddress;
use crate::api::ErasureStep;
use crate::audit::chains::AuditChains;
use crate::keys::{self, KeySpace};
use crate::payload;
use crate::raft::machine::{
    row_by_row, undecodable, CanonicalScan, GroupApplication, GroupMeta, GroupShared, RaftPosition, RowWriter,
    StoreAccess,
};
use crate::raft::types::ApplyResult;
use crate::state_kinds::RowKind;
use crate::storage::{StateBatch, StateOp, StateStore};

/// The replicated document.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Catalog {
    /// Incremented by every change. Requests carry it so that a stale shard map is detected.
    pub epoch: u64,
    pub nodes: BTreeMap<NodeId, NodeRecord>,
    /// The current number of voters per shard.
    pub replication: u8,
    pub shards: Vec<Placement>,
    /// The configured number of voters per shard, which applies once there are enough nodes.
    pub replication_wanted: u8,
    /// The voters of the catalog itself. Every other node is a learner.
    pub group: Placement,
    /// The id that the next node will get. It never decreases.
    pub next_node: NodeId,
    /// Join tokens by id.
    pub tokens: BTreeMap<String, JoinToken>,
    /// Set while replicas are being moved.
    pub moving: Option<ReplicaMove>,
    /// By tenant and id.
    pub enrollments: RowMap<(TenantId, String), EnrollmentGroup>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The uuid of the node's data directory, to which the node id is bound permanently; 0 if not known yet.
    pub uuid: u128,
    /// Identifies the node's last start; 0 if it has not started yet.
    pub boot: u64,
    pub zone: String,
    pub version: String,
    pub mqtt: String,
    pub http: String,
    pub peer: String,
    pub draining: bool,
    pub stage: NodeStage,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStage {
    /// Has an id but has not started yet.
    Joining,
    #[default]
    Member,
    /// Its replicas are being moved to other nodes.
    Leaving,
    /// Like `Leaving`, but the node is permanently down.
    Lost,
    /// Fully removed. The record stays because the id is never reused.
    Removed,
}

/// The placement of one shard's replicas; see `docs/internals/adr/0021`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The voters as last observed by the rebalancer.
    pub voters: Vec<NodeId>,
    /// The target voters; the first is the preferred leader.
    pub target: Vec<NodeId>,
    /// Every node that may have a replica.
    pub holders: BTreeSet<NodeId>,
    /// The initial voters, which write the first membership.
    pub founders: Vec<NodeId>,
    /// The log position of the membership that `voters` reflects.
    pub noted: RaftPosition,
}

impl Placement {
    pub fn initial(voters: Vec<NodeId>) -> Self {
        Self {
            holders: voters.iter().copied().collect(),
            target: voters.clone(),
            founders: voters.clone(),
            voters,
            noted: RaftPosition::default(),
        }
    }

    /// Whether the voters match the target and no other node has a replica.
    pub fn is_settled(&self) -> bool {
        let target: BTreeSet<NodeId> = self.target.iter().copied().collect();
        target == self.voters.iter().copied().collect() && target == self.holders
    }

    /// Target voters that are not voters yet.
    pub fn missing(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.target.iter().copied().filter(|node| !self.voters.contains(node))
    }
}

/// The start time and the total number of replicas of an ongoing move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMove {
    pub since: Timestamp,
    pub replicas: u32,
}

impl Catalog {
    pub fn placement(&self, shard: ShardId) -> Option<&Placement> {
        if shard == ShardId::CATALOG {
            return Some(&self.group);
        }
        self.shards.get(usize::from(shard.0))
    }

    pub fn is_draining(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|record| record.draining)
    }

    /// All nodes that have not been removed.
    pub fn present(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        let present = self
            .nodes
            .iter()
            .filter(|(_, record)| record.stage != NodeStage::Removed);
        present.map(|(id, record)| (*id, record))
    }

    /// The nodes that may be assigned replicas.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        self.present().filter(|(_, record)| record.stage == NodeStage::Member)
    }

    /// The highest feature level supported by all nodes that have started; `FIRST` if there are none.
    pub fn common_level(&self) -> Level {
        let levels = self.levels().map(|(_, level)| level);
        levels.min().unwrap_or_default().min(Level::MAX_SUPPORTED)
    }

    /// The supported feature level of each node that may be running.
    pub fn levels(&self) -> impl Iterator<Item = (NodeId, Level)> + '_ {
        let may_run = |record: &&NodeRecord| record.stage != NodeStage::Lost && !record.version.is_empty();
        let present = self.present().filter(move |(_, record)| may_run(record));
        present.map(|(id, record)| (id, Level::split_version(&record.version).1))
    }

    pub fn stage(&self, node: NodeId) -> Option<NodeStage> {
        self.nodes.get(&node).map(|record| record.stage)
    }

    /// The peer address of each node.
    pub fn addresses(&self) -> BTreeMap<NodeId, NodeAddress> {
        self.present()
            .filter_map(|(id, record)| Some((id, record.peer.parse().ok()?)))
            .collect()
    }

    /// The number of replicas that still have to be moved.
    pub fn replicas_missing(&self) -> u32 {
        let missing: usize = self.shards.iter().map(|placement| placement.missing().count()).sum();
        u32::try_from(missing).unwrap_or(u32::MAX)
    }

    /// Whether any group lists the node as a current or future holder of a replica.
    pub fn is_needed(&self, node: NodeId) -> bool {
        let lists_node = |placement: &Placement| {
            placement.holders.contains(&node) || placement.voters.contains(&node) || placement.target.contains(&node)
        };
        self.shards.iter().any(lists_node) || self.group.voters.contains(&node) || self.group.target.contains(&node)
    }

    pub fn is_settled(&self) -> bool {
        self.shards.iter().all(Placement::is_settled) && {
            let target: BTreeSet<NodeId> = self.group.target.iter().copied().collect();
            target == self.group.voters.iter().copied().collect()
        }
    }
}

/// The state machine of the catalog group. It writes the group's rows and publishes every change to this node's
/// watchers.
pub struct CatalogApply {
    shared: Arc<GroupShared>,
    catalog: Catalog,
    published: watch::Sender<Arc<Catalog>>,
    access: AccessControl,
    access_published: watch::Sender<Arc<AccessControl>>,
    tenants: Tenants,
    tenants_published: watch::Sender<Arc<Tenants>>,
    images: ImageRegistry,
    images_published: watch::Sender<Arc<ImageRegistry>>,
    chains: AuditChains,
    root: Option<RootId>,
    root_published: watch::Sender<Option<RootId>>,
    level: Level,
    level_published: watch::Sender<Level>,
    jobs: JobRegistry,
    jobs_published: watch::Sender<Arc<JobRegistry>>,
    definitions: Definitions,
    definitions_published: watch::Sender<Arc<Definitions>>,
}

/// Watch channels for the catalog state that this node has applied.
pub struct CatalogWatches {
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub access: watch::Receiver<Arc<AccessControl>>,
    pub tenants: watch::Receiver<Arc<Tenants>>,
    pub images: watch::Receiver<Arc<ImageRegistry>>,
    /// The active root key, by its check value; `None` if keys are stored unwrapped.
    pub root: watch::Receiver<Option<RootId>>,
    /// The active feature level.
    pub level: watch::Receiver<Level>,
    pub jobs: watch::Receiver<Arc<JobRegistry>>,
    pub definitions: watch::Receiver<Arc<Definitions>>,
}

impl CatalogApply {
    pub fn open(shared: Arc<GroupShared>) -> io::Result<(Self, CatalogWatches)> {
        let catalog = credential_rows::read_catalog(&*shared.store, shared.space())?;
        let access = credential_rows::read_access(&*shared.store, shared.space())?;
        let tenants = stamp_changes::read_tenants(&shared)?;
        let images: ImageRegistry = read(&shared, RowKind::Images)?;
        let (published, watched) = watch::channel(Arc::new(catalog.clone()));
        let (access_published, access_watched) = watch::channel(Arc::new(access.clone()));
        let (tenants_published, tenants_watched) = watch::channel(Arc::new(tenants.clone()));
        let (images_published, images_watched) = watch::channel(Arc::new(images.clone()));
        let root: Option<RootId> = read(&shared, RowKind::RootKey)?;
        let (root_published, root_watched) = watch::channel(root);
        let level: Level = read(&shared, RowKind::FeatureLevel)?;
        let (level_published, level_watched) = watch::channel(level);
        let jobs = job_rows::read(&shared)?;
        let (jobs_published, jobs_watched) = watch::channel(Arc::new(jobs.clone()));
        let definitions = Definitions::read(&shared)?;
        let (definitions_published, definitions_watched) = watch::channel(Arc::new(definitions.clone()));
        Ok((
            Self {
                chains: AuditChains::new(shared.store.clone(), shared.shard),
                shared,
                catalog,
                published,
                access,
                access_published,
                tenants,
                tenants_published,
                images,
                images_published,
                root,
                root_published,
                level,
                level_published,
                jobs,
                jobs_published,
                definitions,
                definitions_published,
            },
            CatalogWatches {
                catalog: watched,
                access: access_watched,
                tenants: tenants_watched,
                images: images_watched,
                root: root_watched,
                level: level_watched,
                jobs: jobs_watched,
                definitions: definitions_watched,
            },
        ))
    }
}

impl CatalogApply {
    pub fn shared(&self) -> Arc<GroupShared> {
        self.shared.clone()
    }

    /// Keeps the watches open for as long as the result exists, even after the state machine has stopped.
    pub fn keep_watches_open(&self) -> Box<dyn Send + Sync> {
        Box::new((
            self.published.clone(),
            self.access_published.clone(),
            self.tenants_published.clone(),
            self.images_published.clone(),
            self.root_published.clone(),
            self.level_published.clone(),
            self.jobs_published.clone(),
            self.definitions_published.clone(),
        ))
    }

    /// Applies a command to the document that it targets. Returns whether it was accepted.
    fn change(&mut self, command: CatalogCommand, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        let tenant = command.tenant(&self.tenants, &self.access);
        if tenant.is_some_and(|tenant| !self.tenants.stamps().phase(tenant).accepts_writes()) {
            return Ok(false);
        }
        let (epoch, version) = (self.catalog.epoch, self.access.version);
        let (tenants, images) = (self.tenants.version, self.images.version);
        let limits = CatalogLimits::at(self.level);
        let accepted = match command {
            CatalogCommand::Access(change) => self.access.apply(change, limits),
            CatalogCommand::PutEnrollment { tenant, id, .. }
                if !self.catalog.has_capacity_for_group(tenant, &id, limits) =>
            {
                false
            }
            CatalogCommand::Tenants(change) if self.level >= Level::STAMPS => {
                self.tenants.apply_with_unique_id(&change)
            }
            CatalogCommand::Tenants(change) => self.tenants.apply(&change),
            CatalogCommand::Images(change) => self.images.apply(change).is_ok(),
            CatalogCommand::UseRoot(root) => {
                self.root = Some(root);
                rows.put(rows.space.key(RowKind::RootKey), codec::encode(&self.root));
                true
            }
            CatalogCommand::RaiseLevel(level) => {
                let is_supported = self.catalog.levels().all(|(_, supported)| supported >= level);
                if is_supported && level > self.level {
                    self.raise_level(level, rows);
                }
                is_supported
            }
            CatalogCommand::GroupWindows(windows) => {
                rows.put(rows.space.key(RowKind::GroupWindows), codec::encode(&windows));
                true
            }
            CatalogCommand::Erasures(change) => {
                change.write(rows);
                true
            }
            CatalogCommand::Jobs(change) => self.change_jobs(&change, rows),
            CatalogCommand::Stamps(change) => self.change_stamps(*change, rows)?,
            CatalogCommand::TestRun(change) => self.change_test_run(*change, rows),
            command @ CatalogCommand::SetDraining { node, .. } => {
                self.disown_drain(node, rows);
                self.catalog.apply(command)
            }
            CatalogCommand::Definitions(change) => match self.definitions.apply(*change) {
                Some(touched) => {
                    self.definitions.write(&touched, rows);
                    self.extend_jobs_on_resume(&touched, rows);
                    true
                }
                None => false,
            },
            CatalogCommand::Register { record, .. } | CatalogCommand::Admit { record, .. }
                if Level::split_version(&record.version).1 < self.level =>
            {
                false
            }
            command => self.catalog.apply(command),
        };
        if self.access.version != version {
            self.write_access_rows(rows);
        }
        if self.tenants.version != tenants {
            rows.put(rows.space.key(RowKind::Tenants), codec::encode(&self.tenants));
        }
        if self.images.version != images {
            rows.put(rows.space.key(RowKind::Images), codec::encode(&self.images));
        }
        if self.catalog.epoch != epoch {
            self.write_catalog_rows(rows);
        }
        Ok(accepted)
    }
}

impl CatalogApply {
    fn change_jobs(&mut self, change: &JobChange, rows: &mut RowWriter<'_>) -> bool {
        let shards = u16::try_from(self.catalog.shards.len()).unwrap_or(u16::MAX);
        if self.level >= Level::JOB_ADVANCE_KEPT && self.jobs.undoes_advance(change) {
            return false;
        }
        let Some(touched) = self.jobs.apply(change) else {
            return false;
        };
        job_rows::write(&self.jobs, &touched, rows);
        job_rows::write_lists(&self.jobs, change, shards, rows);
        true
    }
}

/// Reads the catalog directly from the store, before its group is opened. Returns an empty catalog if there is none.
/// It omits the enrollment groups that have their own rows, which [`replace_on_disk`] leaves unchanged.
pub fn on_disk(store: &dyn StateStore) -> io::Result<Catalog> {
    row_on_disk(store, RowKind::Catalog)
}

pub fn images_on_disk(store: &dyn StateStore) -> io::Result<ImageRegistry> {
    row_on_disk(store, RowKind::Images)
}

pub fn tenants_on_disk(store: &dyn StateStore) -> io::Result<Tenants> {
    row_on_disk(store, RowKind::Tenants)
}

pub fn tenants_with_edges_on_disk(store: &dyn StateStore) -> io::Result<std::collections::BTreeSet<TenantId>> {
    let mut tenants = std::collections::BTreeSet::new();
    if let Some(range) = space_on_disk(store)?.map(|space| space.range(RowKind::Definition)) {
        rows::scan(store, range, |(tenant, kind, _): DefinitionKey, _: Definition| {
            tenants.extend((kind == DefinitionKind::Edge).then_some(tenant));
        })?;
    }
    Ok(tenants)
}

/// The JSON document with the settings of the cluster, if any are set.
pub fn cluster_settings_on_disk(store: &dyn StateStore) -> io::Result<Option<String>> {
    let mut text = None;
    if let Some(range) = space_on_disk(store)?.map(|space| space.range(RowKind::Definition)) {
        rows::scan(store, range, |(tenant, kind, _): DefinitionKey, found: Definition| {
            if tenant == crate::audit::CLUSTER && kind == DefinitionKind::Settings {
                text = Some(found.text);
            }
        })?;
    }
    Ok(text)
}

/// The erasure records of all tenants.
pub fn erasure_records_on_disk(store: &dyn StateStore) -> io::Result<Vec<crate::api::ErasureRecord>> {
    let mut records = Vec::new();
    if let Some(range) = space_on_disk(store)?.map(|space| space.range(RowKind::Erasure)) {
        store.view().scan(&range.from, &range.to, &mut |_, value| {
            records.push(codec::decode(value).map_err(rows::invalid));
            true
        })?;
    }
    records.into_iter().collect()
}

fn row_on_disk<T: DeserializeOwned + Default>(store: &dyn StateStore, kind: RowKind) -> io::Result<T> {
    match space_on_disk(store)? {
        Some(space) => rows::read_key(store, &space.key(kind)),
        None => Ok(T::default()),
    }
}

/// `None` if the store contains no catalog.
fn space_on_disk(store: &dyn StateStore) -> io::Result<Option<KeySpace>> {
    let shard = ShardId::CATALOG;
    let Some(meta) = store.get(&keys::meta(shard))? else {
        return Ok(None);
    };
    let generation = codec::decode::<GroupMeta>(&meta).map_err(rows::invalid)?.generation;
    Ok(Some(KeySpace { shard, generation }))
}

/// The active feature level according to the catalog in the store.
pub fn level_on_disk(store: &dyn StateStore) -> io::Result<Level> {
    row_on_disk(store, RowKind::FeatureLevel)
}

/// Replaces the catalog in the store, and deletes the reference to the root key unless `keeps_root` is set. The group
/// must not be running.
pub fn replace_on_disk(store: &dyn StateStore, catalog: &Catalog, keeps_root: bool) -> io::Result<()> {
    let space = space_on_disk(store)?;
    let space = space.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the store contains no catalog"))?;
    let mut ops = vec![StateOp::Put {
        key: space.key(RowKind::Catalog),
        value: codec::encode(catalog),
    }];
    if !keeps_root {
        ops.push(StateOp::Delete {
            key: space.key(RowKind::RootKey),
        });
    }
    store.write(StateBatch { ops })
}

/// The time at which a catalog command was requested, if the command records it.
pub fn command_time(payload: &[u8]) -> Option<Timestamp> {
    match codec::decode::<CatalogCommand>(payload).ok()? {
        CatalogCommand::Audited { asked: context, .. } => Some(context.at),
        CatalogCommand::AuditNotes { at, .. } | CatalogCommand::SetTargets { at, .. } => Some(at),
        CatalogCommand::Jobs(change) => change.requested_at(),
        _ => None,
    }
}

/// The result code of an entry that was rejected and changed nothing.
const REJECTED: u32 = 0;

impl CatalogApply {
    fn apply_command(&mut self, payload: &[u8], rows: &mut RowWriter<'_>) -> io::Result<ApplyResult> {
        let mut applied = ApplyResult::default();
        match codec::decode::<CatalogCommand>(payload) {
            Ok(CatalogCommand::Audited {
                asked: context,
                command,
            }) => {
                if !self.change_audited(*context, *command, rows)? {
                    applied.mismatched.push(REJECTED);
                }
            }
            Ok(CatalogCommand::AuditNotes { at, keep, notes }) => self.append_notes(at, keep, notes, rows)?,
            Ok(command) => {
                if !self.change(command, rows)? {
                    applied.mismatched.push(REJECTED);
                }
            }
            Err(error) => return Err(undecodable(error)),
        }
        Ok(applied)
    }

    fn erase(&mut self, step: ErasureStep, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        let (step, is_moved) = match step {
            ErasureStep::InMovedCopy(step) => (*step, true),
            step => (step, false),
        };
        match step {
            ErasureStep::PutRecord(record) => return erasure_records::put(&self.shared, &record, rows),
            ErasureStep::DeleteRecord(tenant, id) => erasure_records::delete(tenant, id, rows),
            // A standby receives the redacted records from the active stamp.
            ErasureStep::AuditRecords { tenant, .. }
                if !is_moved && !self.tenants.stamps().phase(tenant).accepts_writes() =>
            {
                return Ok(false)
            }
            ErasureStep::AuditRecords { tenant, lane, seqs, at } => {
                self.chains.redact((tenant, lane), &seqs, at, rows)?
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl GroupApplication for CatalogApply {
    fn store_access(&self, payload: &[u8]) -> StoreAccess {
        payload::store_access(payload)
    }

    fn apply(&mut self, _at: RaftPosition, payload: &Bytes, rows: &mut RowWriter<'_>) -> io::Result<ApplyResult> {
        let body = &payload[1..];
        match payload[0] {
            payload::PAYLOAD_APP => self.apply_command(body, rows),
            payload::PAYLOAD_ERASURE => self.erase(payload::decode(body)?, rows).map(ApplyResult::of_command),
            // Entries for shards have no effect here.
            payload::PAYLOAD_CATALOG_VERSION
            | payload::PAYLOAD_DELETE_JOB
            | payload::PAYLOAD_RENUMBER
            | payload::PAYLOAD_FEED
            | payload::PAYLOAD_REPLICATION => Ok(ApplyResult::of_command(false)),
            kind => Err(undecodable(format!("unknown kind {kind}"))),
        }
    }

    fn buffered_bytes(&self) -> usize {
        0
    }

    fn canonical_scan(&self) -> CanonicalScan {
        row_by_row
    }

    fn drain(&mut self, rows: &mut RowWriter<'_>) {
        self.chains.drain(rows);
    }

    fn chunk_applied(&mut self) {
        let changed = self.published.borrow().epoch != self.catalog.epoch;
        if changed {
            self.published.send_replace(Arc::new(self.catalog.clone()));
        }
        let changed = self.access_published.borrow().version != self.access.version;
        if changed {
            self.access_published.send_replace(Arc::new(self.access.clone()));
        }
        let changed = self.tenants_published.borrow().version != self.tenants.version;
        if changed {
            self.tenants_published.send_replace(Arc::new(self.tenants.clone()));
        }
        let changed = self.images_published.borrow().version != self.images.version;
        if changed {
            self.images_published.send_replace(Arc::new(self.images.clone()));
        }
        if *self.root_published.borrow() != self.root {
            self.root_published.send_replace(self.root);
        }
        if *self.level_published.borrow() != self.level {
            self.level_published.send_replace(self.level);
        }
        let changed = self.jobs_published.borrow().version != self.jobs.version;
        if changed {
            self.jobs_published.send_replace(Arc::new(self.jobs.clone()));
        }
        let changed = self.definitions_published.borrow().version != self.definitions.version;
        if changed {
            self.definitions_published
                .send_replace(Arc::new(self.definitions.clone()));
        }
    }

    fn reload(&mut self, _generation: u32, _rewritten_at: Option<u64>) -> io::Result<()> {
        self.catalog = credential_rows::read_catalog(&*self.shared.store, self.shared.space())?;
        self.access = credential_rows::read_access(&*self.shared.store, self.shared.space())?;
        self.tenants = stamp_changes::read_tenants(&self.shared)?;
        self.images = read(&self.shared, RowKind::Images)?;
        self.chains.clear();
        self.root = read(&self.shared, RowKind::RootKey)?;
        self.level = read(&self.shared, RowKind::FeatureLevel)?;
        self.jobs = job_rows::read(&self.shared)?;
        self.definitions = Definitions::read(&self.shared)?;
        self.chunk_applied();
        Ok(())
    }
}
