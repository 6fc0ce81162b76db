//! Derives the verdict from the invariant results and the events of the run. A drill does not pass if an essential
//! invariant could not be checked, the product is not blamed for external interference, and every reason names the
//! responsible party.

use super::effectiveness;
use super::interference::{Attribution, VerdictCause};
use super::result::{DrillVerdict, FaultRecord, PhaseRecord, TotalOutage};
use crate::check::{self, DrillEvidence, HistoryStats, InvariantResult, InvariantStatus};

/// Minimum length of a reported outage. Shorter gaps are normal elections.
const OUTAGE_MIN_US: u64 = 2_000_000;
/// Invariants that must be checked for a pass. The others may not apply to a given drill.
const REQUIRED_INVARIANTS: [&str; 5] = [
    "acked_survive",
    "stored_once",
    "replicas_agree",
    "one_owner_per_term",
    "serves_again",
];
/// Invariants that an external node stop can violate without any product defect.
const LIVENESS_INVARIANTS: [&str; 5] = [
    "shards_available",
    "desired_arrives",
    "presence_converges",
    "no_hang",
    "unaffected_undisturbed",
];

pub struct VerdictInput<'a> {
    /// Events other than invariant results. Each may prevent a verdict.
    pub causes: Vec<VerdictCause>,
    pub records: &'a [FaultRecord],
    pub results: &'a [InvariantResult],
    pub evidence: &'a DrillEvidence,
    pub outage: Option<TotalOutage>,
}

/// A cause, and whether it is one of the reasons for the verdict.
#[derive(Debug)]
pub struct RankedCause {
    pub cause: VerdictCause,
    pub is_reason: bool,
}

impl RankedCause {
    /// The reason as text. A pass omits the attribution.
    pub fn to_reason(&self, verdict: DrillVerdict) -> String {
        match verdict {
            DrillVerdict::Pass => self.cause.what.clone(),
            _ => self.cause.to_string(),
        }
    }
}

fn cause(by: Attribution, message: String) -> VerdictCause {
    VerdictCause {
        by,
        what: message,
        ..Default::default()
    }
}

/// Describes a violated check. The user's own checks can fail without a defect, so the product is not blamed for them.
fn violation_cause(result: &InvariantResult, by: Attribution) -> VerdictCause {
    // The verdict is one line, but an error of a command has several.
    let one_line = |text: &str| Vec::from_iter(text.lines().map(str::trim)).join("; ");
    let example = result.breaches.first().map(|violation| one_line(&violation.what));
    match (result.invariant.split(':').next(), example) {
        (Some("probe" | "alert" | "workload" | "not_aborted" | "majority_lost"), Some(what)) => {
            cause(Attribution::Unknown, what)
        }
        (_, example) => {
            let example = example.map_or(String::new(), |what| format!(", e.g. {what}"));
            cause(
                by,
                format!("{} was violated {} times{example}", result.invariant, result.count),
            )
        }
    }
}

/// Whether this is a consumer's check for lost or reordered messages.
fn is_delivery_guarantee(result: &InvariantResult) -> bool {
    ["workload: lost messages", "workload: reordered messages"]
        .iter()
        .any(|prefix| result.invariant.starts_with(prefix))
}

/// Whether the invariant concerns liveness rather than safety.
fn is_liveness(result: &InvariantResult) -> bool {
    let name = result.invariant.as_str();
    // The model derives `majority_survives` from the placement of replicas, which interference does not change.
    name != "majority_survives" && (!check::names().contains(&name) || LIVENESS_INVARIANTS.contains(&name))
}

impl VerdictInput<'_> {
    fn violations(&self) -> impl Iterator<Item = &InvariantResult> {
        self.results.iter().filter(|result| result.holds == InvariantStatus::No)
    }

    /// The reasons why the drill is inconclusive, based on the invariant results and the faults.
    fn inconclusive_causes(&self) -> Vec<VerdictCause> {
        let mut found = Vec::new();
        // A drill that has already failed needs no list of the checks that it did not reach.
        let has_failed = self.causes.iter().any(|cause| cause.node.is_none());
        if !has_failed {
            found.extend(effectiveness::untested_reason(self.records).map(|reason| cause(Attribution::Bench, reason)));
        }
        if self.evidence.findings.is_none() {
            let message = format!("the audit failed: {}", self.evidence.audit_skip_reason);
            found.push(cause(Attribution::Bench, message));
        } else if self.evidence.facts.acked == 0 && !self.needs_no_acknowledgement() {
            found.push(cause(
                Attribution::Unknown,
                "nothing was acknowledged, so nothing was tested".into(),
            ));
        } else if !has_failed {
            // Missing data for one of the drill's own checks prevents a pass, but does not excuse a violation.
            let would_pass = self.violations().next().is_none();
            // A node that does not recover reports no digest either, which must not hide that violation.
            let is_violated = |name: &str| self.violations().any(|result| result.invariant == name);
            let has_not_recovered = is_violated("serves_again") && !is_violated("faults_healed");
            let is_unchecked = |result: &&InvariantResult| {
                let needs_messages = ["acked_survive", "stored_once"].contains(&result.invariant.as_str());
                result.holds == InvariantStatus::NotJudged
                    && !(has_not_recovered && result.invariant == "replicas_agree")
                    && !(needs_messages && self.needs_no_acknowledgement())
                    && (REQUIRED_INVARIANTS.contains(&result.invariant.as_str())
                        || (result.is_user_defined() && would_pass))
            };
            let unchecked = self.results.iter().filter(is_unchecked);
            found.extend(unchecked.map(|result| {
                let message = format!("{} could not be checked: {}", result.invariant, result.evidence);
                cause(Attribution::Unknown, message)
            }));
            if let Some(findings) = self.evidence.findings.as_ref().filter(|_| would_pass) {
                let reasons = findings.unfinished_job_reasons().into_iter();
                found.extend(reasons.map(|reason| cause(Attribution::Unknown, reason)));
            }
        }
        found
    }

    /// Whether the fleet was served without acknowledgements: it used QoS 0, or stayed connected with nothing to send.
    fn needs_no_acknowledgement(&self) -> bool {
        let (facts, findings) = (&self.evidence.facts, self.evidence.findings.as_ref());
        let is_idle = facts.due == 0 && !facts.connected_at_end.is_empty();
        facts.acked == 0 && (is_idle || findings.is_some_and(|findings| findings.qos0.total.stored > 0))
    }

    /// Whether a node was affected by external interference or an unknown cause.
    fn is_disturbed(&self) -> bool {
        let external = |cause: &VerdictCause| cause.node.is_some() && cause.by != Attribution::Product;
        self.causes.iter().any(external)
    }

    pub fn verdict(&self) -> (DrillVerdict, Vec<RankedCause>) {
        let (disturbed, inconclusive) = (self.is_disturbed(), self.inconclusive_causes());
        let violated: Vec<&InvariantResult> = self
            .violations()
            .filter(|result| result.invariant != "hypothesis_before")
            .collect();
        // Until service has resumed, a message that a consumer is missing may only be delayed.
        let has_resumed = self
            .results
            .iter()
            .any(|result| result.invariant == "serves_again" && result.holds == InvariantStatus::Yes);
        let (liveness, safety): (Vec<&InvariantResult>, Vec<&InvariantResult>) = violated
            .iter()
            .partition(|result| is_liveness(result) && !(has_resumed && is_delivery_guarantee(result)));
        let rank = |causes: Vec<VerdictCause>, is_reason: bool| {
            causes.into_iter().map(move |cause| RankedCause { cause, is_reason })
        };
        let attributed_to = |results: &[&InvariantResult], by: Attribution| -> Vec<VerdictCause> {
            let causes = results.iter().map(|result| violation_cause(result, by));
            // The failure of a probe can already be the reason for an abort or a failed steady-state check.
            let aborts = self
                .violations()
                .filter(|result| result.invariant == "not_aborted")
                .map(|result| violation_cause(result, by));
            let stated: Vec<VerdictCause> = aborts.chain(self.causes.iter().cloned()).collect();
            causes
                .filter(|new| {
                    !stated
                        .iter()
                        .any(|old| old.what != new.what && old.what.contains(&new.what))
                })
                .collect()
        };
        // An operator's stop is always reported, but invalidates the verdict only if an invariant was affected. A crash
        // is a violation, and an unexplained exit may have been one.
        let (external, failures): (Vec<VerdictCause>, Vec<VerdictCause>) =
            self.causes.iter().cloned().partition(|cause| cause.node.is_some());
        let is_conclusive = inconclusive.is_empty() && failures.is_empty();
        let is_caused_by = |by: Attribution| external.iter().any(|cause| cause.by == by);
        let (has_crash, has_unexplained_exit) =
            (is_caused_by(Attribution::Product), is_caused_by(Attribution::Unknown));
        // An observed safety violation counts even if the harness also failed.
        if !safety.is_empty() || has_crash || (!liveness.is_empty() && is_conclusive && !disturbed) {
            let mut all: Vec<RankedCause> = rank(attributed_to(&safety, Attribution::Product), true).collect();
            let by = if disturbed {
                Attribution::Unknown
            } else {
                Attribution::Product
            };
            all.extend(rank(attributed_to(&liveness, by), !disturbed));
            all.extend(rank(external, disturbed || has_crash).chain(rank(failures, false)));
            all.extend(self.outage_cause().map(|cause| RankedCause { cause, is_reason: true }));
            return (DrillVerdict::Violation, all);
        }
        if liveness.is_empty() && is_conclusive && !has_unexplained_exit {
            let effective_faults = self.records.iter().filter(|record| record.had_effect()).count();
            let mut all: Vec<RankedCause> = self
                .outage_cause()
                .map(|cause| RankedCause { cause, is_reason: true })
                .into_iter()
                .collect();
            all.extend(rank(
                vec![cause(Attribution::Product, self.pass_summary(effective_faults))],
                true,
            ));
            all.extend(rank(external, true));
            return (DrillVerdict::Pass, all);
        }
        let mut all: Vec<RankedCause> = rank(failures, true).chain(rank(inconclusive, true)).collect();
        all.extend(rank(external, true));
        all.extend(rank(attributed_to(&liveness, Attribution::Unknown), true));
        all.extend(self.outage_cause().map(|cause| RankedCause { cause, is_reason: true }));
        (DrillVerdict::HarnessFailure, all)
    }

    fn pass_summary(&self, effective_faults: usize) -> String {
        let of = |holds: InvariantStatus| self.results.iter().filter(move |result| result.holds == holds).count();
        let noun = if effective_faults == 1 { "fault" } else { "faults" };
        match of(InvariantStatus::NotJudged) {
            _ if self.needs_no_acknowledgement() => format!(
                "{effective_faults} {noun}, and every checked invariant held; durability was not tested, because the \
                 fleet had no message that needs an acknowledgement"
            ),
            0 => format!("{effective_faults} {noun}, and every invariant held"),
            skipped => format!(
                "{effective_faults} {noun}, and every checked invariant held ({}; {skipped} did not apply)",
                of(InvariantStatus::Yes)
            ),
        }
    }

    /// Describes a total outage, which is reported even if all invariants held.
    fn outage_cause(&self) -> Option<VerdictCause> {
        let outage = self.outage?;
        let overlaps = |record: &&FaultRecord| record.from_us < outage.to_us && outage.from_us < record.to_us;
        let during: Vec<&str> = self
            .records
            .iter()
            .filter(overlaps)
            .map(|record| record.id.as_str())
            .collect();
        let during = if during.is_empty() {
            String::new()
        } else {
            format!(" ({})", during.join(", "))
        };
        Some(VerdictCause {
            by: Attribution::Unknown,
            what: format!("no device was served for {:.1} s{during}", outage.secs()),
            at_us: outage.from_us,
            node: None,
        })
    }
}

/// The longest total outage that begins in the fault phase, unless it is short enough to be an election.
pub fn outage(phases: &[PhaseRecord], facts: &HistoryStats) -> Option<TotalOutage> {
    let faults = phases.iter().find(|phase| phase.name == "faults")?;
    let inside = |at: &u64| (faults.from_us..faults.to_us).contains(at);
    let mut acks: Vec<u64> = facts.acks.values().flatten().copied().filter(inside).collect();
    let later = facts.acks.values().flatten().copied().filter(|at| *at >= faults.to_us);
    let liveness = phases.iter().find(|phase| phase.name == "liveness");
    acks.push(
        later
            .min()
            .unwrap_or(liveness.unwrap_or(faults).to_us.max(faults.to_us)),
    );
    acks.sort_unstable();
    let mut longest = TotalOutage::default();
    let mut from_us = faults.from_us;
    for to_us in acks {
        if to_us - from_us > longest.to_us - longest.from_us {
            longest = TotalOutage { from_us, to_us };
        }
        from_us = to_us;
    }
    let is_long = longest.to_us - longest.from_us >= OUTAGE_MIN_US;
    // A gap is not an outage if no messages were sent.
    (is_long && facts.availability(longest.from_us, longest.to_us).is_some()).then_some(longest)
}

#[cfg(test)]
#[path = "verdict_tests.rs"]
mod tests;
