//! Parses the period for which an SLO's counts are requested.

use actors::time::Timestamp;
use cluster::slo::history::{MINUTE_MS, MINUTE_RETENTION_MS, QUARTER_HOUR_MS, RETENTION_MS};
use cluster::slo::Objective;
use node_api::slos::SloPeriodParams;
use node_usage::{PeriodLength, UsageCalendar};

const POINTS_MAX: u64 = 200;
const STEP_MINUTES: [u64; 9] = [1, 5, 15, 30, 60, 120, 240, 360, 720];

pub struct SloPeriod {
    pub from: Timestamp,
    /// Not later than now.
    pub to: Timestamp,
    pub calendar: UsageCalendar,
    pub has_burn_down: bool,
}

impl SloPeriod {
    /// `None` if the parameters name no period. Both ends are rounded down to a time at which counts are stored.
    pub fn parse(params: &SloPeriodParams, objective: &Objective, now: Timestamp) -> Result<Option<Self>, String> {
        let calendar = UsageCalendar::new(params.time_zone.as_deref()).map_err(|error| error.to_string())?;
        let window_before = |end: Timestamp| end.minus_millis(objective.window.as_millis() as u64);
        let (from, to) = match (&params.month, &params.from, &params.to) {
            (None, None, None) if !params.burn_down => return Ok(None),
            (None, None, None) => {
                let from = rounded(window_before(now), now).max(objective.since);
                return Ok(Some(Self {
                    from,
                    to: now.max(from),
                    calendar,
                    has_burn_down: true,
                }));
            }
            (Some(text), None, None) => {
                month(text, &calendar, now).ok_or("month must be last, this, or such as 2026-11")?
            }
            (Some(_), ..) => return Err("month cannot be combined with from or to".to_owned()),
            (None, from, to) => {
                let parse = |name, text: &Option<String>| {
                    let time = text.as_ref().map(|it| calendar.time(name, it, now));
                    time.transpose().map_err(|error| error.to_string())
                };
                let to = parse("to", to)?.unwrap_or(now);
                (parse("from", from)?.unwrap_or(window_before(to.min(now))), to)
            }
        };
        let is_current = to >= rounded(now, now).plus_millis(1);
        let period = Self {
            from: rounded(from, now),
            to: if is_current { now } else { rounded(to, now) },
            calendar,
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

    /// Both ends, and the points of the burn-down between them. There are no counts before `created`.
    pub fn times(&self, created: Timestamp, now: Timestamp) -> Vec<Timestamp> {
        let start = self.from.max(created).max(now.minus_millis(RETENTION_MS));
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

fn month(text: &str, calendar: &UsageCalendar, now: Timestamp) -> Option<(Timestamp, Timestamp)> {
    let around = |time| match calendar.covering(PeriodLength::Month, time, time)[..] {
        [start, end] => Some((start, end)),
        _ => None,
    };
    match text.trim().to_ascii_lowercase().as_str() {
        "this" => around(now),
        "last" => around(around(now)?.0.minus_millis(1)),
        other if other.len() == 7 && other.as_bytes()[4] == b'-' => around(calendar.time("month", other, now).ok()?),
        _ => None,
    }
}
