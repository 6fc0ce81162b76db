//! Cluster API for firmware images: their metadata and this node's files.

use std::sync::Arc;

use crate::catalog::ImageRegistry;
use crate::handle::Cluster;
use crate::images::ImageStore;

impl Cluster {
    /// Firmware image metadata as applied on this node.
    pub fn images(&self) -> tokio::sync::watch::Receiver<Arc<ImageRegistry>> {
        self.running.images.clone()
    }

    /// This node's firmware image files.
    pub fn image_store(&self) -> Arc<ImageStore> {
        self.running.service.images.clone()
    }
}
