//! Tests of how invariant results and external interference determine the verdict.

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

/// Each row has an invariant result, other causes, the expected verdict, and a substring of its first reason.
#[test]
fn verdict_attributes_its_reasons() {
    let (yes, no, unchecked) = (InvariantStatus::Yes, InvariantStatus::No, InvariantStatus::NotJudged);
    let killed = cause(Attribution::External, "the fault agent has exited".into());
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
            "acked_survive could not be checked",
        ),
        (
            "hypothesis_during",
            unchecked,
            vec![],
            DrillVerdict::HarnessFailure,
            "could not be checked",
        ),
        (
            "probe: shop",
            unchecked,
            vec![],
            DrillVerdict::HarnessFailure,
            "probe: shop could not be checked",
        ),
        (
            "alert: NodeDown",
            no,
            vec![],
            DrillVerdict::Violation,
            "alert: NodeDown",
        ),
        (
            "workload: method calls",
            unchecked,
            vec![],
            DrillVerdict::HarnessFailure,
            "method calls",
        ),
        (
            "shards_available",
            no,
            vec![],
            DrillVerdict::Violation,
            "the product: shards_available",
        ),
        ("majority_lost", no, vec![], DrillVerdict::Violation, "majority_lost"),
        (
            "majority_lost",
            unchecked,
            vec![],
            DrillVerdict::HarnessFailure,
            "could not be checked",
        ),
        // An optional invariant that did not apply.
        (
            "one_method_answer",
            unchecked,
            vec![],
            DrillVerdict::Pass,
            "every checked invariant held",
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
            vec![node_stopped_by(Attribution::External)],
            DrillVerdict::HarnessFailure,
            "external interference: node 3",
        ),
        (
            "serves_again",
            no,
            vec![node_stopped_by(Attribution::Unknown)],
            DrillVerdict::HarnessFailure,
            "unknown cause: node 3",
        ),
        (
            "serves_again",
            no,
            vec![node_stopped_by(Attribution::Product)],
            DrillVerdict::Violation,
            "the product: serves_again",
        ),
        // A node that exited although every invariant held.
        (
            "serves_again",
            yes,
            vec![node_stopped_by(Attribution::External)],
            DrillVerdict::Pass,
            "every invariant held",
        ),
        (
            "serves_again",
            yes,
            vec![node_stopped_by(Attribution::Unknown)],
            DrillVerdict::HarnessFailure,
            "unknown cause: node 3",
        ),
        (
            "serves_again",
            yes,
            vec![node_stopped_by(Attribution::Product)],
            DrillVerdict::Violation,
            "the product: node 3",
        ),
        // A safety violation counts despite external interference.
        (
            "acked_survive",
            no,
            vec![node_stopped_by(Attribution::External)],
            DrillVerdict::Violation,
            "the product: acked_survive",
        ),
        (
            "acked_survive",
            yes,
            vec![killed],
            DrillVerdict::HarnessFailure,
            "external interference: the fault agent",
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

#[test]
fn drill_without_an_injected_fault_never_passes() {
    let skipped = [FaultRecord {
        outcome: "skipped".into(),
        ..Default::default()
    }];
    for (records, holds, verdict) in [
        (&skipped[..], InvariantStatus::Yes, DrillVerdict::HarnessFailure),
        (&[], InvariantStatus::Yes, DrillVerdict::HarnessFailure),
        // The first fault was refused, because it would have taken a majority.
        (&[], InvariantStatus::No, DrillVerdict::Violation),
    ] {
        let input = VerdictInput {
            causes: Vec::new(),
            records,
            results: &[invariant_result("majority_survives", holds)],
            evidence: &evidence(),
            outage: None,
        };
        assert_eq!(input.verdict().0, verdict, "{records:?} {holds:?}");
    }
}

/// Each row has the acknowledgement times in and after a ten-second fault phase, and the expected outage.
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
        (vec![11, 12, 27, 28], Some(15.0)),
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
        assert_eq!(first.starts_with("no device was served for"), secs.is_some(), "{first}");
    }
}

/// Each row has the messages that were due, the QoS 0 messages that were stored, and whether a device was connected.
#[test]
fn only_idle_and_qos0_fleets_pass_without_acknowledgements() {
    for (due, stored, is_connected, expected) in [
        (0, 0, true, true),
        (5, 5, true, true),
        (5, 0, true, false),
        (0, 0, false, false),
    ] {
        let mut evidence = evidence();
        (evidence.facts.acked, evidence.facts.due) = (0, due);
        evidence.facts.connected_at_end.extend(is_connected.then_some(0));
        evidence.findings.as_mut().unwrap().qos0.total.stored = stored;
        let input = VerdictInput {
            causes: Vec::new(),
            records: &[],
            results: &[invariant_result("acked_survive", InvariantStatus::NotJudged)],
            evidence: &evidence,
            outage: None,
        };
        let causes = input.inconclusive_causes();
        let is_tested = causes
            .iter()
            .all(|cause| !cause.what.contains("acked") && !cause.what.contains("acknowledged"));
        assert_eq!(is_tested, expected, "{causes:?}");
    }
}

#[test]
fn a_node_that_never_recovers_is_a_violation_although_it_reports_no_digest() {
    let evidence = evidence();
    let records = [FaultRecord {
        outcome: "installed".into(),
        ..Default::default()
    }];
    for (healed, verdict) in [
        (InvariantStatus::Yes, DrillVerdict::Violation),
        (InvariantStatus::No, DrillVerdict::HarnessFailure),
    ] {
        let results = [
            invariant_result("serves_again", InvariantStatus::No),
            invariant_result("replicas_agree", InvariantStatus::NotJudged),
            invariant_result("faults_healed", healed),
        ];
        let input = VerdictInput {
            causes: Vec::new(),
            records: &records,
            results: &results,
            evidence: &evidence,
            outage: None,
        };
        assert_eq!(input.verdict().0, verdict);
    }
}

#[test]
fn a_running_job_that_must_finish_prevents_a_pass() {
    let mut evidence = evidence();
    evidence.findings.as_mut().unwrap().unfinished_jobs.push("j-1".into());
    let input = VerdictInput {
        causes: Vec::new(),
        records: &[],
        results: &[invariant_result("acked_survive", InvariantStatus::Yes)],
        evidence: &evidence,
        outage: None,
    };
    let causes = input.inconclusive_causes();
    assert!(causes.iter().any(|it| it.what.contains("job j-1 is still running")));
}
