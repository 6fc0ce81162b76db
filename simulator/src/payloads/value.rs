//! Payload variables: generators that compute each value from the previous one.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::dist::Dist;
use super::seeded_rng::SeededRng;

/// How a variable changes from message to message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
#[schemars(rename = "Variable")]
pub enum PayloadVariable {
    /// A constant number.
    Constant {
        value: f64,
    },
    /// A random walk. Starts within `start` ± `spread`, moves by up to `step`, and is pulled back toward `start`.
    Walk {
        start: f64,
        #[serde(default)]
        spread: f64,
        step: f64,
        #[serde(default)]
        min: Option<f64>,
        #[serde(default)]
        max: Option<f64>,
        /// Fraction of the distance to `start` that is recovered in each step. 0..=1.
        #[serde(default)]
        pull: f64,
    },
    /// A random walk that is pulled toward a desired property, once the device has received it.
    Follow {
        property: String,
        start: f64,
        step: f64,
        #[serde(default = "default_pull")]
        pull: f64,
    },
    /// A counter that increases by a random amount.
    Rising {
        #[serde(default)]
        start: f64,
        by: Dist,
    },
    Draw {
        dist: Dist,
    },
    /// `mean + amplitude · sin(2π t / period)` in scenario time, with noise.
    Sine {
        mean: f64,
        amplitude: f64,
        #[serde(default = "day_secs")]
        period_secs: f64,
        #[serde(default)]
        noise: f64,
    },
    /// One of several strings, chosen by weight.
    Choice {
        of: Vec<String>,
        #[serde(default)]
        weights: Vec<f64>,
    },
    /// Cycles through the strings in order.
    Sequence {
        of: Vec<String>,
    },
    /// A Markov chain: states and their transition probabilities. The rows are in the order of `states`.
    Markov {
        states: Vec<String>,
        next: Vec<Vec<f64>>,
    },
    /// Random bytes in hexadecimal; `bytes` may be up to 131072.
    Hex {
        bytes: Dist,
    },
    /// The same in Base64, in which LZ4 finds no repetitions.
    Base64 {
        bytes: Dist,
    },
    /// A position, available as `${name.lat}` and `${name.lon}`, that moves in steps of up to `step_m` metres around a
    /// location.
    Place {
        lat: f64,
        lon: f64,
        spread_km: f64,
        step_m: f64,
    },
}

fn default_pull() -> f64 {
    0.1
}
fn day_secs() -> f64 {
    86_400.0
}

/// The current value of a variable.
#[derive(Clone, Debug, PartialEq)]
pub enum VariableValue {
    Number(f64),
    /// An index into the variable's strings.
    Text(u32),
    Bytes(Vec<u8>),
    Position {
        lat: f64,
        lon: f64,
    },
}

impl PayloadVariable {
    pub fn initial_value(&self, rng: &mut SeededRng) -> VariableValue {
        match self {
            Self::Constant { value } => VariableValue::Number(*value),
            Self::Walk { start, spread, .. } => VariableValue::Number(start + rng.between(-spread, *spread)),
            Self::Follow { start, .. } | Self::Rising { start, .. } => VariableValue::Number(*start),
            Self::Draw { .. } | Self::Sine { .. } => VariableValue::Number(0.0),
            Self::Choice { .. } | Self::Markov { .. } => VariableValue::Text(0),
            Self::Sequence { .. } => VariableValue::Text(u32::MAX),
            Self::Hex { .. } | Self::Base64 { .. } => VariableValue::Bytes(Vec::new()),
            Self::Place {
                lat, lon, spread_km, ..
            } => {
                let spread = spread_km / 111.0;
                VariableValue::Position {
                    lat: lat + rng.between(-spread, spread),
                    lon: lon + rng.between(-spread, spread),
                }
            }
        }
    }

    /// Advances `value`. `desired` is the desired property that a `follow` variable tracks, if the device has received
    /// it.
    pub fn step(&self, value: &mut VariableValue, at_secs: f64, desired: Option<f64>, rng: &mut SeededRng) {
        match (self, value) {
            (
                Self::Walk {
                    start,
                    step,
                    min,
                    max,
                    pull,
                    ..
                },
                VariableValue::Number(now),
            ) => {
                *now += rng.between(-step, *step) + (start - *now) * pull;
                *now = now.clamp(min.unwrap_or(f64::MIN), max.unwrap_or(f64::MAX));
            }
            (Self::Follow { start, step, pull, .. }, VariableValue::Number(now)) => {
                *now += rng.between(-step, *step) + (desired.unwrap_or(*start) - *now) * pull;
            }
            (Self::Rising { by, .. }, VariableValue::Number(now)) => *now += by.draw(rng).max(0.0),
            (Self::Draw { dist }, VariableValue::Number(now)) => *now = dist.draw(rng),
            (
                Self::Sine {
                    mean,
                    amplitude,
                    period_secs,
                    noise,
                },
                VariableValue::Number(now),
            ) => {
                let turn = std::f64::consts::TAU * at_secs / period_secs;
                *now = mean + amplitude * turn.sin() + rng.between(-noise, *noise);
            }
            (Self::Choice { of, weights }, VariableValue::Text(now)) => {
                *now = if weights.is_empty() {
                    rng.below(of.len() as u64) as u32
                } else {
                    rng.weighted(weights) as u32
                };
            }
            (Self::Sequence { of }, VariableValue::Text(now)) => *now = now.wrapping_add(1) % of.len().max(1) as u32,
            (Self::Markov { next, .. }, VariableValue::Text(now)) => {
                if let Some(row) = next.get(*now as usize) {
                    *now = rng.weighted(row) as u32;
                }
            }
            (Self::Hex { bytes } | Self::Base64 { bytes }, VariableValue::Bytes(now)) => {
                let size = bytes.draw(rng).clamp(0.0, HEX_BYTES_MAX as f64) as usize;
                now.resize(size, 0);
                rand::RngCore::fill_bytes(rng, now);
            }
            (Self::Place { step_m, .. }, VariableValue::Position { lat, lon }) => {
                let step = step_m / 111_000.0;
                *lat = (*lat + rng.between(-step, step)).clamp(-90.0, 90.0);
                *lon = (*lon + rng.between(-step, step)).clamp(-180.0, 180.0);
            }
            _ => {}
        }
    }

    /// The strings that a [`VariableValue::Text`] indexes.
    pub fn texts(&self) -> &[String] {
        match self {
            Self::Choice { of, .. } | Self::Sequence { of } => of,
            Self::Markov { states, .. } => states,
            _ => &[],
        }
    }

    /// Returns validation errors as key and reason.
    pub fn problems(&self) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        let mut weights = |key, weights: &[f64], expected: usize| {
            if weights.iter().any(|w| !w.is_finite() || *w < 0.0) || weights.iter().sum::<f64>() <= 0.0 {
                found.push((key, "weights must be non-negative numbers and not all 0".to_owned()));
            } else if weights.len() != expected {
                found.push((key, format!("has {} weights for {expected} values", weights.len())));
            }
        };
        match self {
            Self::Choice { of, weights: w } if !w.is_empty() => weights("weights", w, of.len()),
            Self::Markov { states, next } => {
                next.iter().for_each(|row| weights("next", row, states.len()));
                if next.len() != states.len() {
                    found.push(("next", format!("has {} rows for {} states", next.len(), states.len())));
                }
            }
            Self::Rising { by, .. } => found.extend(by.validation_error().map(|reason| ("by", reason))),
            Self::Draw { dist } => found.extend(dist.validation_error().map(|reason| ("dist", reason))),
            Self::Hex { bytes } | Self::Base64 { bytes } => {
                found.extend(bytes.validation_error().map(|reason| ("bytes", reason)));
                if bytes.mean() > HEX_BYTES_MAX as f64 {
                    found.push(("bytes", format!("is above the limit of {HEX_BYTES_MAX}")));
                }
            }
            Self::Sine { period_secs, .. } if !period_secs.is_finite() || *period_secs <= 0.0 => {
                found.push(("period_secs", "must be above 0".to_owned()));
            }
            Self::Place { lat, lon, .. } if lat.abs() > 90.0 || lon.abs() > 180.0 => {
                found.push(("lat", "is not a valid latitude and longitude".to_owned()));
            }
            _ => {}
        }
        if matches!(self, Self::Choice { of, .. } | Self::Sequence { of } if of.is_empty()) {
            found.push(("of", "is empty".to_owned()));
        }
        found
    }
}

/// Maximum size of a `hex` variable, in bytes.
pub const HEX_BYTES_MAX: usize = 131_072;
