//! Knows which devices were erased, so that a copy does not bring their files back.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use actors::device::{Command, CommandResponse, Refusal};
use actors::id::{DeviceKey, TenantId};
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::api::ErasureQuery;
use cluster::Cluster;
use node_objectstore::BlobStore;
use node_regions::StampError;
use tokio::time::Instant;

use super::Result;

/// After this time, all records are read again: finished ones can arrive from the other stamp, and old ones expire.
const CACHE_AGE_MAX: Duration = Duration::from_secs(60);
const PAGE_RECORDS: u32 = 1_000;
const DEADLINE: Duration = Duration::from_secs(10);
/// S3 rounds modification times down to seconds.
const TIME_RESOLUTION_MS: u64 = 1_000;

#[derive(Default)]
pub struct ErasedDevices(Mutex<BTreeMap<TenantId, TenantErasures>>);

struct TenantErasures {
    read_at: Instant,
    newest_id: u64,
    /// The last erasure of each device, by the name of its folder.
    devices: ErasuresByFolder,
}

type ErasuresByFolder = BTreeMap<String, (DeviceKey, Timestamp)>;

impl ErasedDevices {
    /// Reads the erasures that are new or unfinished.
    pub async fn refresh(&self, cluster: &Cluster, tenant: TenantId) -> Result<()> {
        let read_at = Instant::now();
        let current = self.lock().get(&tenant).map(|it| (it.read_at.elapsed(), it.newest_id));
        let known_id = current.filter(|(age, _)| *age < CACHE_AGE_MAX).map(|(_, id)| id);
        let mut devices = ErasuresByFolder::new();
        read(cluster, (tenant, true), 0, &mut devices).await?;
        let newest_id = read(cluster, (tenant, false), known_id.unwrap_or(0), &mut devices).await?;
        let mut all = self.lock();
        match all.get_mut(&tenant) {
            // A concurrent call may have found a newer erasure.
            Some(known) if known_id.is_some() || known.newest_id > newest_id => {
                known.newest_id = known.newest_id.max(newest_id);
                known.read_at = if known_id.is_none() { read_at } else { known.read_at };
                devices.into_values().for_each(|it| add(&mut known.devices, it));
            }
            _ => {
                let erasures = TenantErasures {
                    read_at,
                    newest_id,
                    devices,
                };
                all.insert(tenant, erasures);
            }
        }
        Ok(())
    }

    /// The last erasure of the file's device, as of the last [`Self::refresh`].
    pub fn of_file(&self, tenant: TenantId, name: &str) -> Option<(DeviceKey, Timestamp)> {
        self.lock().get(&tenant)?.devices.get(name.split('/').next()?).cloned()
    }

    /// Whether an erasure deletes a file that was written at `modified`. A stamp that was cut off may have accepted it
    /// after the erasure, so only a later registration keeps it.
    pub async fn covers(
        &self,
        cluster: &Cluster,
        (tenant, name): (TenantId, &str),
        modified: Timestamp,
    ) -> Result<bool> {
        let Some((device, until)) = self.of_file(tenant, name) else {
            return Ok(false);
        };
        if modified <= until {
            return Ok(true);
        }
        match cluster.call_active(&device, Command::ReadDevice, DEADLINE).await {
            Ok(CommandResponse::Device(view)) => Ok(modified < view.created_at.minus_millis(TIME_RESOLUTION_MS)),
            Err(CallError::Refused(Refusal::NotRegistered)) => Ok(true),
            Ok(_) | Err(CallError::Refused(Refusal::TenantInactive)) => Ok(false),
            Err(error) => Err(StampError::from(error).into()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TenantId, TenantErasures>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds the records down to the id `after`, and returns the newest id.
async fn read(
    cluster: &Cluster,
    (tenant, only_unfinished): (TenantId, bool),
    after: u64,
    devices: &mut ErasuresByFolder,
) -> Result<u64> {
    let mut query = ErasureQuery {
        tenant,
        id_max: u64::MAX,
        only_unfinished,
        limit: if after == 0 { PAGE_RECORDS } else { 1 },
    };
    let mut newest = 0;
    loop {
        let page = cluster.read_erasures(query).await.map_err(StampError::from)?;
        for record in &page {
            newest = newest.max(record.id);
            if record.subject.messages.is_none() {
                let targets = record.targets();
                targets.subjects().for_each(|it| add(devices, (it.device, it.until)));
            }
        }
        match page.last() {
            Some(last) if last.id > after => (query.id_max, query.limit) = (last.id - 1, PAGE_RECORDS),
            _ => return Ok(newest),
        }
    }
}

fn add(devices: &mut ErasuresByFolder, (device, until): (DeviceKey, Timestamp)) {
    let folder = BlobStore::stored_name(device.device.as_str());
    let last = &mut devices.entry(folder).or_insert((device, until)).1;
    *last = until.max(*last);
}
