//! Manages the cluster's feature level. Every node follows it, and the catalog leader raises it once all members
//! support a higher one.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::sync::watch;

use super::peers::PeerRegistry;
use crate::catalog::{write_catalog, Catalog, CatalogCommand};
use crate::storage::identity::DirIdentity;

/// How long all members must support a level before it is activated. Rollback is possible until then.
pub const ROLLBACK_WINDOW: Duration = Duration::from_secs(24 * 3600);
const TICK: Duration = Duration::from_secs(1);

pub struct FeatureLevelTask {
    pub peers: Arc<PeerRegistry>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub level: watch::Receiver<Level>,
    pub dir: PathBuf,
    /// The higher level that all members support, and when this node first saw that as catalog leader.
    pub supported_since: Mutex<Option<(Level, u64)>>,
}

impl FeatureLevelTask {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut level = self.level.clone();
        loop {
            let now = *level.borrow_and_update();
            self.follow(now)?;
            self.raise().await;
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = level.changed() => changed?,
                () = crate::aligned_tick::sleep(TICK) => {}
            }
        }
    }

    /// Records the level in the data directory before using it, so that older versions refuse to open the directory.
    fn follow(&self, level: Level) -> Result<(), TaskError> {
        if level > self.peers.router.level.get() {
            DirIdentity::mark_level(&self.dir, level)?;
            self.peers.router.level.raise(level);
            tracing::info!(%level, "cluster feature level raised");
        }
        metrics::gauge!("holdfast_feature_level").set(f64::from(level.0));
        Ok(())
    }

    async fn raise(&self) {
        let group = self.peers.service.catalog.get().filter(|group| group.leads());
        let next = self.catalog.borrow().common_level();
        let (Some(group), true) = (group, next > *self.level.borrow()) else {
            return *self.lock() = None;
        };
        let now = self.peers.clock.monotonic_ms();
        let since = match &mut *self.lock() {
            Some((level, since)) if *level == next => *since,
            other => {
                *other = Some((next, now));
                now
            }
        };
        if u128::from(now.saturating_sub(since)) >= ROLLBACK_WINDOW.as_millis() {
            if let Err(error) = write_catalog(group, &CatalogCommand::RaiseLevel(next)).await {
                tracing::debug!(?error, "failed to raise the feature level; will retry");
            }
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(Level, u64)>> {
        self.supported_since.lock().expect("lock is not poisoned")
    }
}
