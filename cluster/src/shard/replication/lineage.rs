//! What a shard remembers across forced failovers, so that each stamp recovers the other's writes exactly once however
//! often they take over in turn (`docs/internals/adr/0133`). Stored, and requires [`actors::level::Level::RESYNC`].

use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use crate::api::{LogPosition, TenantShard};

/// Of each list. A stamp that is further behind reads the whole log again, and lists the deleted part as lost.
const POSITIONS_MAX: usize = 128;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLineage {
    /// The ends of the earlier timelines that the log still has, oldest first. Offsets continue from one to the next.
    earlier: Vec<LogPosition>,
    /// For each timeline, the position up to which the rows have its writes.
    pub known: Vec<LogPosition>,
    /// The position of the rows at the first takeover since the last complete recovery, and its time.
    pub divergence: (LogPosition, Timestamp),
}

/// How the other stamp continues its recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnreplicatedRange {
    Finished,
    /// It has everything before this position, which is in another timeline than its own.
    Skip(LogPosition),
    /// No page crosses `end`, so that a page has the same records after another takeover.
    Read {
        from: u64,
        end: LogPosition,
    },
}

impl LogLineage {
    /// Records a takeover by a shard in the state `before`, and returns whether its log must be kept.
    pub fn take_over(&mut self, before: &TenantShard, at: Timestamp) -> bool {
        if before.recovery.is_none() {
            self.divergence = (before.end, at);
        } else if self.divergence == Default::default() {
            self.divergence.1 = before.failover.map_or(at, |earlier| earlier.at);
        }
        before.recovery.into_iter().for_each(|position| self.note(position));
        self.note(before.end);
        let has_records = before.retained_from < before.end.offset;
        if has_records {
            push(&mut self.earlier, before.end);
        }
        has_records
    }

    pub fn note(&mut self, mut position: LogPosition) {
        if let Some(index) = self.known.iter().position(|it| it.timeline == position.timeline) {
            position.offset = position.offset.max(self.known.remove(index).offset);
        }
        push(&mut self.known, position);
    }

    /// Whether the rows have all writes before `position`.
    pub fn has_reached(&self, position: LogPosition) -> bool {
        let covers = |known: &LogPosition| known.timeline == position.timeline && known.offset >= position.offset;
        position.offset == 0 || self.known.iter().any(covers)
    }

    pub(super) fn forget_log(&mut self) {
        self.earlier.clear();
    }

    /// The next part of a log that ends at `end`, for a stamp that is at `from` and has the writes up to `known`.
    pub fn unreplicated(&self, end: LogPosition, from: LogPosition, known: &[LogPosition]) -> UnreplicatedRange {
        let ends: Vec<_> = self.earlier.iter().copied().chain([end]).collect();
        let reached = |end: &LogPosition| {
            let positions = known.iter().chain([&from]).filter(|it| it.timeline == end.timeline);
            positions.map(|it| it.offset).max()
        };
        let mut newest_first = ends.iter().enumerate().rev();
        let (index, offset) = newest_first
            .find_map(|(index, end)| Some((index, reached(end)?)))
            .unwrap_or_default();
        let end = ends[index];
        match ends.get(index + 1) {
            None if offset >= end.offset => UnreplicatedRange::Finished,
            Some(next) if offset >= end.offset => UnreplicatedRange::Skip(LogPosition {
                timeline: next.timeline,
                ..end
            }),
            // Without earlier timelines, an unknown log may be that of a former standby, which starts anywhere.
            _ if end.timeline != from.timeline && (offset > 0 || ends.len() > 1) => {
                UnreplicatedRange::Skip(LogPosition { offset, ..end })
            }
            _ => UnreplicatedRange::Read { from: offset, end },
        }
    }
}

fn push(positions: &mut Vec<LogPosition>, position: LogPosition) {
    if positions.len() == POSITIONS_MAX {
        positions.remove(0);
    }
    positions.push(position);
}

#[cfg(test)]
mod tests {
    use super::UnreplicatedRange::{Finished, Read, Skip};
    use super::*;

    fn at((timeline, offset): (u64, u64)) -> LogPosition {
        LogPosition { timeline, offset }
    }

    fn read(from: u64, end: (u64, u64)) -> UnreplicatedRange {
        Read { from, end: at(end) }
    }

    #[test]
    fn a_recovery_continues_after_the_newest_known_position() {
        let lineage = LogLineage {
            earlier: vec![at((1, 100)), at((3, 100)), at((5, 150))],
            ..LogLineage::default()
        };
        let cases: [(_, &[_], _); 9] = [
            ((1, 40), &[], read(40, (1, 100))),
            ((1, 100), &[], Skip(at((3, 100)))),
            ((1, 120), &[], Skip(at((3, 100)))),
            ((3, 100), &[(1, 100)], Skip(at((5, 100)))),
            ((2, 70), &[], Skip(at((1, 0)))),
            ((2, 70), &[(1, 40)], Skip(at((1, 40)))),
            ((6, 70), &[(5, 120), (1, 40)], Skip(at((5, 120)))),
            ((7, 150), &[(5, 150)], read(150, (7, 200))),
            ((8, 10), &[(7, 200)], Finished),
        ];
        for (from, known, range) in cases {
            let known: Vec<_> = known.iter().copied().map(at).collect();
            assert_eq!(lineage.unreplicated(at((7, 200)), at(from), &known), range, "{from:?}");
        }
        let single = LogLineage::default();
        assert_eq!(single.unreplicated(at((2, 50)), at((1, 90)), &[]), read(0, (2, 50)));
        assert_eq!(single.unreplicated(at((2, 0)), at((1, 90)), &[]), Finished);
    }

    #[test]
    fn a_takeover_during_a_recovery_keeps_its_log_position_and_start() {
        let mut lineage = LogLineage::default();
        let mut state = TenantShard {
            end: at((1, 40)),
            retained_from: 40,
            ..TenantShard::default()
        };
        assert!(!lineage.take_over(&state, Timestamp(10)));
        (state.end, state.retained_from, state.recovery) = (at((2, 70)), 0, Some(at((1, 60))));
        assert!(lineage.take_over(&state, Timestamp(30)));
        assert_eq!(lineage.known, [at((1, 60)), at((2, 70))]);
        assert_eq!(lineage.divergence, (at((1, 40)), Timestamp(10)));
        assert!(lineage.has_reached(at((1, 60))) && !lineage.has_reached(at((1, 61))));
        (state.end, state.recovery) = (at((4, 90)), None);
        assert!(lineage.take_over(&state, Timestamp(50)));
        assert_eq!(lineage.earlier, [at((2, 70)), at((4, 90))]);
        assert_eq!(lineage.divergence, (at((4, 90)), Timestamp(50)));
    }
}
