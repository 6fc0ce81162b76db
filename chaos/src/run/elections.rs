//! Evaluates `checks.elections_max`: a fault must not depose the leaders of other nodes. Each of these elections is too
//! short for a threshold to notice.

use std::collections::{BTreeMap, BTreeSet};

use super::result::FaultRecord;
use crate::check::{InvariantResult, InvariantViolation, LeaderObservation, REPORTED_VIOLATIONS_MAX};

const NAME: &str = "leaders_stay";
const DESCRIPTION: &str = "shards keep the leaders that no fault targets";

pub fn check(records: &[FaultRecord], observations: &[LeaderObservation], max: u32) -> InvariantResult {
    let installed = || records.iter().filter(|record| record.outcome == "installed");
    let (mut most, mut violations) = (None, Vec::new());
    for record in installed() {
        let concurrent = installed().filter(|other| other.from_us <= record.to_us && record.from_us <= other.to_us);
        let targets: Vec<u64> = concurrent.flat_map(|other| other.nodes.iter().copied()).collect();
        for (shard, count) in elections(record, &targets, observations) {
            most = most.max(Some(count));
            violations.extend((count > max as usize).then(|| InvariantViolation {
                what: format!("shard {shard} had {count} elections, although no fault targeted its leader"),
                at_us: record.from_us,
                during: Some(record.id.clone()),
                file: "sightings.jsonl".into(),
                ..Default::default()
            }));
        }
    }
    let Some(most) = most else {
        return InvariantResult::not_checked(NAME, DESCRIPTION, "no fault spared the leader of a shard");
    };
    let count = violations.len() as u64;
    violations.truncate(REPORTED_VIOLATIONS_MAX);
    let evidence = format!("at most {most} elections in a shard, limit {max}");
    InvariantResult::of(NAME, DESCRIPTION, evidence, count, violations)
}

/// The number of elections during the fault, for each shard that none of the `targets` led when it began.
fn elections(record: &FaultRecord, targets: &[u64], observations: &[LeaderObservation]) -> Vec<(u16, usize)> {
    let (mut before, mut during) = (BTreeMap::new(), BTreeSet::new());
    for seen in observations.iter().filter(|seen| seen.at_us <= record.to_us) {
        let Some(leader) = seen.leader else { continue };
        if seen.at_us < record.from_us {
            let latest = before.entry(seen.shard).or_insert((seen.term, leader));
            *latest = (*latest).max((seen.term, leader));
        } else {
            during.insert((seen.shard, seen.term));
        }
    }
    let spared = before.into_iter().filter(|(_, (_, leader))| !targets.contains(leader));
    let later_terms = |shard: u16, term: u64| during.range((shard, term + 1)..=(shard, u64::MAX)).count();
    spared
        .map(|(shard, (term, _))| (shard, later_terms(shard, term)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::InvariantStatus::{No, NotJudged, Yes};

    #[test]
    fn only_the_elections_of_spared_leaders_count() {
        // The fault covers terms 2 to 4.
        let seen = |term: u64| LeaderObservation {
            at_us: term * 10,
            node: 3,
            shard: 7,
            leader: Some(1),
            term,
        };
        let observations = [1, 2, 2, 3, 4, 5].map(seen);
        for (target, max, expected) in [(2, 2, No), (2, 3, Yes), (1, 0, NotJudged)] {
            let record = FaultRecord {
                outcome: "installed".into(),
                nodes: vec![target],
                from_us: 15,
                to_us: 45,
                ..Default::default()
            };
            assert_eq!(check(&[record], &observations, max).holds, expected, "{target} {max}");
        }
    }
}
