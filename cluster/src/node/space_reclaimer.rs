//! Returns the space of deleted rows to the file system. RocksDB compacts in response to writes, and those stop when the
//! disk is nearly full.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::{StopSignal, TaskError};

use super::peers::PeerRegistry;
use crate::aligned_tick;
use crate::background::BackgroundWorker;
use crate::disk::DiskGuard;
use crate::keys::KeyRange;
use crate::storage::reserve::DiskLevel;
use crate::storage::StateStore;

const TICK: Duration = Duration::from_secs(2);

pub struct SpaceReclaimer {
    pub peers: Arc<PeerRegistry>,
    pub state: Arc<dyn StateStore>,
    pub compaction: Arc<BackgroundWorker>,
    pub disk: Arc<DiskGuard>,
}

impl SpaceReclaimer {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let (mut pending, mut has_failed) = (Vec::new(), false);
        loop {
            let round = async {
                aligned_tick::sleep(TICK).await;
                self.reclaim(&mut pending).await
            };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                done = round => if let (false, Err(error)) = (std::mem::replace(&mut has_failed, done.is_err()), done) {
                    tracing::warn!(%error, "failed to free the space of deleted data; will retry");
                }
            }
        }
    }

    /// While space is ample, only replaced and removed replicas are compacted, which rewrites almost nothing.
    async fn reclaim(&self, pending: &mut Vec<KeyRange>) -> io::Result<()> {
        let is_ample = self.disk.level() == DiskLevel::Ample;
        for group in self
            .peers
            .groups()
            .iter()
            .filter(|_| !is_ample && self.disk.can_compact())
        {
            group.shared.write_back()?;
            group.shared.reclaim().await?;
        }
        // A backlog must not grow. One pending range is none: it may be the postponed range of all keys.
        let mut only_generations = is_ample || pending.len() > 1;
        loop {
            // Generations go first, because they free the most space for the least work.
            let deleted = self.state.take_deleted(std::mem::replace(&mut only_generations, true));
            // A compaction keeps what an older view can read.
            let position = self.state.write_position();
            while !deleted.is_empty() && self.state.has_view_before(position) {
                aligned_tick::sleep(TICK).await;
            }
            pending.extend(deleted);
            let Some(range) = pending.last_mut() else { return Ok(()) };
            // The first range after a start covers all keys, and may contain no deletion.
            if range.to == [u8::MAX] && !self.disk.can_rewrite() {
                pending.pop();
                continue;
            }
            if range.to == [u8::MAX] && self.disk.level() == DiskLevel::Ample {
                // Postponed until space is low again.
                return Ok(());
            }
            if !self.disk.can_compact() {
                return Err(io::Error::other(
                    "a compaction would not fit; free some space on the disk",
                ));
            }
            let (state, KeyRange { from, to }) = (self.state.clone(), range.clone());
            match self.compaction.call(move || state.compact(&from, &to)).await?? {
                Some(next) => range.from = next,
                None => drop(pending.pop()),
            }
        }
    }
}
