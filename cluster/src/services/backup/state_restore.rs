//! Rebuilds a state store from full backups and log entries, one Raft group at a time. All calls block, so use
//! dedicated threads.

use crate::data_keys::DataKeyStore;
use crate::shard::replication::ReplicationCommand;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use actors::device::DeviceState;
use actors::expr::Expr;
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;

use super::finalize::{self, RestoredGroup};
use super::{BackupRow, FullBackupHeader, PlainLogEntry, RaftPosition};
use crate::api::{CopyProgress, DeviceQuery};
use crate::background::BackgroundWorker;
use crate::catalog::{command_time, CatalogApply};
use crate::keys::{self, KeySpace};
use crate::payload::{PAYLOAD_APP, PAYLOAD_FEED, PAYLOAD_REPLICATION};
use crate::raft::log::log_id;
use crate::raft::machine::{hash_rows, GroupMachine, GroupMeta, GroupShared, PAYLOAD_BARRIER};
use crate::shard::apply::ShardApply;
use crate::shard::{batch, reads, rows};
use crate::storage::rocks::{BlockCache, RocksState, StateOptions};
use crate::storage::{StateBatch, StateOp, StateStore};

/// Size of RocksDB's block cache. It can be small because replay reads each device's row once and then keeps the device
/// in memory.
const CACHE_BYTES: usize = 64 << 20;
/// The generation of all rows in a restored store.
pub(super) const GENERATION: u32 = 1;

/// A state store that is being restored.
pub struct StateRestore {
    pub(super) dir: PathBuf,
    pub(super) data_keys: Arc<DataKeyStore>,
    pub(super) store: Arc<dyn StateStore>,
    pub(super) background: Arc<BackgroundWorker>,
}

impl StateRestore {
    /// Creates `dir` and an empty store in it.
    pub fn create(dir: &Path, data_keys: DataKeyStore) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        if dir.read_dir()?.next().is_some() {
            let reason = format!("{} is not empty", dir.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, reason));
        }
        let options = StateOptions {
            cipher: data_keys.cipher.clone(),
            ..StateOptions::new(BlockCache::new(CACHE_BYTES))
        };
        let store = RocksState::open(dir, options).map_err(io::Error::other)?;
        Ok(Self {
            dir: dir.to_owned(),
            data_keys: Arc::new(data_keys),
            store: Arc::new(store),
            background: Arc::new(BackgroundWorker::start("restore")?),
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The firmware images of the restored catalog.
    pub fn images(&self) -> io::Result<crate::catalog::ImageRegistry> {
        crate::catalog::images_on_disk(&*self.store)
    }

    /// The tenants of the restored catalog.
    pub fn tenants(&self) -> io::Result<crate::catalog::Tenants> {
        crate::catalog::tenants_on_disk(&*self.store)
    }

    /// The JSON document with the settings of the restored cluster, if any are set.
    pub fn cluster_settings(&self) -> io::Result<Option<String>> {
        crate::catalog::cluster_settings_on_disk(&*self.store)
    }

    /// What each of `nodes` new nodes stores on average, in percent of what a node of the original cluster stored.
    pub fn node_share_percent(&self, nodes: usize) -> io::Result<usize> {
        let original = crate::catalog::on_disk(&*self.store)?;
        let replication = crate::catalog::placement::replication(original.replication_wanted.max(1), nodes);
        let new_share = usize::from(replication) * original.members().count();
        Ok(100 * new_share / (usize::from(original.replication) * nodes).max(1))
    }

    /// The erasures of the restored catalog, including unfinished ones.
    pub fn erasure_records(&self) -> io::Result<Vec<crate::api::ErasureRecord>> {
        crate::catalog::erasure_records_on_disk(&*self.store)
    }

    /// The image files in this directory, if it exists, are given to every new node.
    pub fn images_dir(&self) -> PathBuf {
        self.dir.with_extension(crate::images::files::DIRECTORY)
    }

    /// Removes deleted values from the files of a group. Call it when all groups have finished.
    pub fn compact(&self, shard: ShardId) -> io::Result<()> {
        let range = keys::all_generations(shard);
        let mut next = Some(range.from);
        while let Some(from) = next {
            next = self.store.compact(&from, &range.to)?;
        }
        Ok(())
    }

    /// Starts the restore of a Raft group. Several groups may be restored concurrently.
    pub fn group(&self, header: FullBackupHeader) -> io::Result<GroupRowWriter> {
        if header.level > Level::MAX_SUPPORTED {
            let reason = format!(
                "the backup was written by a later version (feature level {}, this binary supports {})",
                header.level,
                Level::MAX_SUPPORTED
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, reason));
        }
        Ok(GroupRowWriter {
            store: self.store.clone(),
            background: self.background.clone(),
            header,
        })
    }
}

/// Writes the rows of a Raft group's full backup.
pub struct GroupRowWriter {
    store: Arc<dyn StateStore>,
    background: Arc<BackgroundWorker>,
    header: FullBackupHeader,
}

impl GroupRowWriter {
    pub fn write(&self, rows: Vec<BackupRow>) -> io::Result<()> {
        let prefix = self.space().all().from;
        let put = |(key, value): BackupRow| StateOp::Put {
            key: [&prefix[..], &key].concat(),
            value,
        };
        let ops = rows.into_iter().map(put).collect();
        self.store.write(StateBatch { ops })
    }

    /// Finishes writing rows and starts the log replay.
    pub fn complete(self) -> io::Result<GroupReplay> {
        let shard = self.header.shard;
        let meta = GroupMeta {
            generation: GENERATION,
            applied: Some(log_id(self.header.position.term, self.header.position.index)),
            terms: self.header.terms.clone(),
            ..GroupMeta::default()
        };
        let record = StateOp::Put {
            key: keys::meta(shard),
            value: codec::encode(&meta),
        };
        self.store.write(StateBatch { ops: vec![record] })?;
        let shared = GroupShared::open(
            shard,
            self.store.clone(),
            self.background.clone(),
            self.background.clone(),
        )?;
        let shared = Arc::new(shared);
        let machine = if shard == ShardId::CATALOG {
            GroupMachine::new(shared.clone(), Box::new(CatalogApply::open(shared.clone())?.0))
        } else {
            GroupMachine::new(shared.clone(), Box::new(ShardApply::new(&shared)?.without_digests()))
        };
        Ok(GroupReplay {
            shared,
            machine,
            at: self.header.position,
        })
    }

    fn space(&self) -> KeySpace {
        KeySpace {
            shard: self.header.shard,
            generation: GENERATION,
        }
    }
}

/// The result of replaying a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayOutcome {
    Applied,
    /// The rows already include the entry.
    AlreadyApplied,
    /// Earlier entries are missing; nothing was applied.
    Gap,
    /// The entry is at least partly after the restore point. No further entries may be applied.
    PastRestorePoint,
}

/// A Raft group whose log is being replayed.
pub struct GroupReplay {
    pub(super) shared: Arc<GroupShared>,
    pub(super) machine: GroupMachine,
    pub(super) at: RaftPosition,
}

impl GroupReplay {
    pub fn shard(&self) -> ShardId {
        self.shared.shard
    }

    /// The last applied entry.
    pub fn position(&self) -> RaftPosition {
        self.at
    }

    /// Applies an entry, or the part of it up to `until`.
    pub fn apply(&mut self, entry: &PlainLogEntry, until: Option<Timestamp>) -> io::Result<ReplayOutcome> {
        if entry.index <= self.at.index {
            return Ok(ReplayOutcome::AlreadyApplied);
        }
        if entry.index > self.at.index + 1 {
            return Ok(ReplayOutcome::Gap);
        }
        let retained = match (&entry.payload, until) {
            (Some(payload), Some(until)) => self.payload_until(payload, until),
            (payload, _) => payload.clone(),
        };
        let is_complete = retained.as_ref().map(Bytes::len) == entry.payload.as_ref().map(Bytes::len);
        if !is_complete && retained.as_ref().is_none_or(|retained| retained.len() <= 1) {
            return Ok(ReplayOutcome::PastRestorePoint);
        }
        self.apply_next(entry.term, retained)?;
        Ok(if is_complete {
            ReplayOutcome::Applied
        } else {
            ReplayOutcome::PastRestorePoint
        })
    }

    /// The part of a payload that is not later than `until`.
    fn payload_until(&self, payload: &Bytes, until: Timestamp) -> Option<Bytes> {
        if payload.first() == Some(&PAYLOAD_REPLICATION) {
            return (ReplicationCommand::latest_write(&payload[1..]) <= Some(until)).then(|| payload.clone());
        }
        if payload.first() == Some(&PAYLOAD_FEED) {
            let at = actors::wire::codec::decode::<crate::feed::ShardCommand>(&payload[1..])
                .ok()
                .and_then(|change| change.counted_at());
            if at > Some(until) {
                // A barrier of the same length, because earlier messages can follow it in the log.
                return Some(vec![PAYLOAD_BARRIER; payload.len()].into());
            }
        }
        if payload.first() != Some(&PAYLOAD_APP) {
            return Some(payload.clone());
        }
        let command = &payload[1..];
        let len = match self.shard() == ShardId::CATALOG {
            true if command_time(command).is_some_and(|at| at > until) => 0,
            true => command.len(),
            false => batch::len_until(command, until),
        };
        (len > 0).then(|| payload.slice(..=len))
    }

    /// Applies a payload as the next entry.
    pub(super) fn apply_next(&mut self, term: u64, payload: Option<Bytes>) -> io::Result<()> {
        let index = self.at.index + 1;
        self.at = RaftPosition { term, index };
        self.machine.replay(self.at, payload)
    }

    /// Makes the shard accept writes for all tenants, and deletes their replication logs. Idempotent.
    pub(super) fn end_replication(&mut self) -> io::Result<()> {
        for (tenant, state) in self.shared.tenant_shards().unwrap_or_default() {
            if let Some(CopyProgress::Installing { page, pages, is_split }) = state.copy {
                for page in page..=pages {
                    let after = CopyProgress::Installing { page, pages, is_split };
                    self.apply_next(self.at.term, Some(ReplicationCommand::Install { after }.encode(tenant)))?;
                }
            }
            if state.revision > 0 {
                self.apply_next(self.at.term, Some(ReplicationCommand::Detach.encode(tenant)))?;
            }
        }
        Ok(())
    }

    /// Evicts the devices that were not used since the last call. Call it periodically.
    pub fn evict_idle(&self) -> io::Result<()> {
        self.shared.write_back()?;
        self.shared.evict_caches();
        Ok(())
    }

    /// The device's state after the entries applied so far.
    pub fn device(&self, key: &DeviceKey) -> io::Result<DeviceState> {
        let (space, view) = self.shared.pinned()?;
        rows::load(&*view, space, key)
    }

    /// The id of the tenant with this name. Valid only for the catalog group.
    pub fn tenant_named(&self, name: &str) -> io::Result<Option<TenantId>> {
        self.shared.write_back()?;
        let grants = crate::catalog::restore::Grants::read(&*self.shared.store)?;
        Ok(grants.tenants.by_name(name).map(|tenant| tenant.id))
    }

    /// The ids of the tenant's devices that match `filter` after the entries applied so far.
    pub fn matching(&self, tenant: TenantId, filter: &Expr) -> io::Result<Vec<DeviceId>> {
        let mut query = DeviceQuery {
            tenant,
            after: None,
            limit: 1_000,
            filter: Some(filter.clone()),
        };
        let mut ids = Vec::new();
        loop {
            let page = reads::devices(&self.shared, &query, reads::SCAN_ROWS_MAX)?;
            ids.extend(page.devices.into_iter().map(|device| device.id));
            query.after = page.next;
            if query.after.is_none() {
                return Ok(ids);
            }
        }
    }

    /// The digest of the applied state; equal to [`super::FullBackup::digest`] at the same position.
    pub fn digest(&self) -> io::Result<String> {
        let (space, view) = self.shared.pinned()?;
        let digest_format = self
            .shared
            .canonical_scan()
            .ok_or_else(|| io::Error::other("the Raft group has stopped"))?;
        hash_rows(&*view, space, digest_format)
    }

    /// Turns the group into the initial state of a new cluster: erased devices are removed, shards are marked for
    /// renumbering, and the cluster is paused. The result depends on no clock, so every machine that restores the same
    /// point gets the same rows.
    pub fn finish(mut self, erased: &[(DeviceKey, Timestamp)], restored_to: Timestamp) -> io::Result<RestoredGroup> {
        self.end_replication()?;
        finalize::start_new_term(&mut self)?;
        let all_erased = erased;
        let erased = finalize::erase(&mut self, erased)?;
        self.shared.write_back()?;
        let (shared, at) = (self.shared.clone(), self.at);
        // Otherwise the state machine would overwrite the new rows with its cached ones.
        drop(self.machine);
        finalize::clear_rows(&shared)?;
        let devices = if shared.shard == ShardId::CATALOG {
            crate::catalog::restore::pause(&shared, restored_to).map(|()| 0)?
        } else {
            finalize::prepare_shard(&shared, all_erased, at.term)?
        };
        Ok(RestoredGroup {
            shard: shared.shard,
            position: at,
            devices,
            erased,
        })
    }
}
