//! A variable of a payload: how its next value comes from the one before.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::dist::Dist;
use super::seeded_rng::SeededRng;

/// How a variable behaves from message to message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
#[schemars(rename = "Variable")]
pub enum PayloadVariable {
    /// Always the same number.
    Constant {
        value: f64,
    },
    /// Starts somewhere in `start` ± `spread` and moves by up to `step`, drawn back to `start`.
    Walk {
        start: f64,
        #[serde(default)]
        spread: f64,
        step: f64,
        #[serde(default)]
        min: Option<f64>,
        #[serde(default)]
        max: Option<f64>,
        /// Part of the way back to the start taken each time. 0..=1.
        #[serde(default)]
        pull: f64,
    },
    /// A walk drawn towards a desired property, where the device was told one.
    Follow {
        property: String,
        start: f64,
        step: f64,
        #[serde(default = "default_pull")]
        pull: f64,
    },
    /// Only grows, by a draw.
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
    /// One of several texts, by weight.
    Choice {
        of: Vec<String>,
        #[serde(default)]
        weights: Vec<f64>,
    },
    /// One text after the other, from the beginning again.
    Sequence {
        of: Vec<String>,
    },
    /// States and how likely each goes to the next; rows follow `states`.
    Markov {
        states: Vec<String>,
        next: Vec<Vec<f64>>,
    },
    /// Random bytes in hexadecimal; `bytes` may be up to 131072.
    Hex {
        bytes: Dist,
    },
    /// Latitude and longitude by `${name.lat}` and `${name.lon}`: steps of up to `step_m` metres
    /// around a place.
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

/// The present value of a variable.
#[derive(Clone, Debug, PartialEq)]
pub enum VariableValue {
    Number(f64),
    /// A place in the variable's texts.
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
            Self::Hex { .. } => VariableValue::Bytes(Vec::new()),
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

    /// `told`: the desired property that a `follow` goes after, if the device knows one.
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
            (Self::Hex { bytes }, VariableValue::Bytes(now)) => {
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

    /// The texts that a [`VariableValue::Text`] is a place in.
    pub fn texts(&self) -> &[String] {
        match self {
            Self::Choice { of, .. } | Self::Sequence { of } => of,
            Self::Markov { states, .. } => states,
            _ => &[],
        }
    }

    /// What makes no sense, as key and reason.
    pub fn problems(&self) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        let mut weights = |key, weights: &[f64], expected: usize| {
            if weights.iter().any(|w| !w.is_finite() || *w < 0.0) || weights.iter().sum::<f64>() <= 0.0 {
                found.push((key, "weights are numbers from 0, not all 0".to_owned()));
            } else if weights.len() != expected {
                found.push((key, format!("has {} weights for {expected} texts", weights.len())));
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
            Self::Hex { bytes } => {
                found.extend(bytes.validation_error().map(|reason| ("bytes", reason)));
                if bytes.mean() > HEX_BYTES_MAX as f64 {
                    found.push(("bytes", format!("is above the limit of {HEX_BYTES_MAX}")));
                }
            }
            Self::Sine { period_secs, .. } if !period_secs.is_finite() || *period_secs <= 0.0 => {
                found.push(("period_secs", "must be above 0".to_owned()));
            }
            Self::Place { lat, lon, .. } if lat.abs() > 90.0 || lon.abs() > 180.0 => {
                found.push(("lat", "is no place on Earth".to_owned()));
            }
            _ => {}
        }
        if matches!(self, Self::Choice { of, .. } | Self::Sequence { of } if of.is_empty()) {
            found.push(("of", "is empty".to_owned()));
        }
        found
    }
}

/// Bytes of one `hex` variable.
pub const HEX_BYTES_MAX: usize = 131_072;
