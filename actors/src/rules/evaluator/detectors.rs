//! Evaluates rules with anomaly detectors.

use super::super::context::{EvalContext, EvalSubject, RuleInput};
use super::super::detector::{DetectorInput, DetectorSettings, DETECTORS_MAX};
use super::super::verdict::RuleVerdict;
use super::super::{unevaluated, Rule};
use super::edge_order::Placement;
use super::{reorder, RuleEvaluator};
use crate::device::Event;
use crate::event_time::TimeSource;
use crate::time::Timestamp;

/// The watched values of a reading. Those that are not numbers are counted as unevaluated.
pub(super) fn watched_values(rule: &Rule, context: &EvalContext<'_>) -> [Option<f64>; DETECTORS_MAX] {
    let values = std::array::from_fn(|index| context.new_value(rule.aggregates.get(index)?));
    unevaluated::record_unaggregated(rule, context, &values);
    values
}

/// The reading's event time, or its device time if the rule has no `time`.
fn own_time(rule: &Rule, input: &RuleInput<'_>) -> Option<Timestamp> {
    let RuleInput::Telemetry(input) = input else {
        return None;
    };
    input
        .event_time(rule.time.as_ref().unwrap_or(&TimeSource::Device))
        .ok()?
}

impl RuleEvaluator<'_> {
    /// Adds a reading to the rule's detectors, and evaluates the rule with their new scores.
    pub(super) fn detect(
        &mut self,
        rule: &Rule,
        settings: DetectorSettings,
        (input, placement): (&RuleInput<'_>, Option<Placement>),
        values: [Option<f64>; DETECTORS_MAX],
    ) {
        if values.iter().any(Option::is_some) && self.has_capacity(&rule.name) {
            self.push(Event::DetectorsUpdated(Box::new(DetectorInput {
                rule: rule.name.clone(),
                settings,
                values,
                taken_at: settings.kind.uses_time().then(|| own_time(rule, input)).flatten(),
            })));
            // A warm-up is not a mistake in the rule.
            rule.undecided.record(true);
        }
        let track = self.state.rules.as_deref().and_then(|tracks| tracks.get(&rule.name));
        let detectors = track
            .and_then(|track| track.detectors.as_ref())
            .filter(|known| known.settings == settings);
        let Some(device) = self.cache.get_or_refresh(&self.key.device, self.state, self.rules) else {
            return;
        };
        let context = EvalContext {
            subject: EvalSubject::Device(device),
            input: Some(input),
            sums: &[],
            detectors: detectors.map_or(&[], |known| &known.all),
            tables: &self.rules.tables,
        };
        let alarm = track.and_then(|track| track.alarm.as_deref());
        let verdict = RuleVerdict::of(
            rule,
            &context,
            false,
            alarm.filter(|_| placement.is_none_or(|it| it.newer == 0)),
        );
        let reported = reorder::reported_numbers(rule, &context);
        self.add_verdict(rule, (input, placement), verdict, &reported);
    }
}
