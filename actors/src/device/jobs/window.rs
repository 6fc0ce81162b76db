//! Maintenance windows, evaluated in the device's own time zone.

use std::str::FromStr;

use croner::Cron;

use crate::device::TwinSection;
use crate::time::Timestamp;
use crate::time_zone::TimeZone;

const NEVER: Timestamp = Timestamp(u64::MAX / 4);

/// A window that opens on a cron schedule and stays open for a fixed duration.
#[derive(Clone, Debug)]
pub struct MaintenanceWindow {
    opens: Cron,
    duration_secs: u32,
    pub zone: WindowTimeZone,
}

/// The time zone of a maintenance window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WindowTimeZone {
    Named(TimeZone),
    /// The zone name is read from this path in the device's twin. Falls back to UTC if it is missing or invalid.
    InTwin(TwinSection, Vec<String>),
}

impl WindowTimeZone {
    /// Parses an IANA time zone name, or a twin path that holds one, such as `tags.timezone`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut steps = text.split('.').map(str::to_owned);
        let first = steps.next().unwrap_or_default();
        let section = TwinSection::ALL.into_iter().find(|section| section.name() == first);
        let path: Vec<String> = steps.collect();
        match section {
            Some(section) if !path.is_empty() && path.iter().all(|step| !step.is_empty()) => {
                Ok(Self::InTwin(section, path))
            }
            // Older nodes parse the same text and accept only the exact IANA spelling.
            _ => match text.parse::<TimeZone>() {
                Ok(zone) if zone.name() == text => Ok(Self::Named(zone)),
                Ok(zone) => Err(format!("the time zone {text:?} must be spelled {zone}")),
                Err(()) => Err(format!(
                    "unknown time zone {text:?}; use a name such as Europe/Berlin, or a twin path such as tags.timezone"
                )),
            },
        }
    }
}

impl MaintenanceWindow {
    pub fn parse(opens: &str, duration_secs: u32, zone: WindowTimeZone) -> Result<Self, String> {
        let opens = Cron::from_str(opens).map_err(|error| {
            format!(
                "invalid cron pattern {opens:?} ({error}); give minute, hour, day, month and weekday, for example \
                 0 1 * * *"
            )
        })?;
        Ok(Self {
            opens,
            duration_secs,
            zone,
        })
    }

    /// Validates a new window. Stored windows are not checked, because they must remain loadable.
    ///
    /// # Errors
    /// Fails if the pattern never matches, as with 30 February.
    pub fn check_opens(&self, now: Timestamp) -> Result<(), String> {
        match self.opens_at(TimeZone::UTC, now) {
            Some(NEVER) => Err(format!(
                "the cron pattern \"{}\" never matches; its fields are minute, hour, day, month and weekday",
                self.opens
            )),
            _ => Ok(()),
        }
    }

    /// Whether the window is open in its own time zone. A zone read from the twin is treated as UTC.
    pub fn is_open(&self, now: Timestamp) -> bool {
        let zone = match &self.zone {
            WindowTimeZone::Named(zone) => *zone,
            WindowTimeZone::InTwin(..) => TimeZone::UTC,
        };
        self.opens_at(zone, now).is_none()
    }

    /// The closing time of the most recently opened window.
    pub(in crate::device) fn closes_at(&self, zone: TimeZone, now: Timestamp) -> Option<Timestamp> {
        let local = jiff::Timestamp::from_millisecond(i64::try_from(now.0).ok()?).ok()?;
        let local = local.to_zoned_datetime(zone.rules());
        let opened = self.opens.find_previous_occurrence(&local, true).ok()?;
        let opened = Timestamp(u64::try_from(opened.timestamp().as_second()).ok()? * 1000);
        Some(opened.plus_millis(u64::from(self.duration_secs) * 1000))
    }

    /// Returns `None` if the window is open, otherwise its next opening time (far in the future if it never opens).
    pub(in crate::device) fn opens_at(&self, zone: TimeZone, now: Timestamp) -> Option<Timestamp> {
        let local = i64::try_from(now.0).ok();
        let local = local.and_then(|millis| jiff::Timestamp::from_millisecond(millis).ok());
        let Some(local) = local.map(|utc| utc.to_zoned_datetime(zone.rules())) else {
            return Some(NEVER);
        };
        let last = self.opens.find_previous_occurrence(&local, true);
        if last.is_ok_and(|last| local.duration_since(&last).as_secs() < i64::from(self.duration_secs)) {
            return None;
        }
        let next = self.opens.find_next_occurrence(&local, false);
        let next = next
            .ok()
            .and_then(|next| u64::try_from(next.timestamp().as_millisecond()).ok());
        Some(next.map_or(NEVER, Timestamp))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        let at = text.parse::<jiff::Timestamp>().unwrap();
        Timestamp(u64::try_from(at.as_millisecond()).unwrap())
    }

    fn named(name: &str) -> TimeZone {
        name.parse().unwrap()
    }

    #[test]
    fn window_that_never_opens_is_rejected() {
        let check = |cron| {
            MaintenanceWindow::parse(cron, 60, WindowTimeZone::Named(TimeZone::UTC))?
                .check_opens(at("2026-12-24T02:00:00Z"))
        };
        assert!(check("0 1 30 2 *").unwrap_err().contains("never matches"));
        assert_eq!(check("0 1 29 2 *"), Ok(()));
    }

    #[test]
    fn window_opens_in_device_local_time() {
        let window = MaintenanceWindow::parse("0 1 * * *", 4 * 3600, WindowTimeZone::Named(TimeZone::UTC)).unwrap();
        for (now, zone, opens) in [
            ("2026-12-24T02:00:00Z", TimeZone::UTC, None),
            ("2026-12-24T05:00:00Z", TimeZone::UTC, Some("2026-12-25T01:00:00Z")),
            ("2026-12-24T00:30:00Z", named("Europe/Berlin"), None),
            (
                "2026-12-24T00:30:00Z",
                named("America/New_York"),
                Some("2026-12-24T06:00:00Z"),
            ),
            // Daylight saving time starts in Berlin that night, at 02:00.
            ("2026-03-29T03:30:00Z", named("Europe/Berlin"), None),
            (
                "2026-03-29T04:30:00Z",
                named("Europe/Berlin"),
                Some("2026-03-29T23:00:00Z"),
            ),
        ] {
            assert_eq!(window.opens_at(zone, at(now)), opens.map(at), "{now} {zone}");
        }
    }

    #[test]
    fn zone_is_a_name_or_a_twin_path() {
        assert_eq!(
            WindowTimeZone::parse("Europe/Berlin"),
            Ok(WindowTimeZone::Named(named("Europe/Berlin")))
        );
        assert_eq!(
            WindowTimeZone::parse("tags.place.zone"),
            Ok(WindowTimeZone::InTwin(
                TwinSection::Tags,
                vec!["place".into(), "zone".into()]
            ))
        );
        for bad in ["Berlin", "tags", "tags.", "", "CEST+1", "europe/berlin"] {
            assert!(
                WindowTimeZone::parse(bad).unwrap_err().contains("Europe/Berlin"),
                "{bad}"
            );
        }
        assert!(MaintenanceWindow::parse("0 25 * * *", 1, WindowTimeZone::Named(TimeZone::UTC)).is_err());
    }
}
