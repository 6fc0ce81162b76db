//! Evaluates the readings of SenML packs one by one, within a limit on the size of the commit.

use super::super::context::{EvalContext, EvalSubject, RuleInput};
use super::super::definition::RuleWindow;
use super::super::{Rule, RuleTrigger, SkipReason};
use super::RuleEvaluator;
use crate::device::Event;
use crate::expr::Expr;
use crate::wire::codec;

/// A commit must fit into one frame between nodes, however many readings its messages have.
const READING_BYTES_MAX: usize = 4 << 20;
/// An alarm transition also runs actions, so a commit may have only as many as a batch has messages.
const TRANSITION_BYTES_MIN: usize = READING_BYTES_MAX / 1_000;

impl RuleEvaluator<'_> {
    /// Evaluates the rules that `is_selected` accepts, given their index, for an event or for each of its readings.
    pub(super) fn evaluate_input(
        &mut self,
        on: RuleTrigger,
        input: &RuleInput<'_>,
        is_selected: impl Fn(usize, &Rule) -> bool,
    ) {
        if self.rules.all.is_empty() {
            return;
        }
        let readings = input.readings();
        self.evaluate_reading(on, input, &|index, rule| {
            is_selected(index, rule) && (readings.is_empty() || !rule.reads_fields)
        });
        for reading in &readings {
            let is_current = !matches!(reading, RuleInput::Telemetry(input) if input.is_historical());
            self.evaluate_pack_reading(reading, &|index, rule| {
                is_selected(index, rule) && rule.reads_fields && (is_current || rule.time.is_some())
            });
        }
    }

    /// Evaluates the readings of one time. A rule skips the components that have none of its fields.
    pub(super) fn evaluate_pack_reading(
        &mut self,
        reading: &RuleInput<'_>,
        is_selected: &dyn Fn(usize, &Rule) -> bool,
    ) {
        let (components, rules) = (reading.components(), self.rules);
        if components.is_empty() {
            return self.evaluate_within_limit(reading, is_selected);
        }
        for (index, rule) in rules.all.iter().enumerate() {
            if !is_selected(index, rule) || rule.is_quarantined() {
                continue;
            }
            let has_fields = |component: &&RuleInput<'_>| match component {
                RuleInput::Telemetry(input) if !rule.field_paths.is_empty() => {
                    rule.field_paths.iter().any(|steps| input.has_field(steps))
                }
                _ => true,
            };
            let mut inputs: Vec<&RuleInput<'_>> = components.iter().filter(has_fields).collect();
            if inputs.is_empty() {
                inputs.extend(components.first());
            }
            let is_threshold = rule.window == RuleWindow::None && rule.detection.is_none() && rule.silent_ms.is_none();
            if is_threshold && inputs.len() > 1 {
                // Otherwise a cold sensor would clear the alarm that a hot one has just raised.
                let worst = inputs.iter().copied().rev();
                inputs = Vec::from_iter(worst.max_by_key(|input| self.urgency(rule, input)));
            }
            for input in inputs {
                self.evaluate_within_limit(input, &|other, _| other == index);
            }
        }
    }

    /// Highest for a reading that raises the alarm, followed by one that keeps it open, and one that clears it.
    fn urgency(&mut self, rule: &Rule, input: &RuleInput<'_>) -> u8 {
        let _guard = super::QuarantineOnPanic(rule);
        let Some(device) = self.cache.get_or_refresh(&self.key.device, self.state, self.rules) else {
            return 0;
        };
        let context = EvalContext {
            subject: EvalSubject::Device(device),
            input: Some(input),
            sums: &[],
            detectors: &[],
            tables: &self.rules.tables,
        };
        let truth = |part: &Option<Expr>| part.as_ref().map(|part| part.truth(&context).ok().flatten());
        if truth(&rule.message_filter).is_some_and(|is_selected| is_selected != Some(true)) {
            return 0;
        }
        match (truth(&rule.raise).flatten(), truth(&rule.clear)) {
            (Some(true), _) => 4,
            (_, Some(Some(false))) => 3,
            (Some(false), _) | (_, Some(Some(true))) => 2,
            _ => 1,
        }
    }

    fn evaluate_within_limit(&mut self, reading: &RuleInput<'_>, is_selected: &dyn Fn(usize, &Rule) -> bool) {
        if self.reading_bytes >= READING_BYTES_MAX {
            let Some(device) = self.cache.get_or_refresh(&self.key.device, self.state, self.rules) else {
                return;
            };
            for (index, rule) in self.rules.all.iter().enumerate() {
                if is_selected(index, rule) && device.applicable[index] && rule.on == RuleTrigger::Telemetry {
                    rule.unevaluated
                        .record(SkipReason::TooManyReadings, self.key.device.as_str());
                }
            }
            return;
        }
        let known = self.events.len();
        self.evaluate_reading(RuleTrigger::Telemetry, reading, is_selected);
        for event in &self.events[known..] {
            let bytes = codec::encode(event).len();
            self.reading_bytes += match event {
                Event::AlarmChanged(_) => bytes.max(TRANSITION_BYTES_MIN),
                _ => bytes,
            };
        }
    }
}
