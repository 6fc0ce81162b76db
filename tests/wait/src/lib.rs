#![allow(clippy::disallowed_methods)] // tests run in real time
//! Waits for conditions in the tests of every crate. Each function panics at its deadline.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(30);
const POLL_MAX: Duration = Duration::from_millis(500);

/// Waits until `condition` returns a value. On timeout, panics with its last error.
///
/// An expensive condition, such as one that runs a command, is checked less often.
#[track_caller]
pub fn eventually<T>(what: &str, deadline: Duration, condition: impl FnMut() -> Result<T, String>) -> T {
    poll(what, deadline, POLL..=POLL_MAX, condition)
}

/// Like [`eventually`], for a state that lasts only briefly.
#[track_caller]
pub fn as_soon_as<T>(what: &str, deadline: Duration, condition: impl FnMut() -> Result<T, String>) -> T {
    poll(what, deadline, Duration::ZERO..=Duration::from_millis(10), condition)
}

/// Like [`as_soon_as`], for a boolean condition.
#[track_caller]
pub fn until(what: &str, deadline: Duration, mut condition: impl FnMut() -> bool) {
    as_soon_as(what, deadline, || holds(condition()));
}

/// Like [`eventually`], on the clock of the tokio runtime, which may be paused.
pub async fn eventually_async<T>(
    what: &str,
    deadline: Duration,
    mut condition: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    let started = tokio::time::Instant::now();
    loop {
        match condition().await {
            Ok(value) => return value,
            Err(reason) if started.elapsed() >= deadline => panic!("{what}: not within {deadline:?}; {reason}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Like [`until`], on the clock of the tokio runtime.
pub async fn until_async(what: &str, deadline: Duration, mut condition: impl FnMut() -> bool) {
    let started = tokio::time::Instant::now();
    while !condition() {
        assert!(started.elapsed() < deadline, "{what}: not within {deadline:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Like [`eventually`], for a boolean condition.
#[track_caller]
pub fn eventually_true(what: &str, deadline: Duration, mut condition: impl FnMut() -> bool) {
    eventually(what, deadline, || holds(condition()));
}

/// Waits until a counter exceeds `target`, at any rate. Panics if it stops increasing for a minute.
#[track_caller]
pub fn eventually_exceeds(what: &str, target: u64, mut counter: impl FnMut() -> Result<u64, String>) {
    let mut last = 0;
    while last <= target {
        std::thread::sleep(POLL_MAX);
        last = eventually(what, Duration::from_secs(60), || match counter()? {
            now if now > last => Ok(now),
            now => Err(format!("stalled at {now} of {target}")),
        });
    }
}

fn holds(condition: bool) -> Result<(), String> {
    condition.then_some(()).ok_or_else(|| "still false".to_owned())
}

#[track_caller]
fn poll<T>(
    what: &str,
    deadline: Duration,
    pause: RangeInclusive<Duration>,
    mut condition: impl FnMut() -> Result<T, String>,
) -> T {
    let started = Instant::now();
    loop {
        let checked = Instant::now();
        match condition() {
            Ok(value) => return value,
            Err(reason) if started.elapsed() >= deadline => panic!("{what}: not within {deadline:?}; {reason}"),
            Err(_) => {
                let wanted = (checked.elapsed() * 10).min(started.elapsed() / 4);
                std::thread::sleep(wanted.clamp(*pause.start(), *pause.end()));
            }
        }
    }
}
