//! The shard state machine: applies log entries to devices, deterministically on every replica.

use super::replication::ReplicationRecord;
use super::telemetry_sizes::TelemetrySizes;
use crate::background::BackgroundWorker;
use crate::state_kinds::RowKind;
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use actors::device::{apply, DeviceState, Event, JobId, ProfileEvent, TwinSection, VersionFloor};
use actors::expr::Fingerprint;
use actors::id::{DeviceKey, ShardId, TenantId};
use actors::time::Timestamp;
use bytes::Bytes;
use tokio::sync::Notify;

use super::batch::ShardBatchItem;
use super::batch_reader::BatchReader;
use super::cache::CachedDeviceState;
use super::packs::{self, OpenPack};
use super::rows::{self, DeviceIndexEntries};
use super::tallies::Tallies;
use super::{alarms, job_executions, messages, metering};
use crate::api::{term_in_epoch, DeadLetterChange, ErasureStep, RouteKey};
use crate::audit::{AuditChainKind, AuditRecord, AuditRecordKind};
use crate::feed::{erase_offsets, FeedWaiters, FeedWriter, ShardCommand};
use crate::keys::KeySpace;
use crate::payload;
use crate::raft::machine::{
    undecodable, CanonicalScan, GroupApplication, GroupShared, RaftPosition, RowWriter, StoreAccess,
};
use crate::raft::types::ApplyResult;
use crate::skip_index::SkipIndex;
use crate::storage::StateStore;

mod moved_copy;
mod queries;
mod recovery;
mod replication;
mod resync;
mod salvage;
mod tables;
mod usage;

use tables::ShardTables;

/// The result of applying an item to its device.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ItemOutcome {
    Applied,
    /// The version did not match or the device is quarantined. Nothing changed.
    Mismatch,
    /// An event could not be applied, and the device is quarantined now.
    Quarantined,
}

pub struct ShardApply {
    store: Arc<dyn StateStore>,
    tables: ShardTables,
    /// See [`GroupShared::tombstones_written`].
    tombstones_written: u64,
    /// See [`GroupShared::devices_quarantined`].
    devices_quarantined: u64,
    index: Arc<SkipIndex>,
    shard: ShardId,
    role_changes: Arc<AtomicU64>,
    conflict_changes: Arc<AtomicU64>,
    feed_appended: Arc<Notify>,
    feed_waiters: Arc<FeedWaiters>,
    telemetry_sizes: Arc<TelemetrySizes>,
    late_deliveries: Arc<super::late_deliveries::LateDeliveries>,
    /// Computes the digests of replicated tenants.
    hashing: Option<Arc<BackgroundWorker>>,
    is_salvaging: bool,
}

impl ShardApply {
    pub fn new(shared: &GroupShared) -> io::Result<Self> {
        Ok(Self {
            store: shared.store.clone(),
            tables: ShardTables::load(&shared.store, shared.space(), shared.published().outbox.clone())?,
            tombstones_written: 0,
            devices_quarantined: 0,
            index: shared.published().index.clone(),
            shard: shared.shard,
            role_changes: shared.published().role_changes.clone(),
            conflict_changes: shared.published().conflict_changes.clone(),
            feed_appended: shared.published().feed_appended.clone(),
            feed_waiters: shared.published().feed_waiters.clone(),
            late_deliveries: shared.published().late_deliveries.clone(),
            telemetry_sizes: shared.published().telemetry_sizes.clone(),
            hashing: Some(shared.hashing.clone()),
            is_salvaging: false,
        })
    }

    /// For a restore, which has no standby to compare digests with.
    #[must_use]
    pub fn without_digests(self) -> Self {
        Self { hashing: None, ..self }
    }

    /// `position` is the index of the item within its entry.
    fn apply_item(
        &mut self,
        at: (RaftPosition, u32),
        item: &ShardBatchItem,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<ItemOutcome> {
        if self.is_salvaging {
            return self.salvage_item(at, item, rows);
        }
        let outcome = self.apply_to_device(at, item, rows)?;
        if outcome == ItemOutcome::Applied {
            self.audit(item, rows)?;
            self.tables.outbox.append(item, rows);
        }
        Ok(outcome)
    }

    fn apply_to_device(
        &mut self,
        (at, position): (RaftPosition, u32),
        item: &ShardBatchItem,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<ItemOutcome> {
        let (store, space) = (&*self.store, rows.space);
        let ShardTables {
            cache,
            census,
            metering,
            tallies,
            floors,
            feeds,
            logs,
            ..
        } = &mut self.tables;
        let (index, late_deliveries) = (&self.index, &self.late_deliveries);
        // Both stamps of a replicated tenant must count the same items, whenever each enabled metering.
        let is_metered = metering.is_enabled || logs.get(item.key.tenant).is_some();
        let ledger = is_metered
            .then(|| metering.ledger((item.key.tenant, &*census), store, space))
            .transpose()?;
        let mut active = None;
        let outcome = cache.with(
            &item.key,
            || rows::load_with_usage(store, space, &item.key),
            |cached| {
                let before = cached.state.registration.is_some();
                let fingerprints = is_more_than_telemetry(item).then(|| Fingerprint::of_state(&cached.state));
                let purged = matches!(item.events[..], [Event::TombstonePurged])
                    .then(|| VersionFloor::from_state(&cached.state));
                let telemetry = cached.state.telemetry.clone();
                late_deliveries.observe(&cached.state, item);
                let outcome = change(cached, (at, position), item, (tallies, feeds, rows));
                if before != cached.state.registration.is_some() && item.key.device.is_device() {
                    census.count(item.key.tenant, before, !before);
                }
                if let Some(ledger) = ledger.filter(|_| outcome == ItemOutcome::Applied) {
                    metering::count(item, (telemetry, &cached.state), &mut cached.usage, ledger, rows);
                    ledger.set_registered(census.of(item.key.tenant));
                    let is_active = metering::is_activity(item) && cached.state.registration.is_some();
                    if is_active && ledger.lacks_activity_of(&cached.usage) {
                        active = metering::billed_device(&item.key);
                    }
                }
                if let Some(floor) = purged.filter(|_| outcome == ItemOutcome::Applied) {
                    floors.raise(item.key.tenant, &floor);
                }
                let is_inherited = matches!(item.events[..], [Event::VersionsInherited(_)]);
                if cached.state.is_tombstone() && (before || cached.state.rules.is_none()) && !is_inherited {
                    self.tombstones_written += 1;
                }
                if let Some(fingerprints) = fingerprints {
                    update_skip_index(index, at.index, item, (fingerprints, &cached.state), space);
                }
                (outcome, outcome != ItemOutcome::Mismatch)
            },
        )?;
        self.devices_quarantined += u64::from(outcome == ItemOutcome::Quarantined);
        if let Some(device) = active {
            self.count_active(&device, rows)?;
        }

        if outcome == ItemOutcome::Applied && item.events.iter().any(|event| matches!(event, Event::DeviceDeleted)) {
            self.tables.dead_letters.remove_device(&item.key, rows);
        }
        if outcome == ItemOutcome::Applied {
            self.project_recovery(item, rows);
        }
        Ok(outcome)
    }

    fn delete_job_rows(&mut self, (tenant, job): (TenantId, JobId), rows: &mut RowWriter<'_>) {
        self.tables.tallies.remove((tenant, job), rows);
        rows.delete_range(rows.space.job_executions(tenant, job, None));
        rows.delete_range(rows.space.queued_executions_below(tenant, job, u64::MAX));
    }

    fn apply_command(&mut self, change: ShardCommand, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        Ok(match change {
            ShardCommand::EnableFeeds => {
                self.tables.feeds.enable(rows);
                true
            }
            ShardCommand::Advance { group, at, cursors } => self.tables.groups.advance(group, at, cursors, rows),
            ShardCommand::Commit { group, at, cursors } => self.tables.groups.commit(group, at, cursors, rows),
            ShardCommand::CommitSession { group, at, commit } => {
                self.tables.groups.commit_session(group, at, commit, rows)
            }
            ShardCommand::CommitIfUnchanged { group, at, commit } => {
                self.tables.groups.commit_if_unchanged(group, at, commit, rows)
            }
            ShardCommand::ExpireSessions { now, counted_from } => {
                for group in self.expired_sessions(now, counted_from) {
                    self.tables.groups.delete(&group, rows);
                    self.tables.logs.record(group.tenant, || {
                        ReplicationRecord::Feed(ShardCommand::DeleteGroup { group })
                    });
                }
                true
            }
            ShardCommand::EnableMetering(at) => {
                let existing = self
                    .tables
                    .census
                    .counts()
                    .keys()
                    .copied()
                    .filter(|tenant| self.tables.logs.get(*tenant).is_none());
                self.tables.metering.enable(at, existing, &*self.store, rows)?;
                true
            }
            ShardCommand::EnableDeviceCounts(at) => {
                self.apply_command(ShardCommand::EnableMetering(at), rows)?;
                self.tables.metering.enable_device_counts(rows);
                true
            }
            ShardCommand::Usage { tenant, at, event } => {
                self.ledger(tenant, rows)?.record(at, event, rows);
                true
            }
            ShardCommand::RecoverUsage(tenant, step) => {
                self.recover_usage(tenant, step, rows)?;
                true
            }
            ShardCommand::Slo { tenant, updates } => {
                for (name, update) in updates {
                    update
                        .row_changes(rows.space, &(tenant, name))
                        .into_iter()
                        .for_each(|op| rows.apply(op));
                }
                true
            }
            ShardCommand::Conflicts { tenant, changes } => {
                self.change_conflicts(tenant, changes, rows);
                true
            }
            ShardCommand::Archive(commit) => self.tables.manifests.commit(commit, &*self.store, rows)?,
            ShardCommand::Outbox(change) => self.tables.outbox.change(&change, rows),
            ShardCommand::DeleteGroup { group } => self.tables.groups.delete(&group, rows),
            ShardCommand::DeadLetters { route, change } => self.change_dead_letters(&route, change, rows)?,
        })
    }

    fn apply_erasure_step(&mut self, step: ErasureStep, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        match step {
            ErasureStep::Messages { device, seqs, until } => {
                packs::erase(&*self.store.view(), &device, (&seqs, until), rows)?;
                self.telemetry_sizes.invalidate_device(device);
            }
            ErasureStep::FeedRecords(feed, offsets) => {
                // The newest batch would otherwise be served from memory, and written again.
                self.tables.feeds.release_stored_batches();
                erase_offsets(&*self.store.view(), feed, &offsets, rows)?;
            }
            ErasureStep::DeadLetters(letters) => {
                for (route, id) in letters {
                    self.tables
                        .dead_letters
                        .apply(&route, DeadLetterChange::Purge(Some(id)), rows);
                }
            }
            ErasureStep::JobExecutions(device, jobs) => {
                for job in jobs {
                    rows.delete(rows.space.job_execution(job, &device));
                }
            }
            ErasureStep::AuditRecords { tenant, lane, seqs, at } => {
                self.tables.chains.redact((tenant, lane), &seqs, at, rows)?
            }
            ErasureStep::Conflicts(device) => self.delete_conflicts(&device, rows),
            ErasureStep::InMovedCopy(step) if self.is_standby(step.tenant()) => {
                return self.apply_erasure_step(*step, rows)
            }
            ErasureStep::PutRecord(_)
            | ErasureStep::DeleteRecord(..)
            | ErasureStep::MovedDevice { .. }
            | ErasureStep::InMovedCopy(_) => return Ok(false),
        }
        Ok(true)
    }

    /// The feed retains the records of a deleted device, but they do not become dead letters: nothing would remove them.
    fn change_dead_letters(
        &mut self,
        route: &RouteKey,
        change: DeadLetterChange,
        rows: &mut RowWriter<'_>,
    ) -> io::Result<bool> {
        if let DeadLetterChange::Add { letter, .. } = &change {
            let key = DeviceKey::new(route.0, letter.header.device.clone());
            let (store, space) = (&*self.store, rows.space);
            let is_registered = self.tables.cache.with(
                &key,
                || rows::load_with_usage(store, space, &key),
                |cached| (cached.state.registration.is_some(), false),
            )?;
            // Group alarms belong to pseudo-devices, which are never registered.
            if !is_registered && !actors::rules::is_group(&key.device) {
                return Ok(false);
            }
        }
        Ok(self.tables.dead_letters.apply(route, change, rows))
    }

    /// Appends the audit record atomically with the change that it describes.
    fn audit(&mut self, item: &ShardBatchItem, rows: &mut RowWriter<'_>) -> io::Result<()> {
        let Some(Event::Audited(audited)) = item.events.last() else {
            return Ok(());
        };
        let kind = if item.events.len() > 1 {
            AuditRecordKind::Changed
        } else {
            AuditRecordKind::Read
        };
        let object = format!("device {}", item.key.device);
        let details = (object, audited.before.clone(), audited.after.clone());
        let record = AuditRecord::of(kind, audited.by.clone(), item.at, details);
        self.tables
            .chains
            .append((item.key.tenant, AuditChainKind::Changes), record, audited.keep, rows)
    }
}

fn affects_rule_state(event: &Event) -> bool {
    matches!(
        event,
        Event::RuleStateChanged(_)
            | Event::DetectorsUpdated(_)
            | Event::AlarmChanged(_)
            | Event::NotificationsSettled(_)
            | Event::DeviceDeleted
            | Event::TombstonePurged
    )
}

/// Most items contain only telemetry and the rule and edge state derived from it.
fn is_more_than_telemetry(item: &ShardBatchItem) -> bool {
    !item.events.iter().all(|event| match event {
        Event::TelemetryRecorded(_) | Event::RuleStateChanged(_) | Event::DetectorsUpdated(_) | Event::Edge(_) => true,
        Event::Profile(event) => matches!(**event, ProfileEvent::MetricsReported(_)),
        _ => false,
    })
}

/// Adds the device's fingerprints to the skip index if the item changed them.
fn update_skip_index(
    index: &SkipIndex,
    at: u64,
    item: &ShardBatchItem,
    (before, after): ([Fingerprint; 4], &DeviceState),
    space: KeySpace,
) {
    let documents = || {
        item.events.iter().filter_map(|event| match event {
            Event::TwinSectionChanged(change) => Some(change),
            _ => None,
        })
    };
    let after = Fingerprint::of_state(after);
    if before == after && documents().next().is_none() {
        return;
    }
    index.add(at, || {
        let mut fingerprints = after.to_vec();
        for change in documents() {
            // No query can match a document that cannot be parsed.
            let _ = Fingerprint::of_document(change.section, &change.json, &mut fingerprints);
        }
        (space.device(&item.key), fingerprints)
    });
}

type ApplyOutputs<'a, 'r> = (&'a mut Tallies, &'a mut FeedWriter, &'a mut RowWriter<'r>);

fn change(
    cached: &mut CachedDeviceState,
    (at, position): (RaftPosition, u32),
    item: &ShardBatchItem,
    (tallies, feeds, rows): ApplyOutputs<'_, '_>,
) -> ItemOutcome {
    if cached.state.quarantined || cached.state.version != item.prev_version {
        metrics::counter!("holdfast_apply_mismatch_total").increment(1);
        return ItemOutcome::Mismatch;
    }
    let before = DeviceIndexEntries::of(&cached.state);
    let mut outcome = ItemOutcome::Applied;
    let mut queue_changed = false;
    for (number, event) in (0u32..).zip(&item.events) {
        let first_seq = cached.state.telemetry.first_seq;
        let effect = messages::effect(&cached.state, event);
        let execution = job_executions::before(&cached.state, event);
        let evicted = cached
            .state
            .rules
            .as_deref()
            .and_then(|tracks| tracks.evicted_by(event));
        cached.has_new_rejections |= match event {
            Event::DeviceDeleted => cached.state.rejections.is_some(),
            event => matches!(event, Event::Rejections(_)),
        };
        cached.is_edge_state_dirty |= match event {
            Event::DeviceDeleted | Event::FailedOver(_) => cached.state.edge.is_some(),
            event => matches!(event, Event::Edge(event) if event.changes_row()),
        };
        cached.is_profile_state_dirty |= match event {
            Event::DeviceDeleted => cached.state.profile.is_some(),
            event => matches!(event, Event::Profile(_)),
        };
        if let Err(reason) = apply(&mut cached.state, event, item.at) {
            // Deterministic: every replica sees the same event and the same state.
            tracing::error!(device = %item.key, index = at.index, %reason, "device quarantined");
            metrics::counter!("holdfast_devices_quarantined_total").increment(1);
            cached.state.quarantined = true;
            outcome = ItemOutcome::Quarantined;
            break;
        }
        project(at, item, event, first_seq, &mut cached.pack, (feeds, rows));
        feeds.append_change(
            &item.key,
            cached.state.version,
            (item.at, at, (position, number)),
            event,
        );
        #[cfg(feature = "planted")]
        apply_duplicate(at, item, event, cached, (feeds, rows));
        if let Some(effect) = effect {
            effect.write((item.at, at), &item.key, rows);
            queue_changed = true;
        }
        cached.is_rule_state_dirty |= affects_rule_state(event);
        if let Event::AlarmChanged(changed) = event {
            alarms::write(changed, evicted, &item.key, rows);
        }
        if let Event::JobExecutionChanged(after) = event {
            job_executions::write((execution.as_ref(), after), at, &item.key, rows);
            tallies.count(
                (item.key.tenant, after.job),
                execution.map(|execution| execution.reason),
                after.reason,
            );
        }
    }
    if is_more_than_telemetry(item) || cached.is_rule_state_dirty {
        cached.measure();
    }
    if item.events.iter().any(job_executions::affects_head) {
        job_executions::write_head(&cached.state, &item.key, rows);
    }
    if queue_changed {
        messages::write_head(&cached.state, &item.key, rows);
    }
    assert_eq!(cached.state.quarantined, outcome == ItemOutcome::Quarantined);
    before.update(&DeviceIndexEntries::of(&cached.state), &item.key, rows);
    outcome
}

/// Planted bug: applies the same message a second time, under the next seq.
#[cfg(feature = "planted")]
fn apply_duplicate(
    at: RaftPosition,
    item: &ShardBatchItem,
    event: &Event,
    cached: &mut CachedDeviceState,
    (feeds, rows): (&mut FeedWriter, &mut RowWriter<'_>),
) {
    use actors::planted::{is, Planted};
    let Event::TelemetryRecorded(recorded) = event else {
        return;
    };
    if !at.index.is_multiple_of(64) || !is(Planted::ApplyTwice) {
        return;
    }
    let mut duplicate = recorded.clone();
    (duplicate.seq, duplicate.ordinal, duplicate.will) = (recorded.seq + 1, 0, false);
    let duplicate = Event::TelemetryRecorded(duplicate);
    let first_seq = cached.state.telemetry.first_seq;
    if apply(&mut cached.state, &duplicate, item.at).is_ok() {
        project(at, item, &duplicate, first_seq, &mut cached.pack, (feeds, rows));
    }
}

/// Writes the rows of an event other than the device's core row.
fn project(
    at: RaftPosition,
    item: &ShardBatchItem,
    event: &Event,
    first_seq: u64,
    pack: &mut OpenPack,
    (feeds, rows): (&mut FeedWriter, &mut RowWriter<'_>),
) {
    let (space, key) = (rows.space, &item.key);
    match event {
        Event::TelemetryRecorded(recorded) => {
            let (seq, metadata) = (recorded.seq, (recorded.seq, item.at, at, recorded.will));
            let feed = |encoded: &[u8]| feeds.append_telemetry(key, seq, item.at, encoded);
            pack.push(key, metadata, &recorded.telemetry, rows, feed);
        }
        Event::TelemetryTrimmed { before_seq, .. } => pack.trim(first_seq..*before_seq),
        Event::TwinSectionChanged(change) => {
            rows.put(space.twin(key, change.section as u8), change.json.as_bytes().to_vec())
        }
        Event::DeviceDeleted => {
            *pack = OpenPack::default();
            rows.delete_range(space.telemetry_of(key));
            rows.delete_range(space.alarms_of_device(key, true));
            for section in TwinSection::ALL {
                rows.delete(space.twin(key, section as u8));
            }
        }
        // The seqs in a pack are consecutive.
        Event::FailedOver(_) => pack.close(key, rows),
        // The cache deletes the core row and the row of rule state.
        Event::TombstonePurged => rows.delete(space.job_state(key)),
        _ => {}
    }
}

impl ShardApply {
    /// Applies a batch of device events.
    fn apply_batch(&mut self, at: RaftPosition, payload: &Bytes, rows: &mut RowWriter<'_>) -> io::Result<ApplyResult> {
        let mut applied = ApplyResult::default();
        let (mut items, mut replicated) = (BatchReader::new(payload), BTreeMap::new());
        for position in 0u32.. {
            let Some(item) = items.read() else { break };
            let outcome = match item {
                Ok((item, encoded)) => match self
                    .tables
                    .logs
                    .get(item.key.tenant)
                    .map(|log| (log.state.role, log.state.epoch))
                {
                    None => self.apply_item((at, position), item, rows)?,
                    Some((role, _)) if !role.accepts_writes() => ItemOutcome::Mismatch,
                    Some((_, epoch)) => {
                        let at = RaftPosition {
                            term: term_in_epoch(at.term, epoch),
                            ..at
                        };
                        let outcome = self.apply_item((at, position), item, rows)?;
                        if outcome != ItemOutcome::Mismatch {
                            let entry: &mut replication::AppliedItems = replicated.entry(item.key.tenant).or_default();
                            entry.push((at, position), item.at, encoded);
                        }
                        outcome
                    }
                },
                Err(error) => return Err(undecodable(error)),
            };
            match outcome {
                ItemOutcome::Applied => {}
                ItemOutcome::Mismatch => applied.mismatched.push(position),
                ItemOutcome::Quarantined => applied.quarantined.push(position),
            }
        }
        self.tables.outbox.finish_entry(rows);
        for (tenant, items) in replicated {
            self.record_items(tenant, items);
        }
        Ok(applied)
    }

    /// Deletes a job's remaining data.
    fn delete_job(&mut self, (tenant, job): (TenantId, JobId), rows: &mut RowWriter<'_>) {
        if self.tables.logs.accepts_writes(tenant) {
            self.delete_job_rows((tenant, job), rows);
            self.tables.logs.record(tenant, || ReplicationRecord::DeleteJob(job));
        }
    }

    /// Applies a change to feeds or consumer offsets and returns whether it was accepted.
    fn change_feeds(&mut self, change: ShardCommand, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        let Some(tenant) = change
            .replicated_tenant()
            .filter(|tenant| self.tables.logs.get(*tenant).is_some())
        else {
            return self.apply_command(change, rows);
        };
        let is_accepted = self.tables.logs.accepts_writes(tenant) && self.apply_command(change.clone(), rows)?;
        if is_accepted {
            self.tables.logs.record(tenant, || ReplicationRecord::Feed(change));
        }
        Ok(is_accepted)
    }

    /// Applies a step of an erasure and returns whether it was accepted. The store contains all earlier changes.
    fn erase(&mut self, step: ErasureStep, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        match step.tenant() {
            Some(tenant) if self.tables.logs.accepts_writes(tenant) => {
                self.tables
                    .logs
                    .record(tenant, || ReplicationRecord::Erasure(step.clone()));
            }
            // A standby may retain feed records for longer than the active stamp.
            Some(_) if !matches!(step, ErasureStep::FeedRecords(..)) => return Ok(false),
            _ => {}
        }
        self.apply_erasure_step(step, rows)
    }

    /// Moves the next devices of a restored shard to unused numbers and returns whether more remain.
    fn renumber(&mut self, now: Timestamp, rows: &mut RowWriter<'_>) -> io::Result<bool> {
        if let Some(pending) = self.tables.renumbering.take() {
            if pending.is_first_step() {
                self.tables.floors.restored(now, pending.restores);
            }
            self.tables.renumbering = pending.step(
                now,
                (&*self.store, &mut self.tables.cache, &mut self.tables.feeds),
                rows,
            )?;
        }
        Ok(self.tables.renumbering.is_some())
    }
}

impl GroupApplication for ShardApply {
    fn store_access(&self, payload: &[u8]) -> StoreAccess {
        payload::store_access(payload)
    }

    fn apply(&mut self, at: RaftPosition, payload: &Bytes, rows: &mut RowWriter<'_>) -> io::Result<ApplyResult> {
        let body = payload.slice(1..);
        let is_accepted = match payload[0] {
            payload::PAYLOAD_APP => return self.apply_batch(at, &body, rows),
            payload::PAYLOAD_CATALOG_VERSION => {
                rows.put(rows.space.key(RowKind::CatalogFence), body.to_vec());
                true
            }
            payload::PAYLOAD_DELETE_JOB => {
                self.delete_job(payload::decode(&body)?, rows);
                true
            }
            payload::PAYLOAD_RENUMBER => self.renumber(payload::decode(&body)?, rows)?,
            payload::PAYLOAD_FEED => self.change_feeds(payload::decode(&body)?, rows)?,
            payload::PAYLOAD_ERASURE => match payload::decode(&body)? {
                ErasureStep::MovedDevice { device, until } => self.delete_moved_device(at, device, until, rows)?,
                step => self.erase(step, rows)?,
            },
            payload::PAYLOAD_REPLICATION => {
                let (tenant, command) = payload::decode(body.get(1..).unwrap_or_default())?;
                self.apply_replication_with_forks(at, tenant, command, rows)?
            }
            kind => return Err(undecodable(format!("unknown kind {kind}"))),
        };
        Ok(ApplyResult::of_command(is_accepted))
    }

    fn chunk_applied(&mut self) {
        let feeds = self.tables.feeds.take_appended();
        if self.tables.logs.take_appended() || !feeds.is_empty() {
            self.feed_waiters.wake(feeds);
            self.feed_appended.notify_waiters();
        }
    }

    fn buffered_bytes(&self) -> usize {
        self.tables.buffered_bytes()
    }

    fn drain(&mut self, rows: &mut RowWriter<'_>) {
        self.tables.drain(rows);
    }

    fn canonical_scan(&self) -> CanonicalScan {
        packs::visit_canonical_rows
    }

    fn reload(&mut self, generation: u32, rewritten_at: Option<u64>) -> io::Result<()> {
        self.index.clear();
        let shard = self.shard;
        let outbox_heads = self.tables.outbox.publisher();
        self.tables = ShardTables::load(&self.store, KeySpace { shard, generation }, outbox_heads)?;
        self.role_changes.fetch_add(1, Ordering::Release);
        if let Some(index) = rewritten_at {
            self.index.ignore_views_before(index);
        }
        Ok(())
    }
}
