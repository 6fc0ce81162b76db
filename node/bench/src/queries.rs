//! Measures the latency of queries over many devices and their effect on concurrent ingest.
//!
//! One device in a thousand matches a tag. While other devices publish at a constant rate, intervals with and without
//! queries alternate, so that background load affects both equally.

use std::time::{Duration, Instant};

use serde_json::{json, Value};

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::harness::{HarnessError, Interrupt};
use crate::local_cluster::LocalCluster;
use crate::report::{BenchReport, MeasuredSystem};
use crate::{log_progress, memory, BenchArgs};

const PREFIX: &str = "asked";
/// One in this many devices matches the query.
const ONE_IN: u32 = 1_000;
/// Ingest rate during the queries, in messages per second.
const RATE: f64 = 2_000.0;
const WINDOW: u16 = 32;
/// Interval between the starts of two queries.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);
const DRAIN: Duration = Duration::from_secs(10);
const DEADLINE: &str = "60000";
/// Targets for one million devices.
const QUERY_SECS_MAX: f64 = 2.0;
const P99_RATIO_MAX: f64 = 1.3;

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let devices = args.question_devices;
    log_progress(&format!("queries: registering {devices} devices"));
    memory::register(cluster, PREFIX, devices, interrupt)?;
    memory::send_each(cluster, devices, interrupt, |client, node, number| {
        let url = format!("http://{node}/api/v1/devices/{PREFIX}-{number}/twin");
        client.patch(url).json(&twin(number))
    })?;
    let (mut found, mut counted) = (Vec::new(), Vec::new());
    for _ in 0..args.repetitions {
        found.push(find(cluster, devices, interrupt)?.as_secs_f64());
        counted.push(count(cluster, devices)?.as_secs_f64());
    }
    let name = format!("queries, {devices} devices");
    report
        .add(
            MeasuredSystem::Holdfast,
            format!("{name}: find 1 in {ONE_IN}"),
            "s",
            &found,
        )
        .at_most(QUERY_SECS_MAX);
    report.add(
        MeasuredSystem::Holdfast,
        format!("{name}: count all by a tag"),
        "s",
        &counted,
    );
    measure_under_load(args, cluster, report, interrupt)
}

fn measure_under_load(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let load = BenchLoad::Open {
        per_second: RATE,
        window: WINDOW,
    };
    let fleet = BenchFleet::start(&FleetSpec {
        payload_bytes: args.payload,
        threads: args.threads,
        ..FleetSpec::new(cluster.mqtt(), "publishing", args.devices, load)
    })?;
    fleet.wait_publishing(interrupt)?;
    interrupt.sleep(args.warm_up)?;
    let (mut found, mut marks) = (Vec::new(), Vec::new());
    for _ in 0..args.repetitions {
        let from_us = fleet.now_us();
        interrupt.sleep(args.time)?;
        let middle_us = fleet.now_us();
        let end = Instant::now() + args.time;
        while Instant::now() < end {
            let elapsed = find(cluster, args.question_devices, interrupt)?;
            found.push(elapsed.as_secs_f64());
            interrupt.sleep(
                QUERY_INTERVAL
                    .saturating_sub(elapsed)
                    .min(end.saturating_duration_since(Instant::now())),
            )?;
        }
        marks.push((from_us, middle_us, fleet.now_us()));
    }
    let recorded = fleet.finish(DRAIN)?;
    let (mut without, mut with) = (Vec::new(), Vec::new());
    for (from_us, middle_us, to_us) in marks {
        without.push(recorded.interval(from_us, middle_us)?.p50_p99_ms().1);
        with.push(recorded.interval(middle_us, to_us)?.p50_p99_ms().1);
    }
    let name = format!("queries during {RATE:.0} msg/s");
    report
        .add(
            MeasuredSystem::Holdfast,
            format!("{name}: find 1 in {ONE_IN}"),
            "s",
            &found,
        )
        .at_most(QUERY_SECS_MAX);
    report.add(
        MeasuredSystem::Holdfast,
        format!("{name}: ingest p99 without queries"),
        "ms",
        &without,
    );
    report.add(
        MeasuredSystem::Holdfast,
        format!("{name}: ingest p99 with queries"),
        "ms",
        &with,
    );
    report
        .add_ratio(format!("{name}: ingest p99, with / without"), &with, &without)
        .at_most(P99_RATIO_MAX);
    Ok(())
}

/// About 300 bytes of tags and as many of desired properties.
fn twin(number: u32) -> Value {
    json!({
        "tags": {
            "batch": format!("b{}", number % ONE_IN), "site": format!("site-{}", number % 17), "floor": number % 9,
            "customer": format!("customer {}", number % 4_099), "kind": "pump", "owner": "facilities@example.com",
            "address": {"street": "Example Street 17", "city": "Example City", "country": "DE"},
            "installed": "2026-03-01T08:00:00Z", "contract": format!("C-{number:09}"), "timezone": "Europe/Berlin",
        },
        "desired": {
            "interval": 30, "unit": "celsius", "thresholds": {"low": -20.5, "high": 85.0, "hysteresis": 0.5},
            "firmware": {"version": "2.4.1", "url": "https://example.com/firmware/pump/2.4.1/image.bin"},
            "logging": {"level": "info", "remote": false}, "network": {"ntp": "pool.example.com", "dns": "192.0.2.53"},
        },
    })
}

/// Pages through all results and checks that every matching device was found.
fn find(cluster: &LocalCluster, devices: u32, interrupt: &Interrupt) -> Result<Duration, HarnessError> {
    let started = Instant::now();
    let (mut found, mut cursor) = (0, String::new());
    loop {
        interrupt.check()?;
        let body = json!({"where": "tags.batch = 'b7'", "limit": 1000, "cursor": cursor});
        let page = query(cluster, &body)?;
        found += page["items"].as_array().map_or(0, Vec::len);
        match page["next"].as_str() {
            Some(next) => next.clone_into(&mut cursor),
            None => break,
        }
    }
    let expected = (1..=devices).filter(|number| number % ONE_IN == 7).count();
    match found == expected {
        true => Ok(started.elapsed()),
        false => Err(HarnessError::Failed(format!(
            "{found} devices were found instead of {expected}"
        ))),
    }
}

fn count(cluster: &LocalCluster, devices: u32) -> Result<Duration, HarnessError> {
    let started = Instant::now();
    let response = query(cluster, &json!({"where": "tags.kind = 'pump'", "by": ["tags.site"]}))?;
    match response["count"] == devices {
        true => Ok(started.elapsed()),
        false => Err(HarnessError::Failed(format!(
            "{} devices were counted instead of {devices}",
            response["count"]
        ))),
    }
}

fn query(cluster: &LocalCluster, body: &Value) -> Result<Value, HarnessError> {
    let request = cluster
        .client()
        .post(format!(
            "http://{}/api/v1/query?timeout_ms={DEADLINE}",
            cluster.http()[0]
        ))
        .bearer_auth(&cluster.file.token)
        .timeout(Duration::from_secs(60))
        .json(body);
    cluster
        .runtime()
        .block_on(async { request.send().await?.error_for_status()?.json().await })
        .map_err(|error| HarnessError::new("a query", error))
}
