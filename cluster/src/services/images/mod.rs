//! The firmware image service: opens the local image store and keeps it in sync with the catalog. The store is in the
//! top-level `images` module, because request handlers read it.

mod client;
mod sync;

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};

use actors::shell::supervisor::SupervisedTask;

use crate::api::ClusterStartError;
use crate::images::ImageStore;
use crate::node::disk::Stores;
use crate::node::start::StartupEnv;
use crate::node::tasks::{supervised, TaskContext};
use sync::ImageSyncTask;

/// Opens the image store. On a quarantined node, the store has no directory and holds no images.
pub fn open_store(env: &StartupEnv, disk: &Stores, quarantined: bool) -> Result<Arc<ImageStore>, ClusterStartError> {
    let images_dir = (!quarantined).then_some(&*env.config.data_dir);
    ImageStore::open(&*env.machine, images_dir, disk.guard.clone())
        .map(Arc::new)
        .map_err(|source| ClusterStartError::Disk {
            what: "opening the firmware image store".into(),
            source,
        })
}

/// Returns the synchronization task, for the node's supervisor to run.
pub fn start(context: &TaskContext<'_>) -> SupervisedTask {
    let image_sync = Arc::new(ImageSyncTask {
        store: context.peers.service.images.clone(),
        registered: context.watches.images.clone(),
        catalog: context.watches.catalog.clone(),
        peers: context.peers.clone(),
        rpc: context.rpc.clone(),
        unreferenced: Mutex::default(),
        turn: AtomicUsize::new(0),
    });
    supervised!("images", image_sync)
}
