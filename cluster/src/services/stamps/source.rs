//! Serves a shard's data to the other stamp: the replication log, snapshots for the first copy, and the unreplicated
//! writes of a fenced stamp.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap, TenantId};
use actors::ports::CallError;
use tokio::time::{timeout_at, Instant};

use super::protocol::{FetchedPages, FinalDevice};
use super::{lock, Result, StampError, StampService};
use crate::api::{CopyProgress, LogPosition, ReplicationPage, ShardRole};
use crate::catalog::stamps::ReplicationPhase;
use crate::raft::group::RaftGroup;
use crate::shard::replication::rows::TenantSnapshot;
use crate::shard::replication::split::ShardSplit;
use crate::shard::replication::{log, CopyPage};
use crate::shard::rows;

pub(super) const PAGE_BYTES_MAX: u64 = 2 << 20;
/// Must never change: the boundaries of these pages identify recovered telemetry.
const RECOVERY_PAGE_BYTES: usize = 256 << 10;
pub(super) const DEVICES_MAX: usize = 64;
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
pub(super) struct Snapshots(BTreeMap<u64, OpenSnapshot>);

impl Snapshots {
    pub fn expire(&mut self) {
        self.0.retain(|_, open| open.used.elapsed() < SNAPSHOT_IDLE_MAX);
    }
}

impl StampService {
    /// Returns a page for each tenant with records at its cursor, as soon as there is one.
    pub(super) async fn fetch(
        &self,
        shard: ShardId,
        cursors: &[(TenantId, LogPosition)],
        bytes_max: u64,
    ) -> Result<FetchedPages> {
        let (group, until) = (self.led_group(shard)?, Instant::now() + FETCH_WAIT);
        loop {
            let mut appended = std::pin::pin!(group.shared.published().feed_appended.notified());
            appended.as_mut().enable();
            let states = group.shared.tenant_shards().ok_or(CallError::Unknown)?;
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
                pages.push((*tenant, self.read_log(&group, *tenant, from.offset, share).await?));
            }
            if !pages.is_empty() || timeout_at(until, appended).await.is_err() {
                return Ok(pages);
            }
        }
    }

    async fn read_log(
        &self,
        group: &RaftGroup,
        tenant: TenantId,
        from: u64,
        bytes_max: usize,
    ) -> Result<ReplicationPage> {
        if let Some(page) = group.shared.replication_tail(tenant, from, bytes_max) {
            return Ok(page);
        }
        let (shared, service) = (group.shared.clone(), &self.cluster.running.service);
        Ok(service
            .scan(move || log::stored_page(&shared, tenant, from, bytes_max))
            .await?)
    }

    /// `None` if this node no longer has the snapshot.
    pub(super) async fn copy_page(
        &self,
        tenant: TenantId,
        (target, shards): (ShardId, u16),
        after: CopyProgress,
        bytes_max: u64,
    ) -> Result<Option<CopyPage>> {
        let (id, from) = match after {
            CopyProgress::Copying { snapshot, next } => (snapshot.1, next),
            _ => (self.open_snapshot(tenant, target, ShardMap::new(shards))?, Vec::new()),
        };
        let snapshot = match lock(&self.snapshots).0.get_mut(&id) {
            Some(open) if open.reader == (tenant, target) => {
                open.used = Instant::now();
                open.snapshot.clone()
            }
            _ => return Ok(None),
        };
        let name = (self.cluster.gateway().node, id);
        let bytes_max = usize::try_from(bytes_max.clamp(1, PAGE_BYTES_MAX)).unwrap_or(1);
        let read = move || lock(&snapshot).page(name, &from, bytes_max);
        let page = self.cluster.running.service.scan(read).await?;
        if page.header.is_some() {
            lock(&self.snapshots).0.remove(&id);
        }
        Ok(Some(page))
    }

    fn open_snapshot(&self, tenant: TenantId, target: ShardId, targets: ShardMap) -> Result<u64> {
        let own = self.cluster.shard_map();
        let group = self.led_group(own.ancestor_of(target))?;
        let snapshot = TenantSnapshot::take(&group.shared, tenant, ShardSplit::between(own, targets, target))?;
        let (id, mut snapshots) = (self.new_timeline()?, lock(&self.snapshots));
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

    /// A log of another timeline is returned from its start, because the caller has none of it.
    pub(super) async fn unreplicated(
        &self,
        tenant: TenantId,
        shard: ShardId,
        from: LogPosition,
    ) -> Result<Option<ReplicationPage>> {
        let group = self.led_group(shard)?;
        let state = group
            .shared
            .tenant_shard(tenant)
            .map(|(state, _)| state)
            .unwrap_or_default();
        if self.stamps().phase(tenant) != ReplicationPhase::Fenced || state.role != ShardRole::Fenced {
            return Err(StampError::Conflict("the other stamp is not fenced yet".to_owned()));
        }
        let offset = if from.timeline == state.end.timeline {
            from.offset
        } else {
            0
        };
        #[cfg(feature = "planted")]
        if actors::planted::is(actors::planted::Planted::FailbackSkipsTail) {
            return Ok(None);
        }
        match offset < state.end.offset {
            true => Ok(Some(self.read_log(&group, tenant, offset, RECOVERY_PAGE_BYTES).await?)),
            false => Ok(None),
        }
    }

    pub(super) async fn final_devices(
        &self,
        tenant: TenantId,
        shard: ShardId,
        devices: Vec<DeviceId>,
    ) -> Result<Vec<FinalDevice>> {
        let handle = self.replica(shard)?;
        crate::requests::barrier(&handle).await?;
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            let load = |device| {
                let mut state = rows::load(&*view, space, &DeviceKey::new(tenant, device))?;
                Ok(FinalDevice {
                    sections: state.twin.take_documents(),
                    queued: state.messages().queue.iter().map(|queued| queued.number).collect(),
                    registration: state.registration,
                })
            };
            devices.into_iter().take(DEVICES_MAX).map(load).collect()
        };
        Ok(self.cluster.running.service.scan(read).await?)
    }

    fn led_group(&self, shard: ShardId) -> Result<RaftGroup> {
        let group = self.replica(shard)?.group;
        match group.role() {
            role if role.leading => Ok(group),
            role => Err(CallError::NotLeader {
                shard,
                leader: role.leader,
            }
            .into()),
        }
    }
}
