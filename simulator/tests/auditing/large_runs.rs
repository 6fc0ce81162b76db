//! Tests sampled audits, and histories that do not fit in memory.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use simulator::audit::{
    audit, sample, AuditInput, AuditInvariant, AuditSource, AuditedDevice, AuditedRegistration, FinalTwin,
    ReadBackMessage,
};
use simulator::history::{HistoryRecord, HistorySegmentHeader, HistoryWriter};
use simulator::run::api::SimApiError;

use crate::fixture::{block_on, plan, sent, stored, AuditFixture, RUN};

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
