//! Restores one shard: loads its full backup, then replays its log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use actors::device::RootId;
use actors::id::{ShardId, ShardMap};
use actors::time::Timestamp;
use cluster::services::backup::{
    receipts_of, GroupReplay, GroupRowWriter, PlainLogEntry, ReplayOutcome, RestoredGroup, StateRestore,
};
use node_objectstore::BlobStore;

use super::{AcknowledgedMessage, BackupRestoreProgress, DigestComparison, RestoreError, RECEIPTS_MAX};
use crate::erasure::Erasures;
use crate::format::base::FullBackupReader;
use crate::format::read_footer;
use crate::inventory::{
    check_object, BackupInventory, BackupLogReplay, FullBackupFile, LogObjectCache, ShardRestorePlan,
};

/// Entries replayed between releases of in-memory state.
const EVICT_INTERVAL: usize = 4096;

/// State shared by all shard restores.
pub(super) struct ShardRestoreContext {
    pub store: BlobStore,
    pub cache: LogObjectCache,
    pub erased: Arc<Erasures>,
    pub shards: ShardMap,
    /// Entries after this time are not applied.
    pub until: Option<Timestamp>,
    pub progress: Arc<BackupRestoreProgress>,
    pub roots: Mutex<BTreeSet<RootId>>,
}

/// A verification replay from the previous full backup to the one that a plan starts with.
pub(super) struct ReplayVerification {
    pub from: ShardRestorePlan,
    to: FullBackupFile,
}

impl ReplayVerification {
    /// `None` if there is no previous full backup, or its log has a gap.
    pub fn for_plan(survey: &BackupInventory, plan: &ShardRestorePlan) -> Option<Self> {
        let bases = survey.bases.get(&plan.shard)?;
        let index = bases.iter().position(|base| *base == plan.base)?;
        let older = bases.get(index.checked_sub(1)?)?;
        let (from, to) = survey.replay_to_next(older)?;
        (to == plan.base).then_some(Self { from, to })
    }
}

pub(super) struct ShardRestoreResult {
    pub renewed: RestoredGroup,
    pub compared: Option<DigestComparison>,
    pub receipts: Vec<AcknowledgedMessage>,
}

pub(super) async fn restore(
    context: Arc<ShardRestoreContext>,
    restoration: &StateRestore,
    (plan, point): (ShardRestorePlan, Timestamp),
    check: Option<ReplayVerification>,
) -> Result<ShardRestoreResult, RestoreError> {
    let first = check.as_ref().map_or(&plan, |check| &check.from);
    let (mut group, digest) = rows(&context, restoration, first).await?;
    let mut receipts = VecDeque::new();
    let mut compared = None;
    if let Some(check) = &check {
        group = replay(&context, group, check.from.clone(), &mut receipts).await?;
        // A real restore starts from this full backup, so the drill must read all of it.
        check_object(&context.store, &check.to.object).await?;
        let recorded = read_footer(&context.store, &check.to.object).await?.digest;
        (group, compared) = compare(group, recorded, true).await?;
    } else if context.until.is_none() {
        (group, compared) = compare(group, digest, false).await?;
    }
    let mut group = replay(&context, group, plan, &mut receipts).await?;
    let renewed = blocking(move || {
        // Of the final state: the log may have wrapped keys with another root key than the full backup has.
        let mut roots = group.roots()?;
        context
            .roots
            .lock()
            .expect("root key set lock is not poisoned")
            .append(&mut roots);
        let mut erased = context.erased.devices.clone();
        if !context.erased.damaged.is_empty() {
            group.for_each_device(&mut |key| erased.extend(context.erased.erased_at(&key).map(|at| (key, at))))?;
            // Keeps the last erasure of each device.
            erased.sort();
            erased = erased.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
        }
        let shard = group.shard();
        let aliases = group.aliases_of(&erased)?;
        erased.retain(|(key, _)| shard == ShardId::CATALOG || context.shards.audit_shards_of(key).contains(&shard));
        erased.extend(aliases);
        let partial = context.erased.partial.iter();
        for subject in partial.filter(|subject| context.shards.shard_of(&subject.device) == shard) {
            group.erase_messages(subject.clone())?;
        }
        group.finish(&erased, point)
    })
    .await?;
    Ok(ShardRestoreResult {
        renewed,
        compared,
        receipts: receipts.into(),
    })
}

/// Loads and replays a shard for reading only.
pub(super) async fn replayed(
    context: &Arc<ShardRestoreContext>,
    restoration: &StateRestore,
    plan: ShardRestorePlan,
) -> Result<GroupReplay, RestoreError> {
    let (group, _) = rows(context, restoration, &plan).await?;
    replay(context, group, plan, &mut VecDeque::new()).await
}

/// Loads a shard's full backup, and returns it with its recorded digest.
async fn rows(
    context: &Arc<ShardRestoreContext>,
    restoration: &StateRestore,
    plan: &ShardRestorePlan,
) -> Result<(GroupReplay, String), RestoreError> {
    let mut reader = FullBackupReader::open(&context.store, &plan.base.object).await?;
    let group = Arc::new(restoration.group(reader.head.clone())?);
    let mut writing = tokio::spawn(async { Ok(()) });
    let mut seen = 0;
    loop {
        // Read the next rows while the previous ones are being written.
        let rows = reader.rows().await?;
        join_write(writing).await?;
        context
            .progress
            .read
            .fetch_add(reader.offset() - seen, Ordering::Relaxed);
        seen = reader.offset();
        if rows.is_empty() {
            break;
        }
        let (group, context) = (group.clone(), context.clone());
        writing = tokio::task::spawn_blocking(move || {
            let bytes: usize = rows.iter().map(|(key, value)| key.len() + value.len()).sum();
            context.progress.rows.fetch_add(bytes as u64, Ordering::Relaxed);
            group.write(rows)
        });
    }
    let digest = reader.end().map(|end| end.digest.clone()).unwrap_or_default();
    let group: GroupRowWriter =
        Arc::into_inner(group).ok_or_else(|| std::io::Error::other("rows are still being written"))?;
    Ok((blocking(move || group.complete()).await?, digest))
}

async fn join_write(writing: tokio::task::JoinHandle<std::io::Result<()>>) -> Result<(), RestoreError> {
    Ok(writing.await.map_err(std::io::Error::other)??)
}

async fn compare(
    group: GroupReplay,
    recorded: String,
    replayed: bool,
) -> Result<(GroupReplay, Option<DigestComparison>), RestoreError> {
    blocking(move || {
        let compared = DigestComparison {
            shard: group.shard(),
            index: group.position().index,
            replayed,
            equal: group.digest()? == recorded,
        };
        Ok((group, Some(compared)))
    })
    .await
}

async fn replay(
    context: &Arc<ShardRestoreContext>,
    mut group: GroupReplay,
    plan: ShardRestorePlan,
    receipts: &mut VecDeque<AcknowledgedMessage>,
) -> Result<GroupReplay, RestoreError> {
    let mut log = BackupLogReplay::new(context.cache.clone(), plan);
    let (mut since_evict, mut ended) = (0, false);
    while !ended {
        let entries = log.next().await?;
        if entries.is_empty() {
            break;
        }
        since_evict += entries.len();
        let evict = since_evict >= EVICT_INTERVAL;
        let until = context.until;
        let applied = blocking(move || {
            let mut found = Vec::new();
            for entry in &entries {
                if !apply(&mut group, entry, until, &mut found)? {
                    return Ok((group, found, true));
                }
            }
            if evict {
                group.evict_idle()?;
            }
            Ok((group, found, false))
        });
        let found;
        (group, found, ended) = applied.await?;
        receipts.extend(found);
        receipts.drain(..receipts.len().saturating_sub(RECEIPTS_MAX));
        since_evict = if evict { 0 } else { since_evict };
    }
    Ok(group)
}

/// Applies one entry. Returns `false` once the restore point is passed.
fn apply(
    group: &mut GroupReplay,
    entry: &PlainLogEntry,
    until: Option<Timestamp>,
    receipts: &mut Vec<AcknowledgedMessage>,
) -> std::io::Result<bool> {
    match group.apply(entry, until)? {
        ReplayOutcome::Applied => {
            let newest = receipts_of(group.shard(), entry).next_back();
            receipts.extend(newest.map(|(device, receipt)| AcknowledgedMessage { device, receipt }));
            Ok(true)
        }
        ReplayOutcome::AlreadyApplied => Ok(true),
        ReplayOutcome::PastRestorePoint => Ok(false),
        ReplayOutcome::Gap => Err(std::io::Error::other(format!(
            "entries of shard {} are missing before entry {}",
            group.shard(),
            entry.index
        ))),
    }
}

pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, RestoreError> {
    let done = tokio::task::spawn_blocking(work).await;
    Ok(done.map_err(std::io::Error::other)??)
}
