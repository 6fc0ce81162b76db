//! What a drill says in the end: `result.json`, from which everything else is made again.

use std::fmt;

use serde::{Deserialize, Serialize};
use simulator::audit::AuditFindings;

use super::interference::VerdictCause;
use crate::check::{InvariantResult, InvariantStatus};
use crate::drill::FaultImpact;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillVerdict {
    Pass,
    /// The product broke a promise, or the drill's hypothesis.
    Violation,
    /// The bench broke; says nothing about the product.
    HarnessFailure,
}

impl DrillVerdict {
    /// 0 pass, 1 violation, 75 harness failure.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Pass => 0,
            Self::Violation => 1,
            Self::HarnessFailure => 75,
        }
    }
}

impl fmt::Display for DrillVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pass => "pass",
            Self::Violation => "violation",
            Self::HarnessFailure => "harness failure",
        })
    }
}

/// Times are real µs since the run began.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PhaseRecord {
    pub name: String,
    pub from_us: u64,
    pub to_us: u64,
    /// Devices that were connected when it ended.
    #[serde(default)]
    pub connected: u32,
}

/// What came of a fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultRecord {
    pub id: String,
    pub kind: String,
    pub mechanism: String,
    /// As the drill names them …
    pub on: String,
    /// … and who that was.
    pub nodes: Vec<u64>,
    pub with: serde_json::Value,
    /// When it was ordered, and when it was healed.
    pub from_us: u64,
    pub to_us: u64,
    /// `installed`, `skipped` or `indeterminate`.
    pub outcome: String,
    /// What was done, or why not.
    pub why: String,
    /// `asked`, `lease` (its time was up), `warden` (the injector was gone) or `journal` (the warden was
    /// killed, and somebody else has undone it).
    pub healed_by: Option<String>,
    /// What could not be undone.
    pub problem: Option<String>,
    /// How often it acted; `None`: nobody counts, or who did was started anew.
    #[serde(default)]
    pub hits: Option<u64>,
    /// Shards that its nodes led.
    pub shards: Vec<u16>,
    pub predicted: FaultImpact,
    pub measured: Option<FaultMeasurement>,
}

impl FaultRecord {
    /// Whether this is the record of `fault`, which bites now.
    pub fn is_active(&self, fault: &str) -> bool {
        self.id == fault && self.outcome == "installed" && self.healed_by.is_none()
    }

    /// Whether it was there and, as far as somebody counts, did something.
    pub fn had_effect(&self) -> bool {
        self.outcome == "installed" && self.hits != Some(0)
    }
}

/// What a fault did to the cluster, from outside.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultMeasurement {
    pub impact: FaultImpact,
    /// Whether it lasted long enough to tell if a majority went on.
    #[serde(default)]
    pub is_majority_seen: bool,
    /// Until somebody noticed that a leader is gone.
    pub detect_us: Option<u64>,
    /// Until every shard had a leader again.
    pub elect_us: Option<u64>,
    /// Until every shard acknowledged again.
    pub recover_us: Option<u64>,
}

/// Of the whole drill: the worst of its faults.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ImpactSummary {
    pub predicted: FaultImpact,
    pub measured: FaultImpact,
    /// Of all figures of all faults, the share that was predicted rightly: within a quarter, or two.
    pub score: Option<f64>,
    /// What whoever wrote the drill expected.
    pub expected: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecoveryTimes {
    /// From the order to heal everything until all was healed …
    pub heal_us: u64,
    /// … and from then until everything served again; `None`: it did not.
    pub liveness_us: Option<u64>,
}

/// The longest stretch of the phase of faults in which nothing was acknowledged to anybody, though
/// something was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TotalOutage {
    pub from_us: u64,
    pub to_us: u64,
}

impl TotalOutage {
    pub fn secs(self) -> f64 {
        self.to_us.saturating_sub(self.from_us) as f64 / 1e6
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DrillResult {
    pub verdict: DrillVerdict,
    pub reasons: Vec<String>,
    /// The same, and what else happened, with whose doing it was.
    #[serde(default)]
    pub causes: Vec<VerdictCause>,
    #[serde(default)]
    pub silence: Option<TotalOutage>,
    pub notes: Vec<String>,
    pub name: String,
    pub title: String,
    pub teaches: String,
    pub seed: u64,
    pub version: String,
    pub rerun: String,
    pub began_unix_us: u64,
    pub devices: u32,
    pub nodes: Vec<u64>,
    pub shards: usize,
    pub phases: Vec<PhaseRecord>,
    pub faults: Vec<FaultRecord>,
    pub impacts: ImpactSummary,
    pub times: RecoveryTimes,
    pub rulings: Vec<InvariantResult>,
    pub sent: u64,
    pub acknowledged: u64,
    pub findings: Option<AuditFindings>,
}

impl DrillResult {
    /// Rulings that say no, the weightiest first as they were judged.
    pub fn violated(&self) -> impl Iterator<Item = &InvariantResult> {
        self.rulings.iter().filter(|result| result.holds == InvariantStatus::No)
    }
}
