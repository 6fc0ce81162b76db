//! Tests that a restore explains only the loss that it causes.

use simulator::audit::{AuditInvariant, RestoreEvent};
use simulator::history::{HistoryRecord, SimOpKind};

use crate::fixture::{stored, AuditFixture};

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
