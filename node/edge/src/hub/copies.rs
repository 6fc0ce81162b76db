//! Serves one process per edge, and detects copies of an edge's disk. [`EdgeInstances`] decides; this module finds out
//! whether the process that is being served is alive. Only polls are checked, because an edge whose poll has failed
//! sends nothing else, and so keeps its buffer.

use std::time::Duration;

use actors::device::DeviceState;
use actors::edge::{instance_of, EdgeCommand, EdgeInstances, InstanceClaim, InstanceRank};
use actors::id::DeviceKey;
use actors::level::Level;
use actors::time::Timestamp;
use tokio::time::{sleep, timeout};

use super::EdgeHub;
use crate::calls::call_for_state;
use crate::protocol::EdgeError;
use crate::{metrics, Result};

/// How long a new process waits for a response of its predecessor, whose connection a power cut has left open. An
/// original that is slower than this loses the uplink only until its next poll.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the original must be disconnected before a known copy is served.
const ABSENCE_MIN: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) const COPY_PROBLEM: &str = "two machines use this edge's key, so one runs a copy of its disk (a cloned card). Upstream serves the original, and the copy only while the original is disconnected. Let the copy upload its backlog, then stop it";

pub(super) fn instances(state: &DeviceState) -> EdgeInstances {
    let edge = state.edge.as_ref();
    edge.map(|edge| edge.extension.instances.clone()).unwrap_or_default()
}

impl EdgeHub {
    pub(super) fn has_copy(&self, state: &DeviceState) -> bool {
        instances(state).has_copy(self.cluster.clock().now())
    }

    /// Succeeds if the process that sent `poll` is the active one, or becomes it.
    pub(super) async fn admit_instance(
        &self,
        edge: &DeviceKey,
        state: &DeviceState,
        (poll, predecessor): (u64, Option<u32>),
    ) -> Result<()> {
        if self.cluster.level() < Level::UNATTENDED_EDGES {
            return Ok(());
        }
        let known = instances(state);
        let rank = known.rank(instance_of(poll), predecessor);
        let is_active_alive = match rank {
            InstanceRank::Active => return Ok(()),
            InstanceRank::Unknown => known.active().is_some() && self.responds(edge).await,
            InstanceRank::Senior => true,
            // Its first refusals are immediate, so that both sides report the copy at once.
            InstanceRank::Junior => !self.has_copy(state) || self.connects(edge).await,
        };
        let claim = InstanceClaim {
            poll,
            predecessor,
            is_active_alive,
        };
        let after = call_for_state(&self.cluster, edge, EdgeCommand::Claim(claim)).await?;
        if self.has_copy(&after) && rank != InstanceRank::Unknown {
            metrics::count_copy_polls((&self.tenant_name(edge), edge.device.as_str()), 1);
            if !self.has_copy(state) {
                tracing::error!(%edge, "{COPY_PROBLEM}");
            }
        }
        self.check_active(edge, &after, poll)
    }

    pub(super) fn check_active(&self, edge: &DeviceKey, state: &DeviceState, poll: u64) -> Result<()> {
        let (name, known) = (&edge.device, instances(state));
        match known.rank(instance_of(poll), None) {
            // Below the feature level, every process is served.
            _ if known.active().is_none() => Ok(()),
            InstanceRank::Active => Ok(()),
            InstanceRank::Junior => Err(EdgeError::Denied(format!(
                "another machine is connected as {name}, and this one runs a copy of its disk (a cloned card). It keeps its messages, and uploads them while the other is disconnected"
            ))),
            InstanceRank::Senior | InstanceRank::Unknown => Err(EdgeError::Unavailable(format!(
                "another process has connected as {name} in the meantime"
            ))),
        }
    }

    /// The time of the last poll, if the edge is connected to any node.
    pub(super) fn live_contact(&self, edge: &DeviceKey) -> Option<Timestamp> {
        let link = self.cluster.edge_links().summary(edge)?;
        link.is_connected.then_some(link.last_contact)
    }

    /// Whether the connected process polls again when it is asked to.
    async fn responds(&self, edge: &DeviceKey) -> bool {
        self.cluster.rpc().refresh_edge_links().await;
        let Some(before) = self.live_contact(edge) else {
            return false;
        };
        let polled = async {
            self.request_report(edge).await;
            while self.live_contact(edge) == Some(before) {
                sleep(CHECK_INTERVAL).await;
                self.cluster.rpc().refresh_edge_links().await;
            }
        };
        let _ = timeout(PROBE_TIMEOUT, polled).await;
        self.live_contact(edge).is_some_and(|contact| contact != before)
    }

    /// Whether the edge is connected, or connects soon.
    async fn connects(&self, edge: &DeviceKey) -> bool {
        let connected = async {
            while self.live_contact(edge).is_none() {
                sleep(CHECK_INTERVAL).await;
            }
        };
        timeout(ABSENCE_MIN, connected).await.is_ok()
    }
}
