//! Promises that a busy machine can spoil: they get more than one chance.

/// A machine that is busy elsewhere spoils one attempt or two. A defect that shows only now and then can pass as
/// well: look at what is printed as "not this time".
const ATTEMPTS_MAX: usize = 3;

/// Fails with all reasons unless one attempt succeeds. What must never happen, however busy the machine is, is
/// asserted by the attempt itself.
#[track_caller]
pub fn assert_with_retries(description: &str, mut attempt: impl FnMut() -> Result<(), String>) {
    let mut reasons = Vec::new();
    while reasons.len() < ATTEMPTS_MAX {
        match attempt() {
            Ok(()) => return,
            Err(reason) => {
                println!("{description}: not this time: {reason}");
                reasons.push(reason);
            }
        }
    }
    panic!("{description}: in none of {ATTEMPTS_MAX} attempts: {reasons:#?}");
}
