//! Measures throughput, CPU cost and latency of QoS 1 publishes.
//!
//! Both servers run throughout and are measured alternately (A, B, A, B), so that background load affects both equally.
//! Closed-loop latency reflects queueing; open-loop latency reflects service time.

use std::net::SocketAddr;

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;
use chaos::process::ProcessHandle;

use crate::comparison::{compare, TARGETS};
use crate::fleet::{BenchFleet, BenchLoad, FleetSpec, FleetTlsSettings};
use crate::mosquitto::MosquittoBroker;
use crate::report::{BenchReport, MeasuredSystem};
use crate::sampling::{CpuWindow, DRAIN};
use crate::{log_progress, BenchArgs};

const FSYNC_COUNTER: &str = "holdfast_log_fsyncs_total";
const P99_AT_HALF: &str = "latency p99 from intended send";
/// Target p99 latency at half of Holdfast's maximum throughput.
const P99_MS_MAX: f64 = 25.0;

pub(crate) struct BenchServer<'a> {
    pub system: MeasuredSystem,
    pub endpoints: Vec<SocketAddr>,
    pub secure: Option<FleetTlsSettings>,
    pub processes: Vec<ProcessHandle>,
    pub cluster: Option<&'a LocalCluster>,
}

impl<'a> BenchServer<'a> {
    /// The cluster's plain MQTT listeners.
    pub fn for_cluster(cluster: &'a LocalCluster) -> Result<Self, HarnessError> {
        Ok(Self {
            system: MeasuredSystem::Holdfast,
            endpoints: cluster.mqtt(),
            secure: None,
            processes: cluster.processes()?,
            cluster: Some(cluster),
        })
    }

    fn fsyncs(&self) -> Option<f64> {
        self.cluster?.counter(FSYNC_COUNTER)
    }
}

/// One measurement; NaN marks values that were not measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IngestSample {
    pub rate: f64,
    pub cpu_ms_per_1k: f64,
    pub fsyncs_per_1k: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub unanswered: f64,
}

/// Name, unit and accessor of one metric of a sample.
pub(crate) type IngestMetric = (&'static str, &'static str, fn(&IngestSample) -> f64);

pub(crate) const CLOSED: [IngestMetric; 5] = [
    ("throughput", "msg/s", |s| s.rate),
    ("server CPU", "ms/1k msg", |s| s.cpu_ms_per_1k),
    ("fsyncs, all nodes", "per 1k msg", |s| s.fsyncs_per_1k),
    ("latency p50 (queueing)", "ms", |s| s.p50_ms),
    ("latency p99 (queueing)", "ms", |s| s.p99_ms),
];

const OPEN: [IngestMetric; 6] = [
    ("throughput", "msg/s", |s| s.rate),
    ("server CPU", "ms/1k msg", |s| s.cpu_ms_per_1k),
    ("fsyncs, all nodes", "per 1k msg", |s| s.fsyncs_per_1k),
    ("latency p50 from intended send", "ms", |s| s.p50_ms),
    (P99_AT_HALF, "ms", |s| s.p99_ms),
    ("unanswered at the end", "msg", |s| s.unanswered),
];

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let mosquitto = if MosquittoBroker::is_installed() {
        Some(MosquittoBroker::start(interrupt)?)
    } else {
        report.note("Mosquitto is not installed (apt-get install mosquitto), so there is no comparison");
        None
    };
    let mut servers = vec![BenchServer::for_cluster(cluster)?];
    servers.extend(mosquitto.as_ref().map(|mosquitto| BenchServer {
        system: MeasuredSystem::Mosquitto,
        endpoints: vec![mosquitto.address],
        secure: None,
        processes: vec![mosquitto.process],
        cluster: None,
    }));
    let mut runs = IngestRunner {
        args,
        interrupt,
        run: 1,
    };
    for targets in TARGETS {
        let window = targets.window;
        let max_name = format!("QoS 1, {} devices, window {window}", args.devices);
        // At window 16, packets are batched. Half of that rate is sent packet by packet, which can cost the generator a
        // full core. The maximum at window 1 consists of single packets.
        let half_name = format!("half of window {window}'s rate, open loop");
        let (mut max_samples, mut half_samples) = (vec![Vec::new(); servers.len()], vec![Vec::new(); servers.len()]);
        // Measure each half load right after its maximum, because a shared machine's speed can vary by a factor of two.
        for repetition in 1..=args.repetitions {
            let samples = runs.sample_each(&servers, &max_name, repetition, BenchLoad::Closed { window })?;
            let per_second = samples[0].rate / 2.0;
            append_samples(&mut max_samples, samples);
            if per_second < 1.0 {
                report.note("nothing was acknowledged; skipping the half-load measurement");
                continue;
            }
            let load = BenchLoad::Open { per_second, window: 32 };
            append_samples(
                &mut half_samples,
                runs.sample_each(&servers, &half_name, repetition, load)?,
            );
        }
        add(report, &servers, &max_name, &CLOSED, &max_samples);
        compare(report, &max_name, &max_samples, targets);
        add(report, &servers, &half_name, &OPEN, &half_samples);
    }
    Ok(())
}

fn append_samples(collected: &mut [Vec<IngestSample>], samples: Vec<IngestSample>) {
    for (collected, sample) in collected.iter_mut().zip(samples) {
        collected.push(sample);
    }
}

fn add(
    report: &mut BenchReport,
    servers: &[BenchServer<'_>],
    name: &str,
    metrics: &[IngestMetric],
    samples: &[Vec<IngestSample>],
) {
    for (metric, unit, value) in metrics {
        for (server, samples) in servers.iter().zip(samples) {
            let values: Vec<f64> = samples.iter().map(value).collect();
            let added = report.add_for(server.system, format!("{name}: {metric}"), unit, &values);
            if server.system == MeasuredSystem::Holdfast && *metric == P99_AT_HALF {
                added.at_most(P99_MS_MAX);
            }
        }
    }
}

pub(crate) struct IngestRunner<'a> {
    pub args: &'a BenchArgs,
    pub interrupt: &'a Interrupt,
    pub run: u32,
}

impl IngestRunner<'_> {
    /// Collects samples per server, alternating between the servers.
    pub fn repeat(
        &mut self,
        servers: &[BenchServer<'_>],
        name: &str,
        load: BenchLoad,
    ) -> Result<Vec<Vec<IngestSample>>, HarnessError> {
        let mut samples = vec![Vec::new(); servers.len()];
        for repetition in 1..=self.args.repetitions {
            append_samples(&mut samples, self.sample_each(servers, name, repetition, load)?);
        }
        Ok(samples)
    }

    /// Takes one sample of each server.
    fn sample_each(
        &mut self,
        servers: &[BenchServer<'_>],
        name: &str,
        repetition: u32,
        load: BenchLoad,
    ) -> Result<Vec<IngestSample>, HarnessError> {
        let mut samples = Vec::new();
        for server in servers {
            let sample = self.sample_one(server, load)?;
            log_progress(&format!(
                "{name}: {:?}{} {repetition}/{}: {:.0} msg/s, {:.1} ms/1k, p50 {:.2} ms, p99 {:.2} ms",
                server.system,
                if server.secure.is_some() { " over TLS" } else { "" },
                self.args.repetitions,
                sample.rate,
                sample.cpu_ms_per_1k,
                sample.p50_ms,
                sample.p99_ms
            ));
            samples.push(sample);
        }
        Ok(samples)
    }

    fn sample_one(&mut self, server: &BenchServer<'_>, load: BenchLoad) -> Result<IngestSample, HarnessError> {
        self.run += 1;
        let fleet = BenchFleet::start(&FleetSpec {
            is_holdfast: server.cluster.is_some(),
            secure: server.secure.clone(),
            run: self.run,
            ..self.args.fleet(server.endpoints.clone(), load)
        })?;
        fleet.warm_up(self.args.warm_up, self.interrupt)?;
        // The fsync counter is read outside the CPU interval, because serving it costs CPU.
        let fsyncs = server.fsyncs();
        let fsyncs_from_us = fleet.now_us();
        let window = CpuWindow::measure(&fleet, &server.processes, || self.interrupt.sleep(self.args.time))?;
        let fsyncs = server.fsyncs().zip(fsyncs).map(|(after, before)| after - before);
        let fsyncs_to_us = fleet.now_us();
        let recorded = fleet.finish(DRAIN)?;
        let (unknown, _) = recorded.unknown_and_acked()?;
        let measured = recorded.interval(window.from_us, window.to_us)?;
        let fsync_interval = recorded.interval(fsyncs_from_us, fsyncs_to_us)?;
        let per_1k = |amount: f64, count: u64| match count {
            0 => f64::NAN,
            count => amount * 1_000.0 / count as f64,
        };
        let (p50_ms, p99_ms) = measured.p50_p99_ms();
        Ok(IngestSample {
            rate: window.per_second(measured.acked),
            cpu_ms_per_1k: per_1k(window.cpu.as_secs_f64() * 1_000.0, measured.acked),
            fsyncs_per_1k: fsyncs.map_or(f64::NAN, |fsyncs| per_1k(fsyncs, fsync_interval.acked)),
            p50_ms,
            p99_ms,
            unanswered: unknown as f64,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct TestCommandLine {
        #[command(flatten)]
        args: BenchArgs,
    }

    /// Measuring a third-party broker yields its rate, CPU and latencies.
    #[test]
    fn measures_what_a_broker_acknowledges() {
        let line = TestCommandLine::parse_from([
            "bench",
            "--devices",
            "20",
            "--time",
            "1s",
            "--warm-up",
            "1s",
            "--repetitions",
            "1",
        ]);
        let interrupt = Interrupt::default();
        let broker = MosquittoBroker::start(&interrupt).unwrap();
        let server = BenchServer {
            system: MeasuredSystem::Mosquitto,
            endpoints: vec![broker.address],
            secure: None,
            processes: vec![broker.process],
            cluster: None,
        };
        let mut runs = IngestRunner {
            args: &line.args,
            interrupt: &interrupt,
            run: 1,
        };
        let samples = runs.repeat(&[server], "test", BenchLoad::Closed { window: 4 }).unwrap();
        let sample = samples[0][0];
        assert!(sample.rate > 0.0 && sample.cpu_ms_per_1k > 0.0, "{sample:?}");
        assert!(sample.p99_ms >= sample.p50_ms && sample.p50_ms > 0.0, "{sample:?}");
        assert_eq!(sample.unanswered, 0.0);
        assert!(sample.fsyncs_per_1k.is_nan(), "unmeasured values must be NaN");
    }
}
