//! The replication state and log of each tenant in one replica.
//!
//! A record is one row, keyed by its byte offset. Recent records stay in memory, where the standby reads them; those
//! that it confirms before the next write-back never reach the store.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, OnceLock};

use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::codec;
use bytes::Bytes;

use super::lineage::LogLineage;
use super::ReplicationRecord;
use crate::api::{LogPosition, ReceiptHistory, ReplicationPage, TenantShard};
use crate::keys::{self, KeyRange, KeySpace};
use crate::raft::machine::{GroupShared, RowWriter};
use crate::shard::rows::invalid;
use crate::state_kinds::RowKind;
use crate::storage::{StateStore, StateView};

/// Stored records that a shard keeps in memory, shared equally by its tenants.
const CACHED_BYTES_MAX: u64 = 4 << 20;

#[derive(Default)]
pub struct TenantLog {
    pub state: TenantShard,
    pub history: ReceiptHistory,
    /// Set by the first [`super::ReplicationCommand::TakeOver`]. It follows the other two fields in their row.
    pub lineage: Option<LogLineage>,
    /// Receives the digest at `state.marker`.
    pub digest: Arc<OnceLock<u128>>,
    /// The last records with their offsets.
    tail: VecDeque<(u64, Bytes)>,
    /// The records from here on are not in the store.
    stored_to: u64,
    is_dirty: bool,
}

impl TenantLog {
    pub fn append(&mut self, record: &ReplicationRecord) {
        let encoded = Bytes::from(codec::encode(record));
        let offset = self.state.end.offset;
        let tail_end = self.tail.back().map_or(offset, |(at, last)| at + last.len() as u64);
        assert_eq!(tail_end, offset, "the records of a log are contiguous");
        self.state.end.offset += encoded.len() as u64;
        self.tail.push_back((offset, encoded));
    }

    /// Deletes the records that start before `offset`.
    pub fn trim(&mut self, tenant: TenantId, offset: u64, rows: &mut RowWriter<'_>) {
        let (from, to) = (self.state.retained_from, offset.min(self.state.end.offset));
        let uncached_to = self.tail_start().min(to);
        if from < uncached_to {
            rows.delete_range(rows.space.replication_records(tenant, from, uncached_to));
        }
        // Frequent range deletions would slow down all reads.
        while let Some((offset, _)) = self.tail.pop_front_if(|(offset, _)| *offset < to) {
            if offset < self.stored_to {
                rows.delete(rows.space.replication_record(tenant, offset));
            }
        }
        self.state.retained_from = from.max(to);
    }

    /// Deletes all records and continues at `end`.
    pub fn restart(&mut self, tenant: TenantId, end: LogPosition, rows: &mut RowWriter<'_>) {
        self.trim(tenant, u64::MAX, rows);
        self.skip_to(end);
        self.lineage.iter_mut().for_each(LogLineage::forget_log);
    }

    /// While the shard has yet to recover the other stamp's writes: the time since which the stamps differ.
    pub fn diverged_at(&self) -> Option<Timestamp> {
        let mark = self.state.recovery.and(self.state.failover)?;
        Some(self.lineage.as_ref().map_or(mark.at, |it| it.divergence.1))
    }

    /// Moves the end of a log without records.
    pub fn skip_to(&mut self, end: LogPosition) {
        assert!(self.tail.is_empty(), "only a log without records skips offsets");
        (self.state.end, self.state.retained_from, self.stored_to) = (end, end.offset, end.offset);
    }

    /// `None` if the first record is only in the store.
    pub fn tail(&self, from: u64, bytes_max: usize) -> Option<ReplicationPage> {
        if from < self.tail_start() {
            return None;
        }
        let mut page = PageBuilder::new(self.state.end, bytes_max);
        let first = self.tail.partition_point(|(offset, _)| *offset < from);
        let _ = self
            .tail
            .range(first..)
            .all(|(offset, record)| page.push(*offset, record.clone()));
        Some(page.page)
    }

    fn tail_start(&self) -> u64 {
        self.tail.front().map_or(self.state.end.offset, |(offset, _)| *offset)
    }

    pub fn summary(&self) -> TenantShard {
        TenantShard {
            digest: self.digest.get().copied(),
            ..self.state.clone()
        }
    }
}

/// Pages end at the same record whether they are read from memory or from the store. Recovery depends on that.
struct PageBuilder {
    page: ReplicationPage,
    remaining: usize,
}

impl PageBuilder {
    fn new(end: LogPosition, bytes_max: usize) -> Self {
        let page = ReplicationPage {
            start: end,
            records: Vec::new(),
        };
        Self {
            page,
            remaining: bytes_max,
        }
    }

    /// Returns whether there is room for another record.
    fn push(&mut self, offset: u64, record: Bytes) -> bool {
        if self.page.records.is_empty() {
            self.page.start.offset = offset;
        }
        self.remaining = self.remaining.saturating_sub(record.len());
        self.page.records.push(record);
        self.remaining > 0
    }
}

#[derive(Default)]
pub struct TenantLogs {
    logs: BTreeMap<TenantId, TenantLog>,
    /// An upper bound of the records that are not in the store.
    buffered_bytes: usize,
    has_new_records: bool,
}

impl TenantLogs {
    pub fn read(store: &dyn StateStore, space: KeySpace) -> io::Result<Self> {
        let KeyRange { from, to } = space.range(RowKind::ReplicationState);
        let mut rows = Vec::new();
        store.view().scan(&from, &to, &mut |key, value| {
            let tenant = codec::decode(keys::after_kind(key, RowKind::ReplicationState).unwrap_or_default());
            rows.push((tenant, decode_state(value)));
            true
        })?;
        let mut all = Self::default();
        for (tenant, row) in rows {
            let (state, history, lineage) = row?;
            let log = TenantLog {
                stored_to: state.end.offset,
                state,
                history,
                lineage,
                ..TenantLog::default()
            };
            all.logs.insert(tenant.map_err(invalid)?, log);
        }
        Ok(all)
    }

    pub fn get(&self, tenant: TenantId) -> Option<&TenantLog> {
        self.logs.get(&tenant)
    }

    /// Creates the state if necessary, and marks it as changed.
    pub fn update(&mut self, tenant: TenantId) -> &mut TenantLog {
        let log = self.logs.entry(tenant).or_default();
        log.is_dirty = true;
        log
    }

    /// The tenant's log must be empty.
    pub fn remove(&mut self, tenant: TenantId, rows: &mut RowWriter<'_>) {
        self.logs.remove(&tenant);
        rows.delete(state_row(rows.space, tenant));
    }

    pub fn accepts_writes(&self, tenant: TenantId) -> bool {
        self.get(tenant).is_none_or(|log| log.state.role.accepts_writes())
    }

    /// Appends a change that was just applied, if the tenant has a standby.
    pub fn record(&mut self, tenant: TenantId, record: impl FnOnce() -> ReplicationRecord) {
        if self.get(tenant).is_some_and(|log| log.state.role.has_log()) {
            let log = self.update(tenant);
            let before = log.state.end.offset;
            log.append(&record());
            self.buffered_bytes += (log.state.end.offset - before) as usize;
            self.has_new_records = true;
        }
    }

    pub fn summaries(&self) -> BTreeMap<TenantId, TenantShard> {
        self.logs.iter().map(|(tenant, log)| (*tenant, log.summary())).collect()
    }

    /// [`TenantLog::diverged_at`] of each tenant that has it.
    pub fn divergences(&self) -> BTreeMap<TenantId, Timestamp> {
        let all = self.logs.iter();
        all.filter_map(|(tenant, log)| Some((*tenant, log.diverged_at()?)))
            .collect()
    }

    pub fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }

    /// Whether records were appended since the last call.
    pub fn take_appended(&mut self) -> bool {
        std::mem::take(&mut self.has_new_records)
    }

    pub fn drain(&mut self, rows: &mut RowWriter<'_>) {
        self.buffered_bytes = 0;
        let cached_max = CACHED_BYTES_MAX / self.logs.len().max(1) as u64;
        for (tenant, log) in self.logs.iter_mut().filter(|(_, log)| log.is_dirty) {
            let (end, first) = (
                log.state.end.offset,
                log.tail.partition_point(|(at, _)| *at < log.stored_to),
            );
            for (offset, record) in log.tail.range(first..) {
                rows.put(rows.space.replication_record(*tenant, *offset), record.to_vec());
            }
            while log
                .tail
                .pop_front_if(|(offset, _)| end - *offset > cached_max)
                .is_some()
            {}
            (log.stored_to, log.is_dirty) = (end, false);
            let mut row = codec::encode(&(&log.state, &log.history));
            log.lineage.iter().for_each(|it| codec::encode_into(&mut row, it));
            rows.put(state_row(rows.space, *tenant), row);
        }
    }
}

fn state_row(space: KeySpace, tenant: TenantId) -> Vec<u8> {
    space.key_with(RowKind::ReplicationState, &[&codec::encode(&tenant)])
}

/// # Errors
/// A disk read failed or the data is corrupt; `NotFound` if the tenant was never replicated.
pub fn stored_state(
    view: &dyn StateView,
    space: KeySpace,
    tenant: TenantId,
) -> io::Result<(TenantShard, ReceiptHistory)> {
    let row = view.get(&state_row(space, tenant))?.ok_or(io::ErrorKind::NotFound)?;
    decode_state(&row).map(|(state, history, _)| (state, history))
}

fn decode_state(row: &[u8]) -> io::Result<(TenantShard, ReceiptHistory, Option<LogLineage>)> {
    let ((state, history), used) = codec::decode_prefix(row).map_err(invalid)?;
    let lineage = (used < row.len()).then(|| codec::decode(&row[used..]));
    Ok((state, history, lineage.transpose().map_err(invalid)?))
}

/// Reads about `bytes_max` bytes of the records that start at `from` or later. Blocks.
pub fn stored_page(shared: &GroupShared, tenant: TenantId, from: u64, bytes_max: usize) -> io::Result<ReplicationPage> {
    let (space, view) = shared.pinned()?;
    let (state, _) = stored_state(&*view, space, tenant)?;
    let mut page = PageBuilder::new(state.end, bytes_max);
    let KeyRange { from, to } = space.replication_records(tenant, from.max(state.retained_from), u64::MAX);
    view.scan(&from, &to, &mut |key, value| {
        let offset = key.last_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        page.push(offset, Bytes::copy_from_slice(value))
    })?;
    Ok(page.page)
}
