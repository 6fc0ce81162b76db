//! Tests that the audit detects and identifies injected violations, and reports no false positives.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)]

mod fixture;
mod large_runs;
mod restores;

use std::collections::BTreeMap;

use fixture::{plan_with, stored, twin_op, AuditFixture, MESSAGES, RUN};
use simulator::audit::{AuditInvariant, FinalSection, ReadBackDecoding, ReadBackMessage};
use simulator::history::{HistoryRecord, SimOpKind, SimOpOutcome};

#[test]
fn valid_run_has_no_violations() {
    let findings = AuditFixture::valid().audit("thermostat", true);
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!((findings.acked, findings.stored, findings.subjects), (150, 150, 3));
}

/// Each injected fault is detected and identified, and nothing else is reported.
#[test]
fn injected_faults_are_detected() {
    type InjectFault = fn(&mut AuditFixture);
    type Row<'a> = (&'a str, InjectFault, &'a [(AuditInvariant, u64)], &'a str);
    let rows: [Row<'_>; 14] = [
        (
            "deleted and renumbered",
            |w| {
                w.device("d-2").remove(9);
                w.renumber("d-2");
            },
            &[(AuditInvariant::AckedSurvive, 1), (AuditInvariant::ReceiptsTrue, 40)],
            "message 10 (seq 10)",
        ),
        (
            "deleted, with its seq",
            |w| drop(w.device("d-2").remove(9)),
            &[(AuditInvariant::AckedSurvive, 1), (AuditInvariant::SeqGapFree, 1)],
            "message 10 (seq 10)",
        ),
        (
            "the last one deleted",
            |w| drop(w.device("d-2").pop()),
            &[(AuditInvariant::AckedSurvive, 1)],
            "message 50",
        ),
        (
            "duplicated",
            |w| {
                let copy = ReadBackMessage {
                    seq: 51,
                    ..w.device("d-3")[6].clone()
                };
                w.device("d-3").push(copy)
            },
            &[(AuditInvariant::StoredOnce, 1)],
            "message 7 is stored twice, with seq 7 and 51",
        ),
        (
            "two swapped",
            |w| {
                w.device("d-1").swap(3, 4);
                w.renumber("d-1")
            },
            &[(AuditInvariant::InOrder, 1), (AuditInvariant::ReceiptsTrue, 2)],
            "message 4 is stored after 5",
        ),
        (
            "altered",
            |w| w.device("d-1")[3].digest ^= 1,
            &[(AuditInvariant::PayloadIntact, 1)],
            "message 4 was altered",
        ),
        (
            "invented",
            |w| w.device("d-1").push(stored(0, 99, 51)),
            &[(AuditInvariant::NothingInvented, 1)],
            "message 99",
        ),
        (
            "rejected but stored",
            |w| w.op(0, SimOpKind::Telemetry, 8).outcome = SimOpOutcome::Refused(0x97),
            &[(AuditInvariant::RefusedAbsent, 1)],
            "message 8 was rejected",
        ),
        (
            "acknowledged out of order",
            |w| w.op(0, SimOpKind::Telemetry, 8).acked_out_of_order = true,
            &[(AuditInvariant::AcksInOrder, 1)],
            "message 8",
        ),
        (
            "a stale twin read",
            |w| w.op(0, SimOpKind::OperatorRead, 3).version = 1,
            &[(AuditInvariant::TwinReadsFresh, 1)],
            "version 1 although version 2",
        ),
        (
            "a lost desired update",
            |w| {
                w.cluster.twins.get_mut("d-1").unwrap().desired = FinalSection {
                    version: 1,
                    mark: Some((RUN, 1)),
                }
            },
            &[(AuditInvariant::TwinWritesSurvive, 1)],
            "version 2 was observed",
        ),
        (
            "a deleted twin",
            |w| {
                w.cluster.twins.remove("d-1");
            },
            &[(AuditInvariant::TwinWritesSurvive, 1)],
            "version 2 was observed",
        ),
        (
            "a desired update overwritten under its version",
            |w| w.cluster.twins.get_mut("d-1").unwrap().desired.mark = Some((RUN, 1)),
            &[(AuditInvariant::TwinWritesSurvive, 1)],
            "contains write 1",
        ),
        (
            "a desired update that never reached the device",
            |w| {
                w.ops
                    .retain(|r| !matches!(r, HistoryRecord::Op(op) if op.kind == SimOpKind::DesiredSeen && op.n == 2))
            },
            &[(AuditInvariant::DesiredReaches, 1)],
            "desired version 2",
        ),
    ];
    for (name, inject, expected, expected_text) in rows {
        let mut fixture = AuditFixture::valid();
        inject(&mut fixture);
        let findings = fixture.audit("thermostat", true);
        let found: Vec<(AuditInvariant, u64)> = findings.counts.iter().map(|(fact, count)| (*fact, *count)).collect();
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        assert_eq!(found, expected, "{name}: {:?}", findings.violations);
        let reported = findings
            .violations
            .iter()
            .find(|violation| violation.what.contains(expected_text));
        let reported = reported.unwrap_or_else(|| panic!("{name}: {:?}", findings.violations));
        assert!(reported.device.starts_with("d-"), "{name}");
    }
}

/// A violation includes the device, seq, time and receipt.
#[test]
fn violation_includes_device_seq_time_and_receipt() {
    let mut fixture = AuditFixture::valid();
    fixture.device("d-2").pop();
    let findings = fixture.audit("thermostat", true);
    let violation = &findings.violations[0];
    assert_eq!((violation.device.as_str(), violation.n, violation.seq), ("d-2", 50, 50));
    assert_eq!(
        (violation.at_us, violation.receipt.as_deref()),
        (50_900, Some("3-1-150-50"))
    );
}

/// An unanswered message may or may not be stored.
#[test]
fn unknown_outcomes_are_neither_success_nor_loss() {
    let mut fixture = AuditFixture::valid();
    for n in [10, 20] {
        let op = fixture.op(1, SimOpKind::Telemetry, n);
        (op.outcome, op.version, op.position) = (SimOpOutcome::Unknown, 0, None);
    }
    fixture.device("d-2").remove(19);
    for n in 21..=MESSAGES {
        fixture.op(1, SimOpKind::Telemetry, n).version = n - 1;
    }
    fixture.renumber("d-2");
    let findings = fixture.audit("thermostat", true);
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!((findings.unknown_stored, findings.unknown_absent), (1, 1));
}

/// Messages that retention may have removed count as neither stored nor lost.
#[test]
fn missing_qos0_messages_are_counted() {
    for (removed, lost) in [(0, 4), (2, 2)] {
        let mut fixture = AuditFixture::valid();
        fixture.ops.retain(|record| record.subject() == 1);
        for n in 1..=MESSAGES {
            let op = fixture.op(1, SimOpKind::Telemetry, n);
            (op.outcome, op.unconfirmed, op.version, op.position) = (SimOpOutcome::Unknown, true, 0, None);
        }
        let kept = (3..=MESSAGES - 2).zip(removed + 1..);
        *fixture.device("d-2") = kept.map(|(n, seq)| stored(1, n, seq)).collect();
        fixture.cluster.removed = removed;
        let findings = fixture.audit("thermostat", true);
        assert!(findings.is_clean(), "{:?}", findings.violations);
        let qos0 = findings.qos0;
        assert_eq!((qos0.total.stored, qos0.total.lost), (MESSAGES - 4, lost));
        assert_eq!((qos0.fleets[&0], qos0.phases[&0]), (qos0.total, qos0.total));
    }
}

/// A killed simulator has not recorded its last acknowledgements, so additional stored messages are not violations.
#[test]
fn incomplete_history_allows_unrecorded_messages() {
    let mut fixture = AuditFixture::valid();
    fixture.device("d-1").push(stored(0, 51, 51));
    let findings = fixture.audit("thermostat", false);
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!(findings.unrecorded, 1);
    assert!(!findings.remarks.is_empty());
}

/// Messages without IDs are matched by content, and duplicates are counted separately.
#[test]
fn duplicates_without_ids_are_counted_separately() {
    let mut fixture = AuditFixture::valid().without_ids();
    let copy = ReadBackMessage {
        seq: 51,
        ..fixture.device("d-3")[6].clone()
    };
    fixture.device("d-3").push(copy);
    fixture.device("d-1").pop();
    let findings = fixture.audit("no-ids", true);
    assert_eq!(findings.duplicates_without_ids, 1);
    assert_eq!(findings.counts, BTreeMap::from([(AuditInvariant::AckedSurvive, 1)]));
}

/// Messages stored by an earlier run of the same scenario are not attributed to this run, with or without receipts.
#[test]
fn earlier_run_does_not_mask_loss() {
    for has_receipts in [true, false] {
        let mut fixture = AuditFixture::valid().without_ids();
        for record in &mut fixture.ops {
            if let HistoryRecord::Op(op) = record {
                if op.kind == SimOpKind::Telemetry {
                    op.version += MESSAGES;
                }
            }
        }
        for stored in fixture.cluster.devices.values_mut() {
            let mut both = stored.clone();
            both.iter_mut().for_each(|stored| stored.is_earlier = true);
            both.append(stored);
            *stored = both;
        }
        ["d-1", "d-2", "d-3"].iter().for_each(|id| fixture.renumber(id));
        if !has_receipts {
            fixture = fixture.without_receipts();
        }
        let findings = fixture.audit("no-ids", true);
        assert!(findings.is_clean(), "{:?}", findings.violations);
        assert_eq!((findings.acked, findings.others), (150, 150));
        fixture.device("d-2").pop();
        let findings = fixture.audit("no-ids", true);
        assert_eq!(
            findings.counts,
            BTreeMap::from([(AuditInvariant::AckedSurvive, 1)]),
            "{has_receipts}"
        );
    }
}

/// A node's clock was set back during the run, so later messages appear to predate the run.
#[test]
fn clock_set_back_does_not_misattribute_messages() {
    let mut fixture = AuditFixture::valid().without_ids().without_receipts();
    for stored in fixture.cluster.devices.values_mut() {
        stored[20..].iter_mut().for_each(|stored| stored.is_earlier = true);
    }
    let findings = fixture.audit("no-ids", true);
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!((findings.acked, findings.others), (150, 0));
}

/// MQTT 3.1.1 has no receipts. Messages that retention removed are not reported as lost, but those that it cannot have
/// removed are.
#[test]
fn expired_messages_without_receipts_are_not_lost() {
    type InjectFault = fn(&mut AuditFixture);
    let rows: [(&str, InjectFault, u64, u64); 5] = [
        ("some", |w| w.expire(20), 60, 0),
        ("all", |w| w.expire(MESSAGES), 150, 0),
        (
            "one in the middle is lost",
            |w| {
                w.expire(20);
                w.device("d-2").remove(9);
                w.device("d-2")[9..].iter_mut().for_each(|stored| stored.seq -= 1);
            },
            60,
            1,
        ),
        (
            "the last one is lost",
            |w| {
                w.expire(MESSAGES - 1);
                w.cluster.devices.values_mut().for_each(Vec::clear);
            },
            147,
            3,
        ),
        (
            "only an earlier run expired",
            |w| {
                w.cluster.removed = 100;
                for stored in w.cluster.devices.values_mut() {
                    stored.truncate(1);
                    let stored = &mut stored[0];
                    (stored.seq, stored.message_id, stored.is_earlier) = (101, Some("3-1".into()), true);
                }
            },
            0,
            150,
        ),
    ];
    for (name, inject, expired, lost) in rows {
        let mut fixture = AuditFixture::valid().without_receipts();
        inject(&mut fixture);
        let findings = fixture.audit("constant", true);
        let found = (findings.expired, findings.count(AuditInvariant::AckedSurvive));
        assert_eq!(found, (expired, lost), "{name}: {:?}", findings.violations);
        assert_eq!(
            findings.counts.len(),
            usize::from(lost > 0),
            "{name}: {:?}",
            findings.violations
        );
    }
}

/// A device must receive desired changes only until it leaves.
#[test]
fn desired_changes_reach_a_device_until_it_leaves() {
    for (leaves, unseen) in [("5s", 0), ("20s", 1)] {
        let mut fixture = AuditFixture::valid();
        fixture.ops.push(HistoryRecord::Op(twin_op(
            SimOpKind::DesiredWrite,
            4,
            3,
            25_000,
            25_010,
        )));
        fixture.cluster.twins.get_mut("d-1").unwrap().desired = FinalSection {
            version: 3,
            mark: Some((RUN, 4)),
        };
        let plan = plan_with("thermostat", 3, &format!("leaves = \"{leaves}\""));
        let findings = fixture.audit_as(&plan, true);
        assert!(findings.is_clean(), "{leaves}: {:?}", findings.violations);
        fixture
            .ops
            .retain(|r| !matches!(r, HistoryRecord::Op(op) if op.kind == SimOpKind::DesiredSeen));
        let findings = fixture.audit_as(&plan, true);
        assert_eq!(findings.count(AuditInvariant::DesiredReaches), unseen, "{leaves}");
    }
}

/// Each row has the keys of the fleet, the stored content type, and whether a decoder was expected.
#[test]
fn encoded_messages_without_a_decoder_are_reported() {
    for (keys, content_type, is_expected) in [
        ("format = 'cbor'\ncontent_type = 'a/b'", Some("a/b"), true),
        ("format = 'cbor'", None, true),
        ("format = 'cbor'", Some("application/octet-stream"), false),
        ("format = 'bytes'\npayload = '00'", None, false),
    ] {
        let mut fixture = AuditFixture::valid();
        fixture.device("d-1")[0].decoding = Some(ReadBackDecoding::Decoded);
        let content_type = content_type.map(str::to_owned);
        fixture.device("d-1")[1].decoding = Some(ReadBackDecoding::NoDecoder { content_type });
        let decoding = fixture.audit_as(&plan_with("constant", 3, keys), true).decoding;
        let found = (decoding.decoded, decoding.without_decoder, decoding.shortfalls().len());
        assert_eq!(found, (1, u64::from(is_expected), usize::from(is_expected)), "{keys}");
    }
}
