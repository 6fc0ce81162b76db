//! Storage of job executions: each device's job state, the per-job list of executions, and the queue of executions
//! waiting to start.

use std::io;

use actors::device::{DeviceJobs, DeviceState, Event, JobExecution, JobId};
use actors::id::{DeviceId, DeviceKey, ShardId, TenantId};
use actors::wire::codec;
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::{RaftPosition, RowWriter};
use crate::storage::StateView;

/// An execution as stored in its job's list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecutionRow {
    pub share: JobExecution,
    /// The log entry that last changed it.
    at: RaftPosition,
}

impl JobExecutionRow {
    pub fn receipt(&self, shard: ShardId) -> Receipt {
        Receipt {
            shard,
            term: self.at.term,
            index: self.at.index,
            seq: 0,
        }
    }
}

/// Returns the execution that an event is about to change.
pub fn before(state: &DeviceState, event: &Event) -> Option<JobExecution> {
    match event {
        Event::JobExecutionChanged(after) => state.executions().get(after.job).cloned(),
        _ => None,
    }
}

/// Whether the event may change the device's job state row.
pub fn affects_head(event: &Event) -> bool {
    matches!(
        event,
        Event::JobExecutionChanged(_)
            | Event::ManagedSettingsChanged(_)
            | Event::JobUndoChanged(_)
            | Event::RolloutsStopped(_)
            | Event::DeviceDeleted
    )
}

pub fn write_head(state: &DeviceState, key: &DeviceKey, rows: &mut RowWriter<'_>) {
    if let Some(shares) = &state.jobs {
        let mut bytes = codec::encode(shares);
        // These exist only from level 2 on, so a node of level 1 never reads this suffix.
        if !shares.undo.is_empty() || !shares.stopped_rollouts.is_empty() {
            codec::encode_into(&mut bytes, &(&shares.undo, &shares.stopped_rollouts));
        }
        rows.put(rows.space.job_state(key), bytes);
    }
}

/// Reads the row that [`write_head`] wrote.
pub fn decode_head(bytes: &[u8]) -> Result<Box<DeviceJobs>, codec::CodecError> {
    let (mut shares, used) = codec::decode_prefix::<Box<DeviceJobs>>(bytes)?;
    if used < bytes.len() {
        (shares.undo, shares.stopped_rollouts) = codec::decode(&bytes[used..])?;
    }
    Ok(shares)
}

pub fn write(
    (before, after): (Option<&JobExecution>, &JobExecution),
    at: RaftPosition,
    key: &DeviceKey,
    rows: &mut RowWriter<'_>,
) {
    let space = rows.space;
    let queue_key = |execution: &JobExecution| space.queued_execution((execution.job, execution.position), key);
    let was_queued = before.is_some_and(JobExecution::is_queued);
    if was_queued && !after.is_queued() {
        rows.delete(queue_key(after));
    }
    if after.is_queued() && !was_queued {
        rows.put(queue_key(after), Vec::new());
    }
    let row = JobExecutionRow {
        share: after.clone(),
        at,
    };
    rows.put(space.job_execution(after.job, key), codec::encode(&row));
}

/// Returns up to `limit` queued devices that may start.
pub fn startable_devices(
    view: &dyn StateView,
    space: KeySpace,
    (tenant, job, start_limit): (TenantId, JobId, u64),
    limit: usize,
) -> io::Result<Vec<(u32, DeviceKey)>> {
    let KeyRange { from, to } = space.queued_executions_below(tenant, job, start_limit);
    let mut found = Vec::new();
    if limit == 0 || from >= to {
        return Ok(found);
    }
    view.scan(&from, &to, &mut |key, _| {
        found.extend(keys::parse_queued_execution(key));
        found.len() < limit
    })?;
    Ok(found)
}

/// Calls `visit` with a job's executions in device order, starting after `after`, until it returns `false`.
pub fn scan(
    view: &dyn StateView,
    space: KeySpace,
    (tenant, job, after): (TenantId, JobId, Option<&DeviceId>),
    visit: &mut dyn FnMut(DeviceKey, JobExecutionRow) -> bool,
) -> io::Result<()> {
    let KeyRange { from, to } = space.job_executions(tenant, job, after);
    let mut corruption = None;
    view.scan(
        &from,
        &to,
        &mut |key, value| match (keys::parse_job_execution(key), codec::decode(value)) {
            (Some(device), Ok(row)) => visit(device, row),
            _ => {
                corruption = Some(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "failed to decode a job execution",
                ));
                false
            }
        },
    )?;
    corruption.map_or(Ok(()), Err)
}
