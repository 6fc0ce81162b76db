//! Returns the space of deleted rows to the file system. RocksDB compacts in response to writes, and those stop when the
//! disk is nearly full or the devices are silent.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::shell::supervisor::{StopSignal, TaskError};
use tokio::time::Instant;

use super::expired_space::{ExpiredSpace, ReplicaTotals, CHECK_INTERVAL};
use super::peers::PeerRegistry;
use crate::aligned_tick;
use crate::background::BackgroundWorker;
use crate::disk::DiskGuard;
use crate::keys::{KeyRange, KeySpace};
use crate::storage::keys::{prefixed, SHARD};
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
        let mut expired = ExpiredSpace::default();
        let mut check_at = Instant::now();
        let mut counted_position = 0;
        loop {
            let round = async {
                aligned_tick::sleep(TICK).await;
                self.reclaim(&mut pending).await?;
                if Instant::now() < check_at {
                    return Ok(());
                }
                check_at = Instant::now() + CHECK_INTERVAL;
                let position = self.state.write_position();
                if std::mem::replace(&mut counted_position, position) != position {
                    expired.record(self.read_totals().await?);
                }
                self.queue_expired(&mut expired, &mut pending).await
            };
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                done = round => if let (false, Err(error)) = (std::mem::replace(&mut has_failed, done.is_err()), done) {
                    tracing::warn!(%error, "failed to free the space of deleted data; will retry");
                }
            }
        }
    }

    async fn read_totals(&self) -> io::Result<BTreeMap<KeySpace, ReplicaTotals>> {
        let mut replicas: Vec<_> = self.peers.groups().iter().map(|group| group.shared.clone()).collect();
        replicas.retain(|shared| shared.shard != ShardId::CATALOG);
        let read = move || -> io::Result<BTreeMap<KeySpace, ReplicaTotals>> {
            replicas.iter().map(|shared| ReplicaTotals::read(shared)).collect()
        };
        self.compaction.call(read).await?
    }

    /// Queues all rows if retention has deleted enough of them. On a low disk, every deletion is compacted anyway.
    async fn queue_expired(&self, expired: &mut ExpiredSpace, pending: &mut Vec<KeyRange>) -> io::Result<()> {
        let file_bytes = self.state.compaction_load().stored_bytes;
        if !expired.take_compaction(file_bytes) || self.disk.level() != DiskLevel::Ample {
            return Ok(());
        }
        tracing::debug!(
            file_bytes,
            "compacting the state store to free the space of expired telemetry"
        );
        pending.push(prefixed(vec![SHARD]));
        for group in self.peers.groups() {
            group.shared.reclaim().await?;
        }
        self.wait_for_older_views().await;
        Ok(())
    }

    /// A compaction keeps what an older view can read.
    async fn wait_for_older_views(&self) {
        let position = self.state.write_position();
        while self.state.has_view_before(position) {
            aligned_tick::sleep(TICK).await;
        }
    }

    /// Compacts `pending` and the deleted ranges. While space is ample, the latter are only replaced and removed
    /// replicas, which rewrites almost nothing.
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
            if !deleted.is_empty() {
                self.wait_for_older_views().await;
            }
            pending.extend(deleted);
            let Some(range) = pending.last_mut() else { return Ok(()) };
            // The range of `queue_expired` is mostly live data, and must not use up the remaining space.
            let has_room = self.disk.level() == DiskLevel::Ample && self.disk.can_rewrite();
            if range.to == prefixed(vec![SHARD]).to && !has_room {
                pending.pop();
                continue;
            }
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
