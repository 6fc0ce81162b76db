//! After a restore or failover upstream: makes the retained records pending again, and counts the confirmed records
//! that upstream has lost and that the buffer no longer has.

use std::io;

use actors::edge::{EdgeQueue, RETIRED_RUNS_MAX};
use actors::time::Timestamp;
use cluster::api::{OutboxChange, OutboxHeads};
use cluster::replica::OutboxReader;

use super::EdgeUplink;
use crate::protocol::{EdgeError, EdgeRequest, UploadPosition};
use crate::Result;

/// The records that the edge can send again.
#[derive(Clone, Copy, Debug, Default)]
struct ResendableRecords {
    /// For each queue, the retained records after upstream's position.
    retained: [u64; 4],
    /// The parked records after upstream's position that `retained` does not include.
    parked: u64,
    /// The parked records before upstream's position.
    still_parked: u64,
}

impl EdgeUplink {
    /// # Errors
    /// The edge remains in the previous era, and the next poll repeats the call.
    pub(super) async fn rewind(&self, era: u64, at: Timestamp) -> Result<()> {
        let position = self.upstream_position(era).await?;
        let replica = self.replica()?;
        let read = replica.read_outbox(move |outbox| {
            let lost = position.map(|position| count_lost(outbox, position)).transpose()?;
            Ok((outbox.heads, lost.unwrap_or(0), spans_too_many_runs(outbox)?))
        });
        let (heads, lost, may_duplicate) = read.await?;
        if lost > 0 && !self.can_park() {
            self.finish_upgrade("count lost records").await;
        }
        let change = if self.can_park() {
            let retained = Box::new(heads.retained_spans());
            OutboxChange::Rewind {
                era,
                at,
                retained,
                lost,
            }
        } else if lost == 0 {
            OutboxChange::Contact { era, at }
        } else {
            return Err(EdgeError::Unavailable(
                "failed to count lost records; run `holdfast cluster upgrade --finish` on the edge".to_owned(),
            ));
        };
        if !self.change_outbox(change).await? {
            return Err(EdgeError::Unavailable(
                "the buffer has changed while lost records were counted".to_owned(),
            ));
        }
        tracing::info!(
            bytes = heads.retained_bytes(),
            "upstream was restored or has failed over; resending recent records"
        );
        if may_duplicate {
            tracing::error!(
                starts_max = RETIRED_RUNS_MAX,
                "the resent records span too many starts of the edge, so upstream may store some twice"
            );
        }
        if lost > 0 {
            tracing::error!(
                records_max = lost,
                "failed to resend records that upstream has lost, because the edge no longer has them"
            );
        }
        Ok(())
    }

    /// `None` if nothing was confirmed yet, or if upstream is too old to tell.
    async fn upstream_position(&self, era: u64) -> Result<Option<UploadPosition>> {
        if self.heads()?.queues.iter().all(|queue| queue.confirmed == 0) {
            return Ok(None);
        }
        match self.request(EdgeRequest::Position { era }).await {
            Err(EdgeError::Invalid(reason)) if reason.contains("of the edge protocol") => {
                tracing::warn!("failed to count the records that upstream has lost; upgrade upstream");
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

/// Whether upstream may lack the cursors of some retained records. Blocks.
fn spans_too_many_runs(outbox: &OutboxReader) -> io::Result<bool> {
    for queue in EdgeQueue::ALL {
        let (head, mut last, mut runs) = (outbox.heads.queue(queue), None, 0);
        outbox.scan(queue, head.start..head.confirmed, u64::MAX, |row| {
            runs += usize::from(last.replace(row.run) != Some(row.run));
        })?;
        if runs > RETIRED_RUNS_MAX {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Blocks.
fn count_lost(outbox: &OutboxReader, mut position: UploadPosition) -> io::Result<u64> {
    let heads = &outbox.heads;
    if position.uploaded > heads.uploaded {
        // It describes a disk that has been replaced since.
        position = UploadPosition::of(&OutboxHeads::default());
    }
    let first = |queue: EdgeQueue| position.confirmed.map_or(0, |all| all[queue as usize]);
    let mut resendable = ResendableRecords::default();
    for queue in EdgeQueue::ALL {
        let head = heads.queue(queue);
        resendable.retained[queue as usize] = if first(queue) <= head.start {
            head.retained.records
        } else {
            outbox
                .scan(queue, first(queue)..head.confirmed, u64::MAX, drop)?
                .total
                .records
        };
    }
    outbox.scan_parked(None, |record| {
        let (queue, number) = (record.key.queue, record.key.number);
        resendable.still_parked += u64::from(number < first(queue));
        resendable.parked += u64::from((first(queue)..heads.queue(queue).start).contains(&number));
        true
    })?;
    Ok(lost_records(heads, position, resendable))
}

/// An upper bound, because upstream also has what it confirmed between the last stored report and the restore point.
fn lost_records(heads: &OutboxHeads, position: UploadPosition, resendable: ResendableRecords) -> u64 {
    let state = EdgeQueue::State as usize;
    let mut first = position.confirmed.unwrap_or_default();
    if position.confirmed.is_none() {
        first[state] = heads.queues[state].start;
    }
    let numbers: [u64; 4] = std::array::from_fn(|queue| heads.queues[queue].confirmed.saturating_sub(first[queue]));
    // The numbers include dropped messages, and the count includes resent ones.
    let messages = (numbers.iter().sum::<u64>() - numbers[state]).min(heads.uploaded.saturating_sub(position.uploaded));
    // Upstream lacks the records that were parked then. Only those that the queues no longer have can be lost.
    let kept: u64 = resendable.retained.iter().sum();
    let retained: u64 = heads.queues.iter().map(|queue| queue.retained.records).sum();
    let earlier = first.into_iter().fold(0, u64::saturating_add);
    let unparked = position
        .parked
        .saturating_sub(resendable.still_parked)
        .min(earlier.saturating_sub(retained.saturating_sub(kept)));
    (numbers[state] + messages)
        .saturating_add(unparked)
        .saturating_sub(kept + resendable.parked)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The edge has uploaded 100 messages with numbers up to `confirmed`. Upstream goes back to the first 40.
    #[test]
    fn only_records_that_neither_side_has_count_as_lost() {
        for (case, confirmed, (retained, kept), (parked_then, parked_now), expected) in [
            ("all are retained", 100, (100, 60), (0, 0), 0),
            ("only earlier ones were released", 100, (60, 60), (0, 0), 0),
            ("all were released", 100, (0, 0), (0, 0), 60),
            ("a retained row was damaged", 100, (97, 57), (0, 0), 3),
            ("dropped messages left a gap", 500, (100, 60), (0, 0), 0),
            ("released records are parked", 100, (0, 0), (0, 10), 50),
            ("parked records were accepted and released", 100, (60, 60), (10, 0), 10),
            ("parked records were accepted and retained", 100, (100, 60), (10, 0), 0),
            ("records are still parked", 100, (60, 60), (10, 10), 0),
            ("parked records do not offset a damaged row", 100, (97, 57), (10, 10), 3),
        ] {
            let mut heads = OutboxHeads {
                uploaded: 100,
                ..OutboxHeads::default()
            };
            let low = &mut heads.queues[EdgeQueue::Low as usize];
            (low.confirmed, low.retained.records) = (confirmed, retained);
            let position = UploadPosition {
                era: 0,
                confirmed: Some([0, 0, 0, 40]),
                uploaded: 40,
                parked: parked_then,
            };
            let resendable = ResendableRecords {
                retained: [0, 0, 0, kept],
                parked: parked_now - u64::min(parked_now, parked_then),
                still_parked: u64::min(parked_now, parked_then),
            };
            assert_eq!(lost_records(&heads, position, resendable), expected, "{case}");
        }
    }
}
