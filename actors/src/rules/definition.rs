//! Parses, validates and compiles a rule definition, so that errors are reported when the rule is created instead of on
//! every device.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};

use serde::Deserialize;

use super::action::{self, RuleAction};
use super::detector::{DetectorKind, DetectorSettings, DETECTORS_MAX};
use super::{Severity, SkipCounters, UndecidedCounter};
use crate::device::Command;
use crate::event_time::TimeSource;
use crate::expr::{AggregateInput, Expr, ExprDialect, FieldPath, NameRoot};
use crate::sums::RunningStats;
use crate::time::Timestamp;
use crate::wire::duration;

/// Maximum number of rules that keep state for one device. Further rules skip the device.
pub(super) const RULES_PER_DEVICE_MAX: usize = 32;
/// Maximum number of actions in each of `then` and `after`.
const ACTIONS_MAX: usize = 8;
/// Maximum of window panes times aggregates per pane.
const ACCUMULATORS_MAX: u64 = 120;
pub(super) const PANES_MAX: u64 = 60;
const LETS_MAX: usize = 16;
/// Maximum evaluation cost of an expression: how many times it may scan its input.
const WEIGHT_MAX: usize = 256;
/// Maximum number of values reported with an alarm.
const REPORTED_VALUES_MAX: usize = 8;
const LATE_MS_DEFAULT: u64 = 60_000;
pub(super) const DAY_MS: u64 = 86_400_000;

/// The kind of event that a rule evaluates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuleTrigger {
    #[default]
    Telemetry,
    Twin,
    Session,
    Message,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RuleMode {
    #[default]
    Live,
    Shadow,
    Off,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RuleLocation {
    #[default]
    #[serde(alias = "cloud")]
    Upstream,
    Edge,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleSpec {
    #[serde(default)]
    run_at: RuleLocation,
    #[serde(default)]
    on: RuleTrigger,
    #[serde(rename = "where")]
    condition: Option<String>,
    window: Option<RuleWindowSpec>,
    history: Option<serde_json::Value>,
    detector: Option<DetectorKind>,
    #[serde(rename = "$generation")]
    generation: Option<u64>,
    #[serde(default, rename = "let")]
    lets: BTreeMap<String, String>,
    raise: Option<String>,
    clear: Option<String>,
    silent: Option<String>,
    hold: Option<String>,
    severity: Option<String>,
    remind: Option<String>,
    #[serde(default)]
    latch: bool,
    #[serde(default)]
    mode: RuleMode,
    time: Option<String>,
    late: Option<String>,
    early: Option<String>,
    #[serde(default)]
    then: Vec<action::ActionSpec>,
    per: Option<String>,
    #[serde(default)]
    after: Vec<action::ActionSpec>,
    /// Free-text description; not evaluated.
    #[serde(rename = "about")]
    _about: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RuleWindowSpec {
    Tumbling(String),
    Hopping([String; 2]),
    Session(String),
    Last(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RuleWindow {
    /// Each message is evaluated on its own.
    None,
    Hopping {
        size_ms: u64,
        hop_ms: u64,
    },
    /// Ends after `gap_ms` without a message.
    Session {
        gap_ms: u64,
    },
    Last(usize),
}

#[derive(Debug)]
pub struct Rule {
    pub name: String,
    /// Revision of the definition.
    pub revision: u64,
    pub on: RuleTrigger,
    /// Edges evaluate a copy without `run_at`. This node only records the alarms that they report.
    pub runs_at_edge: bool,
    /// The part of `where` that filters devices.
    pub device_filter: Option<Expr>,
    /// The part of `where` that filters messages.
    pub(super) message_filter: Option<Expr>,
    pub(super) window: RuleWindow,
    pub(super) aggregates: Vec<AggregateInput>,
    /// Set if the aggregates are anomaly detectors.
    pub(super) detection: Option<DetectorSettings>,
    /// Whether it reads fields of the body or the component, and so evaluates each reading of a SenML pack.
    pub(super) reads_fields: bool,
    /// The paths of those fields below `body`.
    pub(super) field_paths: Vec<Vec<String>>,
    pub(super) raise: Option<Expr>,
    pub(super) clear: Option<Expr>,
    pub silent_ms: Option<u64>,
    pub(super) hold_ms: u64,
    pub severity: Severity,
    pub(super) latch: bool,
    /// The interval of reminders for an active alarm.
    pub remind_ms: Option<u64>,
    pub shadow: bool,
    /// The source of the event time. With `None`, the rule uses the ingestion time.
    pub time: Option<TimeSource>,
    /// Whether the rule uses `lag` or `changed`.
    pub(super) uses_previous: bool,
    /// How long the rule waits for out-of-order readings.
    pub(super) late_ms: Option<u64>,
    /// How far ahead of the server's clock an event time may be. Beyond this, the message is treated as having no event
    /// time.
    pub(super) early_ms: u64,
    pub(super) reported_values: Vec<(String, Expr)>,
    /// Grouping key: all devices with the same value of this field are evaluated together.
    pub per: Option<FieldPath>,
    pub then: Vec<RuleAction>,
    pub after: Vec<RuleAction>,
    /// The rule failed unexpectedly and is no longer evaluated on this node.
    quarantined: AtomicBool,
    pub undecided: UndecidedCounter,
    /// Earlier revisions, newest first, and whether their windows and timers are still valid.
    pub(super) predecessors: Vec<(u64, bool)>,
    /// The last known edit after which `where` may exclude messages that it selected before; 0: there was none.
    pub(super) narrowed_at: Timestamp,
    /// Readings that this node could not evaluate.
    pub unevaluated: SkipCounters,
}

/// Parses a duration into milliseconds.
pub(super) fn parse_duration_in_range(name: &str, text: &str, min: u64, max: u64) -> Result<u64, String> {
    let parsed = duration::parse(text.trim()).map_err(|error| format!("{name}: {error}"))?;
    let ms = u64::try_from(parsed.as_millis()).unwrap_or(u64::MAX);
    let show = |ms| duration::show(std::time::Duration::from_millis(ms));
    if (min..=max).contains(&ms) {
        Ok(ms)
    } else {
        Err(format!("{name} is {text}; {} to {} are allowed", show(min), show(max)))
    }
}

impl RuleWindowSpec {
    fn parse(&self) -> Result<RuleWindow, String> {
        let length = |name: &str, text: &str| parse_duration_in_range(name, text, 1000, 7 * DAY_MS);
        Ok(match self {
            Self::Tumbling(size) => {
                let size_ms = length("window.tumbling", size)?;
                RuleWindow::Hopping {
                    size_ms,
                    hop_ms: size_ms,
                }
            }
            Self::Hopping([size, hop]) => {
                let (size_ms, hop_ms) = (length("window.hopping", size)?, length("window.hopping", hop)?);
                if size_ms % hop_ms != 0 || size_ms / hop_ms > PANES_MAX {
                    return Err(format!(
                        "window.hopping must be a window size and a hop, such as [\"10m\", \"1m\"]; the size must be \
                         a multiple of the hop, at most {PANES_MAX} times it"
                    ));
                }
                RuleWindow::Hopping { size_ms, hop_ms }
            }
            Self::Session(gap) => RuleWindow::Session {
                gap_ms: length("window.session", gap)?,
            },
            Self::Last(count) => match usize::try_from(*count) {
                Ok(count @ 2..=60) => RuleWindow::Last(count),
                _ => return Err("window.last must be a number of messages from 2 to 60".to_owned()),
            },
        })
    }
}

/// Parses one expression of a rule and substitutes its `let` variables.
fn expression(key: &str, text: &str, variables: &BTreeMap<String, Expr>) -> Result<Expr, String> {
    let mut expr = match key {
        "raise" | "clear" | "where" => Expr::parse(text, ExprDialect::Rule),
        _ => Expr::formula(text, ExprDialect::Rule),
    }
    .map_err(|error| format!("{key}: {error}"))?;
    expr.substitute(variables).map_err(|name| {
        let known: Vec<&str> = variables.keys().map(String::as_str).collect();
        let known = if known.is_empty() {
            String::new()
        } else {
            format!("; `let` defines {}", known.join(", "))
        };
        format!("{key}: unknown name `{name}`{known}; to refer to a message value, write body.{name}")
    })?;
    if expr.weight() <= WEIGHT_MAX {
        Ok(expr)
    } else {
        Err(format!(
            "{key}: the expression is too long: at most {WEIGHT_MAX} names, values and LIKE pattern characters are \
         allowed"
        ))
    }
}

impl Rule {
    /// Compiles a rule from its JSON definition. Returns `None` if its mode is `off`.
    pub fn compile(name: &str, revision: u64, text: &str) -> Result<Option<Self>, String> {
        let explain = |error: serde_json::Error| without_position(&error).replace("`$generation`, ", "");
        let spec: RuleSpec = serde_json::from_str(text).map_err(explain)?;
        let none = BTreeMap::new();
        if spec.lets.len() > LETS_MAX {
            return Err(format!(
                "the let field defines {} values, at most {LETS_MAX} are allowed",
                spec.lets.len()
            ));
        }
        let lets = spec.lets.iter().map(|(name, text)| {
            let read = expression(&format!("let.{name}"), text, &none)?;
            Ok((name.clone(), read))
        });
        let mut lets = lets.collect::<Result<BTreeMap<_, _>, String>>()?;
        if spec.per.is_some() && spec.silent.is_some() {
            lets.insert(SILENT.to_owned(), Expr::member(SILENT));
        }
        let condition = spec.condition.as_deref().filter(|text| !text.trim().is_empty());
        let mut condition = condition.map(|text| expression("where", text, &none)).transpose()?;
        if condition.as_ref().is_some_and(Expr::has_aggregates) {
            return Err("where: filters individual messages; use aggregates such as avg() in raise".to_owned());
        }
        // As a message filter, `device = 'a'` would make all other devices appear silent.
        if let Some(condition) = condition.as_mut().filter(|_| spec.silent.is_some()) {
            condition.replace_device_with_id();
        }
        let (device_filter, message_filter) = condition.map_or((None, None), Expr::split_device_terms);
        let read =
            |key: &str, text: &Option<String>| text.as_ref().map(|text| expression(key, text, &lets)).transpose();
        let (mut raise, mut clear) = (read("raise", &spec.raise)?, read("clear", &spec.clear)?);
        let silent = spec.silent.as_deref();
        let silent_ms = silent
            .map(|text| parse_duration_in_range("silent", text, 10_000, 90 * DAY_MS))
            .transpose()?;
        let per = spec.per.as_deref().map(group).transpose()?;
        match (&raise, silent_ms) {
            _ if per.is_some() => {}
            (None, None) => {
                return Err(
                    "a rule needs an alarm condition, such as raise = \"body.t > 80\" or silent = \"10m\"".to_owned(),
                )
            }
            (Some(_), Some(_)) => return Err("raise and silent cannot be combined; write a rule for each".to_owned()),
            (None, Some(_)) if clear.is_some() || spec.window.is_some() || !lets.is_empty() => {
                return Err(
                    "silent cannot be combined with window, let or clear: any matching event clears the alarm"
                        .to_owned(),
                )
            }
            (None, Some(_)) if spec.hold.is_some() => {
                return Err(
                    "hold cannot be combined with silent, which already sets the duration; remove hold".to_owned(),
                )
            }
            _ => {}
        }
        let mut window = spec
            .window
            .as_ref()
            .map_or(Ok(RuleWindow::None), RuleWindowSpec::parse)?;
        let has_detectors = raise.iter().chain(&clear).chain(lets.values()).any(Expr::has_detectors);
        if has_detectors && (spec.window.is_some() || per.is_some()) {
            return Err("anomaly detectors keep their own history for each device; remove window and per".to_owned());
        }
        if silent_ms.is_none() && !has_detectors {
            for (key, part) in [("raise", &raise), ("clear", &clear)] {
                part.as_ref()
                    .map_or(Ok(()), |part| check_window(key, part, &mut window))?;
            }
        }
        if per.is_some() {
            check_group(
                (&raise, silent_ms.is_some(), window),
                spec.then.iter().chain(&spec.after),
            )?;
        }
        lets.remove(SILENT);
        let mut reported_values: Vec<(String, Expr)> = lets.into_iter().collect();
        if reported_values.is_empty() {
            reported_values = raise.as_ref().map(Expr::facts).unwrap_or_default();
        }
        reported_values.truncate(REPORTED_VALUES_MAX);
        let mut aggregates = Vec::new();
        if has_detectors {
            // The order of the inputs identifies the learned state, so it must not depend on the order of the operands.
            raise
                .iter_mut()
                .chain(&mut clear)
                .for_each(|part| part.collect_aggregate_inputs(&mut aggregates));
            aggregates.sort_by_cached_key(|input| input.expr.to_string());
        }
        for part in [&mut raise, &mut clear].into_iter().flatten() {
            part.collect_aggregate_inputs(&mut aggregates);
        }
        reported_values
            .iter_mut()
            .for_each(|(_, part)| part.collect_aggregate_inputs(&mut aggregates));
        let detection = detector_settings(
            &aggregates,
            message_filter.as_ref(),
            spec.detector,
            spec.history.as_ref(),
            spec.generation,
        )?;
        for AggregateInput { expr, .. } in aggregates.iter().filter(|input| input.is_detected) {
            if reported_values.iter().all(|(_, known)| known != expr) {
                reported_values.push((expr.to_string(), expr.clone()));
            }
        }
        if per.is_some() && aggregates.iter().any(|input| input.has_trend) {
            return Err("predict_linear follows the values of one device; remove per".to_owned());
        }
        let silent = Expr::member(SILENT);
        if per.is_some() && silent_ms.is_some() && aggregates.iter().any(|aggregates| aggregates.expr != silent) {
            return Err(
                "with per and silent, only silent can be aggregated: use share(silent) or sum(silent)".to_owned(),
            );
        }
        let late = spec
            .late
            .as_deref()
            .map(|text| parse_duration_in_range("late", text, 0, DAY_MS));
        let late = late.transpose()?;
        let hold_ms = spec
            .hold
            .map_or(Ok(0), |text| parse_duration_in_range("hold", &text, 0, 30 * DAY_MS))?;
        let time = spec.time.as_deref().map_or(Ok(None), TimeSource::parse)?;
        let reads_telemetry = spec.on == RuleTrigger::Telemetry && silent_ms.is_none();
        if !reads_telemetry && time.as_ref().is_some_and(|source| source.field().is_some()) {
            return Err("time names a field, which needs on = \"telemetry\" and no silent".to_owned());
        }
        let parts = || {
            raise
                .iter()
                .chain(&clear)
                .chain(reported_values.iter().map(|(_, part)| part))
        };
        let uses_previous = parts().any(Expr::uses_previous);
        let late_ms = time.as_ref().map(|_| match window {
            RuleWindow::None if hold_ms == 0 && silent_ms.is_none() => late.unwrap_or(0),
            // The reorder buffer stores only the inputs of aggregates.
            RuleWindow::Last(_) if parts().any(|part| message_value(part).is_some()) => 0,
            _ => late.unwrap_or(LATE_MS_DEFAULT),
        });
        let panes = match window {
            RuleWindow::None | RuleWindow::Session { .. } => 1,
            RuleWindow::Hopping { size_ms, hop_ms } if per.is_some() => {
                (size_ms + late_ms.unwrap_or_default()).div_ceil(hop_ms) + GROUP_EXTRA_PANES
            }
            RuleWindow::Hopping { size_ms, hop_ms } => size_ms / hop_ms,
            RuleWindow::Last(count) => count as u64,
        };
        if panes * aggregates.len() as u64 > ACCUMULATORS_MAX {
            return Err(format!(
                "the window has {panes} panes with {} aggregates each, at most {ACCUMULATORS_MAX} in total are \
                 allowed; use a longer hop or fewer aggregates",
                aggregates.len()
            ));
        }
        let severity = spec.severity.as_deref().map(|text| {
            let known = Severity::ALL.map(Severity::name).join(", ");
            Severity::from_name(text.trim()).ok_or(format!("severity must be one of {known}, not {text:?}"))
        });
        let (then, after) = (actions("then", spec.then)?, actions("after", spec.after)?);
        if (late.is_some() || spec.early.is_some()) && time.is_none() {
            let reason = "late and early require time = \"device\" or a time field";
            return Err(reason.to_owned());
        }
        let runs_at_edge = spec.run_at == RuleLocation::Edge;
        let disables = |action: &RuleAction| matches!(action, RuleAction::Execute(command) if matches!(**command, Command::PatchDevice { .. }));
        if runs_at_edge && (per.is_some() || then.iter().chain(&after).any(disables)) {
            return Err("per and the disable action work only upstream; remove them or run_at".to_owned());
        }
        let mut rule = Self {
            detection,
            reads_fields: false,
            field_paths: Vec::new(),
            name: name.to_owned(),
            revision,
            on: spec.on,
            runs_at_edge,
            device_filter,
            message_filter,
            window,
            aggregates,
            raise,
            clear,
            silent_ms,
            hold_ms,
            severity: severity
                .transpose()?
                .or(detection.map(|_| Severity::Info))
                .unwrap_or_default(),
            latch: spec.latch,
            remind_ms: action::reminder_interval(spec.remind.as_deref(), &then)?,
            shadow: spec.mode == RuleMode::Shadow,
            time: time.filter(|_| reads_telemetry),
            uses_previous,
            late_ms,
            early_ms: parse_duration_in_range("early", spec.early.as_deref().unwrap_or("5m"), 0, DAY_MS)?,
            reported_values,
            per,
            then,
            after,
            quarantined: AtomicBool::new(false),
            undecided: UndecidedCounter::default(),
            predecessors: Vec::new(),
            narrowed_at: Timestamp(0),
            unevaluated: SkipCounters::default(),
        };
        let names = rule.names();
        if names.iter().any(FieldPath::is_conformance) && (runs_at_edge || rule.on != RuleTrigger::Telemetry) {
            return Err("conforms() checks telemetry upstream; remove on and run_at".to_owned());
        }
        rule.field_paths = names
            .iter()
            .filter_map(FieldPath::body_path)
            .filter(|steps| crate::payload::is_field_path(steps))
            .map(<[String]>::to_vec)
            .collect();
        rule.reads_fields = !rule.field_paths.is_empty() || names.iter().any(FieldPath::is_component);
        Ok((spec.mode != RuleMode::Off).then_some(rule))
    }

    /// The names of the values that an alarm reports, each with the path below `body` whose unit it has.
    pub fn reported_fields(&self) -> impl Iterator<Item = (&str, &[String])> {
        self.reported_values
            .iter()
            .filter_map(|(name, expr)| Some((name.as_str(), expr.unit_source()?.body_path()?)))
    }

    /// The statistics of one value of the aggregate with this index.
    pub(super) fn stats(&self, index: usize, at: Timestamp, value: f64) -> RunningStats {
        self.aggregates
            .get(index)
            .map_or_else(|| RunningStats::of(at, value), |input| input.stats(at, value))
    }

    /// The actions that run outside the device's commit, each with its index as in
    /// [`super::PendingNotification::action`].
    pub fn notifications(&self) -> impl Iterator<Item = (usize, &action::NotificationAction)> {
        let all = self.then.iter().chain(&self.after).enumerate();
        all.filter_map(|(index, action)| match action {
            RuleAction::Notify(notification) => Some((index, &**notification)),
            RuleAction::Execute(_) => None,
        })
    }

    /// The tables in which its expressions look up values.
    pub fn table_names(&self) -> BTreeSet<String> {
        let lookups = self.names().into_iter().filter(|name| name.root == NameRoot::Table);
        lookups.filter_map(|name| name.steps.into_iter().next()).collect()
    }

    /// See [`Expr::depends_on_totals`].
    pub fn raises_on_totals(&self) -> bool {
        self.raise.as_ref().is_some_and(Expr::depends_on_totals)
    }

    pub fn detects_anomalies(&self) -> bool {
        self.detection.is_some()
    }

    pub fn is_quarantined(&self) -> bool {
        self.quarantined.load(Ordering::Relaxed)
    }

    pub(super) fn quarantine(&self) {
        self.quarantined.store(true, Ordering::Relaxed);
    }

    /// For a group rule: the window size, the hop, and the delay from the end of a window to its evaluation, in
    /// milliseconds.
    pub(super) fn group_times(&self) -> (u64, u64, u64) {
        let (size_ms, hop_ms) = match (self.window, self.silent_ms) {
            (RuleWindow::Hopping { size_ms, hop_ms }, None) => (size_ms, hop_ms),
            (_, silent_ms) => {
                let interval = (silent_ms.unwrap_or_default() / 10).clamp(GROUP_HOP_MS_MIN, 60_000);
                (interval, interval)
            }
        };
        (
            size_ms,
            hop_ms,
            self.late_ms.unwrap_or_default() + GROUP_EVALUATION_DELAY_MS,
        )
    }

    /// Whether the rule sees all telemetry, so that the device's last telemetry time is also the rule's last input
    /// time.
    pub(super) fn sees_all_telemetry(&self) -> bool {
        self.on == RuleTrigger::Telemetry && self.message_filter.is_none()
    }

    pub(super) fn names(&self) -> Vec<FieldPath> {
        let conditions = [&self.device_filter, &self.message_filter, &self.raise, &self.clear]
            .into_iter()
            .flatten();
        let reported_values = self.reported_values.iter().map(|(_, part)| part);
        let aggregates = self.aggregates.iter().map(|aggregates| &aggregates.expr);
        let names = conditions
            .chain(reported_values)
            .chain(aggregates)
            .flat_map(Expr::names);
        let time = self.time.as_ref().and_then(TimeSource::field).cloned();
        names.chain(self.per.clone()).chain(time).collect()
    }

    /// The body members that `names` refer to. `None` if a name refers to the entire body.
    pub(super) fn body_members(names: &[FieldPath]) -> Option<Vec<String>> {
        let of_body = names
            .iter()
            .filter(|name| name.root == NameRoot::Event && name.steps.first().is_some_and(|step| step == "body"));
        let members: Option<BTreeSet<String>> = of_body.map(|name| name.steps.get(1).cloned()).collect();
        members.map(Vec::from_iter)
    }
}

/// Minimum hop of a group window.
const GROUP_HOP_MS_MIN: u64 = 10_000;
/// Delay between the end of a group window and its evaluation, to allow for clock skew and messages in flight.
const GROUP_EVALUATION_DELAY_MS: u64 = 2_000;
/// Extra panes retained for a group window, because new panes start before the window is evaluated.
pub(super) const GROUP_EXTRA_PANES: u64 = 2;
/// The variable in `share(silent)`: whether a device of the group is inactive.
const SILENT: &str = "silent";

fn group(text: &str) -> Result<FieldPath, String> {
    let mut names = FieldPath::parse_list(text, ExprDialect::Device).map_err(|error| format!("per: {error}"))?;
    match names.pop() {
        Some(name) if names.is_empty() && !name.is_document() && !name.is_search_only() => Ok(name),
        _ => Err("per must be a single device field, such as tags.site".to_owned()),
    }
}

fn check_group<'a>(
    (raise, is_silent, window): (&Option<Expr>, bool, RuleWindow),
    mut actions: impl Iterator<Item = &'a action::ActionSpec>,
) -> Result<(), String> {
    let is_valid = match (raise, is_silent, window) {
        (Some(raise), true, RuleWindow::None | RuleWindow::Last(_)) => raise.has_aggregates(),
        (Some(_), false, RuleWindow::Hopping { hop_ms, .. }) if hop_ms < GROUP_HOP_MS_MIN => {
            return Err("window: the hop of a group window must be at least 10 s".to_owned());
        }
        (Some(_), false, RuleWindow::Hopping { .. }) => true,
        _ => false,
    };
    if !is_valid {
        return Err(
            "per aggregates over many devices: use window = { tumbling = \"5m\" } and raise = \"avg(body.t) > 80\", \
             or silent = \"10m\" and raise = \"share(silent) > 0.2\""
                .to_owned(),
        );
    }
    if actions.any(|action| !action.supports_groups()) {
        Err(
            "a group has no twin and receives no messages; notify a webhook, email, mqtt or kafka destination, or \
         start a job on its devices"
                .to_owned(),
        )
    } else {
        Ok(())
    }
}

/// `None` for a rule without detectors.
fn detector_settings(
    inputs: &[AggregateInput],
    filter: Option<&Expr>,
    kind: Option<DetectorKind>,
    history: Option<&serde_json::Value>,
    generation: Option<u64>,
) -> Result<Option<DetectorSettings>, String> {
    match inputs.iter().filter(|input| input.is_detected).count() {
        0 if history.is_some() => return Err("history needs anomaly(), spike_and_dip() or change_point()".to_owned()),
        0 if kind.is_some() => return Err("detector needs anomaly(), spike_and_dip() or change_point()".to_owned()),
        0 => return Ok(None),
        count if count < inputs.len() => {
            return Err("anomaly detectors cannot be combined with aggregates; write a rule for each".to_owned())
        }
        count if count > DETECTORS_MAX => {
            return Err(format!(
                "the rule has detectors for {count} values, at most {DETECTORS_MAX} are allowed"
            ))
        }
        _ => {}
    }
    let kind = kind.unwrap_or_default();
    let texts: Vec<String> = inputs
        .iter()
        .map(|input| &input.expr)
        .chain(filter)
        .map(Expr::to_string)
        .chain(generation.map(|it| it.to_string()))
        .collect();
    Ok(Some(DetectorSettings {
        inputs: crc32c::crc32c(texts.join("\n").as_bytes()),
        history: kind.history(history)?,
        kind,
    }))
}

/// Rejects single-message values in a time window, and aggregates that need a window but have none.
fn check_window(key: &str, part: &Expr, window: &mut RuleWindow) -> Result<(), String> {
    if *window == RuleWindow::None && part.has_aggregates() {
        if part
            .facts()
            .iter()
            .any(|(_, fact)| fact.has_aggregates() && !fact.needs_two_values())
        {
            return Err(format!(
                "{key}: aggregates such as avg() require a window, such as window = {{ tumbling = \"5m\" }}"
            ));
        }
        *window = RuleWindow::Last(2);
    }
    let is_timed = matches!(window, RuleWindow::Hopping { .. } | RuleWindow::Session { .. });
    match message_value(part).filter(|_| is_timed) {
        Some(text) => Err(format!(
            "{key}: `{text}` is a value of a single message, but the window contains many; write avg({text}), \
             max({text}) or last({text})"
        )),
        None => Ok(()),
    }
}

/// The first value of a message that `part` uses outside of an aggregate.
fn message_value(part: &Expr) -> Option<String> {
    let is_of_message =
        |fact: &Expr| !fact.has_aggregates() && fact.names().iter().any(|name| name.root == NameRoot::Event);
    let found = part.facts().into_iter().find(|(_, fact)| is_of_message(fact));
    found.map(|(text, _)| text)
}

fn actions(key: &str, spec: Vec<action::ActionSpec>) -> Result<Vec<RuleAction>, String> {
    if spec.len() > ACTIONS_MAX {
        return Err(format!(
            "{key} has {} actions, at most {ACTIONS_MAX} are allowed",
            spec.len()
        ));
    }
    let compiled = spec.into_iter().map(action::ActionSpec::compile);
    compiled
        .collect::<Result<_, _>>()
        .map_err(|error| format!("{key}: {error}"))
}

/// Formats a JSON error without its line and column, which refer to generated text.
fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((text, _)) => text.to_owned(),
        None => text,
    }
}
