//! Recovers what the previously active stamp had acknowledged but not replicated, once it is back and fenced.
//!
//! Each shard's leader reads the rest of that stamp's log page by page. Telemetry is stored once, under a key that names
//! the page. Twins are merged by property (`docs/internals/adr/0134`), and for other changes the final value counts, so
//! repeating a page has no further effect.

mod catalog;
mod device;
mod logins;
mod modules;
#[cfg(test)]
mod tests;
mod unapplied;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::device::{
    check_telemetry, Command, DeviceState, Event, LoginDigest, MessageQueued, ProfileEvent, RecoveredAlarm,
    RecoveredChanges, RecoveryCommand, Refusal, SectionHistory, SectionStep, TelemetryMessage, TwinSection,
    TwinSectionChanged,
};
use actors::edge::{EdgeCommand, EdgeEvent, EdgeIdentity, UploadCursor, EDGE_TIME_PROPERTY};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use actors::rules::{Alarm, AlarmTransition};
use actors::time::Timestamp;
use actors::wire::codec;
use cluster::api::{
    ConflictChanges, ConflictKey, ErasureRecord, FailoverUsage, ReplicationPage, UsageCounts, UsageEvent, UsageRecovery,
};
use cluster::audit::{AuditEvent, AuditRecordKind};
use cluster::catalog::stamps::ReplicationPhase;
use cluster::replica::{
    batch_items, billed_device, is_activity, LocalShard, ReplicationCommand, ReplicationRecord, ShardBatchItem,
    ShardCommand,
};
use cluster::ErasureMatcher;

use crate::protocol::FinalState;
use crate::source::DEVICES_MAX;
use crate::{Conflict, Result, StampService};

/// The property that marks recovered telemetry. Its value is the time at which the message was first stored.
const RECOVERED_PROPERTY: &str = "hf-recovered";
/// The start of the batch key under which a page's telemetry is stored.
const RECOVERED_KEY: &str = "recovered/";
const DEVICE_DEADLINE: Duration = Duration::from_secs(10);
/// In one log entry.
const ACTIVE_DEVICES_MAX: usize = 1000;
const CHANGED_ON_BOTH: &str = "it was also changed after the failover";

/// What one page contains for one device.
#[derive(Default)]
struct DeviceTail {
    changes: RecoveredChanges,
    /// The twin changes of rules and jobs are left out. Without the alarm or the execution, nothing would undo them.
    sections: BTreeMap<TwinSection, SectionHistory>,
    /// The final sections, in the order of [`TwinSection::ALL`].
    documents: [Option<Box<str>>; 3],
    /// Whether this stamp merges twins by property. Otherwise `changes` has whole sections.
    is_merged: bool,
    /// The raised alarms with their rules.
    raised: Vec<(Box<str>, Alarm)>,
    /// Those of them that are still open.
    alarms: Vec<RecoveredAlarm>,
    /// The device was deleted here after the failover. Another one may have its id.
    is_deleted_here: bool,
    /// The version that the other stamp's tombstone had when the device was created there.
    created_over: Option<u64>,
    has_new_enrollment: bool,
    has_new_assignment: bool,
    revoked_tokens: Vec<LoginDigest>,
    edge: Option<EdgeIdentity>,
    queued: Vec<MessageQueued>,
    /// The position of each of `changes.messages` in the other stamp's queue.
    message_numbers: Vec<u64>,
    telemetry: Vec<(Timestamp, (TelemetryMessage, Option<UploadCursor>))>,
    is_edge_revoked: bool,
    conflicts: Vec<Conflict>,
}

impl DeviceTail {
    /// Returns whether the event is recovered.
    fn add(&mut self, (at, upload): (Timestamp, Option<UploadCursor>), event: Event) -> bool {
        match event {
            Event::TelemetryRecorded(recorded) if !recorded.will => {
                self.telemetry.push((at, (marked(at, recorded.telemetry), upload)));
            }
            Event::DeviceDeleted => {
                // If the device was created again, its whole registration is new.
                let changes = &mut self.changes;
                (changes.was_deleted, changes.has_new_status) = (true, true);
                (changes.has_new_gateway, changes.has_new_credentials) = (true, true);
                self.has_new_assignment = true;
                self.telemetry.clear();
                self.edge = None;
            }
            Event::DeviceRegistered { .. } => self.changes.was_created = true,
            Event::StatusChanged { .. } => self.changes.has_new_status = true,
            Event::GatewayAssigned { .. } => self.changes.has_new_gateway = true,
            Event::CredentialsChanged { .. } => self.changes.has_new_credentials = true,
            Event::TwinSectionChanged(change) => self.add_step(*change, false),
            Event::Enrolled { .. } => self.has_new_enrollment = true,
            Event::AssignmentChanged(_) => self.has_new_assignment = true,
            Event::Profile(event) => {
                let ProfileEvent::TokenRevoked(digest) = *event else {
                    return false;
                };
                self.revoked_tokens.push(digest);
            }
            Event::MessageQueued(queued) => self.queued.push(*queued),
            Event::Edge(event) => {
                let EdgeEvent::IdentityChanged(identity) = *event else {
                    return false;
                };
                self.is_edge_revoked |= identity.revoked_at == Some(at);
                self.edge = Some(identity);
            }
            // Sessions, with their wills, ended with the other stamp.
            Event::TelemetryRecorded(_)
            | Event::SessionOpened(_)
            | Event::SessionClosed { .. }
            | Event::SessionResumed { .. }
            | Event::SessionExpired { .. }
            | Event::Subscribed { .. }
            | Event::Unsubscribed { .. }
            | Event::OrdinalAdvanced { .. }
            | Event::SessionCommandRefused { .. }
            | Event::PacketRepeated { .. }
            | Event::PacketIdChanged(_)
            | Event::WillDropped { .. } => return false,
            // This stamp delivers, deduplicates and trims on its own.
            Event::MessageSent { .. }
            | Event::MessageEnded { .. }
            | Event::DeliveryReminded { .. }
            | Event::BatchRecorded { .. }
            | Event::TelemetryTrimmed { .. }
            | Event::FeedbackTrimmed { .. }
            | Event::TombstonePurged
            | Event::VersionsInherited(_)
            | Event::TwinForked(_)
            | Event::FailedOver(_) => return false,
            // The caller keeps audit records and raised alarms, and lists audited changes as conflicts.
            Event::Audited(_)
            | Event::AlarmChanged(_)
            | Event::RuleStateChanged(_)
            | Event::DetectorsUpdated(_)
            | Event::NotificationsSettled(_)
            | Event::JobExecutionChanged(_)
            | Event::JobUndoChanged(_)
            | Event::ManagedSettingsChanged(_)
            | Event::RolloutsStopped(_)
            | Event::DeadLetterDropped { .. }
            | Event::DeadLetterReplayed { .. }
            | Event::Rejections(_) => return false,
        }
        true
    }

    /// Of consecutive changes of the same origin, only the last is needed.
    fn add_step(&mut self, change: TwinSectionChanged, is_automated: bool) {
        let history = self.sections.entry(change.section).or_insert(SectionHistory {
            section: change.section,
            ancestor: None,
            steps: Vec::new(),
            is_complete: false,
        });
        history.steps.pop_if(|last| last.is_automated == is_automated);
        history.steps.push(SectionStep {
            version: change.section_version,
            json: change.json,
            is_automated,
        });
    }

    /// Whether the page creates a device that this stamp has since had and deleted, as when the page is repeated.
    fn has_later_tombstone(&self, own: &DeviceState) -> bool {
        own.is_tombstone() && self.created_over.is_some_and(|version| version < own.version)
    }

    fn has_changes(&self) -> bool {
        self.needs_changes_command()
            || !(self.sections.is_empty() && self.queued.is_empty() && self.raised.is_empty())
            || self.has_new_enrollment
            || self.edge.is_some()
    }

    fn needs_changes_command(&self) -> bool {
        let it = &self.changes;
        let has_registration =
            it.has_new_status || it.has_new_gateway || it.has_new_credentials || self.has_new_assignment;
        it.was_created || it.was_deleted || has_registration || !it.sections.is_empty() || !it.messages.is_empty()
    }

    /// Fills in the final values, and drops the telemetry of a device that was deleted later.
    fn complete(&mut self, state: FinalState, since: Timestamp, is_merged: bool) {
        let (theirs, mut ancestors) = (state.device, state.ancestors);
        for (section, history) in &mut self.sections {
            let document = theirs.sections[*section as usize].as_deref().unwrap_or("{}");
            history.ancestor = ancestors[*section as usize].take();
            history.is_complete = history.steps.last().is_some_and(|last| last.json == document);
            if !is_merged && history.steps.iter().all(|step| !step.is_automated) {
                self.changes.sections.push((*section, document.to_owned()));
            }
        }
        (self.documents, self.is_merged, self.alarms) = (theirs.sections, is_merged, state.alarms);
        let is_raised = |open: &RecoveredAlarm| {
            self.raised
                .iter()
                .any(|it| (&it.0, it.1.number) == (&open.rule, open.alarm.number))
        };
        self.alarms.retain(is_raised);
        let undelivered = self
            .queued
            .drain(..)
            .filter(|queued| theirs.queued.contains(&queued.number));
        let numbered = undelivered.map(|queued| (queued.number, (queued.message, queued.expires_at)));
        (self.message_numbers, self.changes.messages) = numbered.unzip();
        let created_at = theirs.registration.as_ref().map(|registration| registration.created_at);
        self.telemetry
            .retain(|(at, _)| created_at.is_some_and(|created_at| created_at <= *at));
        (self.changes.registration, self.changes.since) = (theirs.registration, since);
    }
}

fn marked(at: Timestamp, mut message: TelemetryMessage) -> TelemetryMessage {
    message.device_time.get_or_insert(at);
    message.properties.retain(|(name, _)| name != RECOVERED_PROPERTY);
    // The property that upstream added may have taken the message over a limit.
    if check_telemetry(&message).is_err() {
        message.properties.retain(|(name, _)| name != EDGE_TIME_PROPERTY);
    }
    message.properties.push((RECOVERED_PROPERTY.to_owned(), at.to_string()));
    if check_telemetry(&message).is_err() {
        // Another property would exceed the message's limits.
        message.properties.pop();
    }
    message
}

fn is_recovered_batch(event: &Event) -> bool {
    matches!(event, Event::BatchRecorded { key, .. } if key.starts_with(RECOVERED_KEY))
}

fn upload_cursor(event: &Event) -> Option<UploadCursor> {
    let Event::Edge(event) = event else { return None };
    match **event {
        EdgeEvent::Uploaded(cursor) => Some(cursor),
        _ => None,
    }
}

/// The index from which the twin changes of one command stem from a rule or a job. An operator's own come first.
fn first_automated(events: &[Event]) -> usize {
    let is_automation = |event: &Event| matches!(event, Event::AlarmChanged(_) | Event::JobExecutionChanged(_));
    let is_request = |event: &Event| matches!(event, Event::Audited(_) | Event::DeviceRegistered { .. });
    match events.iter().position(is_automation) {
        Some(first) if events.iter().any(is_request) => first,
        Some(_) => 0,
        None => events.len(),
    }
}

fn count_usage(events: &[Event], usage: &mut UsageCounts) {
    let count = |is_counted: fn(&Event) -> bool| events.iter().filter(|it| is_counted(it)).count() as i64;
    // The other stamp did not count what it merged from this one.
    if count(|it| matches!(it, Event::TwinForked(it) if it.is_merge)) == 0 {
        usage.twin_updates += count(|it| matches!(it, Event::TwinSectionChanged(_))).min(1);
    }
    usage.connects += count(|it| matches!(it, Event::SessionOpened(_)));
    usage.messages_to_devices += count(|it| matches!(it, Event::MessageQueued(_)));
}

fn recovered_origin(by: AuditOrigin) -> AuditOrigin {
    AuditOrigin {
        what: format!("{} (unreplicated)", by.what),
        ..by
    }
}

/// The contents of a page that belong to one shard.
#[derive(Default)]
struct PageContents {
    devices: BTreeMap<DeviceId, DeviceTail>,
    audit: Vec<AuditEvent>,
    /// What the other stamp has counted, except telemetry, which is counted when it is stored again.
    usage: UsageCounts,
    active: BTreeSet<DeviceId>,
    /// The conflicts that the other stamp had listed in its own failback, or `None` for those that were resolved there.
    conflicts: BTreeMap<ConflictKey, Option<String>>,
    /// The term and index of the last record.
    through: (u64, u64),
}

impl PageContents {
    fn add(&mut self, item: ShardBatchItem, erasures: &[ErasureMatcher]) {
        // What the other stamp has recovered stems from this one.
        if item.events.iter().any(is_recovered_batch) {
            return;
        }
        // An alias follows from its device.
        if item.key.device.is_login() {
            return;
        }
        if is_activity(&item) {
            self.active.extend(billed_device(&item.key).map(|key| key.device));
        }
        let key = item.key;
        let at = item.at;
        let is_erased = |event: &Event| {
            erasures
                .iter()
                .any(|it| it.matches_event(key.device.as_str(), at, event))
        };
        count_usage(&item.events, &mut self.usage);
        let is_creation = item
            .events
            .iter()
            .any(|it| matches!(it, Event::DeviceRegistered { .. }));
        if let Some(owner) = key.parent().filter(|_| is_creation) {
            // The recovery must find out whether the module's device was replaced here.
            self.devices.entry(owner.device).or_default();
        }
        let tail = self.devices.entry(key.device.clone()).or_default();
        if is_creation {
            tail.created_over = Some(item.prev_version);
        }
        let mut is_recovered = false;
        let count = item.events.len();
        let upload = item.events.iter().find_map(upload_cursor);
        let automated_from = first_automated(&item.events);
        for (index, event) in item
            .events
            .into_iter()
            .enumerate()
            .filter(|(_, event)| !is_erased(event))
        {
            let audited = match event {
                Event::Audited(audited) => audited,
                Event::TwinSectionChanged(change)
                    if index >= automated_from && change.section != TwinSection::Reported =>
                {
                    tail.add_step(*change, true);
                    continue;
                }
                Event::AlarmChanged(it) if it.change == AlarmTransition::Raised && !it.alarm.shadow => {
                    tail.raised.push((it.rule, it.alarm));
                    continue;
                }
                event => {
                    is_recovered |= tail.add((at, upload), event);
                    continue;
                }
            };
            if count > 1 && !is_recovered {
                let reason = &format!("changes of this kind are not reapplied; it was made at {at}");
                tail.conflicts.push(Conflict::new(
                    Some(&key.device),
                    &audited.by.what,
                    reason,
                    Some(&audited.after),
                ));
            }
            self.audit.push(AuditEvent {
                tenant: key.tenant,
                kind: if count > 1 {
                    AuditRecordKind::Changed
                } else {
                    AuditRecordKind::Read
                },
                by: recovered_origin(audited.by),
                object: format!("device {}", key.device),
                before: audited.before,
                after: audited.after,
                since: at,
                until: at,
                count: 1,
            });
        }
    }
}

impl StampService {
    /// Whether the other stamp was fenced at the last contact.
    pub(crate) fn is_recoverable(&self, tenant: TenantId) -> bool {
        self.stamps().tenants.get(&tenant).is_some_and(|record| {
            let peer = self.tenant_report(tenant, record.epoch).peer;
            record.phase == ReplicationPhase::Active && peer == Some((record.epoch, ReplicationPhase::Fenced))
        })
    }

    /// Recovers one page, and returns whether more may follow.
    pub(crate) async fn recover_step(&self, replica: &LocalShard<'_>, tenant: TenantId) -> Result<bool> {
        let (state, lineage) = replica.replication_lineage(tenant);
        let peer = self
            .stamps()
            .tenants
            .get(&tenant)
            .map(|record| record.peer.clone())
            .unwrap_or_default();
        let (Some(from), Some(since), Some(source)) =
            (state.recovery, replica.diverged_at(tenant), self.shard_map_of(&peer))
        else {
            return Ok(false);
        };
        let shard = source.ancestor_of(replica.id());
        if self.conflict_limit_problem(tenant).is_some() {
            return Ok(false);
        }
        let (page, peer_level, pending) = futures::try_join!(
            self.fetch_unreplicated(&peer, (tenant, shard), (from, lineage.known.clone())),
            self.level_of_peer(&peer),
            self.unfinished_erasures_of(&peer, tenant)
        )?;
        let level = self.cluster.level();
        let advance = |to, through| replica.replicate(tenant, ReplicationCommand::Recovered { from, to, through });
        let end_usage = |outcome| replica.recover_usage(tenant, UsageRecovery::End(outcome));
        let Some(page) = page else {
            if source.count() > self.cluster.shard_count() {
                let reason = "the other stamp has more shards, so only a part of its writes was recovered";
                let loss = Conflict::new(None, &format!("shard {shard}"), reason, None);
                self.add_conflicts((tenant, state.epoch), vec![loss], None).await?;
                end_usage(FailoverUsage::Lost).await?;
            }
            end_usage(FailoverUsage::Recovered).await?;
            advance(None, (0, 0)).await?;
            return Ok(false);
        };
        let PageContents {
            mut devices,
            audit,
            mut usage,
            active,
            conflicts: listed,
            through,
        } = self.read_page(replica, tenant, &page, pending)?;
        if shard != replica.id() {
            // Each descendant of the other stamp's shard reads the same records.
            usage.method_calls = 0;
        }
        replica.barrier().await?;
        let (mut changed, mut created) = (Vec::new(), BTreeSet::new());
        for (device, tail) in &mut devices {
            let own = replica.device(&DeviceKey::new(tenant, device.clone()))?;
            tail.is_deleted_here = tail.has_later_tombstone(&own);
            let is_created = own.registration.is_some_and(|it| it.created_at >= since) && !tail.changes.was_created;
            created.extend(is_created.then(|| device.clone()));
            changed.extend((is_created || tail.has_changes()).then(|| device.clone()));
        }
        for chunk in changed.chunks(DEVICES_MAX) {
            let states = self
                .fetch_final_states((&peer, peer_level), (tenant, shard), chunk.to_vec())
                .await?;
            for (device, mut theirs) in chunk.iter().zip(states) {
                // They are common ancestors only if this stamp has every write that they contain.
                if !lineage.has_reached(theirs.ancestor_position) {
                    theirs.ancestors = Default::default();
                }
                let tail = devices.entry(device.clone()).or_default();
                tail.is_deleted_here |= theirs.is_replicated && created.contains(device);
                tail.complete(theirs, since, level >= Level::TWIN_FORKS);
                // They are counted when they are queued again.
                usage.messages_to_devices -= tail.changes.messages.len() as i64;
            }
        }
        if devices.values().any(|tail| self.lacks_rule(tenant, tail)) {
            self.recover_documents(tenant, &peer, state.epoch).await?;
        }
        let batch_key = &format!("{RECOVERED_KEY}{:x}/{}", page.start.timeline, page.start.offset);
        let mut found = self.recover_with_modules(replica, tenant, devices, batch_key).await?;
        // This stamp has nothing of a log with another timeline. An empty one is that of a former standby.
        let expected = match (page.start.timeline == from.timeline, page.records.is_empty()) {
            (true, _) => from.offset,
            (false, true) => page.start.offset,
            (false, false) => 0,
        };
        if page.start.offset > expected {
            let reason = format!(
                "{} bytes of writes are lost, because the replication backlog was full",
                page.start.offset - expected
            );
            found.push(Conflict::new(None, &format!("shard {shard}"), &reason, None));
            end_usage(FailoverUsage::Lost).await?;
        }
        let rows = Some(replica).filter(|_| level.min(peer_level) >= Level::CONFLICT_ROWS);
        let resolved = listed.iter().filter(|(_, text)| text.is_none());
        let resolved: ConflictChanges = resolved.map(|(key, _)| (key.clone(), None)).collect();
        found.extend(listed.values().flatten().map(|text| Conflict::from_text(text)));
        self.add_conflicts((tenant, state.epoch), found, rows).await?;
        if rows.is_some() && !resolved.is_empty() && !replica.change_conflicts(tenant, resolved).await? {
            return Ok(false);
        }
        if !audit.is_empty() {
            self.cluster.write_audit_notes(audit, DEVICE_DEADLINE).await?;
        }
        // This also moves the tenant's ledger to the current time, at which the devices then count.
        if (usage != UsageCounts::default() || !active.is_empty()) && level >= Level::TWIN_FORKS {
            let id = xxhash_rust::xxh3::xxh3_64(batch_key.as_bytes());
            replica
                .record_usage(tenant, self.now(), UsageEvent::Recovered { id, counts: usage })
                .await?;
        }
        for devices in Vec::from_iter(active).chunks(ACTIVE_DEVICES_MAX) {
            replica
                .recover_usage(tenant, UsageRecovery::Active(devices.to_vec()))
                .await?;
        }
        let is_accepted = advance(Some(page.end()), through).await?;
        self.pace(&peer, page.bytes()).await;
        Ok(is_accepted)
    }

    /// Leaves out what has been erased on either stamp. `pending` are the other stamp's unfinished erasures, which would
    /// miss a recovered message, because it is stored after their creation.
    fn read_page(
        &self,
        replica: &LocalShard<'_>,
        tenant: TenantId,
        page: &ReplicationPage,
        pending: Vec<ErasureRecord>,
    ) -> Result<PageContents> {
        let erasures = self.cluster.local_catalog()?.erasures()?.into_iter();
        let erasures = erasures
            .chain(pending.into_iter().filter(|record| record.subject.messages.is_some()))
            .filter(|record| record.subject.device.tenant == tenant)
            .flat_map(|record| ErasureMatcher::new(record.targets()));
        let erasures: Vec<_> = erasures.collect();
        let mut contents = PageContents::default();
        let is_own = |key: &DeviceKey| key.tenant == tenant && self.cluster.shard_of(key) == replica.id();
        for record in &page.records {
            match codec::decode(record) {
                Ok(ReplicationRecord::Items { at, items, .. }) => {
                    batch_items(&items)
                        .flatten()
                        .filter(|item| is_own(&item.key))
                        .for_each(|item| contents.add(item, &erasures));
                    contents.through = (at.term, at.index);
                }
                Ok(ReplicationRecord::Feed(ShardCommand::Usage {
                    event: UsageEvent::MethodCall { .. },
                    ..
                })) => {
                    contents.usage.method_calls += 1;
                }
                Ok(ReplicationRecord::Feed(ShardCommand::Conflicts { changes, .. })) => {
                    let is_erased = |id: &str| {
                        erasures
                            .iter()
                            .any(|it| it.is_whole_device() && it.cutoff(id).is_some())
                    };
                    contents.conflicts.extend(changes.into_iter().filter(|(key, _)| {
                        !is_erased(key.device.as_str()) && is_own(&DeviceKey::new(tenant, key.device.clone()))
                    }));
                }
                _ => {}
            }
        }
        Ok(contents)
    }

    async fn recover_device(
        &self,
        replica: &LocalShard<'_>,
        key: DeviceKey,
        mut tail: DeviceTail,
        batch_key: &str,
    ) -> Result<Vec<Conflict>> {
        if tail.is_deleted_here {
            return Ok(unapplied::conflicts_of_deleted(&key.device, tail));
        }
        if tail.is_edge_revoked {
            // It is rejected if the edge does not exist here.
            let _ = self.reapply(&key, EdgeCommand::Revoke).await?;
        }
        let (telemetry, mut found) = (std::mem::take(&mut tail.telemetry), std::mem::take(&mut tail.conflicts));
        if tail.has_changes() {
            found.extend(self.recover_changes(replica, &key, &tail).await?);
        }
        if !telemetry.is_empty() {
            let count = telemetry.len() as u64;
            let messages = telemetry.into_iter().map(|it| it.1).collect();
            match self.reapply(&key, RecoveryCommand::Telemetry { key: batch_key.to_owned(), messages }).await? {
                Ok(()) => metrics::counter!("holdfast_replication_recovered_messages_total", "tenant" => self.tenant_name(key.tenant)).increment(count),
                // The device was deleted, or an earlier attempt stored the page before an erasure changed it.
                Err(Refusal::NotRegistered | Refusal::MessageIdTaken) => {}
                Err(refusal) => found.push(Conflict::new(Some(&key.device), "telemetry", &refusal.to_string(), None)),
            }
        }
        Ok(found)
    }

    /// The inner error is final.
    async fn reapply(&self, key: &DeviceKey, command: impl Into<Command>) -> Result<Result<(), Refusal>> {
        match self.cluster.call(key, command.into(), DEVICE_DEADLINE).await {
            Ok(_) => Ok(Ok(())),
            Err(CallError::Refused(refusal)) if refusal != Refusal::TenantInactive => Ok(Err(refusal)),
            Err(error) => Err(error.into()),
        }
    }
}
