//! Applies upstream's response to an upload of pending records: confirms them, and parks those that it has refused.

use std::collections::BTreeSet;

use actors::audit::AuditOrigin;
use actors::edge::{EdgeQueue, EdgeRecord, RecordBody, StateRecord};
use actors::id::DeviceId;
use actors::level::Level;
use actors::rules::AlarmTransition;
use actors::wire::codec;
use cluster::api::{OutboxChange, OutboxHeads, ParkedKey, ParkedRecord, QueueSpan, RecordTotal, UploadSettlement};

use super::EdgeUplink;
use crate::protocol::{EdgeError, OfferResponse, RecordLane, RefusalReason, UploadRow};
use crate::{Result, DEADLINE};

/// Refused low-priority records are dropped once the parked records use this fraction of the buffer.
const LOW_PARKING_DIVISOR: u64 = 4;

impl EdgeUplink {
    pub(super) fn can_park(&self) -> bool {
        self.cluster.level() >= Level::UNATTENDED_EDGES
    }

    /// The lanes of `rows` that have parked records.
    pub(super) fn held_lanes(&self, rows: &[UploadRow]) -> BTreeSet<RecordLane> {
        let index = self.parking.borrow();
        if index.lanes.is_empty() {
            return BTreeSet::new();
        }
        let lanes = rows.iter().flat_map(|upload| {
            let devices = actors::feed::split(&upload.row.records).flat_map(codec::decode_prefix::<DeviceId>);
            devices.map(|(device, _)| (device, upload.queue))
        });
        lanes.filter(|lane| index.lanes.contains_key(lane)).collect()
    }

    pub(super) async fn settle(&self, settlement: UploadSettlement) -> Result<()> {
        if self.change_outbox(OutboxChange::Settle(Box::new(settlement))).await? {
            Ok(())
        } else {
            Err(EdgeError::Unavailable(
                "the buffer has changed during the upload".to_owned(),
            ))
        }
    }

    /// `rows` are those that upstream has processed.
    pub(super) async fn settle_upload(
        &self,
        heads: &OutboxHeads,
        rows: &[UploadRow],
        response: &OfferResponse,
    ) -> Result<()> {
        let mut park = refused_records(rows, response);
        if !self.can_park() {
            if !park.is_empty() {
                self.finish_upgrade("park refused records").await;
            }
            return self.confirm_without_parking(heads, rows, (&park, response)).await;
        }
        if !park.is_empty() {
            let replica = self.replica()?;
            let read = replica.read_outbox(move |outbox| {
                // The queues are sent again after a restore.
                let is_new = |record: ParkedRecord| Ok((!outbox.is_parked(&record.key)?).then_some(record));
                park.into_iter()
                    .map(is_new)
                    .filter_map(std::io::Result::transpose)
                    .collect()
            });
            park = read.await?;
        }
        let (before, refused) = (heads.extension.parked, park.len() as u64);
        if before.bytes >= self.admission.limits().buffer_bytes / LOW_PARKING_DIVISOR {
            park.retain(|record| record.key.queue != EdgeQueue::Low);
        }
        let mut after = before;
        park.iter().for_each(|record| after += record.total());
        // The index comes first, so that a parked twin change never counts as confirmed.
        self.parking.send_if_modified(|index| {
            index.observe_erasures(response.erasures);
            for record in &park {
                let (_, reason) = response.refused[&(record.key.device.clone(), record.key.queue)];
                index.add(record, reason);
            }
            index.is_due() || !park.is_empty()
        });
        if !park.is_empty() && before.records == 0 {
            tracing::warn!("upstream has refused records; parked them, see `holdfast edge status`");
        }
        if response.invalid > 0 {
            tracing::warn!(
                count = response.invalid,
                "upstream has rejected records as invalid or outdated; discarded them"
            );
        }
        self.settle(UploadSettlement {
            era: heads.era,
            spans: spans(heads, rows),
            parked: (before, after),
            rejected: refused + response.invalid,
            dropped: refused - park.len() as u64,
            erased: response.erased.len() as u64,
            discarded: response.invalid,
            park,
            unpark: Vec::new(),
        })
        .await
    }

    /// Ends the rollback window early. `purpose` needs the feature level, and completes the audit record.
    pub(super) async fn finish_upgrade(&self, purpose: &str) {
        let by = AuditOrigin {
            who: format!("edge:{}", self.admission.name),
            node: self.cluster.gateway().node,
            what: format!("finish the upgrade to {purpose}"),
            ..AuditOrigin::default()
        };
        if let Err(error) = self.cluster.raise_level(by, DEADLINE).await {
            tracing::warn!(%error, "failed to raise the feature level; retrying");
        }
    }

    /// A queue stops at its first refused record.
    async fn confirm_without_parking(
        &self,
        heads: &OutboxHeads,
        rows: &[UploadRow],
        (refused, response): (&[ParkedRecord], &OfferResponse),
    ) -> Result<()> {
        let mut spans = Vec::new();
        for rows in rows.chunk_by(|a, b| a.queue == b.queue) {
            let first = refused.iter().find(|record| record.key.queue == rows[0].queue);
            let is_accepted =
                |it: &UploadRow| first.is_none_or(|first| it.row.first + it.row.total().records <= first.key.number);
            spans.extend(self::spans(heads, &rows[..rows.partition_point(is_accepted)]));
        }
        if !spans.is_empty() {
            let (era, rejected) = (heads.era, response.invalid + response.erased.len() as u64);
            self.change_outbox(OutboxChange::Confirm { era, spans, rejected })
                .await?;
        }
        match refused.first() {
            None => Ok(()),
            Some(record) => Err(EdgeError::Invalid(format!(
                "upstream refuses the records of {}; to park them, run `holdfast cluster upgrade --finish` on the edge",
                record.key.device
            ))),
        }
    }
}

fn spans(heads: &OutboxHeads, rows: &[UploadRow]) -> Vec<QueueSpan> {
    let spans = rows.chunk_by(|a, b| a.queue == b.queue).map(|rows| {
        let (queue, from) = (rows[0].queue, heads.queue(rows[0].queue).confirmed);
        let mut span = QueueSpan {
            queue,
            from,
            to: from,
            total: RecordTotal::default(),
        };
        rows.iter().for_each(|upload| upload.row.add_to(&mut span));
        span
    });
    spans.collect()
}

/// The records to park, in the order of `rows`.
fn refused_records(rows: &[UploadRow], response: &OfferResponse) -> Vec<ParkedRecord> {
    let mut refused: Vec<ParkedRecord> = Vec::new();
    for UploadRow { queue, row, .. } in rows.iter().filter(|_| !response.refused.is_empty()) {
        for (number, bytes) in (row.first..).zip(actors::feed::split(&row.records)) {
            let Ok(EdgeRecord { device, at, body }) = codec::decode(bytes) else {
                continue;
            };
            let lane = (device, *queue);
            let Some((_, reason)) = response.refused.get(&lane).filter(|(first, _)| number >= *first) else {
                continue;
            };
            let is_of_lane = |it: &ParkedRecord| it.key.queue == lane.1 && it.key.device == lane.0;
            let is_needed = !body.is_presence() && (matters_alone(&body, *reason) || refused.iter().any(is_of_lane));
            if is_needed && !response.erased.contains(&(*queue, number)) {
                refused.push(ParkedRecord {
                    key: ParkedKey {
                        device: lane.0,
                        queue: *queue,
                        number,
                    },
                    run: row.run,
                    at,
                    bytes: bytes.to_vec(),
                });
            }
        }
    }
    refused
}

/// Whether a refused record is needed even if no earlier one of its lane was refused with it. Upstream has ended the
/// alarms of a deleted device, and the edge sends a new summary of any other device once that changes.
fn matters_alone(body: &RecordBody, reason: RefusalReason) -> bool {
    match body {
        RecordBody::State(StateRecord::AlarmsRemoved | StateRecord::AlarmSummary(_)) => reason == RefusalReason::Held,
        RecordBody::State(StateRecord::Alarm(alarm)) => {
            alarm.change != AlarmTransition::Cleared || reason != RefusalReason::NotAssigned
        }
        _ => true,
    }
}
