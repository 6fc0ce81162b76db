//! Decides which process may use the identity of an edge. Two machines that boot from copies of one disk have the same
//! key, so only their behaviour tells them apart: a process that was replaced never returns, and neither does a disk.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

const INSTANCES_MAX: usize = 16;
/// How long a copy is reported after its last poll. It polls at least twice as often.
const RUNNING_COPY_MS: u64 = 70_000;
/// How long it is reported after the original has returned, because the two may never run at the same time.
const ALTERNATING_COPY_MS: u64 = 3_600_000;

/// The processes that have polled with the current key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeInstances {
    /// In order of precedence: the starts of the original, then those of its copies.
    known: Vec<EdgeInstance>,
    /// The one that upstream serves.
    active: Option<u32>,
    copy_until: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct EdgeInstance {
    id: u32,
    /// A later process has started from its disk.
    has_successor: bool,
    /// Its first poll while another one was active. That may be a delayed request of a dead process; a second is not.
    first_claim: Option<u64>,
}

/// A poll of a process that is not the active one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceClaim {
    /// See [`instance_of`].
    pub poll: u64,
    /// The last earlier process on the same disk that has reached upstream. For older edges, the active one.
    pub predecessor: Option<u32>,
    /// Whether the active process has shown a sign of life.
    pub is_active_alive: bool,
}

/// How a process relates to the active one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceRank {
    Active,
    /// A restart, a reverted or empty disk, or the first start of a copy.
    Unknown,
    /// It takes over even if the active one is alive.
    Senior,
    Junior,
}

/// A process numbers its polls from a random start, so their upper half identifies it, in every version of the edge.
/// A carry looks like a restart.
pub fn instance_of(poll: u64) -> u32 {
    (poll >> 32) as u32
}

impl EdgeInstances {
    pub fn has_copy(&self, now: Timestamp) -> bool {
        self.copy_until > Some(now)
    }

    pub fn active(&self) -> Option<u32> {
        self.active
    }

    pub fn rank(&self, id: u32, predecessor: Option<u32>) -> InstanceRank {
        if self.active == Some(id) {
            return InstanceRank::Active;
        }
        match self.position(Some(id)).or(self.other_disk(predecessor)) {
            None => InstanceRank::Unknown,
            own if own < self.position(self.active) => InstanceRank::Senior,
            Some(_) => InstanceRank::Junior,
        }
    }

    pub fn claim(&mut self, claim: InstanceClaim, now: Timestamp) {
        let id = instance_of(claim.poll);
        let rank = self.rank(id, claim.predecessor);
        if rank == InstanceRank::Active {
            return;
        }
        let position = self.position(Some(id)).unwrap_or_else(|| self.insert(id, claim));
        let is_confirmed = *self.known[position].first_claim.get_or_insert(claim.poll) != claim.poll;
        let takes_over = match rank {
            InstanceRank::Senior if is_confirmed => {
                self.copy_until = Some(now.plus_millis(ALTERNATING_COPY_MS));
                true
            }
            InstanceRank::Junior if is_confirmed => {
                self.copy_until = Some(now.plus_millis(RUNNING_COPY_MS));
                !claim.is_active_alive
            }
            InstanceRank::Unknown => self.active.is_none() || !claim.is_active_alive,
            _ => false,
        };
        if takes_over {
            (self.active, self.known[position].first_claim) = (Some(id), None);
        }
        if self.known.len() > INSTANCES_MAX {
            // The processes that may still have a successor are kept longest.
            let others = self.known.iter().enumerate();
            let others = others.filter(|(_, it)| it.id != id && Some(it.id) != self.active);
            let obsolete = others.min_by_key(|(_, it)| !it.has_successor).map(|(at, _)| at);
            self.known.remove(obsolete.unwrap_or_default());
        }
    }

    fn position(&self, id: Option<u32>) -> Option<usize> {
        self.known.iter().position(|it| Some(it.id) == id)
    }

    /// The position of `predecessor`, if it was the last process on a disk other than the active one.
    fn other_disk(&self, predecessor: Option<u32>) -> Option<usize> {
        self.position(predecessor)
            .filter(|at| predecessor != self.active && !self.known[*at].has_successor)
    }

    /// A process inherits the precedence of the one that it follows. Returns its position.
    fn insert(&mut self, id: u32, claim: InstanceClaim) -> usize {
        let replaced = self.position(self.active).filter(|_| !claim.is_active_alive);
        let follows = self.other_disk(claim.predecessor).or(replaced);
        if let Some(at) = follows {
            self.known[at].has_successor |= claim.predecessor == Some(self.known[at].id);
        }
        let position = follows.map_or(self.known.len(), |at| at + 1);
        let instance = EdgeInstance {
            id,
            has_successor: false,
            first_claim: None,
        };
        self.known.insert(position, instance);
        position
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The process, its predecessor or 0, and whether the active process is alive.
    type Step = (u32, u32, bool);

    fn replay(steps: &[Step]) -> EdgeInstances {
        let mut instances = EdgeInstances::default();
        for (number, (id, predecessor, is_active_alive)) in (0..).zip(steps) {
            let claim = InstanceClaim {
                poll: (u64::from(*id) << 32) + number,
                predecessor: Some(*predecessor).filter(|id| *id != 0),
                is_active_alive: *is_active_alive,
            };
            instances.claim(claim, Timestamp(1));
        }
        instances
    }

    /// Process 1 has run, the disk was copied, and process 2 has followed on the original.
    fn check(what: &str, steps: &[Step], active: u32, has_copy: bool) {
        let instances = replay(&[&[(1, 0, false), (2, 1, false)], steps].concat());
        let outcome = (instances.active(), instances.has_copy(Timestamp(2)));
        assert_eq!(outcome, (Some(active), has_copy), "{what}");
    }

    #[test]
    fn one_machine_is_never_a_copy() {
        check("restarts", &[(3, 2, false), (4, 3, false)], 4, false);
        check("reverted twice", &[(3, 1, false), (4, 1, false)], 4, false);
        check("a rollback", &[(3, 2, false), (4, 3, false), (5, 2, false)], 5, false);
        check("an empty disk", &[(3, 0, false), (4, 3, false)], 4, false);
        check("upstream has lost starts", &[(9, 8, false)], 9, false);
        check("a delayed poll", &[(1, 0, true)], 2, false);
        check("a delayed first poll", &[(3, 1, true)], 2, false);
    }

    #[test]
    fn the_original_prevails_over_a_copy() {
        let (refused, served) = ((7, 1, true), (7, 1, false));
        check("both run", &[refused, refused], 2, true);
        check("copied while running", &[(7, 2, true), (7, 2, true)], 2, true);
        check("the original is gone", &[refused, served], 7, true);
        check("it was offline", &[served, (2, 1, true), (2, 1, true)], 2, true);
        check("it restarts", &[refused, served, (3, 2, true), (3, 2, true)], 3, true);
        check("they alternate", &[served, (3, 2, false), (3, 2, false)], 3, true);
        check("the copy restarts", &[refused, (8, 7, true), (8, 7, true)], 2, true);
        check("old edges", &[(7, 2, true), (3, 2, false), (7, 3, true)], 3, true);
    }

    #[test]
    fn a_copy_that_keeps_restarting_does_not_displace_the_original() {
        let restarts = (7..100).map(|id| (id, id - 1, true));
        let instances = replay(&Vec::from_iter([(1, 0, false)].into_iter().chain(restarts)));
        assert_eq!((instances.active(), instances.known.len()), (Some(1), INSTANCES_MAX));
    }
}
