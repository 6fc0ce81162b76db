//! Carries the requests between the upload stores of two stamps, and reports whether each has the other's files
//! (`docs/internals/adr/0139`).

use std::collections::BTreeMap;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use actors::id::TenantId;
use actors::ports::CallError;
use bytes::Bytes;
use cluster::catalog::stamps::{ReplicationPhase, TenantReplication};
use futures::future::BoxFuture;
use tokio::time::Instant;

use crate::operations::SWITCHOVER_LAG_MAX;
use crate::protocol::LinkRequest;
use crate::{lock, Result, StampError, StampService, TICK};

/// A status must not wait for an unavailable store.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after all tenants have been checked.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);
/// The periodic check ignores younger files, so that continuous uploads raise no alert.
const WATCH_TOLERANCE: Duration = Duration::from_secs(60);

/// The upload store of this node, which may have none.
pub trait UploadedFiles: Send + Sync + 'static {
    /// Answers a request that the other stamp passed to [`StampService::call_uploads`].
    fn serve(&self, tenant: TenantId, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Ignores the files that were uploaded within `tolerance`.
    fn gap(&self, tenant: TenantId, tolerance: Duration) -> BoxFuture<'static, Option<UploadGap>>;
}

/// Why a stamp lacks uploaded files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UploadGap {
    /// A transfer is under way.
    Closing(String),
    /// An operator may have to act.
    Blocked(String),
    /// The stores differ, and stay so: files were deleted on the standby, or may be outdated there.
    Deliberate(String),
}

#[derive(Default)]
pub(crate) struct UploadChecks {
    files: OnceLock<Box<dyn UploadedFiles>>,
    pub gaps: Mutex<BTreeMap<TenantId, UploadGap>>,
}

impl StampService {
    /// Call it once.
    pub fn set_uploads(&self, files: impl UploadedFiles) {
        let _first = self.uploads.files.set(Box::new(files));
    }

    /// Works on any node of both stamps. A standby that is unreachable or has no complete copy is not asked, because the
    /// tenant's report already says so.
    pub async fn upload_gap(&self, tenant: TenantId) -> Option<UploadGap> {
        self.check_uploads(tenant, SWITCHOVER_LAG_MAX).await
    }

    /// Counts every file that was uploaded before the call, and waits briefly for those in transfer.
    pub(crate) async fn await_uploads(&self, tenant: TenantId) -> Option<UploadGap> {
        let started = Instant::now();
        loop {
            match self.check_uploads(tenant, started.elapsed()).await {
                Some(UploadGap::Closing(_)) if started.elapsed() < SWITCHOVER_LAG_MAX => tokio::time::sleep(TICK).await,
                gap => return gap,
            }
        }
    }

    /// Keeps the gaps current for the check of the standby. Runs on every node, for one tenant at a time.
    pub(crate) async fn watch_uploads(&self) {
        loop {
            let stamps = self.stamps();
            lock(&self.uploads.gaps).retain(|tenant, _| stamps.tenants.contains_key(tenant));
            for (tenant, _) in stamps
                .attached()
                .filter(|(_, it)| it.phase != ReplicationPhase::Unreplicated)
            {
                self.check_uploads(tenant, WATCH_TOLERANCE).await;
                tokio::time::sleep(TICK).await;
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }

    /// Fails if the next step ends the replication while the stamp that takes the tenant lacks files.
    pub(crate) async fn check_uploads_move(&self, tenant: TenantId, record: &TenantReplication) -> Result<()> {
        let (peer, own) = (&record.peer, Some(self.cluster.shard_map()));
        let outcome = match record.phase {
            ReplicationPhase::Moved => "--force stops anyway, and leaves them in this stamp's store".to_owned(),
            _ if self.shard_map_of(peer) == own => return Ok(()),
            _ => format!("a switchover to stamp {peer} ends the replication; --force switches over anyway"),
        };
        match self.await_uploads(tenant).await {
            None => Ok(()),
            Some(UploadGap::Closing(reason) | UploadGap::Blocked(reason) | UploadGap::Deliberate(reason)) => {
                Err(StampError::Conflict(format!("{reason}; {outcome}")))
            }
        }
    }

    async fn check_uploads(&self, tenant: TenantId, tolerance: Duration) -> Option<UploadGap> {
        let record = self.stamps().tenants.get(&tenant)?.clone();
        let is_up = lock(&self.report)
            .links
            .get(&record.peer)
            .is_some_and(|it| it.error.is_none());
        let peer_state = self.tenant_report(tenant, record.epoch).peer;
        let is_comparable = match record.phase {
            ReplicationPhase::Active => is_up && peer_state == Some((record.epoch, ReplicationPhase::Standby)),
            ReplicationPhase::Standby => is_up,
            phase => phase == ReplicationPhase::Moved,
        };
        let mut gap = None;
        if is_comparable {
            let checked = tokio::time::timeout(CHECK_TIMEOUT, self.uploads.files.get()?.gap(tenant, tolerance));
            let timed_out = |_| {
                Some(UploadGap::Blocked(
                    "failed to check the uploaded files in time".to_owned(),
                ))
            };
            gap = checked.await.unwrap_or_else(timed_out);
        }
        let mut known = lock(&self.uploads.gaps);
        match gap.clone() {
            Some(gap) => known.insert(tenant, gap),
            // The last result still describes what a failover would lack.
            None if !is_up && record.phase == ReplicationPhase::Standby => None,
            None => known.remove(&tenant),
        };
        gap
    }

    /// Sends a request to the upload store of the tenant's other stamp. A bulk request waits for the rate limit.
    ///
    /// # Errors
    /// Fails with `Conflict` if that stamp's version does not know the request, and with `NotFound` if the stamps do not
    /// share the tenant.
    pub async fn call_uploads(&self, tenant: TenantId, request: Bytes, is_bulk: bool) -> Result<Bytes> {
        let peer = self.stamps().tenants.get(&tenant).map(|record| record.peer.clone());
        let peer = peer.ok_or_else(|| StampError::NotFound("the tenant is not replicated".to_owned()))?;
        let request = LinkRequest::Uploads {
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

    /// Any node can answer, because all nodes share the store.
    pub(crate) async fn serve_uploads(&self, caller: &str, tenant: TenantId, request: Bytes) -> Result<Bytes> {
        if !self.is_shared(tenant, caller) {
            let reason = "the other stamp does not replicate this tenant";
            return Err(StampError::NotFound(reason.to_owned()));
        }
        let files = self.uploads.files.get().ok_or(CallError::Unknown)?;
        Ok(files.serve(tenant, request).await)
    }
}
