//! Serves a shard's data to the other stamp: the replication log, snapshots for the first copy, and the unreplicated
//! writes of a fenced stamp.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::device::{DeviceState, RecoveredAlarm, TwinSection};
use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::wire::codec;
use cluster::api::{CopyProgress, LogPosition, ReplicationPage, ShardRole};
use cluster::catalog::stamps::ReplicationPhase;
use cluster::replica::{batch_items, CopyPage, ReplicationRecord, ShardSplit, TenantSnapshot, UnreplicatedRange};
use tokio::time::{timeout_at, Instant};

use crate::protocol::{FetchedPages, FinalDevice, FinalState};
use crate::{lock, Result, StampError, StampService};

pub(crate) const PAGE_BYTES_MAX: u64 = 2 << 20;
/// Must never change: the boundaries of these pages identify recovered telemetry.
const RECOVERY_PAGE_BYTES: usize = 256 << 10;
/// How much of a log is searched for its first write.
const LOG_START_BYTES: usize = 64 << 10;
pub(crate) const DEVICES_MAX: usize = 64;
const FETCH_WAIT: Duration = Duration::from_secs(2);
/// Maximum number of snapshots that one node holds.
const SNAPSHOTS_MAX: usize = 32;
const SNAPSHOT_IDLE_MAX: Duration = Duration::from_secs(120);

struct OpenSnapshot {
    /// The tenant and the shard that copies it.
    reader: (TenantId, ShardId),
    used: Instant,
    snapshot: Arc<Mutex<TenantSnapshot>>,
}

#[derive(Default)]
pub(crate) struct Snapshots(BTreeMap<u64, OpenSnapshot>);

impl Snapshots {
    pub fn close(&mut self, id: u64) {
        self.0.remove(&id);
    }

    pub fn expire(&mut self) {
        self.0.retain(|_, open| open.used.elapsed() < SNAPSHOT_IDLE_MAX);
    }
}

impl StampService {
    /// Returns a page for each tenant with records at its cursor, as soon as there is one.
    pub(crate) async fn fetch(
        &self,
        shard: ShardId,
        cursors: &[(TenantId, LogPosition)],
        bytes_max: u64,
    ) -> Result<FetchedPages> {
        let replica = self.cluster.led_shard(shard)?;
        let until = Instant::now() + FETCH_WAIT;
        loop {
            let mut appended = std::pin::pin!(replica.appended());
            appended.as_mut().enable();
            let states = replica.replication_states().ok_or(CallError::Unknown)?;
            let has_records = |(tenant, from): &&(TenantId, LogPosition)| {
                states.get(tenant).is_some_and(|it| {
                    it.role.has_log()
                        && it.end.timeline == from.timeline
                        && (it.retained_from..it.end.offset).contains(&from.offset)
                })
            };
            let ready: Vec<_> = cursors.iter().filter(has_records).collect();
            let share = usize::try_from(bytes_max.min(PAGE_BYTES_MAX)).unwrap_or_default() / ready.len().max(1);
            let mut pages = Vec::new();
            for (tenant, from) in ready {
                pages.push((*tenant, replica.read_log(*tenant, from.offset, share).await?));
            }
            if !pages.is_empty() || timeout_at(until, appended).await.is_err() {
                return Ok(pages);
            }
        }
    }

    /// `None` if this node no longer has the snapshot.
    pub(crate) async fn copy_page(
        &self,
        (peer, tenant): (&str, TenantId),
        target: (ShardId, u16),
        after: CopyProgress,
        bytes_max: u64,
    ) -> Result<Option<CopyPage>> {
        let (known, from) = match after {
            CopyProgress::Copying { snapshot, next } => (Some(snapshot.1), next),
            _ => (None, Vec::new()),
        };
        let level = match known {
            None => Some(self.level_of_peer(peer).await?),
            Some(_) => None,
        };
        let Some((id, snapshot)) = self.snapshot_for(tenant, target, known)? else {
            return Ok(None);
        };
        if let Some(level) = level {
            lock(&snapshot).limit_to(level);
        }
        let name = (self.cluster.gateway().node, id);
        let bytes_max = usize::try_from(bytes_max.clamp(1, PAGE_BYTES_MAX)).unwrap_or(1);
        let read = move || lock(&snapshot).page(name, &from, bytes_max);
        let page = self.cluster.scan(read).await?;
        if page.header.is_some() {
            lock(&self.snapshots).close(id);
        }
        Ok(Some(page))
    }

    /// The snapshot with the id `known`, or a new one. `None` if this node no longer has it.
    pub(crate) fn snapshot_for(
        &self,
        tenant: TenantId,
        (target, shards): (ShardId, u16),
        known: Option<u64>,
    ) -> Result<Option<(u64, Arc<Mutex<TenantSnapshot>>)>> {
        let id = known.map_or_else(|| self.open_snapshot(tenant, target, ShardMap::new(shards)), Ok)?;
        let mut snapshots = lock(&self.snapshots);
        let open = snapshots.0.get_mut(&id).filter(|open| open.reader == (tenant, target));
        Ok(open.map(|open| {
            open.used = Instant::now();
            (id, open.snapshot.clone())
        }))
    }

    fn open_snapshot(&self, tenant: TenantId, target: ShardId, targets: ShardMap) -> Result<u64> {
        let own = self.cluster.shard_map();
        let replica = self.cluster.led_shard(own.ancestor_of(target))?;
        let snapshot = replica.tenant_snapshot(tenant, ShardSplit::between(own, targets, target))?;
        let id = self.new_timeline()?;
        let mut snapshots = lock(&self.snapshots);
        snapshots.0.retain(|_, open| open.reader != (tenant, target));
        if snapshots.0.len() >= SNAPSHOTS_MAX {
            return Err(StampError::Unreachable(
                "the other stamp is serving too many copies".to_owned(),
            ));
        }
        let snapshot = Arc::new(Mutex::new(snapshot));
        snapshots.0.insert(
            id,
            OpenSnapshot {
                reader: (tenant, target),
                used: Instant::now(),
                snapshot,
            },
        );
        Ok(id)
    }

    /// An empty page of another timeline than `from` moves the caller to that position. Any other page that starts
    /// later than requested shows that the backlog has dropped writes.
    pub(crate) async fn unreplicated(
        &self,
        tenant: TenantId,
        shard: ShardId,
        (from, known): (LogPosition, &[LogPosition]),
    ) -> Result<Option<ReplicationPage>> {
        let replica = self.cluster.led_shard(shard)?;
        let (state, lineage) = replica.replication_lineage(tenant);
        if self.stamps().phase(tenant) != ReplicationPhase::Fenced || state.role != ShardRole::Fenced {
            return Err(StampError::Conflict("the other stamp is not fenced yet".to_owned()));
        }
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::FailbackSkipsTail) {
            return Ok(None);
        }
        Ok(match lineage.unreplicated(state.end, from, known) {
            UnreplicatedRange::Finished => None,
            UnreplicatedRange::Skip(start) => Some(ReplicationPage {
                start,
                records: Vec::new(),
            }),
            UnreplicatedRange::Read { from, end } => {
                let page = replica.read_log(tenant, from, RECOVERY_PAGE_BYTES).await?;
                Some(cut_at(page, end))
            }
        })
    }

    pub(crate) async fn final_states(
        &self,
        tenant: TenantId,
        shard: ShardId,
        devices: Vec<DeviceId>,
    ) -> Result<Vec<FinalState>> {
        let replica = self.cluster.local_shard(shard)?;
        replica.barrier().await?;
        let keys = devices.into_iter().map(|device| DeviceKey::new(tenant, device));
        let states = replica.devices(keys.take(DEVICES_MAX).collect()).await?;
        let ancestor_position = replica.replication_lineage(tenant).1.divergence.0;
        let log_start = first_write(&replica.read_log(tenant, 0, LOG_START_BYTES).await?);
        let complete = |state: DeviceState| FinalState {
            ancestor_position,
            is_replicated: state
                .registration
                .as_ref()
                .is_some_and(|it| Some(it.created_at) < log_start),
            ..final_state(state)
        };
        Ok(states.into_iter().map(complete).collect())
    }
}

fn first_write(page: &ReplicationPage) -> Option<Timestamp> {
    page.records
        .iter()
        .find_map(|record| match codec::decode(record).ok()? {
            ReplicationRecord::Items { items, .. } => batch_items(&items).flatten().map(|item| item.at).min(),
            _ => None,
        })
}

/// The part of a page that belongs to the timeline that ends at `end`.
fn cut_at(mut page: ReplicationPage, end: LogPosition) -> ReplicationPage {
    let mut offset = page.start.offset.min(end.offset);
    page.start = LogPosition { offset, ..end };
    page.records.retain(|record| {
        offset += record.len() as u64;
        offset <= end.offset
    });
    page
}

pub(crate) fn final_state(mut state: DeviceState) -> FinalState {
    let rules = state.rules.take().unwrap_or_default();
    let alarms = rules.all.iter().filter_map(|track| {
        let alarm = track.alarm.as_deref()?.clone();
        let pending = rules
            .pending
            .iter()
            .filter(|it| it.rule == track.rule && it.alarm.number == alarm.number);
        Some(RecoveredAlarm {
            rule: track.rule.clone(),
            pending: pending.cloned().collect(),
            alarm,
        })
    });
    FinalState {
        ancestors: TwinSection::ALL.map(|section| Some(state.fork.as_ref()?.base(section)?.to_owned())),
        ancestor_position: LogPosition::default(),
        is_replicated: false,
        alarms: alarms.collect(),
        device: FinalDevice {
            sections: state.twin.take_documents(),
            queued: state.messages().queue.iter().map(|queued| queued.number).collect(),
            registration: state.registration,
        },
    }
}
