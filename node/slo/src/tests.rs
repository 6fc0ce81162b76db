//! Budgets and alarms over simulated days.

mod periods;

use actors::id::{GatewayId, TenantId};
use actors::time::Timestamp;
use actors::usage::DAY_MS;
use cluster::keys::KeySpace;
use cluster::slo::history::{SloHead, SloHistory, SloKey, SloUpdate, MINUTE_MS};
use cluster::slo::*;
use cluster::storage::memory::MemoryState;
use cluster::storage::{StateBatch, StateStore};
use proptest::prelude::*;
use serde_json::{json, Value};

use crate::accounting::{advance, SloObservation};

const SPACE: KeySpace = KeySpace {
    shard: HISTORY_SHARD,
    generation: 0,
};

fn parse(changes: &Value) -> Result<Objective, SloKeyError> {
    let mut fields = json!({ "indicator": "ingest", "target": 0.999 })
        .as_object()
        .unwrap()
        .clone();
    fields.extend(changes.as_object().unwrap().clone());
    Objective::parse(&fields)
}

struct StoredSlo {
    store: MemoryState,
    key: SloKey,
    objective: Objective,
    head: SloHead,
}

impl StoredSlo {
    fn new(changes: &Value) -> Self {
        let since = Timestamp(20_000 * DAY_MS);
        let mut objective = parse(changes).unwrap();
        objective.succeed(None, since);
        Self {
            store: MemoryState::new(),
            key: (TenantId::DEFAULT, "a".into()),
            objective,
            head: SloHead::new(since),
        }
    }

    fn advance(&mut self, minutes: u64, change: impl FnOnce(&mut SloObservation)) {
        let previous = self.head.totals;
        let at = Timestamp(previous.time_ms + minutes * MINUTE_MS);
        let mut observed = SloObservation {
            at,
            ..SloObservation::default()
        };
        change(&mut observed);
        advance(&mut self.head, &self.objective, observed);
        let advance = SloUpdate::Advance {
            previous,
            head: Box::new(self.head.clone()),
        };
        let key = (
            self.key.0,
            self.objective.history_name(&self.key.1, self.objective.since),
        );
        for update in SloUpdate::quarter_hour(previous, self.head.totals)
            .into_iter()
            .chain([advance])
        {
            let ops = update.row_changes(SPACE, &key);
            self.store.write(StateBatch { ops }).unwrap();
        }
    }

    /// Adds the events in each of the minutes.
    fn run(&mut self, minutes: u64, good: u64, bad: u64) -> SloStatus {
        (0..minutes).for_each(|_| self.advance(1, |it| it.sampled = EventCounts { good, bad }));
        SloStatus::read(
            &SloHistory {
                view: &*self.store.view(),
                space: SPACE,
            },
            &self.key,
            &self.objective,
        )
        .unwrap()
    }
}

#[test]
fn a_quiet_night_weighs_less_than_a_busy_day_and_old_errors_leave_the_window() {
    let mut slo = StoredSlo::new(&json!({ "window": "5d" }));
    assert_eq!(slo.run(10, 0, 0).budget_remaining(), None);
    slo.run(720, 1, 1);
    let status = slo.run(720, 3998, 0);
    assert_eq!(
        (status.attainment(), status.budget_remaining()),
        (Some(0.99975), Some(0.75))
    );
    assert_eq!(slo.run(4 * 1440, 1, 0).counts.bad, 720);
    assert_eq!(slo.run(1440, 1, 0).budget_remaining(), Some(1.0));
}

#[test]
fn alarms_need_both_windows_and_ten_bad_events() {
    let mut slo = StoredSlo::new(&json!({}));
    assert_eq!(slo.run(9, 0, 1).level(), None);
    assert_eq!(slo.run(1, 0, 1).level(), Some(BurnLevel::Fast));
    assert_eq!(slo.run(3 * 1440, 1000, 0).level(), None);
    assert_eq!(slo.run(8, 900, 100).level(), None);
    let status = slo.run(1, 900, 100);
    assert_eq!(
        (status.level(), status.burn_rate(60)),
        (Some(BurnLevel::Fast), Some(15.0))
    );
    assert_eq!(slo.run(5, 1000, 0).level(), None);
    assert_eq!(slo.run(1440, 996, 4).level(), Some(BurnLevel::Slow));
}

#[test]
fn downtime_is_bad_and_is_spread_over_its_duration() {
    for (method, rate, per_minute) in [
        ("occurrences", 0.5, 30_000),
        ("occurrences", 0.0, 12),
        ("timeslices", 0.5, 1),
    ] {
        let mut slo = StoredSlo::new(&json!({ "budgeting_method": method }));
        assert_eq!(slo.run(3, 0, 0).attainment(), None);
        slo.advance(120, |it| (it.down_ms, it.events_per_ms) = (120 * MINUTE_MS, rate));
        let status = slo.run(2, 1, 0);
        assert_eq!(
            (status.counts, status.recent[&5].bad),
            (
                EventCounts {
                    good: 2,
                    bad: 120 * per_minute
                },
                3 * per_minute
            )
        );
    }
}

#[test]
fn a_node_that_is_absent_or_restarts_is_counted_once() {
    let mut slo = StoredSlo::new(&json!({}));
    for samples in [
        &[(1, 10), (2, 5)][..],
        &[(1, 10)],
        &[(1, 12), (2, 7)],
        &[(3, 1), (2, 7)],
    ] {
        let counter = |&(boot, good)| {
            (
                GatewayId {
                    node: 1 + boot % 2,
                    boot,
                },
                EventCounts::of(true, good),
            )
        };
        slo.advance(1, |it| it.counters = samples.iter().map(counter).collect());
    }
    assert_eq!(slo.run(0, 0, 0).counts.good, 12 + 7 + 1);
}

#[test]
fn errors_name_their_key() {
    for (key, value) in [
        ("target", json!(99.9)),
        ("target", json!(1)),
        ("target", json!("99,9 %")),
        ("target", json!("NaN")),
        ("window", json!("91d")),
        ("threshold", json!(250)),
        ("treshold", json!("1s")),
        ("where", json!("true")),
        ("timeslice_target", json!(0.9)),
        ("then", json!([{ "disable": true }])),
        ("since", json!(1)),
    ] {
        assert_eq!(parse(&json!({ key: value })).unwrap_err().key, key);
    }
    assert_eq!(parse(&json!({ "target": "99.9 %" })).unwrap().target, 0.999);
}

proptest! {
    #[test]
    fn fuzzed_definitions_are_rejected_or_stored_unchanged(
        fields in prop::collection::btree_map("target|threshold|window|where|about", "[0-9.]{0,5}(%|ms|h|d|e9)?|\\PC{0,9}", 0..3),
    ) {
        if let Ok(objective) = parse(&json!(fields)) {
            let stored = objective.to_json();
            prop_assert_eq!(Objective::from_stored(&stored.to_string()).unwrap().to_json(), stored);
        }
    }
}
