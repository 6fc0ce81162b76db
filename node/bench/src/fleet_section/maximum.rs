//! The part `maximum`: searches for the highest rate with p99 under 100 ms.
//!
//! This build runs with expiry and the other systems without. Each rate gets a new cluster, so that the backlog of one
//! step does not affect the next.

use chaos::harness::HarnessError;

use super::args::FleetExpiry;
use super::sample::{FleetSample, FleetSeries, P99_MS_MAX, THROUGHPUT};
use super::FleetBenchmark;
use crate::log_progress;
use crate::report::BenchReport;
use crate::systems::ComparedSystem;

const BASELINE_RATIO_MIN: f64 = 2.0;
/// The range of `--fleet-rates`.
const RATE_MIN: u32 = 100;
const RATE_MAX: u32 = 1_000_000;

pub(super) fn measure(bench: &FleetBenchmark<'_>, report: &mut BenchReport) -> Result<(), HarnessError> {
    let expiring = bench.options.expiry.iter().copied().find(|it| *it != FleetExpiry::None);
    let series = bench.systems.iter().map(|&system| {
        let expiry = expiring
            .filter(|_| system == ComparedSystem::Holdfast)
            .unwrap_or(FleetExpiry::None);
        FleetSeries::new(&format!("maximum, {}", expiry.name()), system, expiry)
    });
    let mut all: Vec<_> = series.collect();
    bench.alternate(&mut all, report, |system, expiry, report| {
        search(bench, system, expiry, report)
    })?;
    if let Some(baseline) = all.iter().find(|it| it.system == ComparedSystem::Baseline) {
        let (metric, _, value) = THROUGHPUT;
        let name = format!("{}: {metric}, relative to the baseline without expiry", all[0].name);
        // A lower bound for this build can only understate the ratio.
        let is_valid = all[0].kept_up() && baseline.kept_up() && !baseline.samples.iter().any(|it| it.is_lower_bound);
        if !is_valid {
            report.note(format!("{name}: not met, because a search did not find the maximum"));
        }
        report
            .add_ratio(name, &all[0].values(value), &baseline.values(value))
            .valid_if(is_valid)
            .at_least(BASELINE_RATIO_MIN);
    }
    Ok(())
}

/// Returns the run at the highest rate that passed, or a throughput of 0.
fn search(
    bench: &FleetBenchmark<'_>,
    system: ComparedSystem,
    expiry: FleetExpiry,
    report: &mut BenchReport,
) -> Result<FleetSample, HarnessError> {
    let name = format!("fleet, maximum: {}", system.name());
    let mut best = FleetSample {
        throughput: 0.0,
        ..FleetSample::MISSING
    };
    let mut bounds = RateBounds::default();
    let mut rate = bench.options.highest_rate();
    for _ in 0..bench.options.steps {
        let server = bench.launcher.start(system, bench.plan(expiry, rate))?;
        let schedule = bench.schedule(rate, expiry != FleetExpiry::None);
        let mut generator = bench.connect(&server.endpoints())?;
        let sample = match generator.publish(schedule, &server.processes()?, bench.launcher.interrupt) {
            // An overloaded server may close connections.
            Err(HarnessError::Failed(reason)) => {
                report.note(format!("{name} failed at {rate} msg/s: {reason}"));
                FleetSample::MISSING
            }
            result => result?,
        };
        log_progress(&format!("{name}: {sample}"));
        let has_passed = sample.kept_up() && sample.p99_ms < P99_MS_MAX;
        if has_passed {
            best = sample;
        }
        rate = bounds.next_rate(rate, has_passed);
    }
    report.note(match bounds.failed {
        Some(failed) => format!("{name}: the lowest rate that failed was {failed} msg/s"),
        None => format!("{name}: every rate passed, so the result is a lower bound; raise --fleet-steps"),
    });
    best.is_lower_bound = bounds.failed.is_none();
    Ok(best)
}

#[derive(Default)]
struct RateBounds {
    passed: Option<u32>,
    failed: Option<u32>,
}

impl RateBounds {
    /// Doubles or halves the rate until both bounds are known, and then bisects.
    fn next_rate(&mut self, rate: u32, has_passed: bool) -> u32 {
        let next = if has_passed {
            self.passed = Some(rate);
            self.failed.map_or(rate * 2, |failed| rate.midpoint(failed))
        } else {
            self.failed = Some(rate);
            rate.midpoint(self.passed.unwrap_or(0))
        };
        next.clamp(RATE_MIN, RATE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_search_approaches_the_capacity_from_below() {
        for (capacity, found) in [(14_000, Some(13_750)), (2_000, Some(1_875)), (0, None)] {
            let mut bounds = RateBounds::default();
            let mut rate = 5_000;
            for _ in 0..6 {
                rate = bounds.next_rate(rate, rate <= capacity);
            }
            assert_eq!(bounds.passed, found);
        }
    }
}
