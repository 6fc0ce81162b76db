//! Offers parked records again: when their devices change, after an erasure, and when an operator asks.

use std::time::Duration;

use actors::id::DeviceId;
use cluster::api::{OutboxHeads, ParkedKey, ParkedRecord, UploadSettlement};

use super::parking::{ParkedIndex, Replay, ReplayMode};
use super::uploader::UploadProgress;
use super::EdgeUplink;
use crate::protocol::{OfferResponse, OutboxRow, RecordLane, RefusalReason, ReplayOutcome, UploadRow};
use crate::Result;

/// How long an operator's request waits for the result.
const REPLAY_WAIT: Duration = Duration::from_secs(8);
/// Lanes that share one offer.
const LANES_PER_OFFER: usize = 256;

impl EdgeUplink {
    /// See [`crate::protocol::EdgeOperation::Replay`].
    pub async fn replay(&self, device: Option<&DeviceId>, discard: bool) -> ReplayOutcome {
        let before = self.parking.borrow().records_of(device);
        let mode = if discard {
            ReplayMode::Discard
        } else {
            ReplayMode::UntilRefused
        };
        self.parking
            .send_if_modified(|index| index.request(mode, |id| device.is_none_or(|it| it == id)));
        let mut changes = self.parking.subscribe();
        let finished = tokio::time::timeout(REPLAY_WAIT, changes.wait_for(|index| !index.is_due()));
        let is_finished = finished.await.is_ok();
        ReplayOutcome {
            before,
            after: self.parking.borrow().records_of(device),
            is_finished,
        }
    }

    /// Rebuilds the index unless it agrees with the buffer. It does not after a start, or a write with unknown outcome.
    pub(super) async fn load_parked(&self) -> Result<()> {
        if self.parking.borrow().total() == self.heads()?.extension.parked {
            return Ok(());
        }
        let replica = self.replica()?;
        let read = replica.read_outbox(|outbox| {
            let mut index = ParkedIndex::default();
            outbox.scan_parked(None, |record| {
                index.add(&record, RefusalReason::Held);
                true
            })?;
            Ok((outbox.heads, index))
        });
        let (heads, index) = read.await?;
        let (stated, found) = (heads.extension.parked, index.total());
        self.parking.send_replace(index);
        if stated != found {
            self.settle(UploadSettlement {
                era: heads.era,
                parked: (stated, found),
                ..UploadSettlement::default()
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn offer_parked(&self, budget: u64) -> Result<UploadProgress> {
        self.parking.send_modify(ParkedIndex::start_requested);
        let (heads, lanes, mut records) = self.read_due(budget).await?;
        if records.is_empty() && !self.parking.borrow().needs_probe {
            return Ok(UploadProgress::default());
        }
        // Upstream takes few changes of run per upload.
        records.sort_by_key(|record| (record.key.queue, record.key.number));
        let correction_ms = self.time_correction();
        let rows = records.iter().map(|record| {
            let mut row = OutboxRow {
                run: record.run,
                first: record.key.number,
                at: record.at,
                records: Vec::new(),
            };
            actors::feed::append(&mut row.records, |out| out.extend_from_slice(&record.bytes));
            UploadRow {
                queue: record.key.queue,
                correction_ms: correction_ms(&row),
                row,
            }
        });
        let rows: Vec<_> = rows.collect();
        let held = lanes
            .into_iter()
            .filter(|(_, replay)| replay.is_held)
            .map(|(lane, _)| lane);
        let response = self.offer(&heads, held.collect(), &rows).await?;
        records.truncate(response.rows);

        let mut index = self.parking.borrow().clone();
        let settlement = settle_replay(&mut index, &heads, &records, &response);
        if !settlement.unpark.is_empty() {
            self.settle(settlement.clone()).await?;
        }
        // Requests may have arrived meanwhile.
        self.parking.send_modify(|index| {
            settle_replay(index, &heads, &records, &response);
            index.observe_erasures(response.erasures);
            index.needs_probe = false;
        });
        Ok(UploadProgress::of(&rows, &response))
    }

    /// Reads the next records of the lanes that are due, and ends the replay of those without any.
    async fn read_due(&self, budget: u64) -> Result<(OutboxHeads, Vec<(RecordLane, Replay)>, Vec<ParkedRecord>)> {
        let lanes: Vec<(RecordLane, Replay)> = {
            let index = self.parking.borrow();
            let due = index
                .lanes
                .iter()
                .filter_map(|(key, lane)| Some((key.clone(), lane.replay?)));
            due.take(LANES_PER_OFFER).collect()
        };
        let replica = self.replica()?;
        let read = replica.read_outbox(move |outbox| {
            let (mut records, mut ended, mut bytes) = (Vec::new(), Vec::new(), 0);
            let share = budget.div_ceil(lanes.len().max(1) as u64);
            for ((device, queue), replay) in lanes.iter().cloned() {
                if bytes >= budget {
                    break;
                }
                let (head, end, mut has_more) = (outbox.heads.queue(queue), bytes + share, false);
                let from = ParkedKey {
                    device,
                    queue,
                    number: replay.next,
                };
                outbox.scan_parked(Some(&from), |record| {
                    has_more = true;
                    // After a restore the queue is sent again, and upstream would skip the records that this overtakes.
                    if (head.confirmed..head.end).contains(&record.key.number) {
                        return false;
                    }
                    bytes += record.total().bytes;
                    records.push(record);
                    bytes < end && !replay.is_probing()
                })?;
                ended.extend((!has_more).then_some((from.device, queue)));
            }
            Ok((outbox.heads, lanes, records, ended))
        });
        let (heads, lanes, records, ended) = read.await?;
        self.parking.send_modify(|index| {
            for key in &ended {
                index.lanes.get_mut(key).into_iter().for_each(|lane| lane.replay = None);
            }
        });
        Ok((heads, lanes, records))
    }
}

/// Applies the response to the index, and returns the same change for the buffer.
fn settle_replay(
    index: &mut ParkedIndex,
    heads: &OutboxHeads,
    records: &[ParkedRecord],
    response: &OfferResponse,
) -> UploadSettlement {
    let mut settlement = UploadSettlement {
        era: heads.era,
        parked: (heads.extension.parked, heads.extension.parked),
        discarded: response.invalid,
        ..UploadSettlement::default()
    };
    for record in records {
        let (key, number) = ((record.key.device.clone(), record.key.queue), record.key.number);
        let Some(lane) = index.lanes.get_mut(&key) else {
            continue;
        };
        let refusal = response.refused.get(&key).filter(|(first, _)| number >= *first);
        let is_erased = response.erased.contains(&(key.1, number));
        let mode = lane.replay.map(|replay| replay.mode);
        lane.replay.iter_mut().for_each(|replay| replay.next = number + 1);
        match refusal {
            _ if is_erased => settlement.erased += 1,
            None => {}
            Some(_) if mode == Some(ReplayMode::Discard) => settlement.discarded += 1,
            Some((_, reason)) => {
                if *reason != RefusalReason::Held {
                    lane.reason = *reason;
                }
                let complete = lane.replay.filter(|_| mode == Some(ReplayMode::Complete));
                lane.replay = complete.map(|replay| Replay {
                    is_held: true,
                    ..replay
                });
                continue;
            }
        }
        settlement.parked.1 -= record.total();
        settlement.unpark.push(record.key.clone());
        index.remove(record);
    }
    settlement
}

#[cfg(test)]
mod tests {
    use actors::edge::EdgeQueue;
    use actors::time::Timestamp;

    use super::*;

    #[test]
    fn a_refused_record_stays_parked_unless_it_is_erased_or_discarded() {
        let lane = (DeviceId::parse("pump").unwrap(), EdgeQueue::Normal);
        let records = [1, 2, 3, 4].map(|number| ParkedRecord {
            key: ParkedKey {
                device: lane.0.clone(),
                queue: lane.1,
                number,
            },
            run: 7,
            at: Timestamp(1),
            bytes: vec![0],
        });
        let response = OfferResponse {
            erased: [(lane.1, 3)].into(),
            refused: [(lane.clone(), (2, RefusalReason::Disabled))].into(),
            ..OfferResponse::default()
        };
        for (mode, unparked, discarded, continues) in [
            (ReplayMode::UntilRefused, vec![1, 3], 0, false),
            (ReplayMode::Complete, vec![1, 3], 0, true),
            (ReplayMode::Discard, vec![1, 2, 3, 4], 2, false),
        ] {
            let (mut index, mut heads) = (ParkedIndex::default(), OutboxHeads::default());
            records.iter().for_each(|record| index.add(record, RefusalReason::Held));
            heads.extension.parked = index.total();
            index.request(mode, |_| true);
            index.start_requested();
            let settlement = settle_replay(&mut index, &heads, &records, &response);
            let numbers: Vec<_> = settlement.unpark.iter().map(|key| key.number).collect();
            assert_eq!(
                (numbers, settlement.erased, settlement.discarded),
                (unparked, 1, discarded),
                "{mode:?}"
            );
            assert_eq!(
                (settlement.parked.1, index.is_due()),
                (index.total(), continues),
                "{mode:?}"
            );
        }
    }
}
