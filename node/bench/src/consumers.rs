//! Measures the cost of a consumer that reads all telemetry, at half of the cluster's capacity.
//!
//! Intervals with and without a consumer alternate. Finally, a consumer starts at the oldest record and catches up
//! while the devices keep publishing.

use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::kafka_consumer::{BenchConsumer, ConsumerStart};
use crate::report::BenchReport;
use crate::sampling::{CpuWindow, DRAIN};
use crate::{log_progress, BenchArgs};

const WINDOW: u16 = 32;
/// Settling time after a consumer starts or stops.
const SETTLE: Duration = Duration::from_secs(1);
const CATCH_UP_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The targets.
const CPU_RATIO_MAX: f64 = 1.3;
const CATCH_UP_MIN: f64 = 5.0;
const P99_RATIO_MAX: f64 = 1.5;

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let spec = |run, load| FleetSpec {
        run,
        ..args.fleet(cluster.mqtt(), load)
    };
    log_progress("consumers: measuring cluster capacity");
    let fleet = BenchFleet::start(&spec(1, BenchLoad::Closed { window: WINDOW }))?;
    fleet.warm_up(args.warm_up, interrupt)?;
    let processes = cluster.processes()?;
    let window = CpuWindow::measure(&fleet, &processes, || interrupt.sleep(args.time))?;
    let per_second = window.per_second(window.acked(&fleet.finish(DRAIN)?)?) / 2.0;

    log_progress(&format!("consumers: {per_second:.0} messages per second"));
    let load = BenchLoad::Open {
        per_second,
        window: WINDOW,
    };
    let fleet = BenchFleet::start(&spec(2, load))?;
    fleet.warm_up(args.warm_up, interrupt)?;
    let interval = || CpuWindow::measure(&fleet, &processes, || interrupt.sleep(args.time));
    let (mut without, mut with, mut read) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..args.repetitions {
        without.push(interval()?);
        let consumer = BenchConsumer::start(cluster, ConsumerStart::End)?;
        interrupt.sleep(SETTLE)?;
        let before = consumer.records();
        with.push(interval()?);
        read.push(consumer.records() - before);
        consumer.stop()?;
        interrupt.sleep(SETTLE)?;
    }
    let consumer = BenchConsumer::start(cluster, ConsumerStart::Oldest)?;
    let (from_us, start) = (fleet.now_us(), Instant::now());
    while !consumer.is_caught_up() && start.elapsed() < CATCH_UP_MAX {
        interrupt.sleep(POLL_INTERVAL)?;
    }
    let (to_us, elapsed, backlog) = (fleet.now_us(), start.elapsed(), consumer.records());
    consumer.stop()?;

    let recorded = fleet.finish(DRAIN)?;
    let results = |windows: &[CpuWindow]| {
        let mut results = (Vec::new(), Vec::new(), Vec::new());
        for window in windows {
            let interval = recorded.interval(window.from_us, window.to_us)?;
            results.0.push(window.cpu_ms_per_1k(interval.acked));
            results.1.push(interval.p50_p99_ms().1);
            results.2.push(interval.acked as f64);
        }
        Ok::<_, HarnessError>(results)
    };
    let (baseline_cpu, baseline_p99, _) = results(&without)?;
    let (consumer_cpu, consumer_p99, sent) = results(&with)?;
    let read: Vec<f64> = read.into_iter().map(|read| read as f64).collect();
    let name = format!("consumer of {per_second:.0} msg/s");
    report.add(
        format!("{name}: server CPU without consumer"),
        "ms/1k msg",
        &baseline_cpu,
    );
    report.add(format!("{name}: server CPU with consumer"), "ms/1k msg", &consumer_cpu);
    report
        .add_ratio(
            format!("{name}: server CPU, with / without"),
            &consumer_cpu,
            &baseline_cpu,
        )
        .at_most(CPU_RATIO_MAX);
    report.add_ratio(format!("{name}: messages read / sent"), &read, &sent);
    report.add_ratio(
        format!("{name}: ingest p99, with / without"),
        &consumer_p99,
        &baseline_p99,
    );

    let rate = backlog as f64 / elapsed.as_secs_f64().max(f64::EPSILON);
    let name = format!("consumer with a lag of {backlog} messages");
    report
        .add(
            format!("{name}: catch-up rate / ingest rate"),
            "times",
            &[rate / per_second],
        )
        .at_least(CATCH_UP_MIN);
    let p99 = recorded.interval(from_us, to_us)?.p50_p99_ms().1;
    report
        .add_ratio(format!("{name}: ingest p99, with / without"), &[p99], &baseline_p99)
        .at_most(P99_RATIO_MAX);
    Ok(())
}
