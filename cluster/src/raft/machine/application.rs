//! The interface between a Raft group and its application, which turns payloads into row changes. The state machine
//! decides when rows are written.

use crate::api::{ReceiptHistory, ReplicationPage, TenantShard};
use std::collections::BTreeMap;
use std::io;

use actors::device::jobs::ExecutionCounts;
use actors::device::{DeviceState, JobId, VersionFloor};
use actors::feed::FeedId;
use actors::id::{DeviceKey, TenantId};
use actors::time::Timestamp;
use bytes::Bytes;

use super::meta::RaftPosition;
use crate::api::{ConsumerSession, DeadLetterCount, ErasureStep, FeedGroup, FeedGroupKey, FeedRun};
use crate::raft::types::ApplyResult;
use crate::storage::keys::{KeyRange, KeySpace};
use crate::storage::{StateBatch, StateOp, StateView};

/// First byte of every payload.
pub const PAYLOAD_APP: u8 = 0;
pub const PAYLOAD_BARRIER: u8 = 1;
pub const PAYLOAD_DIGEST: u8 = 2;
/// Followed by the job whose executions are deleted. Requires [`actors::level::Level::JOBS`].
pub const PAYLOAD_DELETE_JOB: u8 = 3;
/// Followed by a feed change. Requires [`actors::level::Level::FEEDS`].
pub const PAYLOAD_FEED: u8 = 4;
/// Followed by the catalog version that the shard uses for decisions. Requires [`actors::level::Level::CATALOG_FENCE`].
pub const PAYLOAD_CATALOG_VERSION: u8 = 7;
/// The row that stores the latest such version.
pub const CATALOG_VERSION_ROW: &[u8] = b"catalog-version";
/// Followed by the time of a restored shard's first start. Requires [`actors::level::Level::RESTORE_PAUSE`].
pub const PAYLOAD_RENUMBER: u8 = 9;
/// Followed by an [`ErasureStep`]. Requires [`actors::level::Level::DATA_ERASURE`].
pub const PAYLOAD_ERASURE: u8 = 10;
/// Followed by a [`StoreAccess`] byte and a replication command. Requires [`actors::level::Level::STAMPS`].
pub const PAYLOAD_REPLICATION: u8 = 11;
/// Kind 12, followed by another payload in compressed form. Requires [`actors::level::Level::COMPRESSED_ENTRIES`].
pub const PAYLOAD_COMPRESSED: u8 = crate::storage::compression::MARKER;

/// How a replication command uses the state store. The numbers are part of the log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreAccess {
    /// Like an application payload.
    Buffered = 0,
    /// The store contains all earlier changes, and the command's own changes are written at once.
    Current = 1,
    /// Like `Current`. The command bypasses the application's caches, which are then read again.
    Rewrite = 2,
}

/// The applied end of a feed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedEnd {
    /// The offset after its newest record.
    pub end: u64,
    /// The next record's offset. Greater than `end` only after a restore.
    pub next: u64,
    /// All records before this offset are in the store.
    pub stored: u64,
    /// In-memory records, starting at the requested offset.
    pub buffered: Option<FeedRun>,
}

/// Applies a group's payloads. Must be total and deterministic: an error means that the disk failed, or that
/// the payload is [`super::undecodable`].
pub trait GroupApplication: Send + Sync + 'static {
    /// Adds the effect of `payload` (without its first byte) to `rows`, or buffers it until [`Self::drain`].
    fn apply(&mut self, at: RaftPosition, payload: &Bytes, rows: &mut RowWriter<'_>) -> io::Result<ApplyResult>;

    /// Called after each chunk of entries.
    fn chunk_applied(&mut self) {}

    /// Approximate number of buffered bytes.
    fn buffered_bytes(&self) -> usize {
        0
    }

    /// Adds all buffered changes to `rows`, which are written next.
    fn drain(&mut self, _rows: &mut RowWriter<'_>) {}

    /// Evicts cached data that has not been used since the previous call.
    fn evict_unused(&mut self) {}

    /// The applied state of a device, if it is in memory. Devices with buffered changes always are.
    fn device(&self, _key: &DeviceKey) -> Option<DeviceState> {
        None
    }

    /// The registration time of a device that is in memory.
    fn registered_at(&self, _key: &DeviceKey) -> Option<Timestamp> {
        None
    }

    /// The number of registered devices per tenant.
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

    /// A job's execution counts in this group.
    fn job_counts(&self, _tenant: TenantId, _job: JobId) -> ExecutionCounts {
        ExecutionCounts::default()
    }

    /// The jobs that have executions in this group.
    fn jobs_with_executions(&self) -> Vec<(TenantId, JobId)> {
        Vec::new()
    }

    /// Deletes a job's remaining data.
    fn delete_job(&mut self, _job: (TenantId, JobId), _rows: &mut RowWriter<'_>) {}

    /// Applies a change to feeds or consumer offsets and returns whether it was accepted.
    fn change_feeds(&mut self, _payload: &[u8], _rows: &mut RowWriter<'_>) -> io::Result<bool> {
        Ok(false)
    }

    /// Applies a step of an erasure and returns whether it was accepted. The store contains all earlier changes.
    fn erase(&mut self, _step: ErasureStep, _rows: &mut RowWriter<'_>) -> io::Result<bool> {
        Ok(false)
    }

    /// Applies a replication command and returns whether it was accepted.
    fn replicate(&mut self, _at: RaftPosition, _command: &[u8], _rows: &mut RowWriter<'_>) -> io::Result<bool> {
        Ok(false)
    }

    /// The state of the tenants that are or were replicated.
    fn tenant_shards(&self) -> BTreeMap<TenantId, TenantShard> {
        BTreeMap::new()
    }

    /// The state of one of them, with its history.
    fn tenant_shard(&self, _tenant: TenantId) -> Option<(TenantShard, ReceiptHistory)> {
        None
    }

    /// About `bytes_max` bytes of a tenant's replication log from `from` on; `None` if only the store has them.
    fn replication_tail(&self, _tenant: TenantId, _from: u64, _bytes_max: usize) -> Option<ReplicationPage> {
        None
    }

    /// The sizes of the routes' dead-letter lists.
    fn dead_letter_counts(&self) -> Vec<DeadLetterCount> {
        Vec::new()
    }

    /// Moves the next devices of a restored shard to unused numbers and returns whether more remain.
    fn renumber(&mut self, _now: Timestamp, _rows: &mut RowWriter<'_>) -> io::Result<bool> {
        Ok(false)
    }

    /// Whether usage is counted.
    fn is_metered(&self) -> bool {
        false
    }

    /// Whether feeds are written.
    fn has_feeds(&self) -> bool {
        false
    }

    /// A feed's end offsets, with up to `bytes_max` bytes of in-memory records starting at `from`.
    fn feed_end(&self, _feed: FeedId, _from: u64, _bytes_max: usize) -> FeedEnd {
        FeedEnd::default()
    }

    /// Whether feeds or replication logs have grown since the last call.
    fn take_feed_appended(&mut self) -> bool {
        false
    }

    /// The committed offsets of a tenant's consumer groups.
    fn feed_groups(&self, _tenant: TenantId) -> Vec<(FeedGroupKey, FeedGroup)> {
        Vec::new()
    }

    /// The committed offsets of one consumer group.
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

    /// The function that feeds a generation's rows to a digest.
    fn canonical_scan(&self) -> CanonicalScan {
        row_by_row
    }

    /// Called after a snapshot replaced the state. Must discard all cached and buffered data of the previous
    /// generation.
    fn on_snapshot_installed(&mut self, generation: u32) -> io::Result<()>;
}

/// Visits a generation's rows, with full keys, in a canonical order and form that is independent of the replica's
/// physical layout.
pub type CanonicalScan = fn(&dyn StateView, KeySpace, &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()>;

/// Visits every row as stored.
fn row_by_row(view: &dyn StateView, space: KeySpace, visit: &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()> {
    let KeyRange { from, to } = space.all();
    view.scan(&from, &to, &mut |key, value| {
        visit(key, value);
        true
    })
}

/// Collects the row changes of one group's current generation.
pub struct RowWriter<'a> {
    /// The key prefix of the generation.
    pub space: KeySpace,
    pub(super) buffered: &'a mut BufferedOps,
}

/// Ordered row changes that have not been written to the store.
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
    /// Collects the changes made by `write` into one batch.
    ///
    /// # Errors
    /// Returns the error of `write`.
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
    pub fn apply(&mut self, op: StateOp) {
        match op {
            StateOp::Put { key, value } => self.put(key, value),
            StateOp::Delete { key } => self.delete(key),
            StateOp::DeleteRange { from, to } => self.delete_range(KeyRange { from, to }),
        }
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
