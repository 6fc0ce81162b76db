//! Tests that each fault takes effect, counts its hits and ends with its lease.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{mpsc, Arc};
use std::time::Duration;

use actor_types::time::{Clock, Timestamp};
use serde_json::{json, Value};

use super::*;

/// A clock that only advances manually.
#[derive(Default)]
struct SteppedTestClock(AtomicU64);

impl SteppedTestClock {
    fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::Relaxed);
    }
}

const START_MS: u64 = 1_700_000_000_000;

impl Clock for SteppedTestClock {
    fn now(&self) -> Timestamp {
        Timestamp(START_MS + self.monotonic_ms())
    }

    fn monotonic_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

fn table() -> (Arc<SteppedTestClock>, Arc<Faults>) {
    let manual_clock = Arc::<SteppedTestClock>::default();
    (manual_clock.clone(), Faults::new(1, true, manual_clock))
}

fn request(fault: Value, ttl_ms: u64) -> LeaseRequest {
    LeaseRequest::parse(&json!({ "fault": fault, "ttl_ms": ttl_ms })).unwrap()
}

fn install(faults: &Arc<Faults>, id: &str, fault: Value) {
    faults.install(id, request(fault, 1_000)).unwrap();
}

fn hits(faults: &Faults, id: &str) -> u64 {
    let leases = faults.leases();
    let here = leases.iter().find(|lease| lease.id == id).map(|lease| lease.hits);
    here.or_else(|| {
        faults
            .past()
            .iter()
            .rev()
            .find(|past| past.id == id)
            .map(|past| past.hits)
    })
    .unwrap()
}

/// Waits for a condition that another thread establishes.
fn eventually(what: &str, condition: impl Fn() -> bool) {
    test_wait::until(what, TIMEOUT, condition);
}

fn examples() -> Vec<Value> {
    vec![
        json!({ "kind": "link.drop", "peer": 2, "direction": "in", "percent": 10.5 }),
        json!({ "kind": "link.cut", "peer": "2" }),
        json!({ "kind": "link.latency", "peer": "*", "ms": 50, "jitter_ms": 10 }),
        json!({ "kind": "link.duplicate", "peer": 2, "percent": 1 }),
        json!({ "kind": "link.reorder", "peer": 2, "percent": 1, "ms": 20 }),
        json!({ "kind": "link.corrupt", "peer": 2, "percent": 1 }),
        json!({ "kind": "link.bandwidth", "peer": 2, "bytes_per_second": 1000 }),
        json!({ "kind": "link.reset", "peer": 2, "percent": 1 }),
        json!({ "kind": "link.half_open", "peer": 2 }),
        json!({ "kind": "disk.latency", "on": "sync", "ms": 20 }),
        json!({ "kind": "disk.stall", "on": "write" }),
        json!({ "kind": "disk.full" }),
        json!({ "kind": "disk.read_only" }),
        json!({ "kind": "disk.eio", "on": "read", "percent": 100 }),
        json!({ "kind": "disk.sync_fails_once" }),
        json!({ "kind": "depot.unreachable" }),
        json!({ "kind": "depot.slow", "ms": 500 }),
        json!({ "kind": "depot.full" }),
        json!({ "kind": "clock.step", "ms": -5000 }),
        json!({ "kind": "clock.drift", "ppm": 100_000 }),
        json!({ "kind": "clock.strobe", "ms": 200, "period_ms": 100 }),
        json!({ "kind": "clock.freeze" }),
        json!({ "kind": "cpu.hog", "threads": 1, "seed": 7 }),
        json!({ "kind": "memory.squeeze", "bytes": 1_000_000 }),
        json!({ "kind": "descriptors.exhaust", "leave": 10 }),
    ]
}

#[test]
fn every_kind_round_trips_and_is_documented() {
    let page = include_str!("../../../../docs/reference/chaos-leases.md");
    let kinds: Vec<&str> = examples()
        .iter()
        .map(|e| request(e.clone(), 100).fault.kind())
        .collect();
    assert_eq!(kinds, KINDS);
    for example in examples() {
        let lease_request = request(example, 100);
        let shown = json!(lease_request.fault);
        assert_eq!(shown["kind"], lease_request.fault.kind());
        let again = LeaseRequest::parse(&json!({ "fault": shown, "ttl_ms": 100 })).unwrap();
        assert_eq!(
            again.fault, lease_request.fault,
            "a serialized fault can be parsed again"
        );
        assert!(page.contains(&format!("`{}`", lease_request.fault.kind())), "{shown}");
    }
}

#[test]
fn invalid_body_error_names_the_key() {
    let cut = json!({ "kind": "link.cut", "peer": 2 });
    let cases = [
        (json!([]), ""),
        (json!({ "fault": cut }), "ttl_ms"),
        (json!({ "fault": cut, "ttl_ms": 99 }), "ttl_ms"),
        (json!({ "fault": cut, "ttl_ms": 600_001 }), "ttl_ms"),
        (json!({ "fault": cut, "ttl_ms": "1s" }), "ttl_ms"),
        (json!({ "fault": cut, "ttl_ms": 100, "why": 1 }), "why"),
        (json!({ "ttl_ms": 100 }), "fault"),
        (json!({ "fault": "link.cut", "ttl_ms": 100 }), "fault"),
    ];
    let of_faults = [
        (json!({}), "fault.kind"),
        (json!({ "kind": "link.melt" }), "fault.kind"),
        (json!({ "kind": "disk.sync_lies" }), "fault.kind"),
        (json!({ "kind": "link.cut" }), "fault.peer"),
        (json!({ "kind": "link.cut", "peer": "two" }), "fault.peer"),
        (json!({ "kind": "link.cut", "peer": 2, "percent": 3 }), "fault.percent"),
        (json!({ "kind": "link.drop", "peer": 2, "percent": 0 }), "fault.percent"),
        (
            json!({ "kind": "link.drop", "peer": 2, "percent": 101 }),
            "fault.percent",
        ),
        (
            json!({ "kind": "link.drop", "peer": 2, "direction": "up" }),
            "fault.direction",
        ),
        (json!({ "kind": "link.latency", "peer": 2, "ms": -1 }), "fault.ms"),
        (
            json!({ "kind": "link.bandwidth", "peer": 2, "bytes_per_second": 1 }),
            "fault.bytes_per_second",
        ),
        (json!({ "kind": "disk.stall", "on": "read" }), "fault.on"),
        (json!({ "kind": "disk.full", "hard": 1 }), "fault.hard"),
        (json!({ "kind": "clock.step", "ms": 0 }), "fault.ms"),
        (json!({ "kind": "clock.drift", "ppm": 500_001 }), "fault.ppm"),
        (
            json!({ "kind": "clock.strobe", "ms": 1, "period_ms": 0 }),
            "fault.period_ms",
        ),
        (json!({ "kind": "cpu.hog", "threads": 65 }), "fault.threads"),
        (json!({ "kind": "cpu.hog", "threads": 1, "seed": -1 }), "fault.seed"),
    ];
    let of_faults = of_faults.map(|(fault, key)| (json!({ "fault": fault, "ttl_ms": 100 }), key));
    for (body, key) in cases.into_iter().chain(of_faults) {
        assert_eq!(LeaseRequest::parse(&body).unwrap_err().key, key, "{body}");
    }
}

#[test]
fn install_checks_permission_id_and_limit() {
    let manual_clock = Arc::<SteppedTestClock>::default();
    let faults = Faults::new(1, false, manual_clock);
    let full = || request(json!({ "kind": "disk.full" }), 1_000);
    assert!(matches!(
        faults.install("a", full()),
        Err(LeaseInstallError::NotAllowed)
    ));
    assert!(!faults.is_active() && !faults.simulates_full_disk());

    let (_, faults) = table();
    for id in ["", "a b", "ü", &"x".repeat(65)] {
        assert!(matches!(faults.install(id, full()), Err(LeaseInstallError::Bad(bad)) if bad.key == "id"));
    }
    let itself = request(json!({ "kind": "link.cut", "peer": 1 }), 1_000);
    assert!(matches!(faults.install("a", itself), Err(LeaseInstallError::Bad(bad)) if bad.key == "fault.peer"));
    for n in 0..LEASES_MAX {
        faults.install(&format!("lease-{n}"), full()).unwrap();
    }
    assert!(matches!(
        faults.install("one-more", full()),
        Err(LeaseInstallError::Full)
    ));
    faults.install("lease-3", full()).expect("renewal needs no free slot");
    assert_eq!(faults.heal_all(), LEASES_MAX);
    assert_eq!(faults.past().len(), ENDED_MAX);
}

#[test]
fn lease_expires_unless_renewed() {
    let (manual_clock, faults) = table();
    install(&faults, "full", json!({ "kind": "disk.full" }));
    assert!(faults.simulates_full_disk());
    manual_clock.advance(900);
    install(&faults, "full", json!({ "kind": "disk.full" }));
    assert_eq!(hits(&faults, "full"), 1, "it is the same lease");
    manual_clock.advance(999);
    assert!(faults.simulates_full_disk());
    assert_eq!(faults.expire(), Some(Duration::from_millis(1)));
    manual_clock.advance(1);
    assert!(
        !faults.simulates_full_disk(),
        "the lease expires without an explicit call"
    );
    assert_eq!(faults.leases(), []);
    let past = faults.past();
    assert_eq!((past[0].reason, past[0].hits), ("expired", 2));
    assert_eq!(faults.expire(), None);
    assert!(!faults.is_active(), "the table is no longer consulted");
}

#[test]
fn different_fault_replaces_lease() {
    let (_, faults) = table();
    install(&faults, "x", json!({ "kind": "disk.full" }));
    install(&faults, "x", json!({ "kind": "disk.read_only" }));
    assert!(!faults.simulates_full_disk());
    assert_eq!(faults.before_write().unwrap_err().raw_os_error(), Some(libc::EROFS));
    assert!(faults.heal("x") && !faults.heal("x"));
    assert!(faults.before_write().is_ok());
    let past: Vec<_> = faults.past().iter().map(|past| (past.kind, past.reason)).collect();
    assert_eq!(past, [("disk.full", "healed"), ("disk.read_only", "healed")]);
}

#[test]
fn same_seed_gives_same_failures() {
    let failures = |seed: u64| -> Vec<bool> {
        let (_, faults) = table();
        install(
            &faults,
            "x",
            json!({ "kind": "disk.eio", "on": "read", "percent": 30, "seed": seed }),
        );
        (0..200).map(|_| faults.before_read().is_err()).collect()
    };
    assert_eq!(failures(1), failures(1));
    assert_ne!(failures(1), failures(2));
    let share = failures(3).iter().filter(|failures| **failures).count();
    assert!((20..120).contains(&share), "{share} of 200 at 30 %");
}

#[test]
fn disk_faults_affect_only_their_operation() {
    let code = |result: std::io::Result<()>| result.err().and_then(|error| error.raw_os_error());
    type Outcome = [Option<i32>; 3];
    let rows: [(Value, Outcome); 6] = [
        (json!({ "kind": "disk.full" }), [None, None, None]),
        (
            json!({ "kind": "disk.full", "hard": true }),
            [None, Some(libc::ENOSPC), Some(libc::ENOSPC)],
        ),
        (json!({ "kind": "disk.read_only" }), [None, Some(libc::EROFS), None]),
        (
            json!({ "kind": "disk.eio", "on": "read" }),
            [Some(libc::EIO), None, None],
        ),
        (
            json!({ "kind": "disk.eio", "on": "write" }),
            [None, Some(libc::EIO), None],
        ),
        (
            json!({ "kind": "disk.eio", "on": "sync" }),
            [None, None, Some(libc::EIO)],
        ),
    ];
    for (fault, expected) in rows {
        let (_, faults) = table();
        install(&faults, "x", fault.clone());
        let observed = [faults.before_read(), faults.before_write(), faults.before_sync()].map(code);
        assert_eq!(observed, expected, "{fault}");
        assert_eq!(faults.simulates_full_disk(), fault["kind"] == "disk.full", "{fault}");
        assert!(hits(&faults, "x") > 0, "{fault}");
        faults.heal("x");
        let after = [faults.before_read(), faults.before_write(), faults.before_sync()].map(code);
        assert_eq!(after, [None; 3], "{fault}");
    }
}

#[test]
fn a_sync_that_fails_once_succeeds_afterwards() {
    let (_, faults) = table();
    install(&faults, "x", json!({ "kind": "disk.sync_fails_once" }));
    assert!(faults.before_sync().is_err());
    assert!(faults.before_sync().is_ok() && faults.before_sync().is_ok());
    assert_eq!(hits(&faults, "x"), 1);
}

/// Runs `before` on a thread and signals its completion.
fn on_a_thread(faults: &Arc<Faults>, before: fn(&Faults) -> std::io::Result<()>) -> mpsc::Receiver<()> {
    let (tx, rx) = mpsc::channel();
    let faults = faults.clone();
    std::thread::spawn(move || {
        before(&faults).unwrap();
        tx.send(()).unwrap();
    });
    rx
}

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn stalled_disk_resumes_when_lease_ends() {
    let (manual_clock, faults) = table();
    for heal in [false, true] {
        install(&faults, "x", json!({ "kind": "disk.stall", "on": "sync" }));
        faults.before_write().expect("writes are unaffected");
        let completed = on_a_thread(&faults, |faults| faults.before_sync());
        eventually("the sync is stuck", || hits(&faults, "x") == 1);
        assert!(completed.try_recv().is_err());
        if heal {
            faults.heal("x");
        } else {
            manual_clock.advance(1_000);
        }
        completed.recv_timeout(TIMEOUT).expect("the sync resumes");
        faults.before_sync().expect("later syncs are not blocked");
        faults.expire();
    }
}

#[test]
fn disk_latency_delays_writes() {
    let (manual_clock, faults) = table();
    faults
        .install(
            "x",
            request(json!({ "kind": "disk.latency", "on": "write", "ms": 300 }), 60_000),
        )
        .unwrap();
    let completed = on_a_thread(&faults, |faults| faults.before_write());
    eventually("the write waits", || hits(&faults, "x") == 1);
    manual_clock.advance(299);
    assert!(completed.try_recv().is_err());
    // The thread may have read its start time after the clock advanced.
    manual_clock.advance(300);
    completed.recv_timeout(TIMEOUT).expect("the write resumes");
}

#[test]
fn wall_clock_faults_end_with_lease() {
    let (manual_clock, faults) = table();
    let clock = DrillClock::new(manual_clock.clone(), faults.clone());
    let off = || clock.now().0 as i64 - manual_clock.now().0 as i64;
    let rows = [
        (json!({ "kind": "clock.step", "ms": 5_000 }), [5_000, 5_000, 5_000]),
        (json!({ "kind": "clock.step", "ms": -5_000 }), [-5_000, -5_000, -5_000]),
        (
            json!({ "kind": "clock.strobe", "ms": 700, "period_ms": 100 }),
            [700, 0, 700],
        ),
        (json!({ "kind": "clock.freeze" }), [0, -100, -200]),
    ];
    for (fault, expected) in rows {
        let monotonic = clock.monotonic_ms();
        install(&faults, "x", fault.clone());
        let mut observed = [0; 3];
        for observed in &mut observed {
            *observed = off();
            manual_clock.advance(100);
        }
        assert_eq!(observed, expected, "{fault}");
        assert!(hits(&faults, "x") >= 3, "{fault}");
        assert_eq!(
            clock.monotonic_ms() - monotonic,
            300,
            "{fault} affects only the wall clock"
        );
        manual_clock.advance(700);
        assert_eq!(off(), 0, "{fault} has ended");
    }
    faults.expire();
}

#[test]
fn drift_affects_both_clocks_and_stays_monotonic() {
    for ppm in [100_000_i64, -100_000] {
        let (manual_clock, faults) = table();
        let clock = DrillClock::new(manual_clock.clone(), faults.clone());
        manual_clock.advance(5_000);
        faults
            .install("x", request(json!({ "kind": "clock.drift", "ppm": ppm }), 10_000))
            .unwrap();
        let mut last = clock.monotonic_ms();
        for step in 0..30 {
            manual_clock.advance(500);
            let now = clock.monotonic_ms();
            assert!(now >= last, "{ppm} at step {step}");
            last = now;
        }
        assert_eq!(clock.now(), manual_clock.now(), "the wall clock is correct again");
        let gained = clock.monotonic_ms() as i64 - manual_clock.monotonic_ms() as i64;
        assert_eq!(gained, ppm / 100, "ten seconds of accumulated drift remain");
        assert!(hits(&faults, "x") > 0);
        faults.expire();
        assert_eq!(clock.monotonic_ms() as i64 - manual_clock.monotonic_ms() as i64, gained);
    }
}

#[test]
fn lease_expiry_ignores_clock_faults() {
    let (manual_clock, faults) = table();
    let clock = DrillClock::new(manual_clock.clone(), faults.clone());
    install(&faults, "drift", json!({ "kind": "clock.drift", "ppm": -500_000 }));
    install(&faults, "freeze", json!({ "kind": "clock.freeze" }));
    manual_clock.advance(1_000);
    assert_eq!(clock.now(), manual_clock.now());
    assert_eq!(faults.leases(), []);
}

#[test]
fn cpu_hog_stops_with_lease() {
    let (manual_clock, faults) = table();
    install(&faults, "x", json!({ "kind": "cpu.hog", "threads": 2 }));
    eventually("the threads are running", || hits(&faults, "x") > 2);
    manual_clock.advance(1_000);
    faults.expire();
    eventually("the threads have exited", || Arc::strong_count(&faults) == 1);
}

#[test]
fn memory_is_allocated_and_released() {
    let (_, faults) = table();
    install(&faults, "x", json!({ "kind": "memory.squeeze", "bytes": 64 << 20 }));
    eventually("memory is allocated", || hits(&faults, "x") == 4);
    assert!(Arc::strong_count(&faults) > 1, "memory is still held");
    faults.heal("x");
    eventually("memory is released", || Arc::strong_count(&faults) == 1);
}

#[test]
fn descriptors_are_exhausted_and_released() {
    let open = || std::fs::read_dir("/proc/self/fd").unwrap().count() as u64;
    let nulls = || {
        let files = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
        files
            .filter(|file| std::fs::read_link(file.path()).is_ok_and(|to| to.ends_with("null")))
            .count()
    };
    let (limit, _) = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE).unwrap();
    let (_, faults) = table();
    let before = nulls();
    let fault = NodeFault::DescriptorsExhaust {
        leave: limit - open() - 100,
    };
    let request = LeaseRequest {
        fault,
        ttl_ms: 60_000,
        seed: None,
    };
    faults.install("x", request).unwrap();
    eventually("descriptors are opened", || nulls() > before);
    eventually("the hits are counted", || hits(&faults, "x") > 0);
    faults.heal("x");
    eventually("descriptors are closed", || nulls() <= before);
}
