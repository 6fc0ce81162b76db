//! Decides whether a difference between two runs exceeds their noise.
//!
//! Each run is divided into intervals. The planned shape of the load is not noise, so rates are divided by the planned
//! load, runs with the same phases are compared interval by interval, and noise is estimated from the differences between
//! neighbouring intervals, which a trend barely affects. Variation from day to day is not covered.

use super::Significance;
use crate::drive::stats::LoadStats;
use crate::plan::curve::LoadCurve;
use crate::report::sending::sending_within_us;
use crate::run::directory::RunFile;
use crate::run::window::StatsWindow;
use crate::scenario::LoadPhaseKind;

/// Maximum number of intervals per run. With fewer than `INTERVALS_MIN`, significance is not evaluated.
const INTERVALS_MAX: u64 = 20;
const INTERVALS_MIN: usize = 5;
/// Number of standard errors above which a difference is significant.
const SIGNIFICANT_STANDARD_ERRORS: f64 = 3.5;
/// Differences below this fraction are negligible.
const MIN_RELATIVE_DIFFERENCE: f64 = 0.01;

/// The sending time of a run, divided into intervals of equal length.
pub struct RunIntervals {
    /// Kind and end of each phase.
    shape: Vec<(String, u64)>,
    /// The seconds that each interval's planned load would take at the run's mean rate, and its statistics.
    intervals: Vec<(f64, LoadStats)>,
}

impl RunIntervals {
    pub fn of(run: &RunFile, windows: &[StatsWindow], curve: &LoadCurve) -> Self {
        let last = run.phases.iter().rfind(|span| span.kind != LoadPhaseKind::Drain.name());
        let end_us = last.map_or(0, |span| span.end_us);
        let length_us = end_us.div_ceil(INTERVALS_MAX).max(1_000_000);
        let load_by = |real_us: u64| match run.loop_mode.as_str() {
            "closed" => sending_within_us(run, &[], 0, real_us) as f64,
            _ => curve.operational((real_us as f64 * run.compression) as u64),
        };
        let sent_until_us = end_us.min(run.sending_ended_us.unwrap_or(end_us));
        let seconds_per_load = sending_within_us(run, &[], 0, end_us) as f64 / 1e6 / load_by(sent_until_us).max(1.0);
        let mut intervals = vec![(0.0, LoadStats::default()); end_us.div_ceil(length_us) as usize];
        // The first window includes connection setup.
        for window in windows.iter().skip(1) {
            let at = (window.from_us + window.to_us) / 2 / length_us;
            if let Some((seconds, tally)) = intervals.get_mut(at as usize) {
                *seconds += (load_by(window.to_us) - load_by(window.from_us)) * seconds_per_load;
                window.add_to(tally);
            }
        }
        let shape = run.phases.iter().map(|span| (span.kind.clone(), span.end_us)).collect();
        Self { shape, intervals }
    }

    /// Compares a metric, which is computed from the seconds and statistics of an interval. `totals` are its values for
    /// the entire runs.
    pub fn significance(
        &self,
        other: &Self,
        totals: (f64, f64),
        metric: impl Fn(f64, &LoadStats) -> Option<f64>,
    ) -> Significance {
        let [a, b] = [self, other].map(|run| {
            let values = run
                .intervals
                .iter()
                .map(|(seconds, tally)| metric(*seconds, tally).filter(|_| *seconds > 0.0));
            values.collect::<Vec<_>>()
        });
        let estimate = if self.shape == other.shape {
            paired_difference(&a, &b)
        } else {
            unpaired_difference(&a, &b)
        };
        let Some((difference, variance)) = estimate else {
            return Significance::Unknown;
        };
        let matters = relative_difference(totals.0, totals.1).abs() > MIN_RELATIVE_DIFFERENCE;
        if matters && difference.abs() > SIGNIFICANT_STANDARD_ERRORS * variance.sqrt() {
            Significance::StandsOut
        } else {
            Significance::WithinTheSpread
        }
    }
}

fn relative_difference(a: f64, b: f64) -> f64 {
    (b - a) / a.max(b).max(f64::MIN_POSITIVE)
}

fn paired_difference(a: &[Option<f64>], b: &[Option<f64>]) -> Option<(f64, f64)> {
    mean_and_variance(
        a.iter()
            .zip(b)
            .filter_map(|(a, b)| Some(relative_difference((*a)?, (*b)?))),
    )
}

fn unpaired_difference(a: &[Option<f64>], b: &[Option<f64>]) -> Option<(f64, f64)> {
    let [a, b] = [a, b].map(|values| mean_and_variance(values.iter().flatten().copied()));
    Some((b?.0 - a?.0, a?.1 + b?.1))
}

/// The mean of a series and the variance of that mean; `None` if the series is too short.
fn mean_and_variance(values: impl Iterator<Item = f64>) -> Option<(f64, f64)> {
    let values: Vec<f64> = values.collect();
    let count = values.len() as f64;
    let steps: f64 = values.windows(2).map(|pair| (pair[1] - pair[0]).powi(2)).sum();
    (values.len() >= INTERVALS_MIN).then(|| {
        (
            values.iter().sum::<f64>() / count,
            steps / (2.0 * (count - 1.0)) / count,
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::SeededRng;

    /// A run of one phase whose rate deviates from the plan by up to the fraction `noise` in each second.
    fn run(phase: &str, seconds: u64, rate: f64, noise: f64) -> RunIntervals {
        let curve = LoadCurve::new(&[toml::from_str(&format!("{phase}\nduration = '{seconds}s'")).unwrap()]);
        let file = RunFile {
            compression: 1.0,
            planned_us: curve.end_us(),
            phases: curve.spans().to_vec(),
            ..Default::default()
        };
        let mut rng = SeededRng::new(rate as u64);
        let windows = (0..seconds).map(|at| {
            let (from_us, to_us, mut tally) = (at * 1_000_000, (at + 1) * 1_000_000, LoadStats::default());
            let planned = (curve.operational(to_us) - curve.operational(from_us)) / 1e6 * rate;
            tally.counts.acked = (planned * (1.0 + noise * rng.between(-1.0, 1.0))) as u64;
            StatsWindow::of(&tally, Default::default(), from_us, to_us)
        });
        RunIntervals::of(&file, &windows.collect::<Vec<_>>(), &curve)
    }

    #[test]
    fn planned_shape_is_not_noise() {
        for phase in [
            "kind = 'steady'",
            "kind = 'ramp'",
            "kind = 'burst'\nfactor = 10\nlength = '1s'\nevery = '4s'",
            "kind = 'diurnal'\nperiod = '10s'\npeak = '5s'",
        ] {
            for (seconds, rate, noise, expected) in [
                (20, 9_000.0, 0.02, Significance::StandsOut),
                (40, 9_000.0, 0.02, Significance::StandsOut),
                (20, 9_800.0, 0.5, Significance::WithinTheSpread),
                (20, 9_950.0, 0.0, Significance::WithinTheSpread),
                (3, 5_000.0, 0.0, Significance::Unknown),
            ] {
                let (a, b) = (run(phase, 20, 10_000.0, noise), run(phase, seconds, rate, noise));
                let found = a.significance(&b, (10_000.0, rate), |seconds, tally| {
                    Some(tally.counts.acked as f64 / seconds)
                });
                assert_eq!(found, expected, "{phase} {seconds} {rate}");
            }
        }
    }
}
