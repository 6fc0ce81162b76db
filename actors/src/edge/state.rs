//! The edge-related state of a device and its events. The order of variants and fields is the storage format.

use serde::{Deserialize, Serialize};

use super::{EdgeQueue, ReadingPosition, RuleOrder, SentVersions, StateRecord};
use crate::device::{DeviceCredentials, DeviceState, SectionWrite, TwinSection};
use crate::id::{DeviceId, DeviceKey};
use crate::rules::RuleRequest;
use crate::time::Timestamp;
use crate::wire::codec::{self, CodecError};

/// The most recent cursors of a queue, which stay even if the edge has released their records.
const RUNS_MAX: usize = 16;
/// Further cursors per queue. A resend is stored exactly once if it spans at most this many starts of the edge.
pub const RETIRED_RUNS_MAX: usize = 1_024;
const FORMER_EDGES_MAX: usize = 8;
const CONFLICTS_MAX: usize = 16;
/// Also the limit of [`EdgeState::alarms`].
const ALARM_REQUESTS_MAX: usize = 32;

/// Stored in a separate row, which only edges and their devices have.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EdgeState {
    /// Least recently used first.
    pub cursors: Vec<UploadCursor>,
    /// Oldest first.
    pub former_edges: Vec<FormerEdge>,
    /// Oldest first.
    pub conflicts: Vec<TwinConflict>,
    /// For each rule, the number that its latest alarm has on the edge, or [`Self::DETACHED_ALARM`].
    pub alarms: Vec<(String, u64)>,
    /// The latest requests of operators for those alarms.
    pub alarm_requests: Vec<AlarmRequest>,
    /// Set if the device represents an edge.
    pub identity: Option<EdgeIdentity>,
    /// Set on the edge.
    pub mirror: Option<DeviceMirror>,
    /// When the device was last disabled.
    pub disabled_at: Option<Timestamp>,
    #[serde(skip)]
    pub extension: EdgeExtension,
}

/// The part of [`EdgeState`] that requires [`crate::level::Level::UNATTENDED_EDGES`]. It follows the other fields in
/// the row, unless it is empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EdgeExtension {
    /// Of the device that represents an edge.
    pub instances: super::EdgeInstances,
    pub sent: SentVersions,
    /// The version of the reported properties after a former edge last changed them.
    pub former_report: u64,
    /// On the edge, oldest first.
    pub local_values: Vec<LocalValue>,
    pub inheritance: Inheritance,
    /// The version of the reported properties after their last change that did not come through an edge.
    pub reported_revision: u64,
    /// Sorted by rule.
    pub rule_orders: Vec<RuleOrder>,
    /// Set on the edge once upstream has sent the whole device, which shows that both have this feature level.
    pub mirror: Option<MirrorExtension>,
    /// On the edge: the records of rules that wait for room in the buffer, oldest first.
    pub deferred: Vec<super::DeferredRecord>,
    /// Set if the edge has served before this device represented it, as when a restore has lost its enrollment.
    pub adopted_at: Option<Timestamp>,
    /// The cursors that have left [`EdgeState::cursors`], while the edge may still resend their records.
    pub retired_cursors: Vec<UploadCursor>,
    /// The time of the change that [`Self::reported_revision`] names.
    pub reported_elsewhere_at: Option<Timestamp>,
}

/// How a child belongs to an edge through its gateway device, or a module identity through its device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inheritance {
    pub edge: Option<DeviceId>,
    /// A gateway that the device is about to get, and its edge. A move within one site then never leaves the edge.
    pub announced: Option<(DeviceId, DeviceId)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorExtension {
    /// The [`EdgeExtension::reported_revision`] that the mirror includes.
    pub reported_revision: Option<u64>,
    /// The total of the list of rejected messages when it was last buffered.
    pub sent_rejections: u64,
    /// Set by a repair of the disk, until an [`super::AlarmSummary`] is buffered.
    pub is_repaired: bool,
    /// The last [`StateRecord::CertificateUsed`], while upstream still lists older credentials.
    pub used_certificate: Option<[u8; 32]>,
}

/// A twin value that a rule has written on the edge, and that the mirror still has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalValue {
    /// The rule's action.
    pub write: SectionWrite,
    pub path: Vec<String>,
    /// The JSON values that it has replaced, oldest first. A restored upstream has one of these.
    pub earlier: Vec<Option<String>>,
    /// The last [`DeviceMirror::era`] in which upstream had this value or one that it has replaced.
    pub era: u64,
    /// The upstream version of the section against which it was last proposed again in the mirror's era.
    pub proposed_on: Option<u64>,
}

/// An edge from which a device was removed. It may still upload the telemetry that it had received by then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerEdge {
    pub name: DeviceId,
    pub removed_at: Timestamp,
    /// Fingerprints of the keys that the device had then.
    pub keys: Vec<String>,
}

impl FormerEdge {
    pub fn keys_of(state: &DeviceState) -> Vec<String> {
        let credentials = state.registration.as_ref().and_then(|it| it.credentials.as_deref());
        credentials
            .and_then(DeviceCredentials::keys)
            .into_iter()
            .flatten()
            .map(|key| key.fingerprint())
            .collect()
    }
}

/// The last record that was processed, of those that one process of an edge wrote to one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadCursor {
    pub queue: EdgeQueue,
    pub run: u64,
    /// The first and the last number of the last upload.
    pub first: u64,
    pub number: u64,
    /// The first number that the edge has sent to this stamp since the last failover.
    pub resumed_at: Option<u64>,
    /// How many records of the last upload were rejected, so that a retry gets the same response.
    pub rejected: u64,
}

/// A value that a rule wrote on the edge, and that was not applied upstream. For the reported properties: a value from
/// the edge's backlog that has replaced one that may be newer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinConflict {
    pub at: Timestamp,
    pub section: TwinSection,
    pub path: Vec<String>,
    /// JSON, like `upstream_value`.
    pub edge_value: String,
    pub upstream_value: String,
    /// See [`super::TwinProposal::based_on`]; for the reported properties, [`EdgeExtension::reported_revision`].
    pub based_on: u64,
    /// `false` if no rule has this action any more.
    pub has_rule: bool,
}

/// An operator has acknowledged, snoozed or cleared an alarm upstream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AlarmRequest {
    /// Increases with each request.
    pub number: u64,
    /// The alarm's number on the edge.
    pub alarm: u64,
    pub request: RuleRequest,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeIdentity {
    /// SHA-256 and expiry of the unused enrollment token.
    pub token: Option<([u8; 32], Timestamp)>,
    /// Empty until the edge has enrolled.
    pub public_key: Vec<u8>,
    pub revoked_at: Option<Timestamp>,
    pub last_contact: Option<Timestamp>,
    /// The edge's last status report, as JSON.
    pub report: String,
}

impl EdgeIdentity {
    /// Whether the edge has reported that it mirrors children and module identities; `None` before its first report.
    pub fn mirrors_children(&self) -> Option<bool> {
        let report: serde_json::Value = serde_json::from_str(&self.report).ok()?;
        Some(report["mirrors_children"] == true)
    }
}

/// How the state on the edge relates to the state upstream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceMirror {
    /// [`super::DeviceSnapshot::digest`] of the snapshot that was applied completely; otherwise 0.
    pub digest: u64,
    /// Changes if the device was deleted and created again.
    pub created_at: Timestamp,
    /// See [`super::DeviceSync::era`].
    pub era: u64,
    /// The upstream versions of tags and desired properties.
    pub versions: [u64; 2],
    /// The local version of `desired` whose delivery is still to be reported.
    pub undelivered: Option<u64>,
    /// The device's version at the last [`super::TwinProposal`] that the twin from upstream does not reflect, or at the
    /// start of an era in which the proposals are resent, or at its registration on the edge; else 0.
    pub last_proposal: u64,
    /// The highest upstream message number that was queued here.
    pub last_message: u64,
    /// The local and the upstream number of each such message that is still queued upstream.
    pub messages: Vec<(u64, u64)>,
    pub last_alarm_request: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum EdgeEvent {
    IdentityChanged(EdgeIdentity),
    Uploaded(UploadCursor),
    Unassigned(FormerEdge),
    ConflictFound(TwinConflict),
    AlarmLinked {
        rule: String,
        number: u64,
    },
    AlarmRequested(AlarmRequest),
    MirrorChanged(DeviceMirror),
    /// Raises the version of a section, so that it does not fall for a device that moves to the edge.
    VersionRaised(TwinSection, u64),
    /// Appends records to the edge's buffer.
    Buffered {
        run: u64,
        records: Vec<OutboundRecord>,
    },
    Disabled(Timestamp),
    /// Requires [`crate::level::Level::UNATTENDED_EDGES`]. With `ends_polls`, the edge's open polls are answered now.
    InstancesChanged {
        instances: super::EdgeInstances,
        ends_polls: bool,
    },
    /// Requires [`crate::level::Level::UNATTENDED_EDGES`], as do the following events.
    VersionsSent(SentVersions),
    /// See [`EdgeExtension::former_report`].
    FormerReportApplied(u64),
    /// Replaces those of one section.
    LocalValuesChanged(TwinSection, Vec<LocalValue>),
    InheritanceChanged(Inheritance),
    /// See [`EdgeExtension::reported_revision`].
    ReportedElsewhere(u64),
    MirrorExtended(MirrorExtension),
    /// Precedes the event that records a message, for the rules that evaluate it.
    ReadingPlaced(ReadingPosition),
    RuleOrdersChanged(Vec<RuleOrder>),
    /// Replaces [`EdgeExtension::deferred`].
    Deferred(Vec<super::DeferredRecord>),
    /// See [`EdgeExtension::adopted_at`].
    Adopted(Timestamp),
    /// Adds to [`EdgeExtension::retired_cursors`].
    CursorRetired(UploadCursor),
    /// Removes the retired cursors of a queue that are below this number.
    CursorsReleased(EdgeQueue, u64),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum OutboundRecord {
    /// The message of the event with this index in the same commit.
    Telemetry {
        event: usize,
        queue: EdgeQueue,
    },
    State(StateRecord),
    /// Like `Telemetry`, with a [`super::MessageMarker`]. Only for a mirror with a [`MirrorExtension`].
    MarkedTelemetry {
        event: usize,
        queue: EdgeQueue,
    },
}

impl EdgeState {
    /// The rule's alarm upstream no longer follows one on the edge, which may still be open. No alarm has this number.
    pub(crate) const DETACHED_ALARM: u64 = 0;

    pub fn encode_row(&self) -> Vec<u8> {
        codec::encode_extended(self, &self.extension)
    }

    pub fn decode_row(row: &[u8]) -> Result<Self, CodecError> {
        codec::decode_extended(row).map(|(rest, extension)| Self { extension, ..rest })
    }

    pub fn cursor(&self, queue: EdgeQueue, run: u64) -> Option<&UploadCursor> {
        let mut all = self.cursors.iter().chain(&self.extension.retired_cursors);
        all.find(|it| (it.queue, it.run) == (queue, run))
    }

    /// The event that keeps the cursor which `next` is about to displace. A full list takes no more, because dropping
    /// its oldest cursor would make a resend displace each of the others just before it is needed.
    pub(crate) fn retire_for(&self, next: &UploadCursor) -> Option<EdgeEvent> {
        let is_other = |it: &&UploadCursor| it.queue == next.queue && it.run != next.run;
        let mut recent = self.cursors.iter().filter(is_other);
        let oldest = recent.next()?;
        let has_room = || self.extension.retired_cursors.iter().filter(is_other).count() < RETIRED_RUNS_MAX;
        (recent.count() + 1 >= RUNS_MAX && has_room()).then_some(EdgeEvent::CursorRetired(*oldest))
    }

    /// The event that drops the retired cursors of records that the edge no longer has.
    pub(crate) fn release_below(&self, queue: EdgeQueue, number: u64) -> Option<EdgeEvent> {
        let mut retired = self.extension.retired_cursors.iter();
        let has_obsolete = retired.any(|it| it.queue == queue && it.number < number);
        has_obsolete.then_some(EdgeEvent::CursorsReleased(queue, number))
    }

    fn advance(&mut self, cursor: UploadCursor) {
        let is_of_queue = |known: &UploadCursor| known.queue == cursor.queue;
        self.cursors
            .retain(|known| !is_of_queue(known) || known.run != cursor.run);
        self.extension
            .retired_cursors
            .retain(|known| !is_of_queue(known) || known.run != cursor.run);
        let is_full = self.cursors.iter().filter(|known| is_of_queue(known)).count() >= RUNS_MAX;
        if let Some(oldest) = self.cursors.iter().position(is_of_queue).filter(|_| is_full) {
            self.cursors.remove(oldest);
        }
        self.cursors.push(cursor);
    }
}

impl EdgeEvent {
    /// Whether [`Self::apply`] may change [`DeviceState::edge`].
    pub fn changes_row(&self) -> bool {
        match self {
            Self::Buffered { records, .. } => records.iter().any(|it| matches!(it, OutboundRecord::State(_))),
            Self::ReadingPlaced(_) => false,
            _ => true,
        }
    }

    /// `version` is the device's version after the event.
    pub(crate) fn apply(&self, state: &mut DeviceState, version: u64) {
        if !self.changes_row() {
            return;
        }
        let edge = state.edge.get_or_insert_default();
        match self {
            Self::IdentityChanged(identity) => edge.identity = Some(identity.clone()),
            Self::Disabled(at) => edge.disabled_at = Some(*at),
            Self::InstancesChanged { instances, .. } => edge.extension.instances = instances.clone(),
            Self::VersionsSent(sent) => edge.extension.sent = sent.clone(),
            Self::FormerReportApplied(version) => edge.extension.former_report = *version,
            Self::LocalValuesChanged(section, values) => {
                let all = &mut edge.extension.local_values;
                all.retain(|value| value.write.section != *section);
                all.extend_from_slice(values);
            }
            Self::InheritanceChanged(inheritance) => edge.extension.inheritance = inheritance.clone(),
            Self::ReportedElsewhere(revision) => {
                if std::mem::replace(&mut edge.extension.reported_revision, *revision) != *revision {
                    edge.extension.reported_elsewhere_at = state.twin.section(TwinSection::Reported).updated_at;
                }
            }
            Self::MirrorExtended(mirror) => edge.extension.mirror = Some(*mirror),
            Self::Adopted(at) => edge.extension.adopted_at = Some(*at),
            Self::CursorRetired(cursor) => edge.extension.retired_cursors.push(*cursor),
            Self::CursorsReleased(queue, number) => {
                let retired = &mut edge.extension.retired_cursors;
                retired.retain(|it| it.queue != *queue || it.number >= *number);
            }
            Self::ReadingPlaced(_) => {}
            Self::RuleOrdersChanged(orders) => edge.extension.rule_orders.clone_from(orders),
            Self::Uploaded(cursor) => edge.advance(*cursor),
            Self::Unassigned(previous) => {
                edge.former_edges.retain(|known| known.name != previous.name);
                push_bounded(&mut edge.former_edges, previous.clone(), FORMER_EDGES_MAX);
                (edge.conflicts, edge.alarms, edge.alarm_requests) = Default::default();
                // The numbers of two edges cannot be compared.
                let readings = edge
                    .extension
                    .rule_orders
                    .iter_mut()
                    .flat_map(|order| &mut order.recent);
                readings.for_each(|reading| reading.position.seq = None);
            }
            Self::ConflictFound(new) => {
                edge.conflicts
                    .retain(|old| (old.section, &old.path) != (new.section, &new.path));
                // The conflicts of rules also guard upstream's values, so those of reports must not displace them.
                let is_alike = |old: &TwinConflict| {
                    (old.section == TwinSection::Reported) == (new.section == TwinSection::Reported)
                };
                if edge.conflicts.iter().filter(|old| is_alike(old)).count() >= CONFLICTS_MAX {
                    let oldest = edge.conflicts.iter().position(is_alike);
                    edge.conflicts.remove(oldest.unwrap_or(0));
                }
                edge.conflicts.push(new.clone());
            }
            Self::AlarmLinked { rule, number } => {
                edge.alarms.retain(|(known, _)| known != rule);
                push_bounded(&mut edge.alarms, (rule.clone(), *number), ALARM_REQUESTS_MAX);
            }
            Self::AlarmRequested(new) => push_bounded(&mut edge.alarm_requests, new.clone(), ALARM_REQUESTS_MAX),
            Self::MirrorChanged(mirror) => edge.mirror = Some(mirror.clone()),
            Self::Deferred(records) => {
                edge.extension.deferred.clone_from(records);
                if !records.is_empty() {
                    // The next comparison then fetches the device, which releases the records.
                    let mirror = edge.mirror.get_or_insert_default();
                    (mirror.last_proposal, mirror.digest) = (version, 0);
                }
            }
            Self::VersionRaised(section, to) => {
                let section = state.twin.section_mut(*section);
                section.version = section.version.max(*to);
            }
            Self::Buffered { records, .. } => {
                let mirror = edge.mirror.get_or_insert_default();
                for record in records {
                    match record {
                        OutboundRecord::State(StateRecord::TwinProposal(_) | StateRecord::ChildRegistered { .. }) => {
                            (mirror.last_proposal, mirror.digest) = (version, 0)
                        }
                        OutboundRecord::State(StateRecord::DesiredDelivered(_)) => mirror.undelivered = None,
                        _ => {}
                    }
                }
            }
        }
    }
}

impl From<EdgeEvent> for crate::device::Event {
    fn from(event: EdgeEvent) -> Self {
        Self::Edge(Box::new(event))
    }
}

impl DeviceState {
    /// Set if the device represents an edge.
    pub fn edge_identity(&self) -> Option<&EdgeIdentity> {
        self.edge.as_ref()?.identity.as_ref()
    }

    /// See [`EdgeExtension::adopted_at`].
    pub fn edge_adopted_at(&self) -> Option<Timestamp> {
        self.edge.as_ref()?.extension.adopted_at
    }

    pub fn mirror(&self) -> Option<&DeviceMirror> {
        self.edge.as_ref()?.mirror.as_ref()
    }

    /// On the edge: whether it is a child that was registered here, and of which upstream has sent no snapshot yet.
    pub fn is_local_child(&self) -> bool {
        self.registration.as_ref().is_some_and(|it| it.automatic)
            && self.mirror().is_some_and(|it| it.created_at == Timestamp::default())
    }

    pub fn mirror_extension(&self) -> Option<&MirrorExtension> {
        self.edge.as_ref()?.extension.mirror.as_ref()
    }

    /// On the edge: how many rejected messages have not been reported upstream.
    pub fn unsent_rejections(&self) -> u64 {
        let both = self.rejections.as_deref().zip(self.mirror_extension());
        both.map_or(0, |(log, mirror)| log.total.saturating_sub(mirror.sent_rejections))
    }

    /// The gateway of a device, or the device of a module identity.
    pub fn parent(&self, key: &DeviceKey) -> Option<DeviceId> {
        let registration = self.registration.as_ref()?;
        key.parent()
            .map(|it| it.device)
            .or_else(|| registration.gateway.clone())
    }

    /// The edge of its [`Self::parent`], if that is not itself an edge.
    pub fn inherited_edge(&self) -> Option<&DeviceId> {
        self.edge.as_ref()?.extension.inheritance.edge.as_ref()
    }

    /// See [`EdgeExtension::reported_revision`].
    pub fn reported_revision(&self) -> u64 {
        self.edge.as_ref().map_or(0, |edge| edge.extension.reported_revision)
    }

    /// Whether `edge` may act for this device, which has the given id: it belongs to the edge, or represents it.
    pub fn is_in_scope(&self, id: &DeviceId, edge: &DeviceId) -> bool {
        #[cfg(feature = "planted")]
        if crate::planted::is(crate::planted::Planted::EdgeScopeIgnored) {
            return self
                .registration
                .as_ref()
                .is_some_and(|it| id == edge || it.gateway.is_some());
        }
        self.registration
            .as_ref()
            .is_some_and(|it| id == edge || it.gateway.as_ref() == Some(edge) || self.inherited_edge() == Some(edge))
    }
}

fn push_bounded<T>(list: &mut Vec<T>, item: T, max: usize) {
    if list.len() >= max {
        list.remove(0);
    }
    list.push(item);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Uploads one record per run, and returns how many were stored.
    fn upload(state: &mut DeviceState, runs: usize) -> usize {
        let mut stored = 0;
        for run in 0..runs as u64 {
            let edge = state.edge.get_or_insert_default();
            if edge.cursor(EdgeQueue::Normal, run).is_some() {
                continue;
            }
            let cursor = UploadCursor {
                queue: EdgeQueue::Normal,
                run,
                first: run,
                number: run,
                resumed_at: None,
                rejected: 0,
            };
            let retired = edge.retire_for(&cursor);
            for event in retired.into_iter().chain([EdgeEvent::Uploaded(cursor)]) {
                event.apply(state, 1);
            }
            stored += 1;
        }
        stored
    }

    #[test]
    fn a_resend_across_many_starts_is_stored_once_with_bounded_state() {
        let limit = RUNS_MAX + RETIRED_RUNS_MAX;
        for (runs, duplicates) in [(18, 0), (limit, 0), (limit + 1, RUNS_MAX + 1)] {
            let mut state = DeviceState::default();
            assert_eq!((upload(&mut state, runs), upload(&mut state, runs)), (runs, duplicates));
            let edge = state.edge.clone().unwrap();
            assert!(edge.cursors.len() + edge.extension.retired_cursors.len() <= limit);
            let released = edge.release_below(EdgeQueue::Normal, runs as u64);
            released.unwrap().apply(&mut state, 1);
            assert_eq!(state.edge.unwrap().extension, EdgeExtension::default());
        }
    }
}
