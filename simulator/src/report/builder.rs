//! Computes the totals of a run from its history and live metrics, and assembles the report.

use hdrhistogram::Histogram;
use node_formats::numbers::{rate, LatencyPercentiles};

use super::qos0::Qos0Measurement;
use super::{
    jobs, sending, verdict, warnings, JobResults, ReportSeries, RequestResults, RunConditions, SimulatorReport,
    SubscriberDeliveries,
};
use crate::audit::AuditFindings;
use crate::consumer::{self, ConsumerResults};
use crate::drive::backlog::Backlog;
use crate::drive::errors::{failed_logins, TAKEN_OVER_TEXT};
use crate::drive::requests::RequestStats;
use crate::drive::stats::{LoadCounters, LoadStats};
use crate::history::summary::HistorySummary;
use crate::history::HistoryPartEnd;
use crate::leak_detection;
use crate::run::directory::RunFile;
use crate::run::window::StatsWindow;
use crate::scenario::LoadScenario;

/// A thread that is busy for more than this fraction of the time is saturated.
const SATURATED_BUSY_FRACTION: f64 = 0.95;
/// The server counts as unresponsive if it acknowledges nothing for this long before the end of the run, while at least
/// `SILENT_MESSAGES` messages, or 1% of all messages, become due.
const SILENT_US: u64 = 1_000_000;
const SILENT_MESSAGES: u64 = 20;
/// The verdict states the rate that was reached if more than this fraction is acknowledged only after the load.
const LATE_SHARE_MAX: f64 = 0.05;

/// The inputs from which a report is built.
pub(super) struct SimReportBuilder<'a> {
    pub consumers: Vec<ConsumerResults>,
    pub scenario: &'a LoadScenario,
    pub series: &'a ReportSeries,
    pub summary: &'a HistorySummary,
    pub end_us: u64,
    pub sends: bool,
    pub jobs: Vec<JobResults>,
}

impl SimReportBuilder<'_> {
    pub(super) fn assemble(
        &self,
        run: RunFile,
        audit: Option<AuditFindings>,
        not_audited: Option<String>,
    ) -> SimulatorReport {
        let (summary, thresholds) = (self.summary, &self.scenario.thresholds);
        let live = self.live();
        let totals = self.totals(&live);
        let (counts, latency) = (totals.counts, LatencyPercentiles::from(&totals.latency));
        let sending_us = sending::sending_us(&run, &self.series.windows);
        let seconds = sending_us.max(1) as f64 / 1e6;
        let (fleets, phases) = (self.fleets(&run), self.phases(&run));
        let consumed = self.consumed_qos0(counts.unconfirmed, &fleets, &phases);
        // Each consumer states its own shortfall.
        let (qos0, qos0_shortfall) = match consumed.filter(|_| audit.is_none() && run.is_complete()) {
            Some(consumed) => (consumed, None),
            None => (
                audit.as_ref().map(|audit| audit.qos0.clone()).unwrap_or_default(),
                super::qos0::shortfall(counts.unconfirmed, audit.as_ref()),
            ),
        };
        let acked_per_second = counts.acked.saturating_sub(summary.late_acks) as f64 / seconds;
        let lag = LatencyPercentiles::from(&live.lag);
        let growth = leak_detection::findings(&self.series.nodes, &self.series.windows);
        let conditions = self.conditions(&run, &live, lag, &totals);
        let run_data = verdict::RunLevelInputs {
            run: &run,
            lag: &lag,
            growth: &growth,
            conditions: &conditions,
        };
        let overall = verdict::ThresholdMeasurements {
            of: "",
            counts: &counts,
            unserved: totals.unserved,
            latency: &latency,
            per_second: run.is_complete().then_some(acked_per_second),
            qos0: Qos0Measurement::new(counts.unconfirmed, sending_us, Some(&qos0.total)),
            requests: &totals.requests,
            backlog: &Backlog::default(),
        };
        let mut checks = verdict::limits(&thresholds.limits(), &overall, &conditions);
        checks.extend(verdict::check_run_thresholds(thresholds, &counts, &run_data));
        checks.extend(self.check_fleets_and_phases(&run, &fleets, &phases, &qos0, &conditions));
        checks.extend(jobs::checks(&self.jobs, thresholds, self.end_us));
        let deliveries = SubscriberDeliveries::new(&run, &fleets, &counts);
        let received_share_min = thresholds.received_share_min.filter(|_| run.is_complete());
        checks.extend(received_share_min.map(|limit| deliveries.check(limit, conditions.likely_cause())));
        let requests = RequestResults::all(&totals.requests);
        checks.extend(
            self.consumers
                .iter()
                .flat_map(|consumer| consumer.checks(thresholds, &conditions)),
        );
        if run.has_lost_agent() {
            for check in checks.iter_mut().filter(|check| check.is_failed()) {
                check.mark_not_evaluated("an agent was lost");
            }
        }
        let mut caveats = Vec::from_iter(qos0_shortfall.clone());
        let logins = failed_logins(&live.errors);
        caveats.extend((logins > 0).then(|| format!("{logins} connection attempts had wrong or missing credentials")));
        caveats.extend(warnings::for_operator(&self.scenario.operator, &totals.requests));
        caveats.extend(self.consumers.iter().filter_map(ConsumerResults::undelivered_qos0));
        let is_behind = summary.late_acks as f64 > counts.acked as f64 * LATE_SHARE_MAX && run.loop_mode != "closed";
        caveats.extend(is_behind.then(|| {
            let due = counts.acked + counts.refused + totals.unserved;
            let (reached, offered) = (rate(acked_per_second), rate(due as f64 / seconds));
            format!("only {reached} of the {offered} messages due per second were acknowledged before the load ended")
        }));
        caveats.extend(deliveries.shortfall());
        caveats.extend(audit.iter().flat_map(|audit| audit.decoding.shortfalls()));
        caveats.extend(audit.iter().flat_map(AuditFindings::skipped_checks));
        let is_unaudited = !self.scenario.audit.enabled && audit.is_none();
        caveats.extend(is_unaudited.then(|| "the audit was disabled".to_owned()));
        let (verdict, reasons) = verdict::verdict(&verdict::VerdictInputs {
            run: &run,
            counts: &counts,
            unserved: totals.unserved,
            checks: &checks,
            requests: &requests,
            jobs: &self.jobs,
            audit: audit.as_ref(),
            qos0: qos0.total,
            conditions: &conditions,
            harness_failures: &count_mismatches(&run, summary, &live),
            caveats: &caveats,
            sends: self.sends,
        });
        let mut warnings = warnings::for_run(&run, thresholds, &counts, &latency, &conditions, &growth);
        warnings.extend(warnings::unconnected(&run, &counts, logins));
        warnings.extend(warnings::for_operator(&self.scenario.operator, &totals.requests));
        warnings.extend(qos0_shortfall);
        warnings.extend(deliveries.shortfall());
        warnings.extend(audit.as_ref().map(warnings::for_audit).unwrap_or_default());
        warnings.extend(self.consumers.iter().flat_map(consumer::output::warnings));
        let mut consumers = self.consumers.clone();
        consumers.iter_mut().for_each(|consumer| consumer.latency_us.0.clear());
        SimulatorReport {
            audit_failure: None,
            consumers,
            verdict,
            reasons,
            warnings,
            acked_per_second,
            counts,
            unserved: totals.unserved,
            latency_ms: latency,
            acked_latency_ms: (&totals.acked_latency).into(),
            report_latency_ms: (&totals.report_latency).into(),
            connect_ms: LatencyPercentiles::from(&live.connect_time),
            send_lag_ms: lag,
            longest_wait_ms: summary.longest_wait_us as f64 / 1e3,
            operations: summary.records,
            operator: summary
                .operator
                .iter()
                .map(|(kind, row)| ((*kind).to_owned(), *row))
                .collect(),
            requests,
            jobs: self.jobs.clone(),
            errors: live.errors,
            fleets,
            phases,
            checks,
            audit,
            not_audited,
            growth,
            run,
        }
    }

    /// Sums the live metrics. The wait of each abandoned message is extended to the end of the run.
    fn live(&self) -> LoadStats {
        let mut live = LoadStats::default();
        for window in &self.series.windows {
            let mut window = window.clone();
            let remaining_us = self.end_us.saturating_sub(window.to_us);
            window.waited.0.iter_mut().for_each(|(us, _)| *us += remaining_us);
            window.add_to(&mut live);
        }
        live
    }

    /// Whether the start of the history was deleted, so that it cannot provide totals.
    pub(super) fn is_truncated(&self) -> bool {
        self.summary.tails.iter().any(|tail| tail.missing_segments > 0)
    }

    /// Combines the history's counts with the live counts that a history does not record. If the history is truncated,
    /// all totals come from the live metrics.
    fn totals(&self, live: &LoadStats) -> RunTotals {
        let summary = self.summary;
        if self.is_truncated() {
            let mut latency = live.latency.clone();
            latency.add(&live.waited).expect("all histograms have the same bounds");
            return RunTotals {
                counts: live.counts,
                unserved: live.waited.len(),
                latency,
                acked_latency: live.latency.clone(),
                report_latency: live.report_latency.clone(),
                requests: live.requests.clone(),
            };
        }
        RunTotals {
            counts: LoadCounters {
                resent: live.counts.resent,
                payload_bytes: live.counts.payload_bytes,
                method_calls: live.counts.method_calls,
                subscriptions: live.counts.subscriptions,
                received: live.counts.received,
                received_bytes: live.counts.received_bytes,
                received_retained: live.counts.received_retained,
                acks_foreign: live.counts.acks_foreign,
                malformed: live.counts.malformed,
                busy_us: live.counts.busy_us,
                ..summary.counts
            },
            unserved: summary.unserved(),
            latency: summary.latency.clone(),
            acked_latency: summary.acked_latency.clone(),
            report_latency: summary.report_latency.clone(),
            requests: summary.requests.with_connects_of(&live.requests),
        }
    }

    fn conditions(
        &self,
        run: &RunFile,
        live: &LoadStats,
        lag: LatencyPercentiles,
        totals: &RunTotals,
    ) -> RunConditions {
        let sending_ended_us = run.sending_ended_us.unwrap_or(self.end_us);
        let last_us = self.summary.last_acked_us;
        let late = match run.loop_mode.as_str() {
            // Each device has filled its window and is waiting.
            "closed" => totals.unserved,
            _ => self.summary.unserved_after_last_ack(self.end_us),
        };
        let due = totals.counts.acked + totals.counts.refused + totals.unserved;
        let is_significant = late > 0 && (late >= SILENT_MESSAGES || late * 100 >= due || run.loop_mode == "closed");
        let is_silent = sending_ended_us.saturating_sub(last_us) >= SILENT_US && is_significant;
        RunConditions {
            taken_over: live.errors.get(TAKEN_OVER_TEXT).copied().unwrap_or(0),
            repeatedly_closed: self.summary.repeatedly_closed.len() as u64,
            has_failed_logins: failed_logins(&live.errors) > 0 && run.connected_at_end < run.devices,
            saturated_share: saturated_share(run, &self.series.windows),
            lag,
            silent: is_silent.then_some((last_us, late)),
            ended_us: self.end_us,
            limits_refusals: self.scenario.thresholds.refused_share_max.is_some(),
        }
    }
}

struct RunTotals {
    counts: LoadCounters,
    unserved: u64,
    latency: Histogram<u64>,
    acked_latency: Histogram<u64>,
    report_latency: Histogram<u64>,
    requests: RequestStats,
}

/// Fraction of the sending time in which the generator's threads, taken together, were saturated.
fn saturated_share(run: &RunFile, windows: &[StatsWindow]) -> f64 {
    let threads = (u64::from(run.workers) * u64::from(run.threads)).max(1);
    let sending_ended_us = run.sending_ended_us.unwrap_or(u64::MAX);
    let (mut all, mut full) = (0, 0);
    for window in windows.iter().filter(|window| window.to_us <= sending_ended_us) {
        let duration_us = window.to_us.saturating_sub(window.from_us);
        all += duration_us;
        if window.counts.busy_us as f64 > (duration_us * threads) as f64 * SATURATED_BUSY_FRACTION {
            full += duration_us;
        }
    }
    full as f64 / all.max(1) as f64
}

/// Reports mismatches between the live metrics and the history, which must agree if both are complete.
fn count_mismatches(run: &RunFile, summary: &HistorySummary, live: &LoadStats) -> Vec<String> {
    if run.incomplete.is_some()
        || summary
            .tails
            .iter()
            .any(|tail| tail.ending != HistoryPartEnd::Closed || tail.missing_segments > 0)
    {
        return Vec::new();
    }
    let (a, b) = (&summary.counts, &live.counts);
    let pairs = [
        ("sent", a.sent, b.sent),
        ("acknowledged", a.acked, b.acked),
        ("refused", a.refused, b.refused),
        ("unknown", a.unknown, b.unknown),
        ("dropped", a.dropped, b.dropped),
        ("reports acknowledged", a.reports_acked, b.reports_acked),
        ("connections opened", a.connects, b.connects),
        ("connections lost", a.lost, b.lost),
        ("connections closed deliberately", a.left, b.left),
        ("failed connects", a.connects_failed, b.connects_failed),
        ("latencies", summary.acked_latency.len(), live.latency.len()),
    ];
    let differ = pairs.into_iter().filter(|(_, history, live)| history != live);
    differ
        .map(|(counter, history, live)| {
            format!("{counter}: the history has {history}, but the live metrics have {live}; this is a simulator bug")
        })
        .collect()
}
