//! Compares what the subscribed devices received with what the fleets published for them.

use node_formats::numbers::grouped;

use super::{FleetResults, ProblemCause, ThresholdCheck};
use crate::drive::stats::LoadCounters;
use crate::run::directory::RunFile;

#[derive(Clone, Copy, Debug)]
pub struct SubscriberDeliveries {
    has_subscriptions: bool,
    /// Without retained messages.
    received: u64,
    /// A lower bound; 0 if it is unknown.
    expected: u64,
}

impl SubscriberDeliveries {
    pub const CHECK: &'static str = "share received by subscribers";

    pub fn new(run: &RunFile, fleets: &[FleetResults], counts: &LoadCounters) -> Self {
        let of_fleet = |(fleet, fan_out): (&FleetResults, &u32)| {
            (fleet.counts.acked + fleet.counts.unconfirmed).saturating_mul(u64::from(*fan_out))
        };
        Self {
            has_subscriptions: counts.subscriptions > 0,
            received: counts.received.saturating_sub(counts.received_retained),
            expected: fleets.iter().zip(&run.fan_out).map(of_fleet).sum(),
        }
    }

    pub fn check(&self, share_min: f64, cause: ProblemCause) -> ThresholdCheck {
        let allowed = format!("at least {:.1} %", share_min * 100.0);
        if self.expected == 0 {
            let reason = "the number of deliveries to expect is unknown: no fleet's topics all match a subscription";
            return ThresholdCheck::not_evaluated(Self::CHECK, allowed, reason);
        }
        let share = (self.received as f64 / self.expected as f64).min(1.0);
        let (received, expected) = (grouped(self.received), grouped(self.expected));
        let value = format!("{:.1} % ({received} of {expected})", share * 100.0);
        ThresholdCheck::new(Self::CHECK, allowed, value, share >= share_min, cause)
    }

    /// Describes the missing deliveries, if there are any.
    pub fn shortfall(&self) -> Option<String> {
        if self.received < self.expected {
            let (received, expected) = (grouped(self.received), grouped(self.expected));
            return Some(format!(
                "the subscribed devices received {received} of the {expected} messages that match their filters, \
                 counting those sent before they subscribed"
            ));
        }
        (self.has_subscriptions && self.received == 0).then(|| "the subscribed devices received no new message".into())
    }
}
