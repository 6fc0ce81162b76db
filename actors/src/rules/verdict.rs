//! Evaluates the `raise` and `clear` conditions of a rule.

use serde_json::{Map, Value as Json};

use super::context::EvalContext;
use super::definition::RuleWindow;
use super::{Alarm, GroupVerdict, Rule};
use crate::expr::{Expr, COMPONENT};
use crate::time::Timestamp;

/// Maximum size of the values reported with an alarm, in bytes.
const VALUES_BYTES_MAX: usize = 1024;
const COMPONENT_BYTES_MAX: usize = 256;

/// The result of evaluating a rule.
#[derive(Clone, Debug, Default)]
pub struct RuleVerdict {
    /// `None` if the condition evaluated to NULL.
    pub raise: Option<bool>,
    pub clear: bool,
    /// The observed values. Set only if the verdict changes the alarm.
    pub values: String,
    /// When the condition became true, if earlier than now.
    pub since: Option<Timestamp>,
    /// The event time that the verdict applies to; `None` means now.
    pub at: Option<Timestamp>,
    /// The group, if the verdict is about a group instead of a device.
    pub group: Option<String>,
}

/// Returns the result of `raise` (`None` if NULL), and whether an alarm should be cleared.
pub fn evaluate_conditions(rule: &Rule, context: &EvalContext<'_>, is_empty: bool) -> (Option<bool>, bool) {
    let evaluate = |part: &Option<Expr>| part.as_ref().and_then(|part| part.truth(context).ok().flatten());
    let raise = evaluate(&rule.raise);
    if !is_empty {
        rule.undecided.record(raise.is_some());
        if raise.is_none() {
            super::unevaluated::record_undecided(rule, context);
        }
    }
    // Missing data never clears an alarm.
    let clear = !is_empty
        && raise != Some(true)
        && match &rule.clear {
            Some(_) => evaluate(&rule.clear) == Some(true),
            None => raise == Some(false),
        };
    (raise, clear)
}

impl RuleVerdict {
    pub fn of(rule: &Rule, context: &EvalContext<'_>, is_empty: bool, open: Option<&Alarm>) -> Self {
        let (raise, clear) = evaluate_conditions(rule, context, is_empty);
        let changes_alarm = match open {
            None => raise == Some(true),
            Some(open) => clear || open.over_at.is_some() && raise == Some(true),
        };
        let values = if changes_alarm {
            values(rule, context)
        } else {
            String::new()
        };
        Self {
            raise,
            clear,
            values,
            since: None,
            at: None,
            group: None,
        }
    }
}

impl From<&GroupVerdict> for RuleVerdict {
    fn from(verdict: &GroupVerdict) -> Self {
        Self {
            raise: verdict.raise,
            clear: verdict.clear,
            values: verdict.values.clone(),
            since: None,
            at: None,
            group: Some(verdict.group.clone()),
        }
    }
}

pub fn values(rule: &Rule, context: &EvalContext<'_>) -> String {
    let mut reported = Map::new();
    reported.extend(unnamed_component(rule, context).map(|name| (COMPONENT.to_owned(), name.into())));
    for (name, part) in &rule.reported_values {
        let value = part.value(context).map(|value| value.to_json()).unwrap_or_default();
        let value: Json = serde_json::from_str(&value).unwrap_or_default();
        reported.insert(name.clone(), value);
        if Json::Object(reported.clone()).to_string().len() > VALUES_BYTES_MAX {
            reported.insert(name.clone(), Json::Null);
        }
    }
    Json::Object(reported).to_string()
}

/// The component that sent the evaluated reading, if the rule's paths do not name it. A window combines all components.
fn unnamed_component(rule: &Rule, context: &EvalContext<'_>) -> Option<String> {
    let input = context.input.filter(|_| rule.window == RuleWindow::None)?;
    let value = input.value(&[COMPONENT.to_owned()]);
    let component = value.text().filter(|name| name.len() <= COMPONENT_BYTES_MAX)?;
    let is_named = |steps: &Vec<String>| match &steps[..] {
        [full] => !component.ends_with(char::is_alphanumeric) && full.starts_with(component),
        [first, ..] => first == component,
        [] => true,
    };
    (!component.is_empty() && !rule.field_paths.iter().all(is_named)).then(|| component.to_owned())
}
