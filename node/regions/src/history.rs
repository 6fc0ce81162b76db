//! Carries the requests between the archives of two stamps, and reports whether the standby has the archived history
//! (`docs/internals/adr/0135`).

use std::time::Duration;

use actors::id::TenantId;
use actors::ports::CallError;
use bytes::Bytes;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use futures::future::BoxFuture;

use crate::protocol::LinkRequest;
use crate::{lock, Result, StampError, StampService, TICK};

/// A status must not wait for an unavailable shard or store.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// A probe crosses the link, and lists a folder of the store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The pause after all tenants have been checked.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);

/// The archive of this node.
pub trait ArchivedHistory: Send + Sync + 'static {
    /// Answers a request that the other stamp passed to [`StampService::call_archive`].
    fn serve(&self, tenant: TenantId, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Without `asks_standby`, the active stamp reports only on itself.
    fn gap(&self, tenant: TenantId, asks_standby: bool) -> BoxFuture<'static, Option<HistoryGap>>;

    /// Makes the standby read its store now, and returns why it cannot use it.
    fn standby_failure(&self, tenant: TenantId) -> BoxFuture<'static, Option<String>>;
}

/// Why a stamp lacks archived history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryGap {
    pub reason: String,
    /// Whether a transfer is under way. Otherwise an operator may have to act.
    pub is_closing: bool,
}

impl StampService {
    /// Call it once.
    pub fn set_history(&self, history: impl ArchivedHistory) {
        let _first = self.history.set(Box::new(history));
    }

    /// `None` if the standby has the archived history, and this stamp too. Works on any node of both stamps. A standby
    /// that is unreachable or has no complete copy is not asked, because the tenant's report already says so.
    pub async fn history_gap(&self, tenant: TenantId) -> Option<HistoryGap> {
        self.update_history_gap(tenant, false).await
    }

    /// With `probes_store`, it also finds a failed store that the standby has not needed yet.
    pub(crate) async fn update_history_gap(&self, tenant: TenantId, probes_store: bool) -> Option<HistoryGap> {
        let record = self.stamps().tenants.get(&tenant)?.clone();
        let is_down = lock(&self.report)
            .links
            .get(&record.peer)
            .is_none_or(|it| it.error.is_some());
        let has_standby = record.phase.is_source()
            && self.tenant_report(tenant, record.epoch).peer == Some((record.epoch, ReplicationPhase::Standby));
        let asks_standby = has_standby && !is_down;
        let mut gap = self.check_history(tenant, asks_standby).await;
        if gap.is_none() && probes_store && (asks_standby || record.phase == ReplicationPhase::Standby) {
            let is_closing = false;
            gap = self
                .archive_failure(tenant)
                .await
                .map(|reason| HistoryGap { reason, is_closing });
        }
        let mut known = lock(&self.history_gaps);
        match gap.clone() {
            Some(gap) => known.insert(tenant, gap),
            None => known.remove(&tenant),
        };
        gap
    }

    /// Keeps the gaps current for the check of the standby. Runs on every node, for one tenant at a time.
    pub(crate) async fn watch_history(&self) {
        loop {
            let stamps = self.stamps();
            lock(&self.history_gaps).retain(|tenant, _| stamps.tenants.contains_key(tenant));
            for (tenant, _) in stamps
                .attached()
                .filter(|(_, it)| it.phase != ReplicationPhase::Unreplicated)
            {
                self.history_gap(tenant).await;
                tokio::time::sleep(TICK).await;
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    async fn check_history(&self, tenant: TenantId, asks_standby: bool) -> Option<HistoryGap> {
        let checked = tokio::time::timeout(CHECK_TIMEOUT, self.history.get()?.gap(tenant, asks_standby)).await;
        checked.unwrap_or_else(|_| {
            Some(HistoryGap {
                reason: "failed to check the archived history in time".to_owned(),
                is_closing: false,
            })
        })
    }

    /// Set if the standby would archive nothing after a switchover, and might fail queries.
    pub(crate) async fn archive_failure(&self, tenant: TenantId) -> Option<String> {
        let failure = self.history.get()?.standby_failure(tenant);
        let late = |_| Some("the standby's archive store did not answer in time".to_owned());
        tokio::time::timeout(PROBE_TIMEOUT, failure).await.unwrap_or_else(late)
    }

    /// Fails if a switchover would end the replication while the standby lacks archived history or an erasure.
    pub(crate) async fn check_history_moves(&self, tenant: TenantId, record: &TenantReplication) -> Result<()> {
        if self.shard_map_of(&record.peer) == Some(self.cluster.shard_map()) {
            return Ok(());
        }
        self.check_erasures_finished(tenant, &record.peer).await?;
        match self.check_history(tenant, true).await {
            None => Ok(()),
            Some(HistoryGap { reason, .. }) => Err(StampError::Conflict(format!(
                "{reason}, and a switchover to stamp {} ends the replication; --force switches over anyway",
                record.peer
            ))),
        }
    }

    /// Sends a request to the archive of the tenant's other stamp. A bulk request waits for the rate limit.
    ///
    /// # Errors
    /// Fails with `Conflict` if that stamp's version does not know the request.
    pub async fn call_archive(&self, tenant: TenantId, request: Bytes, is_bulk: bool) -> Result<Bytes> {
        let peer = self.stamps().tenants.get(&tenant).map(|record| record.peer.clone());
        let peer = peer.ok_or_else(|| StampError::NotFound("the tenant is not replicated".to_owned()))?;
        let request = LinkRequest::Archive {
            tenant,
            request,
            is_bulk,
        };
        let response: Bytes = self.call_peer(&peer, request).await?;
        if is_bulk {
            self.pace(&peer, response.len()).await;
        }
        Ok(response)
    }

    /// Any node can answer, because all nodes share the archive's store.
    pub(crate) async fn serve_archive(&self, caller: &str, tenant: TenantId, request: Bytes) -> Result<Bytes> {
        if !self.is_shared(tenant, caller) {
            let reason = "the other stamp does not replicate this tenant";
            return Err(StampError::NotFound(reason.to_owned()));
        }
        let history = self.history.get().ok_or(CallError::Unknown)?;
        Ok(history.serve(tenant, request).await)
    }
}
