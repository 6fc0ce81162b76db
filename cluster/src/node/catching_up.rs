//! Renews this node's catalog lease and reports a stale catalog as a health issue (`docs/internals/adr/0070`).
//!
//! The node requests a read index from the catalog leader once a second and applies up to it. While that fails, it
//! queries its peers to distinguish a broken link from a catalog without a leader.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use actors::shell::supervisor::{StopSignal, TaskError};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Instant;

use super::peers::PeerRegistry;
use super::policy_installer::PolicyInstaller;
use crate::aligned_tick;
use crate::fitness::UnhealthyReason;
use crate::freshness::{CatalogState, Freshness, LEASE};
use crate::requests::catalog::{GetCatalogReadIndex, ReportFreshness};
use crate::requests::RpcClient;

const RENEW_EVERY: Duration = Duration::from_secs(1);
const RENEW_TIMEOUT: Duration = Duration::from_secs(4);
/// Minimum time between renewals, however many requests with unknown tokens trigger one.
const RENEW_PAUSE: Duration = Duration::from_millis(50);
/// Time between two updates of the state, and between two queries of the peers.
const TICK: Duration = Duration::from_millis(200);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a peer must be ahead before this node counts as behind: after an election, nodes renew one after another.
const PEER_AHEAD_MIN: Duration = Duration::from_secs(2);

/// What `catalog_unconfirmed` means for clients.
const UNCONFIRMED: &str = "its shards keep the rules, configurations and tenants that it last received; \
                           API tokens get 503 and jobs wait";

pub struct CatalogMonitor {
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    pub installer: Arc<PolicyInstaller>,
    /// A peer that is confirmed or has a newer catalog, and since when there is one.
    pub ahead: Mutex<Option<(NodeId, Instant)>>,
}

impl CatalogMonitor {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        tokio::select! {
            () = stop.stopped() => {}
            () = self.keep_lease() => {}
            () = self.watch_peers() => {}
            () = self.watch_lease() => {}
        }
        Ok(())
    }

    fn freshness(&self) -> &Freshness {
        &self.peers.service.freshness
    }

    /// A renewal counts from its start and takes up to three round trips, so on slow links renewals overlap.
    async fn keep_lease(&self) {
        let mut renewals = FuturesUnordered::new();
        loop {
            let requested = Instant::now();
            renewals.push(self.renew(requested));
            let all_done = async {
                let mut is_renewed = false;
                while let Some(outcome) = renewals.next().await {
                    is_renewed = outcome;
                }
                is_renewed
            };
            let Ok(is_renewed) = tokio::time::timeout(RENEW_EVERY, all_done).await else {
                continue;
            };
            if is_renewed {
                tokio::select! {
                    () = aligned_tick::sleep(RENEW_EVERY) => {}
                    () = self.freshness().renewal_requested() => {}
                }
            }
            let pause = match self.peers.service.quarantine {
                Some(_) => LEASE,
                None => RENEW_PAUSE,
            };
            tokio::time::sleep_until(requested + pause).await;
        }
    }

    async fn renew(&self, requested: Instant) -> bool {
        let is_renewed = tokio::time::timeout(LEASE, self.catch_up()).await == Ok(true);
        if is_renewed {
            self.freshness().confirm(requested);
            self.set_ahead(None);
            self.update();
        }
        is_renewed
    }

    /// Whether every change committed before the call is in effect here.
    async fn catch_up(&self) -> bool {
        let Some(catalog) = self.peers.service.catalog.get() else {
            return false;
        };
        let Ok(index) = self
            .rpc
            .leader(ShardId::CATALOG, GetCatalogReadIndex, RENEW_TIMEOUT)
            .await
        else {
            return false;
        };
        catalog.applied_beyond(index.saturating_sub(1)).await;
        self.freshness().wait_installed(self.installer.applied()).await;
        true
    }

    async fn watch_peers(&self) {
        loop {
            aligned_tick::sleep(TICK).await;
            if !self.freshness().is_overdue() || self.peers.service.quarantine.is_some() {
                continue;
            }
            let queries = self.peers.connected().into_iter().map(|peer| async move {
                let report = self.rpc.node(peer, ReportFreshness, PEER_TIMEOUT).await.ok()?;
                (report.is_confirmed || !self.installer.applied().covers(report.version)).then_some(peer)
            });
            let ahead = futures::future::join_all(queries).await.into_iter().flatten().next();
            self.set_ahead(ahead.filter(|_| self.freshness().is_overdue()));
        }
    }

    fn set_ahead(&self, peer: Option<NodeId>) {
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        let since = ahead.map_or_else(Instant::now, |(_, since)| since);
        *ahead = peer.map(|peer| (peer, since));
    }

    async fn watch_lease(&self) {
        loop {
            aligned_tick::sleep(TICK).await;
            self.update();
        }
    }

    fn update(&self) {
        let ahead = *self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        let ahead = ahead.filter(|(_, since)| since.elapsed() >= PEER_AHEAD_MIN);
        let state = self.freshness().update(ahead.is_some());
        metrics::gauge!("holdfast_catalog_lease_age_seconds").set(self.freshness().age().as_secs_f64());
        let fitness = &self.peers.health;
        if self.peers.service.quarantine.is_some() || fitness.has(UnhealthyReason::Stopping) {
            return;
        }
        let behind = (state == CatalogState::Behind).then(|| match ahead {
            Some((peer, _)) => format!("node {peer} is more current; check the link to the catalog's leader"),
            None => "a shard has used a newer catalog; the catalog needs a leader".to_owned(),
        });
        fitness.report(UnhealthyReason::CatalogBehind, behind);
        let unconfirmed = (state == CatalogState::Unconfirmed).then(|| UNCONFIRMED.to_owned());
        fitness.report(UnhealthyReason::CatalogUnconfirmed, unconfirmed);
    }
}
