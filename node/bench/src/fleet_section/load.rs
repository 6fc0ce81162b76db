//! The part `load`: the cost of a message at fixed rates, with and without expiry.

use chaos::harness::HarnessError;
use chaos::local_cluster::LocalCluster;

use super::args::FleetExpiry;
use super::generator::DEVICE_PREFIX;
use super::sample::{FleetSample, FleetSeries, CPU, DISK};
use super::{read_page, FleetBenchmark};
use crate::report::BenchReport;
use crate::systems::{ComparedSystem, RunningSystem};

const BASELINE_CPU_RATIO_MAX: f64 = 0.5;
const EXPIRY_CPU_RATIO_MAX: f64 = 1.15;
/// At least half of the messages of a default run expire, but the feeds and the devices remain.
const EXPIRY_DISK_RATIO_MAX: f64 = 0.9;

pub(super) fn measure(bench: &FleetBenchmark<'_>, report: &mut BenchReport) -> Result<(), HarnessError> {
    report.note("fleet: memory is measured before the caches are full, so a long-running node uses more");
    for &rate in &bench.options.rates {
        let mut all = Vec::new();
        let name = |expiry: FleetExpiry| format!("{rate} msg/s, {}", expiry.name());
        for &system in &bench.systems {
            let kinds: &[FleetExpiry] = if system.is_holdfast() {
                &bench.options.expiry
            } else {
                &[FleetExpiry::None]
            };
            all.extend(
                kinds
                    .iter()
                    .map(|&expiry| FleetSeries::new(&name(expiry), system, expiry)),
            );
        }
        bench.alternate(&mut all, report, |system, expiry, _| run(bench, system, expiry, rate))?;
        let find = |system: ComparedSystem, expiry: FleetExpiry| {
            all.iter().find(|it| it.system == system && it.setup == expiry)
        };
        let Some(plain) = find(ComparedSystem::Holdfast, FleetExpiry::None) else {
            continue;
        };
        if let Some(baseline) = find(ComparedSystem::Baseline, FleetExpiry::None) {
            plain.add_ratio(report, CPU, baseline, "the baseline", BASELINE_CPU_RATIO_MAX);
        }
        for expiry in [FleetExpiry::Age, FleetExpiry::Count] {
            if let Some(expiring) = find(ComparedSystem::Holdfast, expiry) {
                expiring.add_ratio(report, CPU, plain, "no expiry", EXPIRY_CPU_RATIO_MAX);
                expiring.add_ratio(report, DISK, plain, "no expiry", EXPIRY_DISK_RATIO_MAX);
            }
        }
    }
    Ok(())
}

fn run(
    bench: &FleetBenchmark<'_>,
    system: ComparedSystem,
    expiry: FleetExpiry,
    rate: u32,
) -> Result<FleetSample, HarnessError> {
    // All clusters of a comparison receive the same messages, so that their CPU and disk use are comparable.
    let awaits_expiry = system.is_holdfast() && bench.options.expiry.iter().any(|it| *it != FleetExpiry::None);
    let schedule = bench.schedule(rate, awaits_expiry);
    let server = bench.launcher.start(system, bench.plan(expiry, rate))?;
    let mut generator = bench.connect(&server.endpoints())?;
    let mut sample = generator.publish(schedule, &server.processes()?, bench.launcher.interrupt)?;
    match &server {
        // A cluster with a backlog may not respond.
        RunningSystem::Holdfast(cluster) if sample.unanswered == 0.0 => {
            check_expiry(cluster, expiry)?;
            // The history of an aged cluster would hide the size of the run's messages.
            if bench.launcher.args.aged.is_none() {
                sample.disk_bytes = cluster.stop_and_measure_tables()? as f64 / cluster.file.nodes.len() as f64;
            }
        }
        _ => {}
    }
    Ok(sample)
}

/// The first message of the run must be readable if and only if messages do not expire.
fn check_expiry(cluster: &LocalCluster, expiry: FleetExpiry) -> Result<(), HarnessError> {
    let page = read_page(cluster, &format!("{DEVICE_PREFIX}-1"))?;
    let is_stored = page.first().is_some_and(|message| message.seq == 1);
    match (expiry, is_stored) {
        (FleetExpiry::None, false) => Err(HarnessError::Failed("the first message is not stored".into())),
        (FleetExpiry::Age | FleetExpiry::Count, true) => Err(HarnessError::new(
            expiry.name(),
            "the first message has not expired; use a longer --warm-up",
        )),
        _ => Ok(()),
    }
}
