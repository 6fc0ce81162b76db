//! Anomaly detectors: their input, their settings, and the state of one rule (`docs/internals/adr/0103`,
//! `docs/internals/adr/0153`).
//!
//! The log carries only the readings, and every replica computes the state. The arithmetic and the constants of the
//! submodules are therefore part of the storage format, as is the order of fields. They use only exactly rounded
//! operations.

mod clock;
mod input;
mod kind;
mod learned_range;
mod range;
mod routine;
mod score;
#[cfg(test)]
mod tests;

use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::time::Timestamp;
use clock::ReadingTimes;
pub use input::DetectorInput;
pub use kind::DetectorKind;
use range::RangeDetector;
use routine::RoutineDetector;

/// Maximum number of values that one rule watches.
pub const DETECTORS_MAX: usize = 4;

/// Keeps differences finite.
const VALUE_MAX: f64 = 1e300;
/// Marks [`DetectorKind::Routine`] in a stored `history`.
const ROUTINE_FLAG: u32 = 1 << 31;

/// Detectors start again when these change. Other edits of their rule keep what they have learned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u32, u32)", into = "(u32, u32)")]
pub struct DetectorSettings {
    /// A hash of the watched expressions, the message filter and the rule's generation.
    pub inputs: u32,
    pub history: u32,
    pub kind: DetectorKind,
}

/// The detectors of one rule for one device. All are of the kind that `settings` names.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RuleDetectors {
    pub settings: DetectorSettings,
    pub all: Vec<AnomalyDetector>,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum AnomalyDetector {
    Range(Box<RangeDetector>),
    Routine(Box<RoutineDetector>),
}

impl From<(u32, u32)> for DetectorSettings {
    fn from((inputs, history): (u32, u32)) -> Self {
        Self {
            inputs,
            history: history & !ROUTINE_FLAG,
            kind: match history & ROUTINE_FLAG {
                0 => DetectorKind::Range,
                _ => DetectorKind::Routine,
            },
        }
    }
}

impl From<DetectorSettings> for (u32, u32) {
    fn from(settings: DetectorSettings) -> Self {
        match settings.kind {
            DetectorKind::Range => (settings.inputs, settings.history),
            DetectorKind::Routine => (settings.inputs, settings.history | ROUTINE_FLAG),
        }
    }
}

impl RuleDetectors {
    pub(super) fn update(previous: Option<Self>, input: &DetectorInput, stored_at: Timestamp) -> Self {
        let times = ReadingTimes {
            taken_secs: input.taken_at.map(|at| at.0 / 1_000),
            stored_secs: stored_at.0 / 1_000,
        };
        let settings = input.settings;
        let mut all = previous
            .filter(|known| known.settings == settings)
            .map(|known| known.all)
            .unwrap_or_default();
        for (index, value) in input.values.iter().enumerate() {
            let Some(value) = value.filter(|value| !value.is_nan()) else {
                continue;
            };
            if index >= all.len() {
                all.reserve_exact(index + 1 - all.len());
                all.resize(index + 1, AnomalyDetector::new(settings.kind));
            }
            all[index].add(value.clamp(-VALUE_MAX, VALUE_MAX), times, settings.history);
        }
        Self { settings, all }
    }

    /// Approximate memory usage.
    pub(super) fn heap_bytes(&self) -> usize {
        let each = match self.settings.kind {
            DetectorKind::Range => size_of::<RangeDetector>(),
            DetectorKind::Routine => size_of::<RoutineDetector>(),
        };
        self.all.len() * (size_of::<AnomalyDetector>() + each)
    }
}

impl<'de> Deserialize<'de> for RuleDetectors {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(2, RuleDetectorsVisitor)
    }
}

/// Reads the settings first, because they determine the layout of the detectors.
struct RuleDetectorsVisitor;

impl<'de> Visitor<'de> for RuleDetectorsVisitor {
    type Value = RuleDetectors;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("settings and detectors")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<RuleDetectors, A::Error> {
        let settings: DetectorSettings = fields
            .next_element()?
            .ok_or_else(|| A::Error::missing_field("settings"))?;
        let all = match settings.kind {
            DetectorKind::Range => fields
                .next_element::<Vec<Box<RangeDetector>>>()?
                .map(|all| all.into_iter().map(AnomalyDetector::Range).collect()),
            DetectorKind::Routine => fields
                .next_element::<Vec<Box<RoutineDetector>>>()?
                .map(|all| all.into_iter().map(AnomalyDetector::Routine).collect()),
        };
        let all = all.ok_or_else(|| A::Error::missing_field("all"))?;
        Ok(RuleDetectors { settings, all })
    }
}

impl AnomalyDetector {
    /// `None` during the warm-up, as is [`Self::change_point`].
    pub fn spike_and_dip(&self) -> Option<f64> {
        self.scores().map(|[spike, _]| spike)
    }

    pub fn change_point(&self) -> Option<f64> {
        self.scores().map(|[_, change]| change)
    }

    pub fn is_anomaly(&self) -> bool {
        self.scores().is_some_and(score::is_anomaly)
    }

    fn new(kind: DetectorKind) -> Self {
        match kind {
            DetectorKind::Range => Self::Range(Box::default()),
            DetectorKind::Routine => Self::Routine(Box::default()),
        }
    }

    fn scores(&self) -> Option<[f64; 2]> {
        match self {
            Self::Range(detector) => detector.scores(),
            Self::Routine(detector) => detector.scores(),
        }
    }

    fn add(&mut self, value: f64, times: ReadingTimes, history: u32) {
        match self {
            Self::Range(detector) => detector.add(value, history),
            Self::Routine(detector) => detector.add(value, times, history),
        }
    }
}
