//! Uploads the buffer. One upload is in flight at a time; it is filled from the queues in order of priority.

use std::time::Duration;

use actors::edge::EdgeQueue;
use cluster::api::{OutboxChange, OutboxHeads, QueueSpan, RecordTotal};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until, Instant};

use super::{EdgeUplink, RETRY_PAUSE};
use crate::protocol::{EdgeRequest, UploadResponse, UploadRow};
use crate::Result;

const UPLOAD_BYTES_MIN: u64 = 8 * 1024;
const UPLOAD_BYTES_MAX: u64 = 2 << 20;
/// The size of uploads adapts to this duration, which is how long an alarm waits behind a backlog.
const UPLOAD_DURATION: Duration = Duration::from_secs(2);
/// The shortest interval between uploads that are not full.
const LINGER: Duration = Duration::from_millis(25);
/// The pause after the tenant's quota has deferred records.
const QUOTA_PAUSE: Duration = Duration::from_millis(200);

impl EdgeUplink {
    pub(super) async fn upload_buffer(&self, mut heads: watch::Receiver<OutboxHeads>) {
        let mut size = UPLOAD_BYTES_MIN;
        while heads.wait_for(|heads| heads.pending_bytes() > 0).await.is_ok() {
            self.connected().await;
            let started = Instant::now();
            let rate = self.admission.limits().rate_bytes;
            let budget = if rate > 0 { size.min(rate.div_ceil(4)) } else { size };
            let Some((bytes, is_complete)) = self.track("upload", self.upload(budget).await) else {
                size = UPLOAD_BYTES_MIN;
                sleep(RETRY_PAUSE).await;
                continue;
            };
            if !is_complete || started.elapsed() > UPLOAD_DURATION * 2 {
                size = UPLOAD_BYTES_MIN.max(size / 2);
            } else if bytes >= size && started.elapsed() < UPLOAD_DURATION {
                size = UPLOAD_BYTES_MAX.min(size * 2);
            }
            let pause = match (is_complete, bytes < budget) {
                (false, _) => QUOTA_PAUSE,
                (true, true) => LINGER,
                (true, false) => Duration::ZERO,
            };
            sleep_until(started + pause).await;
            self.pace(started, bytes).await;
        }
    }

    /// Returns the bytes that were sent, and whether upstream has taken them all.
    async fn upload(&self, budget: u64) -> Result<(u64, bool)> {
        // Reserved records cannot be dropped, so they must not fill the buffer.
        let low_max = self.admission.limits().buffer_bytes / 64;
        let correction_ms = self.time_correction();
        let replica = self.replica()?;
        let read = replica.read_outbox(move |outbox| {
            let mut rows = Vec::new();
            let mut bytes = 0;
            let mut low_end = 0;
            for queue in EdgeQueue::ALL {
                let left = budget.saturating_sub(bytes);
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
            Ok((outbox.heads, rows, bytes, low_end))
        });
        let (heads, mut rows, bytes, low_end) = read.await?;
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

        let response: UploadResponse = self
            .request(EdgeRequest::Upload {
                era: heads.era,
                rows: rows.clone(),
            })
            .await?;
        let is_complete = response.rows >= rows.len();
        rows.truncate(response.rows);
        let spans = rows.chunk_by(|a, b| a.queue == b.queue).map(|rows| {
            let queue = rows[0].queue;
            let from = heads.queue(rows[0].queue).confirmed;
            let mut span = QueueSpan {
                queue,
                from,
                to: from,
                total: RecordTotal::default(),
            };
            rows.iter().for_each(|upload| upload.row.add_to(&mut span));
            span
        });
        let rejected = response.rejected;
        if !rows.is_empty() {
            self.change_outbox(OutboxChange::Confirm {
                era: heads.era,
                spans: spans.collect(),
                rejected,
            })
            .await?;
        }
        if rejected > 0 {
            tracing::warn!(rejected, "upstream rejected messages: their devices were deleted, disabled or reassigned, or they exceed a limit");
        }
        Ok((bytes, is_complete))
    }
}
