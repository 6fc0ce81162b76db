//! The result of a drill, stored as `result.json`. The reports can be regenerated from it.

use std::fmt;

use serde::{Deserialize, Serialize};
use simulator::audit::AuditFindings;
use simulator::report::{JobResults, RequestResults};

use super::interference::VerdictCause;
use crate::check::{InvariantResult, InvariantStatus};
use crate::drill::FaultImpact;
use crate::probe::{AlertRecord, ProbeRecord};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DrillVerdict {
    Pass,
    /// The product violated an invariant or one of the drill's hypotheses.
    Violation,
    /// The test harness failed, so the run is inconclusive.
    HarnessFailure,
}

impl DrillVerdict {
    /// 0 for a pass, 1 for a violation, 75 for a harness failure.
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

/// One phase of a run. Times are in real microseconds since the start of the run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PhaseRecord {
    pub name: String,
    pub from_us: u64,
    pub to_us: u64,
    /// Devices connected at the end of the phase.
    #[serde(default)]
    pub connected: u32,
}

/// The outcome and measurements of one fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultRecord {
    pub id: String,
    pub kind: String,
    pub mechanism: String,
    /// The target selector from the drill.
    pub on: String,
    /// The nodes that the selector resolved to.
    pub nodes: Vec<u64>,
    pub with: serde_json::Value,
    /// When injection was requested. `to_us` is when the fault was healed.
    pub from_us: u64,
    pub to_us: u64,
    /// When the outcome of the injection was known.
    #[serde(default)]
    pub outcome_us: u64,
    /// When healing was requested; 0 before that. Healing can take long, because it includes the start of a node.
    #[serde(default)]
    pub heal_requested_us: u64,
    /// `installed`, `skipped` or `indeterminate`.
    pub outcome: String,
    /// A description of the injection, or the reason it was skipped.
    pub why: String,
    /// `asked` (on request), `lease` (it expired), `warden` (by the fault agent, after the injector exited) or
    /// `journal` (from the journal, after the agent was killed).
    pub healed_by: Option<String>,
    /// The error, if cleanup failed.
    pub problem: Option<String>,
    /// How often the fault was triggered; `None` if it is not counted or the counting node restarted.
    #[serde(default)]
    pub hits: Option<u64>,
    /// Shards that the target nodes led.
    pub shards: Vec<u16>,
    pub predicted: FaultImpact,
    pub measured: Option<FaultMeasurement>,
}

impl FaultRecord {
    /// Whether this is the record of `fault` and the fault is currently active.
    pub fn is_active(&self, fault: &str) -> bool {
        self.id == fault && self.outcome == "installed" && self.healed_by.is_none()
    }

    /// Describes why the fault tested nothing; `None` if it had an effect.
    pub fn ineffective_reason(&self) -> Option<String> {
        (!self.had_effect()).then(|| match self.outcome.as_str() {
            "installed" => format!(
                "{} was installed but never triggered, or was reverted externally",
                self.id
            ),
            "skipped" => format!("{} was skipped: {}", self.id, self.why),
            _ => format!("{} may not have been injected: {}", self.id, self.why),
        })
    }

    /// Whether the fault was installed and, if hits are counted, triggered at least once.
    pub fn had_effect(&self) -> bool {
        self.outcome == "installed" && self.hits != Some(0)
    }

    /// Whether the fault was requested and has neither been skipped nor healed.
    pub fn is_open(&self) -> bool {
        self.outcome != "skipped" && self.healed_by.is_none()
    }
}

/// The externally measured effect of a fault.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultMeasurement {
    pub impact: FaultImpact,
    /// Whether the fault lasted long enough to determine if every shard kept its quorum.
    #[serde(default)]
    pub is_majority_seen: bool,
    /// Shards that another node took over during the fault, and that then acknowledged a write.
    #[serde(default)]
    pub shards_failed_over: u32,
    /// Time until a node first detected the loss of a leader.
    pub detect_us: Option<u64>,
    /// Time until every shard had a leader again.
    pub elect_us: Option<u64>,
    /// Time until every shard acknowledged writes again.
    pub recover_us: Option<u64>,
}

/// The worst-case impact across all faults of a drill.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ImpactSummary {
    pub predicted: FaultImpact,
    pub measured: FaultImpact,
    /// Fraction of all predicted values that were correct, within 25% or ±2.
    pub score: Option<f64>,
    /// The drill author's expectation.
    pub expected: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RecoveryTimes {
    /// Time from the request to heal all faults until all were healed.
    pub heal_us: u64,
    /// Time from then until service resumed; `None` if it did not.
    pub liveness_us: Option<u64>,
}

/// The longest interval of the fault phase in which messages were sent but none were acknowledged.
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
    /// The reasons and all other notable events, each with its attribution.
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
    /// The `instance` of the tested cluster; `None` if the drill spans clusters, or the nodes do not report one.
    #[serde(default)]
    pub cluster_instance: Option<String>,
    pub devices: u32,
    pub nodes: Vec<u64>,
    pub shards: usize,
    pub phases: Vec<PhaseRecord>,
    pub faults: Vec<FaultRecord>,
    /// IDs of the planned faults that did not start, because the drill ended early.
    #[serde(default)]
    pub cancelled_faults: Vec<String>,
    #[serde(default)]
    pub probes: Vec<ProbeRecord>,
    #[serde(default)]
    pub alerts: Vec<AlertRecord>,
    /// The workload's connects, twin operations and method calls.
    #[serde(default)]
    pub requests: Vec<RequestResults>,
    #[serde(default)]
    pub jobs: Vec<JobResults>,
    pub impacts: ImpactSummary,
    pub times: RecoveryTimes,
    pub rulings: Vec<InvariantResult>,
    pub sent: u64,
    pub acknowledged: u64,
    pub findings: Option<AuditFindings>,
}

impl DrillResult {
    /// Whether the drill ran on several clusters. Such drills predict no impact.
    pub fn spans_clusters(&self) -> bool {
        let kind = self.name.split_once('-').map_or("", |(kind, _)| kind);
        matches!(kind, "stamp" | "edge") && self.faults.iter().all(|fault| fault.mechanism == kind)
    }

    /// The violated invariants in check order, most important first.
    pub fn violated(&self) -> impl Iterator<Item = &InvariantResult> {
        self.rulings.iter().filter(|result| result.holds == InvariantStatus::No)
    }
}
