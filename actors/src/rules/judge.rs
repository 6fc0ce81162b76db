//! What rules make of what happens to a device, and of time that passes without anything.
//!
//! Each step is decided on the device as it is after the one before, and becomes an event.

mod edits;
mod event_time;
mod event_windows;
mod reorder;
mod windows;

use serde_json::json;

use super::alarm::NOTE_BYTES_MAX;
use super::given::{Window, RULES_PER_DEVICE_MAX};
use super::group::is_group;
use super::scene::{Of, Scene, Seen};
use super::unevaluated::{self, SkipReason};
use super::verdict::Verdict;
use super::{
    Alarm, AlarmChanged, Change, Head, Memo, On, Outages, Owed, Pane, Rule, Rules, Step, Track, TrackMoved, Tracks,
};
use crate::audit::cut;
use crate::device::{apply, DeviceState, Event, Status};
use crate::expr::Expr;
use crate::id::DeviceKey;
use crate::time::{Steps, Timestamp};

/// The longest time that devices get to reconnect after their tenant was enabled.
pub const RECONNECT_GRACE_MS: u64 = 300_000;

/// What follows from `happened`, which `state` has taken in; it takes in what follows as well. `is_asked`: look at
/// everything, though nothing has happened.
pub fn follow(
    memo: &mut Memo,
    device: (&DeviceKey, &mut DeviceState),
    happened: (&[Event], bool),
    rules: (&Rules, &Steps),
    now: Timestamp,
) -> Vec<Event> {
    follow_after_outages(&Outages::NONE, memo, device, happened, rules, now)
}

/// As [`follow`], for a shard that was not always available.
pub fn follow_after_outages(
    outages: &Outages,
    memo: &mut Memo,
    device: (&DeviceKey, &mut DeviceState),
    (happened, is_asked): (&[Event], bool),
    rules: (&Rules, &Steps),
    now: Timestamp,
) -> Vec<Event> {
    let mut judge = Judge::new(memo, device, rules, now);
    judge.outages = outages;
    if judge.state.rules.is_some() {
        if !judge.memo.knows(judge.rules) {
            judge.apply_edits();
        }
        judge.time_passes();
    }
    if is_asked || happened.iter().any(changes_whom_it_concerns) {
        judge.reconsider();
    }
    if happened.len() > 1 && judge.rules.all.iter().any(|rule| rule.time.is_some()) {
        judge.see_batch(happened);
        return judge.events;
    }
    for event in happened {
        if let Some((on, seen)) = Seen::of(event, judge.rules) {
            judge.see(on, &seen, |_, _| true);
        }
    }
    judge.events
}

fn changes_whom_it_concerns(event: &Event) -> bool {
    matches!(
        event,
        Event::DeviceRegistered { .. }
            | Event::StatusChanged { .. }
            | Event::DeviceDeleted
            | Event::TwinSectionChanged(_)
            | Event::SessionOpened(_)
            | Event::SessionClosed { .. }
            | Event::Enrolled { .. }
            | Event::GatewayAssigned { .. }
    )
}

/// Sets a rule aside by whose fault the process would otherwise fail again and again.
struct Guard<'a>(&'a Rule);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.set_aside();
            tracing::error!(
                rule = self.0.name,
                "a rule fails, and is set aside on this node; change it, or report it"
            );
        }
    }
}

/// One device at one moment, and what rules make of it.
pub(super) struct Judge<'a> {
    memo: &'a mut Memo,
    key: &'a DeviceKey,
    state: &'a mut DeviceState,
    rules: &'a Rules,
    steps: &'a Steps,
    outages: &'a Outages,
    now: Timestamp,
    pub events: Vec<Event>,
}

impl<'a> Judge<'a> {
    pub fn new(
        memo: &'a mut Memo,
        (key, state): (&'a DeviceKey, &'a mut DeviceState),
        (rules, steps): (&'a Rules, &'a Steps),
        now: Timestamp,
    ) -> Self {
        Self {
            memo,
            key,
            state,
            rules,
            steps,
            outages: &Outages::NONE,
            now,
            events: Vec::new(),
        }
    }

    fn push(&mut self, event: Event) {
        // Decided on this very state.
        if apply(self.state, &event, self.now).is_ok() {
            self.events.push(event);
        }
    }

    pub fn track(&self, rule: &str) -> Option<&Track> {
        self.state.rules.as_deref()?.of(rule)
    }

    fn alarm(&self, rule: &str) -> Option<&Alarm> {
        self.track(rule)?.alarm.as_deref()
    }

    /// Whether the device can keep state for the rule. If not, the reading is counted as unevaluated.
    fn has_room(&self, rule: &str) -> bool {
        let tracks = self.state.rules.as_deref();
        if tracks.is_none_or(|tracks| tracks.all.len() < RULES_PER_DEVICE_MAX || tracks.of(rule).is_some()) {
            return true;
        }
        if let Some(rule) = self.rules.get(rule) {
            let device = self.key.device.as_str();
            rule.unevaluated.record(SkipReason::TooManyRules, device);
        }
        false
    }

    /// When it will have lasted for so long; `None`: it has.
    fn left(&self, since: Timestamp, for_ms: u64) -> Option<Timestamp> {
        let since = since.max(self.rules.restore.outage_end(self.now));
        let passed = self.steps.passed_ms(since, self.now);
        (passed < for_ms).then(|| self.now.plus_millis(for_ms - passed))
    }

    /// Evaluates the rules that `is_selected` accepts, given their index.
    fn see(&mut self, on: On, seen: &Seen<'_>, is_selected: impl Fn(usize, &Rule) -> bool) {
        let rules = self.rules;
        for (place, rule) in rules.all.iter().enumerate() {
            if !is_selected(place, rule) || rule.on != on || rule.is_aside() {
                continue;
            }
            let _guard = Guard(rule);
            let alarm = self
                .state
                .rules
                .as_deref()
                .and_then(|tracks| tracks.of(&rule.name)?.alarm.as_deref());
            let Some(known) = self.memo.of(&self.key.device, self.state, rules) else {
                return;
            };
            let scene = Scene {
                of: Of::Device(known),
                seen: Some(seen),
                sums: &[],
                tables: &rules.tables,
            };
            let concerns = |condition: &Expr| unevaluated::selects(rule, condition, &scene);
            if !known.concerned[place] || !rule.seen.as_ref().is_none_or(concerns) {
                continue;
            }
            if rule.silent_ms.is_some() {
                self.heard(rule);
            } else if rule.window == Window::None {
                let verdict = Verdict::of(rule, &scene, false, alarm);
                if rule.time.is_none() {
                    self.live(rule, verdict);
                } else {
                    let shown = reorder::shown_numbers(rule, &scene);
                    self.add_reading(rule, seen, verdict, &shown);
                }
            } else {
                let values = rule
                    .gathered
                    .iter()
                    .map(|gathered| gathered.value(&scene).ok().flatten());
                let values: Vec<Option<f64>> = values.collect();
                unevaluated::record_ungathered(rule, &scene, &values);
                self.gather(rule, seen, &values);
            }
        }
    }

    /// Something has come that ends a silence.
    fn heard(&mut self, rule: &Rule) {
        let Some(track) = self.track(&rule.name) else {
            return self.listen(rule);
        };
        let head = Head {
            heard_at: Some(self.now),
            ..track.head
        };
        if rule.per.is_some() {
            // Its group asks for that.
            if head.until.is_some() || !rule.hears_all() {
                self.move_to(rule, Head { until: None, ..head }, None);
            }
        } else if track.alarm.is_some() {
            let verdict = Verdict {
                raise: Some(false),
                clear: true,
                ..Verdict::default()
            };
            self.move_to(rule, head, None);
            self.live(rule, verdict);
        } else if !rule.hears_all() {
            self.move_to(rule, head, None);
        }
    }

    /// From now on the device's silence is noticed.
    fn listen(&mut self, rule: &Rule) {
        if !self.has_room(&rule.name) {
            return;
        }
        // It may have been silent for long already.
        let heard_at = self.state.telemetry.last_at.filter(|_| rule.hears_all());
        let head = Head {
            revision: rule.revision,
            began_at: heard_at.unwrap_or(self.now),
            heard_at: heard_at.or(Some(self.now)),
            ..Head::default()
        };
        self.move_to(rule, head, None);
    }

    fn heard_at(&self, rule: &Rule, head: &Head) -> Timestamp {
        let own = head.heard_at.unwrap_or(head.began_at);
        match self.state.telemetry.last_at {
            Some(last) if rule.hears_all() => last.max(own),
            _ => own,
        }
    }

    /// When the device will count as silent; `None`: it does. Devices get time to reconnect after an outage, and after
    /// their tenant was disabled.
    fn silent_from(&self, heard_at: Timestamp, silent_ms: u64) -> Option<Timestamp> {
        let grace = self.left(self.rules.tenant_changed, silent_ms.min(RECONNECT_GRACE_MS));
        let outages = self.outages.after(heard_at);
        let after_outages = outages.map(|outage| self.left(outage.end, outage.grace_ms(silent_ms)));
        self.left(heard_at, silent_ms)
            .max(grace.filter(|_| self.rules.tenant_changed > heard_at))
            .max(after_outages.max().flatten())
    }

    fn time_passes(&mut self) {
        let (rules, now) = (self.rules, self.now);
        let tracks = self.state.rules.as_deref();
        let is_due = |track: &&Track| track.head.due.is_some_and(|due| due <= now);
        let due: Vec<Box<str>> = tracks
            .map_or(&[][..], |tracks| &tracks.all)
            .iter()
            .filter(is_due)
            .map(|track| track.rule.clone())
            .collect();
        for name in due {
            match rules.get(&name) {
                // Its alarms stay as they are: nobody can say that they are over.
                Some(rule) if rule.is_aside() => {}
                Some(rule) => {
                    let _guard = Guard(rule);
                    self.look(rule);
                }
                None => self.leave(&name, "its rule is gone"),
            }
        }
    }

    /// What time has brought to one rule.
    fn look(&mut self, rule: &Rule) {
        match rule.window {
            _ if rule.time.is_some() => self.advance_event_time(rule),
            Window::Hopping { size_ms, hop_ms } => self.end_windows(rule, (size_ms, hop_ms)),
            Window::Session { gap_ms } => {
                let heard_at = self.track(&rule.name).and_then(|track| track.head.heard_at);
                if heard_at.is_some_and(|at| self.left(at, gap_ms).is_none()) {
                    self.judge(rule, None, (Timestamp(0), Timestamp(u64::MAX)));
                    let head = self.track(&rule.name).map_or_else(Head::default, |track| track.head);
                    let head = Head { heard_at: None, ..head };
                    self.move_to(rule, head, Some((Timestamp(u64::MAX), None)));
                }
            }
            Window::None | Window::Last(_) => {}
        }
        let silent_ms = rule.silent_ms.filter(|_| !is_group(&self.key.device));
        if let Some((head, silent_ms)) = self.track(&rule.name).map(|track| track.head).zip(silent_ms) {
            let heard_at = self.heard_at(rule, &head);
            let is_silent = self.silent_from(heard_at.max(head.began_at), silent_ms).is_none();
            if is_silent && rule.per.is_some() {
                let until = head.until.or(Some(self.now));
                self.move_to(rule, Head { until, ..head }, None);
            } else if is_silent && self.alarm(&rule.name).is_none() {
                let verdict = Verdict {
                    raise: Some(true),
                    values: json!({ "last_at": heard_at.to_string() }).to_string(),
                    since: Some(heard_at),
                    ..Verdict::default()
                };
                self.live(rule, verdict);
            }
        }
        match self.alarm(&rule.name).cloned() {
            // The watermark ends its hold.
            Some(alarm) if alarm.raised_at.is_none() && rule.time.is_some() => {}
            Some(alarm) if alarm.raised_at.is_none() => {
                let verdict = Verdict {
                    raise: Some(true),
                    values: alarm.values,
                    ..Verdict::default()
                };
                self.live(rule, verdict);
            }
            Some(mut alarm) if alarm.snoozed_until.is_some_and(|until| until <= self.now) => {
                alarm.snoozed_until = None;
                self.change(&rule.name, alarm, (Change::Woke, "", ""));
            }
            Some(alarm) if self.next_reminder(rule, &alarm).is_some_and(|at| at <= self.now) => {
                self.change(&rule.name, alarm, (Change::Reminded, "", ""));
            }
            _ => {}
        }
        if let Some(head) = self.track(&rule.name).map(|track| track.head) {
            self.move_to(rule, head, None);
        }
    }

    fn next_reminder(&self, rule: &Rule, alarm: &Alarm) -> Option<Timestamp> {
        let interval_ms = rule.remind_ms?;
        Some(self.left(alarm.last_notified()?, interval_ms).unwrap_or(self.now))
    }

    /// Whom rules concern may have changed, and so may the rules.
    fn reconsider(&mut self) {
        let rules = self.rules;
        let is_enabled = matches!(&self.state.registration, Some(known) if known.status == Status::Enabled);
        let known = self.memo.of(&self.key.device, self.state, rules);
        let (concerned, groups) = known
            .map(|known| (known.concerned.clone(), known.groups.clone()))
            .unzip();
        let tracks = self.state.rules.as_deref().map_or(&[][..], |tracks| &tracks.all);
        let tracked: Vec<(Box<str>, Option<Box<str>>)> = tracks
            .iter()
            .map(|track| (track.rule.clone(), track.group.clone()))
            .collect();
        for (name, group) in tracked {
            let place = rules.all.iter().position(|rule| *rule.name == *name);
            let reason = match (&concerned, place) {
                (None, Some(place)) if is_group(&self.key.device) && rules.all[place].per.is_some() => continue,
                (None, _) if !is_group(&self.key.device) => "the device was deleted",
                (None, _) | (_, None) => "its rule is gone",
                (Some(concerned), Some(place)) if !concerned[place] => "the rule does not concern the device any more",
                (_, Some(place)) if rules.all[place].silent_ms.is_some() && !is_enabled => "the device is disabled",
                (_, Some(place)) if groups.as_ref().is_some_and(|groups| groups[place] != group) => {
                    "the device is in another group"
                }
                _ => continue,
            };
            self.leave(&name, reason);
        }
        let Some(concerned) = concerned.filter(|_| is_enabled) else {
            return;
        };
        for (rule, _) in rules.all.iter().zip(concerned).filter(|(_, concerned)| *concerned) {
            if rule.silent_ms.is_some() && !rule.is_aside() && self.track(&rule.name).is_none() {
                self.listen(rule);
            }
        }
    }

    /// The rule has nothing to do with the device any more.
    pub fn leave(&mut self, name: &str, reason: &str) {
        if let Some(mut alarm) = self.alarm(name).cloned() {
            alarm.ended_at = Some(self.now);
            let change = match alarm.raised_at {
                Some(_) => Change::Cleared,
                None => Change::Passed,
            };
            self.change(name, alarm, (change, "", reason));
        }
        self.push(Event::RuleMoved(Box::new(TrackMoved {
            rule: name.into(),
            head: None,
            from: Timestamp(0),
            pane: None,
            group: None,
        })));
    }

    /// What a verdict does to the rule's alarm.
    pub fn live(&mut self, rule: &Rule, verdict: Verdict) {
        let now = verdict.at.unwrap_or(self.now);
        let open = self.alarm(&rule.name);
        let is_held = |alarm: &Alarm| match verdict.at {
            Some(at) => alarm.since.plus_millis(rule.hold_ms) <= at,
            None => self.left(alarm.since, rule.hold_ms).is_none(),
        };
        let is_true = verdict.raise == Some(true);
        let change = match open {
            None if !is_true || !self.has_room(&rule.name) => return,
            None if rule.hold_ms > 0 => Change::Began,
            None => Change::Raised,
            Some(alarm) if alarm.raised_at.is_none() => match verdict.raise {
                Some(false) => Change::Passed,
                Some(true) if is_held(alarm) => Change::Raised,
                _ => return,
            },
            Some(alarm) if alarm.over_at.is_some() && is_true => Change::Returned,
            Some(alarm) if alarm.over_at.is_some() || !verdict.clear => return,
            Some(alarm) if rule.latch && alarm.acknowledged.is_none() => Change::Latched,
            Some(_) => Change::Cleared,
        };
        let mut alarm = open.cloned().unwrap_or_else(|| Alarm {
            number: self.state.version + 1,
            severity: rule.severity,
            shadow: rule.shadow,
            since: verdict.since.unwrap_or(now),
            raised_at: None,
            over_at: None,
            ended_at: None,
            acknowledged: None,
            snoozed_until: None,
            values: String::new(),
            steps: Vec::new(),
            group: verdict.group,
            told: Vec::new(),
        });
        match change {
            Change::Raised => alarm.raised_at = Some(now),
            Change::Returned => alarm.over_at = None,
            Change::Latched => alarm.over_at = Some(now),
            Change::Passed | Change::Cleared => alarm.ended_at = alarm.raised_at.max(Some(now)),
            _ => {}
        }
        if !verdict.values.is_empty() {
            alarm.values = verdict.values;
        }
        self.change(&rule.name, alarm, (change, "", ""));
    }

    pub fn change(&mut self, rule: &str, alarm: Alarm, (change, by, note): (Change, &str, &str)) {
        let mut alarm = alarm.after(Step {
            at: self.now,
            change,
            by: cut(by.to_owned(), NOTE_BYTES_MAX),
            note: cut(note.to_owned(), NOTE_BYTES_MAX),
        });
        let rules = self.rules;
        let known = rules.get(rule);
        let owed = self.owed(rule, &alarm, change);
        if change == Change::Raised {
            let told = owed
                .iter()
                .filter(|owed| !owed.to.is_empty() && !owed.is_job() && !owed.is_deferred());
            alarm.told = told.map(|owed| owed.to.clone()).collect();
        }
        self.push(Event::AlarmChanged(Box::new(AlarmChanged {
            rule: rule.into(),
            revision: known.map_or(0, |rule| rule.revision),
            change,
            is_kept: alarm.ended_at.is_some()
                && alarm.raised_at.is_some()
                && (self.state.registration.is_some() || alarm.group.is_some()),
            alarm,
            owed,
        })));
        if let Some((rule, head)) = known.zip(self.track(rule).map(|track| track.head)) {
            self.move_to(rule, head, None);
        }
    }

    /// Who is told: whoever hears that an alarm was raised also hears of its end.
    fn owed(&self, rule: &str, alarm: &Alarm, change: Change) -> Vec<Owed> {
        if alarm.shadow {
            return Vec::new();
        }
        let mut wanted: Vec<(usize, String)> = match self.rules.get(rule) {
            Some(rule) => {
                let is_told = |place: usize, is_destination: bool| match change {
                    Change::Raised => place < rule.then.len(),
                    Change::Woke | Change::Reminded => place < rule.then.len() && is_destination,
                    Change::Cleared => place >= rule.then.len() || is_destination,
                    _ => false,
                };
                let is_there = self.state.registration.is_some() || alarm.group.is_some();
                let told = rule.notices().filter(|(place, notice)| {
                    let is_destination = notice.way.destination().is_some();
                    (is_destination || is_there) && is_told(*place, is_destination)
                });
                let defers = self.rules.restore.is_paused() && self.state.registration.is_some();
                let deferred = super::deferred::triggered(rule, change).filter(|_| defers);
                told.map(|(place, notice)| (place, notice.way.to()))
                    .chain(deferred)
                    .collect()
            }
            None => Vec::new(),
        };
        if change == Change::Cleared {
            edits::add_former_destinations(&mut wanted, alarm);
        } else if change == Change::Reminded {
            // Reminders do not accumulate during quiet hours or an outage of the destination.
            let pending = self.state.rules.as_deref().map_or(&[][..], |tracks| &tracks.owed);
            wanted.retain(|(_, to)| {
                !pending
                    .iter()
                    .any(|owed| &*owed.rule == rule && &*owed.to == to.as_str())
            });
        }
        let last = self
            .state
            .rules
            .as_deref()
            .map_or(0, |tracks: &Tracks| tracks.last_owed);
        let owed = (last + 1..).zip(wanted).map(|(number, (place, to))| Owed {
            number,
            at: self.now,
            rule: rule.into(),
            revision: self.rules.get(rule).map_or(0, |rule| rule.revision),
            action: u8::try_from(place).unwrap_or(u8::MAX),
            to: to.into(),
            change,
            alarm: Box::new(Alarm {
                // Alertmanager identifies an alert by its severity too, so the former ones have to be resolved.
                steps: alarm
                    .steps
                    .iter()
                    .filter(|step| step.former_severity().is_some())
                    .cloned()
                    .collect(),
                told: Vec::new(),
                ..alarm.clone()
            }),
            merged: 0,
        });
        owed.collect()
    }

    /// Notes what is remembered, and when it has to be looked at again, unless that was known.
    fn move_to(&mut self, rule: &Rule, mut head: Head, panes: Option<(Timestamp, Option<Pane>)>) {
        head.due = self.due(rule, &head);
        let is_known = self.track(&rule.name).is_some_and(|track| track.head == head);
        if is_known && panes.is_none() {
            return;
        }
        let (from, pane) = panes.unwrap_or((Timestamp(0), None));
        let group = rule.per.as_ref().and_then(|_| self.group(rule));
        self.push(Event::RuleMoved(Box::new(TrackMoved {
            rule: rule.name.as_str().into(),
            head: Some(head),
            from,
            pane,
            group,
        })));
    }

    /// In which the rule counts the device.
    fn group(&mut self, rule: &Rule) -> Option<Box<str>> {
        let place = self.rules.all.iter().position(|known| known.name == rule.name)?;
        let known = self.memo.of(&self.key.device, self.state, self.rules)?;
        known.groups[place].clone()
    }

    fn due(&self, rule: &Rule, head: &Head) -> Option<Timestamp> {
        let now = self.now;
        let alarm = self.alarm(&rule.name);
        let held = alarm.filter(|alarm| alarm.raised_at.is_none() && rule.time.is_none());
        let held = held.map(|alarm| self.left(alarm.since, rule.hold_ms).unwrap_or(now));
        let after = |at: Timestamp, for_ms: u64| self.left(at, for_ms).unwrap_or(now);
        let window = match rule.window {
            _ if rule.time.is_some() => self.event_time_due(rule, head),
            Window::Hopping { .. } => head.until.map(|until| until.max(now)),
            Window::Session { gap_ms } => head.heard_at.map(|at| after(at, gap_ms)),
            Window::None | Window::Last(_) => None,
        };
        let is_awaited = match rule.per {
            Some(_) => head.until.is_none() && !is_group(&self.key.device),
            None => alarm.is_none(),
        };
        let silence = rule.silent_ms.filter(|_| is_awaited);
        let silence = silence.map(|silent_ms| {
            let heard_at = self.heard_at(rule, head).max(head.began_at);
            self.silent_from(heard_at, silent_ms).unwrap_or(now)
        });
        let snoozed = alarm.and_then(|alarm| alarm.snoozed_until);
        let reminder = alarm.and_then(|alarm| self.next_reminder(rule, alarm));
        let wanted = [held, window, silence, snoozed, reminder].into_iter().flatten().min()?;
        // To look too early does no harm, and each message would move it otherwise.
        Some(match head.due {
            Some(known) if now < known && known <= wanted => known,
            _ => wanted,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::device::{Section, TwinSectionChanged};
    use crate::id::{DeviceId, TenantId};

    /// Time goes on for a pending alarm, and for one of a rule that has failed it does not.
    #[test]
    fn a_rule_that_is_set_aside_keeps_its_alarms() {
        let text = r#"{"on":"twin","raise":"section = 'tags'","hold":"10s"}"#;
        let rule = Arc::new(Rule::read("r", 1, text).unwrap().unwrap());
        let rules = Rules::new(1, vec![rule.clone()], Default::default());
        let key = DeviceKey::new(TenantId::DEFAULT, DeviceId::parse("pump").unwrap());
        let (mut state, steps) = (DeviceState::default(), Steps::default());
        let mut happen = |event: Option<Event>, at: u64| {
            event
                .iter()
                .for_each(|event| apply(&mut state, event, Timestamp(at)).unwrap());
            let happened = (event.as_slice(), false);
            let events = follow(
                &mut Memo::default(),
                (&key, &mut state),
                happened,
                (&rules, &steps),
                Timestamp(at),
            );
            let changes = events.iter().filter_map(|event| match event {
                Event::AlarmChanged(changed) => Some(changed.change),
                _ => None,
            });
            changes.collect::<Vec<_>>()
        };
        let status = Status::Enabled;
        happen(
            Some(Event::DeviceRegistered {
                status,
                automatic: false,
            }),
            1,
        );
        let changed = TwinSectionChanged {
            section: Section::Tags,
            ordinal: 0,
            section_version: 1,
            json: "{}".into(),
        };
        assert_eq!(
            happen(Some(Event::TwinSectionChanged(Box::new(changed))), 1_000),
            [Change::Began]
        );
        rule.set_aside();
        assert_eq!(happen(None, 60_000), []);
    }
}
