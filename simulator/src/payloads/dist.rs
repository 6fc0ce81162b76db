//! Random number distributions as specified in a scenario.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::seeded_rng::SeededRng;

/// A distribution: a constant such as `5`, or a table with one of the keys below.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, deny_unknown_fields)]
pub enum Dist {
    Fixed(f64),
    Uniform {
        uniform: [f64; 2],
    },
    /// Mean and standard deviation.
    Normal {
        normal: [f64; 2],
    },
    /// Mean.
    Exponential {
        exponential: f64,
    },
    /// Median, and the factor around it within which two thirds of the values lie.
    LogNormal {
        log_normal: [f64; 2],
    },
    /// Values and, optionally, weights.
    Of {
        of: Vec<f64>,
        #[serde(default)]
        weights: Vec<f64>,
    },
}

impl Default for Dist {
    fn default() -> Self {
        Self::Fixed(0.0)
    }
}

impl Dist {
    pub fn draw(&self, rng: &mut SeededRng) -> f64 {
        match self {
            Self::Fixed(value) => *value,
            Self::Uniform { uniform: [low, high] } => rng.between(*low, *high),
            Self::Normal {
                normal: [mean, deviation],
            } => mean + deviation * rng.normal(),
            Self::Exponential { exponential } => exponential * rng.exponential(),
            Self::LogNormal {
                log_normal: [median, factor],
            } => median * (factor.ln() * rng.normal()).exp(),
            Self::Of { of, weights } if weights.is_empty() => of[rng.below(of.len() as u64) as usize],
            Self::Of { of, weights } => of[rng.weighted(weights)],
        }
    }

    pub fn mean(&self) -> f64 {
        match self {
            Self::Fixed(value) => *value,
            Self::Uniform { uniform: [low, high] } => (low + high) / 2.0,
            Self::Normal { normal: [mean, _] } => *mean,
            Self::Exponential { exponential } => *exponential,
            Self::LogNormal {
                log_normal: [median, factor],
            } => median * (factor.ln().powi(2) / 2.0).exp(),
            Self::Of { of, weights } if weights.is_empty() => of.iter().sum::<f64>() / of.len().max(1) as f64,
            Self::Of { of, weights } => {
                let total: f64 = weights.iter().sum();
                of.iter().zip(weights).map(|(v, w)| v * w).sum::<f64>() / total
            }
        }
    }

    /// Returns the reason if the parameters are invalid.
    pub fn validation_error(&self) -> Option<String> {
        let numbers: Vec<f64> = match self {
            Self::Fixed(value) => vec![*value],
            Self::Uniform { uniform } => uniform.to_vec(),
            Self::Normal { normal } => normal.to_vec(),
            Self::Exponential { exponential } => vec![*exponential],
            Self::LogNormal { log_normal } => log_normal.to_vec(),
            Self::Of { of, weights } => [of.as_slice(), weights].concat(),
        };
        if numbers.iter().any(|n| !n.is_finite()) {
            return Some("is not a finite number".into());
        }
        match self {
            Self::Uniform { uniform: [low, high] } if low > high => {
                Some(format!("the lower bound {low} is above the upper bound {high}"))
            }
            Self::Normal { normal: [_, deviation] } if *deviation < 0.0 => {
                Some("the standard deviation must not be negative".into())
            }
            Self::Exponential { exponential } if *exponential < 0.0 => Some("the mean must not be negative".into()),
            Self::LogNormal {
                log_normal: [median, factor],
            } if *median <= 0.0 || *factor < 1.0 => Some("needs a median above 0 and a factor of at least 1".into()),
            Self::Of { of, .. } if of.is_empty() => Some("is empty".into()),
            Self::Of { of, weights } if !weights.is_empty() && weights.len() != of.len() => {
                Some(format!("has {} weights for {} values", weights.len(), of.len()))
            }
            Self::Of { weights, .. } if !weights.is_empty() && weights.iter().sum::<f64>() <= 0.0 => {
                Some("needs a weight above 0".into())
            }
            Self::Of { weights, .. } if weights.iter().any(|w| *w < 0.0) => Some("weights must not be negative".into()),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Deserialize)]
    struct DistFixture {
        d: Dist,
    }

    #[test]
    fn every_distribution_parses_and_has_its_mean() {
        for (text, mean) in [
            ("d = 5", 5.0),
            ("d = { uniform = [1, 3] }", 2.0),
            ("d = { normal = [10.0, 2.0] }", 10.0),
            ("d = { exponential = 4 }", 4.0),
            ("d = { of = [1, 9], weights = [3, 1] }", 3.0),
        ] {
            let row: DistFixture = toml::from_str(text).unwrap();
            assert_eq!(row.d.validation_error(), None, "{text}");
            let mut rng = SeededRng::new(3);
            let drawn = (0..50_000).map(|_| row.d.draw(&mut rng)).sum::<f64>() / 50_000.0;
            assert!((row.d.mean() - mean).abs() < 1e-9, "{text}: {}", row.d.mean());
            assert!((drawn - mean).abs() < mean * 0.05, "{text}: {drawn}");
        }
        for bad in [
            "d = { uniform = [3, 1] }",
            "d = { of = [] }",
            "d = { of = [1], weights = [0] }",
            "d = nan",
        ] {
            let row: DistFixture = toml::from_str(bad).unwrap();
            assert!(row.d.validation_error().is_some(), "{bad}");
        }
    }
}
