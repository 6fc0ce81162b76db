//! A recorded history and an in-memory cluster that agree until a test changes one of them.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::Arc;

use simulator::audit::{
    audit, AuditFindings, AuditInput, AuditSource, AuditedDevice, AuditedRegistration, FinalSection, FinalTwin,
    ReadBackMessage, RestoreEvent,
};
use simulator::history::{
    ConnectionEventKind, ConnectionEventRecord, HistoryOp, HistoryRecord, HistorySegmentHeader, HistoryWriter,
    ReceiptPosition, SimOpKind,
};
use simulator::plan::LoadPlan;
use simulator::run::api::SimApiError;

pub const RUN: u32 = 77;
pub const MESSAGES: u64 = 50;

/// An in-memory cluster.
#[derive(Default)]
pub struct InMemoryAuditSource {
    pub devices: BTreeMap<String, Vec<ReadBackMessage>>,
    pub twins: BTreeMap<String, FinalTwin>,
    /// Number of messages per device that retention removed.
    pub removed: u64,
    pub restored: Vec<RestoreEvent>,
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

pub fn plan(profile: &str, count: u32) -> LoadPlan {
    plan_with(profile, count, "")
}

pub fn plan_with(profile: &str, count: u32, more: &str) -> LoadPlan {
    let text = format!(
        "name = \"t\"\n[target]\nmqtt = [\"h:1\"]\n[[fleet]]\nname = \"d\"\nprofile = \"{profile}\"\ncount = {count}\n\
         {more}\n[[phase]]\nkind = \"steady\"\nduration = \"10s\"\n"
    );
    LoadPlan::new(Arc::new(simulator::scenario::parse(Path::new("x.toml"), text).unwrap()))
}

fn digest(subject: u32, n: u64) -> u32 {
    crc32c::crc32c(format!("{subject}-{n}").as_bytes())
}

pub fn sent(subject: u32, n: u64) -> HistoryOp {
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

pub fn stored(subject: u32, n: u64, seq: u64) -> ReadBackMessage {
    ReadBackMessage {
        seq,
        message_id: Some(format!("{RUN}-{n}")),
        digest: digest(subject, n),
        is_earlier: false,
        is_during_run: false,
        decoding: None,
    }
}

pub fn twin_op(kind: SimOpKind, n: u64, version: u64, begin_ms: u64, end_ms: u64) -> HistoryOp {
    let mut op = HistoryOp::new(0, kind, n);
    (op.intended_us, op.sent_us, op.done_us) = (begin_ms * 1_000, begin_ms * 1_000, end_ms * 1_000);
    op.version = version;
    op
}

/// Three devices with fifty messages each. The first device's twin is written twice, read, and received by the device.
pub struct AuditFixture {
    pub ops: Vec<HistoryRecord>,
    pub cluster: InMemoryAuditSource,
}

impl AuditFixture {
    pub fn valid() -> Self {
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

    pub fn op(&mut self, subject: u32, kind: SimOpKind, n: u64) -> &mut HistoryOp {
        let found = self.ops.iter_mut().find_map(|record| match record {
            HistoryRecord::Op(op) if (op.subject, op.kind, op.n) == (subject, kind, n) => Some(op),
            _ => None,
        });
        found.unwrap()
    }

    pub fn device(&mut self, id: &str) -> &mut Vec<ReadBackMessage> {
        self.cluster.devices.get_mut(id).unwrap()
    }

    pub fn renumber(&mut self, id: &str) {
        for (seq, stored) in (1..).zip(self.device(id)) {
            stored.seq = seq;
        }
    }

    pub fn write(&self, dir: &Path, close: bool) {
        let mut writer = HistoryWriter::create(dir, HistorySegmentHeader::new(RUN, "r0-w0-t0", "t", 1), None).unwrap();
        self.ops.iter().for_each(|record| writer.record(record));
        writer.flush();
        if close {
            writer.close().unwrap();
        }
    }

    /// Simulates devices that send no message IDs.
    pub fn without_ids(mut self) -> Self {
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
    pub fn without_receipts(mut self) -> Self {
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
    pub fn expire(&mut self, removed: u64) {
        self.cluster.removed = removed;
        let devices = self.cluster.devices.values_mut();
        devices.for_each(|stored| stored.retain(|stored| stored.seq > removed));
    }

    pub fn audit(&self, profile: &str, close: bool) -> AuditFindings {
        self.audit_as(&plan(profile, 3), close)
    }

    pub fn audit_as(&self, plan: &LoadPlan, close: bool) -> AuditFindings {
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

pub fn block_on<T>(work: impl std::future::Future<Output = T>) -> T {
    simulator::run::api::runtime().unwrap().block_on(work)
}
