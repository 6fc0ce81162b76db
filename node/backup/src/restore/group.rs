//! One group: its rows, then its log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use actors::device::RootId;
use actors::time::Timestamp;
use cluster::backup::{receipts_of, GroupReplay, GroupRows, Logged, Renewed, Replayed, Restoration};

use super::{Acknowledged, Compared, Progress, RestoreError, RECEIPTS_MAX};
use crate::depot::Depot;
use crate::erasure::Erasures;
use crate::format::base::BaseReader;
use crate::format::end_of;
use crate::library::{check_object, BaseFile, Cache, Replay, ShardPlan, Survey};

/// Entries between two looks at what need not stay in memory.
const REST_EVERY: usize = 4096;

/// What all groups share.
pub(super) struct Context {
    pub depot: Depot,
    pub cache: Cache,
    pub erased: Arc<Erasures>,
    /// Nothing that happened later is applied.
    pub until: Option<Timestamp>,
    pub progress: Arc<Progress>,
    pub roots: Mutex<BTreeSet<RootId>>,
}

/// The log from an older base to the one that a plan begins with.
pub(super) struct Check {
    pub from: ShardPlan,
    to: BaseFile,
}

impl Check {
    /// `None` where there is no older base, or not all of the log behind it.
    pub fn of(survey: &Survey, plan: &ShardPlan) -> Option<Self> {
        let bases = survey.bases.get(&plan.shard)?;
        let place = bases.iter().position(|base| *base == plan.base)?;
        let older = bases.get(place.checked_sub(1)?)?;
        let (from, to) = survey.replay_to_next(older)?;
        (to == plan.base).then_some(Self { from, to })
    }
}

pub(super) struct Done {
    pub renewed: Renewed,
    pub compared: Option<Compared>,
    pub receipts: Vec<Acknowledged>,
}

pub(super) async fn restore(
    context: Arc<Context>,
    restoration: &Restoration,
    (plan, point): (ShardPlan, Timestamp),
    check: Option<Check>,
) -> Result<Done, RestoreError> {
    let first = check.as_ref().map_or(&plan, |check| &check.from);
    let (mut group, digest) = rows(&context, restoration, first).await?;
    let mut receipts = VecDeque::new();
    let mut compared = None;
    if let Some(check) = &check {
        group = replay(&context, group, check.from.clone(), &mut receipts).await?;
        // A real restore starts from this full backup, so the drill must read all of it.
        check_object(&context.depot, &check.to.object).await?;
        let recorded = end_of(&context.depot, &check.to.object).await?.digest;
        (group, compared) = compare(group, recorded, true).await?;
    } else if context.until.is_none() {
        (group, compared) = compare(group, digest, false).await?;
    }
    let group = replay(&context, group, plan, &mut receipts).await?;
    let renewed = blocking(move || {
        // Of the final state: the log may have wrapped keys with another root key than the full backup has.
        let mut roots = group.roots()?;
        context
            .roots
            .lock()
            .expect("no holder of this lock panics")
            .append(&mut roots);
        let mut erased = context.erased.devices.clone();
        if !context.erased.damaged.is_empty() {
            group.for_each_device(&mut |key| erased.extend(context.erased.erased_at(&key).map(|at| (key, at))))?;
            // Keeps the last erasure of each device.
            erased.sort();
            erased = erased.into_iter().collect::<BTreeMap<_, _>>().into_iter().collect();
        }
        group.finish(&erased, point)
    })
    .await?;
    Ok(Done {
        renewed,
        compared,
        receipts: receipts.into(),
    })
}

/// The group as it was, to be read.
pub(super) async fn replayed(
    context: &Arc<Context>,
    restoration: &Restoration,
    plan: ShardPlan,
) -> Result<GroupReplay, RestoreError> {
    let (group, _) = rows(context, restoration, &plan).await?;
    replay(context, group, plan, &mut VecDeque::new()).await
}

/// The group as its base has it, and the digest of that.
async fn rows(
    context: &Arc<Context>,
    restoration: &Restoration,
    plan: &ShardPlan,
) -> Result<(GroupReplay, String), RestoreError> {
    let mut reader = BaseReader::open(&context.depot, &plan.base.object).await?;
    let group = Arc::new(restoration.group(reader.head.clone())?);
    let mut writing = tokio::spawn(async { Ok(()) });
    let mut seen = 0;
    loop {
        // The next rows are read while the former are written.
        let rows = reader.rows().await?;
        written(writing).await?;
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
    let group: GroupRows = Arc::into_inner(group).ok_or_else(|| std::io::Error::other("rows are still written"))?;
    Ok((blocking(move || group.complete()).await?, digest))
}

async fn written(writing: tokio::task::JoinHandle<std::io::Result<()>>) -> Result<(), RestoreError> {
    Ok(writing.await.map_err(std::io::Error::other)??)
}

async fn compare(
    group: GroupReplay,
    recorded: String,
    replayed: bool,
) -> Result<(GroupReplay, Option<Compared>), RestoreError> {
    blocking(move || {
        let compared = Compared {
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
    context: &Arc<Context>,
    mut group: GroupReplay,
    plan: ShardPlan,
    receipts: &mut VecDeque<Acknowledged>,
) -> Result<GroupReplay, RestoreError> {
    let mut log = Replay::new(context.cache.clone(), plan);
    let (mut since_rest, mut ended) = (0, false);
    while !ended {
        let entries = log.next().await?;
        if entries.is_empty() {
            break;
        }
        since_rest += entries.len();
        let rest = since_rest >= REST_EVERY;
        let until = context.until;
        let applied = blocking(move || {
            let mut found = Vec::new();
            for entry in &entries {
                if !apply(&mut group, entry, until, &mut found)? {
                    return Ok((group, found, true));
                }
            }
            if rest {
                group.rest()?;
            }
            Ok((group, found, false))
        });
        let found;
        (group, found, ended) = applied.await?;
        receipts.extend(found);
        receipts.drain(..receipts.len().saturating_sub(RECEIPTS_MAX));
        since_rest = if rest { 0 } else { since_rest };
    }
    Ok(group)
}

/// Says whether later entries may follow.
fn apply(
    group: &mut GroupReplay,
    entry: &Logged,
    until: Option<Timestamp>,
    receipts: &mut Vec<Acknowledged>,
) -> std::io::Result<bool> {
    match group.apply(entry, until)? {
        Replayed::Applied => {
            let newest = receipts_of(group.shard(), entry).next_back();
            receipts.extend(newest.map(|(device, receipt)| Acknowledged { device, receipt }));
            Ok(true)
        }
        Replayed::Known => Ok(true),
        Replayed::Later => Ok(false),
        Replayed::Ahead => Err(std::io::Error::other(format!(
            "entries of shard {} are missing before entry {}",
            group.shard(),
            entry.index
        ))),
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, RestoreError> {
    let done = tokio::task::spawn_blocking(work).await;
    Ok(done.map_err(std::io::Error::other)??)
}
