//! Copies the firmware images of replicated tenants to the catalog's leader. The other nodes download them from it.

use actors::id::{ImageId, TenantId};
use bytes::Bytes;
use cluster::catalog::stamps::ReplicationPhase;

use crate::protocol::LinkRequest;
use crate::{Result, StampError, StampService, TICK};

const CHUNK_BYTES: usize = 1 << 20;

impl StampService {
    pub(crate) async fn fetch_images_from(&self, peer: &str) {
        loop {
            let stamps = self.stamps();
            let shared = stamps
                .shared_with(peer)
                .filter(|(_, it)| it.phase.is_follower() || it.phase == ReplicationPhase::Active);
            for (tenant, _) in shared {
                let missing = self.missing_images(tenant).into_iter();
                for (id, bytes) in missing.filter(|(id, _)| self.cluster.image_store().is_unavailable(*id)) {
                    match self.fetch_image(peer, (tenant, id), bytes).await {
                        Ok(()) => {
                            tracing::info!(%id, bytes, stamp = peer, "copied a firmware image from another stamp")
                        }
                        Err(error) => tracing::debug!(%id, %error, "failed to copy a firmware image; retrying"),
                    }
                }
            }
            self.pause(TICK * 2).await;
        }
    }

    /// The tenant's images that this node lacks, with their sizes.
    pub(crate) fn missing_images(&self, tenant: TenantId) -> Vec<(ImageId, u64)> {
        let images = self.cluster.images().borrow().clone();
        let store = self.cluster.image_store();
        let all = images.for_tenant(tenant).map(|(id, image)| (id, image.size));
        all.filter(|(id, _)| store.size(*id).is_none()).collect()
    }

    async fn fetch_image(&self, peer: &str, (tenant, id): (TenantId, ImageId), bytes: u64) -> Result<()> {
        let failed = |error: cluster::images::ImageUploadError| StampError::Conflict(error.to_string());
        let mut upload = self
            .cluster
            .image_store()
            .start_upload(Some(bytes))
            .await
            .map_err(failed)?;
        let mut offset = 0;
        while offset < bytes {
            let chunk: Bytes = self.call_peer(peer, LinkRequest::Image { tenant, id, offset }).await?;
            if chunk.is_empty() {
                break;
            }
            upload.write(&chunk).await.map_err(failed)?;
            offset += chunk.len() as u64;
            self.pace(peer, chunk.len()).await;
        }
        upload.finish(Some(id)).await.map(drop).map_err(failed)
    }

    pub(crate) async fn read_image(&self, tenant: TenantId, id: ImageId, offset: u64) -> Result<Bytes> {
        if self.cluster.images().borrow().get(tenant, id).is_none() {
            return Err(StampError::NotFound(format!("the tenant has no image {id}")));
        }
        Ok(self.cluster.image_store().read(id, offset, CHUNK_BYTES).await?)
    }
}
