//! Measures SQL on an archived week of telemetry: size, worker memory, query times and the effect on ingest.

mod dataset;
mod duckdb;

use std::time::Instant;

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use node_api::client::ApiClient;
use node_api::sql::{SqlRequest, SqlResult};
use serde_json::Value;

use crate::archive::{archive_client, start_cluster};
use crate::fleet::{BenchFleet, BenchLoad};
use crate::report::BenchReport;
use crate::sampling::DRAIN;
use crate::{log_progress, workers, BenchArgs};
use dataset::SensorDataset;
use duckdb::DuckDbReference;

const QUERIES: [(&str, &str); 5] = [
    (
        "fleet totals",
        "SELECT count(*), avg(temperature), max(humidity) FROM telemetry",
    ),
    (
        "hourly average",
        "SELECT n, mean FROM (SELECT date_bin(INTERVAL '1 hour', time) AS bucket, count(*) AS n, \
         avg(temperature) AS mean FROM telemetry GROUP BY 1) ORDER BY bucket",
    ),
    (
        "summary per device",
        "SELECT device, avg(temperature), min(battery) FROM telemetry GROUP BY 1 ORDER BY 1",
    ),
    (
        "devices with most faults",
        "SELECT device, count(*) FROM telemetry WHERE status = 'fault' AND humidity > 50 \
         GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    ),
    (
        "hottest hours per device",
        "SELECT device, max(mean) FROM (SELECT device, date_bin(INTERVAL '1 hour', time), avg(temperature) AS mean \
         FROM telemetry GROUP BY 1, 2) GROUP BY 1 ORDER BY 1",
    ),
];
const DEVICE_WEEK: &str = "SELECT time, temperature, humidity FROM telemetry WHERE device = 'sensor-1' ORDER BY time";
const INGEST_PER_DEVICE_SECOND: f64 = 5.0;
/// The targets.
const SIZE_RATIO_MAX: f64 = 0.25;
const DUCKDB_RATIO_MAX: f64 = 2.0;
const DEVICE_WEEK_MS_MAX: f64 = 1000.0;
const P99_RATIO_MAX: f64 = 1.5;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let Some(cluster) = start_cluster(args, launcher, report, interrupt)? else {
        return Ok(());
    };
    let dataset = SensorDataset::register(args, &cluster, interrupt)?;
    let bench = SqlBench {
        args,
        client: archive_client(&cluster)?,
        cluster,
        dataset,
        interrupt,
    };
    bench.load_and_measure_memory(report)?;
    bench.measure_size(report)?;
    bench.measure_queries(report)?;
    bench.measure_ingest(report)
}

#[derive(serde::Deserialize)]
struct TimedResult {
    ms: f64,
    rows: Vec<Vec<Value>>,
}

struct SqlBench<'a> {
    args: &'a BenchArgs,
    client: ApiClient,
    cluster: LocalCluster,
    dataset: SensorDataset,
    interrupt: &'a Interrupt,
}

impl SqlBench<'_> {
    /// Measures at a tenth of the rows, and at all of them.
    fn load_and_measure_memory(&self, report: &mut BenchReport) -> Result<(), HarnessError> {
        let (nodes, all) = (self.cluster.processes()?, self.dataset.rows_per_device);
        for rows in [0..all / 10, all / 10..all] {
            let total = rows.end * self.dataset.devices;
            log_progress(&format!("sql: loading {total} rows"));
            let (result, mib) = workers::with_peak_memory(&nodes, || {
                self.dataset.load(&self.cluster, rows, self.interrupt)?;
                QUERIES.iter().try_for_each(|(_, query)| self.execute(query).map(drop))
            });
            result?;
            let name = format!("sql: peak memory of one worker, archiving and querying {total} rows");
            report.add(name, "MiB", &[mib]);
        }
        Ok(())
    }

    fn measure_size(&self, report: &mut BenchReport) -> Result<(), HarnessError> {
        let status = self.cluster.runtime().block_on(self.client.archive_status());
        let status = status
            .map_err(|error| HarnessError::new("failed to read the archive status", error))?
            .body;
        let sent = u64::from(self.dataset.devices * self.dataset.rows_per_device);
        if status.rows != sent {
            return Err(HarnessError::Failed(format!(
                "the archive has {} rows instead of {sent}",
                status.rows
            )));
        }
        let archive = status.bytes as f64;
        let replicas = dataset::replica_bytes(&self.cluster, self.interrupt)? as f64;
        report.add("sql: archive size per message", "bytes", &[archive / sent as f64]);
        report
            .add_ratio("sql: archive size, relative to three replicas", &[archive], &[replicas])
            .at_most(SIZE_RATIO_MAX);
        Ok(())
    }

    fn measure_queries(&self, report: &mut BenchReport) -> Result<(), HarnessError> {
        let reference = DuckDbReference::open(&self.cluster, self.interrupt)?;
        if reference.is_none() {
            report.note("python3 cannot import duckdb (pip install duckdb), so queries are not compared");
        }
        for (name, query) in QUERIES {
            log_progress(&format!("sql: {name}"));
            self.execute(query)?; // warm-up, as for DuckDB
            let (mut times, mut reference_times) = (Vec::new(), Vec::new());
            for _ in 0..self.args.repetitions {
                let result = self.execute(query)?;
                times.push(result.ms);
                let Some(reference) = &reference else { continue };
                let expected = reference.execute(query)?;
                if !duckdb::is_same_result(&result.rows, &expected.rows) {
                    return Err(HarnessError::new("the result differs from DuckDB's", query));
                }
                reference_times.push(expected.ms);
            }
            report.add(format!("sql: {name}"), "ms", &times);
            report
                .add_ratio(format!("sql: {name}, relative to DuckDB"), &times, &reference_times)
                .at_most(DUCKDB_RATIO_MAX);
        }
        let times = (0..self.args.repetitions).map(|_| self.execute(DEVICE_WEEK).map(|result| result.ms));
        let name = format!("sql: one device's week, {} rows", self.dataset.rows_per_device);
        report
            .add(name, "ms", &times.collect::<Result<Vec<_>, _>>()?)
            .at_most(DEVICE_WEEK_MS_MAX);
        Ok(())
    }

    /// Alternates between no queries and back-to-back queries under a constant load.
    fn measure_ingest(&self, report: &mut BenchReport) -> Result<(), HarnessError> {
        log_progress("sql: ingest with and without queries");
        let args = self.args;
        let per_second = INGEST_PER_DEVICE_SECOND * f64::from(args.devices);
        let load = BenchLoad::Open { per_second, window: 32 };
        let fleet = BenchFleet::start(&args.fleet(self.cluster.mqtt(), load))?;
        fleet.warm_up(args.warm_up, self.interrupt)?;
        let mut marks = Vec::new();
        for _ in 0..args.repetitions {
            let start_us = fleet.now_us();
            self.interrupt.sleep(args.time)?;
            let (queries_us, end) = (fleet.now_us(), Instant::now() + args.time);
            for (_, query) in QUERIES.iter().cycle().take_while(|_| Instant::now() < end) {
                self.execute(query)?;
            }
            marks.push((start_us, queries_us, fleet.now_us()));
        }
        let recorded = fleet.finish(DRAIN)?;
        let (mut without, mut with) = (Vec::new(), Vec::new());
        for (start_us, queries_us, end_us) in marks {
            without.push(recorded.interval(start_us, queries_us)?.p50_p99_ms().1);
            with.push(recorded.interval(queries_us, end_us)?.p50_p99_ms().1);
        }
        report.add(
            format!("sql: ingest p99 at {per_second} msg/s without queries"),
            "ms",
            &without,
        );
        report
            .add_ratio("sql: ingest p99 during queries, relative to none", &with, &without)
            .at_most(P99_RATIO_MAX);
        Ok(())
    }

    /// The time includes the transfer and the parsing of the result.
    fn execute(&self, query: &str) -> Result<TimedResult, HarnessError> {
        self.interrupt.check()?;
        let failed = |error: &dyn std::fmt::Display| HarnessError::new(format!("failed to run {query}"), error);
        let request = SqlRequest {
            query: query.to_owned(),
            ..SqlRequest::default()
        };
        self.cluster.runtime().block_on(async {
            let start = Instant::now();
            let response = self.client.query_sql(&request).await.map_err(|error| failed(&error))?;
            let SqlResult { rows, .. } = response.json().await.map_err(|error| failed(&error))?;
            let ms = start.elapsed().as_secs_f64() * 1000.0;
            Ok(TimedResult { ms, rows })
        })
    }
}
