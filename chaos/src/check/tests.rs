//! Tests that each invariant detects its planted violation and reports no false positives.

use std::collections::BTreeMap;

use simulator::audit::AuditViolation;
use simulator::history::{
    ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, ReceiptPosition, SimOpKind, SimOpOutcome,
};

use super::*;

fn acked(subject: u32, n: u64, at_ms: u64, term: u64, index: u64) -> HistoryRecord {
    let mut op = HistoryOp::new(subject, SimOpKind::Telemetry, n);
    (op.intended_us, op.sent_us, op.done_us) = (at_ms * 1_000, at_ms * 1_000, at_ms * 1_000 + 5_000);
    op.position = Some(ReceiptPosition {
        shard: subject as u16 % 4,
        term,
        index,
    });
    HistoryRecord::Op(op)
}

fn request(
    kind: SimOpKind,
    subject: u32,
    n: u64,
    at_ms: u64,
    duration_ms: u64,
    outcome: SimOpOutcome,
) -> HistoryRecord {
    let mut op = HistoryOp::new(subject, kind, n);
    (op.intended_us, op.sent_us, op.done_us) = (at_ms * 1_000, at_ms * 1_000, (at_ms + duration_ms) * 1_000);
    (op.outcome, op.version, op.other) = (outcome, n, n);
    HistoryRecord::Op(op)
}

fn note(subject: u32, kind: ConnectionEventKind, at_ms: u64) -> HistoryRecord {
    HistoryRecord::ConnectionEvent(ConnectionEventRecord {
        subject,
        kind,
        at_us: at_ms * 1_000,
        code: 0,
    })
}

/// A 20-second history of four shards with ten messages per second each. A rival briefly takes over the session of
/// device 3.
fn records() -> Vec<HistoryRecord> {
    let mut all = vec![
        note(3, ConnectionEventKind::RivalAsked, 15_010),
        note(3, ConnectionEventKind::RivalConnected, 15_020),
        note(3, ConnectionEventKind::Lost, 15_030),
        note(3, ConnectionEventKind::Connected, 15_090),
    ];
    for subject in 0..4u32 {
        all.push(HistoryRecord::ConnectionEvent(ConnectionEventRecord {
            subject,
            kind: ConnectionEventKind::Connected,
            at_us: 10,
            code: 0,
        }));
        for n in 1..=200u64 {
            all.push(acked(subject, n, n * 100, 1 + n / 120, n));
        }
        all.push(request(
            SimOpKind::DesiredWrite,
            subject,
            7,
            5_000,
            20,
            SimOpOutcome::Ok,
        ));
        all.push(request(SimOpKind::DesiredSeen, subject, 7, 5_100, 0, SimOpOutcome::Ok));
        all.push(request(SimOpKind::Method, subject, 9, 6_000, 40, SimOpOutcome::Ok));
        all.push(request(SimOpKind::Called, subject, 9, 6_010, 0, SimOpOutcome::Ok));
    }
    all
}

/// Alarm evidence for one device, from the times of the expected and the raised alarms.
fn alarms(expected: &[u64], raised: &[u64]) -> AlarmEvidence {
    let all = |seqs: &[u64]| seqs.iter().map(|at| (("pump".to_owned(), at.to_string()), 1)).collect();
    AlarmEvidence {
        expected: all(expected),
        raised: all(raised),
        ..AlarmEvidence::default()
    }
}

#[test]
fn detects_missing_or_duplicate_alarm() {
    for (expected, raised) in [(&[3, 9][..], &[3][..]), (&[3], &[3, 4]), (&[3], &[])] {
        let mut evidence = valid_evidence();
        evidence.alarms = Some(Ok(alarms(expected, raised)));
        assert_eq!(violated(&evidence), BTreeMap::from([("one_alarm".to_owned(), 1)]));
    }
}

#[test]
fn detects_missing_notification_and_duplicate_patch() {
    let effects = |done: u64| AlarmEffects {
        observed: [("pump".to_owned(), done)].into(),
        ..AlarmEffects::new(&[("pump".to_owned(), (2, 1))].into(), 1, 1)
    };
    for (notifications, patches, violations) in [(3, 3, None), (2, 3, Some(&1)), (3, 4, Some(&1))] {
        let mut evidence = valid_evidence();
        evidence.alarms = Some(Ok(AlarmEvidence {
            notifications: Some(effects(notifications)),
            patches: Some(effects(patches)),
            ..alarms(&[3, 9], &[3, 9])
        }));
        assert_eq!(violated(&evidence).get("one_alarm"), violations);
    }
}

fn valid_evidence() -> DrillEvidence {
    evidence(&records())
}

fn evidence(records: &[HistoryRecord]) -> DrillEvidence {
    let observation = |at_us, node, leader, term| LeaderObservation {
        at_us,
        node,
        shard: 1,
        leader,
        term,
    };
    DrillEvidence {
        facts: HistoryStats::from_records(records),
        findings: Some(AuditFindings {
            subjects: 4,
            acked: 800,
            stored: 801,
            twin_operations: 12,
            shares: 4,
            ..Default::default()
        }),
        leader_observations: vec![
            observation(1, 1, Some(1), 1),
            observation(2, 2, Some(1), 1),
            observation(9_000_000, 2, None, 2),
            observation(9_100_000, 2, Some(3), 2),
        ],
        faults: vec![FaultInterval {
            id: "1-process.kill".into(),
            kind: "process.kill".into(),
            nodes: vec![1],
            from_us: 8_000_000,
            to_us: 14_000_000,
            shards: vec![1],
            is_contained: true,
        }],
        digests: vec![ReplicaDigests {
            shard: 1,
            replicas: vec![(1, 10, "a".into()), (2, 10, "a".into()), (3, 11, "b".into())],
            ..Default::default()
        }],
        presence: Some(PresenceCounts {
            connected: 4,
            listed: 4,
            listed_after_leaving: Some(0),
        }),
        alarms: Some(Ok(alarms(&[3, 9], &[3, 9]))),
        memory: memory(&[(100, 1_024)], None),
        service: {
            let mut service = ServiceTimeline::default();
            service.record(crate::drill::ShardName::Data(1), 0..20_000_000, ShardService::default());
            service
        },
        restored: vec![RestoreEvent {
            restore_point_us: 30_000_000,
            died_us: 34_000_000,
            began_us: 40_000_000,
        }],
        limits: InvariantLimits {
            unaffected_gap_us: 2_000_000,
            sending_ended_us: 20_000_000,
            ..Default::default()
        },
        ..Default::default()
    }
}

fn violated(evidence: &DrillEvidence) -> BTreeMap<String, u64> {
    let results = check_all(evidence, &[]);
    let violated = results.iter().filter(|result| result.holds == InvariantStatus::No);
    violated
        .map(|result| (result.invariant.clone(), result.count))
        .collect()
}

#[track_caller]
fn assert_violates(evidence: &DrillEvidence, invariant: &str) {
    assert_eq!(
        violated(evidence).keys().collect::<Vec<_>>(),
        [invariant],
        "{:?}",
        violated(evidence)
    );
}

#[test]
fn valid_evidence_passes_all_invariants() {
    let results = check_all(&valid_evidence(), &[]);
    assert_eq!(results.len(), names().len());
    for result in results {
        assert_eq!(result.holds, InvariantStatus::Yes, "{result:?}");
    }
    let without = check_all(&valid_evidence(), &["no_hang".into()]);
    assert_eq!(without.len(), names().len() - 1);
}

#[test]
fn empty_evidence_skips_all_invariants() {
    for result in check_all(&DrillEvidence::default(), &[]) {
        assert_eq!(result.holds, InvariantStatus::NotJudged, "{result:?}");
    }
}

/// Each audit finding is attributed to its invariant and to the fault that was active.
#[test]
fn audit_findings_are_reported_with_active_fault() {
    let rows = [
        (AuditInvariant::AckedSurvive, "acked_survive"),
        (AuditInvariant::TwinWritesSurvive, "acked_survive"),
        (AuditInvariant::StoredOnce, "stored_once"),
        (AuditInvariant::InOrder, "device_order"),
        (AuditInvariant::TwinVersionsGrow, "twin_linearizable"),
        (AuditInvariant::TwinReadsFresh, "no_stale_read"),
        (AuditInvariant::CountsAddUp, "counts_add_up"),
        (AuditInvariant::AtMostOnce, "at_most_once"),
        (AuditInvariant::ExecutionsFinish, "every_share_ends"),
    ];
    for (fact, invariant) in rows {
        let mut evidence = valid_evidence();
        if let Some(findings) = &mut evidence.findings {
            findings.record_violation(AuditViolation {
                fact,
                device: "d".into(),
                n: 1,
                seq: 1,
                at_us: 9_000_000,
                receipt: Some("1-1-1-1".into()),
                what: "planted".into(),
            });
        }
        assert_violates(&evidence, invariant);
        let results = check_all(&evidence, &[]);
        let violation = &results
            .iter()
            .find(|result| result.holds == InvariantStatus::No)
            .unwrap()
            .breaches[0];
        assert_eq!(violation.during.as_deref(), Some("1-process.kill"));
        assert_eq!(violation.receipt.as_deref(), Some("1-1-1-1"));
    }
}

#[test]
fn detects_two_leaders_in_one_term() {
    let mut evidence = valid_evidence();
    evidence.leader_observations.push(LeaderObservation {
        at_us: 9_200_000,
        node: 1,
        shard: 1,
        leader: Some(1),
        term: 2,
    });
    assert_violates(&evidence, "one_owner_per_term");
}

#[test]
fn detects_conflicting_or_decreasing_terms() {
    for (term, index) in [(9, 50), (1, 199)] {
        let mut records = records();
        records.push(acked(0, 201, 20_100, term, index));
        assert_violates(&evidence(&records), "one_owner_per_term");
    }
}

/// Each row lists the session events around 15.1 s and the number of messages that must not have been acknowledged.
#[test]
fn detects_message_from_stale_session() {
    use ConnectionEventKind::{Connected, RivalAsked, RivalConnected};
    let rows = [
        (vec![(RivalAsked, 15_120), (RivalConnected, 15_150)], 1),
        // The rival was accepted only after the message, or never.
        (vec![(RivalAsked, 19_900), (RivalConnected, 20_010)], 0),
        (vec![(RivalAsked, 15_120)], 0),
        // The order is ambiguous: the rival may have connected first.
        (vec![(RivalAsked, 15_080), (RivalConnected, 15_150)], 0),
        // The sender reconnected and took the session back.
        (
            vec![(RivalAsked, 15_120), (RivalConnected, 15_150), (Connected, 15_190)],
            0,
        ),
    ];
    for (notes, violations) in rows {
        let mut all = records();
        all.extend(notes.iter().map(|(kind, at_ms)| note(3, *kind, *at_ms)));
        // Keep only one message of device 3 after 15.1 s.
        all.retain(|record| !matches!(record, HistoryRecord::Op(op) if op.subject == 3 && op.sent_us > 15_200_000));
        let counts = violated(&evidence(&all));
        assert_eq!(counts.get("one_session").copied().unwrap_or(0), violations, "{notes:?}");
    }
}

#[test]
fn detects_duplicate_call_or_mismatched_response() {
    let with = |more: &[(SimOpKind, u64, u64)]| {
        let mut all = records();
        for (kind, n, other) in more {
            let HistoryRecord::Op(mut op) = request(*kind, 1, *n, 7_000, 10, SimOpOutcome::Ok) else {
                unreachable!()
            };
            op.other = *other;
            all.push(HistoryRecord::Op(op));
        }
        evidence(&all)
    };
    assert_violates(&with(&[(SimOpKind::Called, 9, 0)]), "one_method_answer");
    assert_violates(
        &with(&[(SimOpKind::Called, 10, 0), (SimOpKind::Method, 10, 9)]),
        "one_method_answer",
    );
    assert_violates(&with(&[(SimOpKind::Method, 10, 10)]), "one_method_answer");
    // A call whose response was lost.
    assert_eq!(violated(&with(&[(SimOpKind::Called, 10, 0)])), BTreeMap::new());
}

/// Each row has the age of the oldest lost message and whether it exceeds the limit.
#[test]
fn restore_loss_is_reported_and_must_be_recent() {
    for (oldest_us, is_late) in [(12_000_000, false), (21_000_000, true)] {
        let mut evidence = valid_evidence();
        if let Some(findings) = &mut evidence.findings {
            (findings.lost.messages, findings.lost.oldest_us) = (70, oldest_us);
        }
        let results = check_all(&evidence, &[]);
        let result = results
            .iter()
            .find(|result| result.invariant == "lost_is_recent")
            .unwrap();
        assert_eq!(result.holds == InvariantStatus::No, is_late, "{result:?}");
        assert!(result.evidence.starts_with("70 messages"), "{}", result.evidence);
    }
}

/// A restored log continues from the restore point, so lost indexes are reused.
#[test]
fn restore_may_reuse_lost_log_indexes() {
    let mut all = records();
    all.extend([acked(0, 201, 20_500, 2, 5_000), acked(0, 202, 26_000, 1_048_578, 5_000)]);
    let mut evidence = evidence(&all);
    assert_violates(&evidence, "one_owner_per_term");
    (evidence.restored[0].restore_point_us, evidence.restored[0].began_us) = (20_400_000, 25_000_000);
    assert_eq!(violated(&evidence), BTreeMap::new());
}

#[test]
fn detects_divergence_stale_presence_and_memory_excess() {
    let mut diverged = valid_evidence();
    diverged.digests[0].replicas[1].2 = "x".into();
    assert_violates(&diverged, "replicas_agree");
    let mut damaged = valid_evidence();
    damaged.digests[0].quarantined = vec![4];
    assert_violates(&damaged, "replicas_agree");
    let mut stale_presence = valid_evidence();
    stale_presence.presence = Some(PresenceCounts {
        connected: 4,
        listed: 4,
        listed_after_leaving: Some(2),
    });
    assert_violates(&stale_presence, "presence_converges");
}

/// The peaks of one node, from samples of its usage and its own limit in MiB.
fn memory(samples: &[(u64, u64)], limit_mib: Option<u64>) -> Vec<MemoryPeak> {
    let sample = |(used, limit): &(u64, u64)| simulator::leak_detection::NodeSample {
        metrics: [("memory", used), ("memory_limit", limit)]
            .map(|(name, mib)| (name.to_owned(), (mib << 20) as f64))
            .into(),
        ..Default::default()
    };
    let samples: Vec<_> = samples.iter().map(sample).collect();
    MemoryPeak::of_samples(&samples, limit_mib.map(|mib| mib << 20))
}

#[test]
fn memory_is_compared_with_the_limit_of_its_node() {
    for (samples, limit_mib, is_violated) in [
        (&[(3_000, 8_000)][..], None, false),
        (&[(100, 256), (300, 256)], None, true),
        (&[(900, 1_024), (300, 256)], None, true),
        (&[(3_000, 8_000)], Some(2_048), true),
    ] {
        let mut evidence = valid_evidence();
        evidence.memory = memory(samples, limit_mib);
        assert_eq!(
            violated(&evidence).contains_key("memory_bounded"),
            is_violated,
            "{samples:?}"
        );
    }
}

#[test]
fn detects_hung_request_and_missing_desired_change() {
    let with = |record: HistoryRecord| {
        let mut all = records();
        all.push(record);
        evidence(&all)
    };
    assert_violates(
        &with(request(
            SimOpKind::OperatorRead,
            1,
            3,
            100,
            30_000,
            SimOpOutcome::Unknown,
        )),
        "no_hang",
    );
    assert_violates(
        &with(request(SimOpKind::DesiredWrite, 1, 8, 7_000, 10, SimOpOutcome::Ok)),
        "desired_arrives",
    );
    // An unknown outcome is valid either way, and a change just before the end need not have arrived.
    for record in [
        request(SimOpKind::DesiredWrite, 1, 8, 7_000, 10, SimOpOutcome::Unknown),
        request(SimOpKind::DesiredWrite, 1, 8, 19_000, 10, SimOpOutcome::Ok),
    ] {
        assert_eq!(violated(&with(record)), BTreeMap::new());
    }
}

/// Two concurrent changes are applied in reverse request order. The device has the highest version, so nothing is
/// missing.
#[test]
fn latest_desired_change_is_determined_by_version() {
    let change = |mark, version, at_ms: u64| {
        let mut op = HistoryOp::new(2, SimOpKind::DesiredWrite, mark);
        (op.intended_us, op.sent_us, op.done_us) = (at_ms * 1_000, at_ms * 1_000, 9_300_000);
        op.version = version;
        HistoryRecord::Op(op)
    };
    let mut all = records();
    all.extend([change(8, 9, 9_000), change(9, 8, 9_100)]);
    assert_violates(&evidence(&all), "desired_arrives");
    let mut seen = HistoryOp::new(2, SimOpKind::DesiredSeen, 8);
    (seen.version, seen.done_us) = (9, 9_400_000);
    all.push(HistoryRecord::Op(seen));
    assert_eq!(violated(&evidence(&all)), BTreeMap::new());
}

#[test]
fn detects_stall_of_unaffected_shard() {
    let with_stalled_shard = |shard: u32| {
        let mut all = records();
        for record in &mut all {
            if let HistoryRecord::Op(op) = record {
                let is_on_shard = op.kind == SimOpKind::Telemetry && op.subject == shard;
                if is_on_shard && (9_000_000..13_000_000).contains(&op.done_us) {
                    (op.outcome, op.position) = (SimOpOutcome::Unknown, None);
                }
            }
        }
        evidence(&all)
    };
    assert_violates(&with_stalled_shard(2), "unaffected_undisturbed");
    assert_eq!(
        violated(&with_stalled_shard(1)),
        BTreeMap::new(),
        "the faulty node led this shard"
    );
    let mut asleep = with_stalled_shard(2);
    asleep.facts.buckets.remove(&2);
    assert_eq!(violated(&asleep), BTreeMap::new(), "no message was waiting");
    let availability = with_stalled_shard(2).facts.availability(9_000_000, 13_000_000).unwrap();
    assert!((0.7..0.8).contains(&availability), "{availability}");
    // A partial second at the start of the outage is not counted.
    let until = |to| with_stalled_shard(2).facts.availability(5_000_000, to);
    assert_eq!(until(9_030_000), until(9_000_000));
    let shorter_than_a_second = with_stalled_shard(1).facts.availability(9_400_000, 10_300_000);
    assert!(shorter_than_a_second.is_some());
}
