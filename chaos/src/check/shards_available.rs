//! High availability (G6): a shard serves while a majority of its replicas can communicate.
//!
//! The quorum guard records when each shard had no leader with an in-sync majority, and when the model excuses that.
//! The history adds the outages that the cluster does not report.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{DrillEvidence, HistoryStats, InvariantResult, InvariantViolation, BUCKET_US, REPORTED_VIOLATIONS_MAX};
use crate::drill::ShardName;

pub const NAME: &str = "shards_available";
const DESCRIPTION: &str = "a shard serves while a majority of its replicas can communicate (G6)";
/// Time allowed for detecting a failure and electing a leader, with a margin for busy machines.
pub const OUTAGE_ALLOWANCE_US: u64 = 10_000_000;
/// Time for devices to notice a broken connection and to reconnect, after the fault that stranded them.
const RECONNECT_GRACE_US: u64 = 20_000_000;

/// The state of a shard at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardService {
    /// No node reports a leader that is in sync and has an in-sync majority.
    pub is_down: bool,
    /// Faults and failures may have taken the majority, so the shard need not serve.
    pub is_excused: bool,
    /// Devices may be waiting for a reason other than their shard.
    pub has_stranded_devices: bool,
}

impl ShardService {
    /// The state between two observations that are far apart, such as before and after healing.
    pub fn since(self, previous: Self) -> Self {
        Self {
            is_down: self.is_down && previous.is_down,
            is_excused: self.is_excused || previous.is_excused,
            has_stranded_devices: self.has_stranded_devices || previous.has_stranded_devices,
        }
    }
}

/// The consecutive states of every shard, with their intervals in microseconds.
#[derive(Clone, Debug, Default)]
pub struct ServiceTimeline(BTreeMap<ShardName, Vec<(Range<u64>, ShardService)>>);

impl ServiceTimeline {
    /// Appends an interval, which starts where the previous one of this shard ends.
    pub fn record(&mut self, shard: ShardName, interval_us: Range<u64>, state: ShardService) {
        let states = self.0.entry(shard).or_default();
        match states.last_mut() {
            Some((last, previous)) if *previous == state => last.end = interval_us.end,
            _ => states.push((interval_us, state)),
        }
    }

    /// The interval that the timeline covers.
    pub fn observed(&self) -> Range<u64> {
        let states = self.0.values().next();
        let ends = states.and_then(|states| states.first().zip(states.last()));
        ends.map_or(0..0, |((first, _), (last, _))| first.start..last.end)
    }

    /// Whether a shard acknowledged nothing during the whole interval, excused or not: it was reported as down, or it
    /// had lost its majority and left messages waiting.
    pub fn has_outage_throughout(&self, interval_us: &Range<u64>, facts: &HistoryStats) -> bool {
        let covers = |gap: &Range<u64>| gap.start <= interval_us.start && interval_us.end <= gap.end;
        self.0.keys().any(|shard| {
            let gap_while = |matches: fn(&ShardService) -> bool| {
                let intervals = self.intervals(*shard, matches).into_iter();
                intervals.flat_map(|it| ack_gaps(*shard, it, facts)).find(covers)
            };
            let has_waited = |gap: Range<u64>| match shard {
                ShardName::Data(id) => facts.unserved_seconds(*id, gap.start / BUCKET_US..gap.end / BUCKET_US) > 0,
                ShardName::Catalog => false,
            };
            gap_while(|state| state.is_down).is_some() || gap_while(|state| state.is_excused).is_some_and(has_waited)
        })
    }

    /// The maximal intervals in which the state of the shard matches.
    fn intervals(&self, shard: ShardName, matches: impl Fn(&ShardService) -> bool) -> Vec<Range<u64>> {
        let mut merged: Vec<Range<u64>> = Vec::new();
        let states = self.0.get(&shard).into_iter().flatten();
        for (interval, _) in states.filter(|(_, state)| matches(state)) {
            match merged.last_mut() {
                Some(last) if last.end == interval.start => last.end = interval.end,
                _ => merged.push(interval.clone()),
            }
        }
        merged
    }

    /// The longest interval in which the shard should have served and did not.
    fn longest_outage(&self, shard: ShardName, facts: &HistoryStats) -> Option<Range<u64>> {
        let down = self.intervals(shard, |state| state.is_down && !state.is_excused);
        let reported = down.into_iter().flat_map(|it| ack_gaps(shard, it, facts));
        let unclear = self.intervals(shard, |state| state.is_excused || state.has_stranded_devices);
        let Range { mut start, end } = self.observed();
        let mut clear = Vec::new();
        for interval in unclear {
            clear.push(start..interval.start);
            start = interval.end + RECONNECT_GRACE_US;
        }
        clear.push(start..end);
        let clear = clear.into_iter().filter(|it| !it.is_empty());
        let gaps = clear.flat_map(|it| ack_gaps(shard, it, facts));
        let silent = gaps.filter(|gap| has_waiting_messages(shard, gap, facts));
        reported.chain(silent).max_by_key(length_us)
    }
}

pub fn check_shards_available(evidence: &DrillEvidence) -> InvariantResult {
    let service = &evidence.service;
    if service.0.is_empty() {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "the shards were not observed during faults");
    }
    let outage_of = |shard: &ShardName| Some((*shard, service.longest_outage(*shard, &evidence.facts)?));
    let mut outages: Vec<(ShardName, Range<u64>)> = service.0.keys().filter_map(outage_of).collect();
    let secs = |us: u64| us as f64 / 1e6;
    let text = format!(
        "{} shards including the catalog, longest outage with a majority {:.1} s, allowance {:.0} s",
        service.0.len(),
        secs(outages.iter().map(|(_, outage)| length_us(outage)).max().unwrap_or(0)),
        secs(OUTAGE_ALLOWANCE_US)
    );
    outages.retain(|(_, outage)| length_us(outage) > OUTAGE_ALLOWANCE_US);
    let violation = |(shard, outage): &(ShardName, Range<u64>)| InvariantViolation {
        what: format!(
            "{shard} did not serve for {:.1} s although a majority of its replicas could communicate (G6)",
            secs(length_us(outage))
        ),
        at_us: outage.start,
        during: evidence.fault_at(outage.start + length_us(outage) / 2),
        file: "report.html".into(),
        ..Default::default()
    };
    let violations = outages.iter().take(REPORTED_VIOLATIONS_MAX).map(violation).collect();
    InvariantResult::of(NAME, DESCRIPTION, text, outages.len() as u64, violations)
}

fn length_us(interval: &Range<u64>) -> u64 {
    interval.end.saturating_sub(interval.start)
}

/// Splits the interval at each acknowledgement of the shard.
fn ack_gaps(shard: ShardName, interval: Range<u64>, facts: &HistoryStats) -> Vec<Range<u64>> {
    let acks = match shard {
        ShardName::Data(id) => facts.acks.get(&id).map_or(&[][..], Vec::as_slice),
        ShardName::Catalog => &[],
    };
    let inside = acks[acks.partition_point(|at| *at < interval.start)..].iter().copied();
    let ends = inside.take_while(|at| *at < interval.end).chain([interval.end]);
    let mut start = interval.start;
    ends.map(|end| std::mem::replace(&mut start, end)..end).collect()
}

/// Whether messages were due and not served in at least half of the seconds of the gap. Otherwise the shard may be idle.
fn has_waiting_messages(shard: ShardName, gap: &Range<u64>, facts: &HistoryStats) -> bool {
    let ShardName::Data(id) = shard else { return false };
    let seconds = gap.start.div_ceil(BUCKET_US)..gap.end / BUCKET_US;
    !seconds.is_empty() && 2 * facts.unserved_seconds(id, seconds.clone()) >= seconds.end - seconds.start
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::{InvariantStatus, TrafficBucket};

    /// Each character is two seconds. States: serving (`.`), down (`D`), down and excused (`e`), stranded devices
    /// (`s`). Traffic: acknowledged (`a`), waiting (`w`), none (`.`).
    #[test]
    fn only_an_unexcused_outage_beyond_the_allowance_is_a_violation() {
        for (states, traffic, is_violated) in [
            (".DDDDDD.", "........", true),
            (".DDDD...", "awwwwaaa", false),
            (".eeeeee.", "awwwwwwa", false),
            (".eeeDDD.", "awwwwwwa", false),
            ("eDDDDDD.", "wwwwwwwa", true),
            // The status is late, but the shard acknowledges writes.
            (".DDDDDD.", "aaaaaaaa", false),
            // The status is healthy, but the shard acknowledges nothing.
            ("........", "awwwwwwa", true),
            (".ss.....", "awwwwwwa", false),
            (".s.................", "awwwwwwwwwwwwwwwwww", true),
            ("........", "aw.....a", false),
        ] {
            let mut evidence = DrillEvidence::default();
            for (step, (state, traffic)) in (0..).zip(states.chars().zip(traffic.chars())) {
                let (from_us, facts) = (step * 2_000_000, &mut evidence.facts);
                let state = ShardService {
                    is_down: matches!(state, 'D' | 'e'),
                    is_excused: state == 'e',
                    has_stranded_devices: state == 's',
                };
                evidence
                    .service
                    .record(ShardName::Data(1), from_us..from_us + 2_000_000, state);
                let bucket = TrafficBucket {
                    intended: u32::from(traffic != '.'),
                    served: u32::from(traffic == 'a'),
                    ..Default::default()
                };
                facts.buckets.entry(1).or_default().extend([bucket; 2]);
                let acks = [from_us, from_us + 1_900_000].into_iter().filter(|_| traffic == 'a');
                facts.acks.entry(1).or_default().extend(acks);
            }
            let result = check_shards_available(&evidence);
            assert_eq!(result.holds == InvariantStatus::No, is_violated, "{states} {traffic}");
        }
    }
}
