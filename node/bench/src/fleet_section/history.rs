//! The part `history`: the same load on aged clusters of different sizes, followed by reads and a restart.

use std::time::Instant;

use chaos::harness::HarnessError;
use chaos::local_cluster::{LocalCluster, LocalClusterOptions};

use super::args::FleetExpiry;
use super::sample::{FleetSample, FleetSeries, CPU, MEMORY, PAGE, RESTART};
use super::{read_page, FleetBenchmark, PAGE_MESSAGES};
use crate::report::{BenchReport, SampleSummary};
use crate::restart;
use crate::systems::ComparedSystem;

const RATIO_MAX: f64 = 1.25;
/// The history of one device of an aged cluster.
const DEVICE_BYTES: u64 = 100_000;
const PAGES_MAX: u64 = 200;

pub(super) fn measure(bench: &FleetBenchmark<'_>, report: &mut BenchReport) -> Result<(), HarnessError> {
    let name = |bytes: u64| format!("{} MB of history", bytes / 1_000_000);
    let sizes = bench.options.history.iter();
    let mut all: Vec<_> = sizes
        .map(|&bytes| FleetSeries::new(&name(bytes), ComparedSystem::Holdfast, bytes))
        .collect();
    bench.alternate(&mut all, report, |system, bytes, _| run(bench, system, bytes))?;
    for series in all.iter().skip(1) {
        for metric in [CPU, MEMORY, RESTART, PAGE] {
            series.add_ratio(report, metric, &all[0], &name(all[0].setup), RATIO_MAX);
        }
    }
    Ok(())
}

fn run(bench: &FleetBenchmark<'_>, system: ComparedSystem, bytes: u64) -> Result<FleetSample, HarnessError> {
    let rate = bench.options.highest_rate();
    let plan = LocalClusterOptions {
        aged: Some(bytes),
        ..bench.plan(FleetExpiry::None, rate)
    };
    let mut cluster = bench.launcher.start_cluster(system, plan)?;
    let mut generator = bench.connect(&cluster.mqtt())?;
    let mut sample = generator.publish(
        bench.schedule(rate, false),
        &cluster.processes()?,
        bench.launcher.interrupt,
    )?;
    sample.page_ms = median_page_ms(&cluster, bytes / DEVICE_BYTES)?;
    sample.restart_secs = restart::kill_and_start(&mut cluster)?.elapsed().as_secs_f64();
    Ok(sample)
}

/// Reads devices from the whole range, each once, so that no page comes from the block cache.
fn median_page_ms(cluster: &LocalCluster, devices: u64) -> Result<f64, HarnessError> {
    let pages = devices.min(PAGES_MAX);
    let mut times = Vec::new();
    for page in 1..=pages {
        let device = format!("aged-{:08}", page * devices / pages);
        let started = Instant::now();
        let count = read_page(cluster, &device)?.len();
        times.push(started.elapsed().as_secs_f64() * 1e3);
        if count != PAGE_MESSAGES as usize {
            return Err(HarnessError::Failed(format!(
                "a page of {device} has only {count} messages"
            )));
        }
    }
    Ok(SampleSummary::of(&times).map_or(f64::NAN, |summary| summary.median))
}
