//! The result of the check of a standby.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default)]
pub struct StandbyCheck {
    /// The most severe first.
    pub findings: Vec<CheckFinding>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckFinding {
    pub area: CheckArea,
    pub severity: CheckSeverity,
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckResult {
    Ready,
    NotReady,
    Unknown,
}

/// In ascending order. Exchanged between stamps, so it cannot change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CheckSeverity {
    /// The standby is ready regardless.
    Warning,
    Unknown,
    NotReady,
    /// The standby would delete data once it is active.
    DataLoss,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckArea {
    Copy,
    Link,
    Lag,
    Images,
    History,
    Uploads,
    Shards,
    Settings,
    Keys,
    Destinations,
    FeatureLevel,
    Disk,
    Health,
    Witness,
}

impl StandbyCheck {
    pub fn result(&self) -> CheckResult {
        match self.findings.iter().map(|it| it.severity).max() {
            None | Some(CheckSeverity::Warning) => CheckResult::Ready,
            Some(CheckSeverity::Unknown) => CheckResult::Unknown,
            Some(CheckSeverity::NotReady | CheckSeverity::DataLoss) => CheckResult::NotReady,
        }
    }

    pub(super) fn add(&mut self, area: CheckArea, severity: CheckSeverity, detail: String) {
        let position = self.findings.partition_point(|it| it.severity >= severity);
        self.findings.insert(position, CheckFinding { area, severity, detail });
    }
}

impl CheckResult {
    pub fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::NotReady => "not_ready",
            Self::Unknown => "unknown",
        }
    }
}

impl CheckSeverity {
    pub fn name(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Unknown => "unknown",
            Self::NotReady => "not_ready",
            Self::DataLoss => "data_loss",
        }
    }
}

impl CheckArea {
    pub fn name(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Link => "link",
            Self::Lag => "lag",
            Self::Images => "images",
            Self::History => "history",
            Self::Uploads => "uploads",
            Self::Shards => "shards",
            Self::Settings => "settings",
            Self::Keys => "keys",
            Self::Destinations => "destinations",
            Self::FeatureLevel => "feature_level",
            Self::Disk => "disk",
            Self::Health => "health",
            Self::Witness => "witness",
        }
    }
}
