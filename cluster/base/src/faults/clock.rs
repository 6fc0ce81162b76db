//! A clock with injected faults. Lease expiry uses the underlying machine clock instead.
//!
//! Step, strobe and freeze affect only wall-clock time, like setting the system clock. Drift simulates an inaccurate
//! crystal and also affects the monotonic clock, which keeps the accumulated drift after the lease ends because it must
//! never go backwards.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

use actor_types::time::{Clock, Timestamp};

use super::kind::{FaultArea, NodeFault};
use super::lease::Lease;
use super::table::Faults;

/// Accumulated state of clock faults.
#[derive(Default)]
pub struct ClockSkew {
    /// Total that ended drifts have added to the monotonic clock.
    drifted_ms: i64,
    /// Whether a drift was ever installed.
    pub drifts: bool,
    /// The wall-clock time at which each freeze lease started.
    frozen: Vec<(Arc<Lease>, u64)>,
}

impl ClockSkew {
    pub fn on_lease_start(&mut self, lease: &Arc<Lease>, clock: &dyn Clock) {
        if lease.fault == NodeFault::ClockFreeze {
            self.frozen.push((lease.clone(), clock.now().0));
        }
        self.drifts |= matches!(lease.fault, NodeFault::ClockDrift { .. });
    }

    pub fn on_lease_end(&mut self, lease: &Arc<Lease>, now_ms: u64) {
        self.frozen.retain(|(frozen, _)| !Arc::ptr_eq(frozen, lease));
        if let NodeFault::ClockDrift { ppm } = lease.fault {
            self.drifted_ms += drift(ppm, lease, now_ms);
        }
    }
}

/// Drift accumulated until `now_ms`, in milliseconds.
fn drift(ppm: i64, lease: &Lease, now_ms: u64) -> i64 {
    let ran_ms = now_ms.min(lease.ends_ms()).saturating_sub(lease.started_ms);
    let added = i128::from(ran_ms) * i128::from(ppm) / 1_000_000;
    i64::try_from(added).unwrap_or(0)
}

/// Applies the clock faults in `faults` to the machine's clock.
pub struct DrillClock {
    machine: Arc<dyn Clock>,
    faults: Arc<Faults>,
    last_ms: AtomicU64,
}

impl DrillClock {
    pub fn new(machine: Arc<dyn Clock>, faults: Arc<Faults>) -> Self {
        Self {
            machine,
            faults,
            last_ms: AtomicU64::new(0),
        }
    }

    /// Applies active faults to the wall-clock time `machine_ms`.
    fn skewed_wall_ms(&self, machine_ms: u64) -> u64 {
        let table = self.faults.lock();
        let now_ms = self.faults.now_ms();
        let mut offset = 0_i64;
        for lease in table.clock_leases().filter(|lease| table.is_active(lease, now_ms)) {
            offset += match lease.fault {
                NodeFault::ClockStep { ms } => ms,
                NodeFault::ClockDrift { ppm } => drift(ppm, lease, now_ms),
                NodeFault::ClockStrobe { ms, period_ms } => {
                    let is_shifted = ((now_ms - lease.started_ms.min(now_ms)) / period_ms).is_multiple_of(2);
                    if is_shifted {
                        ms
                    } else {
                        0
                    }
                }
                _ => 0,
            };
            lease.hit();
        }
        let frozen = table
            .skew
            .frozen
            .iter()
            .filter(|(lease, _)| table.is_active(lease, now_ms));
        let base = frozen.map(|(_, at_ms)| *at_ms).next_back().unwrap_or(machine_ms);
        base.saturating_add_signed(offset)
    }

    /// Total drift of the monotonic and steady clocks, in milliseconds.
    fn total_drift_ms(&self) -> i64 {
        let table = self.faults.lock();
        let now_ms = self.faults.now_ms();
        let mut offset = table.skew.drifted_ms;
        // Include expired leases that the table has not removed yet: they are not part of `drifted_ms`.
        for lease in table.clock_leases() {
            if let NodeFault::ClockDrift { ppm } = lease.fault {
                offset += drift(ppm, lease, now_ms);
                if table.is_active(lease, now_ms) {
                    lease.hit();
                }
            }
        }
        offset
    }
}

impl Clock for DrillClock {
    fn now(&self) -> Timestamp {
        let machine = self.machine.now();
        if self.faults.has_faults(FaultArea::Clock) {
            return Timestamp(self.skewed_wall_ms(machine.0));
        }
        machine
    }

    fn monotonic_ms(&self) -> u64 {
        if self.faults.has_faults(FaultArea::Drift) {
            let shown = self.machine.monotonic_ms().saturating_add_signed(self.total_drift_ms());
            self.last_ms.fetch_max(shown, Relaxed).max(shown)
        } else {
            self.machine.monotonic_ms()
        }
    }

    fn steady_ms(&self) -> u64 {
        if self.faults.has_faults(FaultArea::Drift) {
            self.machine.steady_ms().saturating_add_signed(self.total_drift_ms())
        } else {
            self.machine.steady_ms()
        }
    }

    fn boot(&self) -> u128 {
        self.machine.boot()
    }
}
