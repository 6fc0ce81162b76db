//! Computes the results of each fleet and phase, and checks their thresholds.

use node_formats::numbers::LatencyPercentiles;

use super::builder::SimReportBuilder;
use super::qos0::Qos0Measurement;
use super::{sending, verdict, FleetResults, PhaseResults, RunConditions, ThresholdCheck};
use crate::audit::Qos0Findings;
use crate::drive::backlog::Backlog;
use crate::drive::requests::RequestStats;
use crate::drive::stats::LoadStats;
use crate::plan::curve::PhaseSpan;
use crate::run::directory::RunFile;
use crate::run::window::StatsWindow;
use crate::scenario::{HumanDuration, ScenarioFleet};

impl SimReportBuilder<'_> {
    pub(super) fn fleets(&self, run: &RunFile) -> Vec<FleetResults> {
        if self.is_truncated() {
            return Vec::new();
        }
        let fleets = self.scenario.fleet.iter().zip(&self.summary.fleets);
        let results = fleets.map(|(fleet, part)| {
            let us = self.fleet_sending_us(run, fleet);
            FleetResults {
                name: fleet.name.clone(),
                devices: fleet.count,
                acked_per_second: part.acks_received as f64 / (us.max(1) as f64 / 1e6),
                latency: LatencyPercentiles::from(&part.latency),
                unserved: part.unserved,
                counts: part.counts,
            }
        });
        results.collect()
    }

    pub(super) fn phases(&self, run: &RunFile) -> Vec<PhaseResults> {
        if self.is_truncated() {
            return phases_of_windows(run, &self.series.windows);
        }
        let phases = run.phases.iter().zip(&self.summary.phases);
        let results = phases.map(|(span, part)| {
            let length_us = self.phase_sending_us(run, span).max(1);
            PhaseResults {
                title: span.title.clone(),
                kind: span.kind.clone(),
                start_us: span.start_us,
                end_us: span.end_us,
                acked_per_second: part.acks_received as f64 / (length_us as f64 / 1e6),
                latency: LatencyPercentiles::from(&part.latency),
                unserved: part.unserved,
                counts: part.counts,
            }
        });
        results.collect()
    }

    fn fleet_sending_us(&self, run: &RunFile, fleet: &ScenarioFleet) -> u64 {
        let real_us = |at: HumanDuration| (at.micros() as f64 / run.compression.max(1e-9)) as u64;
        let (joins, leaves) = (fleet.joins.map_or(0, real_us), fleet.leaves.map_or(u64::MAX, real_us));
        sending::sending_within_us(run, &self.series.windows, joins, leaves)
    }

    fn phase_sending_us(&self, run: &RunFile, span: &PhaseSpan) -> u64 {
        let end_us = span.end_us.min(run.sending_ended_us.unwrap_or(self.end_us));
        end_us.saturating_sub(span.start_us)
    }

    /// The requests of a phase. Those that come from the live metrics are attributed by their end, so the requests that
    /// were still waiting when the phase ended are returned as well.
    fn phase_requests(&self, run: &RunFile, at: usize) -> (RequestStats, Backlog) {
        let (live, backlog, _) = live_phase(&run.phases[at], &self.series.windows);
        if self.is_truncated() {
            return (live.requests, backlog);
        }
        let connects = Backlog {
            connects: backlog.connects,
            ..Default::default()
        };
        (
            self.summary.phases[at].requests.with_connects_of(&live.requests),
            connects,
        )
    }

    /// Checks the fleets and phases that have their own thresholds.
    pub(super) fn check_fleets_and_phases(
        &self,
        run: &RunFile,
        fleets: &[FleetResults],
        phases: &[PhaseResults],
        qos0: &Qos0Findings,
        conditions: &RunConditions,
    ) -> Vec<ThresholdCheck> {
        let mut found = Vec::new();
        let per_second = |rate: f64| run.is_complete().then_some(rate);
        for (at, fleet) in self.scenario.fleet.iter().enumerate() {
            let Some(limits) = &fleet.thresholds else { continue };
            let of = format!(" of the fleet {}", fleet.name);
            let empty = FleetResults::default();
            let results = fleets.get(at).unwrap_or(&empty);
            let measured = verdict::ThresholdMeasurements {
                of: &of,
                counts: &results.counts,
                unserved: results.unserved,
                latency: &results.latency,
                per_second: per_second(results.acked_per_second),
                qos0: Qos0Measurement::new(
                    results.counts.unconfirmed,
                    self.fleet_sending_us(run, fleet),
                    qos0.fleets.get(&at),
                ),
                requests: &self
                    .summary
                    .fleets
                    .get(at)
                    .map(|part| part.requests.clone())
                    .unwrap_or_default(),
                backlog: &Backlog::default(),
            };
            let mut checks = verdict::limits(limits, &measured, conditions);
            if self.is_truncated() {
                checks.iter_mut().for_each(|check| {
                    check.mark_not_evaluated(
                        "the start of the history was deleted to save disk space, so per-fleet results are unavailable",
                    )
                });
            }
            found.extend(checks);
        }
        for (at, (phase, results)) in self.scenario.phase.iter().zip(phases).enumerate() {
            let Some(limits) = &phase.thresholds else { continue };
            let of = format!(" in the phase {}", phase.title());
            let (requests, backlog) = self.phase_requests(run, at);
            let measured = verdict::ThresholdMeasurements {
                of: &of,
                counts: &results.counts,
                unserved: results.unserved,
                latency: &results.latency,
                per_second: per_second(results.acked_per_second),
                qos0: Qos0Measurement::new(
                    results.counts.unconfirmed,
                    self.phase_sending_us(run, &run.phases[at]),
                    qos0.phases.get(&at),
                ),
                requests: &requests,
                backlog: &backlog,
            };
            found.extend(verdict::limits(limits, &measured, conditions));
        }
        found
    }
}

/// Returns the live metrics of a phase, the backlog at its end, and the µs that they cover.
fn live_phase(span: &PhaseSpan, windows: &[StatsWindow]) -> (LoadStats, Backlog, u64) {
    let (mut tally, mut backlog, mut covered_us) = (LoadStats::default(), Backlog::default(), 0);
    for window in windows {
        if (span.start_us..span.end_us).contains(&((window.from_us + window.to_us) / 2)) {
            window.add_to(&mut tally);
            backlog = window.states.backlog;
            covered_us += window.to_us - window.from_us;
        }
    }
    (tally, backlog, covered_us)
}

/// Computes phase results from the live metrics, by event time, when the history is truncated.
fn phases_of_windows(run: &RunFile, windows: &[StatsWindow]) -> Vec<PhaseResults> {
    let results = run.phases.iter().map(|span| {
        let (mut tally, backlog, covered) = live_phase(span, windows);
        let unserved = tally.waited.len();
        tally
            .latency
            .add(&tally.waited)
            .expect("all histograms have the same bounds");
        PhaseResults {
            title: span.title.clone(),
            kind: span.kind.clone(),
            start_us: span.start_us,
            end_us: span.end_us,
            acked_per_second: tally.counts.acked as f64 / (covered.max(1) as f64 / 1e6),
            latency: LatencyPercentiles::from(&backlog.telemetry.merged_with(&tally.latency)),
            unserved,
            counts: tally.counts,
        }
    });
    results.collect()
}
