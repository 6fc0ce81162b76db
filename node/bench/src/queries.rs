//! Measures the latency of queries over many devices and their effect on concurrent ingest.
//!
//! One device in a thousand matches a tag. While other devices publish at a constant rate, intervals with and without
//! queries alternate, so that background load affects both equally.

use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::client::ApiClient;
use node_api::query::{DeviceCountView, DeviceListItems, DeviceListView, QueryBody};
use node_api::twins::TwinUpdateBody;
use serde::de::DeserializeOwned;
use serde_json::value::to_raw_value;
use serde_json::{json, Value};

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::report::BenchReport;
use crate::sampling::DRAIN;
use crate::{bulk, log_progress, BenchArgs};

const PREFIX: &str = "asked";
/// One in this many devices matches the query.
const ONE_IN: u32 = 1_000;
/// Ingest rate during the queries, in messages per second.
const RATE: f64 = 2_000.0;
const WINDOW: u16 = 32;
/// Interval between the starts of two queries.
const QUERY_INTERVAL: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(60);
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
    bulk::register(cluster, PREFIX, devices, interrupt)?;
    bulk::send_each(cluster, devices, interrupt, async |client, number| {
        let (id, patch) = (format!("{PREFIX}-{number}"), twin(number));
        client.patch_twin(&id, &patch, false, None).await.map(drop)
    })?;
    let runner = QueryRunner::new(cluster, devices)?;
    let (mut found, mut counted) = (Vec::new(), Vec::new());
    for _ in 0..args.repetitions {
        found.push(runner.find(interrupt)?.as_secs_f64());
        counted.push(runner.count()?.as_secs_f64());
    }
    let name = format!("queries, {devices} devices");
    report
        .add(format!("{name}: find 1 in {ONE_IN}"), "s", &found)
        .at_most(QUERY_SECS_MAX);
    report.add(format!("{name}: count all by a tag"), "s", &counted);
    measure_under_load(args, &runner, report, interrupt)
}

fn measure_under_load(
    args: &BenchArgs,
    runner: &QueryRunner<'_>,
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
        ..FleetSpec::new(runner.cluster.mqtt(), "publishing", args.devices, load)
    })?;
    fleet.warm_up(args.warm_up, interrupt)?;
    let (mut found, mut marks) = (Vec::new(), Vec::new());
    for _ in 0..args.repetitions {
        let from_us = fleet.now_us();
        interrupt.sleep(args.time)?;
        let middle_us = fleet.now_us();
        let end = Instant::now() + args.time;
        while Instant::now() < end {
            let elapsed = runner.find(interrupt)?;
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
        .add(format!("{name}: find 1 in {ONE_IN}"), "s", &found)
        .at_most(QUERY_SECS_MAX);
    report.add(format!("{name}: ingest p99 without queries"), "ms", &without);
    report.add(format!("{name}: ingest p99 with queries"), "ms", &with);
    report
        .add_ratio(format!("{name}: ingest p99, with / without"), &with, &without)
        .at_most(P99_RATIO_MAX);
    Ok(())
}

/// About 300 bytes of tags and as many of desired properties.
fn twin(number: u32) -> TwinUpdateBody {
    let tags = json!({
        "batch": format!("b{}", number % ONE_IN), "site": format!("site-{}", number % 17), "floor": number % 9,
        "customer": format!("customer {}", number % 4_099), "kind": "pump", "owner": "facilities@example.com",
        "address": {"street": "Example Street 17", "city": "Example City", "country": "DE"},
        "installed": "2026-03-01T08:00:00Z", "contract": format!("C-{number:09}"), "timezone": "Europe/Berlin",
    });
    let desired = json!({
        "interval": 30, "unit": "celsius", "thresholds": {"low": -20.5, "high": 85.0, "hysteresis": 0.5},
        "firmware": {"version": "2.4.1", "url": "https://example.com/firmware/pump/2.4.1/image.bin"},
        "logging": {"level": "info", "remote": false}, "network": {"ntp": "pool.example.com", "dns": "192.0.2.53"},
    });
    let section = |value: Value| Some(to_raw_value(&value).expect("a JSON value serializes"));
    TwinUpdateBody {
        tags: section(tags),
        desired: section(desired),
        reported: None,
    }
}

/// Times queries at the first node and checks their results.
struct QueryRunner<'a> {
    cluster: &'a LocalCluster,
    client: ApiClient,
    /// Number of tagged devices.
    devices: u32,
}

impl<'a> QueryRunner<'a> {
    fn new(cluster: &'a LocalCluster, devices: u32) -> Result<Self, HarnessError> {
        let client = cluster.new_client(&cluster.file.nodes[0], DEADLINE)?;
        Ok(Self {
            cluster,
            client,
            devices,
        })
    }

    /// Pages through all results and checks that every matching device was found.
    fn find(&self, interrupt: &Interrupt) -> Result<Duration, HarnessError> {
        let started = Instant::now();
        let mut body = QueryBody {
            condition: Some("tags.batch = 'b7'".to_owned()),
            limit: Some(1_000),
            ..QueryBody::default()
        };
        let mut found = 0;
        loop {
            interrupt.check()?;
            let page: DeviceListView = self.query(&body)?;
            found += match page.items {
                DeviceListItems::Devices(items) => items.len(),
                DeviceListItems::Selected(items) => items.len(),
            };
            body.cursor = page.next;
            if body.cursor.is_none() {
                break;
            }
        }
        let expected = (1..=self.devices).filter(|number| number % ONE_IN == 7).count();
        if found == expected {
            Ok(started.elapsed())
        } else {
            Err(HarnessError::Failed(format!(
                "{found} devices were found instead of {expected}"
            )))
        }
    }

    fn count(&self) -> Result<Duration, HarnessError> {
        let started = Instant::now();
        let DeviceCountView { count, .. } = self.query(&QueryBody {
            condition: Some("tags.kind = 'pump'".to_owned()),
            by: vec!["tags.site".to_owned()],
            ..QueryBody::default()
        })?;
        if count == u64::from(self.devices) {
            Ok(started.elapsed())
        } else {
            Err(HarnessError::Failed(format!(
                "{count} devices were counted instead of {}",
                self.devices
            )))
        }
    }

    fn query<T: DeserializeOwned>(&self, body: &QueryBody) -> Result<T, HarnessError> {
        let response = self
            .cluster
            .runtime()
            .block_on(self.client.query_devices::<T>(body, DEADLINE));
        Ok(response.map_err(|error| HarnessError::new("a query", error))?.body)
    }
}
