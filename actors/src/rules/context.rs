//! The evaluation context of a rule: the device's current state, the incoming event, and the window aggregates.

use std::sync::Arc;

use dtdl::DeviceModel;
use serde_json::{json, Value as Json};

use super::rule_set::Tables;
use super::series::RaisingSeries;
use super::telemetry_input::{InputOrigin, TelemetryInput};
use super::AnomalyDetector;
use super::{Rule, RuleTrigger, TenantRules};
use crate::device::{
    device_view, split_model, CloseCause, DeviceState, DeviceView, Event, TwinSection, TwinView, MODEL,
};
use crate::event_time::{TimeError, TimeSource};
use crate::expr::{value_of, Aggregate, AggregateInput, ExprSubject, ExprValue, FieldPath, NameRoot, NotLoaded};
use crate::id::DeviceId;
use crate::sums::RunningStats;
use crate::time::Timestamp;

/// Per-device cache of values that need not be recomputed for each message. It can be dropped at any time.
#[derive(Default)]
pub struct RuleEvalCache(Option<Box<DeviceEvalData>>);

/// The device data that rules can read, apart from its messages.
pub(super) struct DeviceEvalData {
    cache_key: EvalCacheKey,
    pub view: DeviceView,
    model: Option<Arc<DeviceModel>>,
    /// The twin members that rules read, per section, in the order of [`TwinSection::ALL`].
    documents: [Option<Json>; 3],
    /// For each rule, in order: whether it applies to the device.
    pub applicable: Vec<bool>,
    /// For each rule, in order: the device's group.
    pub groups: Vec<Option<Box<str>>>,
    raising: RaisingSeries,
}

/// The cached data is valid as long as this key is unchanged.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct EvalCacheKey {
    rules: u64,
    twin: u64,
    etag: u64,
    enrolled: Option<Timestamp>,
    connected: bool,
}

impl RuleEvalCache {
    /// Whether nothing is cached yet.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether the cache was built for these rules.
    pub(super) fn is_current_for(&self, rules: &TenantRules) -> bool {
        self.0
            .as_ref()
            .is_some_and(|cached| cached.cache_key.rules == rules.version)
    }

    /// The device's model, if the tenant has uploaded it.
    pub(super) fn model(
        &mut self,
        id: &DeviceId,
        state: &DeviceState,
        rules: &TenantRules,
    ) -> Option<Arc<DeviceModel>> {
        if rules.schemas.models.is_empty() {
            return None;
        }
        self.get_or_refresh(id, state, rules)?.model.clone()
    }

    /// Returns the cached device data, refreshed if stale. `None` if the device is not registered.
    pub(super) fn get_or_refresh(
        &mut self,
        id: &DeviceId,
        state: &DeviceState,
        rules: &TenantRules,
    ) -> Option<&DeviceEvalData> {
        let registration = state.registration.as_ref()?;
        let cache_key = EvalCacheKey {
            rules: rules.version,
            twin: state.twin.version,
            etag: registration.etag,
            enrolled: registration.enrolled.as_ref().map(|enrolled| enrolled.last_at),
            connected: state.session.as_deref().is_some_and(|session| session.connected),
        };
        if self.0.as_ref().is_none_or(|cached| cached.cache_key != cache_key) {
            let mut data = DeviceEvalData::new(cache_key, device_view(id, state)?, state, rules);
            if let Some(previous) = self.0.take().filter(|it| it.cache_key.rules == rules.version) {
                data.raising = previous.raising;
            }
            self.0 = Some(Box::new(data));
        }
        self.0.as_deref()
    }

    pub(super) fn raising_series(&mut self) -> Option<&mut RaisingSeries> {
        self.0.as_deref_mut().map(|cached| &mut cached.raising)
    }
}

impl DeviceEvalData {
    fn new(cache_key: EvalCacheKey, view: DeviceView, state: &DeviceState, rules: &TenantRules) -> Self {
        let document = |section: TwinSection| {
            let json = state.twin.section(section).json.as_deref();
            let json = json.filter(|_| rules.members.has(section));
            Some(
                json.and_then(|json| rules.members.read(section, json.as_bytes()).ok())
                    .unwrap_or_default(),
            )
        };
        let models = &rules.schemas.models;
        let reported = state
            .twin
            .section(TwinSection::Reported)
            .json
            .as_deref()
            .filter(|_| !models.is_empty());
        let cached = Self {
            model: reported.and_then(|json| models.get(&split_model(json).1?)),
            cache_key,
            view,
            documents: TwinSection::ALL.map(document),
            applicable: Vec::new(),
            groups: Vec::new(),
            raising: RaisingSeries::default(),
        };
        cached.with_applicable_rules(rules)
    }

    fn with_applicable_rules(mut self, rules: &TenantRules) -> Self {
        let context = EvalContext {
            subject: EvalSubject::Device(&self),
            input: None,
            sums: &[],
            detectors: &[],
            tables: &rules.tables,
        };
        let applies = |of: &crate::expr::Expr| of.matches(&context) == Ok(true);
        let applicable = rules
            .all
            .iter()
            .map(|rule| rule.device_filter.as_ref().is_none_or(applies));
        let applicable: Vec<bool> = applicable.collect();
        let group = |name: &FieldPath| match context.value(name) {
            Ok(ExprValue::Null) | Err(_) => None,
            Ok(ExprValue::Text(text)) => Some(text.as_ref().into()),
            Ok(value) => Some(value.to_json().into()),
        };
        let groups = rules.all.iter().map(|rule| rule.per.as_ref().and_then(group));
        let groups: Vec<Option<Box<str>>> = groups.collect();
        let is_counted = |(index, applicable): (usize, bool)| {
            applicable && (rules.all[index].per.is_none() || groups[index].is_some())
        };
        self.applicable = applicable.into_iter().enumerate().map(is_counted).collect();
        self.groups = groups;
        self
    }
}

/// The ids of the actors that represent the groups of which the device is a member now.
pub fn groups_of(rules: &TenantRules, view: DeviceView, twin: &TwinView) -> Vec<DeviceId> {
    let document = |section: TwinSection| {
        let mut document = serde_json::from_str(&twin.sections[section as usize].json).unwrap_or_default();
        if let (TwinSection::Reported, Json::Object(members), Some(model)) = (section, &mut document, &twin.model) {
            members.insert(MODEL.to_owned(), model.as_str().into());
        }
        Some(document)
    };
    let device = DeviceEvalData {
        cache_key: EvalCacheKey::default(),
        view,
        model: None,
        documents: TwinSection::ALL.map(document),
        applicable: Vec::new(),
        groups: Vec::new(),
        raising: RaisingSeries::default(),
    };
    let device = device.with_applicable_rules(rules);
    let all = rules.all.iter().zip(&device.groups).zip(&device.applicable);
    all.filter(|(_, is_applicable)| **is_applicable)
        .filter_map(|((rule, group), _)| Some(super::group_id(&rule.name, group.as_deref()?)))
        .collect()
}

/// An event that rules evaluate: telemetry, or a twin, session or message change.
#[allow(clippy::large_enum_variant)] // a box would cost every message an allocation
pub(super) enum RuleInput<'a> {
    Telemetry(TelemetryInput<'a>),
    Other(Json),
}

impl<'a> RuleInput<'a> {
    /// Returns `None` for events that rules do not evaluate. Field names match those of live events.
    pub fn from_event(
        event: &'a Event,
        rules: &'a TenantRules,
        origin: InputOrigin<'_>,
    ) -> Option<(RuleTrigger, Self)> {
        let session = |change: &str, extra: Json| {
            let mut json = json!({ "kind": "session", "change": change });
            if let (Json::Object(json), Json::Object(extra)) = (&mut json, extra) {
                json.extend(extra);
            }
            Some((RuleTrigger::Session, Self::Other(json)))
        };
        let message = |change: &str, number: u64| {
            let json = json!({ "kind": "message", "change": change, "number": number });
            Some((RuleTrigger::Message, Self::Other(json)))
        };
        match event {
            Event::TelemetryRecorded(recorded) => Some((
                RuleTrigger::Telemetry,
                Self::Telemetry(TelemetryInput::new(recorded, rules, origin)),
            )),
            Event::TwinSectionChanged(change) => {
                let body: Json = serde_json::from_str(&change.json).unwrap_or_default();
                let (section, version) = (change.section.name(), change.section_version);
                let json = json!({ "kind": "twin", "section": section, "section_version": version, "body": body });
                Some((RuleTrigger::Twin, Self::Other(json)))
            }
            Event::SessionOpened(opened) => session("connected", json!({ "node": opened.gateway.node })),
            Event::SessionResumed { gateway, .. } => session("resumed", json!({ "node": gateway.node })),
            Event::SessionExpired { .. } => session("expired", json!({})),
            Event::SessionClosed { cause, .. } => {
                let cause = match cause {
                    CloseCause::Graceful { .. } | CloseCause::Goodbye { with_will: false, .. } => "graceful",
                    CloseCause::Goodbye { .. } | CloseCause::Abrupt => "abrupt",
                    CloseCause::GatewayLost => "gateway-lost",
                };
                session("disconnected", json!({ "cause": cause }))
            }
            Event::MessageQueued(queued) => {
                let (number, id) = (queued.number, &queued.message.id);
                let json = json!({ "kind": "message", "change": "queued", "number": number, "message_id": id });
                Some((RuleTrigger::Message, Self::Other(json)))
            }
            Event::MessageSent { number, .. } => message("sent", *number),
            Event::MessageEnded { number, outcome, .. } => message(outcome.name(), *number),
            _ => None,
        }
    }

    /// The event time for a rule; `None` if the ingestion time applies.
    pub fn event_time(&self, rule: &Rule) -> Result<Option<Timestamp>, TimeError> {
        match (self, &rule.time) {
            // Metrics are sampled separately, so a later message can have an earlier time.
            (Self::Telemetry(input), Some(source @ TimeSource::Device)) => {
                let since = input.complete_since(rule).unwrap_or_default();
                Ok(input.event_time(source)?.map(|at| at.max(since)))
            }
            (Self::Telemetry(input), Some(source)) => input.event_time(source),
            _ => Ok(None),
        }
    }

    /// The value at the path `steps`.
    pub fn value(&self, steps: &[String]) -> ExprValue<'_> {
        match self {
            Self::Telemetry(input) => input.value(steps),
            Self::Other(json) => ExprValue::of_json(crate::expr::lookup(json, steps)),
        }
    }

    pub fn telemetry(&self) -> Option<&TelemetryInput<'a>> {
        match self {
            Self::Telemetry(input) => Some(input),
            Self::Other(_) => None,
        }
    }

    /// See [`TelemetryInput::readings`].
    pub fn readings(&self) -> Vec<RuleInput<'_>> {
        match self {
            Self::Telemetry(input) => input.readings().into_iter().map(RuleInput::Telemetry).collect(),
            Self::Other(_) => Vec::new(),
        }
    }

    /// See [`TelemetryInput::components`].
    pub fn components(&self) -> Vec<RuleInput<'_>> {
        match self {
            Self::Telemetry(input) => input.components().into_iter().map(RuleInput::Telemetry).collect(),
            Self::Other(_) => Vec::new(),
        }
    }
}

/// The subject of an evaluation.
#[derive(Clone, Copy)]
pub(super) enum EvalSubject<'a> {
    Device(&'a DeviceEvalData),
    /// A group: the grouping field and the value that its devices share.
    Group(Option<&'a FieldPath>, &'a str),
}

pub(super) struct EvalContext<'a> {
    pub subject: EvalSubject<'a>,
    pub input: Option<&'a RuleInput<'a>>,
    /// In the order of the rule's aggregates.
    pub sums: &'a [Option<RunningStats>],
    /// Instead of `sums`, in the same order.
    pub detectors: &'a [AnomalyDetector],
    pub tables: &'a Tables,
}

impl ExprSubject for EvalContext<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        let input = |steps: &[String]| self.input.map_or(ExprValue::Null, |input| input.value(steps));
        match (name.root, name.steps.as_slice()) {
            (NameRoot::Event, [first]) if first == "device" => {
                let EvalSubject::Device(cached) = self.subject else {
                    return Ok(ExprValue::Null);
                };
                Ok(ExprValue::of_text(Some(cached.view.id.as_str())))
            }
            (NameRoot::Event, steps) => Ok(input(steps)),
            (NameRoot::Table, [table, column]) => {
                let Some(table) = self.tables.get(table) else {
                    return Ok(ExprValue::Null);
                };
                let key = table.key.as_ref().map(|key| self.of_device(key));
                Ok(table.value(key.transpose()?.as_ref(), column))
            }
            _ => self.of_device(name),
        }
    }

    fn aggregate(&self, aggregate: Aggregate, at: usize) -> ExprValue<'_> {
        match self.detectors.get(at) {
            Some(detector) => aggregate.of_detector(detector),
            None => aggregate.evaluate(self.sums.get(at).and_then(Option::as_ref)),
        }
    }
}

impl EvalContext<'_> {
    /// The number that the input adds to a window or a detector.
    pub fn new_value(&self, aggregate: &AggregateInput) -> Option<f64> {
        match self.input {
            Some(RuleInput::Telemetry(input)) if input.repeats(&aggregate.expr) => None,
            _ => aggregate.value(self).ok().flatten(),
        }
    }

    fn of_device(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        match self.subject {
            EvalSubject::Device(cached) => value_of(&cached.view, &cached.documents, name),
            EvalSubject::Group(group_field, group) if group_field == Some(name) => Ok(ExprValue::of_text(Some(group))),
            EvalSubject::Group(..) => Ok(ExprValue::Null),
        }
    }
}
