//! The reference checker's final verdict: pass, violated invariants, or harness failure.

use super::checker::{WitnessFindings, WitnessInvariant, WitnessViolation};

#[derive(Clone, Debug)]
pub enum WitnessVerdict {
    /// All invariants held and at least one message was acknowledged.
    Pass,
    /// The product violated an invariant.
    Violation { facts: Vec<String> },
    /// The harness failed, so the run is inconclusive.
    HarnessFailure { reason: String },
}

impl WitnessVerdict {
    /// A run without any acknowledgement proves nothing, so it is a harness failure.
    pub fn of(findings: &WitnessFindings) -> WitnessVerdict {
        if !findings.breaches.is_empty() {
            let fact = |(fact, breach): (&WitnessInvariant, &WitnessViolation)| {
                format!(
                    "{fact} violated {} times, e.g. {}",
                    breach.count,
                    breach.examples.join("; ")
                )
            };
            return WitnessVerdict::Violation {
                facts: findings.breaches.iter().map(fact).collect(),
            };
        }
        if findings.acknowledged == 0 {
            return WitnessVerdict::HarnessFailure {
                reason: "nothing was acknowledged, so nothing was tested".into(),
            };
        }
        WitnessVerdict::Pass
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pass_requires_acks_and_no_violations() {
        let mut findings = WitnessFindings {
            acknowledged: 1,
            ..Default::default()
        };
        assert!(matches!(WitnessVerdict::of(&findings), WitnessVerdict::Pass));
        findings.breaches.insert(
            WitnessInvariant::AckedSurvive,
            WitnessViolation {
                count: 1,
                examples: Vec::new(),
            },
        );
        assert!(matches!(
            WitnessVerdict::of(&findings),
            WitnessVerdict::Violation { .. }
        ));
        assert!(matches!(
            WitnessVerdict::of(&WitnessFindings::default()),
            WitnessVerdict::HarnessFailure { .. }
        ));
    }
}
