//! Stores an upload: divides its records by device, and sends them to the device actors in order.

use std::collections::BTreeMap;

use actors::device::{CommandResponse, Refusal};
use actors::edge::{EdgeCommand, EdgeQueue, EdgeRecord, RecordUpload};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::wire::codec;
use cluster::quota::billable_messages;
use futures::{stream, StreamExt};

use super::EdgeHub;
use crate::protocol::{UploadResponse, UploadRow, EARLIEST};
use crate::{Result, DEADLINE};

/// The runs of an upload are stored one after the other. The edge sends the remaining ones again.
const RUNS_PER_UPLOAD: usize = 16;
/// Devices per upload with a command in flight.
const DEVICE_CONCURRENCY: usize = 512;
/// The size at which a command is closed.
const COMMAND_BYTES: usize = 128 * 1024;
/// What a record counts towards that size at least. A state record may become an event with a whole twin section.
const TELEMETRY_BYTES_MIN: usize = 256;
const STATE_BYTES_MIN: usize = 8 * 1024;

/// The commands for one device, and the size of the last one.
type DeviceUploads = (Vec<RecordUpload>, usize);

impl EdgeHub {
    pub(super) async fn ingest(&self, edge: &DeviceKey, mut rows: Vec<UploadRow>) -> Result<UploadResponse> {
        let is_same_run = |a: &UploadRow, b: &UploadRow| (a.queue, a.row.run) == (b.queue, b.row.run);
        rows.truncate(rows.chunk_by(is_same_run).take(RUNS_PER_UPLOAD).map(<[_]>::len).sum());
        rows.truncate(self.admit(edge, &rows));
        let mut response = UploadResponse {
            rows: rows.len(),
            rejected: 0,
        };
        for rows in rows.chunk_by(is_same_run) {
            let devices = by_device(&edge.device, rows, &mut response.rejected);
            let calls = stream::iter(devices)
                .map(|(device, (uploads, _))| self.store(DeviceKey::new(edge.tenant, device), uploads));
            let mut calls = calls.buffer_unordered(DEVICE_CONCURRENCY);
            while let Some(rejected) = calls.next().await {
                response.rejected += rejected?;
            }
        }
        Ok(response)
    }

    /// Charges rows to the tenant's message quota, and returns how many it allows now. State does not wait for it.
    fn admit(&self, edge: &DeviceKey, rows: &[UploadRow]) -> usize {
        let meter = self.cluster.quotas().meter(edge.tenant);
        let now = tokio::time::Instant::now().into_std();
        let is_admitted = |upload: &&UploadRow| {
            if upload.queue == EdgeQueue::State {
                return true;
            }
            if meter.wait(now).is_some() {
                return false;
            }
            let messages = actors::feed::split(&upload.row.records)
                .map(|record| billable_messages(record.len()))
                .sum();
            meter.take(messages, now);
            meter.count(messages);
            true
        };
        rows.iter().take_while(is_admitted).count()
    }

    /// Returns the number of rejected records. A command is sent only after the previous one has committed, because
    /// the device's cursor would skip an earlier one.
    async fn store(&self, key: DeviceKey, uploads: Vec<RecordUpload>) -> Result<u64> {
        let mut total = 0;
        for upload in uploads {
            let count = upload
                .records
                .iter()
                .filter(|(_, _, body)| body.is_device_data())
                .count() as u64;
            total += match self
                .cluster
                .call(&key, EdgeCommand::Upload(upload).into(), DEADLINE)
                .await
                .map(|reply| reply.answer)
            {
                Ok(CommandResponse::Uploaded { rejected }) => rejected,
                Ok(_) => return Err(CallError::Unknown.into()),
                Err(CallError::Refused(Refusal::NotRegistered | Refusal::NotGateway { .. } | Refusal::Quarantined)) => {
                    count
                }
                Err(error) => return Err(error.into()),
            };
        }
        if total > 0 {
            tracing::debug!(device = %key, count = total, "rejected records from an edge");
        }
        Ok(total)
    }
}

/// Adds the records that are malformed or in the wrong queue to `rejected`.
fn by_device(edge: &DeviceId, rows: &[UploadRow], rejected: &mut u64) -> BTreeMap<DeviceId, DeviceUploads> {
    let mut devices: BTreeMap<DeviceId, DeviceUploads> = BTreeMap::new();
    for UploadRow {
        queue,
        correction_ms,
        row,
    } in rows
    {
        let is_state = *queue == EdgeQueue::State;
        for (number, bytes) in (row.first..=u64::MAX).zip(actors::feed::split(&row.records)) {
            let record = codec::decode::<EdgeRecord>(bytes).ok();
            let Some(record) = record.filter(|it| matches!(it.body, actors::edge::RecordBody::State(_)) == is_state)
            else {
                *rejected += 1;
                continue;
            };
            let at = Some(Timestamp(record.at.0.saturating_add_signed(*correction_ms))).filter(|at| *at >= EARLIEST);
            let (uploads, size) = devices.entry(record.device).or_default();
            match uploads.last_mut().filter(|_| *size < COMMAND_BYTES) {
                Some(upload) => upload.records.push((number, at, record.body)),
                None => {
                    uploads.push(RecordUpload {
                        edge: edge.clone(),
                        queue: *queue,
                        run: row.run,
                        records: vec![(number, at, record.body)],
                    });
                    *size = 0;
                }
            }
            *size += bytes
                .len()
                .max(if is_state { STATE_BYTES_MIN } else { TELEMETRY_BYTES_MIN });
        }
    }
    devices
}
