//! Invariant checkers. Each has its own file and is a pure function from the collected evidence to a result, so drills,
//! tests and simulations can all use it.
//!
//! An operation without a response has an *unknown* outcome: it may or may not have been applied, and neither is a
//! violation. An invariant that could not be observed is reported as `NotJudged`, with a reason; it never passes
//! silently.

mod acked_survive;
mod at_most_once;
mod counts_add_up;
mod desired_arrives;
mod device_order;
mod executions_finish;
mod facts;
mod lost_is_recent;
mod memory_bounded;
mod no_hang;
mod no_stale_read;
mod one_alarm;
mod one_method_answer;
mod one_owner_per_term;
mod one_session;
mod presence_converges;
mod replicas_agree;
mod shards_available;
mod stored_once;
mod twin_linearizable;
mod unaffected_undisturbed;

use serde::{Deserialize, Serialize};
use simulator::audit::{AuditFindings, AuditInvariant, RestoreEvent};

pub use facts::{AckedPosition, HistoryStats, TrafficBucket, BUCKET_US, SERVED_US};
pub use lost_is_recent::not_restored;
pub use memory_bounded::MemoryPeak;
pub use one_alarm::{AlarmEffects, AlarmEvidence};
pub use shards_available::{ServiceTimeline, ShardService, OUTAGE_ALLOWANCE_US};

/// Maximum number of violations reported in detail per invariant. Counts are never truncated.
pub const REPORTED_VIOLATIONS_MAX: usize = 50;

/// All observations from a run. Times are in real microseconds since the start of the run.
#[derive(Default)]
pub struct DrillEvidence {
    pub facts: HistoryStats,
    /// Results of the audit that reads the data back. If `None`, `audit_skip_reason` explains why.
    pub findings: Option<AuditFindings>,
    pub audit_skip_reason: String,
    /// The shard leaders and terms reported by each node.
    pub leader_observations: Vec<LeaderObservation>,
    pub faults: Vec<FaultInterval>,
    /// Restores of the cluster from its backup.
    pub restored: Vec<RestoreEvent>,
    /// One per shard, collected after all faults were healed.
    pub digests: Vec<ReplicaDigests>,
    pub presence: Option<PresenceCounts>,
    /// Alarms of the drill's rule, if it has one, or the reason they could not be collected.
    pub alarms: Option<Result<AlarmEvidence, String>>,
    pub memory: Vec<MemoryPeak>,
    /// The state of each shard during the fault phase.
    pub service: ServiceTimeline,
    pub limits: InvariantLimits,
}

#[derive(Clone, Copy, Debug)]
pub struct InvariantLimits {
    pub unaffected_gap_us: u64,
    pub request_us: u64,
    /// When the devices were instructed to disconnect.
    pub sending_ended_us: u64,
    /// Desired-property changes made within this period before the end are not required to have arrived.
    pub desired_grace_us: u64,
    /// Maximum age, at the time of the cluster loss, of acknowledged writes that a restore may lose (the RPO).
    pub lost_age_us: u64,
}

impl Default for InvariantLimits {
    fn default() -> Self {
        Self {
            unaffected_gap_us: 10_000_000,
            request_us: 13_000_000,
            sending_ended_us: u64::MAX,
            desired_grace_us: 10_000_000,
            lost_age_us: 20_000_000,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderObservation {
    pub at_us: u64,
    /// The reporting node.
    pub node: u64,
    pub shard: u16,
    pub leader: Option<u64>,
    pub term: u64,
}

/// A fault and the interval in which it was active.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct FaultInterval {
    pub id: String,
    pub kind: String,
    pub nodes: Vec<u64>,
    pub from_us: u64,
    pub to_us: u64,
    /// Shards led by the fault's nodes, or possibly affected by another fault.
    pub shards: Vec<u16>,
    /// Whether the fault affects only the processes of `nodes`, so that all other shards must stay available.
    pub is_contained: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaDigests {
    pub shard: u16,
    /// Node ID, applied index and digest of each replica.
    pub replicas: Vec<(u64, u64, String)>,
    /// The reason, if any replicas are missing.
    pub missing: Option<String>,
    /// Nodes that were quarantined when a replica was missing, although every fault had been healed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quarantined: Vec<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceCounts {
    /// Number of devices connected while the load was paused.
    pub connected: u32,
    /// Number of devices that the cluster listed as connected, once it matched `connected` or the deadline passed.
    pub listed: u32,
    /// Number of devices that the cluster listed as connected after all had disconnected.
    pub listed_after_leaving: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InvariantStatus {
    Yes,
    No,
    /// The invariant could not be observed.
    NotJudged,
}

/// The result of checking one invariant.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InvariantResult {
    pub invariant: String,
    pub sentence: String,
    pub holds: InvariantStatus,
    /// Summary of the data that was checked, or the reason the check was skipped.
    pub evidence: String,
    /// Number of violations.
    pub count: u64,
    pub breaches: Vec<InvariantViolation>,
}

/// One invariant violation, with the details needed to investigate it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct InvariantViolation {
    pub what: String,
    pub device: Option<String>,
    pub receipt: Option<String>,
    pub at_us: u64,
    /// The fault that was active at the time.
    pub during: Option<String>,
    /// The file with the details, relative to the verdict's directory.
    pub file: String,
}

type InvariantChecker = fn(&DrillEvidence) -> InvariantResult;

const ALL: [(&str, InvariantChecker); 20] = [
    (acked_survive::NAME, acked_survive::check),
    (lost_is_recent::NAME, lost_is_recent::check_lost_is_recent),
    (stored_once::NAME, stored_once::check_stored_once),
    (device_order::NAME, device_order::check_device_order),
    (twin_linearizable::NAME, twin_linearizable::check_twin_linearizable),
    (no_stale_read::NAME, no_stale_read::check_no_stale_read),
    (one_owner_per_term::NAME, one_owner_per_term::check_one_owner_per_term),
    (one_session::NAME, one_session::check_one_session),
    (replicas_agree::NAME, replicas_agree::check_replicas_agree),
    (one_method_answer::NAME, one_method_answer::check_one_method_answer),
    (desired_arrives::NAME, desired_arrives::check_desired_arrives),
    (presence_converges::NAME, presence_converges::check_presence_converges),
    (shards_available::NAME, shards_available::check_shards_available),
    (no_hang::NAME, no_hang::check_no_hang),
    (memory_bounded::NAME, memory_bounded::check_memory_bounded),
    (
        unaffected_undisturbed::NAME,
        unaffected_undisturbed::check_unaffected_undisturbed,
    ),
    (counts_add_up::NAME, counts_add_up::check_counts_add_up),
    (at_most_once::NAME, at_most_once::check_at_most_once),
    (executions_finish::NAME, executions_finish::check_executions_finish),
    (one_alarm::NAME, one_alarm::check_one_alarm),
];

/// Names of all invariants.
pub fn names() -> Vec<&'static str> {
    ALL.iter().map(|(name, _)| *name).collect()
}

/// Checks all invariants except those named in `without`.
pub fn check_all(evidence: &DrillEvidence, without: &[String]) -> Vec<InvariantResult> {
    let enabled = ALL
        .iter()
        .filter(|(name, _)| !without.iter().any(|excluded| excluded == name));
    enabled.map(|(_, check)| check(evidence)).collect()
}

impl DrillEvidence {
    /// Describes the faults active at `at_us`, or else the most recent one before it.
    pub fn fault_at(&self, at_us: u64) -> Option<String> {
        let active = self
            .faults
            .iter()
            .filter(|fault| (fault.from_us..=fault.to_us).contains(&at_us));
        let before = || {
            self.faults
                .iter()
                .filter(|fault| fault.to_us <= at_us)
                .max_by_key(|fault| fault.to_us)
        };
        let ids: Vec<&str> = active.map(|fault| fault.id.as_str()).collect();
        match (ids.is_empty(), before()) {
            (false, _) => Some(ids.join(", ")),
            (true, Some(last)) if at_us > 0 => Some(format!("none; the last was {}", last.id)),
            _ => None,
        }
    }

    /// Builds an invariant result from the audit's findings for `facts`.
    fn result_from_audit(
        &self,
        name: &str,
        sentence: &str,
        facts: &[AuditInvariant],
        summarize: impl Fn(&AuditFindings) -> (u64, String),
    ) -> InvariantResult {
        let Some(findings) = &self.findings else {
            return InvariantResult::not_checked(name, sentence, &self.audit_skip_reason);
        };
        let (checked, evidence) = summarize(findings);
        let count = facts.iter().map(|fact| findings.count(*fact)).sum();
        let matching = findings
            .violations
            .iter()
            .filter(|violation| facts.contains(&violation.fact));
        let breaches = matching
            .take(REPORTED_VIOLATIONS_MAX)
            .map(|violation| InvariantViolation {
                what: violation.to_string(),
                device: Some(violation.device.clone()),
                receipt: violation.receipt.clone(),
                at_us: violation.at_us,
                during: self.fault_at(violation.at_us),
                file: "run/audit.json".into(),
            });
        let breaches = breaches.collect();
        match checked {
            0 if count == 0 => {
                InvariantResult::not_checked(name, sentence, &format!("no relevant operations occurred: {evidence}"))
            }
            _ => InvariantResult::of(name, sentence, evidence, count, breaches),
        }
    }
}

impl InvariantResult {
    pub fn of(name: &str, sentence: &str, evidence: String, count: u64, breaches: Vec<InvariantViolation>) -> Self {
        Self {
            invariant: name.to_owned(),
            sentence: sentence.to_owned(),
            holds: if count == 0 {
                InvariantStatus::Yes
            } else {
                InvariantStatus::No
            },
            evidence,
            count,
            breaches,
        }
    }

    /// Whether the drill file asks for this check. Such a check must have data for the drill to pass.
    pub fn is_user_defined(&self) -> bool {
        ["hypothesis_", "probe: ", "alert: ", "workload: ", "majority_lost"]
            .iter()
            .any(|prefix| self.invariant.starts_with(prefix))
    }

    pub fn not_checked(name: &str, sentence: &str, reason: &str) -> Self {
        Self {
            holds: InvariantStatus::NotJudged,
            ..Self::of(name, sentence, reason.to_owned(), 0, Vec::new())
        }
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
