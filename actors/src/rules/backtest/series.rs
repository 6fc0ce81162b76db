//! Detects a rule that mixes several series of a device. They share one alarm, so each can clear that of another,
//! and one window or detector.

use std::collections::BTreeSet;

use super::super::context::{DeviceEvalData, EvalContext, EvalSubject, RuleInput};
use super::super::definition::RuleWindow;
use super::super::series::{names_series, ReadingSeries};
use super::super::{Rule, RuleTrigger, TenantRules};
use crate::expr::{Expr, ExprValue, FieldPath};
use crate::payload::is_field_path;

#[derive(Default)]
pub(super) struct MixedSeriesCheck {
    /// The fields that `raise` reads, each with the series of the first reading that had it.
    fields: Vec<(FieldPath, BTreeSet<String>)>,
    /// Whether a window or a detector receives the values of all selected components.
    is_aggregated: bool,
    pub warning: Option<String>,
}

impl Rule {
    /// A warning for a rule that would read the plain-text values of all streams, whether or not any has been sent yet.
    pub fn plain_value_warning(&self) -> Option<String> {
        let reads_value = self.field_paths.iter().any(|path| *path == ["value"]);
        // A stream in `raise` does not help, because the condition is then false for every other stream.
        let is_selected = self.message_filter.iter().chain(&self.clear).any(names_series);
        let is_mixed = self.on == RuleTrigger::Telemetry && !is_selected;
        (reads_value && is_mixed).then(|| {
            "if a device sends body.value on several streams, each can clear the alarm of another; select one, as in \
             where = \"stream = 'sensor/temperature'\""
                .to_owned()
        })
    }
}

impl MixedSeriesCheck {
    pub fn new(rule: &Rule) -> Self {
        let is_deliberate = rule.clear.iter().any(names_series);
        let has_state = rule.window != RuleWindow::None || rule.detection.is_some();
        let names = rule.raise.iter().flat_map(Expr::names);
        let fields = names.filter(|name| !is_deliberate && name.body_path().is_some_and(is_field_path));
        Self {
            fields: fields.map(|name| (name, BTreeSet::new())).collect(),
            is_aggregated: has_state && !rule.raise.iter().any(names_series),
            warning: None,
        }
    }

    /// A threshold evaluates the components of one reading together, so it mixes only series that arrive separately.
    pub fn add(&mut self, rules: &TenantRules, device: &DeviceEvalData, reading: &RuleInput<'_>) {
        let Some(rule) = rules.all.first().filter(|_| self.warning.is_none()) else {
            return;
        };
        let components = reading.components();
        let mut selected = Vec::new();
        for input in components.iter().chain(components.is_empty().then_some(reading)) {
            let context = EvalContext {
                subject: EvalSubject::Device(device),
                input: Some(input),
                sums: &[],
                detectors: &[],
                tables: &rules.tables,
            };
            let filter = rule.message_filter.as_ref();
            if filter.is_none_or(|filter| filter.matches(&context) == Ok(true)) {
                selected.extend(ReadingSeries::of(input).map(|series| (series.condition(), input)));
            }
        }
        for (name, first) in &mut self.fields {
            let with_field = selected
                .iter()
                .filter(|(_, input)| !matches!(input.value(&name.steps), ExprValue::Null));
            let series: BTreeSet<String> = with_field.map(|(series, _)| series.clone()).collect();
            let together = series.first().zip(series.iter().nth(1));
            let separate = first.first().zip(series.first()).filter(|_| first.is_disjoint(&series));
            if let Some((one, other)) = together.or(separate).filter(|_| self.is_aggregated) {
                self.warning = Some(format!(
                    "device {} sends {name} for {one} and for {other}, and the rule's window or detector mixes their \
                     values; unless that is intended, write a rule for each, as in where = \"{one}\"",
                    device.view.id
                ));
            } else if let Some((one, other)) = separate {
                self.warning = Some(format!(
                    "device {} sends {name} separately for {one} and for {other}, so each can clear the alarm of the \
                     other; write a rule for each, as in where = \"{one}\", or send them in one message (Telegraf: \
                     layout = \"batch\")",
                    device.view.id
                ));
            } else if first.is_empty() {
                *first = series;
            }
        }
    }
}
