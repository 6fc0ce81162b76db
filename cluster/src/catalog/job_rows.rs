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
use crate::state_kinds::RowKind;

pub(super) fn read(shared: &GroupShared) -> io::Result<JobRegistry> {
    let mut jobs = JobRegistry::default();
    (jobs.version, jobs.last) = rows::read(shared, RowKind::JobsHead)?;
    for_each(shared, RowKind::Job, &[], |at: JobKey, job| jobs.put_job(at, job))?;
    for_each(shared, RowKind::Configuration, &[], |at: (TenantId, String), record| {
        jobs.put_configuration(at, record);
    })?;
    Ok(jobs)
}

pub(super) fn write(jobs: &JobRegistry, touched: &ModifiedEntries, rows: &mut RowWriter<'_>) {
    rows.put(
        rows.space.key(RowKind::JobsHead),
        codec::encode(&(jobs.version, jobs.last)),
    );
    for at in &touched.jobs {
        let job = jobs.job(*at).map(|job| codec::encode(&**job));
        put(RowKind::Job, &codec::encode(at), job, rows);
    }
    for at in &touched.configurations {
        let record = jobs.configuration(at.0, &at.1).map(|record| codec::encode(&**record));
        put(RowKind::Configuration, &codec::encode(at), record, rows);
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
    rows.delete_range(rows.space.range_with(RowKind::JobDeviceList, &[&codec::encode(&at)]));
}

/// A job's listed devices in all shards.
pub(super) fn all_listed(shared: &GroupShared, at: JobKey) -> io::Result<Vec<DeviceId>> {
    shared.write_back()?;
    let mut all = Vec::new();
    let add = |_: ShardId, list: Vec<DeviceId>| all.extend(list);
    for_each(shared, RowKind::JobDeviceList, &codec::encode(&at), add)?;
    Ok(all)
}

fn list_key(space: KeySpace, at: JobKey, shard: ShardId) -> Vec<u8> {
    space.key_with(RowKind::JobDeviceList, &[&codec::encode(&(at, shard))])
}

/// Reads a job's device list for one shard.
pub fn list(shared: &GroupShared, at: JobKey, shard: ShardId) -> io::Result<ShardDeviceList> {
    let (space, view) = shared.pinned()?;
    let bytes = view.get(&list_key(space, at, shard))?;
    bytes.map_or(Ok(ShardDeviceList::new()), |bytes| {
        codec::decode(&bytes).map_err(invalid)
    })
}
