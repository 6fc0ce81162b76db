//! Audit results: the invariants that were checked, and each violation with the details needed to investigate it.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::decoding::DecodingFindings;
use super::qos0::Qos0Findings;
use super::restored::RestoreLoss;

/// Maximum number of violations reported in detail. The counts always include all of them.
pub const REPORTED_VIOLATIONS_MAX: usize = 1_000;

/// An invariant that the audit checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditInvariant {
    /// Each acknowledged message is stored.
    AckedSurvive,
    /// No message is stored twice.
    StoredOnce,
    /// Messages are stored in the order in which they were sent.
    InOrder,
    /// Sequence numbers have no gaps.
    SeqGapFree,
    /// The stored payload equals the sent payload.
    PayloadIntact,
    /// A receipt contains the sequence number under which its message is stored.
    ReceiptsTrue,
    /// A connection's PUBACKs arrive in the order of its PUBLISH packets.
    AcksInOrder,
    /// A message that was rejected for lack of capacity on its first attempt is not stored.
    RefusedAbsent,
    /// Every stored message was sent.
    NothingInvented,
    /// Each twin version belongs to one write, and later writes have higher versions.
    TwinVersionsGrow,
    /// A read never returns a version older than one that existed before the read started.
    TwinReadsFresh,
    /// The final twin contains the latest acknowledged write.
    TwinWritesSurvive,
    /// Desired property changes reach connected devices.
    DesiredReaches,
    /// A job's per-state device counts add up to the number of targeted devices.
    CountsAddUp,
    /// A job takes effect at most once per device.
    AtMostOnce,
    /// When a job has finished, all of its executions are in a terminal state.
    #[serde(rename = "every_share_ends")]
    ExecutionsFinish,
}

impl AuditInvariant {
    pub const ALL: [AuditInvariant; 16] = [
        Self::AckedSurvive,
        Self::StoredOnce,
        Self::InOrder,
        Self::SeqGapFree,
        Self::PayloadIntact,
        Self::ReceiptsTrue,
        Self::AcksInOrder,
        Self::RefusedAbsent,
        Self::NothingInvented,
        Self::TwinVersionsGrow,
        Self::TwinReadsFresh,
        Self::TwinWritesSurvive,
        Self::DesiredReaches,
        Self::CountsAddUp,
        Self::AtMostOnce,
        Self::ExecutionsFinish,
    ];

    /// Whether the invariant applies only to runs with jobs.
    pub fn is_job_invariant(self) -> bool {
        matches!(self, Self::CountsAddUp | Self::AtMostOnce | Self::ExecutionsFinish)
    }

    /// Human-readable description for report tables.
    pub fn description(self) -> &'static str {
        match self {
            Self::AckedSurvive => "every acknowledged message is stored",
            Self::StoredOnce => "no message is stored twice",
            Self::InOrder => "messages are stored in the order in which they were sent",
            Self::SeqGapFree => "sequence numbers have no gaps",
            Self::PayloadIntact => "stored payloads match sent payloads",
            Self::ReceiptsTrue => "receipts match the stored sequence numbers",
            Self::AcksInOrder => "acknowledgements arrive in message order",
            Self::RefusedAbsent => "rejected messages are not stored",
            Self::NothingInvented => "every stored message was sent",
            Self::TwinVersionsGrow => "twin versions increase monotonically",
            Self::TwinReadsFresh => "no twin read was stale",
            Self::TwinWritesSurvive => "acknowledged twin writes are durable",
            Self::DesiredReaches => "desired property changes reached connected devices",
            Self::CountsAddUp => "job counts add up to the targeted devices",
            Self::AtMostOnce => "a job takes effect at most once per device",
            Self::ExecutionsFinish => "every job execution reaches a terminal state",
        }
    }
}

impl fmt::Display for AuditInvariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = serde_json::to_value(self).ok();
        f.write_str(name.as_ref().and_then(serde_json::Value::as_str).unwrap_or("fact"))
    }
}

/// A violation of an invariant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AuditViolation {
    pub fact: AuditInvariant,
    pub device: String,
    /// Number of the message, reported-properties update or operator marker; 0 if there is none.
    pub n: u64,
    /// Sequence number or version; 0 if there is none.
    pub seq: u64,
    /// Time of the acknowledgement or observation, in real µs since the start of the run; 0 if unknown.
    pub at_us: u64,
    pub receipt: Option<String>,
    pub what: String,
}

impl fmt::Display for AuditViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.fact, self.device, self.what)?;
        if self.at_us > 0 {
            write!(f, " (at {:.3} s", self.at_us as f64 / 1e6)?;
            match &self.receipt {
                Some(receipt) => write!(f, ", receipt {receipt})")?,
                None => f.write_str(")")?,
            }
        }
        Ok(())
    }
}

/// The result of a full or sampled audit.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AuditFindings {
    pub subjects: u64,
    /// Number of history operations checked.
    pub operations: u64,
    pub acked: u64,
    /// Messages read back.
    pub stored: u64,
    /// Numbers of unanswered messages that are stored and that are absent. Neither is a violation.
    pub unknown_stored: u64,
    pub unknown_absent: u64,
    /// The QoS 0 messages among the unanswered ones.
    #[serde(default)]
    pub qos0: Qos0Findings,
    #[serde(default)]
    pub decoding: DecodingFindings,
    /// Messages without a message ID that are stored more than once. This is allowed, so they are counted separately.
    pub duplicates_without_ids: u64,
    /// Stored messages from other runs or senders; not checked.
    pub others: u64,
    /// The subset of `others` that was stored during the run.
    #[serde(rename = "meanwhile", default)]
    pub stored_during_run: u64,
    /// Devices that sent messages and were then deleted or recreated. The list is truncated.
    #[serde(default)]
    pub deleted: Vec<String>,
    /// Stored messages of this run that are missing from an incomplete history.
    pub unrecorded: u64,
    /// Acknowledged messages that retention has since removed; not checked.
    pub expired: u64,
    /// Data lost because the cluster was restored from a backup; not a violation.
    #[serde(default)]
    pub lost: RestoreLoss,
    pub twin_operations: u64,
    /// Number of job executions (one per device and job).
    #[serde(default)]
    pub shares: u64,
    pub counts: BTreeMap<AuditInvariant, u64>,
    pub violations: Vec<AuditViolation>,
    /// Reasons why checks were skipped.
    #[serde(default)]
    pub remarks: Vec<String>,
    /// IDs of the jobs with `must_finish` that were still running. They prevent a pass.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unfinished_jobs: Vec<String>,
}

impl AuditFindings {
    /// The remarks, shortened for a verdict line. Each part of a history can have its own.
    pub fn skipped_checks(&self) -> Vec<String> {
        const LISTED_MAX: usize = 3;
        let unlisted = self.remarks.len().saturating_sub(LISTED_MAX);
        let more = (unlisted > 0).then(|| format!("the report lists {unlisted} more skipped checks"));
        self.remarks.iter().take(LISTED_MAX).cloned().chain(more).collect()
    }

    /// The reasons why the jobs prevent a verdict.
    pub fn unfinished_job_reasons(&self) -> Vec<String> {
        let reason = |id: &String| format!("must_finish could not be checked: job {id} is still running");
        self.unfinished_jobs.iter().map(reason).collect()
    }

    pub fn record_violation(&mut self, violation: AuditViolation) {
        *self.counts.entry(violation.fact).or_default() += 1;
        if self.violations.len() < REPORTED_VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    pub fn count(&self, fact: AuditInvariant) -> u64 {
        self.counts.get(&fact).copied().unwrap_or(0)
    }

    /// The invariants that apply to this run.
    pub fn checked_invariants(&self) -> impl Iterator<Item = AuditInvariant> + '_ {
        let had_jobs = self.shares > 0;
        let all = AuditInvariant::ALL.into_iter();
        all.filter(move |fact| had_jobs || !fact.is_job_invariant() || self.count(*fact) > 0)
    }

    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }

    pub fn add(&mut self, other: AuditFindings) {
        self.subjects += other.subjects;
        self.operations += other.operations;
        self.acked += other.acked;
        self.stored += other.stored;
        self.unknown_stored += other.unknown_stored;
        self.unknown_absent += other.unknown_absent;
        self.qos0.add(other.qos0);
        self.decoding.add(other.decoding);
        self.duplicates_without_ids += other.duplicates_without_ids;
        self.others += other.others;
        self.stored_during_run += other.stored_during_run;
        self.deleted.extend(other.deleted);
        self.deleted.truncate(REPORTED_VIOLATIONS_MAX);
        self.unrecorded += other.unrecorded;
        self.expired += other.expired;
        self.lost.add(other.lost);
        self.twin_operations += other.twin_operations;
        self.shares += other.shares;
        for (fact, count) in other.counts {
            *self.counts.entry(fact).or_default() += count;
        }
        self.violations.extend(other.violations);
        self.violations.truncate(REPORTED_VIOLATIONS_MAX);
        self.unfinished_jobs.extend(other.unfinished_jobs);
        for remark in other.remarks {
            if !self.remarks.contains(&remark) {
                self.remarks.push(remark);
            }
        }
    }
}
