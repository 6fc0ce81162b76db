//! Validates a chart request.

use std::ops::Range;

use actors::expr::{Expr, ExprDialect, FieldPath};
use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::time_zone::TimeZone;
use actors::wire::duration;
use node_api::charts::{ChartAggregate, ChartRequest, ChartTime};

use crate::buckets::{ChartBuckets, POINTS_MAX};
use crate::ChartError;

const DEVICES_MAX: usize = 50;
const FIELDS_MAX: usize = 64;
const POINTS_DEFAULT: usize = 200;
const LINES_DEFAULT: usize = 16;
const LINES_MAX: usize = 50;
/// For tables and maps.
const LINES_WITHOUT_POINTS_MAX: usize = 5_000;
/// The year 2200, which SQL timestamps can still represent.
const TIME_MS_MAX: u64 = 7_258_118_400_000;
/// How far an event time can be ahead of the ingestion time.
pub(crate) const CLOCK_AHEAD_MS: i64 = 5 * 60_000;

pub enum DeviceSelection {
    Named(Vec<DeviceKey>),
    /// `None` selects all devices, including deleted ones.
    Matching(Option<Expr>),
}

#[derive(Clone, Copy)]
pub struct ChartRange {
    pub from: Timestamp,
    /// Exclusive.
    pub to: Timestamp,
    pub ends_now: bool,
}

pub(crate) enum ChartGrouping {
    None,
    Device,
    Twin(FieldPath),
}

pub struct ChartQuery {
    pub(crate) devices: DeviceSelection,
    pub(crate) model: Option<String>,
    /// Paths below `body`. Empty selects all numeric fields.
    pub(crate) fields: Vec<Vec<String>>,
    /// Whether the fields include those of the same name in components.
    pub(crate) has_components: bool,
    /// The positions of the fields that get a chart.
    pub(crate) page: Range<usize>,
    pub(crate) range: ChartRange,
    step_ms: Option<i64>,
    points: usize,
    pub(crate) zone: TimeZone,
    pub(crate) time: ChartTime,
    pub(crate) stream: Option<String>,
    pub(crate) grouping: ChartGrouping,
    pub(crate) lines: usize,
    pub(crate) aggregate: ChartAggregate,
}

impl ChartQuery {
    /// The caller resolves the request's devices and times.
    pub fn new(request: ChartRequest, devices: DeviceSelection, range: ChartRange) -> Result<Self, ChartError> {
        let at_most = |parameter, value: usize, max: usize| {
            let refused = || ChartError::invalid(parameter, format!("the limit is {max}"));
            Some(value).filter(|value| *value <= max).ok_or_else(refused)
        };
        at_most("devices", request.devices.len(), DEVICES_MAX)?;
        at_most("fields", request.fields.len(), FIELDS_MAX)?;
        if !request.devices.is_empty() && (request.model.is_some() || request.condition.is_some()) {
            return Err(ChartError::invalid("devices", "omit either it, or model and where"));
        }
        if range.to.0 > TIME_MS_MAX {
            return Err(ChartError::invalid("to", "use a time before the year 2200"));
        }
        let points = at_most("points", request.points.unwrap_or(POINTS_DEFAULT), POINTS_MAX)?;
        let lines_max = if points == 0 {
            LINES_WITHOUT_POINTS_MAX
        } else {
            LINES_MAX
        };
        let (offset, limit) = (request.offset.unwrap_or(0), request.limit.unwrap_or(FIELDS_MAX));
        let zone = request.time_zone.as_deref().unwrap_or("UTC");
        let unknown = |()| ChartError::invalid("time_zone", format!("{zone:?} is no name such as Europe/Berlin"));
        let mut fields = Vec::new();
        for text in &request.fields {
            let path = parse_field(text)?;
            if !fields.contains(&path) {
                fields.push(path);
            }
        }
        let query = Self {
            devices,
            model: request.model,
            fields,
            has_components: request.components,
            page: offset..offset.saturating_add(at_most("limit", limit, FIELDS_MAX)?),
            range,
            step_ms: request.step.as_deref().map(parse_step).transpose()?,
            points,
            zone: zone.parse().map_err(unknown)?,
            time: request.time.unwrap_or_default(),
            stream: request.stream,
            grouping: parse_grouping(request.group_by.as_deref())?,
            lines: at_most("lines", request.lines.unwrap_or(LINES_DEFAULT), lines_max)?.max(1),
            aggregate: request.aggregate.unwrap_or_default(),
        };
        query.buckets(POINTS_MAX)?;
        Ok(query)
    }

    pub(crate) fn names_devices(&self) -> bool {
        matches!(self.devices, DeviceSelection::Named(_))
    }

    pub(crate) fn has_points(&self) -> bool {
        self.points > 0
    }

    /// Whether the aggregate is over each device's latest value.
    pub(crate) fn is_total(&self) -> bool {
        matches!(self.aggregate, ChartAggregate::Sum | ChartAggregate::Last)
    }

    /// The times of the readings, in milliseconds. A range that ends now includes those of clocks that are ahead.
    pub(crate) fn times(&self) -> Range<i64> {
        let ahead = if self.range.ends_now { CLOCK_AHEAD_MS } else { 0 };
        self.range.from.0 as i64..self.range.to.0 as i64 + ahead
    }

    /// `points_max` applies unless the request has a step.
    pub(crate) fn buckets(&self, points_max: usize) -> Result<ChartBuckets, ChartError> {
        let range = self.range.from.0 as i64..self.range.to.0 as i64;
        match self.step_ms {
            Some(step_ms) => ChartBuckets::by_step(range, step_ms, self.zone)
                .ok_or_else(|| ChartError::invalid("step", format!("it yields more than {POINTS_MAX} points"))),
            None if self.points == 0 => Ok(ChartBuckets::by_points(range, POINTS_DEFAULT, self.zone)),
            None => Ok(ChartBuckets::by_points(range, self.points.min(points_max), self.zone)),
        }
    }
}

fn parse_field(text: &str) -> Result<Vec<String>, ChartError> {
    let paths = FieldPath::parse_list(text, ExprDialect::Event).unwrap_or_default();
    let path = paths.first().filter(|_| paths.len() == 1);
    let path = path.and_then(FieldPath::body_path).map(<[String]>::to_vec);
    path.ok_or_else(|| ChartError::invalid("fields", format!("{text:?} is no path such as body.t")))
}

fn parse_step(text: &str) -> Result<i64, ChartError> {
    let step = duration::parse(text).map_err(|reason| ChartError::invalid("step", reason))?;
    let is_valid = step.subsec_nanos() == 0 && (1..=TIME_MS_MAX / 1_000).contains(&step.as_secs());
    let step_ms = is_valid.then_some(step.as_millis() as i64);
    step_ms.ok_or_else(|| ChartError::invalid("step", "use whole seconds, such as 30s, 5m or 1d"))
}

fn parse_grouping(text: Option<&str>) -> Result<ChartGrouping, ChartError> {
    let text = match text {
        None | Some("") => return Ok(ChartGrouping::None),
        Some("device" | "id") => return Ok(ChartGrouping::Device),
        Some(text) => text,
    };
    match &FieldPath::parse_list(text, ExprDialect::Device).unwrap_or_default()[..] {
        [path] if path.section().is_some() && !path.is_document() => Ok(ChartGrouping::Twin(path.clone())),
        _ => Err(ChartError::invalid(
            "group_by",
            format!("{text:?} is not device, model or a twin path such as tags.site"),
        )),
    }
}
