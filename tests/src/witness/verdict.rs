//! What the witness says in the end: one word, and the facts that are broken.

use super::checker::{WitnessFindings, WitnessInvariant, WitnessViolation};

#[derive(Clone, Debug)]
pub enum WitnessVerdict {
    /// All facts held, and something was there to judge.
    Pass,
    /// The product broke a promise.
    Violation { facts: Vec<String> },
    /// The test itself failed; nothing is said about the product.
    HarnessFailure { reason: String },
}

impl WitnessVerdict {
    /// A record without a single acknowledgement proves nothing, so it is a harness failure.
    pub fn of(findings: &WitnessFindings) -> WitnessVerdict {
        if !findings.breaches.is_empty() {
            let fact = |(fact, breach): (&WitnessInvariant, &WitnessViolation)| {
                format!(
                    "{fact} broken {} times, e.g. {}",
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
