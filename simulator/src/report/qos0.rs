//! Brings QoS 0 messages into the thresholds and the verdict. Only the audit or a consumer can tell whether they
//! arrived.

use node_formats::numbers::grouped;

use super::builder::SimReportBuilder;
use super::{FleetResults, PhaseResults};
use crate::audit::{AuditFindings, Qos0Counts, Qos0Findings};

/// The QoS 0 messages of a fleet, a phase or the entire run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Qos0Measurement {
    pub sent_per_second: f64,
    /// Zero if neither an audit nor a consumer checked them.
    pub audited: Qos0Counts,
}

impl Qos0Measurement {
    pub fn new(sent: u64, duration_us: u64, audited: Option<&Qos0Counts>) -> Self {
        Self {
            sent_per_second: sent as f64 / (duration_us.max(1) as f64 / 1e6),
            audited: audited.copied().unwrap_or_default(),
        }
    }

    /// Messages that arrived per second or, if that is unknown, sent messages per second.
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
            lost => format!(" ({} QoS 0 messages did not arrive)", grouped(lost)),
        }
    }
}

impl SimReportBuilder<'_> {
    /// What the best consumer of all fleets received of the `sent` QoS 0 messages; `None` if no consumer checked them.
    pub(super) fn consumed_qos0(
        &self,
        sent: u64,
        fleets: &[FleetResults],
        phases: &[PhaseResults],
    ) -> Option<Qos0Findings> {
        let consumers = self.scenario.consumer.iter().zip(&self.consumers);
        let total = consumers
            .filter(|(spec, it)| {
                it.counts.unverified == 0 && spec.fleets(self.scenario).len() == self.scenario.fleet.len()
            })
            .map(|(_, it)| Qos0Counts {
                stored: sent.saturating_sub(it.counts.undelivered_qos0).min(it.counts.received),
                lost: it.counts.undelivered_qos0,
            })
            .filter(|counts| counts.lost_share().is_some())
            .min_by_key(|counts| counts.lost)?;
        // A consumer counts only the total, so a loss can be attributed only to a part that sent all the messages.
        let lost = total.lost;
        let of_part = |(at, part): (usize, u64)| {
            let stored = part.saturating_sub(lost);
            (lost == 0 || part == sent).then_some((at, Qos0Counts { stored, lost }))
        };
        let of_fleets = fleets.iter().map(|it| it.counts.unconfirmed).enumerate();
        let of_phases = phases.iter().map(|it| it.counts.unconfirmed).enumerate();
        Some(Qos0Findings {
            total,
            fleets: of_fleets.filter_map(of_part).collect(),
            phases: of_phases.filter_map(of_part).collect(),
        })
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
