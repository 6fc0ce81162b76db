//! Detects that one series of a device ends the condition of another. A rule has one alarm per device, so that alarm
//! then flaps, or is never raised if the rule has a `hold`.
//!
//! This state is only in memory, and no decision depends on it.

use super::context::RuleInput;
use super::telemetry_input::TelemetryInput;
use super::verdict::RuleVerdict;
use super::{Rule, SkipReason};
use crate::expr::{Expr, FieldPath, NameRoot, COMPONENT};
use crate::payload::is_through_profile;
use crate::payload::sparkplug::is_sparkplug;

const STREAM: &str = "stream";

/// A component of a device, or else one of its streams.
#[derive(PartialEq)]
pub(super) struct ReadingSeries {
    key: &'static str,
    name: String,
}

/// By the index of each rule whose `raise` is true for a device: the series that made it true.
#[derive(Default)]
pub(super) struct RaisingSeries(Vec<(usize, Option<ReadingSeries>)>);

impl ReadingSeries {
    /// `None` for Sparkplug B, whose streams are types of messages.
    pub fn of(input: &RuleInput<'_>) -> Option<Self> {
        if is_sparkplug(&input.telemetry()?.recorded.telemetry) {
            return None;
        }
        [COMPONENT, STREAM].into_iter().find_map(|key| {
            let name = input.value(&[key.to_owned()]).text()?.to_owned();
            Some(Self { key, name })
        })
    }

    /// The condition that selects it.
    pub fn condition(&self) -> String {
        format!("{} = '{}'", self.key, self.name.replace('\'', "''"))
    }
}

impl RaisingSeries {
    /// Counts a reading of a rule without a window, if it ends the condition that another series has begun.
    pub fn observe(
        &mut self,
        (index, rule): (usize, &Rule),
        input: &RuleInput<'_>,
        verdict: &RuleVerdict,
        device: &str,
    ) {
        let is_ended = verdict.clear || rule.hold_ms > 0 && verdict.raise == Some(false);
        match self.0.iter().position(|it| it.0 == index) {
            None if verdict.raise == Some(true) => self.0.push((index, ReadingSeries::of(input))),
            Some(position) if is_ended => {
                let Some((began, ended)) = self.0.swap_remove(position).1.zip(ReadingSeries::of(input)) else {
                    return;
                };
                // Firmware that was written for Holdfast uses streams for kinds of messages, such as faults and resets.
                let is_native = |it: &TelemetryInput<'_>| !is_through_profile(&it.recorded.telemetry);
                if ended.key == STREAM && input.telemetry().is_some_and(is_native) {
                    return;
                }
                let is_same = began == ended || input.telemetry().is_some_and(|it| it.has_sibling(&began.name));
                if is_same || rule.field_paths.is_empty() || rule.clear.iter().any(names_series) {
                    return;
                }
                rule.unevaluated.record_with(SkipReason::MixedSeries, device, || {
                    let (began, ended) = (began.condition(), ended.condition());
                    format!("{ended} ended the condition of {began}; select one of them with where")
                });
            }
            _ => {}
        }
    }
}

/// Whether a condition can tell the series of a device apart.
pub(super) fn names_series(condition: &Expr) -> bool {
    let selects = |step: &String| [STREAM, COMPONENT, "properties"].contains(&step.as_str());
    let is_series = |name: &FieldPath| name.root == NameRoot::Event && name.steps.first().is_some_and(selects);
    condition.names().iter().any(is_series)
}
