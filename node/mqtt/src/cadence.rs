//! Decides whether a connection's telemetry accepts the batching delay (`docs/internals/adr/0113`).
//!
//! A client that sends again right after each response is limited by latency, so a delay would lower its throughput. A
//! client that pauses between its messages loses none.

use std::time::{Duration, Instant};

use actors::device::Command;

/// A shorter pause after a response may be only the network's round trip.
pub const DEVICE_PAUSE_MIN: Duration = Duration::from_millis(250);
/// A gateway device sends for many children, so its pauses are shorter.
pub const GATEWAY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// So many short pauses in a row end the delay. Random intervals include a single one too often.
const CREDIT_MAX: u8 = 2;

pub struct SendCadence {
    /// The last response, unless a packet has followed it.
    responded_at: Option<Instant>,
    credit: u8,
}

impl SendCadence {
    pub fn new(connected_at: Instant) -> Self {
        Self {
            responded_at: Some(connected_at),
            credit: 0,
        }
    }

    pub fn on_response(&mut self, now: Instant) {
        self.responded_at = Some(now);
    }

    /// A retry has waited already.
    pub fn on_failure(&mut self) {
        self.credit = 0;
    }

    /// Only the first publish after a response counts, so a burst waits as a whole or not at all.
    pub fn on_publish(&mut self, now: Instant, pause_min: Duration) {
        self.credit = match self.responded_at.take() {
            Some(at) if now >= at + pause_min => CREDIT_MAX.min(self.credit + 1),
            Some(_) => self.credit.saturating_sub(1),
            None => self.credit,
        };
    }

    pub fn is_slow(&self) -> bool {
        self.credit > 0
    }

    pub fn may_defer(&self, command: &Command) -> bool {
        self.is_slow() && matches!(command, Command::RecordTelemetry { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_that_pause_are_delayed() {
        for (pauses_ms, expected) in [
            (&[0, 0, 0][..], "---"),
            (&[150, 150, 150], "---"),
            (&[9_000, 0, 0], "D--"),
            (&[900, 900, 20, 900, 20], "DDDDD"),
            (&[900, 900, 900, 0, 0, 0], "DDDD--"),
        ] {
            let mut now = Instant::now();
            let mut cadence = SendCadence::new(now);
            let mut delayed = String::new();
            for pause in pauses_ms {
                now += Duration::from_millis(*pause);
                for _ in 0..3 {
                    cadence.on_publish(now, DEVICE_PAUSE_MIN);
                }
                delayed.push(if cadence.is_slow() { 'D' } else { '-' });
                assert!(!cadence.may_defer(&Command::ReadTwin));
                cadence.on_response(now);
            }
            assert_eq!(delayed, expected, "{pauses_ms:?}");
        }
    }
}
