//! Decides whether a lower rate or a smaller buffer keeps the edge from doing its work. Each cause of failure follows
//! from the setting itself, so a slow link or an outage does not cause one.

use std::time::Duration;

use cluster::edge_admission::EdgeLimits;
use node_config::bytes;
use tokio::time::Instant;

/// The edge at one moment while its uplink works.
#[derive(Clone, Copy, Debug)]
pub(super) struct TrialSample {
    pub at: Instant,
    /// The last successful poll.
    pub contact_at: Instant,
    pub era: u64,
    /// The backlog without low-priority messages.
    pub guaranteed_bytes: u64,
    /// Messages so far.
    pub uploaded: u64,
    /// The length of the pause that the rate imposes on the uploader.
    pub pause: Duration,
    /// Whether the buffer, or the share of a device, is full.
    pub is_withholding: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum TrialVerdict {
    Open,
    Passed,
    Failed(String),
}

/// A period without an outage.
pub(super) struct TrialWindow {
    first: TrialSample,
    length: Duration,
    /// Of the pauses during which records have waited.
    longest_pause: Duration,
    /// Whether the rate has held up a full buffer, which cannot grow. The first half of the period does not count,
    /// because an outage may have filled it.
    has_kept_full: bool,
}

impl TrialWindow {
    pub fn new(first: TrialSample, length: Duration) -> Self {
        Self {
            first,
            length,
            longest_pause: Duration::ZERO,
            has_kept_full: false,
        }
    }

    pub fn observe(&mut self, sample: TrialSample, tried: &EdgeLimits, proven: &EdgeLimits) -> TrialVerdict {
        if sample.era != self.first.era {
            // The backlog has grown by the records that are resent.
            *self = Self::new(sample, self.length);
        }
        if sample.guaranteed_bytes > 0 {
            self.longest_pause = self.longest_pause.max(sample.pause);
        }
        if sample.at >= self.first.at + self.length / 2 {
            self.has_kept_full |= sample.is_withholding && !sample.pause.is_zero();
        }
        let end = self.first.at + self.length;
        if sample.at < end {
            return TrialVerdict::Open;
        }
        match self.failure(sample, tried, proven) {
            // An outage may have begun that the edge has not noticed yet.
            Some(_) if sample.contact_at < end => TrialVerdict::Open,
            Some(reason) => TrialVerdict::Failed(reason),
            None if sample.uploaded > self.first.uploaded => TrialVerdict::Passed,
            // Without messages, nothing was tested.
            None => {
                *self = Self::new(sample, self.length);
                TrialVerdict::Open
            }
        }
    }

    fn failure(&self, last: TrialSample, tried: &EdgeLimits, proven: &EdgeLimits) -> Option<String> {
        let (rate, secs) = (
            bytes::show(tried.rate_bytes),
            (last.at - self.first.at).as_secs().max(1),
        );
        let growth = last.guaranteed_bytes.saturating_sub(self.first.guaranteed_bytes);
        if has_lower_rate(tried, proven) && growth / secs > tried.rate_bytes {
            Some(format!(
                "rate_bytes = {rate} is too low: the backlog grew by {growth} bytes in {secs} s"
            ))
        } else if has_lower_rate(tried, proven) && self.longest_pause > self.length / 2 {
            Some(format!(
                "rate_bytes = {rate} is too low: it stops all uploads, including alarms, for {} s at a time",
                self.longest_pause.as_secs()
            ))
        } else if tried.buffer_bytes < proven.buffer_bytes && last.guaranteed_bytes >= tried.buffer_bytes / 8 * 7 {
            Some(format!(
                "buffer_bytes = {} is too small: the buffer was full after {secs} s with a working uplink",
                bytes::show(tried.buffer_bytes)
            ))
        } else if has_lower_rate(tried, proven) && self.has_kept_full {
            Some(format!(
                "rate_bytes = {rate} is too low: the buffer stayed full with a working uplink"
            ))
        } else {
            None
        }
    }
}

/// Whether the change from `proven` needs a trial.
pub(super) fn is_stricter(tried: &EdgeLimits, proven: &EdgeLimits) -> bool {
    has_lower_rate(tried, proven) || tried.buffer_bytes < proven.buffer_bytes
}

fn has_lower_rate(tried: &EdgeLimits, proven: &EdgeLimits) -> bool {
    tried.rate_bytes > 0 && (proven.rate_bytes == 0 || tried.rate_bytes < proven.rate_bytes)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub fn limits(buffer_bytes: u64, rate_bytes: u64) -> EdgeLimits {
        EdgeLimits {
            buffer_bytes,
            rate_bytes,
            offline_max: Duration::from_secs(86_400),
            high: None,
            local: None,
            low: None,
        }
    }

    fn sample(at: Instant) -> TrialSample {
        TrialSample {
            at,
            contact_at: at,
            era: 0,
            guaranteed_bytes: 1 << 20,
            uploaded: 0,
            pause: Duration::ZERO,
            is_withholding: false,
        }
    }

    #[test]
    fn a_rate_that_keeps_the_buffer_full_fails_its_trial() {
        let (start, length) = (Instant::now(), Duration::from_secs(60));
        let (tried, proven) = (limits(1 << 20, 1024), limits(1 << 20, 0));
        for (case, full_secs, pause_secs, expected) in [
            ("kept full", 50, 1, "stayed full"),
            ("full after an outage", 10, 1, "Passed"),
            ("slow link", 50, 0, "Passed"),
        ] {
            let full = TrialSample {
                pause: Duration::from_secs(pause_secs),
                is_withholding: true,
                ..sample(start + Duration::from_secs(full_secs))
            };
            let last = TrialSample {
                uploaded: 9,
                ..sample(start + length)
            };
            let mut window = TrialWindow::new(sample(start), length);
            assert_eq!(window.observe(full, &tried, &proven), TrialVerdict::Open);
            let verdict = window.observe(last, &tried, &proven);
            assert!(format!("{verdict:?}").contains(expected), "{case}: {verdict:?}");
        }
    }

    #[test]
    fn only_a_setting_that_is_at_fault_fails_its_trial() {
        let (start, length) = (Instant::now(), Duration::from_secs(60));
        let first = sample(start);
        let (slow, small) = (limits(1 << 30, 1024), limits(1 << 20, 0));
        for (case, tried, (kib, uploaded, pause_secs, contact_secs, era), expected) in [
            ("draining", &slow, (1_000, 9, 1, 60, 0), "Passed"),
            ("growing", &slow, (2_000, 9, 1, 60, 0), "backlog grew"),
            ("blocked", &slow, (1_000, 9, 100, 60, 0), "stops all uploads"),
            ("idle or slow link", &slow, (1_024, 0, 0, 60, 0), "Open"),
            ("unnoticed outage", &slow, (2_000, 9, 0, 40, 0), "Open"),
            ("resending", &slow, (2_000, 9, 1, 60, 1), "Open"),
            ("full", &small, (1_000, 9, 0, 60, 0), "too small"),
            ("drained", &small, (10, 9, 0, 60, 0), "Passed"),
        ] {
            let last = TrialSample {
                at: start + length,
                contact_at: start + Duration::from_secs(contact_secs),
                era,
                guaranteed_bytes: kib << 10,
                uploaded,
                pause: Duration::from_secs(pause_secs),
                is_withholding: false,
            };
            let verdict = TrialWindow::new(first, length).observe(last, tried, &limits(1 << 30, 0));
            assert!(format!("{verdict:?}").contains(expected), "{case}: {verdict:?}");
        }
    }
}
