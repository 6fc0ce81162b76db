//! Measures goodput, latency and resource use under more load than the cluster can handle.
//!
//! The maximum throughput is measured first in the same run and is the baseline for all results. The generator is
//! open-loop. A message that waits 50 ms for its window is *held back* (TCP backpressure) and never sent; a message
//! that gets an error is *refused*. Offered load is the sum of sent and held-back messages.
//!
//! The generator shares the CPUs with the nodes, and an open-loop sender costs three times as much per message as a
//! closed-loop one. The goodput ratio therefore mixes the nodes' own degradation with CPU lost to the generator. Two
//! metrics separate them: the cores that the nodes used, and goodput per CPU second of the nodes.

use std::time::{Duration, Instant};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use chaos::process::ProcessHandle;
use simulator::drive::stats::LoadCounters;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec};
use crate::recorded::IntervalStats;
use crate::report::BenchReport;
use crate::{log_progress, BenchArgs};

/// Unacknowledged publishes per device; equal to the server's limit.
const WINDOW: u16 = 32;
/// How long a device queues messages while its window is full, so that it sends bursts as real devices do. Far below
/// the server's queueing time.
const STALE_MS: u32 = 50;
/// Low-rate devices (one message per second) that show the impact of the overload on other clients.
const QUIET_DEVICES: u32 = 50;
/// After the overload, the load drops to half of the maximum. The cluster has recovered once a slice of this length has
/// no rejected or late messages.
const SLICE: Duration = Duration::from_millis(500);
const RECOVERY_DEADLINE: Duration = Duration::from_secs(30);
/// Targets. Goodput is a fraction of the maximum.
const GOODPUT_MIN: f64 = 0.8;
const RECOVERY_MS_MAX: f64 = 10_000.0;
const DRAIN: Duration = Duration::from_secs(20);

/// One measurement under one load.
#[derive(Clone, Copy, Debug, Default)]
struct OverloadSample {
    offered: f64,
    goodput: f64,
    refused: f64,
    held_back: f64,
    p50_ms: f64,
    p99_ms: f64,
    quiet_p99_ms: f64,
    resident_mb: f64,
    elections: f64,
    recovery_ms: f64,
    /// CPU cores used by all nodes together.
    node_cores: f64,
}

type OverloadMetric = (&'static str, &'static str, fn(&OverloadSample) -> f64);

const METRICS: [OverloadMetric; 10] = [
    ("offered", "msg/s", |s| s.offered),
    ("goodput", "msg/s", |s| s.goodput),
    ("refused", "msg/s", |s| s.refused),
    ("held back", "msg/s", |s| s.held_back),
    ("latency p50 of admitted messages", "ms", |s| s.p50_ms),
    ("latency p99 of admitted messages", "ms", |s| s.p99_ms),
    ("latency p99 of low-rate devices", "ms", |s| s.quiet_p99_ms),
    ("peak resident memory, all nodes", "MB", |s| s.resident_mb),
    ("elections", "", |s| s.elections),
    ("CPU used by the nodes", "cores", |s| s.node_cores),
];

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let mut runs = OverloadRunner {
        args,
        cluster,
        interrupt,
        run: 0,
    };
    let (mut baseline, mut twice, mut fivefold) = (Vec::new(), Vec::new(), Vec::new());
    for repetition in 1..=args.repetitions {
        let max = runs.maximum()?;
        log_progress(&format!(
            "overload {repetition}/{}: the maximum is {:.0} msg/s",
            args.repetitions, max.goodput
        ));
        if max.goodput < 1.0 {
            report.note("nothing was acknowledged; skipping the overload measurement");
            return Ok(());
        }
        for (factor, samples) in [(2.0, &mut twice), (5.0, &mut fivefold)] {
            let sample = runs.overload(factor, max.goodput)?;
            log_progress(&format!(
                "overload {repetition}/{}: {factor} times: {:.0} of {:.0} msg/s, p99 {:.0} ms",
                args.repetitions, sample.goodput, sample.offered, sample.p99_ms
            ));
            samples.push((sample, RelativeGoodput::of(&sample, &max)));
        }
        baseline.push((max, RelativeGoodput::of(&max, &max)));
    }
    for (name, samples) in [
        ("maximum, window 16", &baseline),
        ("2 times the maximum", &twice),
        ("5 times the maximum", &fivefold),
    ] {
        add(report, name, samples);
    }
    Ok(())
}

/// Results relative to the maximum.
#[derive(Clone, Copy, Debug)]
struct RelativeGoodput {
    goodput: f64,
    /// Relative goodput per CPU second of the nodes.
    efficiency: f64,
}

impl RelativeGoodput {
    fn of(sample: &OverloadSample, max: &OverloadSample) -> Self {
        let per_core = |s: &OverloadSample| s.goodput / s.node_cores.max(f64::MIN_POSITIVE);
        Self {
            goodput: sample.goodput / max.goodput,
            efficiency: per_core(sample) / per_core(max),
        }
    }
}

fn add(report: &mut BenchReport, name: &str, samples: &[(OverloadSample, RelativeGoodput)]) {
    for (metric, unit, value) in &METRICS {
        let values: Vec<f64> = samples.iter().map(|(sample, _)| value(sample)).collect();
        report.add(format!("{name}: {metric}"), unit, &values);
    }
    if !samples.iter().any(|(sample, _)| sample.recovery_ms > 0.0) {
        return; // the baseline itself
    }
    let collect_ratios = |value: fn(&RelativeGoodput) -> f64| {
        samples
            .iter()
            .map(|(_, relative)| value(relative))
            .collect::<Vec<f64>>()
    };
    let relative = [
        (
            collect_ratios(|relative| relative.goodput),
            "goodput, relative to the maximum",
        ),
        (
            collect_ratios(|relative| relative.efficiency),
            "goodput per node CPU time, relative to the maximum",
        ),
    ];
    for (values, metric) in relative {
        report
            .add(format!("{name}: {metric}"), "", &values)
            .at_least(GOODPUT_MIN);
    }
    let recovery: Vec<f64> = samples.iter().map(|(sample, _)| sample.recovery_ms).collect();
    report
        .add(format!("{name}: recovery"), "ms", &recovery)
        .at_most(RECOVERY_MS_MAX);
}

struct OverloadRunner<'a> {
    args: &'a BenchArgs,
    cluster: &'a LocalCluster,
    interrupt: &'a Interrupt,
    run: u32,
}

impl OverloadRunner<'_> {
    fn spec(&mut self, prefix: &str, devices: u32, load: BenchLoad) -> FleetSpec {
        self.run += 1;
        FleetSpec {
            run: self.run,
            payload_bytes: self.args.payload,
            threads: self.args.threads,
            ack_timeout: Duration::from_secs(30),
            ..FleetSpec::new(self.cluster.mqtt(), prefix, devices, load)
        }
    }

    fn maximum(&mut self) -> Result<OverloadSample, HarnessError> {
        let spec = self.spec("over", self.args.devices, BenchLoad::Closed { window: 16 });
        let fleet = BenchFleet::start(&spec)?;
        fleet.warm_up(self.args.warm_up, self.interrupt)?;
        let observed = self.observe(&fleet)?;
        let interval = fleet.finish(DRAIN)?.interval(observed.from_us, observed.to_us)?;
        Ok(sample(&interval, &observed))
    }

    /// Runs one overload. Three fleets connect together: the overload, the low-rate devices, and the recovery load that
    /// follows.
    fn overload(&mut self, factor: f64, max: f64) -> Result<OverloadSample, HarnessError> {
        let devices = self.args.devices;
        let shed = |per_second: f64, window, stale_ms| BenchLoad::Shed {
            per_second,
            window,
            stale_ms,
        };
        let mut quiet = self.spec("quiet", QUIET_DEVICES, shed(f64::from(QUIET_DEVICES), 1, 0));
        let mut recovery_fleet = self.spec("calm", devices, shed(max / 2.0, WINDOW, STALE_MS));
        let mut load = self.spec("over", devices, shed(max * factor, WINDOW, STALE_MS));
        let starts_at = Instant::now() + load.connect_time() * 2;
        let ends_at = starts_at + self.args.warm_up + self.args.time;
        (quiet.publish_at, load.publish_at, recovery_fleet.publish_at) =
            (Some(starts_at), Some(starts_at), Some(ends_at));
        let (quiet, recovery_fleet, fleet) = (
            BenchFleet::start(&quiet)?,
            BenchFleet::start(&recovery_fleet)?,
            BenchFleet::start(&load)?,
        );
        recovery_fleet.wait_connected(self.interrupt)?;
        fleet.wait_connected(self.interrupt)?;
        quiet.wait_publishing(self.interrupt)?;
        let terms = self.cluster.terms()?;
        self.interrupt.sleep(self.args.warm_up)?;
        let quiet_from_us = quiet.now_us();
        let observed = self.observe(&fleet)?;
        let quiet_to_us = quiet.now_us();
        let ended = Instant::now();
        let interval = fleet
            .finish(Duration::ZERO)?
            .interval(observed.from_us, observed.to_us)?;
        let recovery_ms = self.recovery_time(&recovery_fleet, ended)?.as_secs_f64() * 1_000.0;
        recovery_fleet.finish(DRAIN)?;
        let quiet = quiet.finish(DRAIN)?.interval(quiet_from_us, quiet_to_us)?;
        Ok(OverloadSample {
            quiet_p99_ms: quiet.p50_p99_ms().1,
            elections: self.cluster.terms()?.saturating_sub(terms) as f64,
            recovery_ms,
            ..sample(&interval, &observed)
        })
    }

    fn observe(&self, fleet: &BenchFleet) -> Result<OverloadWindow, HarnessError> {
        let nodes = self.cluster.processes()?;
        let cpu = || -> Duration { nodes.iter().filter_map(ProcessHandle::cpu_time).sum() };
        let (from_us, started, cpu_before, mut resident) = (fleet.now_us(), Instant::now(), cpu(), 0);
        while started.elapsed() < self.args.time {
            self.interrupt.sleep(Duration::from_millis(200))?;
            resident = resident.max(self.cluster.resident_bytes()?);
        }
        Ok(OverloadWindow {
            from_us,
            to_us: fleet.now_us(),
            resident,
            node_cpu: cpu().saturating_sub(cpu_before),
        })
    }

    /// Time from the end of the overload to the end of the first healthy slice.
    fn recovery_time(&self, recovery_fleet: &BenchFleet, ended: Instant) -> Result<Duration, HarnessError> {
        loop {
            let before = recovery_fleet.counts();
            self.interrupt.sleep(SLICE)?;
            let slice = delta(&recovery_fleet.counts(), &before);
            let served = slice.acked * 100 >= slice.sent * 95;
            if slice.sent > 0 && served && slice.refused + slice.dropped == 0 {
                return Ok(ended.elapsed());
            }
            if ended.elapsed() > RECOVERY_DEADLINE {
                log_progress("the cluster did not recover; reporting the timeout as the recovery time");
                return Ok(RECOVERY_DEADLINE);
            }
        }
    }
}

/// The measurement interval in the fleet's µs, and the nodes' resource use during it.
struct OverloadWindow {
    from_us: u64,
    to_us: u64,
    /// Peak resident memory of all nodes together.
    resident: u64,
    node_cpu: Duration,
}

fn sample(interval: &IntervalStats, observed: &OverloadWindow) -> OverloadSample {
    let duration_us = observed.to_us - observed.from_us;
    let per_second = |count: u64| count as f64 * 1e6 / duration_us.max(1) as f64;
    let (p50_ms, p99_ms) = interval.p50_p99_ms();
    OverloadSample {
        offered: per_second(interval.sent + interval.dropped),
        goodput: per_second(interval.acked),
        refused: per_second(interval.refused),
        held_back: per_second(interval.dropped),
        p50_ms,
        p99_ms,
        resident_mb: observed.resident as f64 / 1e6,
        node_cores: observed.node_cpu.as_secs_f64() * 1e6 / duration_us.max(1) as f64,
        ..OverloadSample::default()
    }
}

fn delta(now: &LoadCounters, before: &LoadCounters) -> LoadCounters {
    LoadCounters {
        sent: now.sent - before.sent,
        acked: now.acked - before.acked,
        refused: now.refused - before.refused,
        dropped: now.dropped - before.dropped,
        ..LoadCounters::default()
    }
}
