//! Uploads the buffer. One upload is in flight at a time; it is filled from the queues in order of priority. Offers of
//! parked records take turns with the uploads.

use std::collections::BTreeSet;
use std::time::Duration;

use actors::edge::EdgeQueue;
use cluster::api::{OutboxChange, OutboxHeads};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, Instant};

use super::flat_streams::with_flat_streams;
use super::parking::ParkedIndex;
use super::{EdgeUplink, RETRY_PAUSE};
use crate::protocol::{EdgeError, EdgeRequest, Offer, OfferResponse, RecordLane, UploadResponse, UploadRow};
use crate::{lock, millis, Result};

/// The size of the first upload, and of the one after a failure.
const UPLOAD_BYTES_START: u64 = 8 * 1024;
const UPLOAD_BYTES_MAX: u64 = 2 << 20;
/// The size of uploads adapts to this duration, which is how long an alarm waits behind a backlog.
const UPLOAD_DURATION: Duration = Duration::from_secs(2);
/// The shortest time whose share of the rate one upload may use.
const RATE_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// The shortest interval between uploads that are not full.
const LINGER: Duration = Duration::from_millis(25);
/// Added to the wait that the tenant's quota demands. It is shorter than the quota's burst, so no capacity is lost.
const QUOTA_PAUSE: Duration = Duration::from_millis(400);
const QUOTA_WAIT_MAX: Duration = Duration::from_secs(30);
/// A failed upload is retried at least every half minute, because alarms wait for it.
const BACKOFF_STEPS_MAX: u32 = 4;
/// How long the earlier request is used after upstream has not understood an offer.
const FALLBACK_DURATION: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UploadProgress {
    sent_bytes: u64,
    processed_bytes: u64,
    quota_wait: Duration,
}

impl UploadProgress {
    pub fn of(rows: &[UploadRow], response: &OfferResponse) -> Self {
        let sizes = || rows.iter().map(|upload| upload.row.records.len() as u64);
        Self {
            sent_bytes: sizes().sum(),
            processed_bytes: sizes().take(response.rows).sum(),
            quota_wait: Duration::from_millis(response.quota_wait_ms),
        }
    }

    /// Under a quota, an upload is about as large as the part of the previous one that upstream took.
    fn next_size(self, size: u64, duration: Duration) -> u64 {
        if self.processed_bytes < self.sent_bytes {
            self.processed_bytes.max(1)
        } else if duration > UPLOAD_DURATION * 2 {
            size.min(UPLOAD_BYTES_START).max(size / 2)
        } else if self.sent_bytes >= size && duration < UPLOAD_DURATION && self.quota_wait.is_zero() {
            UPLOAD_BYTES_MAX.min(self.sent_bytes * 2)
        } else {
            size
        }
    }
}

impl EdgeUplink {
    pub(super) async fn upload_buffer(&self, mut heads: watch::Receiver<OutboxHeads>) {
        let (mut size, mut failures) = (UPLOAD_BYTES_START, 0);
        let (mut throttled_until, mut prefers_parked) = (Instant::now(), false);
        let (mut parking, mut last_duration) = (self.parking.subscribe(), Duration::ZERO);
        loop {
            if self
                .track("read the parked records", self.load_parked().await)
                .is_none()
            {
                sleep(RETRY_PAUSE).await;
                continue;
            }
            // State does not wait for the quota.
            tokio::select! {
                biased;
                _ = heads.wait_for(|heads| heads.queue(EdgeQueue::State).pending.records > 0) => {}
                () = sleep_until(throttled_until) => {}
            }
            tokio::select! {
                biased;
                result = heads.wait_for(|heads| heads.pending_bytes() > 0) => if result.is_err() { return },
                _ = parking.wait_for(ParkedIndex::is_due) => {}
            }
            self.connected().await;
            let (started, rate) = (Instant::now(), self.admission.limits().rate_bytes);
            let budget = size.min(rate_budget(rate, last_duration));
            let (is_throttled, has_pending) = (started < throttled_until, heads.borrow().pending_bytes() > 0);
            let offers_parked = !is_throttled && parking.borrow().is_due() && (prefers_parked || !has_pending);
            prefers_parked = !offers_parked;
            let result = if offers_parked {
                self.offer_parked(budget).await
            } else {
                self.upload(budget, is_throttled, failures > 0).await
            };
            let Some(progress) = self.track("upload", result) else {
                (size, failures) = (UPLOAD_BYTES_START, BACKOFF_STEPS_MAX.min(failures + 1));
                self.back_off(failures).await;
                continue;
            };
            last_duration = started.elapsed();
            (size, failures) = (progress.next_size(size, last_duration), 0);
            if !progress.quota_wait.is_zero() {
                throttled_until = Instant::now() + progress.quota_wait.min(QUOTA_WAIT_MAX) + QUOTA_PAUSE;
            }
            let linger = if progress.sent_bytes < budget {
                LINGER
            } else {
                Duration::ZERO
            };
            sleep_until(started + linger).await;
            self.pace((started, rate), progress.sent_bytes).await;
        }
    }

    async fn upload(&self, budget: u64, is_throttled: bool, is_retry: bool) -> Result<UploadProgress> {
        // Reserved records cannot be dropped, so they must not fill the buffer.
        let low_max = self.admission.limits().buffer_bytes / 64;
        let correction_ms = self.time_correction();
        let replica = self.replica()?;
        let read = replica.read_outbox(move |outbox| {
            let mut rows = Vec::new();
            let mut bytes = 0;
            let mut low_end = 0;
            for queue in EdgeQueue::ALL {
                let is_deferred = must_wait(queue, is_throttled, is_retry && bytes > 0);
                let left = if is_deferred { 0 } else { budget.saturating_sub(bytes) };
                let (span, found) = outbox.pending(
                    queue,
                    if queue == EdgeQueue::Low {
                        left.min(low_max)
                    } else {
                        left
                    },
                )?;
                rows.extend(found.into_iter().map(|row| UploadRow {
                    queue,
                    correction_ms: correction_ms(&row),
                    row,
                }));
                (bytes, low_end) = (bytes + span.total.bytes, span.to);
            }
            Ok((outbox.heads, rows, low_end))
        });
        let (heads, mut rows, low_end) = read.await?;
        if low_end > heads.droppable_from
            && !self
                .change_outbox(OutboxChange::Reserve {
                    to: low_end,
                    dropped: heads.dropped,
                })
                .await?
        {
            rows.retain(|row| row.queue != EdgeQueue::Low);
        }

        if rows.is_empty() {
            return Ok(UploadProgress::default());
        }
        let response = self.offer(&heads, self.held_lanes(&rows), &rows).await?;
        let processed = &rows[..response.rows.min(rows.len())];
        if !processed.is_empty() {
            self.settle_upload(&heads, processed, &response).await?;
        }
        Ok(UploadProgress::of(&rows, &response))
    }

    /// An upstream that knows no offers gets an upload, unless it would overtake parked records.
    pub(super) async fn offer(
        &self,
        heads: &OutboxHeads,
        held: BTreeSet<RecordLane>,
        rows: &[UploadRow],
    ) -> Result<OfferResponse> {
        let (era, may_fall_back) = (heads.era, heads.extension.parked.records == 0);
        if !may_fall_back || *lock(&self.fallback_until) < Some(Instant::now()) {
            let offer = Offer {
                era,
                run: Some(self.run_id()),
                clock_offset_ms: self.clock_offset_ms(),
                clock_errors: self.clock_errors(),
                held,
                retained_from: heads.queues.map(|queue| queue.start),
                rows: rows.to_vec(),
            };
            match self.request(EdgeRequest::Offer(offer)).await {
                Err(EdgeError::Invalid(reason)) if may_fall_back && reason.contains("of the edge protocol") => {
                    *lock(&self.fallback_until) = Some(Instant::now() + FALLBACK_DURATION);
                }
                Ok(response) => {
                    lock(&self.substitute_streams).clear();
                    return Ok(response);
                }
                Err(error) => return Err(error),
            }
        }
        let mut renamed = None;
        let request = EdgeRequest::Upload {
            era,
            rows: rows.iter().map(|row| with_flat_streams(row, &mut renamed)).collect(),
        };
        let response: UploadResponse = self.request(request).await?;
        if let Some(stream) = renamed {
            lock(&self.substitute_streams).note(&stream, Instant::now());
        }
        Ok(OfferResponse {
            rows: response.rows,
            invalid: response.rejected,
            quota_wait_ms: u64::from(response.rows < rows.len()),
            ..OfferResponse::default()
        })
    }
}

/// Whether `queue` stays out of an upload. Urgent records are retried alone, because the upload may have failed for a
/// message that is too large to cross the link between two interruptions.
fn must_wait(queue: EdgeQueue, is_throttled: bool, retries_earlier_queue: bool) -> bool {
    match queue {
        EdgeQueue::State => false,
        EdgeQueue::High => is_throttled,
        EdgeQueue::Normal | EdgeQueue::Low => is_throttled || retries_earlier_queue,
    }
}

/// The bytes that `rate` allows for one upload. They must last longer than the upload, or a link with a long round trip
/// would stay below the rate.
fn rate_budget(rate: u64, last_duration: Duration) -> u64 {
    if rate == 0 {
        return u64::MAX;
    }
    let interval = (last_duration * 2).clamp(RATE_INTERVAL_MIN, UPLOAD_DURATION);
    (rate * millis(interval)).div_ceil(1_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_records_are_retried_without_the_others() {
        let waiting = |is_throttled, is_retry| EdgeQueue::ALL.map(|queue| must_wait(queue, is_throttled, is_retry));
        assert_eq!(waiting(false, false), [false; 4]);
        assert_eq!(waiting(false, true), [false, false, true, true]);
        assert_eq!(waiting(true, false), [false, true, true, true]);
    }

    #[test]
    fn a_long_round_trip_does_not_lower_the_rate() {
        for (rate, duration_ms, bytes) in [
            (0, 10, u64::MAX),
            (4_000, 10, 1_000),
            (4_000, 600, 4_800),
            (4_000, 9_000, 8_000),
        ] {
            assert_eq!(rate_budget(rate, Duration::from_millis(duration_ms)), bytes);
        }
    }
}
