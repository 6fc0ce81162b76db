//! Decides when a scheduled drill may start. The hours have the same syntax as the maintenance window of a job.

use actors::device::jobs::{MaintenanceWindow, WindowTimeZone};
use actors::time::Timestamp;
use actors::time_zone::TimeZone;
use clap::Args;
use node_base::rfc3339;
use simulator::scenario::HumanDuration;

use crate::failure::{CliError, Exit};

#[derive(Args, Clone, Debug)]
pub struct TimetableArgs {
    /// When a window opens: minute, hour, day, month and weekday, such as "0 10 * * MON-THU"
    #[arg(long, value_name = "PATTERN", required_unless_present = "once")]
    cron: Option<String>,
    /// How long a window stays open for a drill to start (1s..7d)
    #[arg(long, value_name = "TIME", default_value = "1m", requires = "cron")]
    window: HumanDuration,
    /// IANA time zone of --cron, such as Europe/Berlin
    #[arg(long, value_name = "ZONE", default_value = "UTC", requires = "cron")]
    time_zone: String,
    /// Minimum time between the starts of two drills [default: the length of a window; none with --once]
    #[arg(long, value_name = "TIME")]
    interval: Option<HumanDuration>,
}

pub struct Timetable {
    /// The window and its description; `None` allows any time.
    hours: Option<(MaintenanceWindow, String)>,
    interval_ms: u64,
}

impl Timetable {
    pub fn new(args: &TimetableArgs, is_once: bool, now: Timestamp) -> Result<Self, CliError> {
        let hours = args
            .cron
            .as_deref()
            .map(|cron| parse_hours(cron, args, now))
            .transpose();
        let interval = args.interval.or((!is_once).then_some(args.window));
        Ok(Self {
            hours: hours.map_err(|reason| CliError::new(Exit::Usage, "the schedule is invalid").because(reason))?,
            interval_ms: interval.map_or(0, |interval| interval.micros() / 1_000),
        })
    }

    /// The reason why no drill may start now, if there is one.
    pub fn wait_reason(&self, now: Timestamp, last_start: Option<Timestamp>) -> Option<String> {
        if let Some((_, description)) = self.hours.as_ref().filter(|(window, _)| !window.is_open(now)) {
            return Some(format!("outside the scheduled hours ({description})"));
        }
        // Whole seconds keep the delay of each start from accumulating.
        let earliest = Timestamp(last_start?.0 / 1_000 * 1_000 + self.interval_ms);
        (now < earliest).then(|| format!("the next drill is not due before {}", rfc3339::text(earliest)))
    }
}

fn parse_hours(cron: &str, args: &TimetableArgs, now: Timestamp) -> Result<(MaintenanceWindow, String), String> {
    let (name, seconds) = (&args.time_zone, args.window.0.as_secs());
    let zone = name.parse::<TimeZone>();
    let zone = zone.map_err(|()| format!("unknown time zone {name:?}; use a name such as Europe/Berlin"))?;
    if !(1..=7 * 86_400).contains(&seconds) {
        return Err("--window must be from 1s to 7d".into());
    }
    let window = MaintenanceWindow::parse(cron, seconds as u32, WindowTimeZone::Named(zone))?;
    window.check_opens(now)?;
    Ok((window, format!("{cron:?} for {}, {zone}", args.window)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(time: &str) -> Timestamp {
        rfc3339::parse(&format!("2026-{time}:00Z")).unwrap()
    }

    fn timetable(cron: &str, zone: &str) -> Result<Timetable, CliError> {
        let args = TimetableArgs {
            cron: Some(cron.into()),
            window: HumanDuration::secs(7_200),
            time_zone: zone.into(),
            interval: None,
        };
        Timetable::new(&args, false, at("01-01T00:00"))
    }

    #[test]
    fn one_drill_starts_in_each_local_window() {
        let timetable = timetable("0 10 * * MON-THU", "Europe/Berlin").unwrap();
        for (now, last_start, is_due) in [
            ("01-05T08:30", None, false),
            ("07-06T08:30", None, true), // summer time
            ("01-05T09:00", None, true),
            ("01-05T11:00", None, false),
            ("01-09T09:00", None, false), // Friday
            ("01-05T10:59", Some("01-05T09:00"), false),
            ("01-06T09:00", Some("01-05T10:59"), true),
        ] {
            assert_eq!(
                timetable.wait_reason(at(now), last_start.map(at)).is_none(),
                is_due,
                "{now}"
            );
        }
    }

    #[test]
    fn impossible_schedules_are_rejected() {
        for (cron, zone) in [("10:00", "UTC"), ("0 0 30 2 *", "UTC"), ("0 10 * * *", "Berlin")] {
            assert!(timetable(cron, zone).is_err(), "{cron} {zone}");
        }
    }
}
