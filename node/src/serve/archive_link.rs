//! Connects the archive and the replication between stamps, which do not depend on each other.

use std::sync::{Arc, Weak};

use actors::id::TenantId;
use bytes::Bytes;
use futures::future::BoxFuture;
use node_archive::{Archive, ArchiveLink, PeerError, PeerResult};
use node_regions::{ArchivedHistory, HistoryGap, StampError, StampService};

pub fn connect(archive: &Archive, stamps: &Arc<StampService>) {
    stamps.set_history(LocalArchive(archive.clone()));
    archive.connect(StampArchiveLink(Arc::downgrade(stamps)));
}

struct LocalArchive(Archive);

impl ArchivedHistory for LocalArchive {
    fn serve(&self, tenant: TenantId, request: Bytes) -> BoxFuture<'static, Bytes> {
        let archive = self.0.clone();
        Box::pin(async move { archive.serve_peer(tenant, request).await })
    }

    fn gap(&self, tenant: TenantId, asks_standby: bool) -> BoxFuture<'static, Option<HistoryGap>> {
        let archive = self.0.clone();
        Box::pin(async move {
            let gap = archive.history_gap(tenant, asks_standby).await?;
            Some(HistoryGap {
                reason: gap.reason,
                is_closing: gap.is_closing,
            })
        })
    }

    fn standby_failure(&self, tenant: TenantId) -> BoxFuture<'static, Option<String>> {
        let archive = self.0.clone();
        Box::pin(async move { archive.standby_failure(tenant).await })
    }
}

struct StampArchiveLink(Weak<StampService>);

impl ArchiveLink for StampArchiveLink {
    fn call(&self, tenant: TenantId, request: Bytes, is_bulk: bool) -> BoxFuture<'static, PeerResult<Bytes>> {
        let stamps = self.0.upgrade();
        Box::pin(async move {
            let stamps = stamps.ok_or_else(|| PeerError::Unavailable("the node is stopping".to_owned()))?;
            let response = stamps.call_archive(tenant, request, is_bulk).await;
            response.map_err(|error| match error {
                StampError::Conflict(_) => PeerError::Unsupported,
                error => PeerError::Unavailable(error.to_string()),
            })
        })
    }
}
