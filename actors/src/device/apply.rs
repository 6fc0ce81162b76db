//! Applies events to the device state.
//!
//! Runs on every replica for committed events, and on the leader for speculative ones. Each event is applied
//! atomically: completely or not at all.

mod messages;

use super::dedup::KnownBatch;
use super::state::SESSION_REJECTIONS_MAX;
use super::{
    CloseCause, DedupWindows, DeviceCredentials, DeviceRegistration, DeviceSession, DeviceState, EnrollmentRecord,
    Event, Refusal, RegistrationStatus, SessionOpened, SessionSubscription, TelemetryHead, TelemetryRecorded,
    TwinSectionChanged,
};
use crate::id::{DeviceId, GatewayId};
use crate::rules::DeviceRuleState;
use crate::time::Timestamp;

/// The event is inconsistent with the state, so the device must be quarantined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("event is inconsistent with the device state: {0}")]
pub struct InvalidEvent(pub &'static str);

/// Applies `event`, which was decided at time `at`, to `state`.
///
/// # Errors
/// `InvalidEvent` if the event was not decided on this state. The state is then unchanged.
pub fn apply(state: &mut DeviceState, event: &Event, at: Timestamp) -> Result<(), InvalidEvent> {
    require(!state.quarantined, "the device is quarantined")?;
    let version = state
        .version
        .checked_add(1)
        .ok_or(InvalidEvent("the device version overflowed"))?;
    match event {
        Event::DeviceRegistered { status, automatic } => register(state, *status, *automatic, version, at)?,
        Event::StatusChanged { status } => change_status(state, *status, version, at)?,
        Event::DeviceDeleted => delete(state)?,
        Event::SessionOpened(opened) => open_session(state, opened, at)?,
        Event::SessionClosed { generation, cause } => close_session(state, *generation, *cause, at)?,
        Event::SessionResumed { generation, gateway } => resume_session(state, *generation, *gateway, at)?,
        Event::SessionExpired { generation } => expire_session(state, *generation)?,
        Event::Subscribed { ordinal, subscriptions } => {
            subscribe(state.consume_ordinal(*ordinal)?, subscriptions);
        }
        Event::Unsubscribed { ordinal, filters } => {
            let session = state.consume_ordinal(*ordinal)?;
            session
                .subscriptions
                .retain(|existing| !filters.contains(&existing.filter));
        }
        Event::TelemetryRecorded(recorded) => record(state, recorded, at)?,
        Event::TelemetryTrimmed { before_seq, oldest_at } => trim(&mut state.telemetry, *before_seq, *oldest_at)?,
        Event::TwinSectionChanged(changed) => change_section(state, changed, at)?,
        Event::OrdinalAdvanced { ordinal } => {
            state.consume_ordinal(*ordinal)?;
        }
        Event::SessionCommandRefused { ordinal, refusal } => store_rejection(state, *ordinal, refusal)?,
        Event::WillDropped { generation } => drop_will(state.live_session(*generation)?),
        Event::GatewayAssigned { gateway } => assign_gateway(state, gateway.clone(), version, at)?,
        Event::MessageQueued(queued) => messages::queue(state, queued, version, at)?,
        Event::MessageSent {
            number,
            generation,
            packet_id,
            resent,
        } => messages::send(state, *number, (*generation, *packet_id, *resent), at)?,
        Event::MessageEnded {
            number,
            outcome,
            feedback_seq,
            is_dead_lettered: existing,
        } => messages::end(state, *number, (*outcome, *feedback_seq, *existing), at)?,
        Event::DeadLetterDropped { number } => messages::drop_dead(state, *number)?,
        Event::DeadLetterReplayed {
            number,
            new_number,
            expires_at,
        } => messages::replay(state, *number, (*new_number, *expires_at), version, at)?,
        Event::FeedbackTrimmed { before_seq } => messages::trim_feedback(state, *before_seq)?,
        Event::DeliveryReminded { next } => messages::record_reminder(state, *next)?,
        Event::CredentialsChanged { credentials } => change_credentials(state, credentials, version, at)?,
        Event::Enrolled { group } => enroll(state, group, at)?,
        Event::BatchRecorded { key, digest, first_seq } => {
            require(state.registration.is_some(), "the device is not registered")?;
            let (digest, first_seq) = (*digest, *first_seq);
            state.windows.record_batch(key, KnownBatch { digest, first_seq });
        }
        Event::PacketRepeated { ordinal, packet_id } => {
            state.consume_ordinal(*ordinal)?;
            state.windows.renew_packet(*packet_id, at);
        }
        Event::PacketIdChanged(changed) => changed.apply(state),
        Event::Audited(_) => return Ok(()),
        Event::JobExecutionChanged(execution) => {
            require(state.registration.is_some(), "the device is not registered")?;
            let executions = state.jobs.get_or_insert_default();
            require(executions.put(execution), "the job execution has already finished")?;
        }
        Event::JobUndoChanged(records) => {
            require(state.registration.is_some(), "the device is not registered")?;
            state.jobs.get_or_insert_default().undo.clone_from(records);
        }
        Event::RolloutsStopped(jobs) => {
            require(state.registration.is_some(), "the device is not registered")?;
            state.jobs.get_or_insert_default().stopped_rollouts.clone_from(jobs);
        }
        Event::ManagedSettingsChanged(held) => {
            require(state.registration.is_some(), "the device is not registered")?;
            state.jobs.get_or_insert_default().held.clone_from(held);
        }
        Event::Rejections(event) => {
            require(state.registration.is_some(), "the device is not registered")?;
            state.rejections.get_or_insert_default().apply(event, at);
        }
        Event::Edge(event) => {
            require(state.registration.is_some(), "the device is not registered")?;
            event.apply(state, version);
        }
        Event::TwinForked(forked) => {
            require(state.registration.is_some(), "the device is not registered")?;
            state.fork = Some(Box::new(forked.fork.clone()));
        }
        Event::AssignmentChanged(assignment) => {
            let registration = state.registration.as_mut();
            let registration = registration.ok_or(InvalidEvent("the device is not registered"))?;
            registration.assignment.clone_from(assignment);
            (registration.etag, registration.updated_at) = (version, at);
        }
        Event::Profile(event) => {
            require(state.registration.is_some(), "the device is not registered")?;
            event.apply(state);
        }
        Event::DetectorsUpdated(input) => change_rules(state, |tracks| tracks.update_detectors(input, at)),
        Event::RuleStateChanged(moved) => change_rules(state, |tracks| tracks.apply(moved)),
        Event::AlarmChanged(changed) => change_rules(state, |tracks| tracks.apply_alarm(changed)),
        Event::NotificationsSettled(settled) => change_rules(state, |tracks| tracks.settle(settled, at)),
        Event::TombstonePurged => {
            require(state.is_tombstone(), "the device is not a tombstone")?;
            *state = DeviceState::default();
            return Ok(());
        }
        Event::VersionsInherited(floor) => {
            require(state.version == 0, "the device already has its own versions")?;
            *state = floor.state();
            return Ok(());
        }
        Event::FailedOver(mark) => {
            require(mark.is_pending_for(state), "the device needs no new counters")?;
            state.failed_over(*mark);
            return Ok(());
        }
    }
    state.version = version;
    Ok(())
}

/// Also applies to deleted devices, which may still have pending alarm notifications.
fn change_rules(state: &mut DeviceState, change: impl FnOnce(&mut DeviceRuleState)) {
    let tracks = state.rules.get_or_insert_default();
    change(tracks);
    if tracks.is_empty() {
        state.rules = None;
    }
}

fn require(condition: bool, message: &'static str) -> Result<(), InvalidEvent> {
    if condition {
        Ok(())
    } else {
        Err(InvalidEvent(message))
    }
}

fn register(
    state: &mut DeviceState,
    status: RegistrationStatus,
    automatic: bool,
    version: u64,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    require(state.registration.is_none(), "the device is already registered")?;
    state.registration = Some(DeviceRegistration {
        status,
        etag: version,
        created_at: at,
        updated_at: at,
        automatic,
        gateway: None,
        credentials: None,
        enrolled: None,
        assignment: None,
    });
    clear_device_data(state);
    Ok(())
}

fn change_status(
    state: &mut DeviceState,
    status: RegistrationStatus,
    version: u64,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    let registration = state
        .registration
        .as_mut()
        .ok_or(InvalidEvent("the device is not registered"))?;
    registration.status = status;
    registration.etag = version;
    registration.updated_at = at;
    // A disabled device must not write anything, including its will.
    if let (RegistrationStatus::Disabled, Some(session)) = (status, state.session.as_deref_mut()) {
        drop_will(session);
    }
    Ok(())
}

/// Records an enrollment. The etag is unchanged, because conditional writes do not depend on this field.
fn enroll(state: &mut DeviceState, group: &str, at: Timestamp) -> Result<(), InvalidEvent> {
    let registration = state.registration.as_mut();
    let registration = registration.ok_or(InvalidEvent("the device is not registered"))?;
    if group.is_empty() {
        registration.enrolled = None;
        return Ok(());
    }
    let before = registration.enrolled.take();
    registration.enrolled = Some(Box::new(EnrollmentRecord {
        group: group.to_owned(),
        first_at: before.as_ref().map_or(at, |before| before.first_at),
        last_at: at,
        times: before.map_or(0, |before| before.times).saturating_add(1),
    }));
    Ok(())
}

fn assign_gateway(
    state: &mut DeviceState,
    gateway: Option<DeviceId>,
    version: u64,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    let registration = state.registration.as_mut();
    let registration = registration.ok_or(InvalidEvent("the device is not registered"))?;
    registration.gateway = gateway;
    registration.etag = version;
    registration.updated_at = at;
    Ok(())
}

fn change_credentials(
    state: &mut DeviceState,
    credentials: &Option<Box<DeviceCredentials>>,
    version: u64,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    let registration = state.registration.as_mut();
    let registration = registration.ok_or(InvalidEvent("the device is not registered"))?;
    registration.credentials = credentials.clone();
    registration.etag = version;
    registration.updated_at = at;
    Ok(())
}

fn delete(state: &mut DeviceState) -> Result<(), InvalidEvent> {
    require(state.registration.is_some(), "the device is not registered")?;
    state.registration = None;
    if let Some(tracks) = &mut state.rules {
        tracks.clear_ended();
    }
    state.twin.clear();
    clear_device_data(state);
    Ok(())
}

fn clear_device_data(state: &mut DeviceState) {
    state.session = None;
    state.telemetry = TelemetryHead::default();
    state.windows = DedupWindows::default();
    state.messages = None;
    state.rejections = None;
    state.edge = None;
    state.fork = None;
    state.profile = None;
    if let Some(executions) = &mut state.jobs {
        executions.held.clear();
        executions.stopped_rollouts.clear();
    }
}

fn open_session(state: &mut DeviceState, opened: &SessionOpened, at: Timestamp) -> Result<(), InvalidEvent> {
    require(state.registration.is_some(), "the device is not registered")?;
    require(
        state.last_generation.checked_add(1) == Some(opened.generation),
        "the session generation is out of sequence",
    )?;
    // End the previous connection, in case this is a takeover.
    state.end_connection(at);
    let (subscriptions, first_generation, unreleased) = match state.session.take() {
        Some(previous) if !opened.clean => (previous.subscriptions, previous.first_generation, previous.unreleased),
        _ => (Vec::new(), opened.generation, None),
    };
    state.last_generation = opened.generation;
    state.session = Some(Box::new(DeviceSession {
        generation: opened.generation,
        gateway: opened.gateway,
        connected: true,
        lost: false,
        since: at,
        expiry_secs: opened.expiry_secs,
        keep_alive_secs: opened.keep_alive_secs,
        protocol: opened.protocol,
        last_ordinal: 0,
        refused: Vec::new(),
        subscriptions,
        will: opened.will.clone().map(Box::new),
        will_due: None,
        expires_at: None,
        via: opened.via.clone(),
        first_generation,
        proven: opened.proven.clone(),
        connect_id: opened.connect_id,
        unreleased,
    }));
    Ok(())
}

fn close_session(
    state: &mut DeviceState,
    generation: u64,
    cause: CloseCause,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    let session = state.live_session(generation)?;
    require(session.connected || session.lost, "the session is already closed")?;
    match cause {
        CloseCause::Goodbye { is_answered: true, .. } => state.windows.clear_packets(),
        _ => state.end_connection(at),
    }
    let session = state.live_session(generation)?;
    session.expiry_secs = cause.expiry_secs().unwrap_or(session.expiry_secs);
    if cause.drops_will() {
        drop_will(session);
    }
    if session.expiry_secs == 0 {
        state.session = None;
        return Ok(());
    }
    session.connected = false;
    session.lost = cause == CloseCause::GatewayLost;
    session.since = at;
    session.expires_at = Some(after_secs(at, session.expiry_secs));
    session.will_due = session
        .will
        .as_deref()
        .map(|will| after_secs(at, will.delay_secs.min(session.expiry_secs)));
    Ok(())
}

fn resume_session(
    state: &mut DeviceState,
    generation: u64,
    gateway: GatewayId,
    at: Timestamp,
) -> Result<(), InvalidEvent> {
    let session = state.live_session(generation)?;
    require(!session.connected, "the session is already connected")?;
    session.gateway = gateway;
    session.connected = true;
    session.lost = false;
    session.since = at;
    session.will_due = None;
    session.expires_at = None;
    Ok(())
}

fn expire_session(state: &mut DeviceState, generation: u64) -> Result<(), InvalidEvent> {
    let session = state.live_session(generation)?;
    require(!session.connected, "the session is connected")?;
    state.session = None;
    Ok(())
}

fn subscribe(session: &mut DeviceSession, subscriptions: &[SessionSubscription]) {
    for new in subscriptions {
        match session
            .subscriptions
            .iter_mut()
            .find(|existing| existing.filter == new.filter)
        {
            Some(existing) => existing.clone_from(new),
            None => session.subscriptions.push(new.clone()),
        }
    }
}

fn record(state: &mut DeviceState, recorded: &TelemetryRecorded, at: Timestamp) -> Result<(), InvalidEvent> {
    require(state.registration.is_some(), "the device is not registered")?;
    #[cfg(feature = "planted")]
    if crate::planted::is(crate::planted::Planted::ReuseSeq) && recorded.seq > 0 {
        // With this planted bug, `decide` may have seen a head that was one behind.
        state.telemetry.last_seq = recorded.seq - 1;
    }
    require(
        state.telemetry.last_seq.checked_add(1) == Some(recorded.seq),
        "the telemetry seq is out of sequence",
    )?;
    if recorded.will && recorded.ordinal != TelemetryRecorded::UPLOADED_WILL {
        let session = state.session.as_deref_mut().filter(|session| session.will.is_some());
        drop_will(session.ok_or(InvalidEvent("no session has a will"))?);
    } else if !recorded.will && recorded.ordinal != 0 {
        state.consume_ordinal(recorded.ordinal)?;
    }
    let head = &mut state.telemetry;
    if !head.has_rows() {
        head.first_seq = recorded.seq;
        head.oldest_at = Some(at);
    }
    head.last_seq = recorded.seq;
    head.last_at = Some(at);
    add_to_dedup_window(&mut state.windows, recorded, at);
    Ok(())
}

/// Adds the message to the deduplication window, by message ID if it has one and otherwise by packet ID.
fn add_to_dedup_window(windows: &mut DedupWindows, recorded: &TelemetryRecorded, at: Timestamp) {
    match (&recorded.telemetry.message_id, recorded.packet) {
        (None, Some(packet)) => windows.record_packet(packet, (recorded.seq, at), recorded.packet_ids_max),
        (None, None) => {}
        (Some(id), packet) => {
            if let Some((packet_id, _)) = packet {
                windows.free_packet(packet_id);
            }
            if recorded.message_ids_max > 0 {
                windows.record_message(id, recorded.seq, recorded.message_ids_max);
            }
        }
    }
}

fn trim(head: &mut TelemetryHead, before_seq: u64, oldest_at: Option<Timestamp>) -> Result<(), InvalidEvent> {
    let end = head.last_seq.saturating_add(1);
    require(
        (head.first_seq..=end).contains(&before_seq),
        "the telemetry to trim does not exist",
    )?;
    require(
        oldest_at.is_some() == (before_seq < end),
        "the oldest timestamp does not match the remaining telemetry",
    )?;
    head.first_seq = before_seq;
    head.oldest_at = oldest_at;
    Ok(())
}

fn change_section(state: &mut DeviceState, changed: &TwinSectionChanged, at: Timestamp) -> Result<(), InvalidEvent> {
    require(state.registration.is_some(), "the device is not registered")?;
    let before = state.twin.section(changed.section).version;
    require(
        before.checked_add(1) == Some(changed.section_version),
        "the section version is out of sequence",
    )?;
    let twin_version = state
        .twin
        .version
        .checked_add(1)
        .ok_or(InvalidEvent("the twin version overflowed"))?;
    if changed.ordinal != 0 {
        state.consume_ordinal(changed.ordinal)?;
    }
    state.twin.version = twin_version;
    let section = state.twin.section_mut(changed.section);
    section.version = changed.section_version;
    section.updated_at = Some(at);
    section.json = Some(changed.json.as_str().into());
    Ok(())
}

fn store_rejection(state: &mut DeviceState, ordinal: u64, refusal: &Refusal) -> Result<(), InvalidEvent> {
    let session = state.consume_ordinal(ordinal)?;
    if session.refused.len() >= SESSION_REJECTIONS_MAX {
        session.refused.remove(0);
    }
    session.refused.push((ordinal, refusal.clone()));
    Ok(())
}

fn drop_will(session: &mut DeviceSession) {
    session.will = None;
    session.will_due = None;
}

fn after_secs(at: Timestamp, secs: u32) -> Timestamp {
    at.plus_millis(u64::from(secs) * 1000)
}

impl DeviceState {
    fn live_session(&mut self, generation: u64) -> Result<&mut DeviceSession, InvalidEvent> {
        let session = self.session.as_deref_mut();
        let live = session.filter(|session| session.generation == generation);
        live.ok_or(InvalidEvent("the session is not the current one"))
    }

    fn end_connection(&mut self, at: Timestamp) {
        if let Some(session) = self.session.as_deref().filter(|session| session.connected) {
            self.windows.connection_ended(session.keep_alive_secs, at);
        }
    }

    /// Consumes the session's next ordinal. Fails if `ordinal` is any other.
    fn consume_ordinal(&mut self, ordinal: u64) -> Result<&mut DeviceSession, InvalidEvent> {
        let session = self.session.as_deref_mut().ok_or(InvalidEvent("there is no session"))?;
        require(
            session.last_ordinal.checked_add(1) == Some(ordinal),
            "the ordinal is out of sequence",
        )?;
        session.last_ordinal = ordinal;
        Ok(session)
    }
}
