//! Looks after one route on this node: whose shards are carried here, and where their places are noted.
//!
//! A shard's records are sent by the node that leads it. Who stops leaves the shard to the next one by a note beside its
//! place; of whoever could not write it the next one waits for the end, so that no device's records cross.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use actors::id::{NodeId, ShardId};
use cluster::api::{FeedCursor, FeedFrom, FeedGroup, FeedPart, FeedQuery};
use node_base::route::{Carrier as Me, Note};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{interval, timeout, Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::carrier::carry;
use super::dead_letters;
use super::route::{Place, Route};

/// Shards that this node leads.
pub type Led = Rc<BTreeSet<ShardId>>;

/// From one writing of places to the next, all shards in one; and between looks at who leads.
const TICK: Duration = Duration::from_secs(1);
/// Looks at places that nobody here has moved: an operator may have.
const LOOK: Duration = Duration::from_secs(5);
/// For a question about the group.
const DEADLINE: Duration = Duration::from_secs(5);
/// What is on its way when a shard is given up may arrive within this time.
const LAST_BATCH: Duration = Duration::from_secs(3);
/// For the same at the end, when others may be ending, too.
const LAST_DEADLINE: Duration = Duration::from_secs(1);
/// A former carrier that lives and says nothing is waited for so long.
const PATIENCE: Duration = Duration::from_secs(10);
/// A group that is silent for a week may be forgotten.
const SIGN_OF_LIFE: Duration = Duration::from_secs(24 * 3600);

struct Task {
    stop: CancellationToken,
    handle: JoinHandle<()>,
}

pub struct Courier {
    route: Rc<Route>,
    me: Me,
    led: watch::Receiver<Led>,
    tasks: BTreeMap<ShardId, Task>,
    /// Given up, and not noted yet; with the moment at which they are broken off.
    leaving: BTreeMap<ShardId, (Task, Instant)>,
    /// Since when somebody else has a shard that this node leads.
    waits: BTreeMap<ShardId, Instant>,
    /// Sends dead letters again.
    replay: Option<JoinHandle<()>>,
    looked_at: Option<Instant>,
    wrote_at: Instant,
    is_defined: Box<dyn Fn() -> bool>,
}

/// Runs until `stop`, and then for as long as its last batches take. `is_defined`: whether the route is still there,
/// so that its places are worth a note.
pub async fn run(
    route: Rc<Route>,
    me: Me,
    led: watch::Receiver<Led>,
    stop: CancellationToken,
    is_defined: Box<dyn Fn() -> bool>,
) {
    let mut courier = Courier {
        route,
        me,
        led,
        tasks: BTreeMap::new(),
        leaving: BTreeMap::new(),
        waits: BTreeMap::new(),
        replay: None,
        looked_at: None,
        wrote_at: Instant::now(),
        is_defined,
    };
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let look = async {
            ticks.tick().await;
            courier.look().await;
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            () = look => {}
        }
    }
    courier.end().await;
}

impl Courier {
    fn part(&self, shard: ShardId) -> FeedPart {
        (self.route.topic, shard)
    }

    async fn look(&mut self) {
        let led = self.led.borrow_and_update().clone();
        let lost: Vec<ShardId> = self
            .tasks
            .keys()
            .filter(|shard| !led.contains(shard))
            .copied()
            .collect();
        lost.into_iter().for_each(|shard| self.leave(shard));
        self.break_off();
        self.revive();
        self.route.tell_behind();
        self.route.close_idle_connections();
        self.start_replay();
        let is_new = |shard: &&ShardId| !self.tasks.contains_key(shard) && !self.leaving.contains_key(shard);
        let wanted: Vec<ShardId> = led.iter().filter(is_new).copied().collect();
        let has_left = self.leaving.values().any(|(task, _)| task.handle.is_finished());
        let is_changed = self.route.places.borrow().values().any(|place| place.is_changed);
        let is_due = self.looked_at.is_none_or(|at| at.elapsed() >= LOOK);
        if wanted.is_empty() && !has_left && !is_changed && !is_due {
            return;
        }
        let group = self.route.backend.feed_group(self.route.group(), DEADLINE).await;
        match group {
            Ok(group) => self.tend(&group.unwrap_or_default(), wanted).await,
            Err(error) => debug!(route = self.route.name, %error, "it is not known how far the route has come"),
        }
    }

    /// Compares with how the group stands, and writes what is new.
    async fn tend(&mut self, group: &FeedGroup, wanted: Vec<ShardId>) {
        self.looked_at = Some(Instant::now());
        self.heed(group);
        let begins = self.take(group, wanted).await;
        let mut cursors: BTreeMap<FeedPart, FeedCursor> = BTreeMap::new();
        let is_silent = self.wrote_at.elapsed() >= SIGN_OF_LIFE;
        let mut written = Vec::new();
        for (shard, place) in self.route.places.borrow().iter() {
            let has_left = self
                .leaving
                .get(shard)
                .is_some_and(|(task, _)| task.handle.is_finished());
            if has_left || place.is_changed || is_silent {
                let by = Some(self.me).filter(|_| !has_left);
                cursors.insert(self.part(*shard), cursor(place, by));
                written.push((*shard, place.next, place.told.clone(), has_left));
            }
        }
        let taken = begins
            .iter()
            .map(|(shard, place)| (self.part(*shard), cursor(place, Some(self.me))));
        cursors.extend(taken);
        if cursors.is_empty() || !(self.is_defined)() {
            return;
        }
        let moved = self
            .route
            .backend
            .move_group(self.route.group(), Some(cursors), DEADLINE)
            .await;
        match moved {
            Ok(Ok(())) => {}
            Ok(Err(refused)) => {
                return warn!(
                    route = self.route.name,
                    tenant = self.route.tenant.0,
                    reason = refused.0,
                    "the route's place cannot be kept"
                );
            }
            Err(error) => return debug!(route = self.route.name, %error, "the route's place is not noted yet"),
        }
        self.wrote_at = Instant::now();
        for (shard, next, told, has_left) in written {
            if has_left {
                self.leaving.remove(&shard);
                self.route.places.borrow_mut().remove(&shard);
            }
            self.route.change(shard, |place| {
                place.is_changed = (place.next, &place.told) != (next, &told)
            });
        }
        begins.into_iter().for_each(|(shard, place)| self.begin(shard, place));
    }

    /// Somebody else may have moved a shard's place, or have taken the shard over.
    fn heed(&mut self, group: &FeedGroup) {
        let shards: Vec<ShardId> = self.route.places.borrow().keys().copied().collect();
        for shard in shards {
            let Some(cursor) = group.cursors.get(&self.part(shard)) else {
                // Somebody has had the group forgotten.
                self.route.change(shard, |place| place.is_changed = true);
                continue;
            };
            let note = Note::read(&cursor.note);
            if note.by == Some(self.me) {
                continue;
            }
            let (task, has_left) = match (self.tasks.remove(&shard), self.leaving.remove(&shard)) {
                (Some(task), _) => (Some(task), false),
                (None, left) => (left.map(|(task, _)| task), true),
            };
            // What is on its way belongs to the former place.
            task.inspect(|task| task.handle.abort());
            let place = self.route.places.borrow_mut().remove(&shard).unwrap_or_default();
            if note.by.is_none() && !has_left {
                let (next, is_changed) = (cursor.next, true);
                let anew = Place {
                    next,
                    is_changed,
                    ..place
                };
                self.begin(shard, anew);
            }
        }
    }

    /// Those of the wanted shards that nobody else carries, and where they begin.
    async fn take(&mut self, group: &FeedGroup, wanted: Vec<ShardId>) -> Vec<(ShardId, Place)> {
        self.waits.retain(|shard, _| wanted.contains(shard));
        let mut living: Option<BTreeSet<NodeId>> = None;
        let mut begins = Vec::new();
        for shard in wanted {
            let Some(cursor) = group.cursors.get(&self.part(shard)) else {
                begins.extend(self.first(shard).await.map(|place| (shard, place)));
                continue;
            };
            let note = Note::read(&cursor.note);
            let other = note.by.filter(|by| by.node != self.me.node);
            let since = *self.waits.entry(shard).or_insert_with(Instant::now);
            if let Some(other) = other.filter(|_| since.elapsed() < PATIENCE) {
                if living.is_none() {
                    living = Some(self.route.backend.doors().await.into_keys().collect());
                }
                if living.as_ref().is_some_and(|living| living.contains(&other.node)) {
                    continue;
                }
            }
            let place = Place {
                next: cursor.next,
                told: note.told,
                ..Place::default()
            };
            begins.push((shard, place));
        }
        begins
    }

    /// Where a shard begins of which nothing is noted.
    async fn first(&self, shard: ShardId) -> Option<Place> {
        let query = FeedQuery {
            shard,
            feed: self.route.feed(),
            from: self.route.from(),
            bytes_max: 0,
            wait_ms: 0,
        };
        let page = self.route.backend.feed(query, 0).await.ok()?;
        let next = if self.route.from() == FeedFrom::End {
            page.end
        } else {
            page.from
        };
        Some(Place {
            next,
            ..Place::default()
        })
    }

    fn begin(&mut self, shard: ShardId, place: Place) {
        self.route.places.borrow_mut().insert(shard, place);
        let stop = CancellationToken::new();
        let handle = tokio::task::spawn_local(carry(self.route.clone(), shard, stop.clone()));
        self.waits.remove(&shard);
        self.tasks.insert(shard, Task { stop, handle });
    }

    fn leave(&mut self, shard: ShardId) {
        if let Some(task) = self.tasks.remove(&shard) {
            task.stop.cancel();
            self.leaving.insert(shard, (task, Instant::now() + LAST_BATCH));
        }
    }

    /// A carrier that has ended by itself has met a fault of the program; others shall not suffer from it.
    fn revive(&mut self) {
        let ended = self.tasks.iter().filter(|(_, task)| task.handle.is_finished());
        for shard in ended.map(|(shard, _)| *shard).collect::<Vec<_>>() {
            let place = self.route.places.borrow().get(&shard).cloned();
            self.begin(shard, place.unwrap_or_default());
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

    fn break_off(&self) {
        let late = self.leaving.values().filter(|(_, until)| *until <= Instant::now());
        late.for_each(|(task, _)| task.handle.abort());
    }

    async fn end(mut self) {
        self.replay.take().inspect(JoinHandle::abort);
        let shards: Vec<ShardId> = self.tasks.keys().copied().collect();
        shards.into_iter().for_each(|shard| self.leave(shard));
        let until = Instant::now() + LAST_BATCH;
        for (task, _) in self.leaving.values_mut() {
            if timeout(until.saturating_duration_since(Instant::now()), &mut task.handle)
                .await
                .is_err()
            {
                task.handle.abort();
            }
        }
        self.route.figures.behind.set(0.0);
        self.route.figures.blocked.set(0.0);
        let group = self.route.backend.feed_group(self.route.group(), LAST_DEADLINE).await;
        let group = group.ok().flatten().unwrap_or_default();
        if !(self.is_defined)() {
            // What was written here last may have come behind the word that forgot the group.
            let mut notes = group.cursors.values().map(|cursor| Note::read(&cursor.note));
            if notes.any(|note| note.by == Some(self.me)) {
                let forgotten = self.route.backend.move_group(self.route.group(), None, LAST_DEADLINE);
                drop(forgotten.await);
            }
            return;
        }
        // What somebody else has set since the last look stays.
        let is_mine = |shard: ShardId| {
            let kept = group.cursors.get(&self.part(shard));
            kept.is_some_and(|cursor| Note::read(&cursor.note).by == Some(self.me))
        };
        let places = self.route.places.borrow().clone();
        let own = places.iter().filter(|(shard, _)| is_mine(**shard));
        let cursors: BTreeMap<_, _> = own
            .map(|(shard, place)| (self.part(*shard), cursor(place, None)))
            .collect();
        if cursors.is_empty() {
            return;
        }
        let moved = self
            .route
            .backend
            .move_group(self.route.group(), Some(cursors), LAST_DEADLINE)
            .await;
        if !matches!(moved, Ok(Ok(()))) {
            debug!(
                route = self.route.name,
                "whoever goes on with the route begins a little earlier"
            );
        }
    }
}

fn cursor(place: &Place, by: Option<Me>) -> FeedCursor {
    let told = place.told.clone();
    FeedCursor {
        next: place.next,
        note: Note { by, told }.text(),
    }
}
