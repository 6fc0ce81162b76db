//! Answers the long polls of an edge, and holds those of an edge that is refused, so that it need not dial again.

use std::time::Duration;

use actors::device::DeviceState;
use actors::edge::{instance_of, EdgeCommand, EdgeContact, InstanceRank};
use actors::id::DeviceKey;
use actors::level::Level;
use cluster::edge_links::LinkSummary;
use tokio::time::{sleep, timeout};

use super::copies::instances;
use super::empty_disk::flag_empty_disk;
use super::{era_of, EdgeHub};
use crate::calls::{call_for_state, read_state};
use crate::envelope::RequestHeader;
use crate::protocol::{EdgeError, EdgeReport, Poll, PollResponse, UploadPosition, POLL_WAIT_MAX, REPORT_BYTES_MAX};
use crate::Result;

/// How often a held poll checks whether its edge is still refused.
const REFUSAL_INTERVAL: Duration = Duration::from_secs(2);

/// `state` is that of the device that represents the edge.
pub(super) fn stored_position(state: &DeviceState) -> UploadPosition {
    UploadPosition::in_report(state.edge_identity().map_or("", |identity| identity.report.as_str()))
}

impl EdgeHub {
    pub(super) async fn poll(
        &self,
        (edge, public_key): (&DeviceKey, &[u8]),
        mut poll: Poll,
        header: RequestHeader,
    ) -> Result<PollResponse> {
        let wait = Duration::from_millis(poll.wait_ms).min(POLL_WAIT_MAX);
        if header.was_refused {
            let _ = timeout(wait, self.refusal_ended((edge, public_key), poll.id)).await;
        }
        let mut state = self.authorize(edge, public_key).await?;
        // An older edge neither names its predecessor nor records its own start. If it were taken for another disk, the
        // next upgrade after a rollback would look like the return of the first one.
        let assumed = instances(&state).active().filter(|_| header.is_bare);
        self.admit_instance(edge, &state, (poll.id, header.predecessor.or(assumed)))
            .await?;
        if header.was_refused {
            return Err(EdgeError::Invalid(
                "the refusal has ended; poll again with the status".to_owned(),
            ));
        }
        if let Some(identity) = state.edge_identity().filter(|_| poll.report.is_empty()) {
            poll.report.clone_from(&identity.report);
        }
        let report = Some(&poll.report)
            .filter(|json| json.len() <= REPORT_BYTES_MAX)
            .and_then(|json| serde_json::from_str(json).ok());
        let mut report: EdgeReport =
            report.ok_or_else(|| EdgeError::Invalid("the status report is invalid".to_owned()))?;
        let is_first = state.edge_identity().is_some_and(|identity| identity.report.is_empty());
        let has_data = report.devices > 0 || report.uploaded > 0 || report.backlog().records > 0;
        if is_first && has_data && self.records_sent_versions() {
            state = call_for_state(&self.cluster, edge, EdgeCommand::Adopt).await?;
        }
        // A position from another era includes records that this cluster may have lost.
        let is_other_era = report.position.is_some_and(|it| it.era != era_of(&state));
        if is_other_era {
            report.position = Some(stored_position(&state));
        }
        let stored = state
            .edge_identity()
            .and_then(|it| serde_json::from_str(&it.report).ok());
        let mut is_flagged = self.cluster.level() >= Level::UNATTENDED_EDGES
            && flag_empty_disk(&stored.unwrap_or_default(), &mut report, self.cluster.clock().now());
        is_flagged |= self.flag_stranded_children(edge, &mut report).await;
        if self.flag_withheld_devices(edge, &mut report).await || is_flagged || is_other_era {
            poll.report = serde_json::json!(report).to_string();
        }
        self.record_trial(edge, &report).await;
        let state = call_for_state(&self.cluster, edge, EdgeCommand::Report(poll.report.clone())).await?;
        self.record_drain(edge, &state, (&poll, &report)).await;
        let now = self.cluster.clock().now();
        let mut figures = crate::metrics::figures(&report, poll.lag_ms, &state);
        figures.problems += u64::from(self.has_copy(&state));
        let summary = LinkSummary {
            node: self.cluster.gateway().node,
            is_connected: true,
            contact: EdgeContact {
                connected_at: now,
                watermark: now.minus_millis(poll.lag_ms),
            },
            last_contact: now,
            figures,
        };
        let open = self
            .cluster
            .edge_links()
            .open_poll(edge, (poll.id, poll.previous), summary, wait);
        tokio::select! {
            () = open.wake.notified() => {}
            () = self.definitions_changed(edge.tenant, poll.definitions) => {}
            () = sleep(wait) => {}
        }
        // The edge may have been revoked or displaced during the wait, and method calls have payloads.
        let state = self.authorize(edge, public_key).await?;
        self.check_active(edge, &state, poll.id)?;
        let has_new_erasure = self.has_new_erasure(edge, &report).await;
        let mut notices = open.finish();
        notices.needs_resync |= has_new_erasure;
        Ok(PollResponse {
            now: self.cluster.clock().now(),
            era: era_of(&state),
            definitions: self.definitions_version(edge.tenant),
            notices,
        })
    }

    /// Whether the edge has enrolled with this key, even if it is revoked or disabled. Such a client keeps its connection.
    pub async fn knows_key(&self, edge: &DeviceKey, public_key: &[u8]) -> bool {
        let state = read_state(&self.cluster, edge).await.unwrap_or_default();
        state.edge_identity().is_some_and(|it| it.public_key == public_key)
    }

    /// Resolves when the poll might get another response than the previous one.
    async fn refusal_ended(&self, (edge, public_key): (&DeviceKey, &[u8]), poll: u64) {
        loop {
            let is_refused = match self.authorize(edge, public_key).await {
                Err(EdgeError::Denied(_)) => self.knows_key(edge, public_key).await,
                Err(_) => false,
                Ok(state) => {
                    instances(&state).rank(instance_of(poll), None) == InstanceRank::Junior
                        && self.has_copy(&state)
                        && self.live_contact(edge).is_some()
                }
            };
            if !is_refused {
                return;
            }
            sleep(REFUSAL_INTERVAL).await;
        }
    }
}
