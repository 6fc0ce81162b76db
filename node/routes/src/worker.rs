//! Looks after one route on this node: whose shards are carried here, and where their places are noted.
//!
//! A shard's records are sent by the node that leads it. Who stops leaves the shard to the next one by a note beside its
//! place; of whoever could not write it the next one waits for the end, so that no device's records cross.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use cluster::api::{FeedCursor, FeedGroup, FeedPartition, FeedQuery, FeedStart};
use node_base::route::{RouteOffsetMetadata, RouteOwner as Me};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout, Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::dead_letters;
use super::forwarder::forward;
use super::route::{ActiveRoute, RouteOffset};

/// Shards that this node leads.
pub type LedShards = Rc<BTreeSet<ShardId>>;

/// From one writing of places to the next, all shards in one; and between looks at who leads.
const TICK: Duration = Duration::from_secs(1);
/// Looks at places that nobody here has moved: an operator may have.
const OFFSET_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// For a question about the group.
const DEADLINE: Duration = Duration::from_secs(5);
/// What is on its way when a shard is given up may arrive within this time.
const LAST_BATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// For the same at the end, when others may be ending, too.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(1);
/// A former carrier that lives and says nothing is waited for so long.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// A group that is silent for a week may be forgotten.
const KEEPALIVE_COMMIT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

struct ForwarderTask {
    stop: CancellationToken,
    handle: JoinHandle<()>,
}

pub struct RouteWorker {
    route: Rc<ActiveRoute>,
    me: Me,
    led: watch::Receiver<LedShards>,
    tasks: BTreeMap<ShardId, ForwarderTask>,
    /// Given up, and not noted yet; with the moment at which they are broken off.
    releasing: BTreeMap<ShardId, (ForwarderTask, Instant)>,
    /// Since when somebody else has a shard that this node leads.
    waiting_since: BTreeMap<ShardId, Instant>,
    /// Sends dead letters again.
    replay: Option<JoinHandle<()>>,
    checked_at: Option<Instant>,
    committed_at: Instant,
    is_defined: Box<dyn Fn() -> bool>,
}

/// Runs until `stop`, and then for as long as its last batches take. `is_defined`: whether the route is still there,
/// so that its places are worth a note.
pub async fn run(
    route: Rc<ActiveRoute>,
    me: Me,
    led: watch::Receiver<LedShards>,
    stop: CancellationToken,
    is_defined: Box<dyn Fn() -> bool>,
) {
    let mut worker = RouteWorker {
        route,
        me,
        led,
        tasks: BTreeMap::new(),
        releasing: BTreeMap::new(),
        waiting_since: BTreeMap::new(),
        replay: None,
        checked_at: None,
        committed_at: Instant::now(),
        is_defined,
    };
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let poll = async {
            ticks.tick().await;
            worker.poll().await;
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = poll => {}
        }
    }
    worker.shut_down().await;
}

impl RouteWorker {
    fn part(&self, shard: ShardId) -> FeedPartition {
        (self.route.topic, shard)
    }

    async fn poll(&mut self) {
        let led = self.led.borrow_and_update().clone();
        let lost: Vec<ShardId> = self
            .tasks
            .keys()
            .filter(|shard| !led.contains(shard))
            .copied()
            .collect();
        lost.into_iter().for_each(|shard| self.release(shard));
        self.abort_overdue();
        self.restart_exited();
        self.route.report_lag();
        self.route.close_idle_connections();
        self.start_replay();
        let is_new = |shard: &&ShardId| !self.tasks.contains_key(shard) && !self.releasing.contains_key(shard);
        let unassigned: Vec<ShardId> = led.iter().filter(is_new).copied().collect();
        let is_released = self.releasing.values().any(|(task, _)| task.handle.is_finished());
        let is_changed = self.route.offsets.borrow().values().any(|progress| progress.is_dirty);
        let is_due = self.checked_at.is_none_or(|at| at.elapsed() >= OFFSET_CHECK_INTERVAL);
        if unassigned.is_empty() && !is_released && !is_changed && !is_due {
            return;
        }
        let group = self.route.backend.feed_group(self.route.group(), DEADLINE).await;
        match group {
            Ok(group) => self.reconcile(&group.unwrap_or_default(), unassigned).await,
            Err(error) => debug!(route = self.route.name, %error, "it is not known how far the route has come"),
        }
    }

    /// Compares with how the group stands, and writes what is new.
    async fn reconcile(&mut self, group: &FeedGroup, unassigned: Vec<ShardId>) {
        self.checked_at = Some(Instant::now());
        self.apply_external_changes(group);
        let starts = self.acquire_shards(group, unassigned).await;
        let mut cursors: BTreeMap<FeedPartition, FeedCursor> = BTreeMap::new();
        let needs_keepalive = self.committed_at.elapsed() >= KEEPALIVE_COMMIT_INTERVAL;
        let mut written = Vec::new();
        for (shard, progress) in self.route.offsets.borrow().iter() {
            let is_released = self
                .releasing
                .get(shard)
                .is_some_and(|(task, _)| task.handle.is_finished());
            if is_released || progress.is_dirty || needs_keepalive {
                let owner = Some(self.me).filter(|_| !is_released);
                cursors.insert(self.part(*shard), cursor(progress, owner));
                written.push((*shard, progress.next, progress.status.clone(), is_released));
            }
        }
        let acquired = starts
            .iter()
            .map(|(shard, progress)| (self.part(*shard), cursor(progress, Some(self.me))));
        cursors.extend(acquired);
        if cursors.is_empty() || !(self.is_defined)() {
            return;
        }
        let committed = self
            .route
            .backend
            .set_group_offsets(self.route.group(), Some(cursors), DEADLINE)
            .await;
        match committed {
            Ok(Ok(())) => {}
            Ok(Err(rejection)) => {
                return warn!(
                    route = self.route.name,
                    tenant = self.route.tenant.0,
                    reason = rejection.0,
                    "the route's place cannot be kept"
                );
            }
            Err(error) => return debug!(route = self.route.name, %error, "the route's place is not noted yet"),
        }
        self.committed_at = Instant::now();
        for (shard, next, status, is_released) in written {
            if is_released {
                self.releasing.remove(&shard);
                self.route.offsets.borrow_mut().remove(&shard);
            }
            self.route.update(shard, |progress| {
                progress.is_dirty = (progress.next, &progress.status) != (next, &status)
            });
        }
        starts
            .into_iter()
            .for_each(|(shard, progress)| self.start_forwarder(shard, progress));
    }

    /// Somebody else may have moved a shard's place, or have taken the shard over.
    fn apply_external_changes(&mut self, group: &FeedGroup) {
        let shards: Vec<ShardId> = self.route.offsets.borrow().keys().copied().collect();
        for shard in shards {
            let Some(cursor) = group.cursors.get(&self.part(shard)) else {
                // Somebody has had the group forgotten.
                self.route.update(shard, |progress| progress.is_dirty = true);
                continue;
            };
            let note = RouteOffsetMetadata::read(&cursor.metadata);
            if note.by == Some(self.me) {
                continue;
            }
            let (task, is_released) = match (self.tasks.remove(&shard), self.releasing.remove(&shard)) {
                (Some(task), _) => (Some(task), false),
                (None, left) => (left.map(|(task, _)| task), true),
            };
            // What is on its way belongs to the former place.
            task.inspect(|task| task.handle.abort());
            let progress = self.route.offsets.borrow_mut().remove(&shard).unwrap_or_default();
            if note.by.is_none() && !is_released {
                let (next, is_dirty) = (cursor.next, true);
                let reset = RouteOffset {
                    next,
                    is_dirty,
                    ..progress
                };
                self.start_forwarder(shard, reset);
            }
        }
    }

    /// Those of the wanted shards that nobody else carries, and where they begin.
    async fn acquire_shards(&mut self, group: &FeedGroup, unassigned: Vec<ShardId>) -> Vec<(ShardId, RouteOffset)> {
        self.waiting_since.retain(|shard, _| unassigned.contains(shard));
        let mut live_nodes: Option<BTreeSet<NodeId>> = None;
        let mut starts = Vec::new();
        for shard in unassigned {
            let Some(cursor) = group.cursors.get(&self.part(shard)) else {
                starts.extend(self.initial_progress(shard).await.map(|progress| (shard, progress)));
                continue;
            };
            let note = RouteOffsetMetadata::read(&cursor.metadata);
            let other = note.by.filter(|owner| owner.node != self.me.node);
            let since = *self.waiting_since.entry(shard).or_insert_with(Instant::now);
            if let Some(other) = other.filter(|_| since.elapsed() < HANDOVER_TIMEOUT) {
                if live_nodes.is_none() {
                    live_nodes = Some(self.route.backend.listener_addresses().await.into_keys().collect());
                }
                if live_nodes
                    .as_ref()
                    .is_some_and(|live_nodes| live_nodes.contains(&other.node))
                {
                    continue;
                }
            }
            let progress = RouteOffset {
                next: cursor.next,
                status: note.told,
                ..RouteOffset::default()
            };
            starts.push((shard, progress));
        }
        starts
    }

    /// Where a shard begins of which nothing is noted.
    async fn initial_progress(&self, shard: ShardId) -> Option<RouteOffset> {
        let query = FeedQuery {
            shard,
            feed: self.route.feed(),
            from: self.route.start_position(),
            bytes_max: 0,
            wait_ms: 0,
        };
        let page = self.route.backend.feed(query, 0).await.ok()?;
        let next = if self.route.start_position() == FeedStart::End {
            page.end
        } else {
            page.from
        };
        Some(RouteOffset {
            next,
            ..RouteOffset::default()
        })
    }

    fn start_forwarder(&mut self, shard: ShardId, progress: RouteOffset) {
        self.route.offsets.borrow_mut().insert(shard, progress);
        let stop = CancellationToken::new();
        let handle = tokio::task::spawn_local(forward(self.route.clone(), shard, stop.clone()));
        self.waiting_since.remove(&shard);
        self.tasks.insert(shard, ForwarderTask { stop, handle });
    }

    fn release(&mut self, shard: ShardId) {
        if let Some(task) = self.tasks.remove(&shard) {
            task.stop.cancel();
            self.releasing
                .insert(shard, (task, Instant::now() + LAST_BATCH_TIMEOUT));
        }
    }

    /// A carrier that has ended by itself has met a fault of the program; others shall not suffer from it.
    fn restart_exited(&mut self) {
        let ended = self.tasks.iter().filter(|(_, task)| task.handle.is_finished());
        for shard in ended.map(|(shard, _)| *shard).collect::<Vec<_>>() {
            let progress = self.route.offsets.borrow().get(&shard).cloned();
            self.start_forwarder(shard, progress.unwrap_or_default());
        }
    }

    fn start_replay(&mut self) {
        let pending = self.route.replays.borrow().get(&self.route.key()).cloned();
        let pending = pending.unwrap_or_default();
        for shard in self.tasks.keys().filter(|shard| !pending.contains(shard)) {
            dead_letters::set_replay_error(&self.route, *shard, None);
        }
        if !pending.is_empty() && self.replay.as_ref().is_none_or(JoinHandle::is_finished) {
            let replay = dead_letters::replay(self.route.clone(), pending);
            self.replay = Some(tokio::task::spawn_local(replay));
        }
    }

    fn abort_overdue(&self) {
        let late = self.releasing.values().filter(|(_, until)| *until <= Instant::now());
        late.for_each(|(task, _)| task.handle.abort());
    }

    async fn shut_down(mut self) {
        self.replay.take().inspect(JoinHandle::abort);
        let shards: Vec<ShardId> = self.tasks.keys().copied().collect();
        shards.into_iter().for_each(|shard| self.release(shard));
        let until = Instant::now() + LAST_BATCH_TIMEOUT;
        for (task, _) in self.releasing.values_mut() {
            if timeout(until.saturating_duration_since(Instant::now()), &mut task.handle)
                .await
                .is_err()
            {
                task.handle.abort();
            }
        }
        self.route.metrics.lag.set(0.0);
        self.route.metrics.blocked.set(0.0);
        let group = self
            .route
            .backend
            .feed_group(self.route.group(), SHUTDOWN_DEADLINE)
            .await;
        let group = group.ok().flatten().unwrap_or_default();
        if !(self.is_defined)() {
            // What was written here last may have come behind the word that forgot the group.
            let mut notes = group
                .cursors
                .values()
                .map(|cursor| RouteOffsetMetadata::read(&cursor.metadata));
            if notes.any(|note| note.by == Some(self.me)) {
                let deletion = self
                    .route
                    .backend
                    .set_group_offsets(self.route.group(), None, SHUTDOWN_DEADLINE);
                drop(deletion.await);
            }
            return;
        }
        // What somebody else has set since the last look stays.
        let is_mine = |shard: ShardId| {
            let stored = group.cursors.get(&self.part(shard));
            stored.is_some_and(|cursor| RouteOffsetMetadata::read(&cursor.metadata).by == Some(self.me))
        };
        let all_progress = self.route.offsets.borrow().clone();
        let own = all_progress.iter().filter(|(shard, _)| is_mine(**shard));
        let cursors: BTreeMap<_, _> = own
            .map(|(shard, progress)| (self.part(*shard), cursor(progress, None)))
            .collect();
        if cursors.is_empty() {
            return;
        }
        let committed = self
            .route
            .backend
            .set_group_offsets(self.route.group(), Some(cursors), SHUTDOWN_DEADLINE)
            .await;
        if !matches!(committed, Ok(Ok(()))) {
            debug!(
                route = self.route.name,
                "whoever goes on with the route begins a little earlier"
            );
        }
    }
}

fn cursor(progress: &RouteOffset, owner: Option<Me>) -> FeedCursor {
    let status = progress.status.clone();
    FeedCursor {
        next: progress.next,
        metadata: RouteOffsetMetadata {
            by: owner,
            told: status,
        }
        .text(),
    }
}
