//! Which moments a history can return to, and from which objects: pure arithmetic over a [`Survey`].

use actors::id::ShardId;
use actors::time::Timestamp;
use serde::Serialize;

use super::{BaseFile, LogFile, Survey, Window};
use crate::format::log::Claim;
use crate::reached;

/// What clocks of two nodes may differ by.
const CLOCKS_APART_MS: u64 = 10_000;

/// Entries that are in no object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Hole {
    pub shard: ShardId,
    pub first: u64,
    pub last: u64,
}

/// What to read for one moment.
#[derive(Clone, Debug)]
pub struct Plan {
    pub at: Timestamp,
    pub shards: Vec<ShardPlan>,
}

#[derive(Clone, Debug)]
pub struct ShardPlan {
    pub shard: ShardId,
    pub base: BaseFile,
    /// The log objects with what came behind it, in the order of their entries.
    pub logs: Vec<String>,
    /// The last entry that is needed.
    pub until: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unrestorable {
    #[error("there is no backup here")]
    Nothing,
    /// The moments that can be, oldest first.
    #[error("this moment cannot be restored: {}", told(.0))]
    Moment(Vec<Window>),
}

fn told(windows: &[Window]) -> String {
    match windows {
        [] => "no moment can, because the backup of a shard is incomplete or damaged".to_owned(),
        windows => {
            let text = |at| node_base::stamp::text(at);
            let windows = windows.iter().map(|w| format!("{} to {}", text(w.from), text(w.to)));
            format!("there is {}", windows.collect::<Vec<_>>().join(", and "))
        }
    }
}

/// How far the log reaches behind a base without a gap.
struct Reach<'a> {
    logs: Vec<&'a LogFile>,
    last: u64,
    hole: Option<Hole>,
}

impl Survey {
    /// The moments that can be restored, oldest first.
    pub fn windows(&self) -> Vec<Window> {
        let shards = reached::groups(self.shard_count).map(|shard| self.windows_of(shard));
        shards
            .reduce(|all, of_shard| common(&all, &of_shard))
            .unwrap_or_default()
    }

    /// What to read for a moment; `None`: for the newest.
    ///
    /// # Errors
    /// It cannot be restored.
    pub fn plan(&self, to: Option<Timestamp>) -> Result<Plan, Unrestorable> {
        if self.shard_count == 0 {
            return Err(Unrestorable::Nothing);
        }
        let windows = self.windows();
        let at = to.or_else(|| windows.last().map(|window| window.to));
        let at = at.filter(|at| windows.iter().any(|window| window.from <= *at && *at <= window.to));
        let at = at.ok_or(Unrestorable::Moment(windows))?;
        let shards = reached::groups(self.shard_count).map(|shard| self.plan_of(shard, at));
        let shards: Option<Vec<ShardPlan>> = shards.collect();
        shards.map(|shards| Plan { at, shards }).ok_or(Unrestorable::Nothing)
    }

    /// The log from a base to the next one of its shard, to compare a replay with that; `None` where part of it is
    /// missing, or no base follows.
    pub fn replay_to_next(&self, base: &BaseFile) -> Option<(ShardPlan, BaseFile)> {
        let bases = self.bases.get(&base.name.shard)?;
        let next = bases
            .iter()
            .find(|next| next.name.position.index > base.name.position.index)?;
        let until = next.name.position.index;
        let reach = self.reach(base);
        let plan = || shard_plan(base, &reach, until);
        (reach.last >= until).then(|| (plan(), next.clone()))
    }

    /// The log that is missing behind bases: between objects, or after the last one according to the progress files.
    pub fn holes(&self) -> Vec<Hole> {
        let bases = self.bases.values().flatten();
        let mut holes: Vec<Hole> = bases.filter_map(|base| self.hole_after(base)).collect();
        holes.sort_by_key(|hole| (hole.shard, hole.first));
        holes.dedup();
        holes
    }

    /// The last entry that can be restored from this base.
    pub fn last_index(&self, base: &BaseFile) -> u64 {
        self.reach(base).last
    }

    /// Whether the store lacks entries of the shard that the progress files report as backed up.
    pub fn has_gap(&self, shard: ShardId) -> bool {
        let standing = reached::newest(&self.reached, shard).filter(|standing| standing.base.is_some());
        let mut bases = self.bases.get(&shard).into_iter().flatten().rev();
        standing.is_some_and(|standing| !bases.any(|base| self.last_index(base) >= standing.position.index))
    }

    fn hole_after(&self, base: &BaseFile) -> Option<Hole> {
        let (shard, reach) = (base.name.shard, self.reach(base));
        reach.hole.or_else(|| {
            let reported = reached::newest(&self.reached, shard)?.position.index;
            let later = self.bases.get(&shard)?.iter().map(|next| next.name.position.index);
            let last = later.filter(|index| *index > reach.last).fold(reported, u64::min);
            let first = reach.last + 1;
            (first <= last).then_some(Hole { shard, first, last })
        })
    }

    fn windows_of(&self, shard: ShardId) -> Vec<Window> {
        let mut windows: Vec<Window> = Vec::new();
        for base in self.bases.get(&shard).into_iter().flatten() {
            let reach = self.reach(base);
            let Some(to) = self.claims(base, &reach).map(|claim| claim.at).max() else {
                continue;
            };
            let from = base.name.at;
            match windows.last_mut() {
                Some(before) if from <= before.to => before.to = before.to.max(to),
                _ => windows.push(Window { from, to }),
            }
        }
        windows
    }

    fn plan_of(&self, shard: ShardId, at: Timestamp) -> Option<ShardPlan> {
        let bases = self.bases.get(&shard)?.iter().rev();
        bases.filter(|base| base.name.at <= at).find_map(|base| {
            let reach = self.reach(base);
            // Nothing behind the first claim for the moment was acknowledged before it.
            let claims = self.claims(base, &reach).filter(|claim| claim.at >= at);
            let until = claims.map(|claim| claim.position.index).min()?;
            Some(shard_plan(base, &reach, until))
        })
    }

    /// Who vouches for what can be reached from a base.
    fn claims<'a>(&'a self, base: &'a BaseFile, reach: &'a Reach<'_>) -> impl Iterator<Item = Claim> + 'a {
        let of_logs = self.logs.iter().flat_map(|log| &log.claims).copied();
        let standings = self.reached.iter().flat_map(|reached| &reached.shards);
        let of_nodes = standings.filter_map(|standing| {
            Some(Claim {
                shard: standing.shard,
                at: standing.vouched?,
                position: standing.position,
            })
        });
        let BaseFile { name, .. } = base;
        of_logs
            .chain(of_nodes)
            .chain(self.assumed.iter().copied())
            .filter(move |claim| {
                let position = claim.position;
                claim.shard == name.shard
                    && claim.at >= name.at
                    && position.term >= name.position.term
                    && (name.position.index..=reach.last).contains(&position.index)
            })
    }

    fn reach(&self, base: &BaseFile) -> Reach<'_> {
        let BaseFile { name, .. } = base;
        // What was written before the base holds nothing that it lacks; after a repair that gave entries up, it may
        // hold others of the same index.
        let logs = self.logs.iter();
        let logs = logs.filter(|log| log.written.plus_millis(CLOCKS_APART_MS) >= name.at);
        let mut runs: Vec<(u64, u64, &LogFile)> = logs
            .flat_map(|log| log.runs.iter().map(move |run| (run, log)))
            .filter(|((shard, _, last), _)| *shard == name.shard && *last > name.position.index)
            .map(|((_, first, last), log)| (*first, *last, log))
            .collect();
        runs.sort_by_key(|(first, last, log)| (*first, *last, log.name));
        let mut reach = Reach {
            logs: Vec::new(),
            last: name.position.index,
            hole: None,
        };
        for (first, last, log) in runs {
            if first > reach.last.saturating_add(1) {
                reach.hole = Some(Hole {
                    shard: name.shard,
                    first: reach.last + 1,
                    last: first - 1,
                });
                break;
            }
            if last > reach.last {
                reach.last = last;
                reach.logs.push(log);
            }
        }
        reach
    }
}

fn shard_plan(base: &BaseFile, reach: &Reach<'_>, until: u64) -> ShardPlan {
    let shard = base.name.shard;
    let needed = |log: &&&LogFile| {
        let mut firsts = log.runs.iter().filter(|run| run.0 == shard).map(|run| run.1);
        firsts.any(|first| first <= until)
    };
    let mut logs: Vec<String> = Vec::new();
    if until > base.name.position.index {
        for log in reach.logs.iter().filter(needed) {
            if logs.last() != Some(&log.object) {
                logs.push(log.object.clone());
            }
        }
    }
    ShardPlan {
        shard,
        base: base.clone(),
        logs,
        until,
    }
}

/// Moments in both lists.
fn common(one: &[Window], other: &[Window]) -> Vec<Window> {
    let mut found = Vec::new();
    for a in one {
        for b in other {
            let (from, to) = (a.from.max(b.from), a.to.min(b.to));
            if from <= to {
                found.push(Window { from, to });
            }
        }
    }
    found
}
