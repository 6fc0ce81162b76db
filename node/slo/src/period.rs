//! Parses the period for which an SLO's counts are requested.

use actors::time::Timestamp;
use actors::time_zone::TimeZone;
use cluster::slo::history::{MINUTE_MS, MINUTE_RETENTION_MS, QUARTER_HOUR_MS, RETENTION_MS};
use cluster::slo::Objective;
use jiff::civil::Date;
use jiff::Span;
use node_api::slos::SloPeriodParams;
use node_base::rfc3339;

const POINTS_MAX: u64 = 200;
const STEP_MINUTES: [u64; 9] = [1, 5, 15, 30, 60, 120, 240, 360, 720];

#[derive(Clone, Copy, Debug)]
pub struct SloPeriod {
    pub from: Timestamp,
    /// Not later than now.
    pub to: Timestamp,
    pub zone: TimeZone,
    pub has_burn_down: bool,
}

impl SloPeriod {
    /// `None` if the parameters name no period. Both ends are rounded down to a time at which counts are stored.
    pub fn parse(params: &SloPeriodParams, objective: &Objective, now: Timestamp) -> Result<Option<Self>, String> {
        let name = params.time_zone.as_deref().map_or("UTC", str::trim);
        let unknown = |()| format!("time_zone {name:?} is unknown; use an IANA name such as Europe/Berlin");
        let zone: TimeZone = name.parse().map_err(unknown)?;
        let window_before = |end: Timestamp| end.minus_millis(objective.window.as_millis() as u64);
        let (from, to) = match (&params.month, &params.from, &params.to) {
            (None, None, None) if !params.burn_down => return Ok(None),
            (None, None, None) => {
                let from = rounded(window_before(now), now).max(objective.since);
                return Ok(Some(Self {
                    from,
                    to: now.max(from),
                    zone,
                    has_burn_down: true,
                }));
            }
            (Some(text), None, None) => month(text, zone, now).ok_or("month must be last, this, or such as 2026-11")?,
            (Some(_), ..) => return Err("month cannot be combined with from or to".to_owned()),
            (None, from, to) => {
                let parse = |name, text: &Option<String>| text.as_ref().map(|it| time(name, it, zone, now)).transpose();
                let to = parse("to", to)?.unwrap_or(now);
                (parse("from", from)?.unwrap_or(window_before(to.min(now))), to)
            }
        };
        let is_current = to >= rounded(now, now).plus_millis(1);
        let period = Self {
            from: rounded(from, now),
            to: if is_current { now } else { rounded(to, now) },
            zone,
            has_burn_down: params.burn_down,
        };
        if from >= to || from > now || period.from >= period.to && !is_current {
            return Err(
                "the period must begin in the past, and end after it begins; counts are stored per minute \
                        for three days, and then per quarter of an hour"
                    .to_owned(),
            );
        }
        Ok(Some(period))
    }

    /// Both ends, and the points of the burn-down between them.
    pub fn times(&self, now: Timestamp) -> Vec<Timestamp> {
        let start = self.from.max(now.minus_millis(RETENTION_MS));
        let length = self.to.0.saturating_sub(start.0);
        let mut steps = STEP_MINUTES.into_iter().map(|minutes| minutes * MINUTE_MS);
        let step = steps.find(|step| *step >= resolution(start, now) && length / step <= POINTS_MAX);
        let step = step.filter(|_| self.has_burn_down);
        let points = step
            .into_iter()
            .flat_map(|step| (start.0 / step + 1..self.to.0.div_ceil(step)).map(move |n| n * step));
        [self.from]
            .into_iter()
            .chain(points.map(Timestamp))
            .chain([self.to])
            .collect()
    }
}

fn resolution(time: Timestamp, now: Timestamp) -> u64 {
    if time.plus_millis(MINUTE_RETENTION_MS) >= now {
        MINUTE_MS
    } else {
        QUARTER_HOUR_MS
    }
}

fn rounded(time: Timestamp, now: Timestamp) -> Timestamp {
    Timestamp(time.0 / resolution(time, now) * resolution(time, now))
}

fn midnight(date: Date, zone: TimeZone) -> Option<Timestamp> {
    let millis = date.to_zoned(zone.rules()).ok()?.timestamp().as_millisecond();
    Some(Timestamp(millis.max(0) as u64))
}

fn first_day(month: &str) -> Option<Date> {
    format!("{month}-01").parse().ok().filter(|_| month.len() == 7)
}

fn month(text: &str, zone: TimeZone, now: Timestamp) -> Option<(Timestamp, Timestamp)> {
    let now = jiff::Timestamp::from_millisecond(i64::try_from(now.0).ok()?).ok()?;
    let current = now.to_zoned(zone.rules()).date().first_of_month();
    let first = match text.trim().to_ascii_lowercase().as_str() {
        "this" => current,
        "last" => current.yesterday().ok()?.first_of_month(),
        other => first_day(other)?,
    };
    midnight(first, zone).zip(midnight(first.checked_add(Span::new().months(1)).ok()?, zone))
}

fn time(name: &str, text: &str, zone: TimeZone, now: Timestamp) -> Result<Timestamp, String> {
    let text = text.trim();
    let date = first_day(text).or_else(|| text.parse().ok().filter(|_| text.len() == 10));
    // A year such as 2026 would be read as a time in 1970.
    let is_short_number = text.len() < 10 && text.parse::<f64>().is_ok();
    let time = date
        .and_then(|date| midnight(date, zone))
        .or((text == "now").then_some(now))
        .or_else(|| rfc3339::parse_relative(text, now));
    time.filter(|_| !is_short_number).ok_or_else(|| {
        format!(
            "{name} must be a month (2026-11), a date (2026-11-01), an RFC 3339 time (in a URL, write + as %2B), \
             or a relative time such as -30d"
        )
    })
}
