//! Tests that the audit detects and identifies injected violations, and reports no false positives.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use simulator::audit::{
    audit, sample, AuditFindings, AuditInput, AuditInvariant, AuditSource, AuditedDevice, AuditedRegistration,
    FinalSection, FinalTwin, ReadBackMessage, RestoreEvent,
};
use simulator::history::{
    ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, HistorySegmentHeader, HistoryWriter,
    ReceiptPosition, SimOpKind, SimOpOutcome,
};
use simulator::plan::LoadPlan;
use simulator::run::api::SimApiError;

const RUN: u32 = 77;
const MESSAGES: u64 = 50;

/// An in-memory cluster.
#[derive(Default)]
struct InMemoryAuditSource {
    devices: BTreeMap<String, Vec<ReadBackMessage>>,
    twins: BTreeMap<String, FinalTwin>,
    /// Number of messages per device that retention removed.
    removed: u64,
    restored: Vec<RestoreEvent>,
}

impl AuditSource for InMemoryAuditSource {
    async fn registration(&self, device: AuditedDevice<'_>) -> Result<Option<AuditedRegistration>, SimApiError> {
        let known = self.devices.get(&device.to_string());
        Ok(known.map(|_| AuditedRegistration {
            first_seq: self.removed + 1,
            created_us: 0,
            etag: 0,
        }))
    }

    async fn telemetry(&self, device: AuditedDevice<'_>, after: u64) -> Result<Vec<ReadBackMessage>, SimApiError> {
        let stored = self.devices.get(&device.to_string()).into_iter().flatten();
        Ok(stored
            .filter(|stored| stored.seq > after)
            .take(1_000)
            .cloned()
            .collect())
    }

    async fn twins(&self, device: AuditedDevice<'_>) -> Result<Option<FinalTwin>, SimApiError> {
        Ok(self.twins.get(&device.to_string()).copied())
    }
}

fn plan(profile: &str, count: u32) -> LoadPlan {
    plan_with(profile, count, "")
}

fn plan_with(profile: &str, count: u32, more: &str) -> LoadPlan {
    let text = format!(
        "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[[fleet]]\nname = \"d\"\nprofile = \"{profile}\"\ncount = {count}\n\
         {more}\n[[phase]]\nkind = \"steady\"\nduration = \"10s\"\n"
    );
    LoadPlan::new(Arc::new(simulator::scenario::parse(Path::new("x.toml"), text).unwrap()))
}

fn digest(subject: u32, n: u64) -> u32 {
    crc32c::crc32c(format!("{subject}-{n}").as_bytes())
}

fn sent(subject: u32, n: u64) -> HistoryOp {
    let mut op = HistoryOp::new(subject, SimOpKind::Telemetry, n);
    (op.intended_us, op.sent_us, op.done_us) = (n * 1_000, n * 1_000 + 10, n * 1_000 + 900);
    (op.version, op.digest, op.has_id) = (n, digest(subject, n), true);
    op.position = Some(ReceiptPosition {
        shard: 3,
        term: 1,
        index: 100 + n,
    });
    op
}

fn stored(subject: u32, n: u64, seq: u64) -> ReadBackMessage {
    ReadBackMessage {
        seq,
        message_id: Some(format!("{RUN}-{n}")),
        digest: digest(subject, n),
        is_earlier: false,
        is_during_run: false,
        decoding: None,
    }
}

fn twin_op(kind: SimOpKind, n: u64, version: u64, begin_ms: u64, end_ms: u64) -> HistoryOp {
    let mut op = HistoryOp::new(0, kind, n);
    (op.intended_us, op.sent_us, op.done_us) = (begin_ms * 1_000, begin_ms * 1_000, end_ms * 1_000);
    op.version = version;
    op
}

/// Three devices with fifty messages each. The first device's twin is written twice, read, and received by the device.
struct AuditFixture {
    ops: Vec<HistoryRecord>,
    cluster: InMemoryAuditSource,
}

impl AuditFixture {
    fn valid() -> Self {
        let mut ops = Vec::new();
        let mut cluster = InMemoryAuditSource::default();
        for subject in 0..3u32 {
            ops.push(HistoryRecord::ConnectionEvent(ConnectionEventRecord {
                subject,
                kind: ConnectionEventKind::Connected,
                at_us: 1,
                code: 0,
            }));
            let messages = 1..=MESSAGES;
            ops.extend(messages.clone().map(|n| HistoryRecord::Op(sent(subject, n))));
            let id = format!("d-{}", subject + 1);
            cluster
                .devices
                .insert(id, messages.map(|n| stored(subject, n, n)).collect());
        }
        ops.push(HistoryRecord::Op(twin_op(SimOpKind::DesiredWrite, 1, 1, 100, 110)));
        ops.push(HistoryRecord::Op(twin_op(SimOpKind::DesiredSeen, 1, 1, 112, 112)));
        ops.push(HistoryRecord::Op(twin_op(SimOpKind::DesiredWrite, 2, 2, 200, 210)));
        ops.push(HistoryRecord::Op(twin_op(SimOpKind::DesiredSeen, 2, 2, 212, 212)));
        ops.push(HistoryRecord::Op(twin_op(SimOpKind::OperatorRead, 3, 2, 300, 310)));
        let mark = |version, k| FinalSection {
            version,
            mark: Some((RUN, k)),
        };
        let twins = FinalTwin {
            desired: mark(2, 2),
            reported: mark(0, 0),
        };
        cluster.twins.insert("d-1".into(), twins);
        Self { ops, cluster }
    }

    fn op(&mut self, subject: u32, kind: SimOpKind, n: u64) -> &mut HistoryOp {
        let found = self.ops.iter_mut().find_map(|record| match record {
            HistoryRecord::Op(op) if (op.subject, op.kind, op.n) == (subject, kind, n) => Some(op),
            _ => None,
        });
        found.unwrap()
    }

    fn device(&mut self, id: &str) -> &mut Vec<ReadBackMessage> {
        self.cluster.devices.get_mut(id).unwrap()
    }

    fn renumber(&mut self, id: &str) {
        for (seq, stored) in (1..).zip(self.device(id)) {
            stored.seq = seq;
        }
    }

    fn write(&self, dir: &Path, close: bool) {
        let mut writer = HistoryWriter::create(dir, HistorySegmentHeader::new(RUN, "r0-w0-t0", "t", 1), None).unwrap();
        self.ops.iter().for_each(|record| writer.record(record));
        writer.flush();
        if close {
            writer.close().unwrap();
        }
    }

    /// Simulates devices that send no message IDs.
    fn without_ids(mut self) -> Self {
        for record in &mut self.ops {
            if let HistoryRecord::Op(op) = record {
                op.has_id = false;
            }
        }
        for stored in self.cluster.devices.values_mut().flatten() {
            stored.message_id = None;
        }
        self
    }

    /// Simulates MQTT 3.1.1 devices, which get no receipts.
    fn without_receipts(mut self) -> Self {
        for record in &mut self.ops {
            if let HistoryRecord::Op(op) = record {
                if op.kind == SimOpKind::Telemetry {
                    (op.version, op.position) = (0, None);
                }
            }
        }
        self
    }

    /// Removes the first `removed` messages of each device, as retention would.
    fn expire(&mut self, removed: u64) {
        self.cluster.removed = removed;
        let devices = self.cluster.devices.values_mut();
        devices.for_each(|stored| stored.retain(|stored| stored.seq > removed));
    }

    fn audit(&self, profile: &str, close: bool) -> AuditFindings {
        self.audit_as(&plan(profile, 3), close)
    }

    fn audit_as(&self, plan: &LoadPlan, close: bool) -> AuditFindings {
        let dir = tempfile::tempdir().unwrap();
        self.write(dir.path(), close);
        let input = AuditInput {
            plan,
            history: dir.path(),
            runs: &[RUN],
            sending_ended_us: 60_000_000,
            restored: &self.cluster.restored,
            scratch: dir.path().join("scratch"),
            read: &AtomicU64::new(0),
        };
        block_on(audit(&input, &self.cluster)).unwrap()
    }
}

fn block_on<T>(work: impl std::future::Future<Output = T>) -> T {
    simulator::run::api::runtime().unwrap().block_on(work)
}

#[test]
fn valid_run_has_no_violations() {
    let findings = AuditFixture::valid().audit("thermostat", true);
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!((findings.acked, findings.stored, findings.subjects), (150, 150, 3));
}

/// Messages 31 to 40 were lost in a restore; those from 41 on were sent to the restored cluster.
fn restored_fixture() -> AuditFixture {
    const RESTORED_SEQ_BASE: u64 = 1 << 40;
    let mut fixture = AuditFixture::valid();
    for id in ["d-1", "d-2", "d-3"] {
        fixture.device(id).retain(|stored| !(31..=40).contains(&stored.seq));
        for stored in fixture.device(id).iter_mut().filter(|stored| stored.seq > 40) {
            stored.seq += RESTORED_SEQ_BASE - 40;
        }
    }
    for record in &mut fixture.ops {
        match record {
            HistoryRecord::Op(op) if op.kind == SimOpKind::Telemetry && op.n > 40 => {
                op.version += RESTORED_SEQ_BASE - 40
            }
            _ => {}
        }
    }
    let twins = fixture.cluster.twins.get_mut("d-1").unwrap();
    twins.desired.version += 1 << 20;
    fixture.cluster.restored = vec![RestoreEvent {
        restore_point_us: 30_950,
        died_us: 41_000,
        began_us: 41_500,
    }];
    fixture
}

#[test]
fn restore_loss_is_counted_and_not_a_violation() {
    let findings = restored_fixture().audit("thermostat", true);
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!(
        (findings.lost.messages, findings.acked, findings.stored),
        (30, 150, 120)
    );
    // Message 31 was acknowledged at 31.9 ms.
    assert_eq!(findings.lost.oldest_us, 41_000 - 31_900);
}

/// Covers the same loss without a restore, and losses that a restore does not explain.
#[test]
fn restore_does_not_excuse_other_losses() {
    type Row = (&'static str, fn(&mut AuditFixture), AuditInvariant, &'static str);
    let rows: [Row; 5] = [
        (
            "no restore",
            |w| w.cluster.restored.clear(),
            AuditInvariant::AckedSurvive,
            "message 31",
        ),
        (
            "lost before the restore point",
            |w| w.device("d-2").retain(|stored| stored.seq != 9),
            AuditInvariant::AckedSurvive,
            "message 9 ",
        ),
        (
            "sent to the restored cluster",
            |w| drop(w.device("d-2").pop()),
            AuditInvariant::AckedSurvive,
            "message 50",
        ),
        (
            "sequence number reused",
            |w| w.device("d-2").insert(30, stored(1, 99, 31)),
            AuditInvariant::ReceiptsTrue,
            "message 31 was lost in a restore",
        ),
        (
            "a later gap",
            |w| {
                w.device("d-2")
                    .iter_mut()
                    .skip(35)
                    .for_each(|stored| stored.seq += 1 << 40)
            },
            AuditInvariant::SeqGapFree,
            "expected",
        ),
    ];
    for (name, inject, fact, expected_text) in rows {
        let mut fixture = restored_fixture();
        inject(&mut fixture);
        let findings = fixture.audit("thermostat", true);
        let found = findings.violations.iter().find(|violation| violation.fact == fact);
        let found = found.unwrap_or_else(|| panic!("{name}: {:?}", findings.violations));
        assert!(found.what.contains(expected_text), "{name}: {}", found.what);
    }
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

/// A sampled audit checks some devices against the history recorded so far.
#[test]
fn sampled_audit_detects_loss() {
    let mut fixture = AuditFixture::valid();
    fixture.device("d-2").pop();
    let dir = tempfile::tempdir().unwrap();
    fixture.write(dir.path(), false);
    let plan = plan("thermostat", 3);
    let input = AuditInput {
        plan: &plan,
        history: dir.path(),
        runs: &[RUN],
        sending_ended_us: 0,
        restored: &[],
        scratch: PathBuf::new(),
        read: &AtomicU64::new(0),
    };
    let audit_sample = |subjects: &[u32]| block_on(sample(&input, &fixture.cluster, subjects)).unwrap();
    assert!(audit_sample(&[0, 2]).is_clean());
    assert_eq!(audit_sample(&[1]).count(AuditInvariant::AckedSurvive), 1);
}

/// A sample late in a long run reads only recent messages.
#[test]
fn sample_cost_is_independent_of_run_length() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer =
        HistoryWriter::create(dir.path(), HistorySegmentHeader::new(RUN, "r0-w0-t0", "t", 1), None).unwrap();
    (999_500..=1_000_000).for_each(|n| writer.record(&HistoryRecord::Op(sent(0, n))));
    writer.flush();
    let plan = plan("constant", 1);
    let input = AuditInput {
        plan: &plan,
        history: dir.path(),
        runs: &[RUN],
        sending_ended_us: 0,
        restored: &[],
        scratch: PathBuf::new(),
        read: &AtomicU64::new(0),
    };
    let source = GeneratedAuditSource {
        per_device: 1_000_000,
        messages_read: AtomicU64::new(0),
    };
    let findings = block_on(sample(&input, &source, &[0])).unwrap();
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!((findings.acked, source.messages_read.into_inner()), (501, 501));
}

/// Generates stored messages on demand, so that only the history is large.
struct GeneratedAuditSource {
    per_device: u64,
    messages_read: AtomicU64,
}

impl AuditSource for GeneratedAuditSource {
    async fn registration(&self, _: AuditedDevice<'_>) -> Result<Option<AuditedRegistration>, SimApiError> {
        Ok(Some(AuditedRegistration {
            first_seq: 1,
            created_us: 0,
            etag: 0,
        }))
    }

    async fn telemetry(&self, device: AuditedDevice<'_>, after: u64) -> Result<Vec<ReadBackMessage>, SimApiError> {
        let subject: u32 = device.id.strip_prefix("d-").unwrap().parse::<u32>().unwrap() - 1;
        let last = (after + 1_000).min(self.per_device);
        self.messages_read.fetch_add(last - after, Ordering::Relaxed);
        Ok((after + 1..=last).map(|n| stored(subject, n, n)).collect())
    }

    async fn twins(&self, _: AuditedDevice<'_>) -> Result<Option<FinalTwin>, SimApiError> {
        Ok(None)
    }
}

/// Audits ten million operations in chunks that fit in memory, and prints the duration.
#[test]
#[ignore = "writes 400 MB: --ignored"]
fn audits_ten_million_operations_in_chunks() {
    let (devices, per_device) = (1_000u32, 10_000u64);
    let dir = tempfile::tempdir().unwrap();
    let history = dir.path().join("history");
    let mut writer = HistoryWriter::create(&history, HistorySegmentHeader::new(RUN, "r0-w0-t0", "t", 1), None).unwrap();
    for n in 1..=per_device {
        (0..devices).for_each(|subject| writer.record(&HistoryRecord::Op(sent(subject, n))));
    }
    writer.close().unwrap();
    let plan = plan("constant", devices);
    let input = AuditInput {
        plan: &plan,
        history: &history,
        runs: &[RUN],
        sending_ended_us: 0,
        restored: &[],
        scratch: dir.path().join("scratch"),
        read: &AtomicU64::new(0),
    };
    let (started, cpu) = (std::time::Instant::now(), simulator::run::process::cpu_us());
    let source = GeneratedAuditSource {
        per_device,
        messages_read: AtomicU64::new(0),
    };
    let findings = block_on(audit(&input, &source)).unwrap();
    println!(
        "10 M operations: {:.1?}, {:.1} s of CPU",
        started.elapsed(),
        (simulator::run::process::cpu_us() - cpu) as f64 / 1e6
    );
    assert!(findings.is_clean(), "{:?}", findings.violations);
    assert_eq!((findings.acked, findings.stored), (10_000_000, 10_000_000));
    assert!(!input.scratch.exists());
}
