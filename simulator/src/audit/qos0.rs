//! How many QoS 0 messages were stored. A missing one violates no guarantee, but counts against the thresholds.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// QoS 0 messages that the audit looked for. Those that retention may have removed are in neither count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Qos0Counts {
    pub stored: u64,
    pub lost: u64,
}

impl Qos0Counts {
    /// `None` if no message was checked.
    pub fn lost_share(self) -> Option<f64> {
        let checked = self.stored + self.lost;
        (checked > 0).then(|| self.lost as f64 / checked as f64)
    }

    fn add(&mut self, other: Self) {
        self.stored += other.stored;
        self.lost += other.lost;
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Qos0Findings {
    pub total: Qos0Counts,
    /// By index in the scenario.
    pub fleets: BTreeMap<usize, Qos0Counts>,
    /// By index of the phase in which the message was sent.
    pub phases: BTreeMap<usize, Qos0Counts>,
}

impl Qos0Findings {
    pub(super) fn record(&mut self, phase: usize, is_stored: bool) {
        let message = Qos0Counts {
            stored: is_stored.into(),
            lost: (!is_stored).into(),
        };
        self.total.add(message);
        self.phases.entry(phase).or_default().add(message);
    }

    /// Attributes all messages to one fleet.
    pub(super) fn set_fleet(&mut self, fleet: usize) {
        if self.total != Qos0Counts::default() {
            self.fleets = [(fleet, self.total)].into();
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.total.add(other.total);
        for (own, other) in [(&mut self.fleets, other.fleets), (&mut self.phases, other.phases)] {
            for (index, counts) in other {
                own.entry(index).or_default().add(counts);
            }
        }
    }
}
