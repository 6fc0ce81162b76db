//! Simulated time, in milliseconds since the start of the run.
//!
//! Each process has its own paused tokio clock, which advances only during its turn. Between turns, the time is that of
//! the scheduler.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// The wall-clock time at which every run starts: 2027-01-01T00:00:00Z.
const START_UNIX_MS: u64 = 1_798_761_600_000;
/// The monotonic time at which every run starts. Large, so that code can subtract durations from an instant.
const START_MONOTONIC_MS: u64 = 1_000_000_000;

/// How the clocks of one process relate to simulated time.
#[derive(Clone, Copy, Default)]
pub struct ClockOffsets {
    /// The instant of the process's tokio clock that corresponds to the start of the run.
    pub origin: Option<Instant>,
    /// Differs between processes, so that their periodic timers are not in phase.
    pub monotonic_ms: u64,
    pub wall_ms: i64,
}

thread_local! {
    static SCHEDULER_MS: Cell<u64> = const { Cell::new(0) };
    static CURRENT: Cell<ClockOffsets> = const {
        Cell::new(ClockOffsets { origin: None, monotonic_ms: 0, wall_ms: 0 })
    };
}

pub fn set_scheduler_time(now_ms: u64) {
    SCHEDULER_MS.set(now_ms);
}

/// Runs `body` with the clocks of a process.
pub fn with_clocks<T>(offsets: ClockOffsets, body: impl FnOnce() -> T) -> T {
    let previous = CURRENT.replace(offsets);
    let result = body();
    CURRENT.set(previous);
    result
}

pub fn now_ms() -> u64 {
    let offsets = CURRENT.get();
    let Some(origin) = offsets.origin else {
        return SCHEDULER_MS.get();
    };
    // Outside its runtime, tokio reads the system clock, which calls this function again.
    let now = with_clocks(
        ClockOffsets {
            origin: None,
            ..offsets
        },
        Instant::now,
    );
    now.saturating_duration_since(origin).as_millis() as u64
}

/// For operation histories.
pub fn now_us() -> u64 {
    now_ms() * 1000
}

/// The monotonic clock of the current process.
pub fn monotonic_ms() -> u64 {
    START_MONOTONIC_MS + CURRENT.get().monotonic_ms + now_ms()
}

/// The wall clock of the current process.
pub fn unix_ms() -> u64 {
    unix_ms_with_offset(CURRENT.get().wall_ms)
}

pub fn unix_ms_with_offset(offset_ms: i64) -> u64 {
    (START_UNIX_MS + now_ms()).saturating_add_signed(offset_ms)
}

pub async fn sleep_ms(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// Sleeps until the simulated time `at_ms`.
pub async fn sleep_until_ms(at_ms: u64) {
    sleep_ms(at_ms.saturating_sub(now_ms())).await;
}
