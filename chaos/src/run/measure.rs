//! Measures the impact of each fault from the leader observations and the history, and scores the predictions.

use super::result::{FaultMeasurement, FaultRecord, ImpactSummary};
use crate::check::{HistoryStats, LeaderObservation, ServiceTimeline};
use crate::drill::FaultImpact;

/// Disconnects within this time after a heal are still attributed to the fault.
const AFTERMATH_US: u64 = 1_000_000;
/// Time window after injection in which to look for an election.
const ELECTION_WINDOW_US: u64 = 60_000_000;
/// Minimum fault duration for determining whether every shard kept its quorum.
const QUORUM_CHECK_MIN_US: u64 = 2_000_000;

pub fn measure(
    record: &FaultRecord,
    observations: &[LeaderObservation],
    facts: &HistoryStats,
    service: &ServiceTimeline,
) -> FaultMeasurement {
    let changed = changed(record, observations);
    let (mut detect, mut elect, mut recover) = (None::<u64>, None::<u64>, None::<u64>);
    for (shard, old) in &changed {
        let times = election(record, *shard, *old, observations);
        detect = match (detect, times.0) {
            (Some(a), Some(b)) => Some(a.min(b)),
            (a, b) => a.or(b),
        };
        elect = elect.max(times.1);
        let first_ack = times.1.and_then(|elected| facts.next_ack(*shard, elected));
        recover = recover.max(first_ack);
    }
    let since = |at: Option<u64>| at.map(|at| at.saturating_sub(record.from_us));
    let end = record.to_us + AFTERMATH_US;
    let lost = facts.disconnects.partition_point(|at| *at <= end)
        - facts.disconnects.partition_point(|at| *at < record.from_us);
    let is_available = stayed_available(record, facts, service);
    let has_failed_over = |(shard, old): &&(u16, u64)| {
        observations.iter().any(|s| {
            s.shard == *shard
                && (record.from_us..=record.to_us).contains(&s.at_us)
                && s.leader.is_some_and(|leader| leader != *old)
                && facts.next_ack(*shard, s.at_us).is_some()
        })
    };
    FaultMeasurement {
        is_majority_seen: is_available.is_some(),
        shards_failed_over: changed.iter().filter(has_failed_over).count() as u32,
        impact: FaultImpact {
            shards_leaderless: changed.len() as u32,
            devices_reconnect: lost as u32,
            majority_survives: is_available.unwrap_or(true),
        },
        detect_us: since(detect),
        elect_us: since(elect),
        recover_us: since(recover),
    }
}

/// Shards that lost their leader during the fault, with the previous leader.
fn changed(record: &FaultRecord, observations: &[LeaderObservation]) -> Vec<(u16, u64)> {
    let mut shards: Vec<u16> = observations.iter().map(|observation| observation.shard).collect();
    shards.sort_unstable();
    shards.dedup();
    let lost_leader = |shard: u16| {
        let before = observations
            .iter()
            .filter(|s| s.shard == shard && s.at_us < record.from_us && s.leader.is_some())
            .max_by_key(|s| (s.term, s.at_us))?;
        // Ignore leadership changes on other nodes, such as transfers back to a preferred leader.
        let old = before
            .leader
            .filter(|old| record.nodes.is_empty() || record.nodes.contains(old))?;
        let gone = observations.iter().any(|s| {
            s.shard == shard
                && (record.from_us..=record.to_us).contains(&s.at_us)
                && (s.term > before.term || s.leader.is_none())
                && s.leader != Some(old)
        });
        gone.then_some((shard, old))
    };
    shards.into_iter().filter_map(lost_leader).collect()
}

/// Returns when the leader loss was first detected and when a leader was elected in a later term.
fn election(
    record: &FaultRecord,
    shard: u16,
    old: u64,
    observations: &[LeaderObservation],
) -> (Option<u64>, Option<u64>) {
    let window = record.from_us..record.from_us + ELECTION_WINDOW_US;
    let term = observations
        .iter()
        .filter(|s| s.shard == shard && s.at_us < record.from_us)
        .map(|s| s.term)
        .max()
        .unwrap_or(0);
    let inside = || {
        observations
            .iter()
            .filter(|s| s.shard == shard && window.contains(&s.at_us))
    };
    let detected = inside()
        .filter(|s| s.leader != Some(old) || s.term > term)
        .map(|s| s.at_us)
        .min();
    let elected = inside()
        .filter(|s| s.leader.is_some() && s.term > term)
        .map(|s| s.at_us)
        .min();
    (detected, elected)
}

/// Whether every shard served at some time in the second half of the fault; `None` if the fault was too short. The
/// fault ends when its healing starts, because a restarted node serves before it is reported as healed.
fn stayed_available(record: &FaultRecord, facts: &HistoryStats, service: &ServiceTimeline) -> Option<bool> {
    let requested = Some(record.heal_requested_us).filter(|us| *us > 0);
    let end_us = requested.unwrap_or(record.to_us).min(service.observed().end);
    let length_us = end_us.saturating_sub(record.from_us);
    (length_us >= QUORUM_CHECK_MIN_US).then(|| !service.has_outage_throughout(&(end_us - length_us / 2..end_us), facts))
}

/// The worst-case impact across all faults, and the prediction score.
pub fn impacts(records: &[FaultRecord], expected: &str) -> ImpactSummary {
    let none = FaultImpact {
        majority_survives: true,
        ..Default::default()
    };
    let installed: Vec<&FaultRecord> = records.iter().filter(|record| record.outcome == "installed").collect();
    let near = |predicted: u32, measured: u32| predicted.abs_diff(measured) <= 2.max(predicted.max(measured) / 4);
    let (mut correct, mut all) = (0u32, 0u32);
    let (mut predicted, mut measured) = (none, none);
    for record in installed {
        let Some(found) = &record.measured else { continue };
        let (p, m) = (record.predicted, found.impact);
        predicted = predicted.worst(p);
        measured = measured.worst(m);
        let mut comparisons = vec![
            near(p.shards_leaderless, m.shards_leaderless),
            near(p.devices_reconnect, m.devices_reconnect),
        ];
        if found.is_majority_seen {
            comparisons.push(p.majority_survives == m.majority_survives);
        }
        for is_correct in comparisons {
            all += 1;
            correct += u32::from(is_correct);
        }
    }
    ImpactSummary {
        predicted,
        measured,
        score: (all > 0).then(|| f64::from(correct) / f64::from(all)),
        expected: expected.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed(at_ms: u64, leader: Option<u64>, term: u64) -> LeaderObservation {
        LeaderObservation {
            at_us: at_ms * 1_000,
            node: 2,
            shard: 3,
            leader,
            term,
        }
    }

    #[test]
    fn detection_and_election_are_measured_separately() {
        let record = FaultRecord {
            from_us: 1_000_000,
            to_us: 3_000_000,
            outcome: "installed".into(),
            predicted: FaultImpact {
                shards_leaderless: 1,
                devices_reconnect: 0,
                majority_survives: true,
            },
            ..Default::default()
        };
        let observations = [
            observed(10, Some(1), 4),
            observed(1_200, None, 5),
            observed(1_700, Some(2), 5),
            observed(9_000, Some(1), 6),
        ];
        let measured = measure(
            &record,
            &observations,
            &HistoryStats::default(),
            &ServiceTimeline::default(),
        );
        assert_eq!((measured.detect_us, measured.elect_us), (Some(200_000), Some(700_000)));
        assert_eq!(measured.impact.shards_leaderless, 1);
        assert_eq!(measured.shards_failed_over, 0, "the new leader acknowledged nothing");
        let quiet = measure(
            &record,
            &observations[..1],
            &HistoryStats::default(),
            &ServiceTimeline::default(),
        );
        assert_eq!((quiet.detect_us, quiet.impact.shards_leaderless), (None, 0));
        let records = [FaultRecord {
            measured: Some(measured),
            ..record
        }];
        assert_eq!(impacts(&records, "").score, Some(1.0));
    }

    /// The node is killed at 10 s and restarted at 14 s. It acknowledges writes at 15 s, and counts as healed at 16 s.
    #[test]
    fn a_restart_is_not_a_retained_quorum() {
        let record = FaultRecord {
            from_us: 10_000_000,
            heal_requested_us: 14_000_000,
            to_us: 16_000_000,
            ..Default::default()
        };
        let mut facts = HistoryStats::default();
        facts.acks.insert(3, vec![9_000_000, 15_000_000]);
        for (down_until_us, expected) in [(14_900_000, false), (11_000_000, true)] {
            let (mut service, shard) = (ServiceTimeline::default(), crate::drill::ShardName::Data(3));
            let down = crate::check::ShardService {
                is_down: true,
                ..Default::default()
            };
            service.record(shard, 10_200_000..down_until_us, down);
            service.record(shard, down_until_us..20_000_000, Default::default());
            assert_eq!(stayed_available(&record, &facts, &service), Some(expected));
        }
    }
}
