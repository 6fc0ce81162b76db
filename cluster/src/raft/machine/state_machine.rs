//! The state machine that openraft drives: applies entries in chunks, installs and describes snapshots.

use std::io;
use std::sync::{Arc, Mutex};

use actors::wire::codec;
use futures::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use openraft::OptionalSend;

use super::application::{BufferedOps, GroupApplication};
use super::meta::GroupMeta;
use super::shared::GroupShared;
use super::snapshots::snapshot_from_view;
use super::write_back::{lock, MachineCore};
use crate::raft::key_space::KeySpace;
use crate::raft::snapshot::RaftSnapshotPayload;
use crate::raft::types::{payload_len, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::storage::keys::{self, KeyRange};
use crate::storage::{StateBatch, StateOp};

/// Maximum entries applied before yielding.
const CHUNK_ENTRIES_MAX: usize = 256;
/// Maximum payload bytes applied before yielding. A chunk has at least one entry.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;
/// Buffered bytes per group that trigger a write-back.
pub(super) const BUFFERED_BYTES_MAX: usize = 1024 * 1024;

/// The state machine of every group.
pub struct GroupMachine {
    pub(super) shared: Arc<GroupShared>,
    pub(super) core: Arc<Mutex<MachineCore>>,
    apply_seconds: metrics::Histogram,
}

impl GroupMachine {
    pub fn new(shared: Arc<GroupShared>, app: Box<dyn GroupApplication>) -> Self {
        let meta = shared.meta();
        let apply_seconds = metrics::histogram!("holdfast_stage_seconds", "stage" => "apply");
        let core = Arc::new(Mutex::new(MachineCore {
            written: meta.applied,
            write_failed: false,
            meta,
            buffered: BufferedOps::default(),
            app,
        }));
        *shared.core.lock().expect("lock is not poisoned") = Arc::downgrade(&core);
        Self {
            shared,
            core,
            apply_seconds,
        }
    }

    /// Applies `entries`, then sends the responses.
    fn apply_chunk(&mut self, entries: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        if entries.is_empty() {
            return Ok(());
        }
        let started = tokio::time::Instant::now();
        let mut responses = Vec::with_capacity(entries.len());
        {
            let mut core = lock(&self.core);
            for (entry, responder) in entries {
                let (applied, digest) = match core.apply(&self.shared, entry.log_id, &entry.payload) {
                    Err(error) if self.shared.halt.hides(&error) => break,
                    outcome => outcome?,
                };
                self.shared.record_mismatched(entry.log_id.index, &applied);
                if let Some(responder) = responder {
                    responses.push((responder, applied));
                }
                if digest {
                    // The digest must cover exactly the state at the marker's index.
                    core.write_back(&self.shared)?;
                    let (generation, scan) = (core.meta.generation, core.app.canonical_scan());
                    self.shared.start_digest(entry.log_id.index, generation, scan);
                }
            }
            core.app.chunk_applied();
            if core.buffered_bytes() >= BUFFERED_BYTES_MAX {
                core.write_back(&self.shared)?;
            }
            #[cfg(feature = "planted")]
            if actors::planted::is(actors::planted::Planted::AppliedIndexOutsideBatch) {
                let (key, value) = (keys::meta(self.shared.shard), codec::encode(&core.meta));
                let ops = vec![StateOp::Put { key, value }];
                self.shared.write(StateBatch { ops })?;
            }
            self.shared.publish(&core.meta);
        }
        self.apply_seconds.record(started.elapsed().as_secs_f64());
        for (responder, applied) in responses {
            responder.send(applied);
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for GroupMachine {
    type SnapshotData = RaftSnapshotPayload;
    type SnapshotBuilder = MetadataSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let core = lock(&self.core);
        Ok((core.meta.applied, core.meta.membership.clone()))
    }

    async fn apply<Strm>(&mut self, entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut entries = entries.fuse();
        while let Some(first) = entries.next().await {
            let (mut chunk, mut bytes) = (Vec::new(), 0);
            let ready = std::iter::from_fn(|| entries.next().now_or_never().flatten());
            for entry in std::iter::once(first).chain(ready).take(CHUNK_ENTRIES_MAX) {
                let entry = entry?;
                bytes += payload_len(&entry.0.payload);
                chunk.push(entry);
                if bytes >= CHUNK_BYTES_MAX {
                    self.apply_chunk(std::mem::take(&mut chunk))?;
                    bytes = 0;
                    // Yield to other tasks on the arbiter, especially heartbeats.
                    tokio::task::yield_now().await;
                }
            }
            self.apply_chunk(chunk)?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<MetadataSnapshotBuilder> {
        Some(MetadataSnapshotBuilder(self.shared.clone()))
    }

    async fn get_snapshot_builder(&mut self) -> MetadataSnapshotBuilder {
        MetadataSnapshotBuilder(self.shared.clone())
    }

    /// Switches to the received generation, flushes, and only then deletes the old one. A crash leaves either the old
    /// or the new state.
    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: RaftSnapshotPayload) -> io::Result<()> {
        let RaftSnapshotPayload::Received { generation, terms } = data else {
            return Err(io::Error::other("only a received snapshot can be installed"));
        };
        let old = self.replace(meta, generation, terms)?;
        let store = self.shared.store.clone();
        self.shared.background.call(move || store.flush()).await??;
        self.shared.set_durable(self.shared.checkpoint()?);
        let KeyRange { from, to } = KeySpace {
            shard: self.shared.shard,
            generation: old,
        }
        .all();
        self.shared.write(StateBatch {
            ops: vec![StateOp::DeleteRange { from, to }],
        })
    }

    /// A consistent view with its own index, which may be later than the last built snapshot.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<TypeConfig, RaftSnapshotPayload>>> {
        let mut core = lock(&self.core);
        if core.meta.applied.is_none() {
            return Ok(None);
        }
        core.write_back(&self.shared)?;
        Ok(Some(snapshot_from_view(self.shared.store.view(), core.meta.clone())))
    }
}

impl GroupMachine {
    /// Activates `generation` and returns the previous one.
    fn replace(&self, meta: &SnapshotMeta, generation: u32, terms: Vec<(u64, u64)>) -> io::Result<u32> {
        let mut core = lock(&self.core);
        let old = core.meta.generation;
        if generation <= old {
            return Err(io::Error::other(
                "a snapshot was received under a generation that is in use",
            ));
        }
        core.meta = GroupMeta {
            generation,
            applied: meta.last_log_id,
            membership: meta.last_membership.clone(),
            terms,
        };
        // Discard the buffered changes of the old generation.
        core.buffered = BufferedOps::default();
        core.write_failed = true;
        self.shared.write(StateBatch {
            ops: vec![StateOp::Put {
                key: keys::meta(self.shared.shard),
                value: codec::encode(&core.meta),
            }],
        })?;
        core.write_failed = false;
        core.written = core.meta.applied;
        self.shared.publish(&core.meta);
        core.app.reload(generation, None)?;
        Ok(old)
    }
}

/// A snapshot builder that copies nothing. It only reports the durable index, so that openraft can purge the log below
/// it.
pub struct MetadataSnapshotBuilder(Arc<GroupShared>);

impl RaftSnapshotBuilder<TypeConfig> for MetadataSnapshotBuilder {
    type SnapshotData = RaftSnapshotPayload;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<TypeConfig, RaftSnapshotPayload>> {
        let (last_log_id, last_membership) = match self.0.durable() {
            Some((id, membership)) => (Some(id), membership),
            None => (None, StoredMembership::default()),
        };
        let meta = SnapshotMeta {
            last_log_id,
            last_membership,
        };
        Ok(SnapshotOf::<TypeConfig, RaftSnapshotPayload> {
            meta,
            snapshot: RaftSnapshotPayload::MetadataOnly,
        })
    }
}
