#![allow(clippy::unwrap_used, clippy::disallowed_methods)] // tests run in real time
//! Overload tests (G7): admitted requests complete, the rest are rejected explicitly, memory stays within its
//! configured limit, and no leader changes.
//!
//! Checks that depend on the speed of the machine are enforced only by `make soak`. They compare with the peak
//! throughput, which is measured just before on the same cluster.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

use holdfast_tests::clients::raw::{self, RawMqttClient};
use holdfast_tests::harness::{count, eventually, eventually_true, is_soak, TestCluster, DEFAULT_SHARDS};
use holdfast_tests::witness::{FleetConfig, FleetReport, WitnessFleet, WitnessLoad, WitnessProgress, WitnessTiming};
use nix::sys::resource::{getrlimit, setrlimit, Resource};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Tests that compare measurements take the write lock, which excludes the other tests of this module.
static MEASUREMENT_LOCK: RwLock<()> = RwLock::new(());

const DEVICES: usize = 300;
/// The server's limit on unacknowledged publishes per device.
const WINDOW: u16 = 32;
/// Per-node limit; far below the default, so that a leak is detected.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// Minimum fraction of peak throughput under overload. The target of 0.8 is not required here: an open-loop fleet takes
/// CPU from the nodes, so 0.8 is the ceiling on two cores, and a busy machine gets less. `holdfast bench --section
/// overload` measures the nodes' own loss (ADR 0025).
const GOODPUT_MIN: f64 = 0.5;

/// Connects a load-generating fleet: half MQTT 5, half 3.1.1.
fn fleet(cluster: &TestCluster, prefix: &str, devices: usize, load: WitnessLoad) -> WitnessFleet {
    let config = FleetConfig {
        endpoints: cluster.mqtt(),
        devices,
        device_prefix: prefix.to_owned(),
        load,
        payload_bytes: 256,
        record: false,
        timing: WitnessTiming {
            ack_timeout: Duration::from_secs(30),
            ..Default::default()
        },
        ..Default::default()
    };
    let fleet = WitnessFleet::start(config).unwrap();
    assert!(
        fleet.wait_connected(devices, Duration::from_secs(60)),
        "devices failed to connect"
    );
    fleet
}

#[derive(Clone, Copy, Debug)]
struct FleetCounters {
    published: u64,
    acknowledged: u64,
    refused: u64,
    dropped: u64,
    at: Instant,
}

impl FleetCounters {
    fn of(fleet: &WitnessFleet) -> Self {
        let progress = &fleet.progress;
        Self {
            published: WitnessProgress::read(&progress.published),
            acknowledged: WitnessProgress::read(&progress.acknowledged),
            refused: WitnessProgress::read(&progress.refused),
            dropped: WitnessProgress::read(&progress.dropped),
            at: Instant::now(),
        }
    }
}

/// Results of one measurement interval.
#[derive(Debug)]
struct LoadMeasurement {
    goodput: f64,
    offered: f64,
    resident_max: u64,
}

fn measure_load(cluster: &TestCluster, fleet: &WitnessFleet) -> LoadMeasurement {
    fleet.measure();
    let before = FleetCounters::of(fleet);
    let mut resident_max = 0;
    while before.at.elapsed() < Duration::from_secs(count("OVERLOAD_SECONDS", 2, 5)) {
        std::thread::sleep(Duration::from_millis(100));
        for id in cluster.ids() {
            resident_max = resident_max.max(cluster.process(id).resident_bytes().unwrap());
        }
    }
    let after = FleetCounters::of(fleet);
    fleet.end_measurement();
    let seconds = (after.at - before.at).as_secs_f64();
    let sent = after.published - before.published;
    let dropped = after.dropped - before.dropped;
    LoadMeasurement {
        goodput: (after.acknowledged - before.acknowledged) as f64 / seconds,
        offered: (sent + dropped) as f64 / seconds,
        resident_max,
    }
}

fn latency(report: &FleetReport, quantile: f64) -> Duration {
    Duration::from_micros(report.latency.value_at_quantile(quantile))
}

fn p99(report: &FleetReport) -> Duration {
    latency(report, 0.99)
}

/// Enforces checks that depend on speed under `make soak`.
fn check_speed(checks: &[(&str, bool)]) {
    assert!(!is_soak() || checks.iter().all(|(_, passed)| *passed), "{checks:#?}");
}

/// At two and five times peak throughput, goodput is sustained and no election occurs. Normal load is served promptly
/// once the overload ends.
#[test]
fn overload_preserves_goodput_leaders_and_memory_limit() {
    let _exclusive = MEASUREMENT_LOCK.write().unwrap_or_else(PoisonError::into_inner);
    let cluster = TestCluster::up_with_shards(
        3,
        DEFAULT_SHARDS,
        &[("HOLDFAST_LIMITS_MEMORY_BYTES_MAX", &MEMORY_BYTES_MAX.to_string())],
    );
    if is_soak() {
        overload(&cluster, 2.0);
    }
    overload(&cluster, 5.0);
}

/// Measures peak throughput with a closed-loop fleet.
fn measure_peak(cluster: &TestCluster) -> LoadMeasurement {
    let busy = fleet(cluster, "busy", DEVICES, WitnessLoad::Closed { window: 16 });
    busy.publish();
    std::thread::sleep(Duration::from_secs(2));
    let max = measure_load(cluster, &busy);
    busy.finish(Duration::from_secs(20)).unwrap();
    max
}

/// Measures peak throughput, offers `factor` times as much, and checks the effect.
fn overload(cluster: &TestCluster, factor: f64) {
    let max = measure_peak(cluster);
    let before = cluster.wait_for_preferred_leaders();
    let shed = |per_second: f64| WitnessLoad::shed(per_second, DEVICES, WINDOW);
    let light_fleet = fleet(cluster, "calm", DEVICES, shed(max.goodput / 3.0));
    let overload_fleet = fleet(cluster, "over", DEVICES, shed(max.goodput * factor));
    overload_fleet.publish();
    eventually_true(
        "excess messages are dropped or rejected",
        Duration::from_secs(60),
        || {
            let counters = FleetCounters::of(&overload_fleet);
            counters.acknowledged > 0 && counters.dropped + counters.refused > 0
        },
    );
    let measured = measure_load(cluster, &overload_fleet);
    let reconnects = WitnessProgress::read(&overload_fleet.progress.reconnects);
    let report = overload_fleet.finish(Duration::ZERO).unwrap();
    let ended = Instant::now();
    light_fleet.publish();
    let recovered = recovered(&light_fleet, ended);
    eventually_true("normal load is served again", Duration::from_secs(60), || {
        FleetCounters::of(&light_fleet).acknowledged > DEVICES as u64
    });
    light_fleet.finish(Duration::from_secs(20)).unwrap();
    assert!(
        measured.resident_max < MEMORY_BYTES_MAX,
        "a node used {} bytes",
        measured.resident_max
    );

    // Expected latency with all windows full at this goodput; an unbounded queue would exceed it.
    let window_full = DEVICES as f64 * f64::from(WINDOW) / measured.goodput.max(1.0);
    let latency_limit = Duration::from_secs_f64(window_full * 3.0 + 1.0);
    let p99_latency = p99(&report);
    println!(
        "{factor} times {max:?}: {measured:?}, p99 {p99_latency:?} (limit {latency_limit:?}), {reconnects} reconnects"
    );
    let checks = [
        (
            "offered load exceeded peak throughput",
            measured.offered > max.goodput * 1.2,
        ),
        ("goodput was sustained", measured.goodput > max.goodput * GOODPUT_MIN),
        (
            "p99 latency was within the full-window limit",
            p99_latency < latency_limit,
        ),
        ("the cluster recovered within ten seconds", recovered),
    ];
    assert!(measured.goodput > max.goodput / 10.0, "goodput collapsed");
    assert_eq!(reconnects, 0, "devices reconnected");
    assert_eq!(cluster.wait_for_preferred_leaders(), before, "a leader changed");
    check_speed(&checks);
}

/// Returns whether, within ten seconds, there is a 500 ms interval with no dropped, rejected or late messages.
fn recovered(light_fleet: &WitnessFleet, since: Instant) -> bool {
    let mut before = FleetCounters::of(light_fleet);
    loop {
        std::thread::sleep(Duration::from_millis(500));
        let now = FleetCounters::of(light_fleet);
        let sent = now.published - before.published;
        let served = (now.acknowledged - before.acknowledged) * 100 >= sent * 90;
        let no_shedding = now.refused == before.refused && now.dropped == before.dropped;
        if sent > 0 && served && no_shedding {
            println!("recovered after {:?}", since.elapsed());
            return true;
        }
        if since.elapsed() > Duration::from_secs(10) {
            println!("not recovered: {before:?} to {now:?}");
            return false;
        }
        before = now;
    }
}

/// How long a client waits for its CONNACK.
const CONNACK_TIMEOUT: Duration = Duration::from_secs(4);
/// A client whose session is not committed within this time gets a retryable rejection (`docs/reference/limits.md`).
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum connections in a storm; each uses a file descriptor here and one in a node.
const STORM_CONNECTS_MAX: usize = 15_000;
/// Number of closed-loop clients that measure the baseline connect rate.
const BASELINE_CLIENTS: usize = 6;

/// Connects once and returns the CONNACK code, or `None` if there was no CONNACK.
async fn try_connect(address: SocketAddr, version: u8, id: &str) -> Option<u8> {
    let attempt = async {
        let mut stream = TcpStream::connect(address).await.ok()?;
        stream.write_all(&raw::connect(version, id, 60)).await.ok()?;
        let mut head = [0; 4];
        stream.read_exact(&mut head).await.ok()?;
        (head[0] == 0x20).then_some(head[3])
    };
    tokio::time::timeout(CONNACK_TIMEOUT, attempt).await.ok().flatten()
}

/// Protocol version and CONNACK code of each attempt.
type ConnectResults = Vec<(u8, Option<u8>)>;

/// Device count of the storm, chosen so that each device reconnects to another node with another version and takes over
/// its own session.
const STORM_DEVICES: usize = 3_001;

async fn connect_device(address: SocketAddr, number: usize) -> (u8, Option<u8>) {
    let version = if number.is_multiple_of(2) { 4 } else { 5 };
    let id = format!("storm-{}", number % STORM_DEVICES);
    (version, try_connect(address, version, &id).await)
}

/// Each client reconnects as soon as it gets a response, for `time`.
async fn closed_loop_connects(addresses: &[SocketAddr], time: Duration) -> ConnectResults {
    let until = Instant::now() + time;
    let client = |first: usize| async move {
        let mut results = ConnectResults::new();
        for number in (first..).step_by(BASELINE_CLIENTS) {
            if Instant::now() >= until {
                break;
            }
            results.push(connect_device(addresses[number % addresses.len()], number).await);
        }
        results
    };
    futures::future::join_all((0..BASELINE_CLIENTS).map(client))
        .await
        .concat()
}

/// Starts `per_second` connects per second for `time` in an open loop, at most [`STORM_CONNECTS_MAX`].
async fn open_loop_connects(addresses: &[SocketAddr], per_second: f64, time: Duration) -> ConnectResults {
    let count = (per_second * time.as_secs_f64()) as usize;
    let begins = tokio::time::Instant::now();
    let mut attempts = JoinSet::new();
    for number in 0..count.min(STORM_CONNECTS_MAX) {
        let due = begins + Duration::from_secs_f64(number as f64 / per_second);
        let address = addresses[number % addresses.len()];
        attempts.spawn(async move {
            tokio::time::sleep_until(due).await;
            connect_device(address, number).await
        });
    }
    attempts.join_all().await
}

/// Measures a connected fleet while `others` connect.
fn measure_during(
    cluster: &TestCluster,
    prefix: &str,
    others: impl Future<Output = ConnectResults>,
) -> (FleetReport, ConnectResults) {
    let devices = 60;
    let connected = fleet(cluster, prefix, devices, WitnessLoad::open(600.0, devices, 8));
    connected.publish();
    connected.measure();
    let results = cluster.runtime().block_on(others);
    // Keep measuring during the drain, so that messages delayed by the storm are counted.
    let report = connected.finish(Duration::from_secs(20)).unwrap();
    assert_eq!(
        report.ledger.unknown(),
        0,
        "concurrent connects left messages unacknowledged"
    );
    (report, results)
}

fn raise_file_limit() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
}

/// A storm at ten times the baseline connect rate barely affects connected devices, and no client is rejected
/// permanently.
#[test]
fn connect_storm_does_not_affect_connected_devices() {
    let _exclusive = MEASUREMENT_LOCK.write().unwrap_or_else(PoisonError::into_inner);
    raise_file_limit();
    let cluster = TestCluster::up_with_default_shards(3);
    storm(&cluster);
}

/// Measures the baseline connect rate, offers ten times as much, and checks the effect on connected devices.
fn storm(cluster: &TestCluster) {
    let (addresses, time) = (cluster.mqtt(), Duration::from_secs(3));
    let (baseline, few) = measure_during(cluster, "usual", closed_loop_connects(&addresses, time));
    let accepted = few.iter().filter(|(_, code)| *code == Some(0)).count();
    assert!(accepted > 0, "no connect was accepted");
    let per_second = accepted as f64 / time.as_secs_f64();

    let before = cluster.wait_for_preferred_leaders();
    let many = open_loop_connects(&addresses, per_second * 10.0, Duration::from_secs(2));
    let (stormed, many) = measure_during(cluster, "stormed", many);
    let mut results: BTreeMap<(u8, Option<u8>), usize> = BTreeMap::new();
    for response in few.iter().chain(&many) {
        *results.entry(*response).or_default() += 1;
    }
    for (version, code) in results.keys() {
        assert!(
            is_retryable(*version, *code),
            "version {version} got the permanent code {code:?}"
        );
    }
    assert!(many.len() > 100, "{} clients are too few for a storm", many.len());

    let (median, p99_latency) = (latency(&stormed, 0.5), p99(&stormed));
    println!(
        "{per_second:.0} connects a second, then {} clients: p99 {:?}, then p50 {median:?}, p99 {p99_latency:?}; \
         {results:?}",
        many.len(),
        p99(&baseline)
    );
    // A request queued behind the storm waits until the storm's connects are rejected. The margins are wide because
    // generating the storm uses CPU on this machine.
    let limit = p99(&baseline) * 5 + Duration::from_millis(500);
    let reconnects = baseline.ledger.reconnects() + stormed.ledger.reconnects();
    let checks = [
        ("p50 latency was within the limit", median < limit),
        (
            "p99 latency was within the admission timeout plus the limit",
            p99_latency < ADMISSION_TIMEOUT + limit,
        ),
    ];
    assert_eq!(reconnects, 0, "devices reconnected");
    assert_eq!(cluster.wait_for_preferred_leaders(), before, "a leader changed");
    check_speed(&checks);
}

/// Returns whether this CONNACK code, or its absence, allows a retry.
fn is_retryable(version: u8, code: Option<u8>) -> bool {
    let retryable: &[u8] = if version == 5 {
        &[0, 0x88, 0x89, 0x97, 0x9f]
    } else {
        &[0, 3]
    };
    code.is_none_or(|code| retryable.contains(&code))
}

/// At its connection limit, a node sends a retryable CONNACK for the client's protocol version instead of just closing.
#[test]
fn connection_over_limit_gets_a_retryable_code() {
    let _shared = MEASUREMENT_LOCK.read().unwrap_or_else(PoisonError::into_inner);
    let cluster = TestCluster::up_with(1, &[("HOLDFAST_LIMITS_CONNECTIONS_MAX", "2")]);
    let address = cluster.mqtt()[0];
    let _first = RawMqttClient::connected(address, 5, "first");
    let second = RawMqttClient::connected(address, 4, "second");
    let third = |version: u8| cluster.runtime().block_on(try_connect(address, version, "third"));
    assert_eq!(third(5), Some(0x97));
    assert_eq!(third(4), Some(3));
    drop(second);
    eventually("a connection is accepted again", Duration::from_secs(20), || {
        let response = third(5);
        (response == Some(0)).then_some(()).ok_or(format!("{response:?}"))
    });
}

/// Memory allowed per non-reading client: queued responses and the write buffer, times two because buffers grow by
/// doubling.
const UNREAD_BYTES_MAX: u64 = 2 * (256 << 10);
/// Normal memory fluctuation of a busy node.
const NOISE_BYTES: u64 = 48 << 20;

/// Connects clients that repeatedly request large responses and never read them.
fn non_reading_clients(cluster: &TestCluster, count: usize) -> Vec<RawMqttClient> {
    let large = format!(r#"{{"large":"{}"}}"#, "x".repeat(30_000));
    let mut clients: Vec<RawMqttClient> = (0..count)
        .map(|number| {
            let id = format!("deaf-{number}");
            let mut raw = RawMqttClient::connected(cluster.mqtt()[0], 5, &id);
            raw.send(&raw::subscribe(5, 1, format!("devices/{id}/twin/res/#"), 0));
            raw.next_packet();
            raw.send(&raw::publish(
                5,
                format!("devices/{id}/twin/reported/1"),
                2,
                false,
                large.as_bytes(),
            ));
            raw.puback(2);
            raw
        })
        .collect();
    for (number, raw) in clients.iter_mut().enumerate() {
        raw.set_write_timeout(Duration::from_millis(50));
        for rid in 0..200 {
            // QoS 0, so that the receive maximum does not limit the requests.
            let mut body = raw::text(format!("devices/deaf-{number}/twin/get/{rid}"));
            body.push(0);
            if !raw.try_send(&raw::packet(0x30, &body)) {
                break;
            }
        }
    }
    clients
}

/// Clients that never read are closed on timeout and use no more than their buffers, while other clients are served.
#[test]
fn clients_that_never_read_cost_bounded_memory() {
    let _shared = MEASUREMENT_LOCK.read().unwrap_or_else(PoisonError::into_inner);
    const CLIENTS: usize = 100;
    let cluster = TestCluster::up_with(1, &[("HOLDFAST_LIMITS_SLOW_READER_TIMEOUT", "5s")]);
    let mut healthy = RawMqttClient::connected(cluster.mqtt()[0], 5, "healthy");
    let anonymous = || cluster.process(1).anonymous_bytes().unwrap();
    let before = anonymous();
    let clients = non_reading_clients(&cluster, CLIENTS);
    for packet_id in 1..=20 {
        healthy.send(&raw::publish(5, "devices/healthy/telemetry", packet_id, false, b"1"));
        assert_eq!(healthy.puback(packet_id), 0);
    }
    let mut peak = anonymous();
    eventually("non-reading clients are closed", Duration::from_secs(60), || {
        peak = peak.max(anonymous());
        let open = cluster.counter(1, "holdfast_mqtt_connections");
        (open <= 1.0).then_some(()).ok_or(format!("{open} are open"))
    });
    let (grown, limit) = (
        peak.saturating_sub(before),
        CLIENTS as u64 * UNREAD_BYTES_MAX + NOISE_BYTES,
    );
    println!("anonymous memory grew by {} KiB of {}", grown >> 10, limit >> 10);
    assert!(grown < limit, "{CLIENTS} clients that never read cost {grown} bytes");
    drop(clients);
}

/// When buffer memory runs out, non-reading clients are evicted immediately and other clients stay connected.
#[test]
fn non_reading_clients_are_evicted_under_memory_pressure() {
    let _shared = MEASUREMENT_LOCK.read().unwrap_or_else(PoisonError::into_inner);
    const BUFFERS: u64 = 8 << 20;
    let cluster = TestCluster::up_with(
        1,
        &[
            ("HOLDFAST_LIMITS_SLOW_READER_TIMEOUT", "1h"),
            ("HOLDFAST_LIMITS_BUFFER_BYTES_MAX", &BUFFERS.to_string()),
        ],
    );
    let mut healthy = RawMqttClient::connected(cluster.mqtt()[0], 5, "healthy");
    healthy.send(&raw::subscribe(5, 1, "devices/healthy/twin/res/#", 0));
    healthy.next_packet();
    let clients = non_reading_clients(&cluster, 60);
    eventually(
        "buffer space is available for a response",
        Duration::from_secs(60),
        || {
            healthy.send(&raw::publish(5, "devices/healthy/twin/get/1", 7, false, b""));
            let accepted = healthy.puback(7) == 0;
            let (_, response) = healthy.next_packet().expect("expected a response");
            let response = String::from_utf8_lossy(&response).into_owned();
            assert_eq!(accepted, response.contains(r#""status":200"#), "{response}");
            accepted.then_some(()).ok_or(response)
        },
    );
    drop(clients);
}

/// Clients that read but never acknowledge stay connected and use at most their window.
#[test]
fn clients_that_never_acknowledge_cost_bounded_memory() {
    let _shared = MEASUREMENT_LOCK.read().unwrap_or_else(PoisonError::into_inner);
    const CLIENTS: usize = 20;
    let cluster = TestCluster::up_with_default_shards(1);
    let address = cluster.mqtt()[0];
    let mut clients: Vec<RawMqttClient> = (0..CLIENTS)
        .map(|number| {
            let id = format!("mute-{number}");
            let mut raw = RawMqttClient::connected(address, 5, &id);
            raw.send(&raw::subscribe(5, 1, format!("devices/{id}/twin/desired"), 1));
            raw.next_packet();
            raw
        })
        .collect();
    let before = cluster.process(1).anonymous_bytes().unwrap();
    let http = holdfast_tests::harness::client(Duration::from_secs(20));
    let url = |number: usize| format!("http://{}/api/v1/devices/mute-{number}/twin", cluster.http()[0]);
    cluster.runtime().block_on(async {
        for round in 0..120 {
            let sent = (0..CLIENTS).map(|number| {
                let body = serde_json::json!({"desired": {"round": round, "pad": "x".repeat(4_000)}});
                http.patch(url(number))
                    .bearer_auth(&cluster.file.token)
                    .json(&body)
                    .send()
            });
            for response in futures::future::join_all(sent).await {
                response.unwrap().error_for_status().unwrap();
            }
        }
    });
    let grown = cluster.process(1).anonymous_bytes().unwrap().saturating_sub(before);
    println!("anonymous memory grew by {} KiB", grown >> 10);
    assert!(
        grown < 128 << 20,
        "{CLIENTS} clients that never acknowledge cost {grown} bytes"
    );
    assert!(
        cluster.counter(1, "holdfast_mqtt_downlinks_dropped_total") > 0.0,
        "no downlinks were dropped"
    );
    for raw in &mut clients {
        raw.send(&[0xc0, 0]);
        let mut downlinks = 0;
        while raw.next_packet().expect("the client should still be connected").0 != 0xd0 {
            downlinks += 1;
        }
        assert!(downlinks <= 16, "{downlinks} were sent without an acknowledgement");
    }
}
