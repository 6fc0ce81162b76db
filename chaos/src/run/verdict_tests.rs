//! What a verdict says of rulings and of what others did.

use super::*;
use simulator::audit::AuditFindings;

fn invariant_result(name: &str, holds: InvariantStatus) -> InvariantResult {
    InvariantResult {
        holds,
        count: u64::from(holds == InvariantStatus::No),
        ..InvariantResult::of(name, "", "seen".into(), 0, Vec::new())
    }
}

fn evidence() -> DrillEvidence {
    let mut evidence = DrillEvidence {
        findings: Some(AuditFindings::default()),
        ..Default::default()
    };
    evidence.facts.acked = 7;
    evidence
}

fn node_stopped_by(by: Attribution) -> VerdictCause {
    VerdictCause {
        by,
        what: "node 3 was stopped".into(),
        at_us: 1,
        node: Some(3),
    }
}

/// Rows: what was ruled, what happened beside it, the verdict, and a word of its first reason.
#[test]
fn verdict_attributes_its_reasons() {
    let (yes, no, unchecked) = (InvariantStatus::Yes, InvariantStatus::No, InvariantStatus::NotJudged);
    let killed = cause(Attribution::SomebodyElse, "the warden has ended".into());
    for (name, holds, causes, verdict, expected) in [
        ("acked_survive", yes, vec![], DrillVerdict::Pass, "every invariant held"),
        (
            "acked_survive",
            no,
            vec![],
            DrillVerdict::Violation,
            "the product: acked_survive",
        ),
        (
            "acked_survive",
            unchecked,
            vec![],
            DrillVerdict::HarnessFailure,
            "acked_survive could not be judged",
        ),
        (
            "hypothesis_during",
            unchecked,
            vec![],
            DrillVerdict::HarnessFailure,
            "could not be judged",
        ),
        // There was no occasion.
        (
            "one_method_answer",
            unchecked,
            vec![],
            DrillVerdict::Pass,
            "that was judged held",
        ),
        (
            "serves_again",
            no,
            vec![],
            DrillVerdict::Violation,
            "the product: serves_again",
        ),
        (
            "serves_again",
            no,
            vec![node_stopped_by(Attribution::SomebodyElse)],
            DrillVerdict::HarnessFailure,
            "somebody else: node 3",
        ),
        (
            "serves_again",
            no,
            vec![node_stopped_by(Attribution::Unknown)],
            DrillVerdict::HarnessFailure,
            "cannot be told: node 3",
        ),
        (
            "serves_again",
            no,
            vec![node_stopped_by(Attribution::Product)],
            DrillVerdict::Violation,
            "the product: serves_again",
        ),
        // A promise is broken, whoever stopped whom.
        (
            "acked_survive",
            no,
            vec![node_stopped_by(Attribution::SomebodyElse)],
            DrillVerdict::Violation,
            "the product: acked_survive",
        ),
        (
            "acked_survive",
            yes,
            vec![killed],
            DrillVerdict::HarnessFailure,
            "somebody else: the warden",
        ),
    ] {
        let (evidence, results) = (evidence(), [invariant_result(name, holds)]);
        let records = [FaultRecord {
            outcome: "installed".into(),
            ..Default::default()
        }];
        let input = VerdictInput {
            causes,
            records: &records,
            results: &results,
            evidence: &evidence,
            outage: None,
        };
        let (actual, causes) = input.verdict();
        let reasons: Vec<String> = causes
            .iter()
            .filter(|cause| cause.is_reason)
            .map(|cause| cause.to_reason(actual))
            .collect();
        assert_eq!(actual, verdict, "{name}: {reasons:?}");
        assert!(reasons[0].contains(expected), "{name}: {reasons:?}");
    }
}

/// Rows: when something was acknowledged in ten seconds of faults, and how long nobody was served.
#[test]
fn total_outage_is_reported_first() {
    let phases = [PhaseRecord {
        name: "faults".into(),
        from_us: 10_000_000,
        to_us: 20_000_000,
        connected: 0,
    }];
    for (acks, secs) in [
        (vec![], Some(10.0)),
        (vec![11, 12, 18, 19], Some(6.0)),
        ((11..20).collect(), None),
    ] {
        let mut facts = HistoryStats::default();
        let bucket = crate::check::TrafficBucket {
            intended: 5,
            ..Default::default()
        };
        facts.buckets.insert(0, vec![bucket; 30]);
        facts.acks.insert(0, acks.iter().map(|at| at * 1_000_000).collect());
        let detected = outage(&phases, &facts);
        assert_eq!(
            detected.map(TotalOutage::secs),
            secs.filter(|secs| *secs >= 2.0),
            "{acks:?}"
        );
        let (evidence, results) = (evidence(), [invariant_result("acked_survive", InvariantStatus::Yes)]);
        let input = VerdictInput {
            causes: Vec::new(),
            records: &[FaultRecord {
                id: "1-process.pause".into(),
                outcome: "installed".into(),
                from_us: 11_000_000,
                to_us: 19_000_000,
                ..Default::default()
            }],
            results: &results,
            evidence: &evidence,
            outage: detected,
        };
        let first = input.verdict().1.remove(0).cause.what;
        assert_eq!(first.starts_with("nobody was served for"), secs.is_some(), "{first}");
    }
}
