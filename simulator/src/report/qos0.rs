//! Brings QoS 0 messages into the thresholds and the verdict. Only the audit can tell whether they arrived.

use node_formats::numbers::grouped;

use crate::audit::{AuditFindings, Qos0Counts};

/// The QoS 0 messages of a fleet, a phase or the entire run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Qos0Measurement {
    pub sent_per_second: f64,
    /// Zero without an audit.
    pub audited: Qos0Counts,
}

impl Qos0Measurement {
    pub fn new(sent: u64, duration_us: u64, audited: Option<&Qos0Counts>) -> Self {
        Self {
            sent_per_second: sent as f64 / (duration_us.max(1) as f64 / 1e6),
            audited: audited.copied().unwrap_or_default(),
        }
    }

    /// Stored messages per second or, without an audit, sent messages per second.
    pub fn per_second(&self) -> f64 {
        self.sent_per_second * (1.0 - self.audited.lost_share().unwrap_or(0.0))
    }

    /// A remark for the value of a throughput check; empty without QoS 0 messages.
    pub fn throughput_remark(&self) -> String {
        match self.audited.lost_share() {
            None if self.sent_per_second > 0.0 => " (QoS 0 counted as sent)".into(),
            _ => self.loss_remark(),
        }
    }

    /// A remark for the value of a check; empty if nothing was lost.
    pub fn loss_remark(&self) -> String {
        match self.audited.lost {
            0 => String::new(),
            lost => format!(" ({} QoS 0 messages were not stored)", grouped(lost)),
        }
    }
}

/// States how many of the `sent` QoS 0 messages are missing or unverified. `None` if all are known to be stored.
pub fn shortfall(sent: u64, audit: Option<&AuditFindings>) -> Option<String> {
    let counts = audit.map(|audit| audit.qos0.total).unwrap_or_default();
    match counts.lost_share() {
        None => (sent > 0).then(|| format!("no audit checked whether the {} QoS 0 messages arrived", grouped(sent))),
        Some(share) => (counts.lost > 0).then(|| {
            format!(
                "{} of {} QoS 0 messages ({:.1} %) were not stored",
                grouped(counts.lost),
                grouped(counts.lost + counts.stored),
                share * 100.0
            )
        }),
    }
}
