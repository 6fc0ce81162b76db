//! Decides a command: returns either the events it causes or a rejection.
//!
//! Depends only on the state, the policy and the time passed in. Writes from a session go through
//! [`DecisionContext::in_session`], which enforces their order.

mod assignment;
mod edge;
mod exactly_once;
mod executions;
mod firmware;
mod messages;
mod model;
mod profile;
mod profile_session;
mod recovery;
mod registry;
mod sections;
mod session;
mod settings;
mod sparkplug;
mod telemetry;
mod test_devices;
mod withdrawal;
mod working_state;

use super::{
    Command, DeviceRegistration, DeviceSession, DeviceState, Event, Fence, Policy, Refusal, RegistrationStatus,
    WriteOrigin,
};
use crate::id::DeviceKey;
use crate::rules;
use crate::time::Timestamp;

pub(super) use telemetry::check_properties;
pub use telemetry::check_telemetry;
pub use test_devices::{test_run_mark, TEST_RUN_MARK_PREFIX};

/// Returns the events that `command` causes on `state`; none for a read or a retry.
///
/// # Errors
/// Returns the reason for rejecting the command. Nothing has changed, and no ordinal was consumed.
pub fn decide(
    key: &DeviceKey,
    state: &DeviceState,
    command: &Command,
    policy: &Policy,
    now: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    if state.quarantined {
        return Err(Refusal::Quarantined);
    }
    let context = DecisionContext {
        key,
        state,
        policy,
        now,
    };
    #[cfg(feature = "planted")]
    if let Some(events) = context.planted_stale_session(command) {
        return events;
    }
    let events = context.decide(command)?;
    Ok(context.with_standing_model(command, context.with_job_effects(command, events)))
}

impl DecisionContext<'_> {
    fn decide(&self, command: &Command) -> Result<Vec<Event>, Refusal> {
        match command {
            Command::PutDevice {
                status,
                condition,
                gateway,
                credentials,
            } => self.put_device(*status, gateway, credentials, *condition),
            Command::PatchDevice {
                status,
                condition,
                gateway,
                credentials,
            } => self.patch_device(*status, gateway.as_ref(), credentials, *condition),
            Command::CreateDevice(new) => self.put_with_twin(new, super::Precondition::Absent),
            Command::CreateTestDevice(new, run) => self.create_test_device(new, run),
            Command::RetireTestDevice(run) => self.retire_test_device(run),
            Command::PutEnrollment(new, condition) => self.put_with_twin(new, *condition),
            Command::AssignModel(model) => self.assign_model(model.as_deref()),
            Command::Recover(command) => self.recover(command),
            Command::Edge(command) => self.decide_edge(command),
            Command::WithAssignment { change, command } => self.decide_with_assignment(change, command),
            Command::Profile(command) => self.decide_profile(command),
            Command::DeleteDevice { condition } => self.delete_device(*condition),
            Command::ReadDevice
            | Command::ReadTwin
            | Command::ReadMessages
            | Command::ReadCredentials
            | Command::ApplyStandingModel
            | Command::ReadJobExecutions => self.registered().map(|_| Vec::new()),
            Command::SetCredentials { credentials, condition } => self.set_credentials(credentials, *condition),
            Command::RecordEnrollment { group } => self.registered().map(|_| {
                let group = group.clone();
                vec![Event::Enrolled { group }]
            }),

            Command::OpenSession(open) => self.open_untranslated(open),
            Command::CloseSession { generation, cause } => Ok(self.close_session(*generation, *cause)),
            Command::AnnounceSession { generation, gateway } => self.announce_session(*generation, *gateway),
            Command::Subscribe { fence, subscriptions } => {
                self.in_session(fence, |events| self.subscribe(fence.ordinal, subscriptions, events))
            }
            Command::Unsubscribe { fence, filters } => {
                self.in_session(fence, |events| self.unsubscribe(fence.ordinal, filters, events))
            }

            Command::RecordTelemetry { origin, telemetry } => {
                self.write(origin, |events| self.record_telemetry(origin, telemetry, events))
            }
            Command::UpdateTwin {
                origin,
                writes,
                condition,
            } => self.write(origin, |events| self.update_twin(origin, writes, *condition, events)),

            Command::ExactlyOnce(request) => self.decide_exactly_once(request),

            Command::ExpireSession => Ok(self.expire_session()),
            Command::PublishWill => Ok(self.publish_will()),
            Command::TrimTelemetry {
                if_oldest_at: Some(at), ..
            } if self.state.telemetry.oldest_at != Some(*at) => Ok(Vec::new()),
            Command::TrimTelemetry {
                before_seq, oldest_at, ..
            } => Ok(self.trim_telemetry(*before_seq, *oldest_at)),
            Command::RecordBatch { telemetry, key } => self.record_batch(telemetry, key.as_deref()),

            Command::EnqueueMessage { message, ttl_secs } => self.enqueue_message(message, *ttl_secs),
            Command::TakeMessages {
                generation,
                held,
                count_max,
            } => self.take_messages(*generation, held, usize::from(*count_max)),
            Command::SettleMessages { generation, settled } => Ok(self.settle_messages(*generation, settled)),
            Command::PurgeMessages { id } => self.purge_messages(id.as_deref()),
            Command::ReplayMessage { id, ttl_secs } => self.replay_message(id, *ttl_secs),
            Command::DropDeadLetters { id } => self.drop_dead_letters(id.as_deref()),
            Command::MaintainMessages => Ok(self.maintain_messages()),

            Command::Audited { by, command } => {
                let mut events = decide(self.key, self.state, command, self.policy, self.now)?;
                if !events.is_empty() || command.is_read_only() {
                    events.push(super::audit::audit_event(
                        self.state,
                        by,
                        self.policy.audit_retention(),
                        &events,
                    ));
                }
                Ok(events)
            }
            Command::Rejections(command) => {
                let mut events = super::rejections::decide(self.state, command)?;
                if *command == super::RejectionCommand::Clear {
                    events.extend(self.forget_sent_rejections());
                }
                Ok(events)
            }
            Command::JobExecution(_) if !self.key.device.is_device() => Err(Refusal::NotRegistered),
            Command::JobExecution(request) => self.decide_execution(request),
            Command::Rules(request) => {
                let mut events = rules::decide(request, (self.key, self.state), self.policy, self.now)?;
                events.extend(self.forward_alarm_request(request).filter(|_| !events.is_empty()));
                Ok(events)
            }
            Command::PurgeTombstone => {
                let is_purgeable = self.state.is_purgeable(self.key.tenant, self.policy, self.now);
                Ok(Vec::from_iter(is_purgeable.then_some(Event::TombstonePurged)))
            }
        }
    }
}

/// The inputs of a decision.
#[derive(Clone, Copy)]
struct DecisionContext<'a> {
    key: &'a DeviceKey,
    state: &'a DeviceState,
    policy: &'a Policy,
    now: Timestamp,
}

impl DecisionContext<'_> {
    /// The session, unless it has expired.
    fn session(&self) -> Option<&DeviceSession> {
        self.state.session_at(self.now, &self.policy.clock_steps)
    }

    /// Whether the period from `since` to `until` has elapsed, taking clock corrections into account.
    fn has_elapsed(&self, since: Timestamp, until: Timestamp) -> bool {
        self.policy.clock_steps.has_elapsed(since, until, self.now)
    }

    /// Planted bug: accepts telemetry from a session that was taken over.
    #[cfg(feature = "planted")]
    fn planted_stale_session(&self, command: &Command) -> Option<Result<Vec<Event>, Refusal>> {
        use crate::planted::{is, Planted};
        let Command::RecordTelemetry {
            origin: WriteOrigin::Session { fence, .. },
            telemetry,
        } = command
        else {
            return None;
        };
        let live = self.state.session.as_deref()?.generation;
        if fence.generation >= live || !is(Planted::TwoSessions) {
            return None;
        }
        let mut events = Vec::new();
        let recorded = self.record_telemetry(&WriteOrigin::Operator, telemetry, &mut events);
        Some(recorded.map(|()| events))
    }

    fn registered(&self) -> Result<&DeviceRegistration, Refusal> {
        self.state.registration.as_ref().ok_or(Refusal::NotRegistered)
    }

    /// Rejects reserved IDs for new devices. Existing devices with such IDs are not affected.
    fn check_id_not_reserved(&self) -> Result<(), Refusal> {
        let id = &self.key.device;
        if matches!(id.as_str(), "." | "..") || rules::is_group(id) {
            Err(Refusal::IdReserved { id: id.clone() })
        } else {
            Ok(())
        }
    }

    fn enabled(&self) -> Result<(), Refusal> {
        match self.registered()?.status {
            RegistrationStatus::Enabled => Ok(()),
            RegistrationStatus::Disabled => Err(Refusal::Disabled),
        }
    }

    fn write(
        &self,
        origin: &WriteOrigin,
        act: impl FnOnce(&mut Vec<Event>) -> Result<(), Refusal>,
    ) -> Result<Vec<Event>, Refusal> {
        match origin {
            WriteOrigin::Session { fence, .. } => self.in_session(fence, act),
            WriteOrigin::Operator | WriteOrigin::Overriding => {
                self.registered()?;
                let mut events = Vec::new();
                act(&mut events)?;
                Ok(events)
            }
        }
    }

    /// Runs a session command in ordinal order. The ordinal is always consumed: a rejection by `act` is recorded as an
    /// event, and so is a no-op.
    fn in_session(
        &self,
        fence: &Fence,
        act: impl FnOnce(&mut Vec<Event>) -> Result<(), Refusal>,
    ) -> Result<Vec<Event>, Refusal> {
        let ordinal = fence.ordinal;
        let Some(mut events) = self.admit(fence)? else {
            return Ok(Vec::new());
        };
        let admitted = events.len();
        if let Err(refusal) = act(&mut events) {
            events.truncate(admitted);
            let refusal = Box::new(refusal);
            events.push(Event::SessionCommandRefused { ordinal, refusal });
        } else if events.len() == admitted {
            events.push(Event::OrdinalAdvanced { ordinal });
        }
        Ok(events)
    }

    /// Checks the fence and returns the events that must precede the command's own, or `None` for a retry.
    fn admit(&self, fence: &Fence) -> Result<Option<Vec<Event>>, Refusal> {
        self.enabled()?;
        let live = self.session();
        let stale = || Refusal::StaleSession {
            given: fence.generation,
            live: live.map(|session| session.generation),
        };
        let session = live
            .filter(|session| session.generation == fence.generation)
            .ok_or_else(stale)?;
        if !session.connected && !session.lost {
            return Err(stale());
        }
        let expected = session.last_ordinal.saturating_add(1);
        if fence.ordinal > expected || fence.ordinal == 0 {
            return Err(Refusal::OrdinalGap {
                given: fence.ordinal,
                expected,
            });
        }
        if fence.ordinal < expected {
            return Ok(None);
        }
        let mut events = Vec::with_capacity(1);
        if !session.connected {
            events.push(Event::SessionResumed {
                generation: session.generation,
                gateway: session.gateway,
            });
        }
        Ok(Some(events))
    }
}
