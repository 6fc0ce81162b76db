//! Shares of jobs: when one begins, what proves it, and how it ends. Whatever follows from a command happens in its
//! commit.

use std::convert::Infallible;

use super::firmware::FirmwareReport;
use super::DecisionContext;
use crate::device::document::{parse_object, Json, Object};
use crate::device::jobs::{
    agrees, at, place_of, Halt, JobId, Order, Proof, Returned, Share, ShareAsk, ShareState, Shares, Why, Window, Work,
    Zone, DETAIL_BYTES_MAX, SHARES_MAX,
};
use crate::device::{
    apply, device_view, Command, DeviceState, Event, Message, Origin, Outcome, Precondition, Refusal, Section,
    SectionWrite, Session, Status, WriteMode,
};
use crate::expr::Expr;
use crate::level::Level;
use crate::rules::{Settled, RECONNECT_GRACE_MS};
use crate::time::Timestamp;
use crate::time_zone::TimeZone;

/// Before something is tried again that the device had no time or room for.
const BUSY_MS: u64 = 60_000;
/// How much longer than its time a method is waited for: whoever called it knows more exactly.
const CALL_GRACE_MS: u64 = 60_000;
/// Backoff after a method call that was not delivered, for example because the device has not subscribed yet.
const RETRY_MS: u64 = 1_000;

impl DecisionContext<'_> {
    pub(super) fn answer_share(&self, ask: &ShareAsk) -> Result<Vec<Event>, Refusal> {
        // What a deleted device owes has to leave it all the same.
        if !matches!(ask, ShareAsk::TakeOwed { .. }) {
            self.registered()?;
        }
        let shares = self.state.shares();
        Ok(match ask {
            ShareAsk::Take { job, .. } | ShareAsk::TakeOwed { job, .. } if shares.knows(*job) => Vec::new(),
            ShareAsk::Take { job, place } => vec![self.taken(*job, *place)],
            ShareAsk::TakeOwed { job, place, rule, to } => {
                let mut owed = self.state.rules.iter().flat_map(|tracks| &tracks.owed);
                let Some(owed) = owed.find(|owed| *owed.rule == **rule && *owed.to == **to) else {
                    return Ok(Vec::new());
                };
                let mut events = vec![Event::NoticesSettled(Settled::Sent(vec![owed.number]))];
                events.extend(self.registered().is_ok().then(|| self.taken(*job, *place)));
                events
            }
            ShareAsk::Tend | ShareAsk::Seen { .. } | ShareAsk::Start { .. } => Vec::new(),
            ShareAsk::Returned { job, returned } => {
                let share = shares.of(*job).filter(|share| share.why == Why::Called);
                let judged = share.map(|share| self.returned(share.clone(), returned));
                judged
                    .map(|share| Event::ShareChanged(Box::new(share)))
                    .into_iter()
                    .collect()
            }
        })
    }

    fn taken(&self, job: JobId, place: u32) -> Event {
        let mut share = Share::new(job, place, self.now);
        if self.state.shares().open.len() >= SHARES_MAX {
            share.why = Why::Crowded;
            share.detail = format!("{SHARES_MAX} jobs want something of it already");
        }
        Event::ShareChanged(Box::new(share))
    }

    fn returned(&self, mut share: Share, returned: &Returned) -> Share {
        let (why, detail) = match returned {
            Returned::Status(status @ 200..=299, _) => (Why::Proved, status.to_string()),
            Returned::Status(status @ 400..=499, body) => (Why::ByDevice, format!("{status}: {body}")),
            Returned::Status(status, body) => (Why::Error, format!("{status}: {body}")),
            Returned::NotDelivered(reason) => (Why::Unreached, reason.clone()),
            Returned::Unknown(reason) => (Why::Silent, format!("{reason}; it may have run")),
        };
        if why == Why::Unreached {
            (share.begun_at, share.generation) = (None, 0);
            share.due = Some(self.now.plus_millis(RETRY_MS));
        }
        (share.why, share.since, share.detail) = (why, self.now, bounded(detail));
        share
    }

    /// The events that end the shares of a device that goes.
    pub(super) fn end_shares(&self, why: Why) -> Vec<Event> {
        let ended = self.state.shares().open.iter().map(|share| {
            Event::ShareChanged(Box::new(Share {
                why,
                since: self.now,
                due: None,
                ..share.clone()
            }))
        });
        ended.collect()
    }

    /// `events` of a command, and what they mean for the device's shares and settings.
    pub(super) fn follow(&self, command: &Command, events: Vec<Event>) -> Vec<Event> {
        let shares = self.state.shares();
        let is_concerned = !shares.open.is_empty()
            || !shares.held.is_empty()
            || !self.policy.standing.configurations_of(self.key.tenant).is_empty();
        let is_asked = matches!(command, Command::Share(_));
        if !is_asked && (events.is_empty() || !is_concerned || !may_matter(command)) {
            return events;
        }
        let Some(mut scratch) = Scratch::after(self, &events) else {
            return events;
        };
        let overrides = matches!(
            command.plain(),
            Command::UpdateTwin {
                origin: Origin::Overriding,
                ..
            }
        );
        scratch.protect_operator_writes(command);
        scratch.settle(overrides, None);
        scratch.tend(&Cause::of(command, &events, self.state));
        [events, scratch.events].concat()
    }
}

/// Telemetry is most of the traffic, and changes nothing that jobs and configurations look at.
fn may_matter(command: &Command) -> bool {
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
            | Command::Audited { .. }
    )
}

/// What has just happened, as far as shares look at it.
#[derive(Default)]
struct Cause {
    /// The job whose execution may start.
    start: Option<JobId>,
    firmware: Option<FirmwareReport>,
    /// It has this version of `desired`.
    seen: Option<u64>,
    /// Messages that have left the queue.
    ended: Vec<(u64, Outcome)>,
}

impl Cause {
    fn of(command: &Command, events: &[Event], before: &DeviceState) -> Self {
        let ended = events.iter().filter_map(|event| match event {
            Event::MessageEnded { number, outcome, .. } => Some((*number, *outcome)),
            _ => None,
        });
        Self {
            start: match command {
                Command::Share(ShareAsk::Start { job }) => Some(*job),
                _ => None,
            },
            firmware: FirmwareReport::of(command, events, before),
            seen: match command {
                Command::Share(ShareAsk::Seen { version }) => Some(*version),
                _ => None,
            },
            ended: ended.collect(),
        }
    }
}

/// The device as it is after what was decided so far, and what follows from that.
pub(super) struct Scratch<'a> {
    pub(super) context: &'a DecisionContext<'a>,
    pub(super) state: DeviceState,
    pub(super) events: Vec<Event>,
    /// Why settings could not be put into the twin.
    pub(super) unsettled: Option<Refusal>,
}

impl<'a> Scratch<'a> {
    /// `None`: the device is gone, or the events do not fit it.
    fn after(context: &'a DecisionContext<'a>, events: &[Event]) -> Option<Self> {
        let mut state = context.state.clone();
        for event in events {
            apply(&mut state, event, context.now).ok()?;
        }
        state.registration.as_ref()?;
        Some(Self {
            context,
            state,
            events: Vec::new(),
            unsettled: None,
        })
    }

    pub(super) fn now(&self) -> Timestamp {
        self.context.now
    }

    pub(super) fn push(&mut self, event: Event) {
        // Decided on this very state.
        if apply(&mut self.state, &event, self.context.now).is_ok() {
            self.events.push(event);
        }
    }

    /// Carries out what the device's other rules decide.
    pub(super) fn carry_out(
        &mut self,
        act: impl FnOnce(&DecisionContext<'_>) -> Result<Vec<Event>, Refusal>,
    ) -> Result<(), Refusal> {
        let events = act(&DecisionContext {
            state: &self.state,
            ..*self.context
        })?;
        events.into_iter().for_each(|event| self.push(event));
        Ok(())
    }

    pub(super) fn write(&mut self, origin: &Origin, writes: &[SectionWrite]) -> Result<(), Refusal> {
        self.carry_out(|context| {
            let mut events = Vec::new();
            context.update_twin(origin, writes, None, &mut events)?;
            Ok(events)
        })
    }

    pub(super) fn document(&self, section: Section) -> Object {
        let json = self.state.twin.section(section).json.as_deref();
        json.and_then(|json| parse_object(json).ok()).unwrap_or_default()
    }

    pub(super) fn matches(&self, condition: &Expr) -> bool {
        let Some(view) = device_view(&self.context.key.device, &self.state) else {
            return false;
        };
        let read = |section| -> Result<serde_json::Value, Infallible> {
            let json = self.state.twin.section(section).json.as_deref();
            Ok(json
                .and_then(|json| serde_json::from_str(json).ok())
                .unwrap_or_default())
        };
        match condition.selects(&view, read) {
            Ok(is) => is,
            Err(never) => match never {},
        }
    }

    pub(super) fn session(&self) -> Option<&Session> {
        self.state.session.as_deref().filter(|session| session.connected)
    }

    /// Whether the command connected or disconnected the device.
    pub(super) fn session_changed(&self) -> bool {
        let before = self
            .context
            .state
            .session
            .as_deref()
            .filter(|session| session.connected);
        before.map(|session| session.generation) != self.session().map(|session| session.generation)
    }

    fn tend(&mut self, cause: &Cause) {
        let standing = &self.context.policy.standing;
        let jobs: Vec<_> = self.state.shares().open.iter().map(|share| share.job).collect();
        for job in jobs {
            // The first may have deleted the device. A job that this node does not know yet is looked at later.
            let order = standing.order(self.context.key.tenant, job);
            let (Some(order), Some(share)) = (order, self.state.shares().of(job).cloned()) else {
                continue;
            };
            // In a disabled tenant nothing begins or times out, but a job can be stopped.
            if !standing.disabled.contains(&self.context.key.tenant) || matches!(order.halt, Some(Halt::Stopped(_))) {
                self.judge(order, share, cause);
            }
        }
    }

    fn judge(&mut self, order: &Order, mut share: Share, cause: &Cause) {
        let begun = share.begun_at.is_some();
        let had_session = begun && share.generation > 0;
        if begun && !had_session {
            share.generation = self.session().map_or(0, |session| session.generation);
        }
        if begun && share.why == Why::Unseen && cause.seen.is_some_and(|seen| seen >= share.version) {
            (share.why, share.since) = (Why::Seen, self.now());
        }
        if begun && self.prove(order, &mut share, cause) {
            return;
        }
        if let Some(Halt::Stopped(why)) = order.halt {
            if matches!(share.why, Why::Offline | Why::Unseen) {
                self.roll_back(share.job);
            }
            if order.work == Work::Configure {
                self.skip_rollout(share.job);
            }
            let detail = if begun { "the order had been issued" } else { "" };
            return self.end(order, share, why, detail);
        }
        #[cfg(feature = "planted")]
        let is_endless = crate::planted::is(crate::planted::Planted::EndlessShare);
        #[cfg(not(feature = "planted"))]
        let is_endless = false;
        let is_suspended = self.context.policy.rules.restore().suspends_deadlines(self.now());
        if self.context.is_over(share.taken_at, order.until) && !is_endless && !is_suspended {
            return self.end_late(order, share, had_session);
        }
        if !begun {
            return self.admit(order, share, cause);
        }
        let is_blocked = || order.halt == Some(Halt::Paused) || self.closed_window(order).is_some();
        if self.is_revocable(&order.work, &share, had_session) && is_blocked() {
            return self.requeue(order, share);
        }
        self.wait_for_it(order, share);
    }

    /// The job's deadline has passed.
    fn end_late(&mut self, order: &Order, share: Share, had_session: bool) {
        let (why, detail) = match share.why {
            Why::Turn | Why::Window | Why::Busy => (Why::TooLate, share.detail.clone()),
            Why::Soak => {
                let why = if self.session().is_some() {
                    Why::TooLate
                } else {
                    Why::Away
                };
                (why, format!("the job ended during the soak; {}", share.detail))
            }
            _ if had_session => (Why::Silent, "it took the work and did not end it in time".to_owned()),
            _ if self.state.has_never_connected() => (Why::Never, String::new()),
            Why::Unreached if !share.detail.is_empty() => (Why::Away, share.detail.clone()),
            _ => (Why::Away, format!("offline since {}", share.since)),
        };
        if !had_session {
            self.roll_back(share.job);
        }
        self.end(order, share, why, &detail);
    }

    /// Withdraws an order that the device has not received, and lets the execution wait for another start.
    fn requeue(&mut self, order: &Order, share: Share) {
        self.roll_back(share.job);
        self.withdraw(share.job, &order.work);
        // At the end of the queue, so that devices that stay offline do not use up the rate in every window.
        let place = u32::try_from(order.opened.saturating_sub(1)).unwrap_or(u32::MAX);
        let waiting = Share {
            taken_at: share.taken_at,
            ..Share::new(share.job, place, self.now())
        };
        self.admit(order, waiting, &Cause::default());
    }

    /// Records what a waiting execution waits for. One that waits for nothing else queues for [`ShareAsk::Start`].
    fn admit(&mut self, order: &Order, share: Share, cause: &Cause) {
        let is_held = self.context.policy.standing.is_behind || self.context.policy.rules.restore().is_paused();
        if order.halt.is_some() || is_held || u64::from(share.place) >= order.opened {
            return self.note(share, Why::Turn, order.until, "");
        }
        let registration = self.state.registration.as_ref();
        let disabled = registration.is_some_and(|known| known.status == Status::Disabled);
        if disabled && needs_device(&order.work) {
            return self.end(order, share, Why::Disabled, "");
        }
        let later = self.now().plus_millis(BUSY_MS).min(order.until);
        if let Some(reason) = self.busy(order, &share) {
            return self.note(share, Why::Busy, later, reason);
        }
        if let Some((opens, detail)) = self.closed_window(order) {
            return self.note(share, Why::Window, opens.min(order.until), &detail);
        }
        if self.is_already(order) {
            return self.end(order, share, Why::Already, "");
        }
        if matches!(order.work, Work::Method { .. }) {
            if self.session().is_none() {
                return self.note(share, Why::Unreached, order.until, "");
            }
            let is_backoff = |due: Timestamp| self.now() < due && due <= self.now().plus_millis(RETRY_MS);
            if share.why == Why::Unreached && share.due.is_some_and(is_backoff) {
                return;
            }
        }
        match cause.start {
            Some(job) if job == share.job => self.begin(order, share),
            _ => self.note(share, Why::Turn, order.until, ""),
        }
    }

    fn busy(&self, order: &Order, share: &Share) -> Option<&'static str> {
        // A standing configuration applies to every matching device.
        if order.work == Work::Configure {
            return None;
        }
        if self.document(Section::Reported).get("busy") == Some(&Json::Scalar("true".into())) {
            return Some("the device reports busy = true");
        }
        if self.may_change_version(order, share) {
            return Some("the device reports that it is installing a withdrawn update");
        }
        let standing = &self.context.policy.standing;
        let is_firmware = |work: &Work| matches!(work, Work::Firmware { .. });
        let rival = |other: &&Share| {
            let order = standing.order(self.context.key.tenant, other.job);
            other.job != share.job && other.begun_at.is_some() && order.is_some_and(|order| is_firmware(&order.work))
        };
        let shares = self.state.shares();
        (is_firmware(&order.work) && shares.open.iter().any(|other| rival(&other)))
            .then_some("another job installs firmware")
    }

    /// When the maintenance window opens, and that as text. `None`: it is open, or the job has none.
    fn closed_window(&self, order: &Order) -> Option<(Timestamp, String)> {
        let window = order.window.as_ref()?;
        let (zone, remark) = self.zone(window);
        let opens = window.opens_at(zone, self.now())?;
        Some((opens, format!("opens {opens} ({zone}{remark})")))
    }

    fn zone(&self, window: &Window) -> (TimeZone, &'static str) {
        match &window.zone {
            Zone::Named(zone) => (*zone, ""),
            Zone::InTwin(section, path) => {
                let document = self.document(*section);
                let named = at(&document, path).and_then(text).and_then(|name| name.parse().ok());
                match named {
                    Some(zone) => (zone, ""),
                    None => (TimeZone::UTC, ", because its twin names no time zone"),
                }
            }
        }
    }

    fn begin(&mut self, order: &Order, mut share: Share) {
        let later = self.now().plus_millis(BUSY_MS).min(order.until);
        let heard = self.session().map_or(0, |session| session.generation);
        let before = self.document(Section::Desired);
        let begun = match &order.work {
            Work::Twin { tags, desired } => {
                let write = |section, json: &Option<String>| {
                    json.clone().map(|json| SectionWrite {
                        section,
                        mode: WriteMode::Merge,
                        json,
                    })
                };
                let writes = [write(Section::Tags, tags), write(Section::Desired, desired)];
                let writes: Vec<_> = writes.into_iter().flatten().collect();
                #[cfg(feature = "planted")]
                if share.place.is_multiple_of(16) && crate::planted::is(crate::planted::Planted::JobTwice) {
                    let _again = self.write(&Origin::Operator, &writes);
                }
                self.write(&Origin::Operator, &writes)
            }
            Work::Firmware { settings, .. } => {
                let write = self.order_firmware(share.job, settings);
                self.write(&Origin::Operator, &[write])
            }
            Work::Message { message, ttl_secs } => {
                let message = Message {
                    id: share.job.to_string(),
                    ..message.clone()
                };
                let left = order.until.0.saturating_sub(self.now().0) / 1000;
                let left = u32::try_from(left.max(1)).unwrap_or(u32::MAX);
                let ttl = ttl_secs
                    .unwrap_or(left)
                    .min(left)
                    .min(self.context.policy.message_ttl_secs_max);
                self.carry_out(|context| context.enqueue_message(&message, Some(ttl)))
            }
            Work::Method { timeout_secs, .. } => {
                let patience = u64::from(*timeout_secs) * 1000 + CALL_GRACE_MS;
                (share.begun_at, share.generation) = (Some(self.now()), heard);
                return self.note(share, Why::Called, self.now().plus_millis(patience), "");
            }
            Work::Status(status) => {
                self.carry_out(|context| context.patch_device(Some(*status), None, &None, Precondition::None))
            }
            Work::Delete => {
                share.begun_at = Some(self.now());
                self.end(order, share, Why::Proved, "");
                let _deleted = self.carry_out(|context| context.delete_device(Precondition::None));
                return;
            }
            Work::Configure => {
                self.unsettled = None;
                self.settle(false, Some(share.job));
                self.unsettled.clone().map_or(Ok(()), Err)
            }
        };
        match begun {
            Ok(()) => {}
            Err(refusal @ Refusal::MessageQueueFull { .. }) => {
                return self.note(share, Why::Busy, later, &refusal.to_string())
            }
            Err(refusal @ Refusal::Managed { .. }) => {
                return self.end(order, share, Why::Managed, &refusal.to_string())
            }
            Err(refusal) => return self.end(order, share, Why::Invalid, &refusal.to_string()),
        }
        (share.begun_at, share.generation) = (Some(self.now()), heard);
        share.version = match &order.work {
            Work::Message { .. } => self.state.messages().queue.last().map_or(0, |queued| queued.number),
            _ => self.state.twin.section(Section::Desired).version,
        };
        let has_ended = self.prove(order, &mut share, &Cause::default());
        if let Work::Twin {
            desired: Some(patch), ..
        } = &order.work
        {
            match !has_ended && heard == 0 && self.context.policy.standing.level >= Level::JOB_CONTROL {
                true => self.save_undo(share.job, patch, &before),
                false => self.protect(patch),
            }
        }
        if !has_ended {
            self.wait_for_it(order, share);
        }
    }

    /// Whether the device is already in the state that the job would bring about.
    fn is_already(&self, order: &Order) -> bool {
        let says = |section, patch: &Option<String>| {
            let patch = patch.as_deref().and_then(|patch| parse_object(patch).ok());
            patch.is_none_or(|patch| agrees(&self.document(section), &patch))
        };
        match &order.work {
            Work::Twin { tags, desired } => {
                says(Section::Tags, tags)
                    && says(Section::Desired, desired)
                    && self.is_proved(order, desired.as_deref())
            }
            Work::Firmware { version, .. } => self.firmware_version().as_ref() == Some(version),
            Work::Status(status) => self.state.registration.as_ref().map(|known| known.status) == Some(*status),
            Work::Method { .. } | Work::Message { .. } | Work::Delete | Work::Configure => false,
        }
    }

    fn is_proved(&self, order: &Order, desired: Option<&str>) -> bool {
        match &order.proof {
            Proof::Condition(condition) => self.matches(condition),
            // Whatever it is that would not change, the device has.
            Proof::Seen => true,
            Proof::Reported => {
                let desired = desired.and_then(|patch| parse_object(patch).ok());
                desired.is_none_or(|patch| agrees(&self.document(Section::Reported), &patch))
            }
        }
    }

    /// Ends the execution if it has a result, and returns whether it did.
    fn prove(&mut self, order: &Order, share: &mut Share, cause: &Cause) -> bool {
        match &order.work {
            Work::Twin { desired: Some(_), .. } if order.proof == Proof::Seen && share.why != Why::Seen => {
                return false
            }
            Work::Twin { desired, .. } if !self.is_proved(order, desired.as_deref()) => return false,
            Work::Twin { .. } | Work::Status(_) | Work::Delete | Work::Configure => {
                self.end(order, share.clone(), Why::Proved, "");
            }
            Work::Message { .. } => {
                let number = share.version;
                let outcome = cause.ended.iter().find(|(ended, _)| *ended == number);
                let why = match outcome {
                    Some((_, Outcome::Completed)) => Why::Proved,
                    Some((_, Outcome::Rejected)) => Why::ByDevice,
                    Some((_, Outcome::Expired)) if self.state.has_never_connected() => Why::Never,
                    Some((_, Outcome::Expired)) => Why::Away,
                    Some((_, Outcome::MaxDeliveries)) => Why::Silent,
                    Some((_, Outcome::Purged)) => Why::ByPerson,
                    None => return false,
                };
                let detail = outcome.map_or("", |(_, outcome)| outcome.name());
                self.end(order, share.clone(), why, detail);
            }
            Work::Method { .. } => return false,
            Work::Firmware { version, soak_secs, .. } => {
                let result = self.firmware_result((version.as_str(), *soak_secs), share, cause.firmware.as_ref());
                let Some((why, detail)) = result else { return false };
                self.end(order, share.clone(), why, &detail);
            }
        }
        true
    }

    /// When a device that has been silent since `since` has failed.
    pub(super) fn silence_deadline(&self, order: &Order, since: Timestamp) -> Timestamp {
        let silence_ms = u64::from(order.silence_secs) * 1000;
        let pause_end = self.context.policy.rules.restore().pause_end(self.now());
        let deadline = since.max(pause_end).plus_millis(silence_ms);
        // The devices of a tenant that was disabled get time to reconnect.
        let standing = &self.context.policy.standing;
        let changed = standing.tenant_changed.get(&self.context.key.tenant);
        changed.map_or(deadline, |at| {
            deadline.max(at.plus_millis(silence_ms.min(RECONNECT_GRACE_MS)))
        })
    }

    /// Sets the timer of an execution that has started and has no result yet.
    fn wait_for_it(&mut self, order: &Order, mut share: Share) {
        if let (Why::Soak, Work::Firmware { soak_secs, .. }) = (share.why, &order.work) {
            let detail = share.detail.clone();
            return match self.soak_due(order, *soak_secs, &share) {
                Some(due) => self.note(share, Why::Soak, due.min(order.until), &detail),
                None => self.end(order, share, Why::Silent, "it did not connect again after the soak"),
            };
        }
        let connected = self.session().is_some();
        let why = match share.why {
            // An attempt stays one while its device reboots or sleeps.
            Why::Called | Why::Step | Why::Seen => share.why,
            _ if connected => Why::Unseen,
            _ => Why::Offline,
        };
        if why != share.why || why != Why::Called && self.session_changed() {
            (share.why, share.since) = (why, self.now());
        }
        let since = share.since;
        let is_message = matches!(order.work, Work::Message { .. });
        let mut due = match (why, share.due) {
            (Why::Called, Some(due)) => due,
            // The device has not been connected since the start; messages expire by themselves.
            _ if share.generation == 0 || is_message => order.until,
            _ => self.silence_deadline(order, since),
        };
        if due < order.until && self.context.is_over(since, due) {
            let detail = match why {
                Why::Called => "no answer came; it may have run".to_owned(),
                _ if !connected => format!("it took the work and is offline since {since}"),
                _ => format!("it took the work and said nothing since {since}"),
            };
            return self.end(order, share, Why::Silent, &detail);
        }
        if let Some(window) = &order.window {
            if self.is_revocable(&order.work, &share, share.generation > 0) {
                let closes = window.closes_at(self.zone(window).0, self.now());
                due = closes.map_or(due, |closes| due.min(closes));
            }
        }
        let detail = if why == Why::Step {
            share.detail.clone()
        } else {
            String::new()
        };
        self.note(share, why, due.min(order.until), &detail);
    }

    /// Whether a later write replaced values that the job wrote to `desired`.
    fn is_superseded(&self, work: &Work) -> bool {
        match work {
            Work::Twin {
                desired: Some(patch), ..
            } => parse_object(patch).is_ok_and(|patch| !agrees(&self.document(Section::Desired), &patch)),
            _ => false,
        }
    }

    /// An execution that ends without success leaves no firmware order or queued message behind.
    fn end(&mut self, order: &Order, share: Share, why: Why, detail: &str) {
        // A device that follows the later write has not failed, and must not count towards the failure threshold.
        let (why, detail) = match why == Why::Silent && self.is_superseded(&order.work) {
            true => (Why::ByPerson, "a later write replaced the desired values of this job"),
            false => (why, detail),
        };
        if share.begun_at.is_some() && why.state() != ShareState::Done {
            self.withdraw(share.job, &order.work);
        }
        self.change(share, (why, None), detail);
    }

    fn note(&mut self, share: Share, why: Why, due: Timestamp, detail: &str) {
        self.change(share, (why, Some(due)), detail);
    }

    fn change(&mut self, mut share: Share, (why, due): (Why, Option<Timestamp>), detail: &str) {
        if share.why != why {
            share.since = self.now();
        }
        (share.why, share.due, share.detail) = (why, due, bounded(detail.to_owned()));
        if self.state.shares().of(share.job) != Some(&share) {
            self.push(Event::ShareChanged(Box::new(share)));
        }
    }

    /// A device that a configuration has come to concern waits for its turn as the others do.
    pub(super) fn queue_for(&mut self, job: JobId) {
        let place = place_of(job, self.context.key);
        let order = self.context.policy.standing.order(self.context.key.tenant, job);
        let is_active = order.is_some_and(|order| !matches!(order.halt, Some(Halt::Stopped(_))));
        if is_active && !self.state.shares().knows(job) && self.state.shares().open.len() < SHARES_MAX {
            self.push(Event::ShareChanged(Box::new(Share::new(job, place, self.now()))));
        }
    }
}

/// Whether the device itself has to do something.
fn needs_device(work: &Work) -> bool {
    match work {
        Work::Twin { desired, .. } => desired.is_some(),
        Work::Method { .. } | Work::Message { .. } | Work::Firmware { .. } => true,
        Work::Status(_) | Work::Delete | Work::Configure => false,
    }
}

pub(super) fn text(value: &Json) -> Option<String> {
    match value {
        Json::Scalar(text) => Some(serde_json::from_str(text).unwrap_or_else(|_| text.to_string())),
        _ => None,
    }
}

pub(super) fn bounded(mut detail: String) -> String {
    let end = (0..=DETAIL_BYTES_MAX).rev().find(|end| detail.is_char_boundary(*end));
    detail.truncate(end.unwrap_or(0).min(detail.len()));
    detail
}

impl DeviceState {
    pub fn shares(&self) -> &Shares {
        static NONE: Shares = Shares::none();
        self.shares.as_deref().unwrap_or(&NONE)
    }
}
