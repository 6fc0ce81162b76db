//! Retries timing-sensitive checks that can fail on a busy machine.

/// Load on the machine can fail one or two attempts. An intermittent bug can also pass, so the test runner lists
/// every "attempt failed" line in its summary.
const ATTEMPTS_MAX: usize = 3;

/// Panics with all failure reasons unless one attempt succeeds. The attempt itself must assert any invariant that holds
/// regardless of load.
#[track_caller]
pub fn assert_with_retries(description: &str, mut attempt: impl FnMut() -> Result<(), String>) {
    let mut reasons = Vec::new();
    while reasons.len() < ATTEMPTS_MAX {
        match attempt() {
            Ok(()) => return,
            Err(reason) => {
                println!("{description}: attempt failed: {reason}");
                reasons.push(reason);
            }
        }
    }
    panic!("{description}: all {ATTEMPTS_MAX} attempts failed: {reasons:#?}");
}
