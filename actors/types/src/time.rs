//! Time types. Code that needs the time receives a [`Clock`] or a [`Timestamp`] from its caller.

mod steps;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use steps::{ClockStep, ClockSteps, STEPS_MAX};

/// Milliseconds since the Unix epoch, by the clock of the node or device that produced it.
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

    /// Parses a Unix timestamp and infers its unit from its magnitude: seconds (with an optional fraction),
    /// milliseconds, microseconds or nanoseconds. Each unit covers the years 1973 to 5138; smaller numbers are seconds
    /// before 1973.
    pub fn from_number(text: &str) -> Option<Self> {
        /// The year 5138 in seconds, which is also the smallest value read as milliseconds.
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

/// Formats as RFC 3339 with second precision.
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

/// The only source of time for `actors` and `cluster`. `node` provides the real clock; tests provide their own.
pub trait Clock: Send + Sync + 'static {
    /// Wall-clock time; may jump.
    fn now(&self) -> Timestamp;
    /// Monotonic milliseconds from an arbitrary origin.
    fn monotonic_ms(&self) -> u64;
    /// Like `monotonic_ms`, but it keeps counting while the machine is suspended, and all processes of one
    /// [`Clock::boot`] share its origin.
    fn steady_ms(&self) -> u64 {
        self.monotonic_ms()
    }
    /// Identifies the machine boot that `steady_ms` refers to; 0 if each process has its own origin.
    fn boot(&self) -> u128 {
        0
    }
    /// When the node was last known to be running before this process, and when this process started. `None` for a new
    /// node.
    fn downtime(&self) -> Option<(Timestamp, Timestamp)> {
        None
    }
    /// The corrections applied to this clock, so that they are not counted as elapsed time.
    fn steps(&self) -> ClockSteps {
        ClockSteps::default()
    }
    /// Whether the time is reliable enough to expire anything. False until it has been checked against the peers.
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
