//! Keeps a copy of the buffer's heads in a small file. A damaged store cannot tell how many records it has lost, nor
//! which numbers the records after a lost log entry had.
//!
//! The file is not synced. An older copy is as valid as the newest, and the log has the entries that follow it.

use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actors::shell::supervisor::{StopSignal, TaskError};
use actors::wire::codec;

use super::SHARD;
use crate::api::OutboxHeads;
use crate::background::BackgroundWorker;
use crate::node::peers::PeerRegistry;
use crate::raft::machine::{GroupMeta, GroupShared};
use crate::shard::apply::ShardApply;
use crate::storage::{file, sealed};

pub const FILE: &str = "buffer";
/// Fixed, so that the file can be overwritten in place.
const FILE_BYTES: usize = 1024;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The heads after the log entry `index`.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferCheckpoint {
    pub index: u64,
    pub heads: OutboxHeads,
}

impl BufferCheckpoint {
    /// The indexes cannot tell, because the stored index and the stored heads are separate rows.
    pub fn has_later_heads_than(&self, other: &Self) -> bool {
        // None of these decreases between two repairs.
        let progress = |heads: &OutboxHeads| {
            let positions = heads.queues.iter().map(|queue| queue.start + queue.end);
            positions.sum::<u64>() + heads.uploaded + heads.dropped
        };
        progress(&self.heads) > progress(&other.heads)
    }
}

/// `None` if the file is missing or damaged.
pub fn read(dir: &Path) -> Option<BufferCheckpoint> {
    let body = file::read(&dir.join(FILE)).ok()??;
    let ((index, row), _): ((u64, Vec<u8>), _) = codec::decode_prefix(&body).ok()?;
    let heads = OutboxHeads::decode_row(&row).ok()?;
    Some(BufferCheckpoint { index, heads })
}

fn write(dir: &Path, checkpoint: &BufferCheckpoint) -> io::Result<()> {
    let mut body = codec::encode(&(checkpoint.index, checkpoint.heads.encode_row()));
    body.resize(FILE_BYTES - sealed::OVERHEAD, 0);
    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).open(dir.join(FILE))?;
    file.write_all_at(&sealed::seal_raw(&body), 0)?;
    file.set_len(FILE_BYTES as u64)
}

fn current(shared: &GroupShared) -> Option<BufferCheckpoint> {
    shared.with_application(|shard: &mut ShardApply| BufferCheckpoint {
        index: shared.with_meta(GroupMeta::applied_index),
        heads: shard.outbox_mut().heads(),
    })
}

pub struct BufferCheckpointTask {
    pub peers: Arc<PeerRegistry>,
    pub worker: Arc<BackgroundWorker>,
    pub dir: PathBuf,
}

impl BufferCheckpointTask {
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        // While the log is replayed, the file is ahead of the state.
        let known_index = read(&self.dir).map_or(0, |known| known.index);
        tokio::select! {
            biased;
            () = stop.stopped() => {}
            ended = self.follow(known_index) => return ended,
        }
        if let Some(shared) = self.shard() {
            self.save(&shared, known_index).await;
        }
        Ok(())
    }

    fn shard(&self) -> Option<Arc<GroupShared>> {
        let group = self.peers.groups().into_iter().find(|group| group.shard == SHARD)?;
        Some(group.shared.clone())
    }

    async fn follow(&self, known_index: u64) -> Result<(), TaskError> {
        let shared = loop {
            match self.shard() {
                Some(shared) => break shared,
                None => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        let mut changes = shared.published().outbox.subscribe();
        loop {
            changes.mark_unchanged();
            self.save(&shared, known_index).await;
            tokio::time::sleep(INTERVAL_MIN).await;
            changes.changed().await?;
        }
    }

    async fn save(&self, shared: &GroupShared, known_index: u64) {
        let dir = self.dir.clone();
        if let Some(checkpoint) = current(shared).filter(|it| it.index >= known_index) {
            if let Ok(Err(error)) = self.worker.call(move || write(&dir, &checkpoint)).await {
                tracing::debug!(%error, "failed to write the checkpoint of the buffer");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outdated_row_is_recognized_despite_a_later_index() {
        let checkpoint = |index, end, uploaded| {
            let mut heads = OutboxHeads {
                uploaded,
                ..OutboxHeads::default()
            };
            heads.queues[2].end = end;
            BufferCheckpoint { index, heads }
        };
        let file = checkpoint(53, 400, 200);
        for (end, uploaded, is_outdated) in [(360, 200, true), (400, 0, true), (400, 200, false), (410, 200, false)] {
            assert_eq!(file.has_later_heads_than(&checkpoint(55, end, uploaded)), is_outdated);
        }
    }
}
