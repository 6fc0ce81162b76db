//! Time as a value. Who needs the time is handed a [`Clock`] or a [`Timestamp`].

mod steps;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use steps::{ClockStep, ClockSteps, STEPS_MAX};

/// Milliseconds since the Unix epoch, by the clock of whoever stamped it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Timestamp(pub u64);

impl Timestamp {
    #[must_use]
    pub fn plus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_add(millis))
    }

    #[must_use]
    pub fn minus_millis(self, millis: u64) -> Self {
        Self(self.0.saturating_sub(millis))
    }

    /// A time that somebody wrote as a number since 1970. Its size tells the unit, for clocks count seconds (with a
    /// fraction or without), milli-, micro- or nanoseconds: each is taken for a time between 1973 and 5138, and only
    /// small numbers are seconds of before.
    pub fn from_number(text: &str) -> Option<Self> {
        /// Seconds until 5138, and with it the first number of the next finer unit.
        const SECS_MAX: u64 = 100_000_000_000;
        let (integer, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        if !is_number(integer) || !is_number(fraction) {
            return None;
        }
        let number: u64 = integer.parse().ok()?;
        Some(Self(if number < SECS_MAX {
            let millis: String = fraction.chars().chain("000".chars()).take(3).collect();
            number * 1000 + millis.parse::<u64>().ok()?
        } else if number < SECS_MAX * 1000 {
            number
        } else if number < SECS_MAX * 1_000_000 {
            number / 1000
        } else {
            number / 1_000_000
        }))
    }
}

/// RFC 3339, to the second.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = i64::try_from(self.0)
            .ok()
            .and_then(chrono::DateTime::from_timestamp_millis);
        match at {
            Some(at) => write!(f, "{}", at.format("%Y-%m-%dT%H:%M:%SZ")),
            None => Ok(()),
        }
    }
}

/// The only way time enters `actors` and `cluster`. `node` gives the real one, tests their own.
pub trait Clock: Send + Sync + 'static {
    /// Wall time; may step.
    fn now(&self) -> Timestamp;
    /// Milliseconds that never run backwards, from an arbitrary start.
    fn monotonic_ms(&self) -> u64;
    /// The same, counted on while the machine sleeps, and from one start for all processes of a
    /// [`Clock::boot`].
    fn steady_ms(&self) -> u64 {
        self.monotonic_ms()
    }
    /// Names the run of the machine through which `steady_ms` counts; 0: each process counts anew.
    fn boot(&self) -> u128 {
        0
    }
    /// When the node was last known to run before this process, and when this process started. `None`: it is new.
    fn downtime(&self) -> Option<(Timestamp, Timestamp)> {
        None
    }
    /// Where this clock was corrected, so that no correction is taken for time that has passed.
    fn steps(&self) -> ClockSteps {
        ClockSteps::default()
    }
    /// Whether the time may end something: not yet where others have still to be asked for it.
    fn is_settled(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_is_inferred_from_magnitude() {
        let now = Timestamp(1_798_000_000_123);
        for text in [
            "1798000000.123",
            "1798000000.1239",
            "1798000000123",
            "1798000000123.9",
            "1798000000123456",
            "1798000000123456789",
        ] {
            assert_eq!(Timestamp::from_number(text), Some(now), "{text}");
        }
        assert_eq!(Timestamp::from_number("1798000000"), Some(Timestamp(1_798_000_000_000)));
        assert_eq!(Timestamp::from_number("0"), Some(Timestamp(0)));
        for text in ["", ".", "1.", ".5", "-1", "1e9", "99999999999999999999", "now", "1.2.3"] {
            assert_eq!(Timestamp::from_number(text), None, "{text}");
        }
    }
}
