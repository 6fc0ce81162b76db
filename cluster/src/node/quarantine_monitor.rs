//! Reports a health issue for as long as a replica of this node has a quarantined device, also after a restart.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;

use actors::id::{DeviceKey, ShardId};
use actors::ports::CallError;
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::time::Instant;

use super::peers::PeerRegistry;
use crate::fitness::UnhealthyReason;
use crate::raft::machine::GroupShared;
use crate::shard::quarantine;

/// Delay before the first scan, so that it does not slow down startup.
const FIRST_AFTER: Duration = Duration::from_secs(30);
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// How often a replica with quarantined devices is scanned again, in case their rows were deleted.
const RESCAN_INTERVAL: Duration = Duration::from_secs(600);
/// Pause between pages, so that a scan does not delay queries.
const PAGE_PAUSE: Duration = Duration::from_millis(50);

pub struct QuarantineMonitor {
    pub peers: Arc<PeerRegistry>,
}

/// The last complete scan of a replica.
struct QuarantineScan {
    /// See [`change_marker`].
    marker: (u64, u64),
    started: Instant,
    count: usize,
    first: Option<DeviceKey>,
}

impl QuarantineMonitor {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        tokio::select! {
            biased;
            () = stop.stopped() => {}
            () = self.watch() => {}
        }
        Ok(())
    }

    async fn watch(&self) {
        tokio::time::sleep(FIRST_AFTER).await;
        let mut scans = BTreeMap::new();
        loop {
            self.round(&mut scans).await;
            let detail = describe(&scans);
            self.peers.health.report(UnhealthyReason::DeviceQuarantined, detail);
            crate::aligned_tick::sleep(ROUND_INTERVAL).await;
        }
    }

    async fn round(&self, scans: &mut BTreeMap<ShardId, QuarantineScan>) {
        let handles = self.peers.service.router.handles();
        let replicas: Vec<Arc<GroupShared>> = handles.iter().map(|handle| handle.group.shared.clone()).collect();
        drop(handles);
        scans.retain(|shard, _| replicas.iter().any(|shared| shared.shard == *shard));
        for shared in replicas {
            let (shard, marker) = (shared.shard, change_marker(&shared));
            let is_current = scans.get(&shard).is_some_and(|scan| {
                scan.marker == marker && (scan.count == 0 || scan.started.elapsed() < RESCAN_INTERVAL)
            });
            if is_current || shared.is_stopped() {
                continue;
            }
            match self.scan(&shared, marker).await {
                Ok(scan) => {
                    scans.insert(shard, scan);
                }
                Err(error) => tracing::debug!(%shard, %error, "failed to scan for quarantined devices; retrying"),
            }
        }
    }

    async fn scan(&self, shared: &Arc<GroupShared>, marker: (u64, u64)) -> Result<QuarantineScan, CallError> {
        // Not on the scan thread: devices would wait for a lock that is held at low priority.
        if shared.devices_quarantined() > 0 {
            shared.write_back().map_err(|_| CallError::Unknown)?;
        }
        let mut scan = QuarantineScan {
            marker,
            started: Instant::now(),
            count: 0,
            first: None,
        };
        let mut after: Option<DeviceKey> = None;
        loop {
            let (replica, from) = (shared.clone(), after.take());
            let read = move || quarantine::page(&*replica.store.view(), replica.space(), from.as_ref());
            let page = self.peers.service.scan(read).await?;
            scan.count += page.devices.len();
            scan.first = scan.first.take().or(page.devices.into_iter().next());
            after = page.next;
            if after.is_none() {
                return Ok(scan);
            }
            tokio::time::sleep(PAGE_PAUSE).await;
        }
    }
}

/// Changes when the replica quarantines a device, installs a snapshot, or has received a tenant from another stamp.
fn change_marker(shared: &GroupShared) -> (u64, u64) {
    let role_changes = shared.published().role_changes.load(Ordering::Acquire);
    (shared.devices_quarantined(), role_changes)
}

fn describe(scans: &BTreeMap<ShardId, QuarantineScan>) -> Option<String> {
    let first = scans.values().find_map(|scan| scan.first.as_ref())?;
    let count: usize = scans.values().map(|scan| scan.count).sum();
    Some(format!(
        "{count} in its replicas, such as {} of the tenant with id {}",
        first.device, first.tenant.0
    ))
}
