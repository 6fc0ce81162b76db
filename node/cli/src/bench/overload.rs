//! More load than the cluster takes: what is still carried out, at what latency, and what it costs.
//!
//! The maximum is measured first, in the same run, and every figure is a ratio to it or stands
//! beside it. The generator does not spare the server: it sends when a message is due, whatever
//! the answers are. What finds no room in its window for 50 ms is *held back* (the server does not
//! read: TCP back-pressure) and never sent, what is answered with a refusal is *refused*; offered is
//! what was sent and what was held back.
//!
//! The generator runs on the same processors, and a sender that does not wait costs three times as
//! much per message as one that answers each acknowledgement with the next window. So the ratio of
//! goodputs mixes what the nodes lose with what the generator takes from them. Two figures tell
//! them apart: the processors that the nodes got, and goodput per processor second of theirs.

use std::time::{Duration, Instant};

use chaos::process::ProcessHandle;
use simulator::drive::stats::LoadCounters;

use super::fleet::{BenchFleet, BenchLoad, FleetSpec};
use super::recorded::IntervalStats;
use super::report::{BenchReport, MeasuredSystem};
use super::{log_progress, BenchArgs};
use crate::local::{HarnessError, Interrupt, LocalCluster};

/// Publishes one device may have unacknowledged; what the server allows.
const WINDOW: u16 = 32;
/// How long a device of the overload keeps what finds its window full, so that it sends several at
/// once when there is room again, as real ones do. Far below what a turn in the queue takes.
const STALE_MS: u32 = 50;
/// Devices that send one message a second throughout, to see what the others do to them.
const QUIET_DEVICES: u32 = 50;
/// The load falls back to half of the maximum; a slice in which nothing is refused or late is calm.
const SLICE: Duration = Duration::from_millis(500);
const RECOVERY_DEADLINE: Duration = Duration::from_secs(30);
/// The targets. Goodput is a share of the maximum.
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
    /// Processors that the nodes together kept busy.
    node_cores: f64,
}

type OverloadMetric = (&'static str, &'static str, fn(&OverloadSample) -> f64);

const METRICS: [OverloadMetric; 10] = [
    ("offered", "msg/s", |s| s.offered),
    ("goodput", "msg/s", |s| s.goodput),
    ("refused", "msg/s", |s| s.refused),
    ("held back", "msg/s", |s| s.held_back),
    ("latency p50 of what is admitted", "ms", |s| s.p50_ms),
    ("latency p99 of what is admitted", "ms", |s| s.p99_ms),
    ("latency p99 of quiet devices", "ms", |s| s.quiet_p99_ms),
    ("resident, all nodes, highest", "MB", |s| s.resident_mb),
    ("elections", "", |s| s.elections),
    ("processors the nodes got", "cores", |s| s.node_cores),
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
            report.note("nothing was acknowledged, so there is no overload to measure");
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
        ("2 times that", &twice),
        ("5 times that", &fivefold),
    ] {
        add(report, name, samples);
    }
    Ok(())
}

/// What is left of the maximum.
#[derive(Clone, Copy, Debug)]
struct RelativeGoodput {
    goodput: f64,
    /// Per processor second that the nodes got.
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
        report.add(MeasuredSystem::Holdfast, format!("{name}: {metric}"), unit, &values);
    }
    if !samples.iter().any(|(sample, _)| sample.recovery_ms > 0.0) {
        return; // the maximum itself
    }
    let collect_ratios = |value: fn(&RelativeGoodput) -> f64| {
        samples
            .iter()
            .map(|(_, relative)| value(relative))
            .collect::<Vec<f64>>()
    };
    let relative = [
        (collect_ratios(|relative| relative.goodput), "goodput, of the maximum"),
        (
            collect_ratios(|relative| relative.efficiency),
            "goodput per CPU time of the nodes, of the maximum's",
        ),
    ];
    for (values, metric) in relative {
        report
            .add(MeasuredSystem::Holdfast, format!("{name}: {metric}"), "", &values)
            .at_least(GOODPUT_MIN);
    }
    let recovery: Vec<f64> = samples.iter().map(|(sample, _)| sample.recovery_ms).collect();
    report
        .add(MeasuredSystem::Holdfast, format!("{name}: recovery"), "ms", &recovery)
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
        fleet.wait_publishing(self.interrupt)?;
        self.interrupt.sleep(self.args.warm_up)?;
        let observed = self.observe(&fleet)?;
        let interval = fleet.finish(DRAIN)?.interval(observed.from_us, observed.to_us)?;
        Ok(sample(&interval, &observed))
    }

    /// Three fleets connect together: the load, devices that send little meanwhile, and the calm
    /// that follows when the load ends.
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

    /// From the end of the overload to the end of the first calm slice.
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
                log_progress("the cluster has not recovered; its time is given as that of the wait");
                return Ok(RECOVERY_DEADLINE);
            }
        }
    }
}

/// The measured time in a fleet's µs, and what the nodes took meanwhile.
struct OverloadWindow {
    from_us: u64,
    to_us: u64,
    /// The most that all nodes together held in memory.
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
