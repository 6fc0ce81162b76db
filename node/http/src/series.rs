//! Serves telemetry as aggregated time series, for charts and ad hoc queries.

mod aggregator;
mod builder;

use std::time::Duration;

use actix_web::HttpResponse;
use actors::event_time::TimeSource;
use actors::expr::{ExprDialect, FieldPath, NameRoot};
use actors::id::DeviceKey;
use actors::time::Timestamp;
use actors::wire::duration;
use cluster::api::TelemetryQuery;
use futures::stream::{StreamExt as _, TryStreamExt as _};
use node_api::series::{SeriesList, SeriesParams, SeriesPoint, SeriesView};
use node_base::clock::now;
use node_base::rfc3339;

use self::aggregator::{BucketPlan, GapFill, Point, POINTS_MAX};
use self::builder::SeriesBuilder;
use super::context::HttpRequestContext;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::bad_param;
use super::time_range::{before, TimeRange};

/// Maximum number of devices per query.
const DEVICES_MAX: usize = 50;
/// Maximum number of values per device.
const VALUES_MAX: usize = 10;
/// Maximum number of messages scanned per query.
const MESSAGES_MAX: u64 = 2_000_000;
/// Number of devices read concurrently.
const CONCURRENT_DEVICES: usize = 4;
const PAGE_ROWS: u32 = 1_000;
/// With event time, messages stored up to this long before `from` are also read, because device clocks may be ahead.
const CLOCK_AHEAD: Duration = Duration::from_secs(5 * 60);
const POINTS_DEFAULT: u64 = 300;

struct SeriesQuery {
    devices: Vec<DeviceKey>,
    values: Vec<FieldPath>,
    range: TimeRange,
    plan: BucketPlan,
    fill: GapFill,
    stream: Option<String>,
    /// `None` selects the storage time.
    time: Option<TimeSource>,
    /// Without a `time` parameter, SenML readings keep their own times.
    is_time_implicit: bool,
    decoders: actors::payload::DecoderSet,
    /// Range of storage times to read.
    stored: (Timestamp, Option<Timestamp>),
}

#[utoipa::path(get, path = "/api/v1/telemetry-series", tag = "telemetry", operation_id = "getTelemetrySeries",
    params(SeriesParams),
    responses((status = 200, description = "A series for each device and value", body = SeriesList)))]
pub async fn get(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let series_query = read(&context)?;
    context.reserve_page().await?;
    let SeriesQuery { devices, plan, .. } = &series_query;
    let remaining = std::cell::Cell::new(MESSAGES_MAX);
    let series = futures::stream::iter(devices)
        .map(|device| series_of(&context, device, &series_query, &remaining))
        .buffered(CONCURRENT_DEVICES)
        .try_collect::<Vec<_>>()
        .await?;
    Ok(HttpResponse::Ok().json(SeriesList {
        from: rfc3339::text(plan.from),
        to: rfc3339::text(plan.to),
        step: duration::show(Duration::from_millis(plan.step_ms)),
        series: series.into_iter().flatten().collect(),
    }))
}

fn series_point(point: &Point) -> SeriesPoint {
    SeriesPoint {
        at: rfc3339::text(point.at),
        count: point.count(),
        avg: point.of.avg,
        min: point.of.min,
        max: point.of.max,
        first: point.of.first,
        last: point.of.last,
    }
}

fn read(context: &HttpRequestContext) -> Result<SeriesQuery, HttpProblem> {
    let pairs = super::context::params::<Vec<(String, String)>>(&context.request)?;
    let (mut devices, mut values) = (Vec::new(), Vec::new());
    let (mut from, mut to, mut step, mut points, mut fill, mut stream) = (None, None, None, None, None, None);
    let (mut time, mut late) = (None, None);
    for (name, text) in pairs {
        let slot = match name.as_str() {
            "device" => {
                devices.push(context.device(&text)?);
                continue;
            }
            "value" => {
                values.extend(names(&text)?);
                continue;
            }
            "timeout_ms" => continue,
            "from" => &mut from,
            "to" => &mut to,
            "step" => &mut step,
            "points" => &mut points,
            "fill" => &mut fill,
            "stream" => &mut stream,
            "time" => &mut time,
            "late" => &mut late,
            _ => {
                let known = "device, value, from, to, step, points, fill, stream, time, late";
                let detail = format!("unknown parameter {name:?}; expected one of {known}");
                return Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", name));
            }
        };
        if slot.replace(text).is_some() {
            return Err(
                HttpProblem::new(ProblemKind::BadParameter, format!("{name} appears twice")).with("parameter", name),
            );
        }
    }
    if devices.is_empty() || devices.len() > DEVICES_MAX {
        let detail = format!("specify 1 to {DEVICES_MAX} devices, each as device=ID");
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "device"));
    }
    if values.is_empty() {
        values.extend(names("body")?);
    }
    if values.len() > VALUES_MAX {
        let detail = format!("specify at most {VALUES_MAX} values");
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "value"));
    }
    let fill = fill.map_or(Ok(GapFill::default()), |text: String| {
        GapFill::named(&text).ok_or_else(|| bad_param("fill", &text, "none, previous or linear"))
    })?;
    let range = TimeRange::parse(from.as_deref(), to.as_deref(), now())?;
    let plan = plan(range, step.as_deref(), points.as_deref())?;
    let invalid = |name: &'static str, reason: String| {
        HttpProblem::new(ProblemKind::BadParameter, reason).with("parameter", name)
    };
    let is_time_implicit = time.is_none();
    let time = time.map_or(Ok(None), |text: String| TimeSource::parse(&text));
    let time = time.map_err(|reason| invalid("time", reason))?;
    let late = late.map(|text: String| duration::parse(&text)).transpose();
    let late = late.map_err(|reason| invalid("late", reason))?;
    let stored = match (&time, late) {
        (None, None) => (range.from, Some(range.read_to)),
        (None, Some(_)) => return Err(invalid("late", "late needs time=device or a time field".to_owned())),
        (Some(_), late) => {
            let late_ms = late.map(|late| u64::try_from(late.as_millis()).unwrap_or(u64::MAX));
            (
                before(range.from, CLOCK_AHEAD),
                late_ms.map(|ms| range.read_to.plus_millis(ms)),
            )
        }
    };
    Ok(SeriesQuery {
        devices,
        values,
        range,
        plan,
        fill,
        stream,
        is_time_implicit,
        decoders: context.app.backend.rules().schemas(context.tenant).decoders.clone(),
        time,
        stored,
    })
}

fn names(text: &str) -> Result<Vec<FieldPath>, HttpProblem> {
    let expected = "paths of numbers in the message, such as body.t";
    let names = FieldPath::parse_list(text, ExprDialect::Event).map_err(|_| bad_param("value", text, expected))?;
    let is_body =
        |name: &FieldPath| name.root == NameRoot::Event && name.steps.first().is_some_and(|step| step == "body");
    match names.iter().all(is_body) {
        true => Ok(names),
        false => Err(bad_param("value", text, expected)),
    }
}

fn plan(range: TimeRange, step: Option<&str>, points: Option<&str>) -> Result<BucketPlan, HttpProblem> {
    let TimeRange { from, to, .. } = range;
    let number = |text: &str| text.parse().ok().filter(|points| (1..=POINTS_MAX).contains(points));
    let points = match points {
        Some(text) => number(text).ok_or_else(|| bad_param("points", text, "1 to 5000"))?,
        None => POINTS_DEFAULT,
    };
    let Some(text) = step else {
        let plan = BucketPlan::by_points(from, to, points);
        return plan.ok_or_else(|| HttpProblem::new(ProblemKind::BadParameter, "from and to are too far apart"));
    };
    let step = duration::parse(text)
        .map_err(|reason| HttpProblem::new(ProblemKind::BadParameter, reason).with("parameter", "step"))?;
    let plan = BucketPlan::by_step(from, to, u64::try_from(step.as_millis()).unwrap_or(u64::MAX));
    plan.ok_or_else(|| {
        bad_param(
            "step",
            text,
            "an interval that yields 1 to 5000 points between from and to",
        )
    })
}

async fn series_of(
    context: &HttpRequestContext,
    device: &DeviceKey,
    series_query: &SeriesQuery,
    remaining: &std::cell::Cell<u64>,
) -> Result<Vec<SeriesView>, HttpProblem> {
    let mut builder = SeriesBuilder::new(series_query, device.device.as_str());
    let fetch_page = |after_seq, from| {
        let query = TelemetryQuery {
            after_seq,
            from,
            to: series_query.stored.1,
            limit: PAGE_ROWS,
        };
        context.finish(
            context.app.backend.telemetry(device, query, context.remaining()),
            AccessKind::Read,
        )
    };
    let mut from = Some(series_query.stored.0);
    let mut page = fetch_page(0, from).await?;
    loop {
        remaining.set(remaining.get().checked_sub(page.rows.len() as u64).ok_or_else(|| {
            let detail = match series_query.stored.1 {
                Some(_) => format!("there are more than {MESSAGES_MAX} messages between from and to; narrow the query"),
                None => format!("more than {MESSAGES_MAX} messages were stored since from; limit them with late"),
            };
            HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "from")
        })?);
        let Some(next) = page.next else {
            builder.add(&page.rows);
            let model = crate::models::validation::model_of(context, device).await?;
            return Ok(builder.finish(model.as_deref()));
        };
        // Once the start is found, the shard need not search for it again.
        from = from.filter(|_| page.rows.is_empty());
        // Fetch the next page while aggregating this one.
        let (following, ()) = futures::join!(fetch_page(next, from), async { builder.add(&page.rows) });
        page = following?;
    }
}
