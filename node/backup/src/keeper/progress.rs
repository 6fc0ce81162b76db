//! How far the groups of this node are backed up, and which of them need a new base.

use std::collections::BTreeMap;

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::backup::Position;

use crate::reached::{BaseNote, Standing};

/// A log that is longer than this part of its base makes a restore slow.
const LOG_PART: u64 = 4;
const LOG_BYTES_MIN: u64 = 16 << 20;
/// Bases are made anew so many times in the time that is kept.
const BASES_KEPT: u64 = 5;
/// After a base that was not written.
const RETRY_MS: u64 = 30_000;

/// One shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Progress {
    /// The last entry that was taken into a log object.
    pub position: Position,
    /// Everything that was acknowledged until then can be restored, once all objects are sent …
    vouched: Option<Timestamp>,
    /// … and by what lies in the depot already.
    sent: Option<Timestamp>,
    /// Since when the log has no gap behind the last base.
    whole: Option<Timestamp>,
    /// Entries before this one may be missing.
    lost_before: u64,
    base: Option<BaseNote>,
    /// Bytes of the log behind the base.
    log_bytes: u64,
    /// Not before then, by the machine's own count.
    retry_at_ms: u64,
    /// The log behind the base has too many objects.
    base_requested: bool,
}

/// Why a base is made; the more urgent ones first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Due {
    First,
    Incomplete,
    Wanted,
    LongLog,
    Old,
}

impl Progress {
    /// Nothing is known of the shard: its backup begins here.
    pub fn begin(position: Position) -> Self {
        Self {
            position,
            ..Self::default()
        }
    }

    /// Goes on behind what another node has reached, or this one before it was restarted.
    pub fn go_on(standing: &Standing) -> Self {
        Self {
            position: standing.position,
            vouched: standing.vouched,
            sent: standing.vouched,
            whole: standing.whole,
            lost_before: match standing.whole {
                Some(_) => 0,
                None => standing.position.index + 1,
            },
            base: standing.base,
            log_bytes: standing.log_bytes,
            retry_at_ms: 0,
            base_requested: false,
        }
    }

    pub fn took(&mut self, position: Position, bytes: u64) {
        self.position = position;
        self.log_bytes += bytes;
    }

    /// Everything that was acknowledged until `at` lies at or before the position.
    pub fn claim(&mut self, at: Timestamp) {
        if self.whole.is_some_and(|whole| at >= whole) {
            self.vouched = Some(at);
        }
    }

    /// Entries before this index, which were never taken, will not come to the depot.
    pub fn skip(&mut self, before: u64) {
        let is_in_base = self.base.is_some_and(|base| before <= base.position.index + 1);
        if !is_in_base && before > self.lost_before {
            self.lost_before = before;
            self.whole = None;
        }
    }

    /// Entries before this index, which waited to be sent, will not come to the depot.
    pub fn lose(&mut self, before: u64) {
        self.skip(before);
        if self.whole.is_none() {
            self.vouched = self.sent;
        }
    }

    /// The depot vouches for this now.
    pub fn sent(&mut self, vouched: Option<Timestamp>) {
        self.sent = vouched;
    }

    /// A base lies in the depot. `log_bytes`: those that were there when it was begun.
    pub fn based(&mut self, base: BaseNote, log_bytes: u64) {
        self.base = Some(base);
        self.base_requested = false;
        self.log_bytes = self.log_bytes.saturating_sub(log_bytes);
        if self.whole.is_none() && base.position.index + 1 >= self.lost_before {
            self.whole = Some(base.at);
        }
    }

    pub fn failed(&mut self, now_ms: u64) {
        self.retry_at_ms = now_ms + RETRY_MS;
    }

    pub fn log_bytes(&self) -> u64 {
        self.log_bytes
    }

    /// The newest full backup, unless the log after it is known to have a gap.
    pub fn complete_base(&self) -> Option<BaseNote> {
        self.whole.and(self.base)
    }

    /// The store has lost the full backup or a part of the log after it.
    pub fn invalidate(&mut self) {
        self.lost_before = self.position.index + 1;
        self.whole = None;
    }

    pub fn request_base(&mut self) {
        self.base_requested = true;
    }

    pub fn standing(&self, shard: ShardId, now: Timestamp) -> Standing {
        Standing {
            shard,
            position: self.position,
            at: now,
            vouched: self.vouched,
            whole: self.whole,
            base: self.base,
            log_bytes: self.log_bytes,
        }
    }

    fn due(&self, wanted: Option<Timestamp>, now: Timestamp, keep_ms: u64) -> Option<Due> {
        let Some(base) = self.base else {
            return Some(Due::First);
        };
        let log_bytes_max = (base.bytes / LOG_PART).max(LOG_BYTES_MIN);
        if self.whole.is_none() {
            Some(Due::Incomplete)
        } else if wanted.is_some_and(|wanted| base.at < wanted) {
            Some(Due::Wanted)
        } else if self.log_bytes > log_bytes_max || self.base_requested {
            Some(Due::LongLog)
        } else {
            (now.0.saturating_sub(base.at.0) > keep_ms / BASES_KEPT).then_some(Due::Old)
        }
    }
}

/// When a base is made.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    /// Somebody wants bases from then on.
    pub wanted: Option<Timestamp>,
    pub now: Timestamp,
    pub now_ms: u64,
    pub keep_ms: u64,
}

/// The shards that need a base, the most urgent first.
pub fn due(shards: &BTreeMap<ShardId, Progress>, needs: Needs) -> Vec<(Due, ShardId)> {
    let Needs {
        wanted,
        now,
        now_ms,
        keep_ms,
    } = needs;
    let due = shards.iter().filter_map(|(shard, progress)| {
        let due = progress.due(wanted, now, keep_ms)?;
        (progress.retry_at_ms <= now_ms).then_some((due, *shard))
    });
    let mut due: Vec<(Due, ShardId)> = due.collect();
    due.sort();
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    fn base(index: u64, at: u64, bytes: u64) -> BaseNote {
        BaseNote {
            position: Position { term: 1, index },
            at: Timestamp(at),
            bytes,
        }
    }

    fn at(index: u64) -> Position {
        Position { term: 1, index }
    }

    fn why(progress: Progress, wanted: Option<u64>, now: u64) -> Option<Due> {
        let shards = BTreeMap::from([(ShardId(0), progress)]);
        let needs = Needs {
            wanted: wanted.map(Timestamp),
            now: Timestamp(now),
            now_ms: 0,
            keep_ms: 35 * DAY_MS,
        };
        due(&shards, needs).first().map(|(due, _)| *due)
    }

    #[test]
    fn a_base_is_made_when_it_is_due() {
        let mut progress = Progress::begin(at(5));
        assert_eq!(why(progress, None, 0), Some(Due::First));
        progress.based(base(8, 1_000, 400 << 20), 0);
        assert_eq!(why(progress, None, 1_000), None);
        assert_eq!(why(progress, Some(1_000), 1_000), None);
        assert_eq!(why(progress, Some(1_001), 1_001), Some(Due::Wanted));
        progress.took(at(9), 100 << 20);
        assert_eq!(why(progress, None, 1_000), None);
        progress.took(at(10), 1);
        assert_eq!(why(progress, None, 1_000), Some(Due::LongLog));
        progress.based(base(10, 2_000, 1 << 20), 100 << 20);
        assert_eq!(why(progress, None, 2_000), None, "the log is counted anew");
        assert_eq!(why(progress, None, 2_001 + 7 * DAY_MS), Some(Due::Old));
    }

    #[test]
    fn nothing_is_vouched_for_behind_a_gap_until_the_next_base() {
        let shard = ShardId(0);
        let mut progress = Progress::begin(at(5));
        let claims = |progress: &mut Progress, at| {
            progress.claim(Timestamp(at));
            progress.standing(shard, Timestamp(9_999)).vouched.map(|at| at.0)
        };
        assert_eq!(claims(&mut progress, 900), None);
        progress.based(base(8, 1_000, 1), 0);
        assert_eq!(claims(&mut progress, 950), None, "the claim is older than the base");
        assert_eq!(claims(&mut progress, 1_100), Some(1_100));
        progress.sent(Some(Timestamp(1_100)));
        progress.skip(9);
        assert_eq!(
            claims(&mut progress, 1_150),
            Some(1_150),
            "the base holds what was lost"
        );

        progress.lose(12);
        assert_eq!(claims(&mut progress, 1_200), Some(1_100), "what was sent still counts");
        assert_eq!(why(progress, None, 1_200), Some(Due::Incomplete));
        let next = Progress::go_on(&progress.standing(shard, Timestamp(1_200)));
        assert_eq!(
            why(next, None, 1_200),
            Some(Due::Incomplete),
            "another leader knows it too"
        );
        progress.based(base(10, 1_300, 1), 0);
        assert_eq!(
            claims(&mut progress, 1_400),
            Some(1_100),
            "this base was begun before the loss"
        );
        progress.based(base(11, 1_500, 1), 0);
        assert_eq!(claims(&mut progress, 1_600), Some(1_600));
    }
}
