//! Derives from the events of a commit what the other side must learn: the records for the edge's buffer, and upstream
//! the changes that outdate a mirror.

use std::sync::Arc;

use super::{AlarmRecord, EdgeEvent, EdgeQueue, OutboundRecord, Presence, StateRecord, LOST_ALARM_NOTE};
use crate::device::{
    announced_model, split_model, CloseCause, Command, DeliveryOutcome, DeviceCredentials, DeviceState, Event,
    ExecutionRequest, Refusal, TelemetryMessage, TwinSection, WriteOrigin,
};
use crate::id::DeviceId;
use crate::rules::{AlarmChanged, AlarmTransition};
use crate::time::Timestamp;

/// The settings and the condition of the edge on which a device actor runs.
pub trait OutboundPolicy: Send + Sync + std::fmt::Debug {
    /// `None` keeps the message on the edge.
    fn queue_of(&self, device: &DeviceId, message: &TelemetryMessage) -> Option<EdgeQueue>;

    /// `false` while the buffer is full. Only the current presence is then reported, after the outage.
    fn records_presence(&self) -> bool;

    /// The device's list of rejected messages has a new entry.
    fn note_rejection(&self, device: &DeviceId);

    /// A message that its sender will not repeat has found no room.
    fn note_drop(&self);

    /// `false` once the reserve for state is used up too. The records of rules are then deferred.
    fn records_transitions(&self) -> bool;

    fn evaluated(&self) -> &super::EvaluatedMessages;
}

/// Set in the policy of a node that is an edge.
#[derive(Clone, Debug)]
pub struct LocalEdge {
    pub name: DeviceId,
    /// Random for each process, so that a restored or replaced disk never reuses record numbers.
    pub run: u64,
    pub outbound: Arc<dyn OutboundPolicy>,
}

impl PartialEq for LocalEdge {
    fn eq(&self, other: &Self) -> bool {
        self.run == other.run
    }
}

impl Eq for LocalEdge {}

impl LocalEdge {
    pub(crate) fn buffer(&self, record: StateRecord) -> Event {
        EdgeEvent::Buffered {
            run: self.run,
            records: vec![OutboundRecord::State(record)],
        }
        .into()
    }
}

impl StateRecord {
    /// The current presence of a device on the edge.
    pub(crate) fn presence(state: &DeviceState) -> Self {
        let session = state.session.as_deref();
        let Some((id, session)) = Presence::id_of(session).zip(session) else {
            return Self::Disconnected(CloseCause::Abrupt);
        };
        let reported = state.twin.section(TwinSection::Reported).json.as_deref();
        Self::Connected(Presence {
            id,
            protocol: session.protocol,
            keep_alive_secs: session.keep_alive_secs,
            model: reported.and_then(announced_model),
        })
    }
}

/// Rejects a command on an edge if its `events` change what upstream owns.
pub(crate) fn check_local_change(state: &DeviceState, command: &Command, events: &[Event]) -> Result<(), Refusal> {
    let is_owned_upstream = match command.without_audit() {
        Command::PutDevice { .. }
        | Command::PatchDevice { .. }
        | Command::CreateDevice(_)
        | Command::CreateTestDevice(..)
        | Command::DeleteDevice { .. } => true,
        Command::UpdateTwin { origin, .. } => !matches!(origin, WriteOrigin::Session { .. }),
        Command::SetCredentials { credentials, .. } => {
            let stored = state.registration.as_ref().and_then(|it| it.credentials.as_deref());
            !DeviceCredentials::are_same_keys(stored, credentials.as_deref())
        }
        _ => false,
    };
    if is_owned_upstream && !events.is_empty() {
        Err(Refusal::edge(
            "this node is an edge: register devices and change their tags and desired properties upstream",
        ))
    } else {
        Ok(())
    }
}

/// The event that buffers the effects of a commit, except twin writes. `state` includes `events`.
pub(crate) fn outbound_event(
    edge: &LocalEdge,
    (device, state): (&DeviceId, &DeviceState),
    (command, events): (&Command, &[Event]),
    now: Timestamp,
) -> Option<Event> {
    let mirror = state.mirror()?;
    let record_of = |(index, event): (usize, &Event)| {
        Some(OutboundRecord::State(match event {
            Event::TelemetryRecorded(recorded) => {
                let queue = edge.outbound.queue_of(device, &recorded.telemetry)?;
                // Devices reconnect while the buffer is full, and their wills would use up the reserve for alarms.
                if recorded.will && !edge.outbound.records_presence() {
                    edge.outbound.note_drop();
                    return None;
                }
                return Some(match state.mirror_extension() {
                    Some(_) => OutboundRecord::MarkedTelemetry { event: index, queue },
                    None => OutboundRecord::Telemetry { event: index, queue },
                });
            }
            // The uplink reports them later, so that a device that repeats a mistake does not fill the buffer.
            Event::Rejections(_) => {
                edge.outbound.note_rejection(device);
                return None;
            }
            Event::SessionOpened(_) | Event::SessionResumed { .. } if edge.outbound.records_presence() => {
                StateRecord::presence(state)
            }
            Event::SessionClosed { cause, .. } if edge.outbound.records_presence() => StateRecord::Disconnected(*cause),
            // Upstream expires messages by its own clock.
            Event::MessageEnded { number, outcome, .. } if *outcome != DeliveryOutcome::Expired => {
                StateRecord::MessageEnded {
                    number: mirror.messages.iter().find(|(local, _)| local == number)?.1,
                    outcome: *outcome,
                }
            }
            Event::AlarmChanged(changed) => StateRecord::Alarm(alarm_record(changed, now)?),
            _ => return None,
        }))
    };
    let mut records: Vec<_> = events.iter().enumerate().filter_map(record_of).collect();
    if let Command::JobExecution(ExecutionRequest::Delivered { version }) = command {
        let delivered = StateRecord::DesiredDelivered(mirror.versions[TwinSection::Desired as usize]);
        records.extend(
            mirror
                .undelivered
                .filter(|needed| needed <= version)
                .map(|_| OutboundRecord::State(delivered)),
        );
    }
    (!records.is_empty()).then(|| EdgeEvent::Buffered { run: edge.run, records }.into())
}

fn alarm_record(changed: &AlarmChanged, now: Timestamp) -> Option<AlarmRecord> {
    use AlarmTransition::{Acknowledged, Cleared, Latched, Raised, Refused, Returned};
    let alarm = &changed.alarm;
    matches!(
        changed.change,
        Raised | Latched | Returned | Acknowledged | Cleared | Refused
    )
    .then(|| AlarmRecord {
        rule: changed.rule.to_string(),
        change: changed.change,
        held_ms: now.0.saturating_sub(alarm.since.0),
        number: alarm.number,
        values: alarm.values.clone(),
        note: alarm.steps.last().map(|step| step.note.clone()).unwrap_or_default(),
        notified: changed.notifications.iter().map(|it| it.to.clone()).collect(),
    })
}

/// Upstream, the event that marks reported properties as changed by something other than the device's edge. `state`
/// includes `events`.
pub(crate) fn reported_event(state: &DeviceState, command: &Command, events: &[Event]) -> Option<Event> {
    let is_report =
        |event: &Event| matches!(event, Event::TwinSectionChanged(it) if it.section == TwinSection::Reported);
    let revision = match command.without_audit() {
        // See `DeviceExtras::assigned_model`.
        Command::AssignModel(_) | Command::ApplyStandingModel => state.reported_revision(),
        Command::Edge(_) if reassigns_model(events) => {
            return Some(EdgeEvent::ReportedElsewhere(state.reported_revision()).into())
        }
        _ => state.twin.section(TwinSection::Reported).version,
    };
    (!matches!(command, Command::Edge(_)) && events.iter().any(is_report))
        .then(|| EdgeEvent::ReportedElsewhere(revision).into())
}

/// Whether a report is followed by a change of model, as a standing assignment on reported properties causes.
fn reassigns_model(events: &[Event]) -> bool {
    let mut reports = events.iter().rev().filter_map(|event| match event {
        Event::TwinSectionChanged(it) if it.section == TwinSection::Reported => Some(it.json.as_str()),
        _ => None,
    });
    let pair = reports.next().zip(reports.next());
    pair.is_some_and(|(last, previous)| split_model(last).1 != split_model(previous).1)
}

/// Whether the edge must fetch a device again after this upstream event.
pub(crate) fn affects_mirror(event: &Event) -> bool {
    match event {
        Event::StatusChanged { .. }
        | Event::DeviceDeleted
        | Event::GatewayAssigned { .. }
        | Event::CredentialsChanged { .. }
        | Event::AssignmentChanged(_)
        | Event::MessageQueued(_)
        | Event::MessageEnded { .. }
        | Event::DeadLetterReplayed { .. }
        | Event::SessionClosed {
            cause: CloseCause::GatewayLost,
            ..
        } => true,
        Event::TwinSectionChanged(change) => change.section != TwinSection::Reported,
        Event::AlarmChanged(changed) => changed.alarm.steps.last().is_some_and(|it| it.note == LOST_ALARM_NOTE),
        Event::Edge(event) => match &**event {
            EdgeEvent::IdentityChanged(identity) => identity.revoked_at.is_some(),
            EdgeEvent::InstancesChanged { ends_polls, .. } => *ends_polls,
            EdgeEvent::InheritanceChanged(_) | EdgeEvent::ReportedElsewhere(_) => true,
            event => matches!(event, EdgeEvent::ConflictFound(_) | EdgeEvent::AlarmRequested(_)),
        },
        _ => false,
    }
}
