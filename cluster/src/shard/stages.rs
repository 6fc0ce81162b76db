//! Latency metrics for the stages of a write. They are sampled, because reading the clock for every message has a
//! measurable cost.

use std::cell::{Cell, OnceCell};

use actors::device::{decide, Command, DeviceState, Event, Policy, Refusal};
use actors::id::DeviceKey;
use actors::time::Timestamp;
use tokio::time::Instant;

/// One in this many messages is timed.
const SAMPLE_EVERY: u32 = 16;

thread_local! {
    static TURN: Cell<u32> = const { Cell::new(0) };
    static DECIDE_SECONDS: OnceCell<metrics::Histogram> = const { OnceCell::new() };
}

pub fn histogram(stage: &'static str) -> metrics::Histogram {
    metrics::histogram!("holdfast_stage_seconds", "stage" => stage)
}

/// Returns the current time for one in [`SAMPLE_EVERY`] calls.
pub fn sample() -> Option<Instant> {
    TURN.with(|counter| {
        let n = counter.get().wrapping_add(1);
        counter.set(n);
        n.is_multiple_of(SAMPLE_EVERY).then(Instant::now)
    })
}

/// [`decide`] with sampled timing and cloud-to-device message metrics.
pub fn timed_decide(
    key: &DeviceKey,
    state: &DeviceState,
    command: &Command,
    policy: &Policy,
    now: Timestamp,
) -> Result<Vec<Event>, Refusal> {
    let started = sample();
    let decided = decide(key, state, command, policy, now);
    if let (false, Ok(events)) = (matches!(command, Command::RecordTelemetry { .. }), &decided) {
        super::messages::count(events);
    }
    let Some(started) = started else {
        return decided;
    };
    DECIDE_SECONDS.with(|cell| {
        cell.get_or_init(|| histogram("decide"))
            .record(started.elapsed().as_secs_f64())
    });
    decided
}
