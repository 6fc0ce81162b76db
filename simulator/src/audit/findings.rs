//! What an audit found: which facts do not hold, and each violation with everything one needs to
//! look into it.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::restored::RestoreLoss;

/// Violations told in full; the counts are always complete.
pub const REPORTED_VIOLATIONS_MAX: usize = 1_000;

/// What must be true.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuditInvariant {
    /// Each acknowledged message is stored.
    AckedSurvive,
    /// No message is stored twice.
    StoredOnce,
    /// Messages are stored in the order in which they were sent.
    InOrder,
    /// seq runs without a gap.
    SeqGapFree,
    /// What is stored is what was sent.
    PayloadIntact,
    /// A receipt names the seq under which its message is stored.
    ReceiptsTrue,
    /// A connection's PUBACKs leave in the order of its PUBLISHes.
    AcksInOrder,
    /// What was refused at its first send for lack of room is not stored.
    RefusedAbsent,
    /// Nothing is stored that was not sent.
    NothingInvented,
    /// A version of a twin belongs to one write, and later writes have higher ones.
    TwinVersionsGrow,
    /// A read never returns less than what was there before it began.
    TwinReadsFresh,
    /// In the end the twin holds the newest acknowledged write.
    TwinWritesSurvive,
    /// What was desired of a connected device reached it.
    DesiredReaches,
    /// The devices of a job by state are those that it addresses.
    CountsAddUp,
    /// No device gets what a job does twice.
    AtMostOnce,
    /// When a job is over, it has ended on every device.
    EveryShareEnds,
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
        Self::EveryShareEnds,
    ];

    /// Whether it speaks of jobs, which not every run has.
    pub fn is_job_invariant(self) -> bool {
        matches!(self, Self::CountsAddUp | Self::AtMostOnce | Self::EveryShareEnds)
    }

    /// For a table that people read.
    pub fn description(self) -> &'static str {
        match self {
            Self::AckedSurvive => "every acknowledged message is stored",
            Self::StoredOnce => "no message is stored twice",
            Self::InOrder => "messages are stored in the order in which they were sent",
            Self::SeqGapFree => "sequence numbers have no gap",
            Self::PayloadIntact => "what is stored is what was sent",
            Self::ReceiptsTrue => "receipts name where their message is stored",
            Self::AcksInOrder => "acknowledgements come in the order of the messages",
            Self::RefusedAbsent => "what was refused is not stored",
            Self::NothingInvented => "nothing is stored that was not sent",
            Self::TwinVersionsGrow => "versions of a twin only grow",
            Self::TwinReadsFresh => "no read of a twin was stale",
            Self::TwinWritesSurvive => "acknowledged writes of twins survive",
            Self::DesiredReaches => "desired changes reached connected devices",
            Self::CountsAddUp => "the counts of a job add up to its devices",
            Self::AtMostOnce => "a job does its work once on each device",
            Self::EveryShareEnds => "every device of a job ends in one state",
        }
    }
}

impl fmt::Display for AuditInvariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = serde_json::to_value(self).ok();
        f.write_str(name.as_ref().and_then(serde_json::Value::as_str).unwrap_or("fact"))
    }
}

/// One thing that should not be.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AuditViolation {
    pub fact: AuditInvariant,
    pub device: String,
    /// Number of the message, the report or the operator's mark; 0 where there is none.
    pub n: u64,
    /// Sequence number or version; 0 where there is none.
    pub seq: u64,
    /// When it was acknowledged or observed, real µs since the run began; 0: not known.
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

/// The result of an audit, or of a sample of one.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AuditFindings {
    pub subjects: u64,
    /// Operations of the history that were judged.
    pub operations: u64,
    pub acked: u64,
    /// Messages read back.
    pub stored: u64,
    /// Of messages without an answer, how many are stored and how many are not. Both are right.
    pub unknown_stored: u64,
    pub unknown_absent: u64,
    /// Messages of subjects without message ids that are stored more than once: possible, counted
    /// apart, no violation.
    pub duplicates_without_ids: u64,
    /// Stored messages of other runs or other senders; not judged.
    pub others: u64,
    /// Those of them that were stored while the run went on.
    #[serde(default)]
    pub meanwhile: u64,
    /// Devices that sent something and are not registered any more, or anew since; the first ones.
    #[serde(default)]
    pub deleted: Vec<String>,
    /// Stored messages of this run that an unfinished history does not know.
    pub unrecorded: u64,
    /// Acknowledged messages that retention has removed since; not judged.
    pub expired: u64,
    /// What went with a former cluster, where this one was restored from a backup; no violation.
    #[serde(default)]
    pub lost: RestoreLoss,
    pub twin_operations: u64,
    /// Devices of jobs, each counted with each of its jobs.
    #[serde(default)]
    pub shares: u64,
    pub counts: BTreeMap<AuditInvariant, u64>,
    pub violations: Vec<AuditViolation>,
    /// Why something was not judged, if so.
    #[serde(default)]
    pub remarks: Vec<String>,
}

impl AuditFindings {
    pub fn record_violation(&mut self, violation: AuditViolation) {
        *self.counts.entry(violation.fact).or_default() += 1;
        if self.violations.len() < REPORTED_VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    pub fn count(&self, fact: AuditInvariant) -> u64 {
        self.counts.get(&fact).copied().unwrap_or(0)
    }

    /// What was judged, of all there is.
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
        self.duplicates_without_ids += other.duplicates_without_ids;
        self.others += other.others;
        self.meanwhile += other.meanwhile;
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
        for remark in other.remarks {
            if !self.remarks.contains(&remark) {
                self.remarks.push(remark);
            }
        }
    }
}
