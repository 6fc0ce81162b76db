//! What a caller learns. Read from the state after the command's events were applied.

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
        /// Messages in the queue.
        messages: u32,
        /// Version of the desired section.
        desired: u64,
    },
    /// Subscribe, unsubscribe, close, settle, expiry: done (or done before).
    Done,
    /// `seq` is 0 when a repeated telemetry fell out of the window, so its place is not known.
    Telemetry {
        seq: u64,
        repeated: bool,
    },
    TwinUpdated {
        twin_version: u64,
        /// In the order of [`TwinSection::ALL`].
        versions: [u64; 3],
    },
    /// A session's command was refused, and that is committed: its ordinal is consumed.
    Refused(Refusal),
    /// Of each message its seq, 0 if that is not known, and whether it was stored before.
    Batch(Vec<(u64, bool)>),

    /// The session announced is the live one, so many messages wait for it, and this is the version
    /// of the desired section.
    SessionLive {
        messages: u32,
        desired: u64,
    },
    /// A message is in the queue, now or before.
    MessageQueued {
        /// `None`: it was queued before, and has ended since.
        queued: Option<Box<QueuedMessage>>,
        repeated: bool,
    },
    Messages(Box<MessagesView>),
    MessagesTaken {
        taken: Vec<TakenMessage>,
        /// There is more than fits.
        more: bool,
        /// Messages that became dead letters instead.
        ended: u32,
    },
    /// So many messages left the queue, or so many dead letters were forgotten.
    MessagesEnded {
        count: u32,
    },

    Credentials {
        credentials: Option<Box<DeviceCredentials>>,
        /// Of the registration they are part of.
        etag: u64,
        /// Likewise: while it is disabled, they let nobody in.
        status: RegistrationStatus,
    },
    JobExecutions(Box<DeviceJobs>),
    /// The jobs whose executions the command started. The sender calls their methods, if they have any.
    Started(Vec<JobId>),
    /// The list as it was before the command.
    Rejections(Box<RejectionLog>),
}

/// The head of a device's queue, for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessagesView {
    pub queue: Vec<QueuedMessage>,
    pub dead: Vec<DeadLetterEntry>,
    /// Generation of the live connection; what was sent to it is on its way.
    pub live: Option<u64>,
}

/// What a connection is handed; the content lies in row `row`.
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

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The gateway device that may act for it.
    pub gateway: Option<DeviceId>,
    /// What kind of credentials it has: `none`, `keys`, `thumbprints` or `authority`.
    pub credentials: CredentialsKind,
    /// If it registered itself.
    pub enrolled: Option<EnrollmentRecord>,
    /// Messages that wait for it. Travels in [`super::ResponseExtension`].
    #[serde(skip)]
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
    /// The gateway device over whose connection it runs.
    pub via: Option<DeviceId>,
    /// [`super::OpenSession::connect_id`] of the CONNECT that opened it.
    pub connect_id: u64,
    /// It continues no former session.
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
    /// The model after which the device says that it is built, if it ever said so. Travels in [`super::ResponseExtension`].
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

/// What the caller of `command` learns, given that `events` led from `before` to `after`.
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
        Command::PutDevice { .. } | Command::PatchDevice { .. } | Command::ReadDevice => {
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
        Command::OpenSession(_) => session_opened(after),
        Command::RecordTelemetry { origin, telemetry } => telemetry_recorded(before, origin, telemetry, events),
        Command::RecordBatch { telemetry, key } => {
            let repeated = key.as_deref().filter(|_| events.is_empty());
            let repeated = repeated.and_then(|key| Some((key, before.windows.batch(key)?.first_seq)));
            CommandResponse::Batch(match repeated {
                Some(known_batch) => batch_repeated(&before.windows, known_batch, telemetry),
                None => batch_recorded(before, after, telemetry, events),
            })
        }
        Command::ReadTwin => CommandResponse::Twin(Box::new(twin_view(id, after))),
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
        messages: queue_len(state),
    })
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

/// The refusal of this command, be it new or one whose answer got lost on the way.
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

/// The same to a CONNECT that is asked again.
fn session_opened(after: &DeviceState) -> CommandResponse {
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

/// Events are in the order of their messages, so that the next one is either this message's or
/// that of a later one.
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

/// Its new messages lie one after the other from `first_seq`. Those with ids of their own may have been
/// stored before it; once that is forgotten of one, nobody knows where the next ones lie.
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

/// Whatever was handed to the connection, now or before, that it does not hold.
fn messages_taken(
    after: &DeviceState,
    generation: u64,
    (held, count_max): (&[u64], usize),
    events: &[Event],
) -> CommandResponse {
    let queue = after.messages().queue.iter();
    // What is held may have been settled, and have left the queue.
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
