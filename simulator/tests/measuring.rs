//! Tests the accuracy of the simulator's measurements against stub servers with scripted behavior.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)]

mod support;

use std::sync::atomic::Ordering;
use std::time::Duration;

use simulator::history::summary::{summarise, SummaryContext};
use simulator::report::{compute, SimulatorReport, SimulatorVerdict};
use support::{run_scenario, SilentWatcher, Stub, StubBehavior};

fn report(dir: &std::path::Path) -> SimulatorReport {
    compute(dir, None, Some("test".into())).unwrap().0
}

fn scenario(stub: &Stub, run: &str, fleet: &str, seconds: u32) -> String {
    format!(
        "name = \"test\"\nseed = 3\n[target]\nkind = \"mqtt\"\nmqtt = [\"{}\"]\n[run]\nconnect_rate = 2000\n{run}\n\
         [[fleet]]\nname = \"a\"\nprofile = \"constant\"\n{fleet}\n[[phase]]\nkind = \"steady\"\n\
         duration = \"{seconds}s\"\n",
        stub.address
    )
}

/// The server stalls for 3 s of a 6 s run, far longer than a busy machine delays the generator. An open loop shows this
/// in its percentiles; a closed loop sends less during the stall and hides it.
#[test]
fn only_open_loop_percentiles_show_a_stall() {
    let dir = tempfile::tempdir().unwrap();
    let stalled_run = |name: &str, run: &str, fleet: &str| {
        let stub = Stub::start(StubBehavior {
            stall: Some((Duration::from_secs(5), Duration::from_secs(3))),
            ..Default::default()
        });
        let out = dir.path().join(name);
        run_scenario(&scenario(&stub, run, fleet, 6), &out, &mut SilentWatcher::default());
        report(&out)
    };
    let open = stalled_run("open", "", "count = 20\nrate = 500\nwindow = 2");
    // Waiting for the server counts as latency, not as send lag.
    assert!(
        open.send_lag_ms.p99 < open.latency_ms.p99 / 2.0,
        "{} ms",
        open.send_lag_ms.p99
    );
    assert!(
        open.latency_ms.p99 >= 2_000.0,
        "p99 of the open loop is {} ms",
        open.latency_ms.p99
    );
    // If latency were measured from the actual send, only the messages in the window would show the stall.
    assert!(
        open.latency_ms.p90 >= 1_000.0,
        "p90 of the open loop is {} ms",
        open.latency_ms.p90
    );
    assert_eq!(open.run.loop_mode, "open");

    let closed = stalled_run("closed", "loop = \"closed\"", "count = 20\nwindow = 1");
    assert!(
        closed.latency_ms.p90 < open.latency_ms.p90 / 2.0,
        "{} ms",
        closed.latency_ms.p90
    );
    assert!(
        closed.latency_ms.max >= 2_000.0,
        "the closed loop did not hit the stall: max is {} ms",
        closed.latency_ms.max
    );
    assert_eq!(closed.run.loop_mode, "closed");
    assert!(
        closed.warnings.iter().any(|warning| warning.contains("closed loop")),
        "{:?}",
        closed.warnings
    );
}

/// Messages in flight when a device goes offline are acknowledged after it reconnects, and the outage is excluded from
/// their latency.
#[test]
fn offline_time_is_not_server_latency() {
    let behavior = StubBehavior {
        stall: Some((Duration::from_millis(1_000), Duration::from_millis(300))),
        ..Default::default()
    };
    let stub = Stub::start(behavior);
    let dir = tempfile::tempdir().unwrap();
    let text = scenario(&stub, "", "count = 60\nrate = 600", 14).replace("\"constant\"", "\"tunnels\"")
        + "[profile.tunnels]\ntitle = \"x\"\n[profile.tunnels.connectivity]\nonline_secs = { uniform = [1, 3] }\n\
             offline_secs = 9\n[[profile.tunnels.stream]]\ninterval = \"1s\"\npayload = \"${n}\"\n";
    let out = dir.path().join("run");
    run_scenario(&text, &out, &mut SilentWatcher::default());
    let report = report(&out);
    assert!(
        report.counts.left >= 60 && report.counts.resent > 0,
        "{:?}",
        report.counts
    );
    assert_eq!(report.counts.acked, report.counts.sent);
    assert!(report.latency_ms.max < 7_000.0, "{} ms", report.latency_ms.max);
    assert!(report.longest_wait_ms < 7_000.0, "{} ms", report.longest_wait_ms);
}

/// While a stall keeps the window full, devices with `overflow = "drop"` drop and count due messages, and the others
/// send them later. Both account for the same plan.
#[test]
fn overflow_drop_drops_messages_when_window_is_full() {
    let behavior = StubBehavior {
        stall: Some((Duration::from_millis(2_000), Duration::from_millis(600))),
        ..Default::default()
    };
    let stub = Stub::start(behavior);
    let dir = tempfile::tempdir().unwrap();
    let counts = |name: &str, overflow: &str| {
        let out = dir.path().join(name);
        let fleet = format!("count = 10\nrate = 300\nwindow = 2\noverflow = {overflow}");
        run_scenario(&scenario(&stub, "", &fleet, 7), &out, &mut SilentWatcher::default());
        report(&out).counts
    };
    let (wait, drop) = (counts("wait", "\"wait\""), counts("drop", "\"drop\""));
    assert_eq!((wait.dropped, wait.acked), (0, wait.sent));
    assert_eq!(drop.sent + drop.dropped, wait.sent);
    assert_eq!(drop.acked, drop.sent);
    // Three stalls of 600 ms; the windows hold 20 messages during each.
    assert!(drop.dropped > 300, "{} dropped", drop.dropped);
    let delayed_drop = counts("patient", "\"drop\"\nstale_after = \"400ms\"");
    assert_eq!(delayed_drop.sent + delayed_drop.dropped, wait.sent);
    assert!(
        (1..drop.dropped).contains(&delayed_drop.dropped),
        "{} dropped",
        delayed_drop.dropped
    );
}

/// An open loop sends the planned messages on schedule, and the report's numbers match the history.
#[test]
fn open_loop_follows_plan_and_report_matches_history() {
    let stub = Stub::start(StubBehavior::default());
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let file = run_scenario(
        &scenario(
            &stub,
            "threads = 2",
            "count = 50\nrate = 1000\nprotocols = { mqtt5 = 1, mqtt311 = 1 }",
            4,
        ),
        &out,
        &mut SilentWatcher::default(),
    );
    assert_eq!(file.incomplete, None);
    let report = report(&out);
    assert_eq!(report.verdict, SimulatorVerdict::Pass, "{:?}", report.reasons);
    // 50 devices start within 25 ms, each at its own offset within the 50 ms interval.
    assert!((3_900..=4_000).contains(&report.counts.sent), "{}", report.counts.sent);
    assert_eq!(report.counts.acked, report.counts.sent);
    assert_eq!(stub.publishes.load(Ordering::Relaxed), report.counts.sent);
    let summary = summarise(&out.join("history"), &SummaryContext::default()).unwrap();
    assert_eq!(summary.counts.acked, report.counts.acked);
    assert_eq!(
        summary.latency.value_at_quantile(0.99) as f64 / 1e3,
        report.latency_ms.p99
    );
    assert_eq!((summary.counts.connects, report.counts.connects), (50, 50));
}

/// The server permanently rejects half of the devices. The others are unaffected, the rejections are counted by code,
/// and the threshold fails the run.
#[test]
fn rejected_devices_do_not_block_the_others() {
    let stub = Stub::start(StubBehavior {
        refuse_odd: Some(0x87),
        ..Default::default()
    });
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let text = scenario(&stub, "", "count = 40\nrate = 200", 3) + "[thresholds]\nconnected_share_min = 0.9\n";
    run_scenario(&text, &out, &mut SilentWatcher::default());
    let report = report(&out);
    assert_eq!(report.run.connected_at_end, 20);
    assert_eq!(report.verdict, SimulatorVerdict::Violation);
    assert!(report.reasons[0].contains("50.0 %"), "{:?}", report.reasons);
    assert!(
        report.errors.keys().any(|kind| kind.contains("0x87")),
        "{:?}",
        report.errors
    );
    assert!(
        report
            .warnings
            .iter()
            .any(|warning| warning.starts_with("20 of 40 devices were not connected")),
        "{:?}",
        report.warnings
    );
    // Messages that the rejected devices never sent are not losses.
    assert_eq!(report.counts.unknown, 0);
    assert!(report.counts.dropped > 0 && report.counts.acked > 200);
}

/// The server stops halfway through and does not return. Unserved messages count in the percentiles, so a latency
/// threshold fails. Without a threshold there is no verdict; the run never passes.
#[test]
fn server_crash_never_passes() {
    for (limits, verdict, reason) in [
        (
            "[thresholds]\nlatency_p99 = \"900ms\"\n",
            SimulatorVerdict::Violation,
            "latency p99",
        ),
        ("", SimulatorVerdict::HarnessFailure, "nothing was acknowledged after"),
    ] {
        let stub = Stub::start(StubBehavior::default());
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("run");
        let text = scenario(&stub, "drain = \"1s\"", "count = 10\nrate = 200", 4) + limits;
        let publishes = stub.publishes.clone();
        let killer = std::thread::spawn(move || {
            test_wait::until("enough messages are sent", Duration::from_secs(60), || {
                publishes.load(Ordering::Relaxed) >= 400
            });
            drop(stub);
        });
        run_scenario(&text, &out, &mut SilentWatcher::default());
        killer.join().unwrap();
        let report = report(&out);
        assert_eq!(report.verdict, verdict, "{:?}", report.reasons);
        assert!(report.reasons[0].starts_with(reason), "{:?}", report.reasons);
        assert!(report.unserved > 100, "{} were not served", report.unserved);
        assert_eq!(report.latency_ms.count, report.counts.acked + report.unserved);
        assert_eq!(report.acked_latency_ms.count, report.counts.acked);
        assert_eq!(report.fleets[0].unserved, report.unserved);
    }
}

/// The server reports session takeovers. The run reports this immediately and gives no verdict.
#[test]
fn session_takeover_is_reported() {
    let stub = Stub::start(StubBehavior {
        takeover_every: Some(50),
        ..Default::default()
    });
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let mut watcher = SilentWatcher::default();
    run_scenario(&scenario(&stub, "", "count = 5\nrate = 200", 2), &out, &mut watcher);
    assert!(
        watcher.notes.iter().any(|note| note.contains("another client")),
        "{:?}",
        watcher.notes
    );
    let report = report(&out);
    assert_eq!(report.verdict, SimulatorVerdict::HarnessFailure, "{:?}", report.reasons);
    assert!(
        report.reasons[0].contains("caused by an external client"),
        "{:?}",
        report.reasons
    );
}

/// A run that is stopped midway waits for outstanding responses, is reported as incomplete, and has no verdict.
#[test]
fn stopped_run_is_reported_as_incomplete() {
    let stub = Stub::start(StubBehavior::default());
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let mut watcher = SilentWatcher {
        stop_after_us: Some(1_000_000),
        ..Default::default()
    };
    let file = run_scenario(&scenario(&stub, "", "count = 10\nrate = 100", 600), &out, &mut watcher);
    assert!(
        file.incomplete.as_deref().unwrap().contains("of 600 s"),
        "{:?}",
        file.incomplete
    );
    let report = report(&out);
    assert_eq!(report.verdict, SimulatorVerdict::HarnessFailure);
    assert_eq!((report.counts.unknown, report.counts.acked), (0, report.counts.sent));
    assert!(report.counts.acked > 20);
}

/// A reconnect storm disconnects the configured fraction of devices. They reconnect and lose nothing.
#[test]
fn devices_reconnect_after_a_storm() {
    let stub = Stub::start(StubBehavior::default());
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let text = scenario(&stub, "backoff = \"10ms\"", "count = 60\nrate = 300", 1)
        + "[[phase]]\nkind = \"reconnect-storm\"\nshare = 0.5\nduration = \"3s\"\n";
    run_scenario(&text, &out, &mut SilentWatcher::default());
    let report = report(&out);
    assert!((20..=40).contains(&report.counts.left), "{}", report.counts.left);
    assert_eq!(report.counts.connects, 60 + report.counts.left);
    assert_eq!((report.counts.lost, report.counts.unknown), (0, 0));
    assert_eq!(report.counts.acked, report.counts.sent);
}

/// Messages waiting for a stalled server keep their due time when a storm closes the connection.
#[test]
fn a_storm_does_not_hide_a_stall() {
    let behavior = StubBehavior {
        stall: Some((Duration::from_secs(8), Duration::from_secs(3))),
        ..Default::default()
    };
    let stub = Stub::start(behavior);
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    // The server stalls from second 5 to second 8, and the storm starts near the end of the stall.
    let text = scenario(&stub, "", "count = 5\nrate = 250\nwindow = 2", 7)
        + "[[phase]]\nkind = \"reconnect-storm\"\nduration = \"3s\"\n";
    run_scenario(&text, &out, &mut SilentWatcher::default());
    let report = report(&out);
    assert_eq!(report.counts.left, 5, "{:?}", report.counts);
    assert_eq!(report.counts.acked, report.counts.sent);
    assert!(report.latency_ms.p90 >= 1_500.0, "p90 is {} ms", report.latency_ms.p90);
}

/// The audit of a stopped run does not cover what happens after it is resumed.
#[test]
fn resumed_run_discards_its_audit() {
    let stub = Stub::start(StubBehavior::default());
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let text = scenario(&stub, "", "count = 2\nrate = 20", 600);
    let stopped = || SilentWatcher {
        stop_after_us: Some(0),
        ..Default::default()
    };
    run_scenario(&text, &out, &mut stopped());
    let audit = out.join("audit.json");
    std::fs::write(&audit, "{}").unwrap();
    let options = simulator::run::SimRunOptions {
        out: out.clone(),
        run: 8,
        worker: Vec::new(),
        version: "test".into(),
        resume: true,
        agents: Vec::new(),
    };
    let loaded = simulator::scenario::load(&out.join("scenario.toml")).unwrap();
    let file = simulator::run::run(loaded, &options, &mut stopped()).unwrap();
    assert_eq!(file.runs, [7, 8]);
    assert!(!audit.exists());
}

/// Prints the throughput of one thread. Run it alone with `--ignored measure`. On a busy machine, use the CPU time per
/// message: 16.6 µs corresponds to 60,000 messages per second on one core.
#[test]
#[ignore = "measures the machine"]
fn measure_single_thread_throughput() {
    for (title, fleet, run) in [
        (
            "QoS 1, open loop, 10,000/s",
            "count = 1000\nrate = 10000\nwindow = 64\npayload_bytes = 128",
            "",
        ),
        (
            "QoS 1, open loop, 60,000/s",
            "count = 1000\nrate = 60000\nwindow = 64\npayload_bytes = 128",
            "",
        ),
        (
            "QoS 1, closed loop, window 16",
            "count = 1000\nwindow = 16\npayload_bytes = 128",
            "loop = \"closed\"",
        ),
        (
            "QoS 0, open loop, 100,000/s",
            "count = 1000\nrate = 100000\nqos = 0\npayload_bytes = 128",
            "",
        ),
    ] {
        let stub = Stub::start(StubBehavior::default());
        let dir = tempfile::tempdir().unwrap();
        let out = dir.path().join("run");
        let cpu = std::sync::Arc::new(std::sync::atomic::AtomicU64::new(0));
        let (sink, done) = (
            cpu.clone(),
            std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false)),
        );
        let ended = done.clone();
        let sampler = std::thread::spawn(move || {
            while !ended.load(Ordering::Relaxed) {
                sink.fetch_max(fleet_cpu_us(), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(20));
            }
        });
        run_scenario(&scenario(&stub, run, fleet, 10), &out, &mut SilentWatcher::default());
        done.store(true, Ordering::Relaxed);
        sampler.join().unwrap();
        let report = report(&out);
        let sent = report.counts.sent;
        println!(
            "{title}: {:.0}/s sent, {:.0}/s acked, send lag p50 {:.2} p99 {:.2} ms, latency p99 {:.2} ms, fleet \
             thread {:.2} us of CPU per message",
            sent as f64 / 10.0,
            report.counts.acked as f64 / 10.0,
            report.send_lag_ms.p50,
            report.send_lag_ms.p99,
            report.latency_ms.p99,
            cpu.load(Ordering::Relaxed) as f64 / sent as f64
        );
    }
}

/// CPU time of the running threads named fleet-*, in µs, at the kernel's 10 ms resolution.
fn fleet_cpu_us() -> u64 {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap().filter_map(Result::ok);
    let one = |path: std::path::PathBuf| {
        let stat = std::fs::read_to_string(path.join("stat")).ok()?;
        let (head, rest) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let ticks = fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?;
        head.contains("(fleet-").then_some(ticks * 10_000)
    };
    tasks.filter_map(|task| one(task.path())).sum()
}

/// Memory does not grow between the first million and five million operations.
#[test]
#[ignore = "takes minutes: --ignored"]
fn memory_is_flat_over_five_million_operations() {
    let stub = Stub::start(StubBehavior::default());
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("run");
    let text = scenario(&stub, "", "count = 500\nrate = 40000\nwindow = 16", 130);
    let mut samples = Vec::new();
    std::thread::scope(|scope| {
        let run = scope.spawn(|| {
            run_scenario(&text, &out, &mut SilentWatcher::default());
        });
        while !run.is_finished() {
            samples.push((stub.publishes.load(Ordering::Relaxed), support::resident_bytes()));
            std::thread::sleep(Duration::from_millis(200));
        }
    });
    assert!(report(&out).counts.acked >= 5_000_000);
    // Other load on the machine makes the fleet catch up in bursts, so use the median of many samples.
    let median = |from: u64, to: u64| {
        let mut inside: Vec<u64> = samples
            .iter()
            .filter(|s| (from..to).contains(&s.0))
            .map(|s| s.1)
            .collect();
        inside.sort_unstable();
        inside[inside.len() / 2]
    };
    let (early, late) = (median(1_500_000, 2_500_000), median(4_000_000, 5_000_000));
    println!(
        "resident around 2 M: {} KiB, around 4.5 M: {} KiB",
        early / 1024,
        late / 1024
    );
    // A leak of three bytes per operation would exceed this.
    assert!(late < early + (8 << 20), "grew from {early} to {late} bytes");
}
