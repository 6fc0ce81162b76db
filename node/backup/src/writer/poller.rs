//! Polls the backup store for the progress of all nodes and for full backup requests.

use std::time::Duration;

use node_objectstore::BlobStoreError;
use tokio::time::{sleep, timeout};

use super::shared::BackupWriterShared;
use crate::layout::BackupHistory;
use crate::{full_backup_request, progress_file};

/// Poll times as percentages of the backup interval, by when the nodes have probably uploaded.
const POLL_OFFSETS_PERCENT: [u64; 2] = [15, 40];
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(shared: &BackupWriterShared) {
    loop {
        sleep(time_to_next_poll(shared)).await;
        let Some(history) = shared.history() else { continue };
        match timeout(POLL_TIMEOUT, poll(shared, &history)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => shared.record_failure(&error),
            Err(_) => shared.record_failure(&BlobStoreError::Unreachable("the request timed out".into())),
        }
    }
}

pub fn time_to_next_poll(shared: &BackupWriterShared) -> Duration {
    let interval = u64::try_from(shared.settings.interval.as_millis())
        .unwrap_or(u64::MAX)
        .max(1);
    let phase = shared.groups.now().0 % interval;
    let offsets = POLL_OFFSETS_PERCENT
        .iter()
        .map(|part| (interval.saturating_mul(*part) / 100).max(1));
    let next = offsets.clone().find(|offset| *offset > phase);
    let next = next.or_else(|| offsets.min().map(|first| first + interval));
    Duration::from_millis(next.unwrap_or(interval).saturating_sub(phase).max(1))
}

async fn poll(shared: &BackupWriterShared, history: &BackupHistory) -> Result<(), BlobStoreError> {
    let progress = progress_file::read_for_nodes(&shared.store, history, &shared.groups.nodes()).await?;
    let requested_at = full_backup_request::read(&shared.store, history).await?;
    let mut inner = shared.lock();
    inner.node_progress = progress;
    inner.last_polled = Some(shared.groups.now());
    inner.first_polled = inner.first_polled.or(inner.last_polled);
    inner.full_backup_requested_at = requested_at;
    Ok(())
}
