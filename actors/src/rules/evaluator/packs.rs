//! Evaluates the readings of SenML packs one by one, within a limit on the size of the commit.

use super::super::context::RuleInput;
use super::super::{Rule, RuleTrigger, SkipReason};
use super::RuleEvaluator;
use crate::device::Event;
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
        let readings = input.readings();
        self.evaluate_reading(on, input, &|index, rule| {
            is_selected(index, rule) && (readings.is_empty() || !rule.reads_fields)
        });
        for reading in &readings {
            self.evaluate_pack_reading(reading, &|index, rule| is_selected(index, rule) && rule.reads_fields);
        }
    }

    pub(super) fn evaluate_pack_reading(
        &mut self,
        reading: &RuleInput<'_>,
        is_selected: &dyn Fn(usize, &Rule) -> bool,
    ) {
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
