//! Stores an upload: divides its records by device, and sends them to the device actors in order.

use std::collections::{BTreeMap, BTreeSet};

use actors::device::{CommandResponse, DeviceState, Refusal};
use actors::edge::{EdgeCommand, EdgeQueue, EdgeRecord, RecordBody, RecordOffer, RecordUpload, SentRule, StateRecord};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use actors::time::Timestamp;
use actors::wire::codec;
use cluster::api::digest_of;
use cluster::quota::billable_messages;
use futures::{stream, StreamExt};

use super::erasure_filter::{ErasedOwner, ErasureFilter, UploadClock};
use super::sent::{earliest_record, sent_to};
use super::EdgeHub;
use crate::protocol::{
    EdgeError, Offer, OfferResponse, RecordLane, RefusalReason, UploadResponse, UploadRow, EARLIEST,
};
use crate::{millis, Result, DEADLINE};

/// The runs of an upload are stored one after the other. The edge sends the remaining ones again.
const RUNS_PER_UPLOAD: usize = 16;
/// More than an edge reports.
const CLOCK_ERRORS_MAX: usize = 32;
/// Devices per upload with a command in flight.
const DEVICE_CONCURRENCY: usize = 512;
/// The size at which a command is closed.
const COMMAND_BYTES: usize = 128 * 1024;
/// What a record counts towards that size at least. A state record may become an event with a whole twin section.
const TELEMETRY_BYTES_MIN: usize = 256;
const STATE_BYTES_MIN: usize = 8 * 1024;

struct DecodedRecord {
    number: u64,
    at: Timestamp,
    body: RecordBody,
    /// What it counts towards [`COMMAND_BYTES`].
    size: usize,
}

type DeviceRecords = BTreeMap<DeviceId, Vec<DecodedRecord>>;

/// What applies to all records of one run in one queue.
#[derive(Clone, Copy)]
struct RunContext<'a> {
    edge: &'a DeviceKey,
    queue: EdgeQueue,
    run: u64,
    /// Selects the device's upload cursor.
    cursor_run: u64,
    rules: &'a [SentRule],
    settled_at: Option<Timestamp>,
    retained_from: u64,
    erasures: &'a ErasureFilter,
    clock: UploadClock<'a>,
}

#[derive(Default)]
struct DeviceOutcome {
    invalid: u64,
    erased: Vec<u64>,
    refused: Option<(u64, RefusalReason)>,
    /// The refused messages and reports.
    refused_count: u64,
}

impl EdgeHub {
    /// Serves an edge that cannot park records, and discards the refused ones.
    pub(super) async fn ingest_unparked(
        &self,
        edge: (&DeviceKey, &DeviceState),
        rows: Vec<UploadRow>,
    ) -> Result<UploadResponse> {
        let offer = Offer {
            rows,
            ..Offer::default()
        };
        let (response, refused) = self.store_offer(edge, offer).await?;
        if refused > 0 && self.is_paused() {
            return Err(EdgeError::Unavailable(
                "the restored cluster refuses some devices; assign them to the edge, then run `holdfast backup resume`"
                    .to_owned(),
            ));
        }
        Ok(UploadResponse {
            rows: response.rows,
            rejected: response.invalid + refused + response.erased.len() as u64,
        })
    }

    /// `edge` is the device that represents the sender.
    pub(super) async fn ingest(&self, edge: (&DeviceKey, &DeviceState), offer: Offer) -> Result<OfferResponse> {
        Ok(self.store_offer(edge, offer).await?.0)
    }

    /// Also returns the number of refused messages and reports.
    async fn store_offer(
        &self,
        (edge, state): (&DeviceKey, &DeviceState),
        offer: Offer,
    ) -> Result<(OfferResponse, u64)> {
        let erasures = self.erasure_filter(edge.tenant).await?;
        let mut rows = offer.rows;
        let is_same_run = |a: &UploadRow, b: &UploadRow| (a.queue, a.row.run) == (b.queue, b.row.run);
        rows.truncate(rows.chunk_by(is_same_run).take(RUNS_PER_UPLOAD).map(<[_]>::len).sum());
        rows.truncate(self.admit(edge, &rows));
        let mut response = OfferResponse {
            rows: rows.len(),
            erasures: erasures.version,
            ..OfferResponse::default()
        };
        let settled_at = sent_to(state).and_then(|sent| sent.settled_at);
        let clock = UploadClock {
            run: offer.run,
            offset_ms: offer.clock_offset_ms,
            errors: &offer.clock_errors[..offer.clock_errors.len().min(CLOCK_ERRORS_MAX)],
            earliest: earliest_record(state),
            now: self.cluster.clock().now(),
        };
        let (mut held, mut refused_count) = (offer.held, 0);
        for rows in rows.chunk_by(is_same_run) {
            let queue = rows[0].queue;
            let context = RunContext {
                edge,
                queue,
                run: rows[0].row.run,
                cursor_run: rows[0].row.run,
                rules: sent_to(state).map_or(&[][..], |sent| &sent.rules),
                settled_at,
                retained_from: offer.retained_from[queue as usize],
                erasures: &erasures,
                clock,
            };
            let mut outcomes = Vec::new();
            for devices in in_order_of_renaming(by_device(rows, &mut response.invalid)) {
                outcomes.extend(self.store_devices(context, (rows, devices), &held).await?);
            }
            for (device, outcome) in outcomes {
                let lane = (device, queue);
                response.invalid += outcome.invalid;
                response
                    .erased
                    .extend(outcome.erased.into_iter().map(|number| (queue, number)));
                refused_count += outcome.refused_count;
                if let Some(refused) = outcome.refused {
                    held.insert(lane.clone());
                    response.refused.entry(lane).or_insert(refused);
                }
            }
        }
        let meter = self.cluster.quotas().meter(edge.tenant);
        response.quota_wait_ms = meter
            .wait(tokio::time::Instant::now().into_std())
            .map_or(0, |it| millis(it) + 1);
        Ok((response, refused_count))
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

    /// `devices` has records of `rows`. The outcomes are under the ids that the edge has used.
    async fn store_devices(
        &self,
        context: RunContext<'_>,
        (rows, devices): (&[UploadRow], DeviceRecords),
        held: &BTreeSet<RecordLane>,
    ) -> Result<Vec<(DeviceId, DeviceOutcome)>> {
        let mut calls = Vec::new();
        for (device, records) in devices {
            let is_held = held.contains(&(device.clone(), context.queue));
            calls.push(self.store_unless_renamed(context, (device, is_held), records));
        }
        let mut calls = stream::iter(calls).buffer_unordered(DEVICE_CONCURRENCY);
        let (mut outcomes, mut renamed) = (Vec::new(), Vec::new());
        while let Some((device, outcome, id)) = calls.next().await.transpose()? {
            match id {
                Some(id) => renamed.push((device, id)),
                None => outcomes.push((device, outcome)),
            }
        }
        if renamed.is_empty() {
            return Ok(outcomes);
        }
        // Decoded again, so that the usual upload needs no copy of its records.
        let (mut devices, mut calls) = (by_device(rows, &mut 0), Vec::new());
        for (name, id) in renamed {
            let records = devices.remove(&name).unwrap_or_default();
            let is_held = held.contains(&(name.clone(), context.queue));
            calls.push(self.store_renamed(context, (name, is_held), id, records));
        }
        let mut calls = stream::iter(calls).buffer_unordered(DEVICE_CONCURRENCY);
        while let Some(outcome) = calls.next().await.transpose()? {
            outcomes.push(outcome);
        }
        Ok(outcomes)
    }

    /// Also returns the id of a child that was renamed. Nothing is stored then, and the outcome does not apply.
    async fn store_unless_renamed(
        &self,
        context: RunContext<'_>,
        (device, is_held): (DeviceId, bool),
        records: Vec<DecodedRecord>,
    ) -> Result<(DeviceId, DeviceOutcome, Option<DeviceId>)> {
        let key = DeviceKey::new(context.edge.tenant, device);
        let mut times: Vec<(u64, Timestamp)> = Vec::new();
        if context.erasures.may_be_former_id(&key.device) {
            times.extend(records.iter().map(|it| (it.number, it.at)));
        }
        let mut outcome = self.store_device(context, (&key, is_held), records).await?;
        let id = if outcome.refused.is_some() || !outcome.erased.is_empty() {
            Box::pin(self.renamed_child(context.edge, &key.device)).await?
        } else {
            None
        };
        // Parked, the records of a renamed child that was erased would go to the next device with the name.
        times.retain(|(number, _)| outcome.refused.is_some_and(|(first, _)| *number >= first));
        if id.is_none() && !times.is_empty() {
            let child = (context.edge, &key.device);
            let found = Box::pin(self.renamed_erasures(context.erasures, child, context.clock)).await?;
            for erasures in found {
                let owner = |at| erasures.erased_owner(&context.edge.device, context.run, at);
                let erased = times.iter().filter(|it| owner(it.1) == Some(ErasedOwner::Sender));
                outcome.erased.extend(erased.map(|it| it.0));
            }
        }
        Ok((key.device, outcome, id))
    }

    /// The records have their own cursor. Later ones under `id` may overtake them if they are parked.
    async fn store_renamed(
        &self,
        context: RunContext<'_>,
        (name, is_held): (DeviceId, bool),
        id: DeviceId,
        mut records: Vec<DecodedRecord>,
    ) -> Result<(DeviceId, DeviceOutcome)> {
        // The edge may have had an erased device under the name before the child got it.
        let former = DeviceKey::new(context.edge.tenant, name.clone());
        let mut erased: Vec<u64> = Vec::new();
        if let Some(erasures) = self.device_erasures(context.erasures, &former, context.clock).await? {
            let owner = |at| erasures.erased_owner(&context.edge.device, context.run, at);
            let selected = records.extract_if(.., |it| owner(it.at) == Some(ErasedOwner::Sender));
            erased.extend(selected.map(|it| it.number));
        }
        let key = DeviceKey::new(context.edge.tenant, id);
        let context = RunContext {
            cursor_run: digest_of(&context.run),
            ..context
        };
        let mut outcome = self.store_device(context, (&key, is_held), records).await?;
        outcome.erased.append(&mut erased);
        Ok((name, outcome))
    }

    /// A command is sent only after the previous one has committed, because the device's cursor would skip an earlier
    /// one.
    async fn store_device(
        &self,
        context: RunContext<'_>,
        (key, is_held): (&DeviceKey, bool),
        mut records: Vec<DecodedRecord>,
    ) -> Result<DeviceOutcome> {
        let mut outcome = DeviceOutcome::default();
        let mut erasures = self.device_erasures(context.erasures, key, context.clock).await?;
        let registration = records.iter().find_map(|record| match &record.body {
            RecordBody::State(StateRecord::ChildRegistered { gateway }) => {
                let owner = erasures
                    .as_ref()
                    .and_then(|it| it.erased_owner(&context.edge.device, context.run, record.at));
                (owner != Some(ErasedOwner::Sender)).then_some((gateway, owner.is_some()))
            }
            _ => None,
        });
        // Also behind parked records, which may be those of a deleted child and wait for this registration.
        if let Some((gateway, was_taken)) = registration {
            Box::pin(self.register_child(context.edge, gateway, &key.device, was_taken)).await?;
            // The records of an erased id are erased only until it is registered again.
            erasures = self.device_erasures(context.erasures, key, context.clock).await?;
        }
        if let Some(erasures) = erasures {
            let erased = records.extract_if(.., |it| erasures.selects(context.run, it.at, &it.body));
            outcome.erased = erased.map(|it| it.number).collect();
        }
        let data = records.iter().filter(|it| it.body.is_device_data());
        let data: Vec<u64> = data.map(|it| it.number).collect();
        outcome.refused = records
            .first()
            .filter(|_| is_held)
            .map(|it| (it.number, RefusalReason::Held));
        for upload in commands(context, records) {
            if outcome.refused.is_none() {
                self.store_upload(context, key, upload, &mut outcome).await?;
            }
        }
        if let Some((first, reason)) = outcome.refused {
            outcome.refused_count = data.iter().filter(|number| **number >= first).count() as u64;
            tracing::debug!(device = %key, ?reason, "refused records from an edge");
        }
        Ok(outcome)
    }

    async fn store_upload(
        &self,
        context: RunContext<'_>,
        key: &DeviceKey,
        upload: RecordUpload,
        outcome: &mut DeviceOutcome,
    ) -> Result<()> {
        let numbers: Vec<u64> = upload.records.iter().map(|record| record.0).collect();
        let has_rule_effects = upload.records.iter().any(|record| record.2.is_rule_effect());
        let command = if self.records_sent_versions() {
            EdgeCommand::Offer(RecordOffer {
                upload,
                rules: if has_rule_effects {
                    context.rules.to_vec()
                } else {
                    Vec::new()
                },
                settled_at: context.settled_at,
                retained_from: context.retained_from,
            })
        } else {
            EdgeCommand::Upload(upload)
        };
        let reply = self.cluster.call(key, command.into(), DEADLINE).await;
        let (processed, reason) = match reply.map(|reply| reply.answer) {
            Ok(CommandResponse::Offered { processed, invalid }) => {
                outcome.invalid += invalid;
                (processed, RefusalReason::Disabled)
            }
            Ok(CommandResponse::Uploaded { rejected }) => {
                outcome.invalid += rejected;
                return Ok(());
            }
            Ok(_) => return Err(CallError::Unknown.into()),
            Err(CallError::Refused(Refusal::NotRegistered | Refusal::NotGateway { .. })) => {
                (None, RefusalReason::NotAssigned)
            }
            Err(CallError::Refused(Refusal::Quarantined)) => (None, RefusalReason::Quarantined),
            Err(error) => return Err(error.into()),
        };
        let first = numbers.into_iter().find(|number| Some(*number) > processed);
        outcome.refused = first.map(|number| (number, reason));
        Ok(())
    }
}

/// Adds the records that are malformed or in the wrong queue to `invalid`.
fn by_device(rows: &[UploadRow], invalid: &mut u64) -> DeviceRecords {
    let mut devices = BTreeMap::<_, Vec<_>>::new();
    for upload in rows {
        let is_state = upload.queue == EdgeQueue::State;
        for (number, bytes) in (upload.row.first..=u64::MAX).zip(actors::feed::split(&upload.row.records)) {
            let record = codec::decode::<EdgeRecord>(bytes).ok();
            let Some(record) = record.filter(|it| matches!(it.body, RecordBody::State(_)) == is_state) else {
                *invalid += 1;
                continue;
            };
            devices.entry(record.device).or_default().push(DecodedRecord {
                number,
                at: Timestamp(record.at.0.saturating_add_signed(upload.correction_ms)),
                body: record.body,
                size: bytes
                    .len()
                    .max(if is_state { STATE_BYTES_MIN } else { TELEMETRY_BYTES_MIN }),
            });
        }
    }
    devices
}

/// Separates the records of each `GATEWAY.NAME` from those of `NAME`, which precede them if the child was renamed.
fn in_order_of_renaming(devices: DeviceRecords) -> [DeviceRecords; 2] {
    let names = BTreeSet::from_iter(devices.keys().map(|id| id.as_str().to_owned()));
    let (later, earlier): (DeviceRecords, DeviceRecords) = devices.into_iter().partition(|(id, _)| {
        let id = id.as_str();
        id.match_indices('.').any(|(at, _)| names.contains(&id[at + 1..]))
    });
    [earlier, later]
}

fn commands(context: RunContext<'_>, records: Vec<DecodedRecord>) -> Vec<RecordUpload> {
    let (mut uploads, mut size) = (Vec::<RecordUpload>::new(), 0);
    for record in records {
        let entry = (record.number, Some(record.at).filter(|at| *at >= EARLIEST), record.body);
        if let Some(upload) = uploads.last_mut().filter(|_| size < COMMAND_BYTES) {
            upload.records.push(entry);
        } else {
            size = 0;
            uploads.push(RecordUpload {
                edge: context.edge.device.clone(),
                queue: context.queue,
                run: context.cursor_run,
                records: vec![entry],
            });
        }
        size += record.size;
    }
    uploads
}
