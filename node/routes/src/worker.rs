//! Runs one route on this node: decides which shards are forwarded here and commits their offsets.
//!
//! A shard's leader forwards its records. A node that stops forwarding releases the shard in the offset metadata. If it
//! could not, the next owner waits for it to exit, so that a device's records are not reordered.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use cluster::api::{ConditionalCommit, FeedCursor, FeedGroup, FeedPartition, FeedQuery, FeedStart};
use cluster::catalog::StoredDefinition;
use cluster::task_panics::report_panic;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{interval_at, sleep, sleep_until, timeout, Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::dead_letters;
use super::forwarder::forward;
use super::route::{ActiveRoute, RouteOffset};
use crate::definition::{is_claimed, may_read, ParsedRoute, RouteOffsetMetadata, RouteOwner};

/// Shards that this node leads.
pub type LedShards = Rc<BTreeSet<ShardId>>;

/// Interval between offset commits (one for all shards) and between leadership checks, unless the route is idle.
const TICK: Duration = Duration::from_secs(1);
/// Routes that start or wake together are spread over this time per route, and at most over one tick.
const STAGGER_PER_ROUTE: Duration = Duration::from_millis(1);
/// Interval between reads of unchanged offsets, which an operator may have reset.
const OFFSET_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Limits those reads for all routes of a node together, by extending the interval.
const OFFSET_CHECKS_PER_SEC_MAX: usize = 100;
/// Timeout for requests about the route's consumer group.
const DEADLINE: Duration = Duration::from_secs(5);
/// Time allowed for the batch in flight when a shard is released.
const LAST_BATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The request timeout during shutdown, when other nodes may be stopping too.
const SHUTDOWN_DEADLINE: Duration = Duration::from_secs(1);
/// Maximum wait for a previous owner that is alive but has not released the shard.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Offsets are committed at least this often, because a group that is inactive for a week may be deleted.
const KEEPALIVE_COMMIT_INTERVAL: Duration = Duration::from_secs(24 * 3600);

struct ForwarderTask {
    stop: CancellationToken,
    handle: JoinHandle<()>,
}

pub struct RouteWorker {
    route: Rc<ActiveRoute>,
    me: RouteOwner,
    led: watch::Receiver<LedShards>,
    tasks: BTreeMap<ShardId, ForwarderTask>,
    /// Shards being released whose release is not committed yet, with the time at which their task is aborted.
    releasing: BTreeMap<ShardId, (ForwarderTask, Instant)>,
    /// For each led shard that another node still owns, the time at which the wait started.
    waiting_since: BTreeMap<ShardId, Instant>,
    /// The task that replays dead letters.
    replay: Option<JoinHandle<()>>,
    checked_at: Option<Instant>,
    committed_at: Instant,
}

/// Runs until `stop` is cancelled and the last batches have finished. Offsets are committed only while the stored
/// route reads the same feed.
pub async fn run(route: Rc<ActiveRoute>, me: RouteOwner, led: watch::Receiver<LedShards>, stop: CancellationToken) {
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
    };
    let mut ticks = interval_at(Instant::now() + worker.stagger(), TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let poll = async {
            worker.wait_while_idle().await;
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

    fn definition(&self) -> Option<StoredDefinition<ParsedRoute>> {
        self.route
            .backend
            .definitions()
            .find(self.route.tenant, &self.route.name)
    }

    fn is_feed_current(&self) -> bool {
        self.definition()
            .is_some_and(|stored| may_read(&stored, self.route.topic))
    }

    fn stagger(&self) -> Duration {
        let window = STAGGER_PER_ROUTE.mul_f64(self.route.route_count.get() as f64);
        window.min(TICK).mul_f64(rand::random())
    }

    fn check_interval(&self) -> Duration {
        let round_secs = self.route.route_count.get() / OFFSET_CHECKS_PER_SEC_MAX;
        OFFSET_CHECK_INTERVAL.max(Duration::from_secs(round_secs as u64))
    }

    fn is_idle(&self) -> bool {
        self.releasing.is_empty()
            && self.tasks.keys().eq(self.led.borrow().iter())
            && self.route.offsets.borrow().values().all(RouteOffset::is_idle)
    }

    /// Waits for records, a replay, a change of leadership or the next offset check. The forwarders continue meanwhile.
    async fn wait_while_idle(&mut self) {
        let Some(checked_at) = self.checked_at.filter(|_| self.is_idle()) else {
            return;
        };
        self.route.report_lag();
        let due = checked_at + self.check_interval();
        tokio::select! {
            biased;
            Ok(()) = self.led.changed() => {}
            () = self.route.wake.notified() => return,
            () = sleep_until(due) => return,
        }
        // A change of leadership wakes all routes.
        sleep(self.stagger()).await;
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
        let is_due = self.checked_at.is_none_or(|at| at.elapsed() >= self.check_interval());
        if unassigned.is_empty() && !is_released && !is_changed && !is_due {
            return;
        }
        let group = self.route.backend.feed_group(self.route.group(), DEADLINE).await;
        match group {
            Ok(group) => self.reconcile(&group.unwrap_or_default(), unassigned).await,
            Err(error) => debug!(route = self.route.name, %error, "failed to read the route's offsets"),
        }
    }

    /// Reconciles local state with the stored group and commits changes.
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
        if cursors.is_empty() || !self.is_feed_current() {
            return;
        }
        // An unconditional commit would undo a reset that was acknowledged after `group` was read.
        let commit = ConditionalCommit::new(group, cursors);
        let committed = self
            .route
            .backend
            .commit_offsets_if_unchanged(self.route.group(), commit, DEADLINE)
            .await;
        match committed {
            Ok(Ok(())) => {}
            // An existing group rejects a commit only after a concurrent change, which is normal during a handover.
            Ok(Err(_)) if !group.cursors.is_empty() => {
                return debug!(
                    route = self.route.name,
                    "the route's offsets were changed concurrently; retrying"
                );
            }
            Ok(Err(rejection)) => {
                return warn!(
                    route = self.route.name,
                    tenant = self.route.tenant.0,
                    reason = rejection.0,
                    "failed to commit the route's offsets"
                );
            }
            Err(error) => {
                return debug!(route = self.route.name, %error, "failed to commit the route's offsets; retrying")
            }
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

    /// Applies external changes: an offset was reset, or another node took over a shard.
    fn apply_external_changes(&mut self, group: &FeedGroup) {
        let shards: Vec<ShardId> = self.route.offsets.borrow().keys().copied().collect();
        for shard in shards {
            let Some(cursor) = group.cursors.get(&self.part(shard)) else {
                // The group was deleted.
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
            // The batch in flight belongs to the old offset.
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

    /// Returns the `unassigned` shards that no other node owns, with their start positions.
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

    /// The start position of a shard without a committed offset.
    async fn initial_progress(&self, shard: ShardId) -> Option<RouteOffset> {
        let query = FeedQuery::new(shard, self.route.feed(), self.route.start_position(), 0);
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
        let handle = tokio::task::spawn_local(report_panic(
            "the route forwarder",
            forward(self.route.clone(), shard, stop.clone()),
        ));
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

    /// Restarts forwarders that exited on their own, which indicates a bug.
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
        // Unclaimed offsets belong to a request that is creating the route again.
        if self.definition().is_none() && group.cursors.values().all(is_claimed) {
            // This node's last commit may have recreated the group after its deletion.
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
        // Preserves offsets that were set externally since the last check.
        let is_mine = |shard: ShardId| {
            let stored = group.cursors.get(&self.part(shard));
            stored.is_some_and(|cursor| RouteOffsetMetadata::read(&cursor.metadata).by == Some(self.me))
        };
        let all_progress = self.route.offsets.borrow().clone();
        let own = all_progress.iter().filter(|(shard, _)| is_mine(**shard));
        let mut cursors: BTreeMap<_, _> = own
            .map(|(shard, progress)| (self.part(*shard), cursor(progress, None)))
            .collect();
        if !self.is_feed_current() {
            // A commit may have restored them after the feed changed, and they would count as lag.
            for stale in cursors.values_mut() {
                *stale = FeedCursor::at(FeedCursor::UNSET);
            }
        }
        if cursors.is_empty() {
            return;
        }
        let committed = self
            .route
            .backend
            .commit_offsets_if_unchanged(
                self.route.group(),
                ConditionalCommit::new(&group, cursors),
                SHUTDOWN_DEADLINE,
            )
            .await;
        if !matches!(committed, Ok(Ok(()))) {
            debug!(
                route = self.route.name,
                "failed to commit the route's final offsets; the next owner will resend some records"
            );
        }
    }
}

fn cursor(progress: &RouteOffset, owner: Option<RouteOwner>) -> FeedCursor {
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
