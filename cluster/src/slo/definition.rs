//! Parses and validates an SLO.

use std::ops::RangeInclusive;
use std::time::Duration;

use actors::expr::{Expr, ExprDialect};
use actors::rules::Rule;
use actors::time::Timestamp;
use actors::wire::duration;
use serde_json::{json, Map, Value};

use super::{BurnLevel, EarlierMeasurement};

const DAY: Duration = Duration::from_secs(86_400);
pub(super) const WINDOW_MAX: Duration = DAY.saturating_mul(90);
const KEYS: [&str; 9] = [
    "indicator",
    "threshold",
    "target",
    "window",
    "budgeting_method",
    "timeslice_target",
    "where",
    "then",
    "about",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SloIndicator {
    Ingest,
    Api,
    Delivery,
    Freshness,
    Archive,
    Replication,
}

impl SloIndicator {
    /// Whether Holdfast checks an age periodically, instead of counting requests.
    pub fn is_sampled(self) -> bool {
        matches!(self, Self::Freshness | Self::Archive | Self::Replication)
    }

    const ALL: [Self; 6] = [
        Self::Ingest,
        Self::Api,
        Self::Delivery,
        Self::Freshness,
        Self::Archive,
        Self::Replication,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Ingest => "ingest",
            Self::Api => "api",
            Self::Delivery => "delivery",
            Self::Freshness => "freshness",
            Self::Archive => "archive",
            Self::Replication => "replication",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetingMethod {
    Occurrences,
    /// Counts minutes instead of events.
    Timeslices,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct SloKeyError {
    pub key: String,
    pub reason: String,
}

#[derive(Clone, Debug)]
pub struct Objective {
    pub indicator: SloIndicator,
    /// Without one, only failures are bad.
    pub threshold: Option<Duration>,
    pub target: f64,
    pub window: Duration,
    pub budgeting_method: BudgetingMethod,
    pub timeslice_target: f64,
    pub condition: Option<String>,
    pub about: Option<String>,
    /// When counting began. It identifies the history, and changes when an edit changes what is measured.
    pub since: Timestamp,
    /// The `since` of the SLO's first measurement.
    pub created: Timestamp,
    /// Oldest first. Requires [`actors::level::Level::SLO_PERIODS`], as does a `created` other than `since`.
    pub earlier: Vec<EarlierMeasurement>,
    pub(super) then: Vec<Value>,
}

impl Objective {
    /// Parses the output of [`Self::to_json`]. `None` if a later version wrote it.
    pub fn from_stored(text: &str) -> Option<Self> {
        let mut fields: Map<String, Value> = serde_json::from_str(text).ok()?;
        let since = Timestamp(fields.remove("since")?.as_u64()?);
        let created = fields.remove("created").map_or(Some(since.0), |it| it.as_u64())?;
        let earlier = fields.remove("earlier").map(serde_json::from_value).transpose().ok()?;
        Some(Self {
            since,
            created: Timestamp(created),
            earlier: earlier.unwrap_or_default(),
            ..Self::parse(&fields).ok()?
        })
    }

    pub fn parse(fields: &Map<String, Value>) -> Result<Self, SloKeyError> {
        if let Some(key) = fields.keys().find(|key| !KEYS.contains(&key.as_str())) {
            return Err(invalid(
                key,
                format!("unknown key; the keys are name, {}", KEYS.join(", ")),
            ));
        }
        let names = format!(
            "must be one of {}",
            SloIndicator::ALL.map(SloIndicator::name).join(", ")
        );
        let indicator = field(fields, "indicator", |value| {
            let name = text(value)?.to_ascii_lowercase();
            SloIndicator::ALL
                .into_iter()
                .find(|it| it.name() == name)
                .ok_or(names.clone())
        })?;
        let method = field(fields, "budgeting_method", |value| {
            match text(value)?.to_ascii_lowercase().as_str() {
                "occurrences" => Ok(BudgetingMethod::Occurrences),
                "timeslices" => Ok(BudgetingMethod::Timeslices),
                _ => Err("must be occurrences or timeslices".to_owned()),
            }
        })?;
        let timeslice_target = field(fields, "timeslice_target", |value| match method {
            Some(BudgetingMethod::Timeslices) => fraction(value),
            _ => Err("needs budgeting_method = \"timeslices\"".to_owned()),
        })?;
        let objective = Self {
            indicator: indicator.ok_or_else(|| invalid("indicator", format!("is missing; it {names}")))?,
            threshold: field(fields, "threshold", |value| {
                duration_in(value, Duration::from_millis(1)..=WINDOW_MAX)
            })?,
            target: field(fields, "target", fraction)?
                .ok_or_else(|| invalid("target", "is missing; write target = 0.999"))?,
            window: field(fields, "window", |value| duration_in(value, DAY / 24..=WINDOW_MAX))?.unwrap_or(DAY * 30),
            budgeting_method: method.unwrap_or(BudgetingMethod::Occurrences),
            timeslice_target: timeslice_target.unwrap_or(0.95),
            condition: field(fields, "where", text)?,
            about: field(fields, "about", text)?,
            since: Timestamp(0),
            created: Timestamp(0),
            earlier: Vec::new(),
            then: field(fields, "then", destinations)?.unwrap_or_default(),
        };
        objective.validate().map(|()| objective)
    }

    fn validate(&self) -> Result<(), SloKeyError> {
        if self.indicator.is_sampled() && self.threshold.is_none() {
            return Err(invalid(
                "threshold",
                format!(
                    "is missing; {} needs a maximum age, such as \"5m\"",
                    self.indicator.name()
                ),
            ));
        }
        if self.target == 1.0 {
            return Err(invalid(
                "target",
                "100% leaves no error budget; write 0.9999, for example",
            ));
        }
        if let Some(condition) = &self.condition {
            if self.indicator != SloIndicator::Freshness {
                return Err(invalid("where", "selects devices only for indicator = \"freshness\""));
            }
            Expr::parse(condition, ExprDialect::Device).map_err(|error| invalid("where", error))?;
        }
        let rule = Rule::compile("slo", 0, &self.alarm_rule(BurnLevel::Fast));
        rule.map(drop)
            .map_err(|reason| invalid("then", reason.trim_start_matches("then: ")))
    }

    /// The stored form, with all defaults.
    pub fn to_json(&self) -> Value {
        let is_sliced = self.budgeting_method == BudgetingMethod::Timeslices;
        let mut stored = json!({
            "indicator": self.indicator.name(),
            "threshold": self.threshold.map(duration::show),
            "target": self.target,
            "window": duration::show(self.window),
            "budgeting_method": if is_sliced { "timeslices" } else { "occurrences" },
            "timeslice_target": is_sliced.then_some(self.timeslice_target),
            "where": self.condition,
            "about": self.about,
            "then": self.then,
            "since": self.since.0,
        });
        if self.created != self.since {
            stored["created"] = json!(self.created.0);
            stored["earlier"] = json!(self.earlier);
        }
        stored
    }

    pub fn measures_the_same_as(&self, other: &Self) -> bool {
        let measurement = |it: &Self| {
            let condition = Expr::parse(it.condition.as_deref().unwrap_or("true"), ExprDialect::Device);
            (
                it.indicator,
                it.threshold,
                condition.map(|it| it.normal_form()),
                it.timeslice_target,
            )
        };
        measurement(self) == measurement(other)
    }

    /// The group rule that holds an alarm and its destinations. The SLO evaluator supplies its verdicts.
    pub fn alarm_rule(&self, level: BurnLevel) -> String {
        let (severity, then) = (level.severity(), &self.then);
        json!({ "per": "id", "silent": "1d", "raise": "sum(silent) < 0", "severity": severity, "then": then })
            .to_string()
    }
}

fn invalid(key: &str, reason: impl ToString) -> SloKeyError {
    SloKeyError {
        key: key.to_owned(),
        reason: reason.to_string(),
    }
}

fn field<T>(
    fields: &Map<String, Value>,
    key: &str,
    parse: impl FnOnce(&Value) -> Result<T, String>,
) -> Result<Option<T>, SloKeyError> {
    fields
        .get(key)
        .filter(|value| !value.is_null())
        .map(parse)
        .transpose()
        .map_err(|reason| invalid(key, reason))
}

fn text(value: &Value) -> Result<String, String> {
    value
        .as_str()
        .map(|text| text.trim().to_owned())
        .ok_or("must be text in quotes".to_owned())
}

fn duration_in(value: &Value, range: RangeInclusive<Duration>) -> Result<Duration, String> {
    let text = text(value).map_err(|_| "must be a duration with a unit, such as \"250ms\" or \"30d\"")?;
    // OpenSLO and Pyrra write windows in weeks.
    let weeks = text.strip_suffix('w').and_then(|count| count.parse::<u16>().ok());
    let parsed = weeks.map_or_else(|| duration::parse(&text), |weeks| Ok(DAY * 7 * u32::from(weeks)))?;
    let limits = || {
        format!(
            "must be from {} to {}",
            duration::show(*range.start()),
            duration::show(*range.end())
        )
    };
    range.contains(&parsed).then_some(parsed).ok_or_else(limits)
}

fn fraction(value: &Value) -> Result<f64, String> {
    let from_text = |text: &str| match text.trim().strip_suffix('%') {
        // A division would turn 99.9 into 0.9990000000000001.
        Some(percent) => format!("{}e-2", percent.trim()).parse().ok(),
        None => text.trim().parse().ok(),
    };
    let number = value.as_f64().or_else(|| from_text(value.as_str()?));
    let hint = "must be a fraction from 0.5 to 1, such as 0.999, or a percentage, such as \"99.9%\"";
    number
        .filter(|number| (0.5..=1.0).contains(number))
        .ok_or(hint.to_owned())
}

fn destinations(value: &Value) -> Result<Vec<Value>, String> {
    let notifies = |action: &Value| {
        ["webhook", "email", "mqtt", "kafka"]
            .iter()
            .any(|kind| action.get(kind).is_some())
    };
    let hint = "must list webhook, email, mqtt or kafka destinations, such as [{ webhook = \"pager\" }]";
    value
        .as_array()
        .filter(|actions| actions.iter().all(notifies))
        .cloned()
        .ok_or(hint.to_owned())
}
