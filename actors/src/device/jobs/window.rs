//! Maintenance windows: when they open, in the device's own time zone.

use std::str::FromStr;

use croner::Cron;

use crate::device::TwinSection;
use crate::time::Timestamp;
use crate::time_zone::TimeZone;

const NEVER: Timestamp = Timestamp(u64::MAX / 4);

/// Opens whenever the pattern says, for a while.
#[derive(Clone, Debug)]
pub struct MaintenanceWindow {
    opens: Cron,
    duration_secs: u32,
    pub zone: WindowTimeZone,
}

/// Whose clock counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WindowTimeZone {
    Named(TimeZone),
    /// The name of the zone stands here in the device's twin. Where it stands for none, UTC counts.
    InTwin(TwinSection, Vec<String>),
}

impl WindowTimeZone {
    /// A name of the time zone database, or where a twin has one, as `tags.timezone`.
    ///
    /// # Errors
    /// It is neither.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut steps = text.split('.').map(str::to_owned);
        let first = steps.next().unwrap_or_default();
        let section = TwinSection::ALL.into_iter().find(|section| section.name() == first);
        let path: Vec<String> = steps.collect();
        match section {
            Some(section) if !path.is_empty() && path.iter().all(|step| !step.is_empty()) => {
                Ok(Self::InTwin(section, path))
            }
            // Older nodes read the same text, and only in the database's own spelling.
            _ => match text.parse::<TimeZone>() {
                Ok(zone) if zone.name() == text => Ok(Self::Named(zone)),
                Ok(zone) => Err(format!("the time zone {text:?} is spelled {zone}")),
                Err(()) => Err(format!(
                    "{text:?} is no time zone; write one as Europe/Berlin, or where devices have theirs, as tags.timezone"
                )),
            },
        }
    }
}

impl MaintenanceWindow {
    /// # Errors
    /// Says what is wrong with the pattern.
    pub fn parse(opens: &str, duration_secs: u32, zone: WindowTimeZone) -> Result<Self, String> {
        let opens = Cron::from_str(opens).map_err(|error| {
            format!("{opens:?} is no cron pattern ({error}); write minute, hour, day, month and weekday, as 0 1 * * *")
        })?;
        Ok(Self {
            opens,
            duration_secs,
            zone,
        })
    }

    /// For new windows only: those that are stored must stay readable.
    ///
    /// # Errors
    /// The pattern names a day that does not exist, such as 30 February.
    pub fn check_opens(&self, now: Timestamp) -> Result<(), String> {
        match self.opens_at(TimeZone::UTC, now) {
            Some(NEVER) => Err(format!(
                "the cron pattern \"{}\" never matches; its fields are minute, hour, day, month and weekday",
                self.opens
            )),
            _ => Ok(()),
        }
    }

    /// Whether it is open, by its own zone; one that stands in a twin is taken for UTC.
    pub fn is_open(&self, now: Timestamp) -> bool {
        let zone = match &self.zone {
            WindowTimeZone::Named(zone) => *zone,
            WindowTimeZone::InTwin(..) => TimeZone::UTC,
        };
        self.opens_at(zone, now).is_none()
    }

    /// When the window that opened last closes.
    pub(in crate::device) fn closes_at(&self, zone: TimeZone, now: Timestamp) -> Option<Timestamp> {
        let local = jiff::Timestamp::from_millisecond(i64::try_from(now.0).ok()?).ok()?;
        let local = local.to_zoned_datetime(zone.rules());
        let opened = self.opens.find_previous_occurrence(&local, true).ok()?;
        let opened = Timestamp(u64::try_from(opened.timestamp().as_second()).ok()? * 1000);
        Some(opened.plus_millis(u64::from(self.duration_secs) * 1000))
    }

    /// `None`: it is open. Otherwise when it opens next; far away where it never does.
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
            // On that night, Berlin's clocks go from 2 to 3.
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
