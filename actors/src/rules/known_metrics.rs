//! The last known values of a device's Sparkplug B metrics, with which rules complete a reading
//! (`docs/internals/adr/0158`).
//!
//! The stored types require [`crate::level::Level::PROFILES`], and the order of variants and fields is their format.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::context::EvalContext;
use super::{Rule, RuleTrigger};
use crate::device::TelemetryMessage;
use crate::edge::ReadingPosition;
use crate::expr::{lookup, ExprSubject, ExprValue, FieldPath, NotLoaded};
use crate::payload::sparkplug::{self, BirthTable};
use crate::payload::SenmlReading;
use crate::sums::RunningStats;
use crate::time::Timestamp;
use crate::wire::codec::FieldReader;

/// Further metrics of a device stay unknown.
const KNOWN_BYTES_MAX: usize = 1 << 20;
/// What a metric counts in addition to the JSON of a text or an array.
const METRIC_BYTES: usize = 80;
/// A value with longer JSON is kept as NULL.
const VALUE_BYTES_MAX: usize = 256;
/// The initial capacity of a reading.
const USUAL_VALUES: usize = 16;

/// The values since the latest birth. It has all metrics, because a later rule may name one that never changes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KnownMetrics {
    /// By the hash of the path. Each member of a template has its own entry.
    values: BTreeMap<u64, KnownMetric>,
    bytes: usize,
}

/// The current values in one message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MetricReport {
    is_birth: bool,
    /// Set if the device's edge may upload its messages in another order.
    position: Option<ReadingPosition>,
    /// Oldest first. Each has at least one value.
    readings: Vec<ReportedReading>,
}

/// Every replica decodes these for each message, so they are lists and not maps.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct ReportedReading {
    at: Timestamp,
    values: Vec<(u64, StoredMetricValue)>,
}

/// For each path that rules name: its value before a message, followed by its values in the message.
pub(super) struct MetricHistory(BTreeMap<Vec<String>, Vec<MetricVersion>>);

pub(super) struct MetricVersion {
    /// The index of the first reading to which it applies.
    from: usize,
    pub at: Timestamp,
    pub value: Json,
    /// It is from a later message, which has overtaken this one.
    pub is_newer: bool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct KnownMetric {
    at: Timestamp,
    value: StoredMetricValue,
    position: Option<ReadingPosition>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum StoredMetricValue {
    /// Parsing its text could change the last digit.
    Float(f64),
    Json(Box<str>),
    Integer(i64),
    Boolean(bool),
}

/// A device whose body consists of known values.
struct KnownMetricsSubject<'a> {
    values: BTreeMap<&'a [String], Json>,
    context: &'a EvalContext<'a>,
}

impl KnownMetrics {
    /// The approximate size in memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn apply(&mut self, report: &MetricReport) {
        if report.is_birth {
            self.values.retain(|_, known| known.is_newer_than(report.position));
            self.bytes = self.values.values().map(|known| known.value.bytes()).sum();
        }
        for ReportedReading { at, values } in &report.readings {
            for (key, value) in values {
                let (at, value, position) = (*at, value.clone(), report.position);
                self.set(*key, KnownMetric { at, value, position });
            }
        }
    }

    fn set(&mut self, key: u64, new: KnownMetric) {
        let entry = self.values.entry(key);
        if let Entry::Occupied(known) = &entry {
            if known.get().is_newer_than(new.position) {
                return;
            }
            self.bytes -= known.get().value.bytes();
        }
        let fits = self.bytes + new.value.bytes() <= KNOWN_BYTES_MAX;
        self.bytes += if fits { new.value.bytes() } else { 0 };
        match (entry, fits.then_some(new)) {
            (Entry::Occupied(mut known), Some(new)) => *known.get_mut() = new,
            (Entry::Occupied(known), None) => _ = known.remove(),
            (Entry::Vacant(unknown), Some(new)) => _ = unknown.insert(new),
            (Entry::Vacant(_), None) => {}
        }
    }

    /// Gives each aggregate that has no value in the window that ends at `end` the value that has held throughout it.
    /// Returns whether there was such an aggregate.
    pub(super) fn fill_window(
        &self,
        rule: &Rule,
        context: &EvalContext<'_>,
        end: Timestamp,
        sums: &mut [Option<RunningStats>],
    ) -> bool {
        if rule.on != RuleTrigger::Telemetry || sums.iter().all(Option::is_some) {
            return false;
        }
        let mut values = BTreeMap::new();
        for path in &rule.field_paths {
            let known = self.get(path, None).filter(|it| rule.time.is_none() || it.at < end);
            values.extend(known.map(|it| (path.as_slice(), it.value)));
        }
        let subject = KnownMetricsSubject { values, context };
        let filter = rule.message_filter.as_ref();
        if filter.is_some_and(|filter| filter.matches(&subject) != Ok(true)) {
            return false;
        }
        let mut is_filled = false;
        for (aggregate, stats) in rule.aggregates.iter().zip(sums) {
            let names = aggregate.expr.names();
            let mut paths = names.iter().filter_map(FieldPath::body_path);
            if stats.is_none() && paths.any(|path| subject.values.contains_key(path)) {
                let value = aggregate.value(&subject).ok().flatten();
                *stats = value.map(|value| RunningStats::unchanged(end, value));
                is_filled |= stats.is_some();
            }
        }
        is_filled
    }

    /// The value at a path below `body`, for a message at `position`. The path may lead into an array.
    fn get(&self, path: &[String], position: Option<ReadingPosition>) -> Option<MetricVersion> {
        let mut key = 0;
        let prefixes = path.iter().enumerate().filter_map(|(index, step)| {
            key = xxh3_64_with_seed(step.as_bytes(), key);
            Some((self.values.get(&key)?, &path[index + 1..]))
        });
        let (known, rest) = prefixes.max_by_key(|(known, _)| known.at)?;
        let value = match &known.value {
            StoredMetricValue::Float(number) => Json::from(*number),
            StoredMetricValue::Integer(number) => Json::from(*number),
            StoredMetricValue::Boolean(flag) => Json::from(*flag),
            StoredMetricValue::Json(text) => serde_json::from_str(text).unwrap_or_default(),
        };
        Some(MetricVersion {
            from: 0,
            at: known.at,
            value: lookup(&value, rest).cloned().unwrap_or_default(),
            is_newer: known.is_newer_than(position),
        })
    }
}

impl MetricReport {
    /// `now` is the time of the readings that have none.
    pub(super) fn new(
        readings: &[SenmlReading],
        is_birth: bool,
        position: Option<ReadingPosition>,
        now: Timestamp,
    ) -> Self {
        let current = readings.iter().filter(|reading| !reading.is_historical);
        let reported = current.map(|reading| {
            let mut reported = ReportedReading {
                at: reading.time.unwrap_or(now),
                values: Vec::with_capacity(reading.body.as_object().map_or(0, |members| members.len())),
            };
            reported.add(0, &reading.body);
            reported
        });
        Self {
            is_birth,
            position,
            readings: reported.filter(|it| !it.values.is_empty()).collect(),
        }
    }

    /// The report of a data message, without decoding it to JSON. `None` if it must be decoded.
    pub(crate) fn of_scalars(
        message: &TelemetryMessage,
        birth: &BirthTable,
        position: Option<ReadingPosition>,
        now: Timestamp,
    ) -> Option<Self> {
        let mut readings = Vec::<ReportedReading>::new();
        sparkplug::visit_scalars(message, birth, |time, name, value| {
            let at = time.unwrap_or(now);
            let value = (xxh3_64_with_seed(name.as_bytes(), 0), StoredMetricValue::of(&value));
            match readings.last_mut().filter(|last| last.at == at) {
                Some(last) => last.values.push(value),
                None => {
                    let mut values = Vec::with_capacity(USUAL_VALUES);
                    values.push(value);
                    readings.push(ReportedReading { at, values });
                }
            }
        })?;
        Some(Self {
            is_birth: false,
            position,
            readings,
        })
    }

    /// Decodes a stored report into the allocations of this one. On `None`, the report may be partially overwritten, and
    /// the caller must use the generic decoder.
    pub fn read_in_place(&mut self, fields: &mut FieldReader<'_>) -> Option<()> {
        self.is_birth = fields.flag()?;
        self.position = fields.optional(|_| None)?;
        let count = fields.number::<usize>().filter(|count| *count <= fields.0.len())?;
        self.readings.resize_with(count, ReportedReading::default);
        for ReportedReading { at, values } in &mut self.readings {
            *at = Timestamp(fields.number()?);
            values.clear();
            for _ in 0..fields.number::<usize>()? {
                values.push((fields.number()?, StoredMetricValue::read(fields)?));
            }
        }
        Some(())
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_birth && self.readings.is_empty()
    }
}

impl ReportedReading {
    fn add(&mut self, key: u64, value: &Json) {
        let Json::Object(members) = value else {
            return self.values.push((key, StoredMetricValue::of(value)));
        };
        for (name, member) in members {
            self.add(xxh3_64_with_seed(name.as_bytes(), key), member);
        }
    }
}

impl MetricHistory {
    /// `report` was made from `readings` at `now`, and is not yet applied to `known`.
    pub fn new(
        known: &KnownMetrics,
        (report, readings): (&MetricReport, &[SenmlReading]),
        paths: &BTreeSet<Vec<String>>,
        now: Timestamp,
    ) -> Self {
        let mut history = BTreeMap::new();
        for path in paths {
            let before = known.get(path, report.position);
            let is_overtaken = before.as_ref().is_some_and(|it| it.is_newer);
            let mut versions = Vec::from_iter(before.filter(|_| is_overtaken || !report.is_birth));
            for (index, reading) in readings.iter().enumerate() {
                let is_current = !is_overtaken && !reading.is_historical;
                let Some(value) = reported(&reading.body, path).filter(|_| is_current) else {
                    continue;
                };
                // The values of a birth hold together, whenever each has last changed.
                let is_initial = report.is_birth && versions.is_empty();
                versions.push(MetricVersion {
                    from: if is_initial { 0 } else { index },
                    at: reading.time.unwrap_or(now),
                    value: value.clone(),
                    is_newer: false,
                });
            }
            if !versions.is_empty() {
                history.insert(path.clone(), versions);
            }
        }
        Self(history)
    }

    /// The value at `path` as of the reading with this index.
    pub fn get(&self, path: &[String], index: usize) -> Option<&MetricVersion> {
        let versions = self.0.get(path)?;
        versions[..versions.partition_point(|it| it.from <= index)].last()
    }
}

impl KnownMetric {
    fn is_newer_than(&self, position: Option<ReadingPosition>) -> bool {
        // An edge without a clock would otherwise stay behind the last direct connection forever.
        let is_comparable = |(other, own): &(ReadingPosition, ReadingPosition)| other.at.is_some() || own.seq.is_some();
        let both = position.zip(self.position).filter(is_comparable);
        both.is_some_and(|(other, own)| other.precedes(&own, Timestamp(0)))
    }
}

impl StoredMetricValue {
    fn of(value: &Json) -> Self {
        if let Some(number) = value.as_f64().filter(|_| value.is_f64()) {
            return Self::Float(number);
        }
        if let Some(scalar) = value.as_i64().map(Self::Integer).or(value.as_bool().map(Self::Boolean)) {
            return scalar;
        }
        let text = Some(value.to_string()).filter(|text| text.len() <= VALUE_BYTES_MAX);
        Self::Json(text.as_deref().unwrap_or("null").into())
    }

    fn read(fields: &mut FieldReader<'_>) -> Option<Self> {
        Some(match fields.number::<u32>()? {
            0 => Self::Float(f64::from_le_bytes(*fields.0.split_off(..8)?.first_chunk()?)),
            1 => Self::Json(fields.text()?.into()),
            2 => {
                let zigzag: u64 = fields.number()?;
                Self::Integer((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
            }
            3 => Self::Boolean(fields.flag()?),
            _ => return None,
        })
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Float(_) | Self::Integer(_) | Self::Boolean(_) => METRIC_BYTES,
            Self::Json(text) => METRIC_BYTES + text.len(),
        }
    }
}

impl ExprSubject for KnownMetricsSubject<'_> {
    fn value(&self, name: &FieldPath) -> Result<ExprValue<'_>, NotLoaded> {
        match name.body_path() {
            Some(path) => Ok(ExprValue::of_json(self.values.get(path))),
            None => self.context.value(name),
        }
    }
}

/// `None` if the reading leaves the path unchanged. A template is reported member by member, and an array as a whole.
fn reported<'a>(value: &'a Json, path: &[String]) -> Option<&'a Json> {
    match (value, path) {
        (Json::Object(members), [first, rest @ ..]) => reported(members.get(first)?, rest),
        _ => Some(lookup(value, path).unwrap_or(&Json::Null)),
    }
}
