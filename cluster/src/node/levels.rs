//! Keeps the cluster's feature level: this node follows it, and where the catalog is led it is raised once every
//! member speaks a higher one.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::sync::watch;

use super::peers::Peers;
use crate::catalog::{write_catalog, Catalog, CatalogCommand};
use crate::storage::identity::Identity;

/// How long all members must have spoken a level before it is used: until then, the former version can come back.
pub const WAY_BACK: Duration = Duration::from_secs(24 * 3600);
const TICK: Duration = Duration::from_secs(1);

pub struct Levels {
    pub peers: Arc<Peers>,
    pub catalog: watch::Receiver<Arc<Catalog>>,
    pub level: watch::Receiver<Level>,
    pub dir: PathBuf,
    /// Since when this node, as the catalog's leader, sees all members speak a higher level; and which.
    pub spoken: Mutex<Option<(Level, u64)>>,
}

impl Levels {
    /// # Errors
    /// The data directory cannot be marked.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let mut level = self.level.clone();
        loop {
            let now = *level.borrow_and_update();
            self.follow(now)?;
            self.raise().await;
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = level.changed() => changed?,
                () = crate::grid::sleep(TICK) => {}
            }
        }
    }

    /// The directory first: from now on, a version that does not know the level must not open it.
    fn follow(&self, level: Level) -> Result<(), TaskError> {
        if level > self.peers.router.level.get() {
            Identity::mark_level(&self.dir, level)?;
            self.peers.router.level.raise(level);
            tracing::info!(%level, "the cluster has gone on to a higher feature level");
        }
        metrics::gauge!("holdfast_feature_level").set(f64::from(level.0));
        Ok(())
    }

    async fn raise(&self) {
        let group = self.peers.service.catalog.get().filter(|group| group.leads());
        let next = self.catalog.borrow().spoken();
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
        if u128::from(now.saturating_sub(since)) >= WAY_BACK.as_millis() {
            if let Err(error) = write_catalog(group, &CatalogCommand::Raise(next)).await {
                tracing::debug!(?error, "the feature level is not raised yet");
            }
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<(Level, u64)>> {
        self.spoken.lock().expect("no holder of this lock panics")
    }
}
