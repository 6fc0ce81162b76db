//! A telemetry message as rules see it. Its payload is decoded at most once, and only as far as needed.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;

use dtdl::DeviceModel;

use super::definition::RuleWindow;
use super::known_metrics::{MetricHistory, MetricVersion};
use super::{KnownMetrics, MetricReport, Rule, TenantRules};
use crate::device::TelemetryRecorded;
use crate::edge::ReadingPosition;
use crate::event_time::{TimeError, TimeSource};
use crate::expr::{Expr, ExprNumber, ExprValue, FieldPath, ParsedBody, COMPONENT, CONFORMS};
use crate::id::DeviceId;
use crate::payload::sparkplug::BirthTable;
use crate::payload::{component_of, lookup_in_component, PayloadFormat, PayloadItem, SenmlReading};
use crate::time::Timestamp;

pub(super) struct TelemetryInput<'a> {
    pub recorded: &'a TelemetryRecorded,
    stored_at: Timestamp,
    format: PayloadFormat<'a>,
    model: Option<Arc<DeviceModel>>,
    members: Option<&'a [String]>,
    body: OnceCell<ParsedBody>,
    /// Replaces the body.
    reading: Option<PayloadItem<'a>>,
    /// The readings that have the time of `reading`, which is the first of them.
    components: &'a [SenmlReading],
    /// For one of [`Self::components`]: all of them.
    siblings: &'a [SenmlReading],
    /// For Sparkplug B: supplies the metrics that `reading` lacks.
    history: Option<Rc<MetricHistory>>,
    /// The position of `reading` in its message.
    index: usize,
    /// See [`Self::brought_up_to_date`].
    pub is_up_to_date: bool,
}

/// Where and when the events of a commit happened.
pub(super) struct InputOrigin<'a> {
    pub device: &'a DeviceId,
    pub model: Option<Arc<DeviceModel>>,
    pub at: Timestamp,
}

impl<'a> TelemetryInput<'a> {
    pub fn new(recorded: &'a TelemetryRecorded, rules: &'a TenantRules, origin: InputOrigin<'_>) -> Self {
        Self {
            recorded,
            stored_at: origin.at,
            format: rules
                .schemas
                .decoders
                .format_of_stored(origin.device.as_str(), &recorded.telemetry, recorded.will),
            members: rules
                .body
                .as_deref()
                .filter(|_| origin.model.is_none() && component_of(&recorded.telemetry).is_none()),
            model: origin.model,
            body: OnceCell::new(),
            reading: None,
            components: &[],
            siblings: &[],
            history: None,
            index: 0,
            is_up_to_date: false,
        }
    }

    /// Completes the readings of a Sparkplug B birth or data message from `known`. Returns what the message changes.
    pub fn track_metrics(
        &mut self,
        known: &KnownMetrics,
        rules: &TenantRules,
        position: Option<ReadingPosition>,
    ) -> Option<MetricReport> {
        let is_birth = match (self.format, self.recorded.telemetry.stream.as_str()) {
            (PayloadFormat::Sparkplug, "NBIRTH" | "DBIRTH") => true,
            (PayloadFormat::Sparkplug, "NDATA" | "DDATA") => false,
            _ => return None,
        };
        let readings: &[SenmlReading] = match self.body() {
            ParsedBody::Whole(pack) => &pack.readings,
            _ => &[],
        };
        let report = MetricReport::new(readings, is_birth, position, self.stored_at);
        let history = MetricHistory::new(known, (&report, readings), &rules.field_paths, self.stored_at);
        self.history = Some(Rc::new(history));
        (!report.is_empty()).then_some(report)
    }

    /// What [`Self::track_metrics`] returns for a data message, at a lower cost, but without completing the readings.
    /// `None` if the message must be decoded.
    pub fn report_scalars(&self, birth: &BirthTable, position: Option<ReadingPosition>) -> Option<MetricReport> {
        let message = &self.recorded.telemetry;
        match (self.format, message.stream.as_str()) {
            (PayloadFormat::Sparkplug, "NDATA" | "DDATA") => {
                MetricReport::of_scalars(message, birth, position, self.stored_at).filter(|it| !it.is_empty())
            }
            _ => None,
        }
    }

    /// Whether the rule knows some of its metrics, and this reading reports only others.
    pub fn is_unrelated_to(&self, rule: &Rule) -> bool {
        self.has_known_metrics()
            && rule.field_paths.iter().any(|path| self.known(path).is_some())
            && !rule.field_paths.iter().any(|path| self.has_field(path))
    }

    /// Whether all metrics of an aggregate's input are from earlier readings, so that its value has been counted.
    pub fn repeats(&self, input: &Expr) -> bool {
        if !self.has_known_metrics() {
            return false;
        }
        let names = input.names();
        let mut paths = names.iter().filter_map(FieldPath::body_path).peekable();
        paths.peek().is_some() && !paths.any(|path| self.has_field(path))
    }

    /// `false` for a whole message, to which the known values are not added.
    pub fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    pub fn has_known_metrics(&self) -> bool {
        self.history.is_some()
    }

    /// For a condition on several metrics, one of which has overtaken this reading on its way from an edge: the input
    /// with the newest value of each. The overtaking reading was evaluated without this one, so its result is void.
    pub fn brought_up_to_date(&self, rule: &Rule) -> Option<TelemetryInput<'a>> {
        let paths = &rule.field_paths;
        let is_needed = self.has_known_metrics()
            && paths.iter().any(|path| self.known(path).is_some_and(|it| it.is_newer))
            && paths.iter().any(|path| *path != paths[0])
            && rule.window == RuleWindow::None
            && rule.time.is_none()
            && rule.detection.is_none();
        is_needed.then(|| TelemetryInput {
            model: self.model.clone(),
            body: OnceCell::new(),
            history: self.history.clone(),
            is_up_to_date: true,
            ..*self
        })
    }

    /// The earliest time at which all metrics of a rule without a window had their values.
    pub fn complete_since(&self, rule: &Rule) -> Option<Timestamp> {
        if !self.has_known_metrics() || rule.window != RuleWindow::None {
            return None;
        }
        let known = rule.field_paths.iter().filter_map(|path| self.known(path));
        known.filter(|it| !it.is_newer).map(|it| it.at).max()
    }

    fn known(&self, path: &[String]) -> Option<&MetricVersion> {
        self.history.as_ref()?.get(path, self.index)
    }

    /// One input for each time of a SenML pack, with its first component; empty for other messages.
    pub fn readings(&self) -> Vec<TelemetryInput<'_>> {
        let Some(ParsedBody::Whole(pack)) = self.format.has_readings().then(|| self.body()) else {
            return Vec::new();
        };
        let times = pack.readings.chunk_by(|_, next| next.is_continuation());
        let inputs = times.enumerate().map(|(index, all)| TelemetryInput {
            history: self.history.clone().filter(|_| !all[0].is_historical),
            index,
            ..self.of_readings(all, &pack.body)
        });
        inputs.collect()
    }

    /// For one of [`Self::readings`]: an input for each component of its time. Empty if there is only one.
    pub fn components(&self) -> Vec<TelemetryInput<'_>> {
        match self.reading {
            Some(PayloadItem::Reading(_, pack)) if self.components.len() > 1 => {
                let each = self.components.chunks(1);
                each.map(|one| self.of_readings(one, pack)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether the message has a reading of this component for the same time.
    pub fn has_sibling(&self, component: &str) -> bool {
        let mut siblings = self.siblings.iter();
        siblings.any(|it| it.component.as_deref() == Some(component))
    }

    /// See [`SenmlReading::is_historical`].
    pub fn is_historical(&self) -> bool {
        self.components.first().is_some_and(|reading| reading.is_historical)
    }

    /// Whether its SenML reading has a field at the path below `body`.
    pub fn has_field(&self, steps: &[String]) -> bool {
        let component = component_of(&self.recorded.telemetry);
        lookup_in_component(component, steps, |steps| self.reading?.get(steps)).is_some()
    }

    fn of_readings<'r>(&'r self, components: &'r [SenmlReading], pack: &'r serde_json::Value) -> TelemetryInput<'r> {
        TelemetryInput {
            recorded: self.recorded,
            stored_at: self.stored_at,
            format: self.format,
            model: self.model.clone(),
            members: self.members,
            body: OnceCell::new(),
            reading: components.first().map(|first| PayloadItem::Reading(first, pack)),
            components,
            siblings: self.components,
            history: None,
            index: 0,
            is_up_to_date: false,
        }
    }

    /// Counts the message if it cannot be decoded or contradicts its device's model.
    pub fn count_problems<'t>(&self, tenant: impl Fn() -> &'t str) {
        let is_undecodable = self.format.is_undecodable(&self.recorded.telemetry);
        if is_undecodable.unwrap_or_else(|| matches!(self.body(), ParsedBody::Invalid)) {
            metrics::counter!("holdfast_decode_errors_total", "tenant" => tenant().to_owned(), "format" => self.format.name()).increment(1);
        }
        if let Some(model) = self.model.as_ref().filter(|_| self.conforms() == Some(false)) {
            metrics::counter!("holdfast_model_mismatches_total", "tenant" => tenant().to_owned(), "model" => model.id.clone()).increment(1);
        }
    }

    pub fn event_time(&self, source: &TimeSource) -> Result<Option<Timestamp>, TimeError> {
        match (source, self.reading.and_then(PayloadItem::time)) {
            (TimeSource::Device, Some(at)) => Ok(Some(at)),
            _ => source.read(&self.recorded.telemetry, |name| self.value(&name.steps)),
        }
    }

    pub fn value(&self, steps: &[String]) -> ExprValue<'_> {
        let telemetry = &self.recorded.telemetry;
        match steps {
            [first, rest @ ..] if first == "body" => {
                ExprValue::of_json(lookup_in_component(component_of(telemetry), rest, |rest| {
                    match (self.reading, self.known(rest)) {
                        (Some(_), Some(known)) if self.is_up_to_date => Some(&known.value),
                        (Some(reading), known) => reading.get(rest).or(known.map(|it| &it.value)),
                        (None, _) => self.body().get(self.members, rest),
                    }
                }))
            }
            [first] => match first.as_str() {
                "kind" => ExprValue::of_text(Some("telemetry")),
                "stream" => ExprValue::of_text(Some(&telemetry.stream)),
                "content_type" => ExprValue::of_text(telemetry.content_type.as_deref()),
                "message_id" => ExprValue::of_text(telemetry.message_id.as_deref()),
                "seq" => ExprValue::Number(ExprNumber::Integer(i128::from(self.recorded.seq))),
                COMPONENT => ExprValue::of_text(match self.reading {
                    Some(reading) => reading.component(telemetry),
                    None => component_of(telemetry),
                }),
                CONFORMS => self.conforms().map_or(ExprValue::Null, ExprValue::Bool),
                _ => ExprValue::Null,
            },
            [first, name] if first == "properties" => {
                let property = telemetry.properties.iter().find(|(known, _)| known == name);
                ExprValue::of_text(property.map(|(_, value)| value.as_str()))
            }
            _ => ExprValue::Null,
        }
    }

    fn body(&self) -> &ParsedBody {
        self.body
            .get_or_init(|| ParsedBody::read(self.members, self.format, &self.recorded.telemetry, self.stored_at))
    }

    /// `None` without a model, and for a will message.
    fn conforms(&self) -> Option<bool> {
        let model = self.model.as_ref().filter(|_| !self.recorded.will)?;
        let conforms = |body| model.conforms(component_of(&self.recorded.telemetry), body);
        Some(match self.reading {
            Some(reading) => conforms(reading.body()),
            None => {
                matches!(self.body(), ParsedBody::Whole(payload) if payload.items().all(|item| conforms(item.body())))
            }
        })
    }
}
