//! Wall-clock time: the local system clock, and the cluster clock for components that serve the cluster.

use std::sync::{Arc, OnceLock};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use actors::time::{Clock, ClockSteps, Timestamp};
use rustix::time::{clock_gettime, ClockId};

static CLUSTER_CLOCK: OnceLock<Arc<dyn Clock>> = OnceLock::new();

/// Switches this process to the cluster clock, which a single node's incorrect clock cannot skew.
pub fn set_cluster_clock(cluster: Arc<dyn Clock>) {
    // Set once: a process runs one node.
    let _ = CLUSTER_CLOCK.set(cluster);
}

pub fn now() -> Timestamp {
    CLUSTER_CLOCK.get().map_or_else(system_time, |clock| clock.now())
}

/// Recorded corrections of the cluster clock. They do not count as elapsed time.
pub fn steps() -> ClockSteps {
    CLUSTER_CLOCK.get().map(|clock| clock.steps()).unwrap_or_default()
}

/// Local system time. A clock set before 1970 yields zero.
fn system_time() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

pub struct SystemClock {
    start: Instant,
    boot: u128,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl SystemClock {
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
            boot: boot(),
        }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Timestamp {
        system_time()
    }

    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Milliseconds since boot, including suspend.
    fn steady_ms(&self) -> u64 {
        let since = clock_gettime(ClockId::Boottime);
        let millis = since
            .tv_sec
            .saturating_mul(1000)
            .saturating_add(since.tv_nsec / 1_000_000);
        u64::try_from(millis).unwrap_or(0)
    }

    fn boot(&self) -> u128 {
        self.boot
    }
}

/// The kernel's boot ID, or 0 if it is unavailable.
fn boot() -> u128 {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    u128::from_str_radix(&id.trim().replace('-', ""), 16).unwrap_or(0)
}
