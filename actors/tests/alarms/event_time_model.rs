//! Compares the live rule and `rule test` with an independent model, using random gaps, batches and reordering.
//!
//! The model stores all readings, sorts them, and computes each window from scratch. A failure reports its seed.

use actors::rules::Backtest;

use super::event_time::{reading, Period, DAY_BEFORE};
use super::*;

const SEEDS: u64 = 600;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

/// Seconds since [`DAY_BEFORE`], and the value.
type ModelReading = (u64, f64);
/// The text of `raise`, and its result for the values of a window in time order.
type ModelCondition = (&'static str, fn(&[f64]) -> Option<bool>);

const THRESHOLD: ModelCondition = ("body.t > 5", |all| Some(*all.last()? > 5.0));
const AGGREGATES: [ModelCondition; 9] = [
    ("max(body.t) > 7", |all| {
        Some(all.iter().copied().reduce(f64::max)? > 7.0)
    }),
    ("avg(body.t) > 5.0001", |all| {
        Some(all.iter().copied().reduce(|a, b| a + b)? / all.len() as f64 > 5.0001)
    }),
    ("count() < 2", |all| Some(all.len() < 2)),
    ("first(body.t) > 5", |all| Some(*all.first()? > 5.0)),
    ("last(body.t) > 5", |all| Some(*all.last()? > 5.0)),
    ("change(body.t) < 0", |all| {
        all.get(1).map(|_| all[all.len() - 1] < all[0])
    }),
    ("lag(body.t) > 5", |all| Some(*all.iter().rev().nth(1)? > 5.0)),
    ("changed(body.t)", |all| Some(all.iter().rev().nth(1)? != all.last()?)),
    ("last(body.t) - min(body.t) > 3", |all| {
        Some(*all.last()? - all.iter().copied().reduce(f64::min)? > 3.0)
    }),
];

/// Lengths are in seconds.
#[derive(Clone, Copy, Debug)]
enum ModelWindow {
    Each,
    Hopping { size: u64, hop: u64 },
    Session { gap: u64 },
    Last(usize),
}

struct ModelScenario {
    window_kind: ModelWindow,
    condition: ModelCondition,
    hold: u64,
    late: u64,
    in_payload: bool,
    /// In the order of arrival.
    batches: Vec<Vec<ModelReading>>,
}

/// The result of `raise` at a time, and whether there was any reading.
type Evaluation = (u64, Option<bool>, bool);

impl ModelScenario {
    fn random(random: &mut Random) -> Self {
        let window_kind = random.pick(&[
            ModelWindow::Each,
            ModelWindow::Hopping { size: 60, hop: 60 },
            ModelWindow::Hopping { size: 90, hop: 30 },
            ModelWindow::Session { gap: 40 },
            ModelWindow::Last(2),
            ModelWindow::Last(4),
        ]);
        let (hold, late) = (random.pick(&[0, 0, 30, 60, 100]), random.pick(&[0, 20, 60, 200]));
        let mut at = 1_000;
        let mut readings: Vec<ModelReading> = Vec::new();
        for _ in 0..10 + random.below(50) {
            at += random.pick(&[0, 1, 10, 10, 20, 20, 30, 60, 130, 700]);
            readings.push((at, random.below(10) as f64));
        }
        for _ in 0..random.below(20) {
            let index = random.below(readings.len() as u64) as usize;
            let other = (index + random.pick(&[1, 1, 2, 6])).min(readings.len() - 1);
            readings.swap(index, other);
        }
        let mut batches = Vec::new();
        while !readings.is_empty() {
            let count = random.pick(&[1, 1, 1, 3, 20]).min(readings.len());
            batches.push(readings.drain(..count).collect());
        }
        let is_each = matches!(window_kind, ModelWindow::Each);
        Self {
            window_kind,
            condition: if is_each { THRESHOLD } else { random.pick(&AGGREGATES) },
            hold,
            // Without `late` and `hold`, out-of-order crossings raise separate alarms; another test covers that.
            late: if is_each && hold == 0 { late.max(20) } else { late },
            in_payload: random.below(2) == 0,
            batches,
        }
    }

    fn rule(&self) -> Value {
        let secs = |secs: u64| format!("{secs}s");
        let time = if self.in_payload { "body.ts" } else { "device" };
        let mut rule =
            json!({ "raise": self.condition.0, "time": time, "hold": secs(self.hold), "late": secs(self.late) });
        match self.window_kind {
            ModelWindow::Each => {}
            ModelWindow::Hopping { size, hop } => rule["window"] = json!({ "hopping": [secs(size), secs(hop)] }),
            ModelWindow::Session { gap } => rule["window"] = json!({ "session": secs(gap) }),
            ModelWindow::Last(count) => rule["window"] = json!({ "last": count }),
        }
        rule
    }

    /// The alarms of the model, and the number of late readings.
    fn expected(&self) -> (Vec<Period>, u64) {
        // Each accepted reading with the watermark at its arrival.
        let (mut accepted, mut newest, mut late) = (Vec::<(ModelReading, u64)>::new(), 0_u64, 0);
        for batch in &self.batches {
            let mut batch = batch.clone();
            batch.sort_by_key(|(at, _)| *at);
            for (at, value) in batch {
                let watermark = newest.saturating_sub(self.late);
                let is_late = match self.window_kind {
                    ModelWindow::Hopping { size, hop } => at / hop * hop + size <= watermark,
                    _ => at < watermark,
                };
                if is_late {
                    late += 1;
                } else {
                    accepted.push(((at, value), watermark));
                    newest = newest.max(at);
                }
            }
        }
        accepted.sort_by_key(|((at, _), _)| *at);
        (self.alarms(&self.evaluations(&accepted)), late)
    }

    fn evaluations(&self, accepted: &[(ModelReading, u64)]) -> Vec<Evaluation> {
        let readings: Vec<ModelReading> = accepted.iter().map(|(reading, _)| *reading).collect();
        let evaluate = |at: u64, window: &[ModelReading]| {
            let values: Vec<f64> = window.iter().map(|(_, value)| *value).collect();
            (at, (self.condition.1)(&values), !values.is_empty())
        };
        let last_at = |window: &[ModelReading]| window[window.len() - 1].0;
        match self.window_kind {
            ModelWindow::Each => readings.chunks(1).map(|one| evaluate(one[0].0, one)).collect(),
            ModelWindow::Last(count) => readings.windows(count).map(|all| evaluate(last_at(all), all)).collect(),
            ModelWindow::Session { gap } => {
                let sessions = readings.chunk_by(|a, b| b.0 - a.0 < gap);
                sessions.map(|all| evaluate(last_at(all) + gap, all)).collect()
            }
            ModelWindow::Hopping { size, hop } => {
                let data_end = last_at(&readings) / hop * hop + hop;
                let windows = (1..=(data_end + size) / hop).map(|number| {
                    let end = number * hop;
                    let within = accepted
                        .iter()
                        .filter(|((at, _), watermark)| *at < end && end <= at + size && *watermark < end);
                    evaluate(end, &within.map(|(reading, _)| *reading).collect::<Vec<_>>())
                });
                let windows = windows.skip_while(|(_, _, has_data)| !has_data);
                windows
                    .filter(|(end, raise, _)| *end <= data_end || *raise == Some(true))
                    .collect()
            }
        }
    }

    fn alarms(&self, evaluations: &[Evaluation]) -> Vec<Period> {
        let is_window = matches!(
            self.window_kind,
            ModelWindow::Hopping { .. } | ModelWindow::Session { .. }
        );
        let (mut alarms, mut true_since) = (Vec::new(), None::<u64>);
        for &(at, raise, has_data) in evaluations {
            match (true_since, raise) {
                (None, Some(true)) => true_since = Some(at),
                (Some(since), Some(false)) => {
                    let raised = since + self.hold;
                    if self.hold > 0 && (at < raised || (at == raised && is_window)) {
                        true_since = None;
                    } else if has_data {
                        alarms.push((since, raised, Some(at)));
                        true_since = None;
                    }
                }
                _ => {}
            }
        }
        alarms.extend(true_since.map(|since| (since, since + self.hold, None)));
        alarms
    }

    /// Returns the alarms and late readings of the live rule, after checking that `rule test` finds the same.
    fn run(&self, seed: u64, mut pause_ms: impl FnMut() -> u64) -> (Vec<Period>, u64) {
        let mut fixture = RuleFixture::with_rule("r", self.rule());
        let backtested = rules(&[("r", self.rule())]);
        let mut backtest = Backtest::new(fixture.key.clone(), [None, None, None], backtested.clone(), fixture.now);
        for batch in &self.batches {
            fixture.advance(pause_ms());
            let message = |&(at, value): &ModelReading| {
                if self.in_payload {
                    TelemetryMessage {
                        body: json!({ "t": value, "ts": DAY_BEFORE / SEC + at })
                            .to_string()
                            .into_bytes(),
                        ..TelemetryMessage::default()
                    }
                } else {
                    reading(at, value)
                }
            };
            backtest.add_batch(batch.iter().map(message), fixture.now);
            fixture.upload(batch.iter().map(message).collect());
        }
        fixture.advance(20 * MIN);
        backtest.advance_to(fixture.now);
        assert_eq!(fixture.state.due().rules, None, "seed {seed}: no timer should be left");
        let secs = |at: Timestamp| (at.0 - DAY_BEFORE) / SEC;
        let alarms = backtest.alarms.iter();
        let alarms = alarms.map(|alarm| (secs(alarm.since), secs(alarm.raised_at), alarm.ended_at.map(secs)));
        let live = (fixture.periods(), fixture.late());
        let counts = backtested.all[0].unevaluated.counts();
        let late = counts.iter().filter(|counted| counted.reason.name() == "late");
        let backtested = (
            alarms.collect::<Vec<_>>(),
            late.map(|counted| counted.count).sum::<u64>(),
        );
        assert_eq!(backtested, live, "seed {seed}: {}", self.rule());
        live
    }
}

#[test]
fn live_rule_and_rule_test_match_the_model() {
    let (mut alarms, mut late) = (0, 0);
    for seed in 0..SEEDS {
        let scenario = ModelScenario::random(&mut Random(seed));
        let found = scenario.run(seed, || 1);
        let (rule, batches) = (scenario.rule(), &scenario.batches);
        assert_eq!(found, scenario.expected(), "seed {seed}: {rule} {batches:?}");
        (alarms, late) = (alarms + found.0.len() as u64, late + found.1);
    }
    assert!(
        alarms > SEEDS && late > SEEDS / 2,
        "{alarms} alarms, {late} late readings"
    );
}

/// Pauses let the watermark advance, so windows are evaluated before all their readings have arrived.
#[test]
fn live_rule_and_rule_test_agree_when_uploads_pause() {
    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let scenario = ModelScenario::random(&mut random);
        let (alarms, _) = scenario.run(seed, || random.pick(&[1, 1, 700, 15 * SEC, 5 * MIN]));
        for (since, raised, ended) in alarms {
            assert!(
                since <= raised && ended.is_none_or(|ended| raised <= ended),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn pauses_lose_no_crossing_of_readings_that_arrive_in_order() {
    for seed in 0..SEEDS {
        let mut random = Random(seed);
        let mut scenario = ModelScenario::random(&mut random);
        let mut readings = scenario.batches.concat();
        readings.sort_by_key(|(at, _)| *at);
        scenario.batches = readings.chunks(3).map(<[ModelReading]>::to_vec).collect();
        let size = random.pick(&[30, 90]);
        (scenario.window_kind, scenario.condition) = (ModelWindow::Hopping { size, hop: 30 }, AGGREGATES[0]);
        scenario.hold = 0;
        let (alarms, late) = scenario.run(seed, || random.pick(&[1, 15 * SEC, 10 * MIN]));
        assert_eq!(late, 0, "seed {seed}");
        for (at, _) in readings.iter().filter(|(_, value)| *value > 7.0) {
            let end = at / 30 * 30 + 30;
            let covers = |(since, _, ended): &Period| *since <= end && ended.is_none_or(|ended| end < ended);
            assert!(alarms.iter().any(covers), "seed {seed}: {at} is in none of {alarms:?}");
        }
    }
}
