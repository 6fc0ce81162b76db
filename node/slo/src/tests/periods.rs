//! Edits, periods and the burn rules of different windows.

use std::time::Duration;

use cluster::slo::history::RETENTION_MS;
use node_api::slos::{SloPeriodParams, SloView};
use node_base::rfc3339;

use super::*;
use crate::{PeriodReport, SloPeriod};

impl StoredSlo {
    fn now(&self) -> Timestamp {
        Timestamp(self.head.totals.time_ms)
    }

    /// Returns the number of measurements that were dropped.
    fn edit(&mut self, changes: &Value) -> usize {
        let mut edited = parse(changes).unwrap();
        let dropped = edited.succeed(Some(self.objective.clone()), self.now());
        if edited.since != self.head.since {
            self.head = SloHead::new(edited.since);
        }
        self.objective = Objective::from_stored(&edited.to_json().to_string()).unwrap();
        dropped.len()
    }

    fn report(&self, params: Value) -> Result<SloView, String> {
        let params: SloPeriodParams = serde_json::from_value(params).unwrap();
        let period = SloPeriod::parse(&params, &self.objective, self.now())?.unwrap();
        let report = PeriodReport::new(&self.key, &self.objective, period, self.now());
        let (rows, mut view) = (self.store.view(), SloView::default());
        let history = SloHistory {
            view: &*rows,
            space: SPACE,
        };
        report.fill(&mut view, &report.request.read(&history).unwrap());
        Ok(view)
    }

    /// Adds 14 good events and 1 bad event in each quarter of an hour.
    fn run_until(&mut self, time: &str) {
        while self.now() < rfc3339::parse(time).unwrap() {
            self.advance(15, |it| it.sampled = EventCounts { good: 14, bad: 1 });
        }
    }
}

#[test]
fn last_month_is_retained_until_the_end_of_this_one_in_every_zone() {
    // It is created on 2024-10-04. December and January are the longest pair of months.
    let mut slo = StoredSlo::new(&json!({ "window": "1h" }));
    slo.run_until("2025-01-31T09:45:00Z");
    for zone in ["UTC", "Pacific/Kiritimati", "Asia/Kathmandu", "Pacific/Pago_Pago"] {
        let view = slo.report(json!({ "month": "last", "time_zone": zone })).unwrap();
        assert_eq!(
            (view.total, view.bad, view.warnings.len()),
            (31 * 1440, 31 * 96, 0),
            "{zone}"
        );
    }
    let india = slo.report(json!({ "from": "2024-12", "to": "2025-01-01", "time_zone": "asia/kolkata" }));
    assert_eq!(
        india.unwrap().period.unwrap().parts[0].measurement.from,
        "2024-12-01T00:00:00.000+05:30"
    );
    let with_clock_change =
        slo.report(json!({ "from": "2024-11-03", "to": "2024-11-04", "time_zone": "America/Chicago" }));
    assert_eq!(with_clock_change.unwrap().total, 25 * 60);
    for (month, has_counts) in [("2024-09", false), ("2024-10", false), ("2024-11", true)] {
        let view = slo.report(json!({ "month": month })).unwrap();
        assert!(
            !view.period.unwrap().complete && view.warnings[0].contains("does not cover"),
            "{month}"
        );
        assert_eq!(view.attainment.is_some(), has_counts, "{month}");
    }
    for params in [
        json!({ "month": "2025-02" }),
        json!({ "month": "2024-13" }),
        json!({ "month": "last", "to": "now" }),
        json!({ "from": "2024" }),
        json!({ "from": "-1h", "to": "-2h" }),
        json!({ "from": "-1h", "time_zone": "Berlin" }),
    ] {
        assert!(slo.report(params.clone()).is_err(), "{params}");
    }
}

#[test]
fn an_edit_that_means_the_same_keeps_counting() {
    let spec = |threshold, condition| json!({ "indicator": "freshness", "threshold": threshold, "where": condition });
    let mut slo = StoredSlo::new(&spec("1s", "tags.a='x' and tags.b=1"));
    slo.run(5, 1, 1);
    slo.edit(&spec("1000ms", " (tags.b = 1.0) AND tags.\"a\" = 'x'"));
    assert_eq!((slo.run(0, 0, 0).counts.bad, slo.objective.earlier.len()), (5, 0));
    // Nodes below the feature level reject other keys.
    assert_eq!(slo.objective.to_json().get("created"), None);
}

#[test]
fn counts_from_before_a_real_edit_stay_readable() {
    let mut slo = StoredSlo::new(&json!({ "threshold": "1s", "target": 0.9 }));
    let created = slo.objective.since;
    slo.run(30, 9, 1);
    slo.edit(&json!({ "threshold": "2s", "target": 0.9 }));
    assert_eq!(slo.run(30, 10, 0).counts, EventCounts { good: 300, bad: 0 });
    let view = slo.report(json!({ "from": "-1h", "burn_down": true })).unwrap();
    assert_eq!(
        (view.attainment, view.budget_remaining, view.warnings.len()),
        (Some(0.95), Some(0.5), 1)
    );
    let period = view.period.unwrap();
    let parts: Vec<_> = period
        .parts
        .iter()
        .map(|it| (it.measurement.measures.as_str(), it.bad))
        .collect();
    assert_eq!(
        (period.complete, parts),
        (true, vec![("ingest within 1s", 30), ("ingest within 2s", 0)])
    );
    let budgets = [0, 15, 30, 60].map(|minute| period.burn_down[minute].budget_remaining);
    assert_eq!((period.burn_down.len(), budgets), (61, [1.0, 0.75, 0.5, 0.5]));
    assert!(slo.objective.retains("a", created, slo.now()));
    assert!(!slo.objective.retains("a", created, slo.now().plus_millis(RETENTION_MS)));

    let mut dropped = 0;
    for threshold in 3..43 {
        dropped += slo.edit(&json!({ "threshold": format!("{threshold}s") }));
        slo.run(1, 1, 0);
    }
    assert_eq!((dropped, slo.report(json!({ "from": "-1d" })).unwrap().bad), (9, 30));
}

#[test]
fn burn_rules_follow_the_window() {
    for (hours, expected) in [
        (1, "2/30 1/30"),
        (24, "2/60 2/360 1/360"),
        (7 * 24, "3.36/60 2/360 1/1440 1/4320"),
        (30 * 24, "14.4/60 6/360 3/1440 1/4320"),
        (90 * 24, "43.2/60 18/360 9/1440 1/4320"),
    ] {
        let rules = BurnRule::all(Duration::from_secs(hours * 3600));
        let rules: Vec<_> = rules
            .iter()
            .map(|it| format!("{}/{}", it.factor, it.long_minutes))
            .collect();
        assert_eq!(rules.join(" "), expected);
    }
    for (window, level) in [
        ("1d", Some(BurnLevel::Fast)),
        ("7d", Some(BurnLevel::Fast)),
        ("30d", None),
    ] {
        let mut slo = StoredSlo::new(&json!({ "window": window }));
        slo.run(1440, 1000, 0);
        assert_eq!(slo.run(60, 995, 5).level(), level, "{window}");
    }
}
