//! What the parts of a keeper know together: progress, objects on their way, and what went wrong last.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use actors::id::ShardId;
use actors::time::Timestamp;
use metrics::{counter, gauge};
use node_base::observe::metrics::names;
use tokio::sync::Notify;

use super::inventory::Inventory;
use super::object::SealedLogObject;
use super::problems::{self, BackupHealthProblem, ProblemKind};
use super::progress::ShardBackupProgress;
use super::source::BackupShardSource;
use super::spool::{LostLogEntries, Spool};
use crate::blob_store::{BlobStore, BlobStoreError};
use crate::erasure::Erasure;
use crate::layout::{BackupHistory, LogObjectName};
use crate::lineage::Lineage;
use crate::progress_file::{NodeBackupProgress, ShardBackupCheckpoint};
use crate::settings::BackupWriterSettings;

/// Bytes of objects that wait in memory; more wait in files.
const PENDING_BYTES_MAX: u64 = 32 << 20;

pub struct BackupWriterShared {
    pub groups: Arc<dyn BackupShardSource>,
    pub store: BlobStore,
    pub settings: BackupWriterSettings,
    pub wake_uploader: Notify,
    /// For a backup that has no manifest yet.
    pub initial_lineage: Lineage,
    inner: Mutex<BackupWriterState>,
}

pub struct BackupWriterState {
    /// The groups that this node leads …
    pub shards: BTreeMap<ShardId, ShardBackupProgress>,
    /// … and how far it came with those that it led before.
    pub previously_led: BTreeMap<ShardId, ShardBackupCheckpoint>,
    pub pending: VecDeque<PendingBackupUpload>,
    pub spool: Spool,
    /// What nodes may be told once a file is sent.
    pub spooled_progress: BTreeMap<LogObjectName, NodeBackupProgress>,
    /// What the depot says of all nodes.
    pub node_progress: Vec<NodeBackupProgress>,
    pub last_polled: Option<Timestamp>,
    pub first_polled: Option<Timestamp>,
    pub inventory: Inventory,
    /// The next inventory check is due at once.
    pub check_requested: bool,
    pub full_backup_requested_at: Option<Timestamp>,
    failure: Option<BackupStoreFailure>,
    objects: u64,
    bytes: u64,
}

/// Something to send: an object, and what is true once it is there.
#[derive(Clone, Debug)]
pub struct PendingBackupUpload {
    pub log: Option<SealedLogObject>,
    pub reached: NodeBackupProgress,
}

/// What went wrong last, and is not over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupStoreFailure {
    pub since: Timestamp,
    pub error: String,
}

/// For a person who asks how the backup is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupWriterStatus {
    pub location: String,
    /// The folder of this cluster; `None` at the very start.
    pub history: Option<String>,
    /// The newest moment that can be restored, by what lies in the depot.
    pub restorable: Option<Timestamp>,
    /// When the depot last answered.
    pub last_polled: Option<Timestamp>,
    pub failure: Option<BackupStoreFailure>,
    pub problems: Vec<BackupHealthProblem>,
    /// Objects and bytes that this run of the node has written.
    pub objects: u64,
    pub bytes: u64,
    /// Bytes that wait in files.
    pub spool_bytes: u64,
}

impl BackupWriterShared {
    pub fn new(
        groups: Arc<dyn BackupShardSource>,
        store: BlobStore,
        settings: BackupWriterSettings,
    ) -> io::Result<Self> {
        let spool = Spool::open(&settings.spool_dir, settings.spool_bytes_max)?;
        counter!(names::BACKUP_REPAIRS).increment(0);
        Ok(Self {
            initial_lineage: Lineage {
                started: groups.now(),
                ancestors: settings.ancestors.clone(),
            },
            groups,
            store,
            settings,
            wake_uploader: Notify::new(),
            inner: Mutex::new(BackupWriterState {
                shards: BTreeMap::new(),
                previously_led: BTreeMap::new(),
                pending: VecDeque::new(),
                spool,
                spooled_progress: BTreeMap::new(),
                node_progress: Vec::new(),
                last_polled: None,
                first_polled: None,
                inventory: Inventory::default(),
                check_requested: false,
                full_backup_requested_at: None,
                failure: None,
                objects: 0,
                bytes: 0,
            }),
        })
    }

    /// Never held while something is awaited.
    pub fn lock(&self) -> MutexGuard<'_, BackupWriterState> {
        self.inner.lock().expect("no holder of this lock panics")
    }

    pub fn history(&self) -> Option<BackupHistory> {
        self.groups.history()
    }

    /// As in the manifest, once that was read.
    pub fn lineage(&self) -> Lineage {
        let inner = self.lock();
        let recorded = inner.inventory.manifest.as_ref().map(|manifest| &manifest.lineage);
        recorded.unwrap_or(&self.initial_lineage).clone()
    }

    pub fn state(&self) -> BackupWriterStatus {
        let history = self.history().map(|history| history.folder);
        let inner = self.lock();
        BackupWriterStatus {
            location: self.store.location().to_owned(),
            history,
            restorable: inner.inventory.restorable(&inner.node_progress),
            last_polled: inner.last_polled,
            failure: inner.failure.clone(),
            problems: problems::find(self, &inner),
            objects: inner.objects,
            bytes: inner.bytes,
            spool_bytes: inner.spool.bytes(),
        }
    }

    /// How old the newest moment is that can be restored; infinite when there is none.
    pub fn update_metrics(&self) {
        let inner = self.lock();
        gauge!(names::BACKUP_SPOOL_BYTES).set(inner.spool.bytes() as f64);
        let problems = problems::find(self, &inner);
        for kind in ProblemKind::ALL {
            let count = problems.iter().filter(|problem| problem.kind == kind).count();
            gauge!(names::BACKUP_PROBLEMS, "kind" => kind.as_str()).set(count as f64);
        }
        let restorable = inner.inventory.restorable(&inner.node_progress);
        let age = restorable.map_or(f64::INFINITY, |at| {
            self.groups.now().0.saturating_sub(at.0) as f64 / 1000.0
        });
        gauge!(names::BACKUP_RESTORABLE_AGE).set(age);
    }

    /// Counts an object that lies in the depot now.
    pub fn record_upload(&self, kind: &'static str, bytes: u64) {
        counter!(names::BACKUP_BYTES, "kind" => kind).increment(bytes);
        counter!(names::BACKUP_OBJECTS, "kind" => kind).increment(1);
        let mut inner = self.lock();
        inner.objects += 1;
        inner.bytes += bytes;
        if let Some(failure) = inner.failure.take() {
            tracing::info!(since = %node_base::rfc3339::text(failure.since), "the backup goes on");
        }
    }

    pub fn record_failure(&self, error: &BlobStoreError) {
        counter!(names::BACKUP_FAILURES).increment(1);
        let (now, error) = (self.groups.now(), error.to_string());
        let mut inner = self.lock();
        let before = inner.failure.as_ref();
        // An hour of the same is told once.
        if before.is_none_or(|before| before.error != error) {
            tracing::warn!(error, place = self.store.location(), "the backup waits");
        }
        let since = before.map_or(now, |before| before.since);
        inner.failure = Some(BackupStoreFailure { since, error });
    }

    pub fn is_failing(&self) -> bool {
        self.lock().failure.is_some()
    }

    pub fn erase(&self, erasure: &Erasure) -> io::Result<()> {
        let name = erasure.file();
        let document = serde_json::to_vec(erasure).map_err(io::Error::other)?;
        self.lock().spool.store_erasure(&name, document)?;
        self.wake_uploader.notify_one();
        Ok(())
    }

    /// Queues what was gathered, and wakes the sender.
    pub fn send(&self, upload: PendingBackupUpload) {
        let mut inner = self.lock();
        let name = |upload: &PendingBackupUpload| upload.log.as_ref().map(|log| log.name);
        // The newer version of an object holds all of the older one; a document alone is told by the next one.
        let is_replaced = |last: &PendingBackupUpload| name(last).is_none() || name(last) == name(&upload);
        if inner.pending.back().is_some_and(is_replaced) {
            inner.pending.pop_back();
        }
        inner.pending.push_back(upload);
        let bytes: u64 = inner
            .pending
            .iter()
            .filter_map(|upload| upload.log.as_ref())
            .map(SealedLogObject::bytes)
            .sum();
        if bytes > PENDING_BYTES_MAX {
            self.spill_from(&mut inner);
        }
        drop(inner);
        self.wake_uploader.notify_one();
    }

    /// Puts what waits in memory into files.
    pub fn spill(&self) {
        self.spill_from(&mut self.lock());
    }

    fn spill_from(&self, inner: &mut BackupWriterState) {
        let has_disk_space = self.groups.has_disk_space();
        let mut progress_only = None;
        for PendingBackupUpload { log, reached } in std::mem::take(&mut inner.pending) {
            let Some(log) = log else {
                progress_only = Some(reached);
                continue;
            };
            let spooled = match has_disk_space {
                true => inner.spool.store(&log),
                false => Err(io::ErrorKind::StorageFull.into()),
            };
            match spooled {
                Ok(lost) => {
                    inner.spooled_progress.insert(log.name, reached);
                    let BackupWriterState {
                        spooled_progress,
                        spool,
                        ..
                    } = &mut *inner;
                    spooled_progress.retain(|name, _| spool.has(name));
                    inner.record_loss(&lost);
                }
                Err(_) if !log.is_last => {}
                Err(error) => {
                    tracing::warn!(%error, object = log.name.file(), "part of the backup's log is lost; new bases follow");
                    inner.record_loss(&log.last);
                }
            }
        }
        inner
            .pending
            .extend(progress_only.map(|reached| PendingBackupUpload { log: None, reached }));
    }
}

impl BackupWriterState {
    /// The groups that this node leads and those that it led.
    pub fn checkpoints(&self, now: Timestamp) -> Vec<ShardBackupCheckpoint> {
        let led = self
            .shards
            .iter()
            .map(|(shard, progress)| progress.checkpoint(*shard, now));
        led.chain(self.previously_led.values().copied()).collect()
    }

    /// Groups that others lead now: only how far they came stays.
    pub fn retain_led(&mut self, led: &BTreeSet<ShardId>, now: Timestamp) {
        let unled: Vec<ShardId> = self
            .shards
            .keys()
            .filter(|shard| !led.contains(shard))
            .copied()
            .collect();
        for shard in unled {
            if let Some(progress) = self.shards.remove(&shard) {
                self.previously_led.insert(shard, progress.checkpoint(shard, now));
            }
        }
    }

    /// Nobody may be told of what is lost, also not by what waits already.
    fn record_loss(&mut self, lost: &LostLogEntries) {
        for (shard, last) in lost {
            let Some(progress) = self.shards.get_mut(shard) else {
                continue;
            };
            progress.lose(last + 1);
            let current = progress.checkpoint(*shard, Timestamp::default());
            let pending = self.pending.iter_mut().map(|upload| &mut upload.reached);
            for reached in pending.chain(self.spooled_progress.values_mut()) {
                for checkpoint in reached
                    .shards
                    .iter_mut()
                    .filter(|checkpoint| checkpoint.shard == *shard)
                {
                    checkpoint.vouched = checkpoint.vouched.min(current.vouched);
                    checkpoint.whole = current.whole;
                }
            }
        }
    }

    /// The depot holds this document now.
    pub fn mark_published(&mut self, reached: &NodeBackupProgress) {
        for checkpoint in &reached.shards {
            if let Some(progress) = self.shards.get_mut(&checkpoint.shard) {
                progress.sent(checkpoint.vouched);
            }
        }
    }
}
