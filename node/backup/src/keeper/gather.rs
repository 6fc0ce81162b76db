//! Reads new entries of the groups that this node leads into a log object, and seals it every interval.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::backup::Position;
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::desk::{Desk, Parcel};
use super::object::OpenLog;
use super::progress::Progress;
use crate::format::log::Claim;
use crate::layout::{History, LogName};
use crate::library::{survey, Scope, Survey};
use crate::reached::{self, Reached};

/// Between two looks at the log; it may be purged where nobody reads it.
const TICK_MS: u64 = 1_000;
/// Bytes of entries that become one frame.
const PIECE_BYTES: usize = 1 << 20;
/// An idle node writes down its claims so often: what is only told to others is overwritten by the next word.
const CLAIMS_EVERY_MS: u64 = 3600 * 1000;
/// For a leader to find out whether it still is one.
const REACHED_DEADLINE: Duration = Duration::from_secs(5);
/// For what other nodes have reached.
const READ_DEADLINE: Duration = Duration::from_secs(10);

pub struct Gatherer<'a> {
    desk: &'a Desk,
    open: OpenLog,
    number: u64,
    /// When the last object was sealed.
    sealed: Timestamp,
    /// Whether it is known what earlier runs of this node have told.
    remembers: bool,
}

impl<'a> Gatherer<'a> {
    pub fn new(desk: &'a Desk) -> Self {
        Self {
            open: OpenLog::new(name(desk, 0)),
            number: 0,
            sealed: Timestamp::default(),
            remembers: false,
            desk,
        }
    }

    pub async fn run(&mut self) {
        let interval = u64::try_from(self.desk.settings.interval.as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        loop {
            // All nodes write at the same time, so that the newest moment of all is young.
            let now = self.desk.groups.now().0;
            let to_flush = interval - now % interval;
            sleep(Duration::from_millis(to_flush.min(TICK_MS))).await;
            match to_flush <= TICK_MS {
                true => self.flush().await,
                false => {
                    self.follow().await;
                    self.gather(None).await;
                }
            }
            self.desk.tell_age();
        }
    }

    /// Seals what is new, and claims how far the log goes.
    pub async fn flush(&mut self) {
        self.follow().await;
        let at = self.desk.groups.now();
        let led: Vec<ShardId> = self.desk.lock().shards.keys().copied().collect();
        let groups = &self.desk.groups;
        let reached = join_all(
            led.iter()
                .map(|shard| timeout(REACHED_DEADLINE, groups.reached(*shard))),
        );
        let reached: Vec<Option<Position>> = reached
            .await
            .into_iter()
            .map(|reached| reached.ok().flatten())
            .collect();
        self.gather(Some(at)).await;
        for (shard, position) in led.into_iter().zip(reached) {
            let Some(position) = position else { continue };
            let mut inner = self.desk.lock();
            let progress = inner.shards.get_mut(&shard);
            // The disk may have failed meanwhile.
            if let Some(progress) = progress.filter(|progress| progress.position.index >= position.index) {
                progress.claim(at);
                self.open.claim(Claim { shard, at, position });
            }
        }
        if self.remembers {
            self.seal(at);
        }
    }

    /// What an earlier run has told of its groups is told again: whoever leads them now may not have read it yet.
    async fn remember(&mut self, history: &History) {
        let me = [self.desk.groups.node()];
        let read = reached::read_of(&self.desk.depot, history, &me);
        match timeout(READ_DEADLINE, read).await {
            Ok(Ok(told)) => {
                let standings = told.into_iter().flat_map(|reached| reached.shards);
                let left = standings.map(|standing| (standing.shard, standing));
                self.desk.lock().left.extend(left);
                self.remembers = true;
            }
            Ok(Err(error)) => self.desk.failed(&error),
            Err(_) => {}
        }
    }

    /// Finds out which groups this node leads, and where to go on with new ones.
    async fn follow(&mut self) {
        let desk = self.desk;
        let (groups, now) = (&desk.groups, desk.groups.now());
        let Some(history) = groups.history() else { return };
        if !self.remembers {
            self.remember(&history).await;
        }
        if !self.remembers {
            return;
        }
        let led = groups.led();
        let known: Vec<ShardId> = self.desk.lock().shards.keys().copied().collect();
        for shard in known.into_iter().filter(|shard| !led.contains(shard)) {
            // The next leader may lack these entries. A replica that was removed has none to read.
            while !self.open.is_full() && self.gather_piece(shard).unwrap_or(false) {}
        }
        let new: BTreeSet<ShardId> = {
            let mut inner = self.desk.lock();
            inner.leave(&led, now);
            led.into_iter()
                .filter(|shard| !inner.shards.contains_key(shard))
                .collect()
        };
        if new.is_empty() {
            return;
        }
        // Until the depot has answered, the entries wait in the log.
        let mut known = match timeout(READ_DEADLINE, reached::read_all(&self.desk.depot, &history)).await {
            Ok(Ok(known)) => known,
            Ok(Err(error)) => return self.desk.failed(&error),
            Err(_) => return,
        };
        known.push(Reached {
            shards: self.desk.lock().left.values().copied().collect(),
            ..Reached::default()
        });
        // Without a progress file, the objects show where the backed up log ends.
        let mut stored = Survey::default();
        if new.iter().any(|shard| reached::newest(&known, *shard).is_none()) {
            if let Ok(Ok(found)) = timeout(READ_DEADLINE, survey(&desk.depot, &history, Scope::Moment(None))).await {
                stored = found;
            }
        }
        for shard in new {
            let Ok(Some(position)) = timeout(REACHED_DEADLINE, groups.reached(shard)).await else {
                continue;
            };
            let standing = reached::newest(&known, shard);
            // Behind the end of the log is only what a repair gave up.
            let standing = standing.filter(|standing| {
                let reached = standing.position;
                reached.index <= position.index && reached.term <= position.term
            });
            let base = stored.bases.get(&shard).and_then(|bases| bases.last());
            let end = base.map(|base| Position {
                index: stored.last_index(base),
                ..base.name.position
            });
            let start = end.filter(|end| end.index < position.index && end.term <= position.term);
            let begin = || Progress::begin(start.unwrap_or(position));
            let progress = standing.map_or_else(begin, |standing| Progress::go_on(&standing));
            let mut inner = self.desk.lock();
            inner.left.remove(&shard);
            inner.shards.insert(shard, progress);
        }
    }

    async fn gather(&mut self, claims_at: Option<Timestamp>) {
        let shards: Vec<ShardId> = self.desk.lock().shards.keys().copied().collect();
        for shard in shards {
            loop {
                match self.gather_piece(shard) {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => {
                        tracing::warn!(%shard, %error, "the backup cannot read the log");
                        break;
                    }
                }
                if self.open.is_full() {
                    self.seal(claims_at.unwrap_or_else(|| self.desk.groups.now()));
                }
                tokio::task::yield_now().await;
            }
        }
    }

    /// Whether there may be more.
    fn gather_piece(&mut self, shard: ShardId) -> io::Result<bool> {
        let Some(mut progress) = self.desk.lock().shards.get(&shard).copied() else {
            return Ok(false);
        };
        let entries = self.desk.groups.entries(shard, progress.position.index, PIECE_BYTES)?;
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Ok(false);
        };
        if first.index > progress.position.index + 1 {
            tracing::info!(%shard, first = first.index, "the log was purged before it was backed up; a new base follows");
            progress.skip(first.index);
        }
        let position = Position {
            term: last.term,
            index: last.index,
        };
        match self.open.take(shard, &entries) {
            Ok(bytes) => progress.took(position, bytes),
            Err(error) => {
                tracing::error!(%shard, %error, "entries cannot be backed up; a new base follows");
                progress.took(position, 0);
                progress.skip(position.index + 1);
            }
        }
        // Only this thread changes progress, and it has awaited nothing meanwhile.
        self.desk.lock().shards.insert(shard, progress);
        Ok(true)
    }

    fn seal(&mut self, now: Timestamp) {
        let groups = &self.desk.groups;
        let me = (groups.node(), groups.boot());
        let are_due = now.0.saturating_sub(self.sealed.0) >= CLAIMS_EVERY_MS;
        let log = match self.open.has_news() || are_due && self.open.has_claims() {
            true => match self.open.seal(me, now) {
                Ok(log) => {
                    self.sealed = now;
                    Some(log)
                }
                Err(error) => {
                    tracing::error!(%error, "a log object cannot be written");
                    None
                }
            },
            false => None,
        };
        let reached = Reached {
            node: me.0,
            boot: me.1,
            written: now,
            shard_count: groups.shard_count(),
            shards: self.desk.lock().standings(now),
        };
        self.desk.send(Parcel { log, reached });
        // By the same time as the seal, which says whether a newer version follows.
        if self.open.is_empty() || self.open.is_over(now) {
            self.number += 1;
            self.open = OpenLog::new(name(self.desk, self.number));
        }
    }
}

fn name(desk: &Desk, number: u64) -> LogName {
    LogName {
        begun: desk.groups.now(),
        node: desk.groups.node(),
        boot: desk.groups.boot(),
        number,
    }
}
