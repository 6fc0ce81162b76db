//! The set-up phase: waits for devices to connect, so that their start does not count against the baseline.

use std::time::{Duration, Instant};

use super::{cause, Attribution, DrillRunner, VerdictCause};
use crate::check::SERVED_US;

/// Time allowed for devices to connect, in addition to the ramp.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
/// A fleet whose devices sleep or reconnect never connects entirely. It has settled after this time without growth.
const SETTLE_US: u64 = 3_000_000;

/// Tracks whether the number of connected devices still grows.
#[derive(Default)]
struct ConnectionProgress {
    peak: u32,
    peak_at_us: u64,
}

impl ConnectionProgress {
    /// Records a sample, and returns whether the fleet has settled.
    fn update(&mut self, now_us: u64, connected: u32, devices: u32) -> bool {
        if connected > self.peak {
            (self.peak, self.peak_at_us) = (connected, now_us);
        }
        connected >= devices || now_us >= self.peak_at_us + SETTLE_US
    }
}

impl DrillRunner<'_> {
    /// Waits until the ramp has ended, at least 80% of the devices that are awake are connected, and no more are connecting.
    pub(super) fn await_connections(&mut self, ramp_us: u64) -> Result<(), VerdictCause> {
        let deadline = Instant::now() + CONNECT_TIMEOUT + Duration::from_micros(ramp_us);
        let mut progress = ConnectionProgress::default();
        loop {
            self.tick()?;
            let latest = self.stage.latest();
            let (connected, devices) = (latest.connected, latest.expected);
            let has_settled = progress.update(self.now(), connected, devices);
            let is_enough = self.now() >= ramp_us && u64::from(connected) * 10 >= u64::from(devices) * 8;
            let is_overdue = Instant::now() >= deadline;
            if is_enough && (has_settled || is_overdue) {
                return self.await_late_messages(ramp_us);
            }
            if is_overdue {
                let reason = format!("only {connected} of {devices} devices could connect");
                return Err(cause(Attribution::Unknown, reason));
            }
        }
    }

    /// Devices that connected late send their backlog at once, which would inflate the baseline rate.
    fn await_late_messages(&mut self, ramp_us: u64) -> Result<(), VerdictCause> {
        let (deadline, mut late_us) = (Instant::now() + CONNECT_TIMEOUT, self.now());
        while !self.fleet.is_erratic
            && late_us > ramp_us + SERVED_US
            && self.now() < late_us + SERVED_US
            && Instant::now() < deadline
        {
            self.tick()?;
            if self.stage.p99_since(self.now().saturating_sub(SERVED_US)) > SERVED_US {
                late_us = self.now();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a fleet of 100 settles, given its connected devices in each second.
    fn settles_at(samples: &[u32]) -> Option<usize> {
        let mut progress = ConnectionProgress::default();
        let mut seconds = (0..).zip(samples);
        seconds.position(|(second, connected)| progress.update(second * 1_000_000, *connected, 100))
    }

    #[test]
    fn waits_while_devices_are_connecting() {
        assert_eq!(settles_at(&[64, 81, 81, 81, 90, 99, 100]), Some(6));
    }

    #[test]
    fn fleet_that_never_connects_entirely_settles() {
        assert_eq!(settles_at(&[64, 90, 85, 90, 88, 89]), Some(4));
    }
}
