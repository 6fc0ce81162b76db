//! Requests about firmware images: which ones a node stores, and reading a chunk of one.

use actors::id::ImageId;
use actors::ports::CallError;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{NodeRequest, RequestService};

/// Maximum number of bytes per request.
pub const CHUNK_BYTES: u32 = 256 << 10;

/// Returns those of the given images that the node stores completely.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListStoredImages(pub Vec<ImageId>);

impl NodeRequest for ListStoredImages {
    type Response = Vec<ImageId>;

    async fn handle(self, service: &RequestService) -> Result<Vec<ImageId>, CallError> {
        let mut stored = self.0;
        stored.retain(|id| service.images.size(*id).is_some());
        Ok(stored)
    }
}

/// Reads a chunk of a firmware image, at most [`CHUNK_BYTES`] long.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadImage {
    pub id: ImageId,
    pub offset: u64,
    pub bytes: u32,
}

/// `None`: the node does not have the image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ImageChunk(pub Option<Bytes>);

impl NodeRequest for ReadImage {
    type Response = ImageChunk;

    async fn handle(self, service: &RequestService) -> Result<ImageChunk, CallError> {
        let bytes = self.bytes.min(CHUNK_BYTES) as usize;
        let read = service.images.read(self.id, self.offset, bytes).await;
        if let Err(error) = &read {
            tracing::debug!(id = %self.id, %error, "failed to read a firmware image chunk for a peer");
        }
        Ok(ImageChunk(read.ok()))
    }
}
