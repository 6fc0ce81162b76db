//! Replaces the C library's clock and entropy functions on the simulation's thread (`docs/internals/adr/0086`).
//!
//! The standard library and all dependencies read time and randomness through these two functions, including the keys
//! of `HashMap` and the seeds of tokio's `select!`. The linker prefers the definitions in this executable.
#![allow(unsafe_code)] // the signatures are those of the C library

use std::cell::Cell;
use std::ffi::c_void;

use super::time;

thread_local! {
    /// The state of the entropy generator; `None` on threads that use the real system calls.
    static ENTROPY: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Switches the calling thread to simulated time and seeded entropy. It must not have created a `HashMap` yet.
pub fn simulate_on_this_thread(seed: u64) {
    ENTROPY.set(Some(seed));
}

/// # Safety
/// `out` must be valid for writes.
#[no_mangle]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, out: *mut libc::timespec) -> libc::c_int {
    if ENTROPY.get().is_none() {
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) } as libc::c_int;
    }
    let ms = match clock {
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => time::unix_ms(),
        _ => time::monotonic_ms(),
    };
    let now = libc::timespec {
        tv_sec: (ms / 1000) as libc::time_t,
        tv_nsec: (ms % 1000 * 1_000_000) as libc::c_long,
    };
    // SAFETY: guaranteed by the caller.
    unsafe { out.write(now) };
    0
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[no_mangle]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: libc::c_uint) -> isize {
    let Some(state) = ENTROPY.get() else {
        // SAFETY: the caller's arguments are passed on unchanged.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    };
    // An empty request, with which libraries probe for this function, leaves the state unchanged.
    ENTROPY.set(Some(state.wrapping_add(length as u64)));
    for at in 0..length {
        let byte = xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), state) as u8;
        // SAFETY: `at` is below `length`.
        unsafe { buffer.cast::<u8>().add(at).write(byte) };
    }
    length as isize
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, clippy::disallowed_types)] // their replacement is under test
mod tests {
    use std::hash::{BuildHasher, RandomState};
    use std::time::{Duration, Instant, SystemTime};

    use super::*;

    fn on_simulated_thread<T: Send + 'static>(seed: u64, read: fn() -> T) -> T {
        let run = move || {
            simulate_on_this_thread(seed);
            read()
        };
        std::thread::spawn(run).join().unwrap()
    }

    #[test]
    fn hash_keys_and_the_os_generator_follow_the_seed() {
        let read = || {
            let mut os = <rand::rngs::StdRng as rand::SeedableRng>::from_os_rng();
            (RandomState::new().hash_one(1), rand::Rng::random::<u64>(&mut os))
        };
        let [first, again, other] = [1, 1, 1 << 40].map(|seed| on_simulated_thread(seed, read));
        assert_eq!(first, again);
        assert!(first.0 != other.0 && first.1 != other.1);
    }

    #[test]
    fn standard_clocks_advance_only_with_simulated_time() {
        let elapsed = on_simulated_thread(1, || {
            let (monotonic, wall) = (Instant::now(), SystemTime::now());
            time::set_scheduler_time(1234);
            (monotonic.elapsed(), wall.elapsed().unwrap())
        });
        assert_eq!(elapsed, (Duration::from_millis(1234), Duration::from_millis(1234)));
    }
}
