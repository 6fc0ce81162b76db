//! The job execution state machine: when an execution starts, what counts as success, and how it ends. All effects of a
//! command on executions are part of that command's commit.

use super::firmware::FirmwareReport;
use super::working_state::WorkingState;
use super::DecisionContext;
use crate::device::document::{parse_object, CanonicalJson};
use crate::device::jobs::{
    confirms_patch, rollout_position, satisfies_patch, value_at, ActiveJob, DeviceJobs, ExecutionReason,
    ExecutionRequest, ExecutionState, JobAction, JobExecution, JobHalt, JobId, MaintenanceWindow, MethodCallResult,
    SuccessCriterion, WindowTimeZone, DETAIL_BYTES_MAX, OPEN_EXECUTIONS_MAX,
};
use crate::device::{
    CloudToDeviceMessage, Command, DeliveryOutcome, DeviceState, Event, Precondition, Refusal, RegistrationStatus,
    SectionWrite, TwinSection, WriteMode, WriteOrigin,
};
use crate::level::Level;
use crate::rules::{NotificationOutcome, RECONNECT_GRACE_MS};
use crate::time::Timestamp;
use crate::time_zone::TimeZone;

const QOS_0_DETAIL: &str = "sent with QoS 0, which the device does not acknowledge";
/// Retry delay when the device is busy or its message queue is full.
const BUSY_RETRY_MS: u64 = 60_000;
/// Extra wait beyond a method's timeout, because the caller normally reports the exact result first.
const CALL_GRACE_MS: u64 = 60_000;
/// Backoff after a method call that was not delivered, for example because the device has not subscribed yet.
const RETRY_MS: u64 = 1_000;

impl DecisionContext<'_> {
    pub(super) fn decide_execution(&self, request: &ExecutionRequest) -> Result<Vec<Event>, Refusal> {
        // A deleted device's pending notifications must still be settled.
        if !matches!(request, ExecutionRequest::AssignForAlarm { .. }) {
            self.registered()?;
        }
        let executions = self.state.executions();
        Ok(match request {
            ExecutionRequest::Assign { job, .. } | ExecutionRequest::AssignForAlarm { job, .. }
                if executions.has_job(*job) =>
            {
                Vec::new()
            }
            ExecutionRequest::Assign { job, position } => vec![self.assignment_event(*job, *position)],
            ExecutionRequest::AssignForAlarm {
                job,
                position,
                rule,
                to,
            } => {
                let mut pending = self.state.rules.iter().flat_map(|tracks| &tracks.pending);
                let Some(pending) = pending.find(|pending| *pending.rule == **rule && *pending.to == **to) else {
                    return Ok(Vec::new());
                };
                let mut events = vec![Event::NotificationsSettled(NotificationOutcome::Sent(vec![
                    pending.number,
                ]))];
                events.extend(
                    self.registered()
                        .is_ok()
                        .then(|| self.assignment_event(*job, *position)),
                );
                events
            }
            ExecutionRequest::Evaluate | ExecutionRequest::Delivered { .. } | ExecutionRequest::Start { .. } => {
                Vec::new()
            }
            ExecutionRequest::MethodReturned { job, returned } => {
                let execution = executions
                    .get(*job)
                    .filter(|execution| execution.reason == ExecutionReason::Called);
                let updated = execution.map(|execution| self.apply_method_result(execution.clone(), returned));
                updated
                    .map(|execution| Event::JobExecutionChanged(Box::new(execution)))
                    .into_iter()
                    .collect()
            }
        })
    }

    fn assignment_event(&self, job: JobId, position: u32) -> Event {
        let mut execution = JobExecution::new(job, position, self.now);
        if self.state.executions().open.len() >= OPEN_EXECUTIONS_MAX {
            execution.reason = ExecutionReason::TooManyJobs;
            execution.detail = format!("the device already has {OPEN_EXECUTIONS_MAX} open job executions");
        }
        Event::JobExecutionChanged(Box::new(execution))
    }

    fn apply_method_result(&self, mut execution: JobExecution, returned: &MethodCallResult) -> JobExecution {
        let (reason, detail) = match returned {
            MethodCallResult::Status(status @ 200..=299, _) => (ExecutionReason::Verified, status.to_string()),
            MethodCallResult::Status(status @ 400..=499, body) => {
                (ExecutionReason::ByDevice, format!("{status}: {body}"))
            }
            MethodCallResult::Status(status, body) => (ExecutionReason::Error, format!("{status}: {body}")),
            MethodCallResult::NotDelivered(message) => (ExecutionReason::NotConnected, message.clone()),
            MethodCallResult::Unknown(message) => (ExecutionReason::TimedOut, format!("{message}; it may have run")),
        };
        if reason == ExecutionReason::NotConnected {
            (execution.started_at, execution.generation) = (None, 0);
            execution.due = Some(self.now.plus_millis(RETRY_MS));
        }
        (execution.reason, execution.since, execution.detail) = (reason, self.now, truncate_detail(detail));
        execution
    }

    /// The events that end all open executions of a device that is being deleted.
    pub(super) fn end_executions(&self, reason: ExecutionReason) -> Vec<Event> {
        let ended = self.state.executions().open.iter().map(|execution| {
            Event::JobExecutionChanged(Box::new(JobExecution {
                reason,
                since: self.now,
                due: None,
                ..execution.clone()
            }))
        });
        ended.collect()
    }

    /// Returns a command's `events` plus the resulting changes to the device's executions and managed settings.
    pub(super) fn with_job_effects(&self, command: &Command, events: Vec<Event>) -> Vec<Event> {
        let executions = self.state.executions();
        let has_jobs = !executions.open.is_empty()
            || !executions.held.is_empty()
            || !self.policy.active_jobs.configurations_of(self.key.tenant).is_empty();
        let is_job_command = matches!(command, Command::JobExecution(_));
        if !is_job_command
            && (events.is_empty() || !has_jobs || !may_affect_jobs(command) || !self.key.device.is_device())
        {
            return events;
        }
        let Some(mut working) = WorkingState::after(self, &events) else {
            return events;
        };
        let overrides = matches!(
            command.without_audit(),
            Command::UpdateTwin {
                origin: WriteOrigin::Overriding,
                ..
            }
        );
        working.protect_operator_writes(command);
        working.reconcile_settings(overrides, None);
        working.evaluate_all(&ExecutionTrigger::from_command(command, &events, self.state));
        [events, working.events].concat()
    }
}

/// Skips commands that cannot affect jobs or configurations, above all telemetry, which is most of the traffic.
fn may_affect_jobs(command: &Command) -> bool {
    if let Command::Edge(command) = command {
        // An upload derives the effects of each record itself.
        return command.upload().is_none();
    }
    !matches!(
        command,
        Command::RecordTelemetry { .. }
            | Command::RecordBatch { .. }
            | Command::TrimTelemetry { .. }
            | Command::PublishWill
            | Command::Subscribe { .. }
            | Command::Unsubscribe { .. }
            | Command::DeleteDevice { .. }
            | Command::Rules(_)
            | Command::ExactlyOnce(_)
            | Command::Audited { .. }
    )
}

/// The effects of the current command that are relevant to executions.
#[derive(Default)]
struct ExecutionTrigger {
    /// The job whose execution may start.
    start: Option<JobId>,
    firmware: Option<FirmwareReport>,
    /// The version of `desired` that the device has received.
    seen: Option<u64>,
    /// Messages that have left the queue.
    ended: Vec<(u64, DeliveryOutcome)>,
}

impl ExecutionTrigger {
    fn from_command(command: &Command, events: &[Event], before: &DeviceState) -> Self {
        let ended = events.iter().filter_map(|event| match event {
            Event::MessageEnded { number, outcome, .. } => Some((*number, *outcome)),
            _ => None,
        });
        Self {
            start: match command {
                Command::JobExecution(ExecutionRequest::Start { job }) => Some(*job),
                _ => None,
            },
            firmware: FirmwareReport::from_command(command, events, before),
            seen: match command {
                Command::JobExecution(ExecutionRequest::Delivered { version }) => Some(*version),
                _ => None,
            },
            ended: ended.collect(),
        }
    }
}

impl WorkingState<'_> {
    fn evaluate_all(&mut self, trigger: &ExecutionTrigger) {
        let active_jobs = &self.context.policy.active_jobs;
        let jobs: Vec<_> = self
            .state
            .executions()
            .open
            .iter()
            .map(|execution| execution.job)
            .collect();
        for job in jobs {
            // An earlier job may have deleted the device. A job that this node does not know yet is evaluated later.
            let spec = active_jobs.job_spec(self.context.key.tenant, job);
            let (Some(spec), Some(execution)) = (spec, self.state.executions().get(job).cloned()) else {
                continue;
            };
            // In a disabled tenant, executions neither start nor time out, but a job can still be stopped.
            if !active_jobs.disabled.contains(&self.context.key.tenant)
                || matches!(spec.halt, Some(JobHalt::Stopped(_)))
            {
                self.evaluate(spec, execution, trigger);
            }
        }
    }

    fn evaluate(&mut self, spec: &ActiveJob, mut execution: JobExecution, trigger: &ExecutionTrigger) {
        let has_started = execution.started_at.is_some();
        let had_session = has_started && execution.generation > 0;
        if has_started && !had_session {
            execution.generation = self.session().map_or(0, |session| session.generation);
        }
        if has_started
            && execution.reason == ExecutionReason::Undelivered
            && trigger.seen.is_some_and(|seen| seen >= execution.version)
        {
            (execution.reason, execution.since) = (ExecutionReason::Delivered, self.now());
        }
        if has_started && self.finish_if_complete(spec, &mut execution, trigger) {
            return;
        }
        if let Some(JobHalt::Stopped(reason)) = spec.halt {
            if matches!(
                execution.reason,
                ExecutionReason::Offline | ExecutionReason::Undelivered
            ) {
                self.roll_back(execution.job);
            }
            if spec.action == JobAction::Configure {
                self.skip_rollout(execution.job);
            }
            let detail = if has_started {
                "the request had already been issued"
            } else {
                ""
            };
            return self.end(spec, execution, reason, detail);
        }
        #[cfg(feature = "planted")]
        let is_endless = crate::planted::is(crate::planted::Planted::EndlessShare);
        #[cfg(not(feature = "planted"))]
        let is_endless = false;
        let is_suspended = self.context.policy.rules.restore().suspends_deadlines(self.now());
        if self.context.has_elapsed(execution.assigned_at, spec.until) && !is_endless && !is_suspended {
            return self.end_at_deadline(spec, execution, had_session);
        }
        if !has_started {
            return self.admit(spec, execution, trigger);
        }
        let is_blocked = || spec.halt == Some(JobHalt::Paused) || self.closed_window(spec).is_some();
        if self.is_revocable(&spec.action, &execution, had_session) && is_blocked() {
            return self.requeue(spec, execution);
        }
        self.schedule_timeout(spec, execution);
    }

    /// Ends an execution because the job's deadline has passed.
    fn end_at_deadline(&mut self, spec: &ActiveJob, execution: JobExecution, had_session: bool) {
        let (reason, detail) = match execution.reason {
            ExecutionReason::Queued | ExecutionReason::Window | ExecutionReason::Busy => {
                (ExecutionReason::TooLate, execution.detail.clone())
            }
            ExecutionReason::Soak => {
                let reason = if self.session().is_some() {
                    ExecutionReason::TooLate
                } else {
                    ExecutionReason::Unreachable
                };
                (reason, format!("the job ended during the soak; {}", execution.detail))
            }
            _ if had_session => (
                ExecutionReason::TimedOut,
                "the device received the job but did not finish it in time".to_owned(),
            ),
            _ if self.state.has_never_connected() => (ExecutionReason::NeverConnected, String::new()),
            ExecutionReason::NotConnected if !execution.detail.is_empty() => {
                (ExecutionReason::Unreachable, execution.detail.clone())
            }
            _ => (
                ExecutionReason::Unreachable,
                format!("offline since {}", execution.since),
            ),
        };
        if !had_session {
            self.roll_back(execution.job);
        }
        self.end(spec, execution, reason, &detail);
    }

    /// Withdraws a request that the device has not received, and requeues the execution.
    fn requeue(&mut self, spec: &ActiveJob, execution: JobExecution) {
        self.roll_back(execution.job);
        self.withdraw(execution.job, &spec.action);
        // Requeue at the end, so that devices that stay offline do not use up the rate limit in every window.
        let position = u32::try_from(spec.opened.saturating_sub(1)).unwrap_or(u32::MAX);
        let waiting = JobExecution {
            assigned_at: execution.assigned_at,
            ..JobExecution::new(execution.job, position, self.now())
        };
        self.admit(spec, waiting, &ExecutionTrigger::default());
    }

    /// Records why a waiting execution is blocked. An unblocked one is queued for [`ExecutionRequest::Start`].
    fn admit(&mut self, spec: &ActiveJob, execution: JobExecution, trigger: &ExecutionTrigger) {
        let is_suspended_globally =
            self.context.policy.active_jobs.is_stale || self.context.policy.rules.restore().is_paused();
        if spec.halt.is_some() || is_suspended_globally || u64::from(execution.position) >= spec.opened {
            return self.set_pending(execution, ExecutionReason::Queued, spec.until, "");
        }
        let registration = self.state.registration.as_ref();
        let disabled = registration.is_some_and(|known| known.status == RegistrationStatus::Disabled);
        if disabled && needs_device(&spec.action) {
            return self.end(spec, execution, ExecutionReason::Disabled, "");
        }
        let later = self.now().plus_millis(BUSY_RETRY_MS).min(spec.until);
        if let Some(detail_text) = self.busy_reason(spec, &execution) {
            return self.set_pending(execution, ExecutionReason::Busy, later, detail_text);
        }
        if let Some((opens, detail)) = self.closed_window(spec) {
            return self.set_pending(execution, ExecutionReason::Window, opens.min(spec.until), &detail);
        }
        if self.is_in_target_state(spec) {
            return self.end(spec, execution, ExecutionReason::AlreadyApplied, "");
        }
        if matches!(spec.action, JobAction::Method { .. }) {
            if self.session().is_none() {
                return self.set_pending(execution, ExecutionReason::NotConnected, spec.until, "");
            }
            let is_backoff = |due: Timestamp| self.now() < due && due <= self.now().plus_millis(RETRY_MS);
            if execution.reason == ExecutionReason::NotConnected && execution.due.is_some_and(is_backoff) {
                return;
            }
        }
        match trigger.start {
            Some(job) if job == execution.job => self.start(spec, execution),
            _ => self.set_pending(execution, ExecutionReason::Queued, spec.until, ""),
        }
    }

    fn busy_reason(&self, spec: &ActiveJob, execution: &JobExecution) -> Option<&'static str> {
        // A configuration applies to every matching device, even a busy one.
        if spec.action == JobAction::Configure {
            return None;
        }
        if self.document(TwinSection::Reported).get("busy") == Some(&CanonicalJson::Scalar("true".into())) {
            return Some("the device reports busy = true");
        }
        if self.may_change_version(spec, execution) {
            return Some("the device reports that it is installing a withdrawn update");
        }
        let active_jobs = &self.context.policy.active_jobs;
        let is_firmware = |action: &JobAction| matches!(action, JobAction::Firmware { .. });
        let is_conflicting = |other: &&JobExecution| {
            let spec = active_jobs.job_spec(self.context.key.tenant, other.job);
            other.job != execution.job
                && other.started_at.is_some()
                && spec.is_some_and(|spec| is_firmware(&spec.action))
        };
        let executions = self.state.executions();
        (is_firmware(&spec.action) && executions.open.iter().any(|other| is_conflicting(&other)))
            .then_some("another job is installing firmware")
    }

    /// The time the maintenance window opens, and a description. `None` if it is open or the job has no window.
    fn closed_window(&self, spec: &ActiveJob) -> Option<(Timestamp, String)> {
        let window = spec.window.as_ref()?;
        let (zone, remark) = self.zone(window);
        let opens = window.opens_at(zone, self.now())?;
        Some((opens, format!("opens {opens} ({zone}{remark})")))
    }

    fn zone(&self, window: &MaintenanceWindow) -> (TimeZone, &'static str) {
        match &window.zone {
            WindowTimeZone::Named(zone) => (*zone, ""),
            WindowTimeZone::InTwin(section, path) => {
                let document = self.document(*section);
                let named = value_at(&document, path)
                    .and_then(text)
                    .and_then(|name| name.parse().ok());
                match named {
                    Some(zone) => (zone, ""),
                    None => (TimeZone::UTC, ", because its twin specifies no time zone"),
                }
            }
        }
    }

    fn start(&mut self, spec: &ActiveJob, mut execution: JobExecution) {
        let later = self.now().plus_millis(BUSY_RETRY_MS).min(spec.until);
        let generation = self.session().map_or(0, |session| session.generation);
        let before = self.document(TwinSection::Desired);
        let mut extended = None;
        let result = match &spec.action {
            JobAction::Twin { tags, desired } => {
                let write = |section, json: &Option<String>| {
                    json.clone().map(|json| SectionWrite {
                        section,
                        mode: WriteMode::Merge,
                        json,
                    })
                };
                let writes = [write(TwinSection::Tags, tags), write(TwinSection::Desired, desired)];
                let mut writes: Vec<_> = writes.into_iter().flatten().collect();
                crate::device::mark_for_device(&self.state, self.schemas(), &mut writes);
                extended = writes.iter().find_map(|write| self.current().module_write(write));
                #[cfg(feature = "planted")]
                if execution.position.is_multiple_of(16) && crate::planted::is(crate::planted::Planted::JobTwice) {
                    let _again = self.write(&WriteOrigin::Operator, &writes);
                }
                self.write(&WriteOrigin::Operator, &writes)
            }
            JobAction::Firmware { settings, .. } => {
                let write = self.firmware_request_write(execution.job, settings);
                self.write(&WriteOrigin::Operator, &[write])
            }
            JobAction::Message { message, ttl_secs } => {
                let message = CloudToDeviceMessage {
                    id: execution.job.to_string(),
                    ..message.clone()
                };
                let remaining_secs = spec.until.0.saturating_sub(self.now().0) / 1000;
                let remaining_secs = u32::try_from(remaining_secs.max(1)).unwrap_or(u32::MAX);
                let ttl = ttl_secs
                    .unwrap_or(remaining_secs)
                    .min(remaining_secs)
                    .min(self.context.policy.message_ttl_secs_max);
                self.run_decision(|context| context.enqueue_message(&message, Some(ttl)))
            }
            JobAction::Method { timeout_secs, .. } => {
                let timeout_ms = u64::from(*timeout_secs) * 1000 + CALL_GRACE_MS;
                (execution.started_at, execution.generation) = (Some(self.now()), generation);
                return self.set_pending(
                    execution,
                    ExecutionReason::Called,
                    self.now().plus_millis(timeout_ms),
                    "",
                );
            }
            JobAction::Status(status) => {
                self.run_decision(|context| context.patch_device(Some(*status), None, &None, Precondition::None))
            }
            JobAction::Delete => {
                execution.started_at = Some(self.now());
                self.end(spec, execution, ExecutionReason::Verified, "");
                let _deleted = self.run_decision(|context| context.delete_device(Precondition::None));
                return;
            }
            JobAction::Configure => {
                self.settings_error = None;
                self.reconcile_settings(false, Some(execution.job));
                self.settings_error.clone().map_or(Ok(()), Err)
            }
        };
        match result {
            Ok(()) => {}
            Err(refusal @ Refusal::MessageQueueFull { .. }) => {
                return self.set_pending(execution, ExecutionReason::Busy, later, &refusal.to_string())
            }
            Err(refusal @ Refusal::Managed { .. }) => {
                return self.end(spec, execution, ExecutionReason::Managed, &refusal.to_string())
            }
            Err(refusal) => return self.end(spec, execution, ExecutionReason::Invalid, &refusal.to_string()),
        }
        (execution.started_at, execution.generation) = (Some(self.now()), generation);
        execution.version = match &spec.action {
            JobAction::Message { .. } => self.state.messages().queue.last().map_or(0, |queued| queued.number),
            _ => self.state.twin.section(TwinSection::Desired).version,
        };
        let has_ended = self.finish_if_complete(spec, &mut execution, &ExecutionTrigger::default());
        if let JobAction::Twin {
            desired: Some(patch), ..
        } = &spec.action
        {
            let patch = extended.as_ref().map_or(patch, |write| &write.json);
            if !has_ended && generation == 0 && self.context.policy.active_jobs.level >= Level::JOB_CONTROL {
                self.save_undo(execution.job, patch, &before)
            } else {
                self.protect(patch)
            }
        }
        if !has_ended {
            self.schedule_timeout(spec, execution);
        }
    }

    /// Whether the device is already in the job's target state.
    fn is_in_target_state(&self, spec: &ActiveJob) -> bool {
        let satisfies = |section, patch: &Option<String>| {
            let patch = patch.as_deref().and_then(|patch| parse_object(patch).ok());
            patch.is_none_or(|patch| match section {
                TwinSection::Reported => confirms_patch(&self.document(section), &patch),
                _ => satisfies_patch(&self.document(section), &patch),
            })
        };
        match &spec.action {
            JobAction::Twin { tags, desired } => {
                satisfies(TwinSection::Tags, tags)
                    && satisfies(TwinSection::Desired, desired)
                    && self.is_confirmed(spec, desired.as_deref())
            }
            JobAction::Firmware { version, .. } => self.firmware_version().as_ref() == Some(version),
            JobAction::Status(status) => self.state.registration.as_ref().map(|known| known.status) == Some(*status),
            JobAction::Method { .. } | JobAction::Message { .. } | JobAction::Delete | JobAction::Configure => false,
        }
    }

    fn is_confirmed(&self, spec: &ActiveJob, desired: Option<&str>) -> bool {
        match &spec.success {
            SuccessCriterion::Condition(condition) => self.matches(condition),
            // Only reached if the patch changes nothing, so the device already has the values.
            SuccessCriterion::Seen => true,
            SuccessCriterion::Reported => {
                let desired = desired.and_then(|patch| parse_object(patch).ok());
                desired.is_none_or(|patch| confirms_patch(&self.document(TwinSection::Reported), &patch))
            }
        }
    }

    /// Ends the execution if it has a result, and returns whether it did.
    fn finish_if_complete(
        &mut self,
        spec: &ActiveJob,
        execution: &mut JobExecution,
        trigger: &ExecutionTrigger,
    ) -> bool {
        if let Some(detail) = self.module_failure(&spec.action) {
            self.end(spec, execution.clone(), ExecutionReason::Error, &detail);
            return true;
        }
        match &spec.action {
            JobAction::Twin { desired: Some(_), .. }
                if spec.success == SuccessCriterion::Seen && execution.reason != ExecutionReason::Delivered =>
            {
                return false
            }
            JobAction::Twin { desired, .. } if !self.is_confirmed(spec, desired.as_deref()) => return false,
            JobAction::Twin { .. } | JobAction::Status(_) | JobAction::Delete | JobAction::Configure => {
                self.end(spec, execution.clone(), ExecutionReason::Verified, "");
            }
            JobAction::Message { .. } => {
                let number = execution.version;
                let outcome = trigger.ended.iter().find(|(ended, _)| *ended == number);
                let reason = match outcome {
                    Some((_, DeliveryOutcome::Completed)) => ExecutionReason::Verified,
                    Some((_, DeliveryOutcome::Rejected)) => ExecutionReason::ByDevice,
                    Some((_, DeliveryOutcome::Expired)) if self.state.has_never_connected() => {
                        ExecutionReason::NeverConnected
                    }
                    Some((_, DeliveryOutcome::Expired)) => ExecutionReason::Unreachable,
                    Some((_, DeliveryOutcome::MaxDeliveries)) => ExecutionReason::TimedOut,
                    Some((_, DeliveryOutcome::Purged)) => ExecutionReason::ByOperator,
                    None => return false,
                };
                let detail = match outcome {
                    Some((_, DeliveryOutcome::Completed)) if self.subscribes_only_with_qos_0() => QOS_0_DETAIL,
                    outcome => outcome.map_or("", |(_, outcome)| outcome.name()),
                };
                self.end(spec, execution.clone(), reason, detail);
            }
            JobAction::Method { .. } => return false,
            JobAction::Firmware { version, soak_secs, .. } => {
                let result = self.firmware_result((version.as_str(), *soak_secs), execution, trigger.firmware.as_ref());
                let Some((reason, detail)) = result else { return false };
                self.end(spec, execution.clone(), reason, &detail);
            }
        }
        true
    }

    /// The time at which a device that has been inactive since `since` counts as failed.
    pub(super) fn silence_deadline(&self, spec: &ActiveJob, since: Timestamp) -> Timestamp {
        let silence_ms = u64::from(spec.silence_secs) * 1000;
        let pause_end = self.context.policy.rules.restore().pause_end(self.now());
        let deadline = since.max(pause_end).plus_millis(silence_ms);
        let edge = self
            .context
            .policy
            .edge_contact(self.context.key, &self.state)
            .filter(|_| deadline <= self.now());
        let deadline = edge
            .and_then(|edge| edge.defer(deadline, silence_ms, self.now()))
            .unwrap_or(deadline);
        // Give the devices of a re-enabled tenant time to reconnect.
        let active_jobs = &self.context.policy.active_jobs;
        let changed = active_jobs.tenant_changed.get(&self.context.key.tenant);
        changed.map_or(deadline, |at| {
            deadline.max(at.plus_millis(silence_ms.min(RECONNECT_GRACE_MS)))
        })
    }

    /// Sets the timer of an execution that has started and has no result yet.
    fn schedule_timeout(&mut self, spec: &ActiveJob, mut execution: JobExecution) {
        if let (ExecutionReason::Soak, JobAction::Firmware { soak_secs, .. }) = (execution.reason, &spec.action) {
            let detail = execution.detail.clone();
            return match self.soak_due(spec, *soak_secs, &execution) {
                Some(due) => self.set_pending(execution, ExecutionReason::Soak, due.min(spec.until), &detail),
                None => self.end(
                    spec,
                    execution,
                    ExecutionReason::TimedOut,
                    "the device did not reconnect after the soak",
                ),
            };
        }
        let connected = self.session().is_some();
        let reason = match execution.reason {
            // An attempt stays in progress while its device reboots or sleeps.
            ExecutionReason::Called | ExecutionReason::Step | ExecutionReason::Delivered => execution.reason,
            _ if connected => ExecutionReason::Undelivered,
            _ => ExecutionReason::Offline,
        };
        if reason != execution.reason || reason != ExecutionReason::Called && self.session_changed() {
            (execution.reason, execution.since) = (reason, self.now());
        }
        let since = execution.since;
        let is_message = matches!(spec.action, JobAction::Message { .. });
        let mut due = match (reason, execution.due) {
            (ExecutionReason::Called, Some(due)) => due,
            // The device has not connected since the start, or the job is a message, which has its own expiry.
            _ if execution.generation == 0 || is_message => spec.until,
            _ => self.silence_deadline(spec, since),
        };
        if due < spec.until && self.context.has_elapsed(since, due) {
            let detail = match reason {
                ExecutionReason::Called => "no response; the method may have run".to_owned(),
                _ if !connected => format!("the device received the job and has been offline since {since}"),
                _ => format!("the device received the job and has not reported since {since}"),
            };
            return self.end(spec, execution, ExecutionReason::TimedOut, &detail);
        }
        if let Some(window) = &spec.window {
            if self.is_revocable(&spec.action, &execution, execution.generation > 0) {
                let closes = window.closes_at(self.zone(window).0, self.now());
                due = closes.map_or(due, |closes| due.min(closes));
            }
        }
        let detail = if reason == ExecutionReason::Step {
            execution.detail.clone()
        } else {
            String::new()
        };
        self.set_pending(execution, reason, due.min(spec.until), &detail);
    }

    /// Whether a later write replaced values that the job wrote to `desired`.
    fn is_superseded(&self, action: &JobAction) -> bool {
        match action {
            JobAction::Twin {
                desired: Some(patch), ..
            } => parse_object(patch).is_ok_and(|patch| !satisfies_patch(&self.document(TwinSection::Desired), &patch)),
            _ => false,
        }
    }

    /// Ends an execution. If it was unsuccessful, withdraws its firmware request or queued message.
    fn end(&mut self, spec: &ActiveJob, execution: JobExecution, reason: ExecutionReason, detail: &str) {
        // A device that follows the later write has not failed, and must not count towards the failure threshold.
        let (reason, detail) = if reason == ExecutionReason::TimedOut && self.is_superseded(&spec.action) {
            (
                ExecutionReason::ByOperator,
                "a later write replaced the desired values of this job",
            )
        } else {
            (reason, detail)
        };
        if execution.started_at.is_some() && reason.state() != ExecutionState::Done {
            self.withdraw(execution.job, &spec.action);
        }
        self.change(execution, (reason, None), detail);
    }

    fn set_pending(&mut self, execution: JobExecution, reason: ExecutionReason, due: Timestamp, detail: &str) {
        self.change(execution, (reason, Some(due)), detail);
    }

    fn change(
        &mut self,
        mut execution: JobExecution,
        (reason, due): (ExecutionReason, Option<Timestamp>),
        detail: &str,
    ) {
        if execution.reason != reason {
            execution.since = self.now();
        }
        (execution.reason, execution.due, execution.detail) = (reason, due, truncate_detail(detail.to_owned()));
        if self.state.executions().get(execution.job) != Some(&execution) {
            self.push(Event::JobExecutionChanged(Box::new(execution)));
        }
    }

    /// Adds a device that newly matches a configuration to that configuration's rollout queue.
    pub(super) fn enqueue_for_rollout(&mut self, job: JobId) {
        let position = rollout_position(job, self.context.key);
        let spec = self.context.policy.active_jobs.job_spec(self.context.key.tenant, job);
        let is_active = spec.is_some_and(|spec| !matches!(spec.halt, Some(JobHalt::Stopped(_))));
        if is_active
            && !self.state.executions().has_job(job)
            && self.state.executions().open.len() < OPEN_EXECUTIONS_MAX
        {
            self.push(Event::JobExecutionChanged(Box::new(JobExecution::new(
                job,
                position,
                self.now(),
            ))));
        }
    }
}

/// Whether the action requires the device's participation.
fn needs_device(action: &JobAction) -> bool {
    match action {
        JobAction::Twin { desired, .. } => desired.is_some(),
        JobAction::Method { .. } | JobAction::Message { .. } | JobAction::Firmware { .. } => true,
        JobAction::Status(_) | JobAction::Delete | JobAction::Configure => false,
    }
}

pub(super) fn text(value: &CanonicalJson) -> Option<String> {
    match value {
        CanonicalJson::Scalar(text) => Some(serde_json::from_str(text).unwrap_or_else(|_| text.to_string())),
        _ => None,
    }
}

pub(super) fn truncate_detail(mut detail: String) -> String {
    let end = (0..=DETAIL_BYTES_MAX).rev().find(|end| detail.is_char_boundary(*end));
    detail.truncate(end.unwrap_or(0).min(detail.len()));
    detail
}

impl DeviceState {
    pub fn executions(&self) -> &DeviceJobs {
        static NONE: DeviceJobs = DeviceJobs::none();
        self.jobs.as_deref().unwrap_or(&NONE)
    }
}
