//! The `[[phase]]` tables: the load over time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ScopedThresholds;
use crate::scenario::HumanDuration;

/// One phase of the run. Factors multiply the rate of every fleet that is not aligned to the clock. Each optional key
/// lists the phase kinds that it applies to.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Phase")]
pub struct LoadPhase {
    pub kind: LoadPhaseKind,
    #[serde(alias = "for")]
    #[schemars(extend("aliases" = ["for"]))]
    pub duration: HumanDuration,
    /// Shown in reports. Default: the kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// ramp: factor at the start (default 0).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<f64>,
    /// ramp: factor at the end (default 1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<f64>,
    /// steady, reconnect-storm: constant factor (default 1). burst: factor during a burst (required).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub factor: Option<f64>,
    /// burst: duration of each burst (required).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub length: Option<HumanDuration>,
    /// burst: time from the start of one burst to the next (required).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every: Option<HumanDuration>,
    /// diurnal: the lowest factor (default 0.2).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub low: Option<f64>,
    /// diurnal: the highest factor (default 1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub high: Option<f64>,
    /// diurnal: time from peak to peak (default 24h).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period: Option<HumanDuration>,
    /// diurnal: time of the first peak after the start of the phase (default 18h).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peak: Option<HumanDuration>,
    /// reconnect-storm: fraction of devices that lose their connection (default 1).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<f64>,
    /// reconnect-storm: period over which the disconnects are spread (default 0s).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub over: Option<HumanDuration>,
    /// Thresholds for the messages due in this phase, in addition to those of the entire run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub thresholds: Option<ScopedThresholds>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[schemars(rename = "PhaseWord")]
pub enum LoadPhaseKind {
    /// The factor changes linearly from one value to another. Devices that are not yet connected connect evenly during
    /// the phase.
    Ramp,
    Steady,
    /// Uses `factor` for `length` once per `every`, and factor 1 in between.
    Burst,
    /// A daily curve between `low` and `high`.
    Diurnal,
    /// A fraction of the devices drop their connections without DISCONNECT.
    ReconnectStorm,
    /// No new messages are sent.
    Drain,
}

impl LoadPhaseKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ramp => "ramp",
            Self::Steady => "steady",
            Self::Burst => "burst",
            Self::Diurnal => "diurnal",
            Self::ReconnectStorm => "reconnect-storm",
            Self::Drain => "drain",
        }
    }
}

impl LoadPhase {
    /// The defaults of a diurnal phase.
    pub const PERIOD: HumanDuration = HumanDuration::secs(86_400);
    pub const PEAK: HumanDuration = HumanDuration::secs(64_800);

    /// A phase without optional keys.
    pub fn new(kind: LoadPhaseKind, name: &str, duration: HumanDuration) -> Self {
        Self {
            kind,
            duration,
            name: Some(name.to_owned()),
            from: None,
            to: None,
            factor: None,
            length: None,
            every: None,
            low: None,
            high: None,
            period: None,
            peak: None,
            share: None,
            over: None,
            thresholds: None,
        }
    }

    pub fn title(&self) -> &str {
        self.name.as_deref().unwrap_or(self.kind.name())
    }
}
