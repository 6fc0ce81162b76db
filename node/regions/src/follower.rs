//! The work of a shard's leader on a standby: deletes old rows, copies the tenant, and applies the active stamp's log.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::id::{ShardId, ShardMap, TenantId};
use actors::level::Level;
use cluster::api::{CopyProgress, ReplicationPage, ShardRole, TenantShard};
use cluster::catalog::stamps::{ReplicationPhase, Stamps};
use cluster::replica::{CopyPage, LocalShard, ReplicationCommand, ReplicationRecord, ShardSplit};
use futures::stream::FuturesUnordered;
use futures::StreamExt as _;
use tokio::time::Instant;

use crate::protocol::{FetchedPages, LinkRequest};
use crate::source::PAGE_BYTES_MAX;
use crate::{lock, Result, StampService, TICK};

/// Interval for finding new work.
const POLL: Duration = Duration::from_millis(100);
/// The shortest time between two fetches of a shard that has caught up. Larger pages cost both stamps less CPU.
const FETCH_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of copies, deletions and recoveries per node.
const TRANSFERS_MAX: usize = 8;
/// Size of the records in one proposal.
pub(crate) const PROPOSAL_BYTES: usize = 1 << 20;
const PAGE_BYTES_MIN: u64 = 16 << 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ShardTask {
    /// Applies the logs of all tenants of one peer.
    Follow(String),
    Copy(TenantId),
    Recover(TenantId),
}

/// Limits the bytes per second that this node fetches.
#[derive(Default)]
pub(crate) struct Pacer {
    /// When the bytes so far have been paid for.
    free_at: Option<Instant>,
}

impl StampService {
    pub(crate) async fn follow_shards(&self) {
        let mut started = BTreeSet::new();
        let mut running = FuturesUnordered::new();
        loop {
            let stamps = self.stamps();
            for replica in self.cluster.led_shards() {
                for task in self.tasks_of(&stamps, &replica) {
                    let is_transfer = |(_, task): &&(ShardId, ShardTask)| !matches!(task, ShardTask::Follow(_));
                    let key = (replica.id(), task);
                    let transfers = started.iter().filter(is_transfer).count();
                    if (!is_transfer(&&key) || transfers < TRANSFERS_MAX) && started.insert(key.clone()) {
                        running.push(self.run_task(replica.clone(), key));
                    }
                }
            }
            let mut pause =
                std::pin::pin!(self.pause_after(&stamps, if stamps.tenants.is_empty() { TICK * 10 } else { POLL }));
            loop {
                tokio::select! {
                    Some(key) = running.next() => drop(started.remove(&key)),
                    () = &mut pause => break,
                }
            }
        }
    }

    fn tasks_of(&self, stamps: &Stamps, replica: &LocalShard<'_>) -> BTreeSet<ShardTask> {
        let task = |(tenant, state): (TenantId, TenantShard)| {
            let record = stamps.tenants.get(&tenant)?;
            match state.role {
                ShardRole::Standby | ShardRole::Removed if state.copy.is_some() => Some(ShardTask::Copy(tenant)),
                ShardRole::Standby if record.phase.is_follower() => Some(ShardTask::Follow(record.peer.clone())),
                ShardRole::Source if state.recovery.is_some() && self.is_recoverable(tenant) => {
                    Some(ShardTask::Recover(tenant))
                }
                _ => None,
            }
        };
        let states = replica.replication_states().unwrap_or_default();
        states.into_iter().filter_map(task).collect()
    }

    async fn run_task(&self, replica: LocalShard<'_>, key: (ShardId, ShardTask)) -> (ShardId, ShardTask) {
        let mut result = Ok(true);
        while result == Ok(true) && replica.is_leader() {
            result = match &key.1 {
                ShardTask::Follow(peer) => self.follow_step(&replica, peer).await,
                ShardTask::Copy(tenant) => self.copy_step(&replica, *tenant).await,
                ShardTask::Recover(tenant) => self.recover_step(&replica, *tenant).await,
            };
        }
        if let Err(error) = result {
            tracing::debug!(shard = %replica.id(), task = ?key.1, %error, "failed to replicate a shard; retrying");
            tokio::time::sleep(TICK).await;
        }
        key
    }

    /// Each step returns whether its task continues.
    async fn follow_step(&self, replica: &LocalShard<'_>, peer: &str) -> Result<bool> {
        let stamps = self.stamps();
        let started = Instant::now();
        let mut states = replica.replication_states().unwrap_or_default();
        // The remaining space belongs to the tenants that are active here. A forced switchover adds little.
        let has_room = self.cluster.can_store_in(replica.id());
        let is_draining =
            |tenant, epoch| self.tenant_report(tenant, epoch).peer == Some((epoch, ReplicationPhase::Draining));
        states.retain(|tenant, state| {
            let record = stamps.tenants.get(tenant);
            let is_followed = record.is_some_and(|it| {
                it.peer == peer && it.phase.is_follower() && (has_room || is_draining(*tenant, it.epoch))
            });
            is_followed && state.role == ShardRole::Standby && state.copy.is_none() && !state.has_diverged
        });
        let Some(source) = self.shard_map_of(peer).filter(|_| !states.is_empty()) else {
            return Ok(false);
        };
        let request = LinkRequest::Fetch {
            shard: source.ancestor_of(replica.id()),
            cursors: states.iter().map(|(tenant, state)| (*tenant, state.end)).collect(),
            bytes_max: self.page_bytes(peer),
        };
        // A new tenant must not wait for the end of a long poll.
        let pages: FetchedPages = tokio::select! {
            pages = self.call_peer(peer, request) => pages?,
            () = self.until_changed(&stamps) => {
                tokio::time::sleep(POLL).await;
                return Ok(true);
            }
        };
        let split = ShardSplit::between(source, self.cluster.shard_map(), replica.id());
        let bytes: usize = pages.iter().map(|(_, page)| page.bytes()).sum();
        let applied = pages.into_iter().filter_map(|(tenant, page)| {
            let TenantShard { epoch, end, .. } = *states.get(&tenant)?;
            Some(async move {
                // The active stamp has lost a part of its log, and has written other records in its place.
                if page.start != end && self.cluster.level() >= Level::RESYNC {
                    replica.replicate(tenant, ReplicationCommand::MarkDiverged(end)).await?;
                }
                for page in divide(page) {
                    if !replica
                        .replicate(tenant, ReplicationCommand::Apply { epoch, page, split })
                        .await?
                    {
                        break;
                    }
                }
                Ok::<_, crate::StampError>(())
            })
        });
        futures::future::try_join_all(applied).await?;
        self.pace(peer, bytes).await;
        if (bytes as u64) < self.page_bytes(peer) / 4 {
            tokio::time::sleep_until(started + FETCH_INTERVAL).await;
        }
        Ok(true)
    }

    async fn copy_step(&self, replica: &LocalShard<'_>, tenant: TenantId) -> Result<bool> {
        let state = replica.replication_state(tenant);
        let record = self.stamps().tenants.get(&tenant).cloned();
        let (after, peer) = match (state.copy.clone(), record) {
            (Some(CopyProgress::Deleting(_)), _) => {
                return Ok(replica.replicate(tenant, ReplicationCommand::DeleteRows).await?)
            }
            (Some(after @ CopyProgress::Installing { .. }), _) => {
                return Ok(replica.replicate(tenant, ReplicationCommand::Install { after }).await?)
            }
            (Some(CopyProgress::Staging { .. }), Some(record)) if record.phase.is_follower() => {
                return self.stage_step(replica, (tenant, &record.peer), state).await
            }
            _ if !self.cluster.can_store_in(replica.id()) => return Ok(false),
            (Some(after), Some(record)) if record.phase == ReplicationPhase::Copying => (after, record.peer),
            _ => return Ok(false),
        };
        let request = LinkRequest::Copy {
            tenant,
            target: replica.id(),
            shards: self.cluster.shard_count(),
            after: after.clone(),
            bytes_max: self.page_bytes(&peer).min(PROPOSAL_BYTES as u64),
        };
        let Some(page) = self.call_peer::<Option<Box<CopyPage>>>(&peer, request).await? else {
            tracing::info!(shard = %replica.id(), tenant = self.tenant_name(tenant), "the snapshot is gone; copying the shard again");
            let TenantShard { revision, end, .. } = state;
            let reset = ReplicationCommand::Reset { revision, end };
            return Ok(replica.replicate(tenant, reset).await?);
        };
        let bytes = page.rows.iter().map(|(key, value)| key.len() + value.len()).sum();
        let is_accepted = replica
            .replicate(tenant, ReplicationCommand::CopyRows { after, page })
            .await?;
        self.pace(&peer, bytes).await;
        Ok(is_accepted)
    }

    async fn until_changed(&self, seen: &Stamps) {
        while self.stamps().version == seen.version {
            self.pause(TICK * 10).await;
        }
    }

    pub(crate) fn shard_map_of(&self, peer: &str) -> Option<ShardMap> {
        Some(ShardMap::new(self.stamps().peers.get(peer)?.profile.shards))
    }

    /// The lower of both stamps' limits.
    fn rate(&self, peer: &str) -> Option<u64> {
        let theirs = lock(&self.report).links.get(peer).map_or(0, |link| link.rate_bytes);
        [self.settings.rate_bytes, theirs]
            .into_iter()
            .filter(|rate| *rate > 0)
            .min()
    }

    /// With a rate limit, all shards together fetch about one second's worth at a time.
    pub(crate) fn page_bytes(&self, peer: &str) -> u64 {
        let share = |rate: u64| rate / u64::from(self.cluster.shard_count().max(1));
        self.rate(peer)
            .map_or(PAGE_BYTES_MAX, share)
            .clamp(PAGE_BYTES_MIN, PAGE_BYTES_MAX)
    }

    /// Counts fetched bytes, and waits as long as the rate limit requires.
    pub(crate) async fn pace(&self, peer: &str, bytes: usize) {
        metrics::counter!("holdfast_replication_bytes_total", "stamp" => peer.to_owned()).increment(bytes as u64);
        let Some(rate) = self.rate(peer).filter(|_| bytes > 0) else {
            return;
        };
        let until = {
            let mut pacer = lock(&self.pacer);
            let now = Instant::now();
            let start = pacer.free_at.map_or(now, |free_at| free_at.max(now));
            *pacer
                .free_at
                .insert(start + Duration::from_secs_f64(bytes as f64 / rate as f64))
        };
        tokio::time::sleep_until(until).await;
    }
}

/// Divides a page into proposals.
fn divide(page: ReplicationPage) -> Vec<ReplicationPage> {
    let mut parts = Vec::<ReplicationPage>::new();
    let mut position = page.start;
    let mut room = 0;
    for record in page.records {
        let is_alone = ReplicationRecord::needs_current_store(&record);
        if is_alone || record.len() > room {
            parts.push(ReplicationPage {
                start: position,
                records: Vec::new(),
            });
            room = if is_alone { 0 } else { PROPOSAL_BYTES };
        }
        room = room.saturating_sub(record.len());
        position.offset += record.len() as u64;
        if let Some(part) = parts.last_mut() {
            part.records.push(record);
        }
    }
    parts
}
