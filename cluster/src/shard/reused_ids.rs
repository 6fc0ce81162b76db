//! Reports the messages that were not stored because a message with other content had the same ID.

use std::cell::Cell;
use std::time::Duration;

use actors::device::Duplicate;
use actors::id::DeviceKey;
use tokio::time::Instant;

use super::reads;
use crate::raft::machine::GroupShared;

const LOG_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct ReusedIdReporter {
    logged_at: Cell<Option<Instant>>,
}

impl ReusedIdReporter {
    /// A duplicate of a message that is no longer retained passes.
    pub fn check(&self, shared: &GroupShared, device: &DeviceKey, duplicates: &[Duplicate]) {
        for duplicate in duplicates {
            match reads::retained_row(shared, device, duplicate.seq) {
                Ok(Some(row)) if !duplicate.has_content_of(&row.telemetry) => self.report(device, row.seq),
                Ok(_) => {}
                Err(error) => tracing::error!(%device, %error, "failed to read the original of a duplicate message"),
            }
        }
    }

    fn report(&self, device: &DeviceKey, seq: u64) {
        metrics::counter!("holdfast_message_ids_reused_total").increment(1);
        if self.logged_at.get().is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            self.logged_at.set(Some(Instant::now()));
            tracing::warn!(
                %device,
                seq,
                "discarded a message because an earlier one with other content has the same message id; the device \
                 must not reuse ids, also after a restart"
            );
        }
    }
}
