//! Records the versions of rules and tags before an edge receives them, and when the edge no longer needs the old ones.

use std::time::Duration;

use actors::device::DeviceState;
use actors::edge::{EdgeCommand, EdgeQueue, SentVersions};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::time::Timestamp;
use cluster::catalog::DefinitionKind;

use super::EdgeHub;
use crate::calls::{call_for_state, read_state};
use crate::protocol::{EdgeDefinition, EdgeReport, Poll, EARLIEST};

/// At least as long as an edge retains confirmed records.
const DRAIN_INTERVAL_MS: u64 = 3_600_000;
/// A busy edge always has some records in flight.
const DRAINED_BYTES_MAX: u64 = 1 << 20;
const DRAINED_LAG_MS_MAX: u64 = 10_000;
const LEVEL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_secs(30);

pub(super) fn sent_to(state: &DeviceState) -> Option<&SentVersions> {
    state.edge.as_ref().map(|edge| &edge.extension.sent)
}

/// The edge that `state` represents has no older records to upload.
pub(super) fn earliest_record(state: &DeviceState) -> Timestamp {
    let created_at = state.registration.as_ref().map(|it| it.created_at);
    sent_to(state)
        .and_then(|sent| sent.settled_at)
        .or(created_at.filter(|_| state.edge_adopted_at().is_none()))
        .unwrap_or(EARLIEST)
}

impl EdgeHub {
    /// The time of the oldest record that an edge of the tenant may still upload. A revoked edge may enroll again.
    pub async fn oldest_possible_record(&self, tenant: TenantId) -> Result<Option<Timestamp>, CallError> {
        let mut times = Vec::new();
        for edge in self.names(tenant) {
            let state = read_state(&self.cluster, &edge).await?;
            if state.edge_identity().is_some_and(|it| !it.public_key.is_empty()) {
                times.push(earliest_record(&state));
            }
        }
        Ok(times.into_iter().min())
    }

    pub(super) fn records_sent_versions(&self) -> bool {
        self.cluster.level() >= Level::UNATTENDED_EDGES
    }

    /// Whether the cluster was restored and is not resumed, so that its assignments may be incomplete.
    pub(super) fn is_paused(&self) -> bool {
        self.cluster.policy().get().rules.restore().is_paused()
    }

    /// Whether a device that is not in the scope of `edge` may have been assigned to it after the restore point.
    pub(super) fn may_lack_assignment(&self, state: &DeviceState, edge: &DeviceId) -> bool {
        let restore = self.cluster.policy().get().rules.restore();
        let mut former = state.edge.iter().flat_map(|it| &it.former_edges);
        let has_left = former.any(|it| it.name == *edge && Some(it.removed_at) > restore.restored_to);
        let is_deleted = state.registration.is_none() && state.version > 0;
        restore.is_paused() && !has_left && !is_deleted
    }

    /// Reads a device for its edge.
    pub(super) async fn read_to_send(
        &self,
        key: &DeviceKey,
        edge: &DeviceId,
        is_mirrored: bool,
    ) -> Result<DeviceState, CallError> {
        let state = read_state(&self.cluster, key).await?;
        let is_recorded = sent_to(&state).is_some_and(|sent| sent.has_sent_tags(edge, state.rule_selectors()));
        if is_recorded || !self.records_sent_versions() || !state.is_in_scope(&key.device, edge) {
            return Ok(state);
        }
        let edge = edge.clone();
        call_for_state(&self.cluster, key, EdgeCommand::SendTags { edge, is_mirrored }).await
    }

    pub(super) async fn record_rules(&self, edge: &DeviceKey, definitions: &[EdgeDefinition]) -> Result<(), CallError> {
        if self.records_sent_versions() {
            let rules = definitions.iter().filter(|it| it.kind == DefinitionKind::Rule);
            let rules = rules.map(|it| (it.name.clone(), it.text.clone())).collect();
            call_for_state(&self.cluster, edge, EdgeCommand::SendRules(rules)).await?;
        }
        Ok(())
    }

    /// Records the rules of the edges that received them before upstream kept the list. An edge that is disconnected
    /// during the upgrade does not ask for them again before they may be edited.
    pub(super) async fn record_earlier_rules(&self) {
        while !self.records_sent_versions() || self.sync_catalog().await.is_err() {
            cluster::aligned_tick::sleep(LEVEL_INTERVAL).await;
        }
        let mut edges = self.all_edges();
        while !edges.is_empty() {
            for edge in std::mem::take(&mut edges) {
                let is_paused = self.cluster.policy().get().rules.disabled.contains(&edge.tenant);
                if is_paused || self.record_missing_rules(&edge).await.is_err() {
                    edges.push(edge);
                }
            }
            cluster::aligned_tick::sleep(RETRY_PAUSE).await;
            let existing = self.all_edges();
            edges.retain(|edge| existing.contains(edge));
        }
    }

    async fn record_missing_rules(&self, edge: &DeviceKey) -> crate::Result<()> {
        if self.definitions_version(edge.tenant) == 0 {
            return Ok(());
        }
        let state = read_state(&self.cluster, edge).await?;
        let has_connected = state.edge_identity().is_some_and(|it| !it.report.is_empty());
        if has_connected && sent_to(&state).is_none_or(|sent| sent.rules.is_empty()) {
            Box::pin(self.definitions(edge, 0, true)).await?;
        }
        Ok(())
    }

    /// `state` is that of the device that represents the edge.
    pub(super) async fn record_drain(
        &self,
        edge: &DeviceKey,
        state: &DeviceState,
        (poll, report): (&Poll, &EdgeReport),
    ) {
        // The first poll of a connection is sent before the edge learns of any change.
        let is_drained = poll.previous.is_some()
            && report.is_synchronized
            && report.parked.records + report.queues[EdgeQueue::State as usize].records == 0
            && report.backlog().bytes < DRAINED_BYTES_MAX
            && poll.lag_ms < DRAINED_LAG_MS_MAX;
        let due = self.cluster.clock().now().minus_millis(DRAIN_INTERVAL_MS);
        if !is_drained || !self.records_sent_versions() || sent_to(state).and_then(|it| it.drained_at) > Some(due) {
            return;
        }
        // An edge does not fetch the definitions of a tenant without edge rules.
        if poll.definitions == 0 && self.definitions_version(edge.tenant) == 0 {
            let _ = self.record_rules(edge, &[]).await;
        }
        // The next poll repeats it.
        let _ = call_for_state(&self.cluster, edge, EdgeCommand::Drain).await;
    }
}
