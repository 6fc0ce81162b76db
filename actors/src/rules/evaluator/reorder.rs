//! The reorder buffer of event-time rules that depend on the order of readings: holds, `last` windows and session
//! windows.
//!
//! Each reading waits in its own pane until the watermark reaches it. Panes up to `head.began_at` are released and form
//! the current window; `head.until` is the event time of the last released reading.

use serde_json::{Map, Value as Json};

use super::super::context::{EvalContext, EvalSubject, RuleInput};
use super::super::definition::RuleWindow;
use super::super::verdict::RuleVerdict;
use super::super::{merged, Pane, Rule, RuleTimers};
use super::event_time::waiting_max;
use super::RuleEvaluator;
use crate::expr::{ExprNumber, ExprValue, NameRoot};
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// `raise` and `clear` of a buffered reading without a window. The index is the first value of its pane: append only.
const OUTCOMES: [(Option<bool>, bool); 4] = [
    (Some(true), false),
    (Some(false), false),
    (Some(false), true),
    (None, true),
];
/// Maximum length of a reported text value that does not come from the message.
const REPORTED_BYTES_MAX: usize = 100;

/// The event time of a buffered reading. `Pane::begin` is a unique key, which may be a few milliseconds later.
fn event_time(pane: &Pane) -> Timestamp {
    let times = pane.sums.iter().flatten().map(|sums| sums.last_at);
    times.max().unwrap_or(pane.begin)
}

/// The numeric values that an alarm would report. Only numbers can be buffered.
pub(super) fn reported_numbers(rule: &Rule, context: &EvalContext<'_>) -> Vec<Option<f64>> {
    if rule.time.is_none() || rule.is_immediate() {
        return Vec::new();
    }
    let numbers = rule.reported_values.iter().map(|(_, part)| match part.value(context) {
        Ok(ExprValue::Number(number)) => Some(number.to_f64()),
        _ => None,
    });
    numbers.collect()
}

impl RuleEvaluator<'_> {
    pub(super) fn buffer_verdict(
        &mut self,
        rule: &Rule,
        input: &RuleInput<'_>,
        verdict: &RuleVerdict,
        reported: &[Option<f64>],
    ) {
        let outcome = OUTCOMES
            .iter()
            .position(|known| *known == (verdict.raise, verdict.clear));
        let mut values = vec![outcome.map(|index| index as f64)];
        values.extend_from_slice(reported);
        self.buffer_reading(rule, input, &values);
    }

    pub(super) fn buffer_reading(&mut self, rule: &Rule, input: &RuleInput<'_>, values: &[Option<f64>]) {
        let Some((mut head, at)) = self.admit(rule, input) else {
            return;
        };
        if Some(at.plus_millis(rule.lateness_ms())) < head.newest || Some(at) < head.until {
            return self.count_late(rule, head);
        }
        self.advance_watermark(&mut head, at);
        let mut begin = at.max(head.began_at.plus_millis(1));
        for pane in self.panes(rule) {
            if pane.begin == begin {
                begin = begin.plus_millis(1);
            }
        }
        let sums = values
            .iter()
            .enumerate()
            .map(|(index, value)| value.map(|value| rule.stats(index, at, value)));
        let sums = sums.collect();
        self.update_track(rule, head, Some((Timestamp(0), Some(Pane { begin, sums }))));
        self.release_readings(rule, Some((begin, input)));
        self.finish_event_time(rule);
    }

    /// The released panes, and the waiting ones.
    fn buffer(&self, rule: &Rule, head: &RuleTimers) -> (&[Pane], &[Pane]) {
        let panes = self.panes(rule);
        panes.split_at(panes.partition_point(|pane| pane.begin <= head.began_at))
    }

    fn session_end(&self, rule: &Rule, head: &RuleTimers) -> Option<Timestamp> {
        let RuleWindow::Session { gap_ms } = rule.window else {
            return None;
        };
        Some(event_time(self.buffer(rule, head).0.last()?).plus_millis(gap_ms))
    }

    /// The event time of the next waiting reading, or the end of the session if that is earlier.
    pub(super) fn next_buffer_deadline(&self, rule: &Rule, head: &RuleTimers) -> Option<Timestamp> {
        let next = self.buffer(rule, head).1.first().map(event_time);
        next.into_iter().chain(self.session_end(rule, head)).min()
    }

    /// Evaluates the readings that the watermark has reached, in order. `arrived` is the key of the reading that is being
    /// stored, with its message.
    pub(super) fn release_readings(&mut self, rule: &Rule, arrived: Option<(Timestamp, &RuleInput<'_>)>) {
        loop {
            let head = self.head(rule);
            let Some(at) = self.next_buffer_deadline(rule, &head) else {
                return;
            };
            let waiting = self.buffer(rule, &head).1;
            let is_full = waiting.len() > waiting_max(waiting.first().map_or(0, |pane| pane.sums.len()));
            if !is_full && self.watermark_due(rule, &head, at).is_some() {
                return;
            }
            let count = self.events.len();
            match waiting.first().cloned() {
                Some(reading) if self.session_end(rule, &head) != Some(at) => {
                    let input = arrived.filter(|(key, _)| *key == reading.begin);
                    self.release(rule, head, reading, input.map(|(_, input)| input));
                }
                _ => {
                    let released = (Timestamp(0), head.began_at.plus_millis(1));
                    if let Some((verdict, _)) = self.window_verdict(rule, None, released) {
                        self.apply_at(rule, verdict, at);
                    }
                    self.update_track(rule, head, Some((released.1, None)));
                }
            }
            // The state rejected the event, and would do so again.
            if self.events.len() == count {
                return;
            }
        }
    }

    fn release(&mut self, rule: &Rule, before: RuleTimers, reading: Pane, input: Option<&RuleInput<'_>>) {
        let (key, at) = (reading.begin, event_time(&reading));
        let head = RuleTimers {
            began_at: key,
            until: before.until.max(Some(at)),
            ..before
        };
        let released = self.buffer(rule, &before).0;
        match rule.window {
            RuleWindow::Session { .. } => {
                let session = released.last().map(|pane| pane.sums.clone()).unwrap_or_default();
                let sums = merged(session, &reading.sums);
                self.update_track(rule, head, Some((key, Some(Pane { begin: key, sums }))));
            }
            RuleWindow::Last(count) => {
                let surplus = (released.len() + 1).checked_sub(count);
                let from = released.get(surplus.unwrap_or_default()).map_or(key, |pane| pane.begin);
                self.update_track(rule, head, Some((from, None)));
                let window = surplus.and_then(|_| self.window_verdict(rule, input, (from, key.plus_millis(1))));
                if let Some((verdict, _)) = window {
                    self.apply_at(rule, verdict, at);
                }
            }
            RuleWindow::None | RuleWindow::Hopping { .. } => {
                self.update_track(rule, head, Some((key.plus_millis(1), None)));
                if let Some(verdict) = self.buffered_verdict(rule, &reading) {
                    self.apply_at(rule, verdict, at);
                }
            }
        }
    }

    fn buffered_verdict(&mut self, rule: &Rule, reading: &Pane) -> Option<RuleVerdict> {
        let (outcome, numbers) = reading.sums.split_first()?;
        let (raise, clear) = *OUTCOMES.get(outcome.as_ref()?.last as usize)?;
        let changes_alarm = match self.alarm(&rule.name) {
            None => raise == Some(true),
            Some(open) => clear || (open.over_at.is_some() && raise == Some(true)),
        };
        let values = if changes_alarm {
            self.buffered_values(rule, numbers)?
        } else {
            String::new()
        };
        Some(RuleVerdict {
            raise,
            clear,
            values,
            ..RuleVerdict::default()
        })
    }

    /// The values of an alarm as a JSON object: the buffered numbers, and other values of the device or of tables.
    fn buffered_values(&mut self, rule: &Rule, numbers: &[Option<RunningStats>]) -> Option<String> {
        let known = self.cache.get_or_refresh(&self.key.device, self.state, self.rules)?;
        let context = EvalContext {
            subject: EvalSubject::Device(known),
            input: None,
            sums: &[],
            detectors: &[],
            tables: &self.rules.tables,
        };
        let mut values = Map::new();
        for ((name, part), number) in rule.reported_values.iter().zip(numbers) {
            let text = match number {
                Some(number) => ExprValue::Number(ExprNumber::Double(number.last)).to_json(),
                None if part.names().iter().any(|name| name.root == NameRoot::Event) => continue,
                None => part.value(&context).map(|value| value.to_json()).unwrap_or_default(),
            };
            let value = serde_json::from_str::<Json>(&text).ok();
            let value = value.filter(|_| text.len() <= REPORTED_BYTES_MAX);
            values.insert(name.clone(), value.unwrap_or_default());
        }
        Some(Json::Object(values).to_string())
    }
}
