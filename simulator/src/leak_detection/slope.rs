//! Estimates the growth rate of a metric, with a confidence interval.
//!
//! Samples of a process are autocorrelated: memory oscillates over minutes. The samples are therefore averaged in
//! blocks, and a line is fitted through the block means. The interval is Student's t for the number of blocks, widened
//! by the remaining autocorrelation. The warm-up period, in which caches fill, is excluded.

use serde::{Deserialize, Serialize};

/// Fraction of the run that is excluded as warm-up.
const WARM_UP: f64 = 0.25;
const BLOCKS: usize = 24;
/// Minimum number of blocks for an estimate.
const BLOCKS_MIN: usize = 8;
/// Minimum hours after warm-up for an estimate, because a new process always grows.
const HOURS_MIN: f64 = 0.5;

/// A line fitted to the samples, in the metric's unit per hour of real time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Slope {
    pub per_hour: f64,
    /// Bounds of the 95% confidence interval.
    pub low: f64,
    pub high: f64,
    /// The fitted value at the last sample.
    pub last: f64,
    pub hours: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Trend {
    /// Too few samples, or too short a run.
    Unknown,
    /// The change is negligible or not statistically significant.
    Flat,
    Grows,
    Falls,
}

/// Fits a line to (µs, value) samples. Returns `None` if there is too little data.
pub fn fit(samples: &[(u64, f64)]) -> Option<Slope> {
    let start = samples.first()?.0;
    let end = samples.last()?.0;
    let from = start + ((end - start) as f64 * WARM_UP) as u64;
    let points: Vec<(f64, f64)> = samples
        .iter()
        .filter(|(at, _)| *at >= from)
        .map(|(at, value)| ((at - start) as f64 / 3.6e9, *value))
        .collect();
    let blocks = blocks(&points);
    if blocks.len() < BLOCKS_MIN {
        return None;
    }
    let count = blocks.len() as f64;
    let mean = |of: fn(&(f64, f64)) -> f64| blocks.iter().map(of).sum::<f64>() / count;
    let (x_mean, y_mean) = (mean(|b| b.0), mean(|b| b.1));
    let spread: f64 = blocks.iter().map(|b| (b.0 - x_mean).powi(2)).sum();
    if spread <= 0.0 {
        return None;
    }
    let slope = blocks.iter().map(|b| (b.0 - x_mean) * (b.1 - y_mean)).sum::<f64>() / spread;
    let residuals: Vec<f64> = blocks.iter().map(|b| b.1 - y_mean - slope * (b.0 - x_mean)).collect();
    let error = residuals.iter().map(|r| r * r).sum::<f64>() / (count - 2.0);
    let autocorrelation = correlation(&residuals).clamp(0.0, 0.9);
    let width = student_t(blocks.len() - 2)
        * (error / spread).sqrt()
        * ((1.0 + autocorrelation) / (1.0 - autocorrelation)).sqrt();
    let x_last = points.last()?.0;
    if x_last - points.first()?.0 < HOURS_MIN {
        return None;
    }
    Some(Slope {
        per_hour: slope,
        low: slope - width,
        high: slope + width,
        last: y_mean + slope * (x_last - x_mean),
        hours: x_last - points.first()?.0,
    })
}

fn blocks(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    let size = points.len().div_ceil(BLOCKS).max(1);
    let full_blocks = points.chunks(size).filter(|chunk| chunk.len() * 2 >= size);
    let average = |chunk: &[(f64, f64)]| {
        let count = chunk.len() as f64;
        (
            chunk.iter().map(|s| s.0).sum::<f64>() / count,
            chunk.iter().map(|s| s.1).sum::<f64>() / count,
        )
    };
    full_blocks.map(average).collect()
}

/// Lag-1 autocorrelation of the residuals.
fn correlation(residuals: &[f64]) -> f64 {
    let all: f64 = residuals.iter().map(|r| r * r).sum();
    if all > 0.0 {
        residuals.windows(2).map(|pair| pair[0] * pair[1]).sum::<f64>() / all
    } else {
        0.0
    }
}

/// The 97.5% quantile of Student's t distribution, by degrees of freedom.
fn student_t(freedom: usize) -> f64 {
    const TABLE: [f64; 23] = [
        12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160, 2.145, 2.131,
        2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069,
    ];
    TABLE.get(freedom.saturating_sub(1)).copied().unwrap_or(2.0)
}

impl Slope {
    /// `threshold` is the change per hour below which the trend is flat.
    pub fn trend(&self, threshold: f64) -> Trend {
        match self {
            _ if self.low > 0.0 && self.per_hour > threshold => Trend::Grows,
            _ if self.high < 0.0 && self.per_hour < -threshold => Trend::Falls,
            _ => Trend::Flat,
        }
    }

    /// Hours until the line reaches `limit`; `None` if it never does.
    pub fn hours_until(&self, limit: f64) -> Option<f64> {
        let hours = (limit - self.last) / self.per_hour;
        (hours.is_finite() && hours >= 0.0).then_some(hours)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payloads::SeededRng;

    /// Generates `hours` of samples at 5 s intervals: a line with autocorrelated noise and an initial warm-up.
    fn samples(per_hour: f64, noise: f64, hours: f64, seed: u64) -> Vec<(u64, f64)> {
        let mut rng = SeededRng::new(seed);
        let mut wave = 0.0;
        let count = (hours * 720.0) as u64;
        let one = |at: u64| {
            wave = 0.95 * wave + rng.normal() * noise * 0.3;
            let hour = at as f64 / 720.0;
            let warm_up = -50.0 * (-(hour / hours) * 30.0).exp();
            (at * 5_000_000, 500.0 + warm_up + per_hour * hour + wave)
        };
        (0..count).map(one).collect()
    }

    #[test]
    fn detects_leak_and_estimates_its_rate() {
        for seed in 0..20 {
            let slope = fit(&samples(1.8, 1.0, 6.0, seed)).unwrap();
            assert_eq!(slope.trend(0.05), Trend::Grows, "{seed} {slope:?}");
            assert!((slope.per_hour - 1.8).abs() < 0.5, "{seed} {slope:?}");
            let hours = slope.hours_until(2_000.0).unwrap();
            assert!((600.0..1_200.0).contains(&hours), "{hours}");
        }
    }

    /// Noise alone is classified as growth in only a few percent of runs.
    #[test]
    fn oscillation_is_not_a_leak() {
        let grows = (0..200).filter(|seed| {
            let slope = fit(&samples(0.0, 3.0, 6.0, *seed)).unwrap();
            slope.trend(0.05) == Trend::Grows
        });
        let count = grows.count();
        assert!(count <= 14, "{count} of 200 flat runs were classified as growing");
    }

    #[test]
    fn too_little_data_gives_no_estimate() {
        assert_eq!(fit(&[]), None);
        assert_eq!(fit(&samples(1.0, 0.0, 0.01, 1)), None);
        let flat: Vec<(u64, f64)> = (0..1_000).map(|at| (at * 5_000_000, 5.0)).collect();
        assert_eq!(fit(&flat).unwrap().trend(0.0), Trend::Flat);
        assert_eq!(fit(&flat).unwrap().hours_until(10.0), None);
    }
}
