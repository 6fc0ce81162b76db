//! Sums the histories of an SLO over a period, and states what they do not cover.

use actors::time::Timestamp;
use cluster::requests::usage::ReadSloTotals;
use cluster::slo::history::{SloKey, SloTotals};
use cluster::slo::{EventCounts, Objective};
use node_api::slos::{SloBudgetPoint, SloMeasurement, SloPeriodPart, SloPeriodView, SloView};

use crate::view::STALE_AFTER_MS;
use crate::SloPeriod;

pub struct PeriodReport<'a> {
    objective: &'a Objective,
    period: SloPeriod,
    /// What each history of `request` measures.
    measures: Vec<String>,
    pub request: ReadSloTotals,
}

impl<'a> PeriodReport<'a> {
    pub fn new((tenant, name): &SloKey, objective: &'a Objective, period: SloPeriod, now: Timestamp) -> Self {
        let earlier = objective
            .earlier
            .iter()
            .map(|it| (it.since, it.until, it.measures.clone()));
        let all = earlier.chain([(objective.since.0, u64::MAX, objective.measures())]);
        let overlapping = all.filter(|(since, until, _)| *since < period.to.0 && *until > period.from.0);
        let history = |since| ((*tenant, objective.history_name(name, since)), since);
        let (histories, measures) = overlapping
            .map(|(since, _, measures)| (history(Timestamp(since)), measures))
            .unzip();
        let times = period.times(objective.created, now);
        Self {
            objective,
            period,
            measures,
            request: ReadSloTotals { histories, times },
        }
    }

    /// Replaces the counts of the window in `view`. `totals` is the response to [`Self::request`].
    pub fn fill(&self, view: &mut SloView, totals: &[Vec<SloTotals>]) {
        let (period, method, target) = (&self.period, self.objective.budgeting_method, self.objective.target);
        let (mut parts, mut gaps, mut covered_to) = (Vec::new(), Vec::new(), period.from.0);
        let (mut sum, mut down_ms) = (EventCounts::default(), 0);
        let mut cover = |from: u64, to: u64| {
            if from > covered_to + STALE_AFTER_MS {
                gaps.push(format!("{} to {}", self.time_text(covered_to), self.time_text(from)));
            }
            covered_to = covered_to.max(to);
        };
        for (totals, measures) in totals.iter().zip(&self.measures) {
            let ends = totals.first().zip(totals.last());
            let Some((first, last)) = ends.filter(|(first, last)| first.time_ms < last.time_ms) else {
                continue;
            };
            cover(first.time_ms, last.time_ms);
            let counts = last.since(*first).counts(method);
            sum.add(counts);
            down_ms += last.since(*first).down_ms;
            parts.push(SloPeriodPart {
                measurement: SloMeasurement {
                    from: self.time_text(first.time_ms),
                    to: self.time_text(last.time_ms),
                    measures: measures.clone(),
                },
                good: counts.good,
                bad: counts.bad,
                attainment: counts.attainment(),
            });
        }
        cover(period.to.0, period.to.0);
        if !gaps.is_empty() {
            view.warnings.push(format!(
                "the history does not cover {}; counts begin when an SLO is created, and are kept for 90 days",
                gaps.join(", nor ")
            ));
        }
        if parts
            .iter()
            .any(|part| part.measurement.measures != self.objective.measures())
        {
            view.warnings
                .push("the period includes counts of an earlier definition, which measured something else".to_owned());
        }
        (view.good, view.bad, view.total) = (sum.good, sum.bad, sum.total());
        (view.attainment, view.budget_remaining) = (sum.attainment(), sum.budget_remaining(target));
        view.downtime_secs = down_ms.div_ceil(1000);
        view.period = Some(SloPeriodView {
            from: self.time_text(period.from.0),
            to: self.time_text(period.to.0),
            time_zone: period.calendar.name().to_owned(),
            complete: gaps.is_empty(),
            parts,
            burn_down: self.burn_down(totals, sum.total()),
        });
    }

    /// One point for each time that a history covers.
    fn burn_down(&self, totals: &[Vec<SloTotals>], events: u64) -> Vec<SloBudgetPoint> {
        let start = totals.iter().filter_map(|it| Some(it.first()?.time_ms)).min();
        let Some(start) = start.filter(|_| self.period.has_burn_down) else {
            return Vec::new();
        };
        let times = self.request.times.iter().enumerate();
        let point = |(index, at): (usize, &Timestamp)| {
            let bad_until = |all: &Vec<SloTotals>| {
                Some(
                    all.get(index)?
                        .since(*all.first()?)
                        .counts(self.objective.budgeting_method)
                        .bad,
                )
            };
            let bad: u64 = totals.iter().filter_map(bad_until).sum();
            let counts = EventCounts {
                good: events.saturating_sub(bad),
                bad,
            };
            Some(SloBudgetPoint {
                at: self.time_text(at.0.max(start)),
                bad,
                budget_remaining: counts.budget_remaining(self.objective.target)?,
            })
        };
        times
            .filter(|(index, at)| *index == 0 || at.0 > start)
            .filter_map(point)
            .collect()
    }

    fn time_text(&self, time_ms: u64) -> String {
        self.period.calendar.text(Timestamp(time_ms))
    }
}
