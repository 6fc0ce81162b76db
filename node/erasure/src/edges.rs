//! Passes an erasure on to the edges that have or had its devices. Each edge learns only of its own devices.
//!
//! An erasure does not wait for its edges, which may be offline for weeks. Its report names them until they confirm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::PoisonError;
use std::time::Duration;

use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::level::Level;
use actors::time::Timestamp;
use cluster::api::{ErasureRecord, ErasureStep};
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_edge::remote::{EdgeCopies, EdgeErasure};
use tokio::time::Instant;

use crate::creation::for_each;
use crate::error::{ErasureError, Result};
use crate::progress::ErasureProgress;
use crate::report::id_text;
use crate::service::newest;
use crate::ErasureService;

const TICK: Duration = Duration::from_secs(1);
/// The pause between two requests for one erasure and edge doubles up to this. A new connection resets it.
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Also finds the records that another stamp has stored.
const RESCAN_INTERVAL: Duration = Duration::from_secs(900);
/// Each edge has at most one.
const CONCURRENT_REQUESTS_MAX: usize = 32;

/// An edge, and the id of an erasure that it has not confirmed.
pub(crate) type PendingErasure = (DeviceKey, u64);

struct RequestSchedule {
    connected_at: Option<Timestamp>,
    due: Instant,
    pause: Duration,
}

impl RequestSchedule {
    fn new(connected_at: Option<Timestamp>) -> Self {
        Self {
            connected_at,
            due: Instant::now(),
            pause: TICK,
        }
    }
}

impl ErasureService {
    /// Must be called before the devices are deleted. `None` if the cluster cannot store the result yet.
    pub async fn edge_copies(&self, tenant: TenantId, devices: Vec<DeviceId>) -> Result<Option<EdgeCopies>> {
        if self.cluster.level() < Level::UNATTENDED_EDGES {
            return Ok(None);
        }
        let (mut copies, all) = (EdgeCopies::default(), self.edges.names(tenant));
        if all.is_empty() {
            return Ok(Some(copies));
        }
        let read =
            |id: DeviceId| async move { Ok((self.edges.edges_of(&DeviceKey::new(tenant, id.clone())).await?, id)) };
        for (edges, device) in for_each(devices.into_iter(), read).await? {
            copies.deleted.extend(edges.is_none().then(|| device.clone()));
            for edge in edges.unwrap_or_default() {
                copies.pending.entry(edge).or_default().insert(device.clone());
            }
        }
        if !copies.deleted.is_empty() {
            copies.unreachable.extend(all.iter().map(|edge| edge.device.clone()));
        }
        Ok(Some(copies))
    }

    pub(crate) fn edges_out_of_reach(&self, tenant: TenantId, copies: Option<&EdgeCopies>) -> Vec<String> {
        let Some(copies) = copies else {
            let all = self.edges.names(tenant);
            let fact = "This erasure does not reach edges, because a restore listed it, or the cluster's upgrade was not finished. These may have the data";
            return Vec::from_iter(sentence(fact, all.iter().map(|edge| &edge.device)));
        };
        let sentences = [
            sentence(
                "These edges have not confirmed the erasure, and run it when they are connected and upgraded",
                copies.pending.keys(),
            ),
            sentence(
                "It is unknown which edge had a device that was already deleted, so these edges may have its data until their feeds expire, and what they have not yet uploaded under its id is erased, even if a new child with that name sent it",
                copies.unreachable.iter(),
            ),
            sentence(
                "These edges have erased their history and feeds, but their modules keep what they received, and their buffers keep a message until an hour after its upload",
                copies.erased.keys(),
            ),
        ];
        sentences.into_iter().flatten().collect()
    }

    /// Makes [`run`] serve the edges of these erasures.
    pub(crate) fn note_edges(&self, records: &[ErasureRecord]) {
        let mut pending = self.pending_edges.lock().unwrap_or_else(PoisonError::into_inner);
        for record in records {
            let edges = ErasureProgress::of(record)
                .edges
                .unwrap_or_default()
                .pending
                .into_keys();
            pending.extend(edges.map(|edge| (DeviceKey::new(record.subject.device.tenant, edge), record.id)));
        }
    }

    async fn note_all_edges(&self) -> Result<()> {
        let tenants = self.cluster.tenants().borrow().clone();
        for tenant in tenants.all().filter(|tenant| !self.edges.names(tenant.id).is_empty()) {
            self.note_edges(&self.read(newest(tenant.id, u32::MAX)).await?);
        }
        Ok(())
    }

    /// Returns whether nothing remains to be done for this edge.
    async fn erase_on_edge(&self, (edge, id): &PendingErasure) -> Result<bool> {
        let record = match self.record(edge.tenant, &id_text(*id)).await {
            Err(ErasureError::NotFound(_)) => return Ok(true),
            record => record?,
        };
        let mut copies = ErasureProgress::of(&record).edges.unwrap_or_default();
        let Some(own) = copies.pending.remove(&edge.device) else {
            return Ok(true);
        };
        let mut targets = record.targets();
        targets.devices.retain(|device, _| own.contains(device));
        let erasure = EdgeErasure {
            id: *id,
            devices: targets.devices,
            messages: targets.messages,
            sent_at: self.cluster.clock().now(),
        };
        let erased = self.edges.erase(edge, erasure).await;
        if !erased.map_err(|error| ErasureError::Unavailable(error.to_string()))? {
            return Ok(false);
        }
        // Other edges confirm at the same time.
        let _turn = self.confirming.lock().await;
        let mut record = self.record(edge.tenant, &id_text(*id)).await?;
        if record.finished_at.is_none() {
            // The coordinator still writes the record.
            return Ok(false);
        }
        let mut progress = ErasureProgress::of(&record);
        let copies = progress.edges.get_or_insert_default();
        copies.pending.remove(&edge.device);
        copies.erased.insert(edge.device.clone(), own);
        (record.progress, record.revision) = (progress.to_json(), record.revision + 1);
        let step = ErasureStep::PutRecord(Box::new(record));
        Ok(self.cluster.apply_erasure_step(ShardId::CATALOG, step).await?)
    }
}

/// Works while this node leads the catalog.
pub(crate) async fn run(service: ErasureService) {
    let (service, cluster) = (&service, &service.cluster);
    let mut schedules = BTreeMap::<PendingErasure, RequestSchedule>::new();
    let (mut requests, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    let mut scan_at = Instant::now();
    loop {
        let tick = cluster::aligned_tick::next(TICK);
        while let Ok(Some((result, pending))) = tokio::time::timeout_at(tick, requests.next()).await {
            let (edge, id): &PendingErasure = &pending;
            busy.remove(edge);
            match result {
                Ok(true) => drop(schedules.remove(&pending)),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%edge, erasure = id_text(*id), %error, "failed to erase data on an edge; retrying")
                }
            }
        }
        tokio::time::sleep_until(tick).await;
        let is_leader = cluster.leader(ShardId::CATALOG) == Some(cluster.gateway().node) && cluster.caught_up();
        if !is_leader {
            schedules.clear();
            scan_at = Instant::now();
            continue;
        }
        if scan_at <= Instant::now() && service.note_all_edges().await.is_ok() {
            scan_at = Instant::now() + RESCAN_INTERVAL;
        }
        let noted = std::mem::take(&mut *service.pending_edges.lock().unwrap_or_else(PoisonError::into_inner));
        for pending in noted {
            schedules.entry(pending).or_insert_with(|| RequestSchedule::new(None));
        }
        for (pending, schedule) in &mut schedules {
            let connected_at = service.edges.connected_at(&pending.0);
            if schedule.connected_at != connected_at {
                *schedule = RequestSchedule::new(connected_at);
            }
            let is_due = connected_at.is_some() && schedule.due <= Instant::now();
            if is_due && busy.len() < CONCURRENT_REQUESTS_MAX && busy.insert(pending.0.clone()) {
                (schedule.due, schedule.pause) = (Instant::now() + schedule.pause, PAUSE_MAX.min(schedule.pause * 2));
                let pending = pending.clone();
                requests.push(async move { (service.erase_on_edge(&pending).await, pending) });
            }
        }
    }
}

/// `None` without edges.
fn sentence<'a>(fact: &str, edges: impl Iterator<Item = &'a DeviceId>) -> Option<String> {
    let names = Vec::from_iter(edges.map(DeviceId::as_str));
    (!names.is_empty()).then(|| format!("{fact}: {}.", names.join(", ")))
}
