//! Backtests a rule against the stored messages of one device, using the real evaluator but sending no notifications.

mod coverage;
mod groups;
mod series;

use std::sync::Arc;

pub use groups::GroupBacktest;

use super::context::RuleInput;
use super::telemetry_input::{InputOrigin, TelemetryInput};
use super::{evaluate_rules, AlarmTransition, RuleEvalCache, TenantRules};
use crate::device::{
    apply, DeviceState, Event, ProfileEvent, RegistrationStatus, TelemetryMessage, TelemetryRecorded, TwinSection,
    TwinSectionChanged,
};
use crate::event_time::TimeSource;
use crate::expr::{ExprValue, FieldPath, NameRoot};
use crate::id::DeviceKey;
use crate::time::{ClockSteps, Timestamp};

/// Maximum number of timer evaluations between two messages; limits the run time of a backtest.
const TIMER_EVALUATIONS_MAX: usize = 100_000;

/// An alarm that the rule would have raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BacktestAlarm {
    /// When the condition became true.
    pub since: Timestamp,
    pub raised_at: Timestamp,
    /// `None` if the alarm would still be open.
    pub ended_at: Option<Timestamp>,
    /// The values that the rule observed, as a JSON object.
    pub values: String,
}

pub struct Backtest {
    key: DeviceKey,
    state: DeviceState,
    cache: RuleEvalCache,
    rules: Arc<TenantRules>,
    steps: ClockSteps,
    /// The message fields that the rules reference, and whether any message had a value for each.
    pub referenced_fields: Vec<(FieldPath, bool)>,
    pub alarms: Vec<BacktestAlarm>,
    /// When the readings were taken, as far as their messages tell.
    measured: coverage::TimeCoverage,
    stored: coverage::TimeCoverage,
    /// The device's contribution to its group, if the rule has `per`.
    contribution: groups::GroupContribution,
    series: series::MixedSeriesCheck,
}

impl Backtest {
    /// `documents` are the twin sections in the order of [`TwinSection::ALL`]. `from` is the start of the backtest, or
    /// the device's registration time if that is later.
    pub fn new(key: DeviceKey, documents: [Option<String>; 3], rules: Arc<TenantRules>, from: Timestamp) -> Self {
        let names = rules.all.iter().flat_map(|rule| rule.names());
        let mut referenced_fields: Vec<(FieldPath, bool)> = Vec::new();
        for name in names.filter(|name| name.root == NameRoot::Event && name.steps != ["device"]) {
            if !referenced_fields.iter().any(|(known, _)| *known == name) {
                referenced_fields.push((name, false));
            }
        }
        let mut backtest = Self {
            referenced_fields,
            contribution: groups::GroupContribution::new(from),
            series: rules
                .all
                .first()
                .map(|rule| series::MixedSeriesCheck::new(rule))
                .unwrap_or_default(),
            ..Self::unregistered(key, rules)
        };
        let registered = Event::DeviceRegistered {
            status: RegistrationStatus::Enabled,
            automatic: false,
        };
        backtest.apply_event(&registered, from);
        // Stored messages name their metrics, so any birth makes the evaluator keep the values.
        backtest.state.profile.get_or_insert_default().birth = Some(Arc::default());
        for (section, json) in TwinSection::ALL.into_iter().zip(documents) {
            let Some(json) = json else { continue };
            let changed = TwinSectionChanged {
                section,
                ordinal: 0,
                section_version: 1,
                json,
            };
            backtest.apply_event(&Event::TwinSectionChanged(Box::new(changed)), from);
        }
        backtest
    }

    fn unregistered(key: DeviceKey, rules: Arc<TenantRules>) -> Self {
        Self {
            key,
            state: DeviceState::default(),
            cache: RuleEvalCache::default(),
            rules,
            steps: ClockSteps::default(),
            referenced_fields: Vec::new(),
            alarms: Vec::new(),
            measured: coverage::TimeCoverage::default(),
            stored: coverage::TimeCoverage::default(),
            contribution: groups::GroupContribution::default(),
            series: series::MixedSeriesCheck::default(),
        }
    }

    pub fn add_message(&mut self, telemetry: TelemetryMessage, at: Timestamp) {
        self.add_batch([telemetry], at);
    }

    /// Takes the values of Sparkplug B metrics from a message that precedes the backtest, without evaluating it.
    pub fn add_earlier_message(&mut self, telemetry: TelemetryMessage, at: Timestamp) {
        let (device, model) = (&self.key.device, None);
        let recorded = recorded(0, telemetry);
        let mut input = TelemetryInput::new(&recorded, &self.rules, InputOrigin { device, model, at });
        let known = self.state.known_metrics();
        if let Some(report) = known.and_then(|known| input.track_metrics(known, &self.rules, None)) {
            let _ = apply(&mut self.state, &ProfileEvent::MetricsReported(report).into(), at);
        }
    }

    /// Set if the rule has evaluated several series of the device as one.
    pub fn warning(&self) -> Option<&str> {
        self.series.warning.as_deref()
    }

    /// Evaluates messages that were stored in one commit.
    pub fn add_batch(&mut self, batch: impl IntoIterator<Item = TelemetryMessage>, at: Timestamp) {
        self.advance_to(at);
        let mut events = Vec::new();
        for telemetry in batch {
            let seq = self.state.telemetry.last_seq + 1;
            let recorded = Event::TelemetryRecorded(Box::new(recorded(seq, telemetry)));
            if apply(&mut self.state, &recorded, at).is_ok() {
                events.push(recorded);
            }
        }
        self.evaluate(&events, at);
        let device = &self.key.device;
        let model = self.cache.model(device, &self.state, &self.rules);
        let origin = || InputOrigin {
            device,
            model: model.clone(),
            at,
        };
        for (_, input) in events
            .iter()
            .filter_map(|event| RuleInput::from_event(event, &self.rules, origin()))
        {
            let readings = input.readings();
            for reading in readings.iter().chain(readings.is_empty().then_some(&input)) {
                let source = self.rules.all.first().and_then(|rule| rule.time.as_ref());
                let own = match reading {
                    RuleInput::Telemetry(input) => input.event_time(source.unwrap_or(&TimeSource::Device)),
                    RuleInput::Other(_) => Ok(None),
                };
                self.measured.add(own.ok().flatten().map_or(at, |own| own.min(at)));
                self.stored.add(at);
                if let Some(data) = self.cache.get_or_refresh(device, &self.state, &self.rules) {
                    self.series.add(&self.rules, data, reading);
                }
            }
            for (name, has_value) in self.referenced_fields.iter_mut().filter(|(_, has_value)| !has_value) {
                let has = |input: &RuleInput<'_>| !matches!(input.value(&name.steps), ExprValue::Null);
                let has_any = |reading: &RuleInput<'_>| has(reading) || reading.components().iter().any(has);
                *has_value = has(&input) || readings.iter().any(has_any);
            }
        }
    }

    /// The time that the readings cover; `None` without readings. An uploaded backlog covers more than its upload took,
    /// also for a rule that uses the ingestion time. Such a rule does not depend on the device's clock, which may stand
    /// still.
    pub fn covered_ms(&self) -> Option<u64> {
        let uses_ingestion_time = self.rules.all.first().is_some_and(|rule| rule.time.is_none());
        let stored = self.stored.millis().filter(|_| uses_ingestion_time);
        self.measured.millis().max(stored)
    }

    /// Advances time to `until` and processes the timers that become due.
    pub fn advance_to(&mut self, until: Timestamp) {
        self.record_windows(until);
        for _ in 0..TIMER_EVALUATIONS_MAX {
            match self.state.due().rules.filter(|due| *due <= until) {
                Some(due) => self.evaluate(&[], due),
                None => return,
            }
        }
    }

    fn apply_event(&mut self, event: &Event, at: Timestamp) {
        if apply(&mut self.state, event, at).is_ok() {
            self.evaluate(std::slice::from_ref(event), at);
        }
    }

    fn evaluate(&mut self, applied: &[Event], at: Timestamp) {
        let device = (&self.key, &mut self.state);
        let events = evaluate_rules(
            &mut self.cache,
            device,
            (applied, false),
            (&self.rules, &self.steps),
            at,
        );
        self.record_silence(at);
        self.collect_alarms(events);
    }

    fn collect_alarms(&mut self, events: Vec<Event>) {
        for event in events {
            let Event::AlarmChanged(changed) = event else { continue };
            match changed.change {
                AlarmTransition::Raised => self.alarms.push(BacktestAlarm {
                    since: changed.alarm.since,
                    raised_at: changed.alarm.raised_at.unwrap_or(changed.alarm.since),
                    ended_at: None,
                    values: changed.alarm.values,
                }),
                AlarmTransition::Cleared => {
                    if let Some(last) = self.alarms.last_mut() {
                        last.ended_at = changed.alarm.ended_at;
                    }
                }
                _ => {}
            }
        }
    }
}

fn recorded(seq: u64, telemetry: TelemetryMessage) -> TelemetryRecorded {
    TelemetryRecorded {
        seq,
        ordinal: 0,
        will: false,
        packet: None,
        message_ids_max: 0,
        packet_ids_max: 0,
        telemetry,
    }
}
