//! Synchronizes local firmware images with the catalog: downloads missing ones from peers, one at a time and
//! rate-limited, and deletes unreferenced ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::id::{ImageId, NodeId};
use actors::shell::supervisor::{StopSignal, TaskError};
use bytes::Bytes;
use tokio::sync::watch;

use crate::catalog::{Catalog, ImageRegistry};
use crate::images::ImageStore;
use crate::node::peers::PeerRegistry;
use crate::requests::images::{ReadImage, CHUNK_BYTES};
use crate::requests::RpcClient;

/// How long an unreferenced image is retained. A fresh upload is not in the catalog yet, and a download may be in
/// progress.
const UNREFERENCED_TTL_MS: u64 = 3_600_000;
/// Interval between synchronization runs.
const SYNC_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before retrying a failed download.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const PIECE_DEADLINE: Duration = Duration::from_secs(10);

pub struct ImageSyncTask {
    pub store: Arc<ImageStore>,
    pub registered: watch::Receiver<Arc<ImageRegistry>>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub peers: Arc<PeerRegistry>,
    pub rpc: Arc<RpcClient>,
    /// When each unreferenced image was first seen.
    pub unreferenced: Mutex<BTreeMap<ImageId, u64>>,
    /// Rotates the first peer to try, because one may have a corrupt copy.
    pub turn: AtomicUsize,
}

#[derive(Debug, thiserror::Error)]
enum ImageFetchError {
    #[error("no connected node has the complete image")]
    Unavailable,
    #[error("digest mismatch: the downloaded data has the digest {0}")]
    DigestMismatch(ImageId),
    #[error("the image is no longer referenced")]
    Unreferenced,
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl ImageSyncTask {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut registered = self.registered.clone();
        let mut last_logged = None;
        loop {
            let images = registered.borrow_and_update().clone();
            self.remove_unreferenced(&images);
            let missing = self.missing(&images);
            metrics::gauge!("holdfast_artifacts_missing").set(missing.len() as f64);
            let mut failed = false;
            // An edge downloads its images from upstream.
            let has_peers = self.rpc.service.policy.get().local_edge.is_none();
            for (id, bytes) in missing.into_iter().filter(|_| has_peers) {
                let fetched = tokio::select! {
                    () = stop.stopped() => return Ok(()),
                    fetched = self.fetch(id, bytes) => fetched,
                };
                match fetched {
                    Ok(()) => tracing::info!(%id, bytes, "downloaded a firmware image from a peer"),
                    Err(ImageFetchError::Unreferenced) => {}
                    Err(error) => {
                        failed = true;
                        // Log once per image, not on every retry.
                        if last_logged.replace(id) != Some(id) {
                            tracing::warn!(%id, %error, "failed to download a firmware image; will retry");
                        }
                    }
                }
            }
            metrics::gauge!("holdfast_artifacts_missing").set(self.missing(&images).len() as f64);
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = registered.changed() => changed?,
                () = tokio::time::sleep(if failed { RETRY_PAUSE } else { SYNC_INTERVAL }) => {}
            }
        }
    }

    /// Missing images, newest first, since a job is most likely waiting for those.
    fn missing(&self, images: &ImageRegistry) -> Vec<(ImageId, u64)> {
        let registered = images.by_id.iter();
        let registered = registered.map(|((_, id), image)| (image.added, *id, image.size));
        let mut missing: Vec<_> = registered
            .filter(|(_, id, bytes)| self.store.size(*id) != Some(*bytes))
            .collect();
        missing.sort_unstable();
        let mut missing: Vec<_> = missing.into_iter().rev().map(|(_, id, bytes)| (id, bytes)).collect();
        missing.dedup();
        missing
    }

    fn remove_unreferenced(&self, images: &ImageRegistry) {
        let referenced = images.files();
        let now = self.peers.clock.monotonic_ms();
        let here = self.store.all();
        let mut unreferenced = self.unreferenced.lock().expect("lock is not poisoned");
        unreferenced.retain(|id, _| here.contains(id) && !referenced.contains_key(id));
        for id in here.into_iter().filter(|id| !referenced.contains_key(id)) {
            unreferenced.entry(id).or_insert(now);
        }
        let expired = unreferenced
            .iter()
            .filter(|(_, since)| now.saturating_sub(**since) >= UNREFERENCED_TTL_MS);
        self.store
            .remove_unused(expired.map(|(id, _)| *id).collect(), referenced);
    }

    async fn fetch(&self, id: ImageId, bytes: u64) -> Result<(), ImageFetchError> {
        let mut part = self.store.resume(id).await?;
        for node in self.others() {
            while part.bytes() < bytes {
                if self.registered.borrow().owners(id).next().is_none() {
                    return Err(ImageFetchError::Unreferenced);
                }
                let Some(piece) = self.piece(node, id, part.bytes()).await else {
                    break;
                };
                self.store.set_unavailable(id, false);
                let length = piece.len() as u64;
                part = self.store.write(part, piece).await?;
                metrics::counter!("holdfast_artifacts_bytes_total", "way" => "peer").increment(length);
                tokio::time::sleep(Duration::from_secs_f64(length as f64 / self.store.rate() as f64)).await;
            }
            if part.bytes() >= bytes {
                let actual = self.store.finish(part, Some(id)).await?;
                return if actual == id {
                    Ok(())
                } else {
                    Err(ImageFetchError::DigestMismatch(actual))
                };
            }
        }
        self.store.set_unavailable(id, true);
        Err(ImageFetchError::Unavailable)
    }

    async fn piece(&self, node: NodeId, id: ImageId, offset: u64) -> Option<Bytes> {
        let request = ReadImage {
            id,
            offset,
            bytes: CHUNK_BYTES,
        };
        let piece = self.rpc.node(node, request, PIECE_DEADLINE).await.ok()?;
        piece.0.filter(|bytes| !bytes.is_empty())
    }

    fn others(&self) -> Vec<NodeId> {
        let catalog = self.catalog.borrow().clone();
        let others = catalog.present().map(|(id, _)| id);
        let mut others: Vec<_> = others
            .filter(|id| *id != self.peers.me.node && self.peers.is_connected(*id))
            .collect();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let first = turn % others.len().max(1);
        others.rotate_left(first);
        others
    }
}
