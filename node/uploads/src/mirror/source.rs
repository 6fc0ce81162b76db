//! Answers the other stamp's requests for this stamp's files, and reports on both stores.

use std::time::Duration;

use actors::id::TenantId;
use actors::wire::codec;
use bytes::Bytes;
use cluster::catalog::stamps::ReplicationPhase;
use futures::future::try_join_all;
use node_base::clock::now;
use node_objectstore::BlobVersion;
use node_regions::{StampError, UploadGap};
use serde::Serialize;

use super::decisions::{find_gap, queue_gap};
use super::folder::{MirrorState, TenantFolder};
use super::protocol::{ComparisonBasis, MirrorRequest, QueuePage, StoreStatus, CHUNK_BYTES, LISTING_PAGE, QUEUE_PAGE};
use super::{MirrorError, Result, UploadMirror};

#[allow(clippy::unnecessary_wraps)] // every arm of `answer` ends with it
fn respond<T: Serialize>(response: T) -> Result<Bytes> {
    Ok(codec::encode(&Ok::<T, String>(response)).into())
}

impl UploadMirror {
    pub(super) async fn answer(&self, tenant: TenantId, request: &[u8]) -> Result<Bytes> {
        let unknown = |_| MirrorError::Failed("its version does not support the request".to_owned());
        let request: MirrorRequest = codec::decode(request).map_err(unknown)?;
        let copies = self.uploads.is_some() && self.is_supported();
        let folder = self.folder(tenant);
        match request {
            MirrorRequest::Status => respond(self.status(tenant).await?),
            MirrorRequest::Queue { .. } if !copies => respond(None::<()>),
            _ if !copies => Err(MirrorError::Failed("it copies no uploaded files".to_owned())),
            MirrorRequest::Queue { after } => respond(self.queue_page(tenant, &folder.await?, &after).await?),
            MirrorRequest::Read { name, version, offset } => {
                let folder = folder.await?;
                let name = folder.file(&name);
                respond(folder.store.read_stored(&name, &version, (offset, CHUNK_BYTES)).await?)
            }
            MirrorRequest::Confirm { name, version } => {
                let folder = folder.await?;
                // A device writes the file before its entry, so either it or this request queues a newer version.
                folder.dequeue(&name).await?;
                let current = self
                    .offered_versions(tenant, &folder, std::slice::from_ref(&name))
                    .await;
                let current = current.map(|mut versions| versions.pop().flatten());
                if !current.as_ref().is_ok_and(|it| it.is_none() || *it == version) {
                    folder.enqueue(&name).await?;
                }
                respond(current?)
            }
            MirrorRequest::List { after, peer } => respond(folder.await?.list(&peer, &after).await?),
            MirrorRequest::Enqueue(names) => {
                let folder = folder.await?;
                for batch in names.chunks(QUEUE_PAGE) {
                    try_join_all(batch.iter().map(|name| folder.enqueue(name))).await?;
                }
                respond(())
            }
            MirrorRequest::Erasures(names) => {
                self.erased.refresh(&self.cluster, tenant).await?;
                let erasures = names.iter().map(|name| Some(self.erased.of_file(tenant, name)?.1));
                respond(erasures.collect::<Vec<_>>())
            }
            MirrorRequest::Compared(basis) => {
                folder.await?.save_peer_comparison(&basis).await?;
                respond(())
            }
        }
    }

    async fn queue_page(&self, tenant: TenantId, folder: &TenantFolder, after: &str) -> Result<Option<QueuePage>> {
        let Some(basis) = self.basis(tenant, folder.state().await?.as_ref()) else {
            return Ok(None);
        };
        let entries = folder.store.list_page(&folder.queue(), after, QUEUE_PAGE).await?;
        let names: Vec<String> = entries.into_iter().map(|entry| entry.name).collect();
        let versions = self.offered_versions(tenant, folder, &names).await?;
        let files = names.into_iter().zip(versions).collect();
        let has_moved = self
            .record(tenant)
            .is_some_and(|it| it.phase == ReplicationPhase::Moved);
        Ok(Some(QueuePage {
            basis,
            has_moved,
            files,
        }))
    }

    /// `None` for a file that is missing, or that an erasure is about to delete.
    async fn offered_versions(
        &self,
        tenant: TenantId,
        folder: &TenantFolder,
        names: &[String],
    ) -> Result<Vec<Option<BlobVersion>>> {
        let mut versions = try_join_all(names.iter().map(|name| folder.version(name))).await?;
        if !names.is_empty() {
            self.erased.refresh(&self.cluster, tenant).await?;
        }
        for (name, version) in names.iter().zip(&mut versions) {
            let erasure = self.erased.of_file(tenant, name);
            version.take_if(|it| erasure.is_some_and(|(_, until)| it.modified <= until));
        }
        Ok(versions)
    }

    fn basis(&self, tenant: TenantId, state: Option<&MirrorState>) -> Option<ComparisonBasis> {
        let record = self.record(tenant)?;
        Some(ComparisonBasis {
            store: state?.store.clone(),
            timeline: record.timeline,
            verify_from: record.verify_from,
        })
    }

    async fn status(&self, tenant: TenantId) -> Result<Option<StoreStatus>> {
        if self.uploads.is_none() {
            return Ok(None);
        }
        let folder = self.folder(tenant).await?;
        // The state first: a comparison queues its differences before it is recorded.
        let state = folder.state().await?;
        let queued = folder.store.list_page(&folder.queue(), "", LISTING_PAGE).await?;
        let has_files = folder.store.has_objects(&folder.tenant).await?;
        let mut sample = None;
        if let Some(first) = folder.store.list_page(&folder.tenant, "", 1).await?.pop() {
            let version = folder.version(&first.name).await?.filter(|it| it.etag.is_some());
            sample = version.map(|version| (first.name, version));
        }
        let age = |at: actors::time::Timestamp| now().0.saturating_sub(at.0);
        let basis = self.basis(tenant, state.as_ref());
        let MirrorState { compared, failure, .. } = state.unwrap_or_default();
        let failure = failure.or_else(|| self.failures().get(&tenant).cloned());
        Ok(Some(StoreStatus {
            is_supported: self.is_supported(),
            basis,
            has_files,
            sample,
            queued: queued.len(),
            queued_ms: queued.iter().map(|entry| age(entry.modified)).max().unwrap_or(0),
            deleted: compared.as_ref().map_or(0, |it| it.deleted),
            withheld: compared.as_ref().map_or(0, |it| it.withheld),
            compared: compared.map(|it| (it.basis, age(it.first_at))),
            failure,
        }))
    }

    /// The new cluster no longer answers for the tenant, so this relies on the comparison that it has reported.
    async fn gap_after_move(&self, tenant: TenantId, peer: &str) -> Result<Option<UploadGap>> {
        if self.uploads.is_none() {
            return Ok(None);
        }
        // The comparison first, for the same reason as in `status`.
        let compared = self.folder(tenant).await?.peer_comparison().await?;
        Ok(
            match self
                .status(tenant)
                .await?
                .filter(|own| own.has_files && own.is_supported)
            {
                None => None,
                Some(own) if compared.is_some() && compared == own.basis => queue_gap(&own, (peer, None), 0),
                Some(_) => Some(UploadGap::Closing(format!(
                "stamp {peer} has not compared the uploaded files yet; it needs uploads.url and the link to this stamp"
            ))),
            },
        )
    }

    pub(super) async fn gap(&self, tenant: TenantId, tolerance: Duration) -> Result<Option<UploadGap>> {
        let stamps = self.cluster.tenants().borrow().stamps().clone();
        let Some((record, name)) = stamps.tenants.get(&tenant).zip(stamps.name()) else {
            return Ok(None);
        };
        let tolerance_ms = tolerance.as_millis() as u64;
        if record.phase == ReplicationPhase::Moved {
            return self.gap_after_move(tenant, &record.peer).await;
        }
        // The standby first, for the same reason as in `status`.
        let is_standby = record.phase == ReplicationPhase::Standby;
        let mut own = if is_standby { self.status(tenant).await? } else { None };
        let theirs = match self.call(tenant, MirrorRequest::Status).await {
            Err(MirrorError::Link(StampError::Conflict(_))) => Some(StoreStatus::default()),
            // The check reports the link and the settings.
            Err(MirrorError::Link(_)) if self.uploads.is_none() => return Ok(None),
            theirs => theirs?,
        };
        if !is_standby {
            own = self.status(tenant).await?;
        }
        let (own, theirs) = ((name, own.as_ref()), (record.peer.as_str(), theirs.as_ref()));
        let (active, standby) = if is_standby { (theirs, own) } else { (own, theirs) };
        Ok(find_gap(active, standby, tolerance_ms))
    }
}
