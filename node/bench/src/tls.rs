//! Measures the cost of TLS: connects with and without session resumption, compared with Mosquitto using the same
//! certificate, and messages compared with plain TCP.
//!
//! All servers run throughout and are measured alternately. A connect to Holdfast includes a commit on three nodes and
//! a connect to Mosquitto does not, so the TLS overhead is the difference from each server's plain rows.

use std::path::{Path, PathBuf};

use chaos::harness::{HarnessError, Interrupt};
use chaos::local_cluster::LocalCluster;

use crate::fleet::{BenchFleet, BenchLoad, FleetSpec, FleetTlsSettings};
use crate::ingest::{BenchServer, IngestRunner, CLOSED};
use crate::mosquitto::MosquittoBroker;
use crate::report::{BenchReport, MeasuredSystem};
use crate::sampling::{CpuWindow, DRAIN};
use crate::{log_progress, BenchArgs};

/// Number of devices that reconnect continuously; small enough to fit into one burst of any listener's rate limit.
const CHURN_DEVICES: u32 = 64;

/// How connections are opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HandshakeMode {
    Plain,
    Full,
    Resumed,
}

impl HandshakeMode {
    const ALL: [HandshakeMode; 3] = [HandshakeMode::Plain, HandshakeMode::Full, HandshakeMode::Resumed];

    fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Full => "TLS, full handshakes",
            Self::Resumed => "TLS, sessions resumed",
        }
    }
}

/// One measurement of connects.
#[derive(Clone, Copy, Debug)]
struct ConnectSample {
    per_second: f64,
    cpu_ms: f64,
    resumed_fraction: f64,
}

/// Name, unit and accessor of one metric of a sample.
type ConnectMetric = (&'static str, &'static str, fn(&ConnectSample) -> f64);

const METRICS: [ConnectMetric; 3] = [
    ("connects", "connects/s", |s| s.per_second),
    ("server CPU", "ms/connect", |s| s.cpu_ms),
    ("resumed", "share", |s| s.resumed_fraction),
];

pub fn measure(
    args: &BenchArgs,
    cluster: &LocalCluster,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let roots = cluster.file.ca.clone();
    let roots = roots.ok_or_else(|| HarnessError::Failed("the cluster has no CA".into()))?;
    connects(args, cluster, &roots, report, interrupt)?;
    messages(args, cluster, &roots, report, interrupt)
}

fn connects(
    args: &BenchArgs,
    cluster: &LocalCluster,
    roots: &Path,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let (certificate, key) = certificate(cluster)?;
    let mosquitto = if MosquittoBroker::is_installed() {
        Some(MosquittoBroker::start_with(Some((&certificate, &key)), interrupt)?)
    } else {
        report.note("Mosquitto is not installed (apt-get install mosquitto), so there is no comparison");
        None
    };
    let secure = |mode| {
        let roots = roots.to_owned();
        (mode != HandshakeMode::Plain).then_some(FleetTlsSettings {
            roots,
            resume: mode == HandshakeMode::Resumed,
        })
    };
    let mut servers = Vec::new();
    for mode in HandshakeMode::ALL {
        servers.push((
            mode,
            BenchServer {
                system: MeasuredSystem::Holdfast,
                endpoints: if mode == HandshakeMode::Plain {
                    cluster.mqtt()
                } else {
                    cluster.mqtts()
                },
                secure: secure(mode),
                processes: cluster.processes()?,
                cluster: Some(cluster),
            },
        ));
        servers.extend(mosquitto.as_ref().map(|mosquitto| {
            let address = match mode {
                HandshakeMode::Plain => Some(mosquitto.address),
                _ => mosquitto.secure,
            };
            let server = BenchServer {
                system: MeasuredSystem::Mosquitto,
                endpoints: address.into_iter().collect(),
                secure: secure(mode),
                processes: vec![mosquitto.process],
                cluster: None,
            };
            (mode, server)
        }));
    }
    let mut samples = vec![Vec::new(); servers.len()];
    for repetition in 1..=args.repetitions {
        for ((mode, server), samples) in servers.iter().zip(&mut samples) {
            let sample = churn(args, server, interrupt)?;
            log_progress(&format!(
                "connects, {}: {:?} {repetition}/{}: {:.0}/s, {:.2} ms of CPU each, {:.0} % resumed",
                mode.name(),
                server.system,
                args.repetitions,
                sample.per_second,
                sample.cpu_ms,
                sample.resumed_fraction * 100.0
            ));
            samples.push(sample);
        }
    }
    report_connects(&servers, &samples, report);
    Ok(())
}

fn report_connects(
    servers: &[(HandshakeMode, BenchServer<'_>)],
    samples: &[Vec<ConnectSample>],
    report: &mut BenchReport,
) {
    for mode in HandshakeMode::ALL {
        for (metric, unit, value) in METRICS {
            if mode == HandshakeMode::Plain && metric == "resumed" {
                continue;
            }
            for ((of, server), samples) in servers.iter().zip(samples) {
                if *of == mode {
                    let values: Vec<f64> = samples.iter().map(value).collect();
                    report.add_for(
                        server.system,
                        format!("connects, {}: {metric}", mode.name()),
                        unit,
                        &values,
                    );
                }
            }
        }
    }
    for system in [MeasuredSystem::Holdfast, MeasuredSystem::Mosquitto] {
        let of = |mode| {
            let found = servers
                .iter()
                .zip(samples)
                .find(|((is, server), _)| *is == mode && server.system == system);
            found.map(|(_, samples)| samples)
        };
        let Some(plain) = of(HandshakeMode::Plain) else {
            continue;
        };
        for mode in [HandshakeMode::Full, HandshakeMode::Resumed] {
            let added: Vec<f64> = of(mode)
                .into_iter()
                .flatten()
                .zip(plain)
                .map(|(with, without)| with.cpu_ms - without.cpu_ms)
                .collect();
            report.add_for(
                system,
                format!("connects, {}: TLS overhead", mode.name()),
                "ms/connect",
                &added,
            );
        }
    }
}

/// Measures devices that disconnect and reconnect continuously.
fn churn(args: &BenchArgs, server: &BenchServer<'_>, interrupt: &Interrupt) -> Result<ConnectSample, HarnessError> {
    let fleet = BenchFleet::start(&FleetSpec {
        is_holdfast: server.cluster.is_some(),
        secure: server.secure.clone(),
        threads: args.threads,
        ..FleetSpec::new(server.endpoints.clone(), "churn", CHURN_DEVICES, BenchLoad::Churn)
    })?;
    interrupt.sleep(args.warm_up)?;
    let window = CpuWindow::measure(&fleet, &server.processes, || interrupt.sleep(args.time))?;
    let (opened, resumed) = fleet.finish(DRAIN)?.connects(window.from_us, window.to_us)?;
    if opened == 0 {
        return Err(HarnessError::Failed("no connection was opened".into()));
    }
    let count = opened as f64;
    Ok(ConnectSample {
        per_second: window.per_second(opened),
        cpu_ms: window.cpu.as_secs_f64() * 1_000.0 / count,
        resumed_fraction: resumed as f64 / count,
    })
}

fn messages(
    args: &BenchArgs,
    cluster: &LocalCluster,
    roots: &Path,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let server = |endpoints, secure| {
        cluster.processes().map(|processes| BenchServer {
            system: MeasuredSystem::Holdfast,
            endpoints,
            secure,
            processes,
            cluster: Some(cluster),
        })
    };
    let secure = FleetTlsSettings {
        roots: roots.to_owned(),
        resume: true,
    };
    let servers = [server(cluster.mqtt(), None)?, server(cluster.mqtts(), Some(secure))?];
    let mut runs = IngestRunner {
        args,
        interrupt,
        run: 1,
    };
    for window in [1, 16] {
        let name = format!("QoS 1, {} devices, window {window}", args.devices);
        let samples = runs.repeat(&servers, &name, BenchLoad::Closed { window })?;
        for (metric, unit, value) in &CLOSED[..2] {
            let values = |at: usize| -> Vec<f64> { samples[at].iter().map(value).collect() };
            let (plain, secure) = (values(0), values(1));
            report.add(format!("{name}, plain: {metric}"), unit, &plain);
            report.add(format!("{name}, over TLS: {metric}"), unit, &secure);
            report.add_ratio(format!("{name}, TLS / plain: {metric}"), &secure, &plain);
        }
    }
    Ok(())
}

/// Certificate and key of the first node; Mosquitto uses the same.
fn certificate(cluster: &LocalCluster) -> Result<(PathBuf, PathBuf), HarnessError> {
    let node = cluster.file.nodes.first();
    let node = node.ok_or_else(|| HarnessError::Failed("the cluster has no nodes".into()))?;
    let file = |extension: &str| node.dir.join(format!("node-{}.{extension}", node.id));
    Ok((file("pem"), file("key")))
}
