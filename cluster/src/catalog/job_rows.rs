//! Storage layout of jobs and configurations in the catalog group. Each has its own row, so a change writes only the
//! affected rows.

use std::collections::BTreeMap;
use std::io;

use actors::id::{DeviceId, DeviceKey, ShardId, ShardMap, TenantId};
use actors::wire::codec;

use super::jobs::{JobChange, JobKey, JobRegistry, ModifiedEntries};
use super::plan::ShardDeviceList;
use super::rows::{self, for_each, invalid, put};
use crate::keys::KeySpace;
use crate::raft::machine::{GroupShared, RowWriter};

const HEAD: &[u8] = b"jobs";
const JOBS: &[u8] = b"job/";
const CONFIGURATIONS: &[u8] = b"configuration/";
/// Key prefix of a job's explicit device lists, one row per shard.
const DEVICE_LISTS: &[u8] = b"listed/";

pub(super) fn read(shared: &GroupShared) -> io::Result<JobRegistry> {
    let mut jobs = JobRegistry::default();
    (jobs.version, jobs.last) = rows::read(shared, HEAD)?;
    for_each(shared, JOBS, |at: JobKey, job| jobs.put_job(at, job))?;
    for_each(shared, CONFIGURATIONS, |at: (TenantId, String), record| {
        jobs.put_configuration(at, record);
    })?;
    Ok(jobs)
}

pub(super) fn write(jobs: &JobRegistry, touched: &ModifiedEntries, rows: &mut RowWriter<'_>) {
    rows.put(rows.space.extra(HEAD), codec::encode(&(jobs.version, jobs.last)));
    for at in &touched.jobs {
        let job = jobs.job(*at).map(|job| codec::encode(&**job));
        put(&[JOBS, &codec::encode(at)].concat(), job, rows);
    }
    for at in &touched.configurations {
        let record = jobs.configuration(at.0, &at.1).map(|record| codec::encode(&**record));
        put(&[CONFIGURATIONS, &codec::encode(at)].concat(), record, rows);
    }
}

/// Stores a new job's device lists, and deletes them once all job executions have been created.
pub(super) fn write_lists(jobs: &JobRegistry, change: &JobChange, shards: u16, rows: &mut RowWriter<'_>) {
    match change {
        JobChange::Create { at, devices, .. } => put_lists(*at, devices, shards, rows),
        JobChange::Addressed { at, .. } if jobs.job(*at).is_some_and(|job| job.is_addressed(shards)) => {
            delete_lists(*at, rows);
        }
        _ => {}
    }
}

pub(super) fn put_lists(at: JobKey, devices: &[DeviceId], shards: u16, rows: &mut RowWriter<'_>) {
    let mut lists: BTreeMap<ShardId, Vec<&DeviceId>> = BTreeMap::new();
    for device in devices {
        let shard = ShardMap::new(shards).shard_of(&DeviceKey::new(at.0, device.clone()));
        lists.entry(shard).or_default().push(device);
    }
    for (shard, list) in lists {
        rows.put(list_key(rows.space, at, shard), codec::encode(&list));
    }
}

pub(super) fn delete_lists(at: JobKey, rows: &mut RowWriter<'_>) {
    rows.delete_range(rows.space.extras(&[DEVICE_LISTS, &codec::encode(&at)].concat()));
}

/// A job's listed devices in all shards.
pub(super) fn all_listed(shared: &GroupShared, at: JobKey) -> io::Result<Vec<DeviceId>> {
    shared.write_back()?;
    let (prefix, mut all) = ([DEVICE_LISTS, &codec::encode(&at)].concat(), Vec::new());
    for_each(shared, &prefix, |_: ShardId, list: Vec<DeviceId>| all.extend(list))?;
    Ok(all)
}

fn list_key(space: KeySpace, at: JobKey, shard: ShardId) -> Vec<u8> {
    space.extra(&[DEVICE_LISTS, &codec::encode(&(at, shard))].concat())
}

/// Reads a job's device list for one shard.
pub fn list(shared: &GroupShared, at: JobKey, shard: ShardId) -> io::Result<ShardDeviceList> {
    let (space, view) = shared.pinned()?;
    let bytes = view.get(&list_key(space, at, shard))?;
    bytes.map_or(Ok(ShardDeviceList::new()), |bytes| {
        codec::decode(&bytes).map_err(invalid)
    })
}
