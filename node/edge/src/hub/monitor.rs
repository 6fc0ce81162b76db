//! Tracks which edges are connected to any node, for rules, jobs and metrics. The catalog's leader also marks a
//! disconnected edge and its devices as offline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::edge::EdgeCommand;
use actors::id::{DeviceKey, ShardId};
use actors::ports::CallError;
use cluster::catalog::DefinitionKind;
use cluster::edge_links::LinkSummary;
use cluster::requests::edges::images_in_desired;
use futures::{stream, StreamExt};
use tokio::time::Instant;

use super::EdgeHub;
use crate::calls::read_state;
use crate::{metrics, Result, DEADLINE};

const TICK: Duration = Duration::from_secs(1);
/// How long an edge may take to reach another node before it counts as offline.
const RECONNECT_GRACE: Duration = Duration::from_secs(5);
/// The same after this node has started, which covers the pause of an edge whose dials were not answered.
const STARTUP_GRACE: Duration = Duration::from_secs(30);
/// Interval at which the state of an offline edge is read again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Edges per node whose polls are ended for a resync, while no scan waits.
const RESYNCS_PER_TICK: usize = 16;
/// Outages that are handled at once. When a carrier fails, many edges disconnect together.
const OUTAGE_CONCURRENCY: usize = 8;

impl EdgeHub {
    pub(super) async fn monitor(self: Arc<Self>) {
        // A cluster without edges does no periodic work.
        let _ = self
            .cluster
            .definitions()
            .wait_for(|all| all.all(DefinitionKind::Edge).next().is_some())
            .await;
        futures::join!(
            self.share_contacts(),
            self.watch_outages(),
            self.watch_artifacts(),
            self.record_earlier_rules(),
            self.deliver_settings(),
            self.announce_trust()
        );
    }

    pub(super) fn all_edges(&self) -> Vec<DeviceKey> {
        self.cluster
            .policy()
            .get()
            .edges
            .iter()
            .flat_map(|directory| directory.edges.keys().cloned())
            .collect()
    }

    fn link(&self, edge: &DeviceKey) -> Option<LinkSummary> {
        self.cluster.edge_links().summary(edge)
    }

    async fn share_contacts(&self) {
        let mut leaders = self.cluster.leadership_changes();
        loop {
            // A leader may have failed between a commit and its notification. Leaders change in bursts, so the
            // edges start their scans once a burst has ended.
            if leaders.borrow_and_update().has_changed() {
                self.cluster.edge_links().resync_all();
            } else if self.scans.available_permits() > 0 {
                self.cluster.edge_links().start_resyncs(RESYNCS_PER_TICK);
            }
            self.cluster.rpc().refresh_edge_links().await;
            let mut contacts = BTreeMap::new();
            for edge in self.all_edges() {
                if let Some(link) = self.link(&edge).filter(|link| link.is_connected) {
                    let tenant = self.tenant_name(&edge);
                    metrics::export((&tenant, edge.device.as_str()), Some(true), Some(link.figures));
                    // An alert sees the first increase only if the series exists before it.
                    metrics::count_copy_polls((&tenant, edge.device.as_str()), 0);
                    contacts.insert(edge, link.contact);
                }
            }
            self.cluster
                .policy()
                .update_edges(|directory| directory.contacts = contacts);
            cluster::aligned_tick::sleep(TICK).await;
        }
    }

    /// Notifies the edges whose modules wait for an artifact that has just been uploaded.
    async fn watch_artifacts(&self) {
        let mut images = self.cluster.images();
        let mut before = images.borrow_and_update().clone();
        while images.changed().await.is_ok() {
            let after = images.borrow_and_update().clone();
            // The edge may fetch from another node, which must have the artifact too.
            tokio::time::sleep(TICK).await;
            for (edge, _) in self.cluster.edge_links().local_summaries() {
                let is_new = |id| before.get(edge.tenant, id).is_none() && after.get(edge.tenant, id).is_some();
                let state = read_state(&self.cluster, &edge).await.ok();
                if state.is_none_or(|state| images_in_desired(&state).any(is_new)) {
                    self.cluster.edge_links().device_changed(&edge, edge.device.clone());
                }
            }
            before = after;
        }
    }

    async fn watch_outages(&self) {
        let mut check_at: BTreeMap<DeviceKey, Instant> = BTreeMap::new();
        loop {
            cluster::aligned_tick::sleep(TICK).await;
            let edges = self.all_edges();
            for (edge, _) in check_at.extract_if(.., |edge, _| edges.binary_search(edge).is_err()) {
                metrics::export((&self.tenant_name(&edge), edge.device.as_str()), None, None);
            }
            let mut due = Vec::new();
            for edge in edges {
                let link = self.link(&edge);
                let grace = if link.is_some() { RECONNECT_GRACE } else { STARTUP_GRACE };
                let at = check_at.entry(edge.clone()).or_insert_with(|| Instant::now() + grace);
                if link.as_ref().is_some_and(|link| link.is_connected) {
                    *at = Instant::now() + RECONNECT_GRACE;
                } else if *at <= Instant::now() {
                    due.push(edge);
                }
            }
            let checks = stream::iter(due).map(|edge| async move { (self.check_outage(&edge).await, edge) });
            let mut checks = checks.buffer_unordered(OUTAGE_CONCURRENCY);
            while let Some((pause, edge)) = checks.next().await {
                check_at.insert(edge, Instant::now() + pause);
            }
        }
    }

    /// Returns when to check again.
    async fn check_outage(&self, edge: &DeviceKey) -> Duration {
        // The edge may have reconnected while the others were handled.
        let link = self.link(edge);
        if link.as_ref().is_some_and(|link| link.is_connected) {
            return RECONNECT_GRACE;
        }
        match self.handle_outage(edge, link).await {
            Ok(()) => RECHECK_INTERVAL,
            Err(error) => {
                tracing::debug!(%edge, %error, "failed to mark an edge as offline; retrying");
                RECONNECT_GRACE
            }
        }
    }

    async fn handle_outage(&self, edge: &DeviceKey, link: Option<LinkSummary>) -> Result<()> {
        let state = read_state(&self.cluster, edge).await?;
        let is_active = !self.cluster.policy().get().rules.disabled.contains(&edge.tenant);
        let is_expected = is_active
            && state
                .edge_identity()
                .is_some_and(|it| !it.public_key.is_empty() && it.revoked_at.is_none());
        metrics::export(
            (&self.tenant_name(edge), edge.device.as_str()),
            is_expected.then_some(false),
            None,
        );
        let is_leader = self.cluster.leader(ShardId::CATALOG) == Some(self.cluster.gateway().node);
        if !is_leader || !is_active || state.connected_via().is_none() {
            return Ok(());
        }
        let last_contact = link.map(|link| link.last_contact);
        let mark = |device| async move {
            match self
                .cluster
                .call(
                    &DeviceKey::new(edge.tenant, device),
                    EdgeCommand::LinkLost { last_contact }.into(),
                    DEADLINE,
                )
                .await
            {
                Ok(_) | Err(CallError::Refused(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        let online = self
            .scan(edge)
            .await?
            .devices
            .into_iter()
            .filter(|it| it.entry.connection.is_some());
        let mut marks = stream::iter(online)
            .map(|it| mark(it.entry.device))
            .buffer_unordered(128);
        while marks.next().await.transpose()?.is_some() {}
        // The edge comes last, so that an interrupted pass is repeated.
        if self.link(edge).is_none_or(|link| !link.is_connected) {
            mark(edge.device.clone()).await?;
            tracing::warn!(%edge, "an edge has disconnected");
        }
        Ok(())
    }
}
