//! Each invariant catches what is planted, and nothing else.

use std::collections::BTreeMap;

use simulator::audit::Violation;
use simulator::history::{Kind, Note, NoteKind, Op, Outcome, Place, Record};

use super::*;

fn acked(subject: u32, n: u64, at_ms: u64, term: u64, index: u64) -> Record {
    let mut op = Op::new(subject, Kind::Telemetry, n);
    (op.intended_us, op.sent_us, op.done_us) = (at_ms * 1_000, at_ms * 1_000, at_ms * 1_000 + 5_000);
    op.place = Some(Place {
        shard: subject as u16 % 4,
        term,
        index,
    });
    Record::Op(op)
}

fn request(kind: Kind, subject: u32, n: u64, at_ms: u64, took_ms: u64, outcome: Outcome) -> Record {
    let mut op = Op::new(subject, kind, n);
    (op.intended_us, op.sent_us, op.done_us) = (at_ms * 1_000, at_ms * 1_000, (at_ms + took_ms) * 1_000);
    (op.outcome, op.version, op.other) = (outcome, n, n);
    Record::Op(op)
}

fn note(subject: u32, kind: NoteKind, at_ms: u64) -> Record {
    Record::Note(Note {
        subject,
        kind,
        at_us: at_ms * 1_000,
        code: 0,
    })
}

/// Four shards, twenty seconds, ten messages a second each, a fault of one node in the middle.
/// Somebody takes the session of device 3 for a moment.
fn records() -> Vec<Record> {
    let mut all = vec![
        note(3, NoteKind::RivalAsked, 15_010),
        note(3, NoteKind::RivalConnected, 15_020),
        note(3, NoteKind::Lost, 15_030),
        note(3, NoteKind::Connected, 15_090),
    ];
    for subject in 0..4u32 {
        all.push(Record::Note(Note {
            subject,
            kind: NoteKind::Connected,
            at_us: 10,
            code: 0,
        }));
        for n in 1..=200u64 {
            all.push(acked(subject, n, n * 100, 1 + n / 120, n));
        }
        all.push(request(Kind::DesiredWrite, subject, 7, 5_000, 20, Outcome::Ok));
        all.push(request(Kind::DesiredSeen, subject, 7, 5_100, 0, Outcome::Ok));
        all.push(request(Kind::Method, subject, 9, 6_000, 40, Outcome::Ok));
        all.push(request(Kind::Called, subject, 9, 6_010, 0, Outcome::Ok));
    }
    all
}

/// Of one device, by when alarms are due, and when they were raised.
fn alarms(owed: &[u64], raised: &[u64]) -> Alarms {
    let all = |seqs: &[u64]| seqs.iter().map(|at| (("pump".to_owned(), at.to_string()), 1)).collect();
    Alarms {
        owed: all(owed),
        raised: all(raised),
        ..Alarms::default()
    }
}

#[test]
fn an_alarm_that_is_missing_or_came_twice_is_caught() {
    for (owed, raised) in [(&[3, 9][..], &[3][..]), (&[3], &[3, 4]), (&[3], &[])] {
        let mut evidence = sound();
        evidence.alarms = Some(Ok(alarms(owed, raised)));
        assert_eq!(broken(&evidence), BTreeMap::from([("one_alarm".to_owned(), 1)]));
    }
}

#[test]
fn a_notice_that_is_missing_and_a_patch_that_came_twice_are_caught() {
    let effects = |done: u64| Effects {
        done: [("pump".to_owned(), done)].into(),
        ..Effects::of(&[("pump".to_owned(), (2, 1))].into(), 1, 1)
    };
    for (notices, patches, breaches) in [(3, 3, None), (2, 3, Some(&1)), (3, 4, Some(&1))] {
        let mut evidence = sound();
        evidence.alarms = Some(Ok(Alarms {
            notices: Some(effects(notices)),
            patches: Some(effects(patches)),
            ..alarms(&[3, 9], &[3, 9])
        }));
        assert_eq!(broken(&evidence).get("one_alarm"), breaches);
    }
}

fn sound() -> Evidence {
    evidence(&records())
}

fn evidence(records: &[Record]) -> Evidence {
    let sighting = |at_us, node, leader, term| Sighting {
        at_us,
        node,
        shard: 1,
        leader,
        term,
    };
    Evidence {
        facts: Facts::of(records),
        findings: Some(Findings {
            subjects: 4,
            acked: 800,
            stored: 801,
            twin_operations: 12,
            shares: 4,
            ..Default::default()
        }),
        sightings: vec![
            sighting(1, 1, Some(1), 1),
            sighting(2, 2, Some(1), 1),
            sighting(9_000_000, 2, None, 2),
            sighting(9_100_000, 2, Some(3), 2),
        ],
        faults: vec![Active {
            id: "1-process.kill".into(),
            kind: "process.kill".into(),
            nodes: vec![1],
            from_us: 8_000_000,
            to_us: 14_000_000,
            shards: vec![1],
            is_contained: true,
        }],
        digests: vec![ShardDigest {
            shard: 1,
            replicas: vec![(1, 10, "a".into()), (2, 10, "a".into()), (3, 11, "b".into())],
            missing: None,
        }],
        presence: Some(Presence {
            connected: 4,
            listed: 4,
            listed_after_leaving: Some(0),
        }),
        alarms: Some(Ok(alarms(&[3, 9], &[3, 9]))),
        memory: vec![(1, 100 << 20)],
        restored: vec![Restored {
            moment_us: 30_000_000,
            died_us: 34_000_000,
            began_us: 40_000_000,
        }],
        bounds: Bounds {
            memory_bytes: 1 << 30,
            unaffected_gap_us: 2_000_000,
            sending_ended_us: 20_000_000,
            ..Default::default()
        },
        ..Default::default()
    }
}

fn broken(evidence: &Evidence) -> BTreeMap<String, u64> {
    let rulings = judge(evidence, &[]);
    let broken = rulings.iter().filter(|ruling| ruling.holds == Holds::No);
    broken.map(|ruling| (ruling.invariant.clone(), ruling.count)).collect()
}

#[track_caller]
fn breaks(evidence: &Evidence, invariant: &str) {
    assert_eq!(
        broken(evidence).keys().collect::<Vec<_>>(),
        [invariant],
        "{:?}",
        broken(evidence)
    );
}

#[test]
fn sound_evidence_breaks_nothing_and_everything_is_judged() {
    let rulings = judge(&sound(), &[]);
    assert_eq!(rulings.len(), names().len());
    for ruling in rulings {
        assert_eq!(ruling.holds, Holds::Yes, "{ruling:?}");
    }
    let without = judge(&sound(), &["no_hang".into()]);
    assert_eq!(without.len(), names().len() - 1);
}

#[test]
fn nothing_observed_is_not_judged() {
    for ruling in judge(&Evidence::default(), &[]) {
        assert_eq!(ruling.holds, Holds::NotJudged, "{ruling:?}");
    }
}

/// What the audit found goes to the invariant it belongs to, with the fault that was active.
#[test]
fn planted_findings_are_told_with_their_fault() {
    let rows = [
        (Fact::AckedSurvive, "acked_survive"),
        (Fact::TwinWritesSurvive, "acked_survive"),
        (Fact::StoredOnce, "stored_once"),
        (Fact::InOrder, "device_order"),
        (Fact::TwinVersionsGrow, "twin_linearizable"),
        (Fact::TwinReadsFresh, "no_stale_read"),
        (Fact::CountsAddUp, "counts_add_up"),
        (Fact::AtMostOnce, "at_most_once"),
        (Fact::EveryShareEnds, "every_share_ends"),
    ];
    for (fact, invariant) in rows {
        let mut evidence = sound();
        if let Some(findings) = &mut evidence.findings {
            findings.violate(Violation {
                fact,
                device: "d".into(),
                n: 1,
                seq: 1,
                at_us: 9_000_000,
                receipt: Some("1-1-1-1".into()),
                what: "planted".into(),
            });
        }
        breaks(&evidence, invariant);
        let rulings = judge(&evidence, &[]);
        let breach = &rulings
            .iter()
            .find(|ruling| ruling.holds == Holds::No)
            .unwrap()
            .breaches[0];
        assert_eq!(breach.during.as_deref(), Some("1-process.kill"));
        assert_eq!(breach.receipt.as_deref(), Some("1-1-1-1"));
    }
}

#[test]
fn two_leaders_of_a_term_are_caught() {
    let mut evidence = sound();
    evidence.sightings.push(Sighting {
        at_us: 9_200_000,
        node: 1,
        shard: 1,
        leader: Some(1),
        term: 2,
    });
    breaks(&evidence, "one_owner_per_term");
}

#[test]
fn a_place_with_two_terms_or_a_falling_one_is_caught() {
    for (term, index) in [(9, 50), (1, 199)] {
        let mut records = records();
        records.push(acked(0, 201, 20_100, term, index));
        breaks(&evidence(&records), "one_owner_per_term");
    }
}

/// A message over a connection that has lost its session: rows of what happened around 15.1 s, when
/// one is sent, and whether it must not have been acknowledged.
#[test]
fn a_message_over_a_former_session_is_caught() {
    use NoteKind::{Connected, RivalAsked, RivalConnected};
    let rows = [
        (vec![(RivalAsked, 15_120), (RivalConnected, 15_150)], 1),
        // It was not yet told, or never.
        (vec![(RivalAsked, 19_900), (RivalConnected, 20_010)], 0),
        (vec![(RivalAsked, 15_120)], 0),
        // Who was first is not certain: the other one may have had it before.
        (vec![(RivalAsked, 15_080), (RivalConnected, 15_150)], 0),
        // It took the session back.
        (
            vec![(RivalAsked, 15_120), (RivalConnected, 15_150), (Connected, 15_190)],
            0,
        ),
    ];
    for (notes, breaches) in rows {
        let mut all = records();
        all.extend(notes.iter().map(|(kind, at_ms)| note(3, *kind, *at_ms)));
        // One message of device 3 after 15.1 s is left.
        all.retain(|record| !matches!(record, Record::Op(op) if op.subject == 3 && op.sent_us > 15_200_000));
        let broken = broken(&evidence(&all));
        assert_eq!(broken.get("one_session").copied().unwrap_or(0), breaches, "{notes:?}");
    }
}

#[test]
fn a_call_that_comes_twice_or_gets_another_ones_answer_is_caught() {
    let with = |more: &[(Kind, u64, u64)]| {
        let mut all = records();
        for (kind, n, other) in more {
            let Record::Op(mut op) = request(*kind, 1, *n, 7_000, 10, Outcome::Ok) else {
                unreachable!()
            };
            op.other = *other;
            all.push(Record::Op(op));
        }
        evidence(&all)
    };
    breaks(&with(&[(Kind::Called, 9, 0)]), "one_method_answer");
    breaks(
        &with(&[(Kind::Called, 10, 0), (Kind::Method, 10, 9)]),
        "one_method_answer",
    );
    breaks(&with(&[(Kind::Method, 10, 10)]), "one_method_answer");
    // A call whose answer was lost.
    assert_eq!(broken(&with(&[(Kind::Called, 10, 0)])), BTreeMap::new());
}

/// Rows: how old the oldest message was that went with the former cluster, and whether that is too old.
#[test]
fn what_a_restore_lacks_is_told_and_must_be_recent() {
    for (oldest_us, is_late) in [(12_000_000, false), (21_000_000, true)] {
        let mut evidence = sound();
        if let Some(findings) = &mut evidence.findings {
            (findings.lost.messages, findings.lost.oldest_us) = (70, oldest_us);
        }
        let rulings = judge(&evidence, &[]);
        let ruling = rulings
            .iter()
            .find(|ruling| ruling.invariant == "lost_is_recent")
            .unwrap();
        assert_eq!(ruling.holds == Holds::No, is_late, "{ruling:?}");
        assert!(ruling.evidence.starts_with("70 messages"), "{}", ruling.evidence);
    }
}

/// The restored log goes on where the former one was at the moment it returned to.
#[test]
fn places_of_what_was_lost_are_given_out_again() {
    let mut all = records();
    all.extend([acked(0, 201, 20_500, 2, 5_000), acked(0, 202, 26_000, 1_048_578, 5_000)]);
    let mut evidence = evidence(&all);
    breaks(&evidence, "one_owner_per_term");
    (evidence.restored[0].moment_us, evidence.restored[0].began_us) = (20_400_000, 25_000_000);
    assert_eq!(broken(&evidence), BTreeMap::new());
}

#[test]
fn planted_state_is_caught() {
    let mut differs = sound();
    differs.digests[0].replicas[1].2 = "x".into();
    breaks(&differs, "replicas_agree");
    let mut ghosts = sound();
    ghosts.presence = Some(Presence {
        connected: 4,
        listed: 4,
        listed_after_leaving: Some(2),
    });
    breaks(&ghosts, "presence_converges");
    let mut large = sound();
    large.memory.push((2, 2 << 30));
    breaks(&large, "memory_bounded");
}

#[test]
fn planted_requests_are_caught() {
    let with = |record: Record| {
        let mut all = records();
        all.push(record);
        evidence(&all)
    };
    breaks(
        &with(request(Kind::OperatorRead, 1, 3, 100, 30_000, Outcome::Unknown)),
        "no_hang",
    );
    breaks(
        &with(request(Kind::DesiredWrite, 1, 8, 7_000, 10, Outcome::Ok)),
        "desired_arrives",
    );
    // Unknown may have happened or not; a change of the last moment need not have arrived.
    for record in [
        request(Kind::DesiredWrite, 1, 8, 7_000, 10, Outcome::Unknown),
        request(Kind::DesiredWrite, 1, 8, 19_000, 10, Outcome::Ok),
    ] {
        assert_eq!(broken(&with(record)), BTreeMap::new());
    }
}

/// The change that was asked for last came before the one that was asked for first: what the device
/// has is the newest by version, and nothing is missing.
#[test]
fn which_change_is_the_newest_is_told_by_its_version() {
    let change = |mark, version, at_ms: u64| {
        let mut op = Op::new(2, Kind::DesiredWrite, mark);
        (op.intended_us, op.sent_us, op.done_us) = (at_ms * 1_000, at_ms * 1_000, 9_300_000);
        op.version = version;
        Record::Op(op)
    };
    let mut all = records();
    all.extend([change(8, 9, 9_000), change(9, 8, 9_100)]);
    breaks(&evidence(&all), "desired_arrives");
    let mut seen = Op::new(2, Kind::DesiredSeen, 8);
    (seen.version, seen.done_us) = (9, 9_400_000);
    all.push(Record::Op(seen));
    assert_eq!(broken(&evidence(&all)), BTreeMap::new());
}

#[test]
fn a_silent_shard_that_no_fault_touched_is_caught() {
    let silent = |shard: u32| {
        let mut all = records();
        for record in &mut all {
            if let Record::Op(op) = record {
                let is_its = op.kind == Kind::Telemetry && op.subject == shard;
                if is_its && (9_000_000..13_000_000).contains(&op.done_us) {
                    (op.outcome, op.place) = (Outcome::Unknown, None);
                }
            }
        }
        evidence(&all)
    };
    breaks(&silent(2), "unaffected_undisturbed");
    assert_eq!(broken(&silent(1)), BTreeMap::new(), "the fault led this shard");
    let availability = silent(2).facts.availability(9_000_000, 13_000_000).unwrap();
    assert!((0.7..0.8).contains(&availability), "{availability}");
    // A moment of the second in which it fell silent is not all of it.
    let until = |to| silent(2).facts.availability(5_000_000, to);
    assert_eq!(until(9_030_000), until(9_000_000));
    let shorter_than_a_second = silent(1).facts.availability(9_400_000, 10_300_000);
    assert!(shorter_than_a_second.is_some());
}
