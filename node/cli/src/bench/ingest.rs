//! QoS 1 publishes: how many, at what cost, and how long they take.
//!
//! Both servers run all the time and take turns (A, B, A, B), so that what the machine does
//! meanwhile meets both. Closed-loop latency is queueing; service time is the open loop's.

use std::net::SocketAddr;
use std::time::Duration;

use chaos::process::Process;

use super::beside::{compare, TARGETS};
use super::fleet::{Fleet, FleetSpec, Load, Secure};
use super::mosquitto::Mosquitto;
use super::report::{Report, Who};
use super::{note, BenchArgs};
use crate::local::{HarnessError, Interrupt, LocalCluster};

const DRAIN: Duration = Duration::from_secs(10);
const FSYNC_COUNTER: &str = "holdfast_log_fsyncs_total";
const P99_AT_HALF: &str = "latency p99 from intended send";
/// The target of that, at half of our own maximum.
const P99_MS_MAX: f64 = 25.0;

pub(super) struct Server<'a> {
    pub who: Who,
    pub endpoints: Vec<SocketAddr>,
    pub secure: Option<Secure>,
    pub processes: Vec<Process>,
    pub cluster: Option<&'a LocalCluster>,
}

impl<'a> Server<'a> {
    /// Without TLS.
    pub fn of(cluster: &'a LocalCluster) -> Result<Self, HarnessError> {
        Ok(Self {
            who: Who::Holdfast,
            endpoints: cluster.mqtt(),
            secure: None,
            processes: cluster.processes()?,
            cluster: Some(cluster),
        })
    }

    pub fn cpu_time(&self) -> Duration {
        self.processes.iter().filter_map(Process::cpu_time).sum()
    }

    fn fsyncs(&self) -> Option<f64> {
        self.cluster?.counter(FSYNC_COUNTER)
    }
}

/// One measurement; NaN where there is nothing to tell.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub rate: f64,
    pub cpu_ms_per_1k: f64,
    pub fsyncs_per_1k: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub unanswered: f64,
}

/// A named figure of a sample.
pub(super) type Figure = (&'static str, &'static str, fn(&Sample) -> f64);

pub(super) const CLOSED: [Figure; 5] = [
    ("throughput", "msg/s", |s| s.rate),
    ("server CPU", "ms/1k msg", |s| s.cpu_ms_per_1k),
    ("fsyncs, all nodes", "per 1k msg", |s| s.fsyncs_per_1k),
    ("latency p50 (queueing)", "ms", |s| s.p50_ms),
    ("latency p99 (queueing)", "ms", |s| s.p99_ms),
];

const OPEN: [Figure; 6] = [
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
    report: &mut Report,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let mosquitto = match Mosquitto::is_installed() {
        true => Some(Mosquitto::start(interrupt)?),
        false => {
            report.note("Mosquitto is not installed (apt-get install mosquitto), so there is no comparison");
            None
        }
    };
    let mut servers = vec![Server::of(cluster)?];
    servers.extend(mosquitto.as_ref().map(|mosquitto| Server {
        who: Who::Mosquitto,
        endpoints: vec![mosquitto.address],
        secure: None,
        processes: vec![mosquitto.process],
        cluster: None,
    }));
    let mut runs = Runs {
        args,
        interrupt,
        run: 1,
    };
    for targets in TARGETS {
        let window = targets.window;
        let most = format!("QoS 1, {} devices, window {window}", args.devices);
        // Half of a maximum at window 16, whose packets travel together, is sent one by one: the
        // generator alone may take a core then. The maximum at window 1 is one of single packets.
        let half = format!("half of window {window}'s rate, open loop");
        let (mut at_most, mut at_half) = (vec![Vec::new(); servers.len()], vec![Vec::new(); servers.len()]);
        // Each maximum is followed by its own half: a shared machine is twice as fast at times.
        for repetition in 1..=args.repetitions {
            let samples = runs.turn(&servers, &most, repetition, Load::Closed { window })?;
            let per_second = samples[0].rate / 2.0;
            keep(&mut at_most, samples);
            if per_second < 1.0 {
                report.note("nothing was acknowledged, so there is no half load");
                continue;
            }
            let load = Load::Open { per_second, window: 32 };
            keep(&mut at_half, runs.turn(&servers, &half, repetition, load)?);
        }
        add(report, &servers, &most, &CLOSED, &at_most);
        compare(report, &most, &at_most, targets);
        add(report, &servers, &half, &OPEN, &at_half);
    }
    Ok(())
}

fn keep(kept: &mut [Vec<Sample>], samples: Vec<Sample>) {
    for (kept, sample) in kept.iter_mut().zip(samples) {
        kept.push(sample);
    }
}

fn add(report: &mut Report, servers: &[Server<'_>], name: &str, figures: &[Figure], samples: &[Vec<Sample>]) {
    for (figure, unit, value) in figures {
        for (server, samples) in servers.iter().zip(samples) {
            let values: Vec<f64> = samples.iter().map(value).collect();
            let added = report.add(server.who, format!("{name}: {figure}"), unit, &values);
            if server.who == Who::Holdfast && *figure == P99_AT_HALF {
                added.at_most(P99_MS_MAX);
            }
        }
    }
}

pub(super) struct Runs<'a> {
    pub args: &'a BenchArgs,
    pub interrupt: &'a Interrupt,
    pub run: u32,
}

impl Runs<'_> {
    /// Samples per server, taken in turns.
    pub fn repeat(&mut self, servers: &[Server<'_>], name: &str, load: Load) -> Result<Vec<Vec<Sample>>, HarnessError> {
        let mut samples = vec![Vec::new(); servers.len()];
        for repetition in 1..=self.args.repetitions {
            keep(&mut samples, self.turn(servers, name, repetition, load)?);
        }
        Ok(samples)
    }

    /// One sample of each server.
    fn turn(
        &mut self,
        servers: &[Server<'_>],
        name: &str,
        repetition: u32,
        load: Load,
    ) -> Result<Vec<Sample>, HarnessError> {
        let mut samples = Vec::new();
        for server in servers {
            let sample = self.once(server, load)?;
            note(&format!(
                "{name}: {:?}{} {repetition}/{}: {:.0} msg/s, {:.1} ms/1k, p50 {:.2} ms, p99 {:.2} ms",
                server.who,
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

    fn once(&mut self, server: &Server<'_>, load: Load) -> Result<Sample, HarnessError> {
        self.run += 1;
        let fleet = Fleet::start(&FleetSpec {
            is_holdfast: server.cluster.is_some(),
            secure: server.secure.clone(),
            run: self.run,
            payload_bytes: self.args.payload,
            threads: self.args.threads,
            ..FleetSpec::new(server.endpoints.clone(), "bench", self.args.devices, load)
        })?;
        fleet.wait_publishing(self.interrupt)?;
        self.interrupt.sleep(self.args.warm_up)?;
        let marks = self.window(server, &fleet)?;
        let recorded = fleet.finish(DRAIN)?;
        let (unknown, _) = recorded.unknown_and_acked()?;
        let measured = recorded.stretch(marks.from_us, marks.to_us)?;
        let around = recorded.stretch(marks.fsyncs_from_us, marks.fsyncs_to_us)?;
        let per_1k = |amount: f64, count: u64| match count {
            0 => f64::NAN,
            count => amount * 1_000.0 / count as f64,
        };
        let (p50_ms, p99_ms) = measured.p50_p99_ms();
        Ok(Sample {
            rate: measured.acked as f64 * 1e6 / (marks.to_us - marks.from_us).max(1) as f64,
            cpu_ms_per_1k: per_1k(marks.cpu.as_secs_f64() * 1_000.0, measured.acked),
            fsyncs_per_1k: marks.fsyncs.map_or(f64::NAN, |fsyncs| per_1k(fsyncs, around.acked)),
            p50_ms,
            p99_ms,
            unanswered: unknown as f64,
        })
    }

    /// The measured time; the fsync counter is read outside the CPU's window because answering for
    /// it costs CPU as well.
    fn window(&self, server: &Server<'_>, fleet: &Fleet) -> Result<Marks, HarnessError> {
        let (fsyncs, fsyncs_from_us) = (server.fsyncs(), fleet.now_us());
        let (from_us, cpu) = (fleet.now_us(), server.cpu_time());
        self.interrupt.sleep(self.args.time)?;
        let (to_us, cpu) = (fleet.now_us(), server.cpu_time().saturating_sub(cpu));
        let fsyncs = server.fsyncs().zip(fsyncs).map(|(after, before)| after - before);
        Ok(Marks {
            from_us,
            to_us,
            cpu,
            fsyncs,
            fsyncs_from_us,
            fsyncs_to_us: fleet.now_us(),
        })
    }
}

/// What was measured of the server meanwhile, and when. Real µs since the fleet began.
struct Marks {
    from_us: u64,
    to_us: u64,
    cpu: Duration,
    fsyncs: Option<f64>,
    fsyncs_from_us: u64,
    fsyncs_to_us: u64,
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::bench::BenchArgs;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: BenchArgs,
    }

    /// A measurement of a server that is not ours yields its rate, its CPU and its latencies.
    #[test]
    fn measures_what_a_broker_acknowledges() {
        let line = Line::parse_from([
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
        let broker = Mosquitto::start(&interrupt).unwrap();
        let server = Server {
            who: Who::Mosquitto,
            endpoints: vec![broker.address],
            secure: None,
            processes: vec![broker.process],
            cluster: None,
        };
        let mut runs = Runs {
            args: &line.args,
            interrupt: &interrupt,
            run: 1,
        };
        let samples = runs.repeat(&[server], "test", Load::Closed { window: 4 }).unwrap();
        let sample = samples[0][0];
        assert!(sample.rate > 0.0 && sample.cpu_ms_per_1k > 0.0, "{sample:?}");
        assert!(sample.p99_ms >= sample.p50_ms && sample.p50_ms > 0.0, "{sample:?}");
        assert_eq!(sample.unanswered, 0.0);
        assert!(
            sample.fsyncs_per_1k.is_nan(),
            "nothing is claimed of what was not measured"
        );
    }
}
