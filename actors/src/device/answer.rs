//! Builds the response to a command from the device state after the command's events were applied.

use serde::{Deserialize, Serialize};

use super::credentials::{CredentialsKind, DeviceCredentials};
use super::dedup::{is_derived_id, DedupWindows};
use super::jobs::{DeviceJobs, JobId};
use super::messages::{DeadLetterEntry, QueuedMessage};
use super::rejections::{RejectionCommand, RejectionLog};
use super::twin::split_model;
use super::{
    Command, DeviceState, EnrollmentRecord, Event, Fence, Refusal, RegistrationStatus, SessionSubscription,
    TelemetryMessage, TwinSection, WriteOrigin,
};
use crate::edge::{EdgeCommand, EdgeDeviceState, EdgeExtension, RecordUpload};
use crate::id::{DeviceId, GatewayId};
use crate::time::Timestamp;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CommandResponse {
    Device(Box<DeviceView>),
    Twin(Box<TwinView>),
    Deleted,
    SessionOpened {
        generation: u64,
        session_present: bool,
        expiry_secs: u32,
        subscriptions: Vec<SessionSubscription>,
        /// Number of queued messages.
        messages: u32,
        /// Version of the desired section.
        desired: u64,
    },
    /// Success with no result, as for subscribe, unsubscribe, close, settle and expiry. Also returned for a retry.
    Done,
    /// `seq` is 0 for a duplicate whose original has left the deduplication window.
    Telemetry {
        seq: u64,
        repeated: bool,
    },
    TwinUpdated {
        twin_version: u64,
        /// In the order of [`TwinSection::ALL`].
        versions: [u64; 3],
    },
    /// A session command was rejected. The rejection is committed and consumes the command's ordinal.
    Refused(Refusal),
    /// For each message, its seq (0 if unknown) and whether it was a duplicate.
    Batch(Vec<(u64, bool)>),

    /// The announced session is the current one. Contains the number of queued messages and the desired section's
    /// version.
    SessionLive {
        messages: u32,
        desired: u64,
    },
    /// The message was queued by this command or an earlier one.
    MessageQueued {
        /// `None` if the message was queued earlier and has since left the queue.
        queued: Option<Box<QueuedMessage>>,
        repeated: bool,
    },
    Messages(Box<MessagesView>),
    MessagesTaken {
        taken: Vec<TakenMessage>,
        /// More messages are available than were returned.
        more: bool,
        /// Number of messages that were dead-lettered instead of delivered.
        ended: u32,
    },
    /// Number of messages removed from the queue, or of dead letters deleted.
    MessagesEnded {
        count: u32,
    },

    Credentials {
        credentials: Option<Box<DeviceCredentials>>,
        /// The etag of the registration that the credentials belong to.
        etag: u64,
        /// The registration's status. A disabled device cannot authenticate.
        status: RegistrationStatus,
    },
    JobExecutions(Box<DeviceJobs>),
    /// The jobs whose executions the command started. The sender calls their methods, if they have any.
    Started(Vec<JobId>),
    /// The list as it was before the command.
    Rejections(Box<RejectionLog>),
    EdgeDevice(Box<EdgeDeviceState>),
    /// The records of an edge were processed.
    Uploaded {
        rejected: u64,
    },
    /// Replaces `EdgeDevice` if the extension is not empty.
    ExtendedEdgeDevice(Box<(EdgeDeviceState, EdgeExtension)>),
    /// The records of an offer up to this number are processed, and the others are refused for now.
    Offered {
        processed: Option<u64>,
        /// How many of the processed records were invalid.
        invalid: u64,
    },
    /// The packet ID of a PUBREL must be released by this child. Requires [`crate::level::Level::EXACTLY_ONCE`].
    Delegated(DeviceId),
    /// The device was authenticated, and no session was opened. Requires [`crate::level::Level::PROFILES`].
    Profile(Option<Box<super::SessionProfile>>),
}

/// A device's queued messages and dead letters, without payloads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesView {
    pub queue: Vec<QueuedMessage>,
    pub dead: Vec<DeadLetterEntry>,
    /// Generation of the current connection. Messages sent to that generation are in flight.
    pub live: Option<u64>,
}

/// A message handed to a connection for delivery. Its content is stored in row `row`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenMessage {
    pub number: u64,
    pub row: u64,
    pub packet_id: u16,
    /// The DUP flag.
    pub resent: bool,
    pub enqueued_at: Timestamp,
    pub expires_at: Timestamp,
}

impl From<&QueuedMessage> for TakenMessage {
    fn from(queued: &QueuedMessage) -> Self {
        Self {
            number: queued.number,
            row: queued.row,
            packet_id: queued.packet_id,
            resent: queued.resent,
            enqueued_at: queued.enqueued_at,
            expires_at: queued.expires_at,
        }
    }
}

/// Its encoding is in `assignment.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeviceView {
    pub id: DeviceId,
    pub status: RegistrationStatus,
    pub etag: u64,
    pub version: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub automatic: bool,
    pub connection: Option<ConnectionView>,
    pub last_seq: u64,
    pub first_seq: u64,
    pub last_telemetry_at: Option<Timestamp>,
    pub twin_version: u64,
    /// The gateway device that may act on its behalf.
    pub gateway: Option<DeviceId>,
    /// The kind of credentials: `none`, `keys`, `thumbprints` or `authority`.
    pub credentials: CredentialsKind,
    /// Set if the device registered itself through an enrollment group.
    pub enrolled: Option<EnrollmentRecord>,
    pub assignment: Option<Box<super::ProfileAssignment>>,
    /// Number of queued messages. Serialized in [`super::ResponseExtension`].
    pub messages: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionView {
    pub connected: bool,
    pub gateway: GatewayId,
    pub generation: u64,
    pub since: Timestamp,
    pub protocol: u8,
    pub keep_alive_secs: u16,
    /// The gateway device whose connection carries this session.
    pub via: Option<DeviceId>,
    /// [`super::OpenSession::connect_id`] of the CONNECT that opened it.
    pub connect_id: u64,
    /// Whether the session is new rather than resumed.
    pub is_new: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TwinView {
    pub id: DeviceId,
    /// The device's version.
    pub version: u64,
    pub twin_version: u64,
    /// In the order of [`TwinSection::ALL`].
    pub sections: [SectionView; 3],
    /// The model ID that the device announced, if any. Serialized in [`super::ResponseExtension`].
    #[serde(skip)]
    pub model: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SectionView {
    pub section: TwinSection,
    pub version: u64,
    pub updated_at: Option<Timestamp>,
    /// Canonical JSON object.
    pub json: String,
}

/// Builds the response to `command`, whose `events` changed the state from `before` to `after`.
pub fn answer(
    id: &DeviceId,
    before: &DeviceState,
    after: &DeviceState,
    command: &Command,
    events: &[Event],
) -> CommandResponse {
    let command = command.without_audit();
    if let Some(refusal) = rejection_of(before, command, events) {
        return CommandResponse::Refused(refusal);
    }
    match command {
        Command::PutDevice { .. }
        | Command::CreateDevice(_)
        | Command::CreateTestDevice(..)
        | Command::RetireTestDevice(_)
        | Command::PutEnrollment(..)
        | Command::PatchDevice { .. }
        | Command::ReadDevice => {
            device_view(id, after).map_or(CommandResponse::Deleted, |view| CommandResponse::Device(Box::new(view)))
        }
        Command::SetCredentials { .. } | Command::ReadCredentials => match &after.registration {
            Some(registration) => CommandResponse::Credentials {
                credentials: registration.credentials.clone(),
                etag: registration.etag,
                status: registration.status,
            },
            None => CommandResponse::Deleted,
        },
        Command::DeleteDevice { .. } => CommandResponse::Deleted,
        Command::OpenSession(open) if after.requires_profile(open) => after.profile_response(),
        Command::OpenSession(_) => session_opened(after),
        Command::Profile(command) => match &**command {
            super::ProfileCommand::Session(command) => command.answer(after),
            _ => CommandResponse::Done,
        },
        Command::RecordTelemetry { origin, telemetry } => telemetry_recorded(before, origin, telemetry, events),
        Command::RecordBatch { telemetry, key } => {
            let repeated = key.as_deref().filter(|_| events.is_empty());
            let repeated = repeated.and_then(|key| Some((key, before.windows.batch(key)?.first_seq)));
            CommandResponse::Batch(match repeated {
                Some(known_batch) => batch_repeated(&before.windows, known_batch, telemetry),
                None => batch_recorded(before, after, telemetry, events),
            })
        }
        Command::ReadTwin | Command::AssignModel(_) | Command::ApplyStandingModel => {
            CommandResponse::Twin(Box::new(twin_view(id, after)))
        }
        Command::UpdateTwin { .. } => CommandResponse::TwinUpdated {
            twin_version: after.twin.version,
            versions: after.twin.section_versions(),
        },
        Command::AnnounceSession { .. } => CommandResponse::SessionLive {
            messages: queue_len(after),
            desired: after.twin.section(TwinSection::Desired).version,
        },
        Command::EnqueueMessage { message, .. } => message_queued(after, &message.id, events),
        Command::ReplayMessage { id, .. } => message_queued(after, id, events),
        Command::ReadMessages => CommandResponse::Messages(Box::new(MessagesView {
            queue: after.messages().queue.clone(),
            dead: after.messages().dead.clone(),
            live: after.session.as_deref().filter(|s| s.connected).map(|s| s.generation),
        })),
        Command::TakeMessages {
            generation,
            held,
            count_max,
        } => messages_taken(after, *generation, (held, usize::from(*count_max)), events),
        Command::PurgeMessages { .. } | Command::DropDeadLetters { .. } | Command::MaintainMessages => {
            CommandResponse::MessagesEnded {
                count: removed_count(command, events),
            }
        }
        Command::Edge(command) => edge_response(after, command),
        Command::ExactlyOnce(request) => super::exactly_once::answer(after, request),
        Command::Rejections(RejectionCommand::Record(..)) => CommandResponse::Done,
        Command::Rejections(_) => CommandResponse::Rejections(before.rejections.clone().unwrap_or_default()),
        Command::ReadJobExecutions => CommandResponse::JobExecutions(Box::new(after.executions().clone())),
        Command::JobExecution(_) => CommandResponse::Started(started_jobs(before, events)),
        Command::CloseSession { .. }
        | Command::SettleMessages { .. }
        | Command::Subscribe { .. }
        | Command::Unsubscribe { .. }
        | Command::ExpireSession
        | Command::PublishWill
        | Command::TrimTelemetry { .. }
        | Command::RecordEnrollment { .. }
        | Command::Rules(_)
        | Command::PurgeTombstone
        | Command::Recover(_)
        | Command::WithAssignment { .. }
        | Command::Audited { .. } => CommandResponse::Done,
    }
}

/// The registration as the operator API shows it; `None` for a device that is not registered.
pub fn device_view(id: &DeviceId, state: &DeviceState) -> Option<DeviceView> {
    let registration = state.registration.as_ref()?;
    Some(DeviceView {
        id: id.clone(),
        status: registration.status,
        etag: registration.etag,
        version: state.version,
        created_at: registration.created_at,
        updated_at: registration.updated_at,
        automatic: registration.automatic,
        connection: state.session.as_deref().map(|session| ConnectionView {
            connected: session.connected,
            gateway: session.gateway,
            generation: session.generation,
            since: session.since,
            protocol: session.protocol,
            keep_alive_secs: session.keep_alive_secs,
            via: session.via.clone(),
            connect_id: session.connect_id,
            is_new: session.first_generation == session.generation,
        }),
        last_seq: state.telemetry.last_seq,
        first_seq: state.telemetry.first_seq,
        last_telemetry_at: state.telemetry.last_at,
        twin_version: state.twin.version,
        gateway: registration.gateway.clone(),
        credentials: CredentialsKind::of(registration.credentials.as_deref()),
        enrolled: registration.enrolled.as_deref().cloned(),
        assignment: registration.assignment.clone(),
        messages: queue_len(state),
    })
}

fn edge_response(after: &DeviceState, command: &EdgeCommand) -> CommandResponse {
    match command {
        EdgeCommand::Upload(upload) => {
            let (processed, invalid) = upload_progress(after, upload);
            let refused = upload.records.iter().filter(|it| Some(it.0) > processed);
            CommandResponse::Uploaded {
                rejected: invalid + refused.filter(|it| it.2.is_device_data()).count() as u64,
            }
        }
        EdgeCommand::Offer(offer) => {
            let (processed, invalid) = upload_progress(after, &offer.upload);
            CommandResponse::Offered { processed, invalid }
        }
        EdgeCommand::LinkLost { .. }
        | EdgeCommand::AnnouncePresence
        | EdgeCommand::Inherit { .. }
        | EdgeCommand::ReportRejections
        | EdgeCommand::ReportOpenAlarms
        | EdgeCommand::Evaluate(_)
        | EdgeCommand::Remove
        | EdgeCommand::ReplaceReported(_) => CommandResponse::Done,
        _ => {
            let (state, extension) = (
                EdgeDeviceState::new(after.clone()),
                after.edge.as_ref().map(|edge| &edge.extension),
            );
            match extension.filter(|it| **it != EdgeExtension::default()) {
                Some(extension) => CommandResponse::ExtendedEdgeDevice(Box::new((state, extension.clone()))),
                None => CommandResponse::EdgeDevice(Box::new(state)),
            }
        }
    }
}

/// See [`CommandResponse::Offered`].
fn upload_progress(after: &DeviceState, upload: &RecordUpload) -> (Option<u64>, u64) {
    let Some(cursor) = after.edge.as_ref().and_then(|it| it.cursor(upload.queue, upload.run)) else {
        return (None, 0);
    };
    let is_of_upload = upload.records.iter().any(|record| record.0 == cursor.number);
    (Some(cursor.number), if is_of_upload { cursor.rejected } else { 0 })
}

fn twin_view(id: &DeviceId, state: &DeviceState) -> TwinView {
    let mut model = None;
    let sections = TwinSection::ALL.map(|section| {
        let stored = state.twin.section(section);
        let (json, announced_model) = split_model(stored.json.as_deref().unwrap_or("{}"));
        model = model.take().or(announced_model);
        SectionView {
            section,
            version: stored.version,
            updated_at: stored.updated_at,
            json: json.into_owned(),
        }
    });
    TwinView {
        id: id.clone(),
        version: state.version,
        twin_version: state.twin.version,
        sections,
        model,
    }
}

/// The rejection of this command: a new one, or the stored one if the command is a retry.
fn rejection_of(before: &DeviceState, command: &Command, events: &[Event]) -> Option<Refusal> {
    let fence = fence_of(command)?;
    let new = events.iter().find_map(|event| match event {
        Event::SessionCommandRefused { refusal, .. } => Some(refusal.as_ref().clone()),
        _ => None,
    });
    if new.is_some() || !events.is_empty() {
        return new;
    }
    let refused = &before.session.as_deref()?.refused;
    let old = refused.iter().find(|(ordinal, _)| *ordinal == fence.ordinal);
    old.map(|(_, refusal)| refusal.clone())
}

fn fence_of(command: &Command) -> Option<&Fence> {
    match command {
        Command::Subscribe { fence, .. } | Command::Unsubscribe { fence, .. } => Some(fence),
        Command::RecordTelemetry { origin, .. } | Command::UpdateTwin { origin, .. } => match origin {
            WriteOrigin::Session { fence, .. } => Some(fence),
            WriteOrigin::Operator | WriteOrigin::Overriding => None,
        },
        _ => None,
    }
}

/// Returns the same response for a retried CONNECT.
pub(super) fn session_opened(after: &DeviceState) -> CommandResponse {
    let session = after.session.as_deref();
    CommandResponse::SessionOpened {
        generation: session.map_or(0, |s| s.generation),
        session_present: session.is_some_and(|s| s.first_generation < s.generation),
        expiry_secs: session.map_or(0, |s| s.expiry_secs),
        subscriptions: session.map(|s| s.subscriptions.clone()).unwrap_or_default(),
        messages: queue_len(after),
        desired: after.twin.section(TwinSection::Desired).version,
    }
}

fn telemetry_recorded(
    before: &DeviceState,
    origin: &WriteOrigin,
    telemetry: &TelemetryMessage,
    events: &[Event],
) -> CommandResponse {
    let stored = events.iter().find_map(|event| match event {
        Event::TelemetryRecorded(recorded) if !recorded.will => Some(recorded.seq),
        _ => None,
    });
    let first = || match (&telemetry.message_id, origin) {
        (Some(id), _) => before.windows.message(id),
        (None, WriteOrigin::Session { delivery: Some(d), .. }) => {
            before.windows.packet(d.packet_id, d.digest, before.telemetry.last_seq)
        }
        _ => None,
    };
    CommandResponse::Telemetry {
        seq: stored.or_else(first).unwrap_or(0),
        repeated: stored.is_none(),
    }
}

/// Events are in message order, so the next event belongs to either the current message or a later one.
fn batch_recorded(
    before: &DeviceState,
    after: &DeviceState,
    batch: &[TelemetryMessage],
    events: &[Event],
) -> Vec<(u64, bool)> {
    let mut recorded = events
        .iter()
        .filter_map(|event| match event {
            Event::TelemetryRecorded(recorded) if !recorded.will => Some(recorded),
            _ => None,
        })
        .peekable();
    let result_of = |telemetry: &TelemetryMessage| {
        if let Some(new) = recorded.next_if(|recorded| recorded.telemetry == *telemetry) {
            return (new.seq, false);
        }
        let id = telemetry.message_id.as_deref();
        let seq = id.and_then(|id| before.windows.message(id).or_else(|| after.windows.message(id)));
        (seq.unwrap_or(0), true)
    };
    batch.iter().map(result_of).collect()
}

/// The response to a retried batch. The messages that it stored have consecutive seqs from `first_seq`. A message with
/// its own ID may have been stored before the batch; once such an ID has left the window, the seqs of the following
/// messages are unknown.
fn batch_repeated(
    windows: &DedupWindows,
    (key, first_seq): (&str, u64),
    batch: &[TelemetryMessage],
) -> Vec<(u64, bool)> {
    let mut next = Some(first_seq);
    let result_of = |telemetry: &TelemetryMessage| {
        let id = telemetry.message_id.as_deref();
        let seq = match id.filter(|id| !is_derived_id(Some(key), id)) {
            Some(own) => windows.message(own),
            None => next,
        };
        next = match (next, seq) {
            (Some(next), Some(seq)) if seq <= next => Some(next.saturating_add(u64::from(seq == next))),
            _ => None,
        };
        (seq.unwrap_or(0), true)
    };
    batch.iter().map(result_of).collect()
}

fn queue_len(state: &DeviceState) -> u32 {
    u32::try_from(state.messages().queue.len()).unwrap_or(u32::MAX)
}

fn message_queued(after: &DeviceState, id: &str, events: &[Event]) -> CommandResponse {
    let queued = after.messages().queue.iter().find(|queued| *queued.id == *id);
    let new = |event: &Event| matches!(event, Event::MessageQueued(_) | Event::DeadLetterReplayed { .. });
    CommandResponse::MessageQueued {
        queued: queued.cloned().map(Box::new),
        repeated: !events.iter().any(new),
    }
}

/// Returns the messages assigned to this connection, by this or an earlier command, that it does not already hold.
fn messages_taken(
    after: &DeviceState,
    generation: u64,
    (held, count_max): (&[u64], usize),
    events: &[Event],
) -> CommandResponse {
    let queue = after.messages().queue.iter();
    // A held message may already have been settled and removed from the queue.
    let others = queue.filter(|queued| !held.contains(&queued.number));
    let own = others.clone().filter(|queued| queued.generation == generation);
    let taken: Vec<TakenMessage> = own.take(count_max).map(TakenMessage::from).collect();
    let ended = events
        .iter()
        .filter(|event| matches!(event, Event::MessageEnded { .. }));
    CommandResponse::MessagesTaken {
        more: others.count() > taken.len(),
        taken,
        ended: u32::try_from(ended.count()).unwrap_or(u32::MAX),
    }
}

fn removed_count(command: &Command, events: &[Event]) -> u32 {
    let dropping = matches!(command, Command::DropDeadLetters { .. });
    let counts = |event: &&Event| match event {
        Event::MessageEnded { .. } => true,
        Event::DeadLetterDropped { .. } => dropping,
        _ => false,
    };
    u32::try_from(events.iter().filter(counts).count()).unwrap_or(u32::MAX)
}

fn started_jobs(before: &DeviceState, events: &[Event]) -> Vec<JobId> {
    let was_waiting = |job| {
        before
            .executions()
            .get(job)
            .is_some_and(|share| share.started_at.is_none())
    };
    let started = events.iter().filter_map(|event| match event {
        Event::JobExecutionChanged(share) if share.started_at.is_some() && was_waiting(share.job) => Some(share.job),
        _ => None,
    });
    started.collect()
}
