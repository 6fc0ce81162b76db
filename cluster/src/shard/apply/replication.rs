//! Applies [`ReplicationCommand`]s: changes of role, the records of another stamp's log, and the rows of a first copy.

use std::io;
use std::sync::atomic::Ordering;

use actors::device::FailoverMark;
use actors::id::TenantId;
use actors::time::Timestamp;
use actors::wire::codec;

use super::{ItemOutcome, ShardApply};
use crate::api::{CopyProgress, LogPosition, ReceiptHistory, ReplicationPage, ShardRole, TenantShard};
use crate::raft::machine::{RaftPosition, RowWriter};
use crate::shard::batch_reader::BatchReader;
use crate::shard::replication::split::ShardSplit;
use crate::shard::replication::{
    rows as tenant_rows, split_copy, CopyPage, ReplicationCommand, ReplicationRecord, RoleChange, SnapshotHeader,
};
use crate::state_kinds::InReplication;

/// The items of one tenant in one log entry.
#[derive(Default)]
pub(super) struct AppliedItems {
    at: RaftPosition,
    time: Timestamp,
    positions: Vec<u32>,
    items: Vec<u8>,
}

impl AppliedItems {
    pub(super) fn push(&mut self, (at, position): (RaftPosition, u32), time: Timestamp, encoded: &[u8]) {
        (self.at, self.time) = (at, self.time.max(time));
        self.positions.push(position);
        self.items.extend_from_slice(encoded);
    }
}

impl ShardApply {
    pub(super) fn record_items(&mut self, tenant: TenantId, applied: AppliedItems) {
        let AppliedItems {
            at,
            time,
            positions,
            items,
        } = applied;
        self.note_write(tenant, at, time);
        self.tables
            .logs
            .record(tenant, || ReplicationRecord::Items { at, positions, items });
    }

    fn note_write(&mut self, tenant: TenantId, at: RaftPosition, time: Timestamp) {
        let log = self.tables.logs.update(tenant);
        log.history.extend(at.term, at.index, at.index);
        log.state.written_at = log.state.written_at.max(time);
    }

    /// Returns whether the command was accepted.
    pub(super) fn apply_replication(
        &mut self,
        at: RaftPosition,
        tenant: TenantId,
        command: ReplicationCommand,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<bool> {
        let state = self
            .tables
            .logs
            .get(tenant)
            .map(|log| log.state.clone())
            .unwrap_or_default();
        let is_standby = state.role == ShardRole::Standby;
        match command {
            ReplicationCommand::SetRole(change) => {
                let is_accepted = self.set_role(at, (tenant, &state), (change, None), rows);
                return self.note_failover(tenant, &state, rows).map(|()| is_accepted);
            }
            ReplicationCommand::TakeOver(change, time) => {
                let is_accepted = self.set_role(at, (tenant, &state), (change, Some(time)), rows);
                return self.note_failover(tenant, &state, rows).map(|()| is_accepted);
            }
            ReplicationCommand::Trim(before) if state.role.has_log() && before.timeline == state.end.timeline => {
                self.tables.logs.update(tenant).trim(tenant, before.offset, rows);
            }
            ReplicationCommand::MarkDigest(time) if state.role == ShardRole::Source && state.marker.1 < time => {
                self.start_digest(tenant, (state.end.offset, time), rows);
                self.tables
                    .logs
                    .record(tenant, || ReplicationRecord::DigestMarker(time));
            }
            ReplicationCommand::Apply { epoch, page, split }
                if is_standby
                    && state.copy.is_none()
                    && !state.has_diverged
                    && (epoch, page.start) == (state.epoch, state.end) =>
            {
                self.apply_page(tenant, &page, split, rows)?;
            }
            ReplicationCommand::Reset { revision, end }
                if is_standby && (revision, end) == (state.revision, state.end) =>
            {
                self.start_deletion(tenant, rows);
            }
            ReplicationCommand::DeleteRows => match &state.copy {
                Some(CopyProgress::Deleting(from)) => self.delete_rows((tenant, &state), from, rows)?,
                _ => return Ok(false),
            },
            ReplicationCommand::CopyRows { after, page } if is_standby && state.copy.as_ref() == Some(&after) => {
                return Ok(self.copy_rows(tenant, *page, rows));
            }
            ReplicationCommand::Recovered { from, to, through } if state.recovery == Some(from) => {
                let log = self.tables.logs.update(tenant);
                log.state.recovery = to;
                if let Some(lineage) = &mut log.lineage {
                    lineage.note(to.unwrap_or(from));
                    log.history.set_recovered_in_epoch(through);
                } else {
                    log.history.set_recovered(through);
                }
            }
            ReplicationCommand::Resync { revision, end }
                if is_standby && (revision, end) == (state.revision, state.end) =>
            {
                return Ok(self.start_resync((tenant, &state), rows));
            }
            ReplicationCommand::Stage { end, after, page }
                if end == state.end && state.copy.as_ref() == Some(&after) =>
            {
                return Ok(self.stage((tenant, &state), *page, rows));
            }
            ReplicationCommand::Install { after } if state.copy.as_ref() == Some(&after) => {
                return self.install_staged((tenant, &state), rows);
            }
            ReplicationCommand::MarkDiverged(end) if is_standby && state.copy.is_none() && end == state.end => {
                self.tables.logs.update(tenant).state.has_diverged = true;
            }
            ReplicationCommand::Detach => {
                self.discard_staged(tenant, rows);
                let log = self.tables.logs.update(tenant);
                log.restart(tenant, LogPosition::default(), rows);
                log.lineage = None;
                log.state = TenantShard {
                    epoch: state.epoch + u64::from(is_standby),
                    ..TenantShard::default()
                };
                self.role_changes.fetch_add(1, Ordering::Release);
            }
            ReplicationCommand::Forget if state.role == ShardRole::Local => {
                self.tables.logs.remove(tenant, rows);
                self.role_changes.fetch_add(1, Ordering::Release);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// `proposed_at` is set for a takeover that records its lineage.
    fn set_role(
        &mut self,
        at: RaftPosition,
        (tenant, before): (TenantId, &TenantShard),
        (change, proposed_at): (RoleChange, Option<Timestamp>),
        rows: &mut RowWriter<'_>,
    ) -> bool {
        let is_safe = match (before.role, change.role) {
            // The tenant that a standby replaces must be empty.
            (ShardRole::Local, ShardRole::Standby) => !self.tables.census.counts().contains_key(&tenant),
            (_, ShardRole::Standby | ShardRole::Removed) => true,
            _ => before.has_complete_rows(),
        };
        if change.revision <= before.revision || !is_safe {
            return false;
        }
        if change.role != ShardRole::Standby {
            self.discard_staged(tenant, rows);
        }
        let log = self.tables.logs.update(tenant);
        (log.state.revision, log.state.epoch, log.state.role) = (change.revision, change.epoch, change.role);
        // The stamp can take over again before the shard has learned that it was fenced.
        let has_missed_fence = proposed_at.is_some() && before.role == ShardRole::Source && before.epoch < change.epoch;
        let role = if has_missed_fence {
            ShardRole::Fenced
        } else {
            before.role
        };
        match (role, change.role) {
            (ShardRole::Local, ShardRole::Standby)
            | (_, ShardRole::Removed)
            | (ShardRole::Removed, ShardRole::Standby) => {
                if before.role != change.role {
                    self.start_deletion(tenant, rows);
                }
            }
            (_, ShardRole::Standby) => {
                log.state.recovery = None;
                log.restart(tenant, before.end, rows);
            }
            (ShardRole::Local, ShardRole::Source | ShardRole::Fenced) => {
                if before.epoch == 0 {
                    let ends = change
                        .terms
                        .iter()
                        .skip(1)
                        .map(|(_, first)| first - 1)
                        .chain([at.index]);
                    change
                        .terms
                        .iter()
                        .zip(ends)
                        .for_each(|((term, first), last)| log.history.extend(*term, *first, last));
                }
                log.restart(
                    tenant,
                    LogPosition {
                        timeline: change.timeline,
                        offset: 0,
                    },
                    rows,
                );
                log.state.marker = Default::default();
                self.tables.feeds.create(tenant);
            }
            (ShardRole::Standby | ShardRole::Fenced, ShardRole::Source) => {
                if let Some(time) = change
                    .failed_over_at
                    .filter(|time| before.failover.is_none_or(|it| it.at != *time))
                {
                    self.fail_over((tenant, before), (&change, proposed_at), time, rows);
                }
            }
            (_, ShardRole::Local) => {
                (log.state.recovery, log.lineage) = (None, None);
                log.restart(tenant, LogPosition::default(), rows);
            }
            (_, ShardRole::Source | ShardRole::Fenced) => {}
        }
        self.role_changes.fetch_add(1, Ordering::Release);
        true
    }

    /// Starts a new timeline, and moves all counters past those that the other stamp may have used.
    fn fail_over(
        &mut self,
        (tenant, before): (TenantId, &TenantShard),
        (change, proposed_at): (&RoleChange, Option<Timestamp>),
        at: Timestamp,
        rows: &mut RowWriter<'_>,
    ) {
        let count = before.failover.map_or(0, |earlier| earlier.count) + 1;
        let log = self.tables.logs.update(tenant);
        let timeline = change.timeline;
        // The shard follows the other stamp until now, which can be long after the failover was requested. Those writes
        // must not count as its own. The other stamp's clock may be ahead, so its times alone cannot decide.
        let diverged_at = proposed_at.map(|now| now.min(before.written_at.plus_millis(1)).max(at));
        if diverged_at.is_some_and(|at| log.lineage.get_or_insert_default().take_over(before, at)) {
            log.state.end.timeline = timeline;
        } else {
            log.restart(tenant, LogPosition { timeline, offset: 0 }, rows);
        }
        log.history.add_failover(change.epoch);
        (log.state.failover, log.state.recovery) = (Some(FailoverMark { at, count }), Some(before.end));
        (log.state.marker, log.state.has_diverged) = (Default::default(), false);
        self.tables.feeds.renumber_tenant(tenant, at);
        if let Some(mut floor) = self.tables.floors.of(tenant) {
            floor.restored(at, count);
            self.tables.floors.raise(tenant, &floor);
        }
    }

    fn apply_page(
        &mut self,
        tenant: TenantId,
        page: &ReplicationPage,
        split: Option<ShardSplit>,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        let mut position = page.start;
        for encoded in &page.records {
            let is_alone = page.records.len() == 1 || !ReplicationRecord::needs_current_store(encoded);
            let is_applied = match codec::decode(encoded) {
                Ok(record) if is_alone => self.apply_record((tenant, position.offset), record, split, rows)?,
                _ => false,
            };
            if !is_applied {
                tracing::error!(shard = %self.shard, tenant = tenant.0, position.offset, "failed to apply a replicated change");
                self.tables.logs.update(tenant).state.has_diverged = true;
                break;
            }
            position.offset += encoded.len() as u64;
        }
        self.tables.logs.update(tenant).skip_to(position);
        Ok(())
    }

    /// Returns whether the record had the effect that it had on the active stamp, as far as that is visible.
    fn apply_record(
        &mut self,
        (tenant, offset): (TenantId, u64),
        record: ReplicationRecord,
        split: Option<ShardSplit>,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<bool> {
        match record {
            ReplicationRecord::Items { at, positions, items } => {
                let (mut reader, mut time) = (BatchReader::new(&items), Timestamp(0));
                for position in positions {
                    let Some(Ok((item, _))) = reader.read() else {
                        return Ok(false);
                    };
                    if item.key.tenant != tenant {
                        return Ok(false);
                    }
                    time = time.max(item.at);
                    let keeps_history = split.is_none_or(ShardSplit::has_audit_chain);
                    if split.is_some_and(|split| !split.has_device(&item.key)) {
                        self.move_traffic(item, keeps_history.into(), rows)?;
                        item.events
                            .iter()
                            .for_each(|event| self.tables.feeds.append_placeholder(tenant, item.at, event));
                    } else {
                        match self.apply_to_device((at, position), item, rows)? {
                            ItemOutcome::Applied if keeps_history => {}
                            ItemOutcome::Applied => self.move_traffic(item, -1, rows)?,
                            ItemOutcome::Quarantined => continue,
                            ItemOutcome::Mismatch => return Ok(false),
                        }
                    }
                    if keeps_history {
                        self.audit(item, rows)?;
                    }
                }
                self.note_write(tenant, at, time);
            }
            ReplicationRecord::Feed(change) if change.replicated_tenant() == Some(tenant) => match split {
                None => return self.apply_command(change, rows),
                Some(split) => {
                    if let Some(change) = split.command(change) {
                        self.apply_command(change, rows)?;
                    }
                }
            },
            ReplicationRecord::Erasure(step) if step.tenant() == Some(tenant) => {
                return self.apply_erasure_step(step, rows)
            }
            ReplicationRecord::DeleteJob(job) => self.delete_job_rows((tenant, job), rows),
            ReplicationRecord::DigestMarker(time) => self.start_digest(tenant, (offset, time), rows),
            ReplicationRecord::Feed(_) | ReplicationRecord::Erasure(_) => return Ok(false),
        }
        Ok(true)
    }

    /// The store must contain all earlier changes.
    fn start_digest(&mut self, tenant: TenantId, marker: (u64, Timestamp), rows: &RowWriter<'_>) {
        let log = self.tables.logs.update(tenant);
        (log.state.marker, log.digest) = (marker, Default::default());
        let Some(hashing) = &self.hashing else { return };
        let (result, view, space) = (log.digest.clone(), self.store.view(), rows.space);
        hashing.run(move || match tenant_rows::digest(&*view, space, tenant) {
            Ok(digest) => drop(result.set(digest)),
            Err(error) => tracing::error!(shard = %space.shard, %error, "failed to compute the digest of a tenant"),
        });
    }

    fn start_deletion(&mut self, tenant: TenantId, rows: &mut RowWriter<'_>) {
        self.discard_staged(tenant, rows);
        let log = self.tables.logs.update(tenant);
        log.restart(tenant, LogPosition::default(), rows);
        let TenantShard {
            revision, epoch, role, ..
        } = log.state;
        let copy = Some(CopyProgress::Deleting(Vec::new()));
        log.state = TenantShard {
            revision,
            epoch,
            role,
            copy,
            ..TenantShard::default()
        };
        (log.history, log.digest, log.lineage) = (ReceiptHistory::default(), Default::default(), None);
    }

    fn delete_rows(
        &mut self,
        (tenant, state): (TenantId, &TenantShard),
        from: &[u8],
        rows: &mut RowWriter<'_>,
    ) -> io::Result<()> {
        let is_removed = state.role == ShardRole::Removed;
        if from.is_empty() {
            let mut ranges = rows.space.tenant_ranges(tenant, InReplication::Copied);
            if is_removed {
                ranges.extend(rows.space.tenant_ranges(tenant, InReplication::PerStamp));
            }
            for range in ranges {
                rows.delete_range(range);
            }
            self.tables.census.remove(tenant);
            self.tables.floors.remove(tenant);
            self.telemetry_sizes.invalidate();
        }
        let next = tenant_rows::delete_indexed(&*self.store.view(), tenant, from, rows)?;
        let log = self.tables.logs.update(tenant);
        match next {
            Some(next) => log.state.copy = Some(CopyProgress::Deleting(next)),
            None if is_removed => {
                log.state = TenantShard {
                    revision: state.revision,
                    ..TenantShard::default()
                }
            }
            None => log.state.copy = Some(CopyProgress::Empty),
        }
        Ok(())
    }

    /// Rejects a page with a row of another tenant.
    fn copy_rows(&mut self, tenant: TenantId, page: CopyPage, rows: &mut RowWriter<'_>) -> bool {
        let space = rows.space;
        let ranges = space.tenant_ranges(tenant, InReplication::Copied);
        let copied: Vec<_> = page
            .rows
            .into_iter()
            .map(|(key, value)| (tenant_rows::full_key(space, &key), value))
            .collect();
        let is_own = |key: &[u8]| tenant_rows::is_copied_row(&ranges, tenant, key);
        if !copied.iter().all(|(key, _)| is_own(key)) {
            return false;
        }
        for (key, value) in copied {
            split_copy::count_device(tenant, &key, &value, &mut self.tables.census);
            if page.is_split {
                split_copy::count_execution(tenant, &key, &value, &mut self.tables.tallies);
            }
            rows.put(key, value.into());
        }
        self.tables.logs.update(tenant).state.copy = page.header.is_none().then_some(page.next);
        if let Some(header) = page.header {
            self.telemetry_sizes.invalidate();
            self.adopt_header(tenant, header);
        }
        true
    }

    /// Continues at the position of a snapshot.
    pub(super) fn adopt_header(&mut self, tenant: TenantId, header: SnapshotHeader) {
        let log = self.tables.logs.update(tenant);
        log.skip_to(header.state.end);
        (log.history, log.digest) = (header.history, Default::default());
        (log.state.failover, log.state.written_at) = (header.state.failover, header.state.written_at);
        (log.state.marker, log.state.has_diverged) = (Default::default(), false);
        if let Some(floor) = header.floor {
            self.tables.floors.raise(tenant, &floor);
        }
    }
}
