//! Measures a realistic fleet: many devices that each send rarely, while old messages expire.
//!
//! Every run starts its system on a new directory, and the set-ups of a comparison take turns.

mod args;
mod devices;
mod generator;
mod history;
mod load;
mod maximum;
mod sample;

use std::net::SocketAddr;
use std::time::Duration;

use chaos::harness::{ClusterLauncher, HarnessError, Interrupt};
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};
use node_api::telemetry::{TelemetryItem, TelemetryParams};
use node_cost::measures::FLEET_DEVICES;

use crate::report::BenchReport;
use crate::sampling::DRAIN;
use crate::systems::{ComparedSystem, SystemLauncher};
use crate::{log_progress, BenchArgs};
use args::{FleetExpiry, FleetPart};
use generator::{PacedGenerator, PacedSchedule, PacedSenders};
use sample::{FleetSample, FleetSeries};

pub use args::FleetSectionArgs;

const SHARDS: u16 = 64;
const PAGE_MESSAGES: u32 = 100;

pub fn measure(
    args: &BenchArgs,
    launcher: &'static dyn ClusterLauncher,
    report: &mut BenchReport,
    interrupt: &Interrupt,
) -> Result<(), HarnessError> {
    let launcher = SystemLauncher::new(args, launcher, interrupt)?;
    let systems = launcher.available(report, |system| match system {
        ComparedSystem::Archive => false,
        ComparedSystem::Encryption | ComparedSystem::NatsSync => args.compare.contains(&system),
        _ => true,
    });
    let bench = FleetBenchmark {
        options: &args.fleet_section,
        launcher,
        systems,
    };
    report.add(FLEET_DEVICES, "devices", &[f64::from(bench.options.connected)]);
    for part in &bench.options.parts {
        match part {
            FleetPart::Load => load::measure(&bench, report)?,
            FleetPart::Maximum => maximum::measure(&bench, report)?,
            FleetPart::Devices => devices::measure(&bench, report)?,
            FleetPart::History => history::measure(&bench, report)?,
        }
    }
    Ok(())
}

/// The steps that the parts share.
struct FleetBenchmark<'a> {
    options: &'a FleetSectionArgs,
    launcher: SystemLauncher<'a>,
    /// This build is the first.
    systems: Vec<ComparedSystem>,
}

impl FleetBenchmark<'_> {
    /// Samples the series in turn and reports them. If this build fails, it reports the completed runs and the error.
    fn alternate<S: Copy>(
        &self,
        all: &mut [FleetSeries<S>],
        report: &mut BenchReport,
        run: impl Fn(ComparedSystem, S, &mut BenchReport) -> Result<FleetSample, HarnessError>,
    ) -> Result<(), HarnessError> {
        let repetitions = self.launcher.args.repetitions;
        let result = (1..=repetitions).try_for_each(|repetition| {
            for series in &mut *all {
                let name = format!("{}: {} {repetition}/{repetitions}", series.name, series.system.name());
                let result = run(series.system, series.setup, report);
                series.samples.push(*result.as_ref().unwrap_or(&FleetSample::MISSING));
                if let Some(sample) = series.system.tolerate_failure(&name, result, report)? {
                    log_progress(&format!("{name}: {sample}"));
                    if !sample.kept_up() {
                        report.note(format!("{name} was overloaded: {sample}"));
                    }
                }
            }
            Ok::<(), HarnessError>(())
        });
        for series in all {
            series.add_to(report);
        }
        result
    }

    fn plan(&self, expiry: FleetExpiry, rate: u32) -> LocalClusterOptions {
        let retention = self.options.retention;
        let env = match expiry {
            FleetExpiry::None => Vec::new(),
            FleetExpiry::Age => vec![(
                "HOLDFAST_RETENTION_TELEMETRY_AGE",
                format!("{}ms", retention.as_millis()),
            )],
            FleetExpiry::Count => {
                let count = (retention * rate / self.options.connected).as_secs().max(1);
                vec![("HOLDFAST_RETENTION_TELEMETRY_COUNT", count.to_string())]
            }
        };
        LocalClusterOptions {
            shards: Some(SHARDS),
            env,
            ..self.launcher.args.plan()
        }
    }

    /// The warm-up lasts until every device has sent a message, or, with `awaits_expiry`, until deletion has begun: a
    /// short retention is exceeded by its own length first.
    fn schedule(&self, rate: u32, awaits_expiry: bool) -> PacedSchedule {
        let mut settling = pass_time(self.options.connected, rate);
        if awaits_expiry {
            settling = settling.max(self.options.retention * 2);
        }
        PacedSchedule {
            rate,
            warm_up: settling + self.launcher.args.warm_up,
            measured: self.options.measured,
            drain: DRAIN,
        }
    }

    /// Gives each device its own connection.
    fn connect(&self, endpoints: &[SocketAddr]) -> Result<PacedGenerator, HarnessError> {
        let senders = PacedSenders {
            devices: self.options.connected,
            gateways: None,
        };
        PacedGenerator::connect(endpoints, senders, self.launcher.interrupt)
    }
}

/// The time in which every device sends once.
fn pass_time(devices: u32, rate: u32) -> Duration {
    Duration::from_secs(devices.into()) / rate
}

/// The oldest messages of a device.
fn read_page(cluster: &LocalCluster, device: &str) -> Result<Vec<TelemetryItem>, HarnessError> {
    let request = cluster.clients()[0].telemetry(device, TelemetryParams::default(), PAGE_MESSAGES);
    match cluster.runtime().block_on(request) {
        Ok(response) => Ok(response.body.items),
        Err(error) => Err(HarnessError::new(
            format!("failed to read the telemetry of {device}"),
            error,
        )),
    }
}
