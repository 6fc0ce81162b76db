//! Shares of jobs: when one begins, what proves it, and how it ends. Whatever follows from a command happens in its
//! commit.

use std::convert::Infallible;

use super::DecisionContext;
use crate::device::document::{parse_object, Json, Object};
use crate::device::jobs::{
    agrees, at, place_of, Halt, JobId, Order, Proof, Returned, Share, ShareAsk, Shares, Why, Window, Work, Zone,
    DETAIL_BYTES_MAX, SHARES_MAX,
};
use crate::device::{
    apply, device_view, Command, DeviceState, Event, Message, Origin, Outcome, Precondition, Refusal, Section,
    SectionWrite, Session, Status, WriteMode,
};
use crate::expr::Expr;
use crate::rules::{Settled, RECONNECT_GRACE_MS};
use crate::time::Timestamp;
use crate::time_zone::TimeZone;

/// Before something is tried again that the device had no time or room for.
const BUSY_MS: u64 = 60_000;
/// How much longer than its time a method is waited for: whoever called it knows more exactly.
const CALL_GRACE_MS: u64 = 60_000;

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
            ShareAsk::Tend | ShareAsk::Seen { .. } => Vec::new(),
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
            (share.begun_at, share.due) = (None, Some(self.now.plus_millis(BUSY_MS)));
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
        scratch.settle(command);
        scratch.tend(&Cause::of(command, &events));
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
    /// Whoever asks calls the methods that are due.
    calls: bool,
    /// The device has said something of its firmware.
    tells_firmware: bool,
    /// It has this version of `desired`.
    seen: Option<u64>,
    /// Messages that have left the queue.
    ended: Vec<(u64, Outcome)>,
}

impl Cause {
    fn of(command: &Command, events: &[Event]) -> Self {
        let tells = |write: &SectionWrite| {
            let says = parse_object(&write.json).is_ok_and(|said| said.contains_key("firmware"));
            write.section == Section::Reported && says
        };
        let ended = events.iter().filter_map(|event| match event {
            Event::MessageEnded { number, outcome, .. } => Some((*number, *outcome)),
            _ => None,
        });
        Self {
            calls: matches!(
                command,
                Command::Share(ShareAsk::Tend | ShareAsk::Take { .. } | ShareAsk::TakeOwed { .. })
            ),
            tells_firmware: matches!(command, Command::UpdateTwin { writes, .. } if writes.iter().any(tells)),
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

    fn session(&self) -> Option<&Session> {
        self.state.session.as_deref().filter(|session| session.connected)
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
        if begun && share.generation == 0 {
            share.generation = self.session().map_or(0, |session| session.generation);
        }
        if begun && share.why == Why::Unseen && cause.seen.is_some_and(|seen| seen >= share.version) {
            (share.why, share.since) = (Why::Seen, self.now());
        }
        if begun && self.prove(order, &mut share, cause) {
            return;
        }
        if let Some(Halt::Stopped(why)) = order.halt {
            let detail = if begun { "it had been told before" } else { "" };
            return self.end(share, why, detail);
        }
        #[cfg(feature = "planted")]
        let is_endless = crate::planted::is(crate::planted::Planted::EndlessShare);
        #[cfg(not(feature = "planted"))]
        let is_endless = false;
        let is_suspended = self.context.policy.rules.restore().suspends_deadlines(self.now());
        if self.context.is_over(share.taken_at, order.until) && !is_endless && !is_suspended {
            return self.end_late(share);
        }
        match begun {
            false => self.begin_if_it_may(order, share, cause),
            true => self.wait_for_it(order, share),
        }
    }

    /// The job's time is up.
    fn end_late(&mut self, share: Share) {
        let connected = self.session().is_some();
        let (why, detail) = match share.why {
            Why::Turn | Why::Window | Why::Busy => (Why::TooLate, share.detail.clone()),
            _ if share.generation > 0 => (Why::Silent, "it took the work and did not end it in time".to_owned()),
            _ if self.state.has_never_connected() => (Why::Never, String::new()),
            _ if connected => (Why::Silent, "it is connected and says nothing".to_owned()),
            _ => (Why::Away, format!("offline since {}", share.since)),
        };
        self.end(share, why, &detail);
    }

    fn begin_if_it_may(&mut self, order: &Order, share: Share, cause: &Cause) {
        let is_held = self.context.policy.standing.is_behind || self.context.policy.rules.restore().is_paused();
        if order.halt.is_some() || is_held || u64::from(share.place) >= order.opened {
            return self.note(share, Why::Turn, order.until, "");
        }
        let registration = self.state.registration.as_ref();
        let disabled = registration.is_some_and(|known| known.status == Status::Disabled);
        if disabled && needs_device(&order.work) {
            return self.end(share, Why::Disabled, "");
        }
        let later = self.now().plus_millis(BUSY_MS).min(order.until);
        if let Some(reason) = self.busy(order, &share) {
            return self.note(share, Why::Busy, later, reason);
        }
        if let Some(window) = &order.window {
            let (zone, remark) = self.zone(window);
            if let Some(opens) = window.opens_at(zone, self.now()) {
                let detail = format!("opens {opens} ({zone}{remark})");
                return self.note(share, Why::Window, opens.min(order.until), &detail);
            }
        }
        self.begin(order, share, cause);
    }

    fn busy(&self, order: &Order, share: &Share) -> Option<&'static str> {
        if self.document(Section::Reported).get("busy") == Some(&Json::Scalar("true".into())) {
            return Some("the device reports busy = true");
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

    fn begin(&mut self, order: &Order, mut share: Share, cause: &Cause) {
        let later = self.now().plus_millis(BUSY_MS).min(order.until);
        let heard = self.session().map_or(0, |session| session.generation);
        let begun = match &order.work {
            Work::Twin { tags, desired } => {
                if self.is_already(order, (tags.as_deref(), desired.as_deref())) {
                    return self.end(share, Why::Already, "");
                }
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
            Work::Firmware { version, settings, .. } => {
                if self.firmware().0.as_deref() == Some(version) {
                    return self.end(share, Why::Already, "");
                }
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
            Work::Method { .. } if heard == 0 => return self.note(share, Why::Unreached, order.until, ""),
            // Whoever calls it looks at what is due.
            Work::Method { .. } if !cause.calls => return self.note(share, Why::Unreached, self.now(), "it is back"),
            Work::Method { timeout_secs, .. } => {
                let patience = u64::from(*timeout_secs) * 1000 + CALL_GRACE_MS;
                (share.begun_at, share.generation) = (Some(self.now()), heard);
                return self.note(share, Why::Called, self.now().plus_millis(patience), "");
            }
            Work::Status(status) => {
                let known = self.state.registration.as_ref().map(|known| known.status);
                if known == Some(*status) {
                    return self.end(share, Why::Already, "");
                }
                self.carry_out(|context| context.patch_device(Some(*status), None, &None, Precondition::None))
            }
            Work::Delete => {
                self.end(share, Why::Proved, "");
                let _deleted = self.carry_out(|context| context.delete_device(Precondition::None));
                return;
            }
            Work::Configure => self.unsettled.clone().map_or(Ok(()), Err),
        };
        match begun {
            Ok(()) => {}
            Err(refusal @ Refusal::MessageQueueFull { .. }) => {
                return self.note(share, Why::Busy, later, &refusal.to_string())
            }
            Err(refusal @ Refusal::Managed { .. }) => return self.end(share, Why::Managed, &refusal.to_string()),
            Err(refusal) => return self.end(share, Why::Invalid, &refusal.to_string()),
        }
        (share.begun_at, share.generation) = (Some(self.now()), heard);
        share.version = match &order.work {
            Work::Message { .. } => self.state.messages().queue.last().map_or(0, |queued| queued.number),
            _ => self.state.twin.section(Section::Desired).version,
        };
        if !self.prove(order, &mut share, &Cause::default()) {
            self.wait_for_it(order, share);
        }
    }

    /// Nothing would change, and the device knows.
    fn is_already(&self, order: &Order, (tags, desired): (Option<&str>, Option<&str>)) -> bool {
        let says = |section, patch: Option<&str>| {
            let patch = patch.and_then(|patch| parse_object(patch).ok());
            patch.is_none_or(|patch| agrees(&self.document(section), &patch))
        };
        says(Section::Tags, tags) && says(Section::Desired, desired) && self.is_proved(order, desired)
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

    /// Whether the share has ended, or goes on in another way.
    fn prove(&mut self, order: &Order, share: &mut Share, cause: &Cause) -> bool {
        match &order.work {
            Work::Twin { desired: Some(_), .. } if order.proof == Proof::Seen && share.why != Why::Seen => {
                return false
            }
            Work::Twin { desired, .. } if !self.is_proved(order, desired.as_deref()) => return false,
            Work::Twin { .. } | Work::Status(_) | Work::Delete | Work::Configure => {
                self.end(share.clone(), Why::Proved, "");
            }
            Work::Message { .. } => {
                let number = share.version;
                let outcome = cause.ended.iter().find(|(ended, _)| *ended == number);
                let why = match outcome {
                    Some((_, Outcome::Completed)) => Why::Proved,
                    Some((_, Outcome::Rejected)) => Why::ByDevice,
                    Some((_, Outcome::Expired)) => Why::Away,
                    Some((_, Outcome::MaxDeliveries)) => Why::Silent,
                    Some((_, Outcome::Purged)) => Why::ByPerson,
                    None => return false,
                };
                let detail = outcome.map_or("", |(_, outcome)| outcome.name());
                self.end(share.clone(), why, detail);
            }
            Work::Method { .. } => return false,
            Work::Firmware { version, soak_secs, .. } => {
                return self.prove_firmware((order, version, *soak_secs), share, cause)
            }
        }
        true
    }

    /// Version, state and what else the device says of its firmware.
    fn firmware(&self) -> (Option<String>, Option<String>, String) {
        let reported = self.document(Section::Reported);
        let Some(Json::Object(firmware)) = reported.get("firmware") else {
            return (None, None, String::new());
        };
        let said = |name| firmware.get(name).and_then(text);
        let progress = firmware.get("progress").map(|progress| format!(" {progress} %"));
        let more = said("error")
            .map(|error| format!(": {error}"))
            .or(progress)
            .unwrap_or_default();
        (said("version"), said("state"), more)
    }

    /// `desired.firmware` becomes what the job says, whatever a former job left there.
    fn order_firmware(&self, job: JobId, settings: &str) -> SectionWrite {
        let mut firmware = parse_object(settings).unwrap_or_default();
        firmware.insert("job".to_owned(), Json::Scalar(format!("\"{job}\"").into()));
        if let Some(Json::Object(former)) = self.document(Section::Desired).get("firmware") {
            for name in former.keys() {
                firmware.entry(name.clone()).or_insert(Json::Null);
            }
        }
        let patch = Object::from([("firmware".to_owned(), Json::Object(firmware))]);
        SectionWrite {
            section: Section::Desired,
            mode: WriteMode::Merge,
            json: Json::Object(patch).to_string(),
        }
    }

    /// A version counts once a later session than the one that took the order has told it, and has stayed.
    fn prove_firmware(
        &mut self,
        (order, wanted, soak_secs): (&Order, &str, u32),
        share: &mut Share,
        cause: &Cause,
    ) -> bool {
        let soak = self.now().plus_millis(u64::from(soak_secs) * 1000);
        if !cause.tells_firmware {
            return share.why == Why::Soak && self.soak(order, wanted, (share.clone(), soak));
        }
        let later = self
            .session()
            .is_some_and(|session| session.generation > share.generation);
        let (version, state, more) = self.firmware();
        let said = state.unwrap_or_default().to_lowercase();
        let installs = ["installing", "installed", "applying", "rebooting"].contains(&said.as_str());
        let works = installs || ["downloading", "downloaded", "verifying", "waiting"].contains(&said.as_str());
        let told = format!("{said}{more}");
        if ["failed", "error"].contains(&said.as_str()) {
            self.end(share.clone(), Why::Error, &told);
        } else if ["refused", "rejected"].contains(&said.as_str()) {
            self.end(share.clone(), Why::ByDevice, &told);
        } else if later && version.as_deref() == Some(wanted) {
            match soak_secs {
                0 => self.end(share.clone(), Why::Proved, &format!("{wanted} runs")),
                _ => self.note(share.clone(), Why::Soak, soak, &format!("{wanted} runs")),
            }
        } else if later && share.installs && !works {
            let version = version.as_deref().unwrap_or("no version");
            self.end(share.clone(), Why::RolledBack, &format!("it came back with {version}"));
        } else {
            (share.why, share.since, share.detail) = (Why::Step, self.now(), bounded(told));
            share.installs |= installs;
            return false;
        }
        true
    }

    /// The new version has run for a while, or its device is away and may come back with another one.
    fn soak(&mut self, order: &Order, wanted: &str, (share, later): (Share, Timestamp)) -> bool {
        let silence = share.since.plus_millis(u64::from(order.silence_secs) * 1000);
        match (share.due.is_some_and(|due| due <= self.now()), self.session().is_some()) {
            (false, _) => {}
            (true, true) => self.end(share, Why::Proved, &format!("{wanted} runs")),
            (true, false) if silence <= self.now() => return false,
            (true, false) => self.note(
                share,
                Why::Soak,
                later.max(self.now().plus_millis(BUSY_MS)),
                "offline again",
            ),
        }
        true
    }

    /// It was told, and something has to come of it.
    fn wait_for_it(&mut self, order: &Order, share: Share) {
        let connected = self.session().is_some();
        let why = match (share.why, connected) {
            (Why::Called, _) => Why::Called,
            (Why::Step, true) => Why::Step,
            (Why::Seen, true) => Why::Seen,
            (_, true) => Why::Unseen,
            (_, false) => Why::Offline,
        };
        let since = if why == share.why { share.since } else { self.now() };
        let pause_end = self.context.policy.rules.restore().pause_end(self.now());
        let silence = since.max(pause_end).plus_millis(u64::from(order.silence_secs) * 1000);
        // The devices of a tenant that was disabled get time to reconnect.
        let changed = self
            .context
            .policy
            .standing
            .tenant_changed
            .get(&self.context.key.tenant);
        let grace_ms = (u64::from(order.silence_secs) * 1000).min(RECONNECT_GRACE_MS);
        let silence = changed.map_or(silence, |at| silence.max(at.plus_millis(grace_ms)));
        let is_message = matches!(order.work, Work::Message { .. });
        let due = match (why, share.due) {
            (Why::Called, Some(due)) => due,
            // Nobody has heard of it yet; messages end by themselves.
            _ if share.generation == 0 || is_message => order.until,
            _ => silence,
        };
        if due < order.until && self.context.is_over(since, due) {
            let detail = match why {
                Why::Called => "no answer came; it may have run".to_owned(),
                Why::Offline => format!("it took the work and is offline since {since}"),
                _ => format!("it took the work and said nothing since {since}"),
            };
            return self.end(share, Why::Silent, &detail);
        }
        let detail = if why == Why::Step {
            share.detail.clone()
        } else {
            String::new()
        };
        self.note(share, why, due.min(order.until), &detail);
    }

    fn end(&mut self, share: Share, why: Why, detail: &str) {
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
        if !self.state.shares().knows(job) && self.state.shares().open.len() < SHARES_MAX {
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

fn text(value: &Json) -> Option<String> {
    match value {
        Json::Scalar(text) => Some(serde_json::from_str(text).unwrap_or_else(|_| text.to_string())),
        _ => None,
    }
}

fn bounded(mut detail: String) -> String {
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
