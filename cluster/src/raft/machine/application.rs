//! The application of a group: takes payloads and returns row changes. Others decide when rows are written.

use std::collections::BTreeMap;
use std::io;

use actors::device::jobs::ExecutionCounts;
use actors::device::{DeviceState, JobId, VersionFloor};
use actors::feed::FeedId;
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use bytes::Bytes;

use super::meta::RaftPosition;
use crate::api::{ConsumerSession, DeadLetterCount, FeedGroup, FeedGroupKey, FeedRun};
use crate::raft::types::ApplyResult;
use crate::storage::keys::{KeyRange, KeySpace};
use crate::storage::{StateBatch, StateOp, StateView};

/// First byte of every payload.
pub const PAYLOAD_APP: u8 = 0;
pub const PAYLOAD_BARRIER: u8 = 1;
pub const PAYLOAD_DIGEST: u8 = 2;
/// Followed by the job whose shares go. From [`actors::level::Level::JOBS`] on.
pub const PAYLOAD_DELETE_JOB: u8 = 3;
/// Followed by what changes the shard's feeds. From [`actors::level::Level::FEEDS`] on.
pub const PAYLOAD_FEED: u8 = 4;
/// Followed by the catalog version that the shard decides with. From [`actors::level::Level::CATALOG_FENCE`] on.
pub const PAYLOAD_CATALOG_VERSION: u8 = 7;
/// The row that keeps the last such version.
pub const CATALOG_VERSION_ROW: &[u8] = b"catalog-version";
/// Followed by the time of a restored shard's first start. From [`actors::level::Level::RESTORE_PAUSE`] on.
pub const PAYLOAD_RENUMBER: u8 = 9;

/// Where a feed ends, as far as it is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedEnd {
    /// The number after its newest record.
    pub end: u64,
    /// What the next record gets; more only after a restore.
    pub next: u64,
    /// Everything before this number is in the store.
    pub stored: u64,
    /// Records from the one asked for on, as far as they are in memory.
    pub buffered: Option<FeedRun>,
}

/// What a group's payloads do. Total and deterministic: an error means that the disk failed.
pub trait GroupApplication: Send + Sync + 'static {
    /// Adds the effect of `payload` (without its first byte) to `rows`, or holds it back until
    /// [`Self::drain`].
    fn apply(&mut self, at: RaftPosition, payload: &Bytes, rows: &mut RowWriter<'_>) -> io::Result<ApplyResult>;

    /// A chunk of entries has been applied.
    fn chunk_applied(&mut self) {}

    /// About how many bytes are held back.
    fn buffered_bytes(&self) -> usize {
        0
    }

    /// Adds everything held back to `rows`, which are written next.
    fn drain(&mut self, _rows: &mut RowWriter<'_>) {}

    /// Called now and then: what was not used since the last time need not be kept in memory.
    fn evict_unused(&mut self) {}

    /// The applied state of a device, if it is at hand. What is held back is.
    fn device(&self, _key: &DeviceKey) -> Option<DeviceState> {
        None
    }

    /// When that one was registered.
    fn registered_at(&self, _key: &DeviceKey) -> Option<Timestamp> {
        None
    }

    /// Registered devices of each tenant.
    fn device_counts(&self) -> BTreeMap<TenantId, u64> {
        BTreeMap::new()
    }

    /// The counters of the tenant's purged devices in this group.
    fn version_floor(&self, _tenant: TenantId) -> Option<VersionFloor> {
        None
    }

    /// Grows whenever a tombstone may have become purgeable. Local to this replica and this process.
    fn tombstones_written(&self) -> u64 {
        0
    }

    /// Shares of a job in this group.
    fn job_counts(&self, _tenant: TenantId, _job: JobId) -> ExecutionCounts {
        ExecutionCounts::default()
    }

    /// Jobs that have shares in this group.
    fn jobs_with_executions(&self) -> Vec<(TenantId, JobId)> {
        Vec::new()
    }

    /// Removes what is left of a job.
    fn delete_job(&mut self, _job: (TenantId, JobId), _rows: &mut RowWriter<'_>) {}

    /// Changes feeds, or how far somebody has read them; says whether it did.
    fn change_feeds(&mut self, _payload: &[u8], _rows: &mut RowWriter<'_>) -> io::Result<bool> {
        Ok(false)
    }

    /// The sizes of the routes' dead-letter lists.
    fn dead_letter_counts(&self) -> Vec<DeadLetterCount> {
        Vec::new()
    }

    /// Moves the next devices of a restored shard to unused numbers; says whether more remain.
    ///
    /// # Errors
    /// The disk failed or holds damaged bytes.
    fn renumber(&mut self, _now: Timestamp, _rows: &mut RowWriter<'_>) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether feeds are written.
    fn has_feeds(&self) -> bool {
        false
    }

    /// Where a feed ends, with up to `bytes_max` bytes of records from `from` on, if they are in memory.
    fn feed_end(&self, _feed: FeedId, _from: u64, _bytes_max: usize) -> FeedEnd {
        FeedEnd::default()
    }

    /// Whether feeds have grown since the last call.
    fn take_feed_appended(&mut self) -> bool {
        false
    }

    /// How far the consumer groups of a tenant have come.
    fn feed_groups(&self, _tenant: TenantId) -> Vec<(FeedGroupKey, FeedGroup)> {
        Vec::new()
    }

    /// How far one of them has.
    fn feed_group(&self, _key: &FeedGroupKey) -> Option<FeedGroup> {
        None
    }

    /// The session that owns a consumer group.
    fn consumer_session(&self, _key: &FeedGroupKey) -> Option<ConsumerSession> {
        None
    }

    /// The consumer groups whose sessions have expired. No TTL starts before `counted_from`.
    fn expired_sessions(&self, _now: Timestamp, _counted_from: Timestamp) -> Vec<FeedGroupKey> {
        Vec::new()
    }

    /// How the rows of a generation are told to a digest.
    fn canonical_scan(&self) -> CanonicalScan {
        row_by_row
    }

    /// The state was replaced by a snapshot; forget what was cached or held back of `generation`'s
    /// predecessor.
    ///
    /// # Errors
    /// The new state cannot be read.
    fn on_snapshot_installed(&mut self, generation: u32) -> io::Result<()>;
}

/// Tells what the rows of a generation say, in an order and a form that do not depend on how one
/// replica happened to lay them out. Keys are whole.
pub type CanonicalScan = fn(&dyn StateView, KeySpace, &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()>;

/// Every row as it lies.
fn row_by_row(view: &dyn StateView, space: KeySpace, visit: &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()> {
    let KeyRange { from, to } = space.all();
    view.scan(&from, &to, &mut |key, value| {
        visit(key, value);
        true
    })
}

/// Collects the row changes of one group's current generation.
pub struct RowWriter<'a> {
    /// Where the keys of its rows begin.
    pub space: KeySpace,
    pub(super) buffered: &'a mut BufferedOps,
}

/// Row changes that are not in the store yet, in order.
#[derive(Default)]
pub(super) struct BufferedOps {
    pub(super) batch: StateBatch,
    pub(super) bytes: usize,
}

impl BufferedOps {
    fn push(&mut self, op: StateOp, bytes: usize) {
        self.batch.ops.push(op);
        self.bytes += bytes;
    }
}

impl RowWriter<'_> {
    /// What `write` changes, as one batch.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn collect(
        space: KeySpace,
        write: impl FnOnce(&mut RowWriter<'_>) -> io::Result<()>,
    ) -> io::Result<StateBatch> {
        let mut buffered = BufferedOps::default();
        write(&mut RowWriter {
            space,
            buffered: &mut buffered,
        })?;
        Ok(buffered.batch)
    }

    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        let bytes = key.len() + value.len();
        self.buffered.push(StateOp::Put { key, value }, bytes);
    }
    pub fn delete(&mut self, key: Vec<u8>) {
        let bytes = key.len();
        self.buffered.push(StateOp::Delete { key }, bytes);
    }
    pub fn delete_range(&mut self, KeyRange { from, to }: KeyRange) {
        let bytes = from.len() + to.len();
        self.buffered.push(StateOp::DeleteRange { from, to }, bytes);
    }
}
