//! What an edge does about its disk: tells whether there is room for a message, lets rules evaluate the requests for
//! which there is none, and prepares a repair.

use std::time::Duration;

use actors::device::Command;
use actors::edge::{EdgeQueue, WithheldTelemetry};
use actors::id::{DeviceId, DeviceKey, ShardId};
use actors::ports::{CallError, CallResult};
use tokio::time::Instant;

use super::Cluster;
use crate::disk::DISK_FULL_MESSAGE;
use crate::edge_admission::BUFFER_FULL;

/// How long a restart waits for the state to be flushed.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Before an edge restarts for a repair: makes the applied state durable, which a damaged log could not restore.
    pub async fn flush_before_repair(&self) {
        if self.running.config.edge.is_none() {
            return;
        }
        let (groups, state) = (self.running.peers.groups(), self.running.state.clone());
        let replicas: Vec<_> = groups.iter().map(|group| group.shared.clone()).collect();
        let flush = move || {
            replicas
                .iter()
                .try_for_each(|it| it.write_back())
                .and_then(|()| state.flush())
        };
        let flushed = tokio::time::timeout(FLUSH_TIMEOUT, self.running.background.call(flush)).await;
        if !matches!(flushed, Ok(Ok(Ok(())))) {
            tracing::warn!("failed to flush the state before the repair");
        }
    }

    /// Whether all `queues` have free space for `device`, or without one for every device. The queue `None` means
    /// messages that are not uploaded. Always `true` on other nodes, and on an edge that rejects everything because of
    /// `edge.offline_max`.
    pub fn edge_has_room(&self, device: Option<&DeviceId>, queues: &[Option<EdgeQueue>]) -> bool {
        let Some(edge) = self.running.config.edge.as_ref().filter(|edge| !edge.has_expired()) else {
            return true;
        };
        let Ok(shard) = self.running.service.shard_handle(ShardId(0)) else {
            return true;
        };
        let heads = *shard.group.shared.published().outbox.borrow();
        let disk = &self.running.replicas.env.disk;
        queues
            .iter()
            .all(|queue| edge.shortage(device, *queue, &heads, disk).is_none())
    }

    /// Runs the rules if `result` means that the edge cannot store the telemetry in `command`. Returns whether it did.
    pub(super) async fn evaluate_withheld(
        &self,
        (device, command): (&DeviceKey, &Command),
        result: &CallResult,
        end: Instant,
    ) -> bool {
        let is_withheld =
            matches!(result, Err(CallError::Overloaded { what }) if what == BUFFER_FULL || what == DISK_FULL_MESSAGE);
        if !is_withheld || self.running.config.edge.is_none() {
            return false;
        }
        let wait_ms = u64::try_from(end.saturating_duration_since(Instant::now()).as_millis()).unwrap_or(u64::MAX);
        let Some(withheld) = WithheldTelemetry::of_request(command, wait_ms) else {
            return false;
        };
        // The caller learns only that the message was not stored.
        let _ = Box::pin(self.attempt(device, withheld.into(), end)).await;
        true
    }
}
