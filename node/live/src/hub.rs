//! The actor that owns the live event subscribers and follows the shards they subscribe to.
//!
//! It runs on its own thread, so that a large fan-out does not delay requests. A shard is followed only while it has a
//! subscriber.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext as _, Context, Handler, Message, MessageResult, SpawnHandle, WrapFuture as _};
use actors::id::{ShardId, ShardMap};
use cluster::api::WatchFilter;
use cluster::quota::{Resource, SharedLimit};
use metrics::{counter, gauge};
use node_base::observe::metrics::names::{LIVE_EVENTS, LIVE_MISSED, LIVE_SUBSCRIBERS};
use tokio::sync::{oneshot, watch};

use super::cursor::LiveCursor;
use super::feed::{self, PageFetched, VersionedInterest};
use super::filter::LiveFilter;
use super::outbox::{LiveFrame, OutboxLimits, SubscriberOutbox};
use super::source::LiveSource;

/// Mailbox capacity. Feed tasks and subscribers wait when it is full.
const MAILBOX_CAPACITY: usize = 64;
/// Interval at which closed subscriptions are removed.
const TICK: Duration = Duration::from_secs(1);
/// Number of ticks between progress updates to subscribers.
const PROGRESS_TICKS: u64 = 10;

#[derive(Clone, Copy, Debug)]
pub struct HubLimits {
    /// Maximum number of subscribers on this node. Default 128.
    pub subscribers_max: usize,
    pub outbox: OutboxLimits,
}

impl Default for HubLimits {
    fn default() -> Self {
        Self {
            subscribers_max: 128,
            outbox: OutboxLimits {
                frames: 1_024,
                bytes: 2 << 20,
            },
        }
    }
}

pub struct LiveHub {
    source: Arc<dyn LiveSource>,
    limits: HubLimits,
    shard_count: u16,
    subscribers: Vec<LiveSubscriber>,
    feeds: BTreeMap<ShardId, ShardFollower>,
    interest_tx: watch::Sender<VersionedInterest>,
    ticks: u64,
    stopped: bool,
}

struct LiveSubscriber {
    filter: Arc<LiveFilter>,
    /// `None` means all shards.
    shards: Option<BTreeSet<ShardId>>,
    outbox: Arc<SubscriberOutbox>,
    /// Shards whose feed has not started yet. `start_cursor` holds the positions of the others.
    pending_shards: BTreeSet<ShardId>,
    start_cursor: LiveCursor,
    started: Option<oneshot::Sender<LiveCursor>>,
}

impl LiveSubscriber {
    fn watches(&self, shard: ShardId) -> bool {
        self.shards.as_ref().is_none_or(|shards| shards.contains(&shard))
    }

    fn notify_if_started(&mut self) {
        if self.pending_shards.is_empty() {
            if let Some(started) = self.started.take() {
                // The requester may have disconnected.
                let _ = started.send(self.start_cursor.clone());
            }
        }
    }
}

struct ShardFollower {
    /// Distinguishes this feed's pages from in-flight pages of an earlier feed of the same shard.
    number: u64,
    task: SpawnHandle,
    /// Position reached; `None` before the first page.
    at: Option<super::cursor::EventPosition>,
    term: Option<u64>,
}

/// The subscriber limit is reached.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("subscriber limit reached: {0} subscribers are connected")]
pub struct SubscriberLimitReached(pub usize);

/// Subscribes to the events that match a filter.
#[derive(Message)]
#[rtype(result = "Result<LiveSubscription, SubscriberLimitReached>")]
pub struct SubscribeLive(pub Arc<LiveFilter>);

/// The response to `SubscribeLive`.
#[derive(Debug)]
pub struct LiveSubscription {
    pub outbox: Arc<SubscriberOutbox>,
    /// Receives the start cursor once every shard is being followed.
    pub started: oneshot::Receiver<LiveCursor>,
}

/// Closes all subscriptions and rejects new ones.
#[derive(Message)]
#[rtype(result = "()")]
pub struct StopLiveHub;

impl LiveHub {
    pub fn new(source: Arc<dyn LiveSource>, limits: HubLimits) -> Self {
        Self {
            shard_count: source.shards(),
            source,
            limits,
            subscribers: Vec::new(),
            feeds: BTreeMap::new(),
            interest_tx: watch::channel(VersionedInterest::default()).0,
            ticks: 0,
            stopped: false,
        }
    }

    fn remove_closed(&mut self, context: &mut Context<Self>) {
        let before = self.subscribers.len();
        self.subscribers.retain(|subscriber| !subscriber.outbox.is_closed());
        if self.subscribers.len() != before {
            self.update_feeds(context);
        }
    }

    /// Publishes the subscribers' combined interest, and starts or stops shard feeds to match.
    fn update_feeds(&mut self, context: &mut Context<Self>) {
        gauge!(LIVE_SUBSCRIBERS).set(self.subscribers.len() as f64);
        let mut interest = WatchFilter::default();
        for subscriber in &self.subscribers {
            subscriber.filter.add_to(&mut interest);
        }
        self.interest_tx.send_modify(|asked| {
            asked.version += 1;
            asked.interest = Arc::new(interest);
        });
        // Differs from the number of every earlier feed.
        let number = self.interest_tx.borrow().version;
        for shard in ShardMap::new(self.shard_count).shards() {
            let watched = self.subscribers.iter().any(|subscriber| subscriber.watches(shard));
            match (watched, self.feeds.contains_key(&shard)) {
                (true, false) => {
                    let asked = self.interest_tx.subscribe();
                    let task = feed::follow(self.source.clone(), (shard, number), asked, context.address());
                    let task = context.spawn(task.into_actor(self));
                    self.feeds.insert(
                        shard,
                        ShardFollower {
                            number,
                            task,
                            at: None,
                            term: None,
                        },
                    );
                }
                (false, true) => {
                    if let Some(feed) = self.feeds.remove(&shard) {
                        context.cancel_future(feed.task);
                    }
                }
                _ => {}
            }
        }
    }

    fn send_progress(&self) {
        let mut seen = LiveCursor::default();
        for (shard, feed) in &self.feeds {
            if let Some(at) = feed.at {
                seen.set(*shard, at);
            }
        }
        let seen = Arc::new(seen);
        for subscriber in &self.subscribers {
            subscriber.outbox.push(LiveFrame::Progress(seen.clone()));
        }
    }
}

impl Actor for LiveHub {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Self::Context) {
        context.set_mailbox_capacity(MAILBOX_CAPACITY);
        context.run_interval(TICK, |hub, context| {
            hub.remove_closed(context);
            hub.ticks += 1;
            if hub.ticks.is_multiple_of(PROGRESS_TICKS) {
                hub.send_progress();
            }
        });
    }
}

impl Handler<SubscribeLive> for LiveHub {
    type Result = MessageResult<SubscribeLive>;

    fn handle(&mut self, SubscribeLive(filter): SubscribeLive, context: &mut Self::Context) -> Self::Result {
        self.remove_closed(context);
        if self.stopped || self.subscribers.len() >= self.limits.subscribers_max {
            return MessageResult(Err(SubscriberLimitReached(self.subscribers.len())));
        }
        let (tenant, limit) = (filter.tenant(), SharedLimit::new(self.limits.subscribers_max as u64));
        let owners = || self.subscribers.iter().map(|subscriber| subscriber.filter.tenant());
        if !limit.admit(
            Resource::EventSubscribers,
            &self.source.current_tenants(),
            (tenant, 1),
            owners().map(|owner| (owner, 1)),
        ) {
            return MessageResult(Err(SubscriberLimitReached(
                owners().filter(|owner| *owner == tenant).count(),
            )));
        }
        let (started, started_rx) = oneshot::channel();
        let shards = filter.shards(|key| self.source.shard_for(key));
        let mut subscriber = LiveSubscriber {
            filter,
            shards,
            outbox: Arc::new(SubscriberOutbox::new(self.limits.outbox)),
            pending_shards: BTreeSet::new(),
            start_cursor: LiveCursor::default(),
            started: Some(started),
        };
        for shard in ShardMap::new(self.shard_count).shards() {
            if !subscriber.watches(shard) {
                continue;
            }
            match self.feeds.get(&shard).and_then(|feed| feed.at) {
                Some(at) => subscriber.start_cursor.set(shard, at),
                None => drop(subscriber.pending_shards.insert(shard)),
            }
        }
        subscriber.notify_if_started();
        let outbox = subscriber.outbox.clone();
        self.subscribers.push(subscriber);
        self.update_feeds(context);
        MessageResult(Ok(LiveSubscription {
            outbox,
            started: started_rx,
        }))
    }
}

impl Handler<PageFetched> for LiveHub {
    type Result = bool;

    fn handle(&mut self, message: PageFetched, _: &mut Self::Context) -> bool {
        let PageFetched {
            shard,
            feed: number,
            version,
            page,
        } = message;
        let Some(feed) = self.feeds.get_mut(&shard).filter(|feed| feed.number == number) else {
            return false;
        };
        // The first page holds no events; it only gives the start position.
        if feed.at.is_some() && version != self.interest_tx.borrow().version {
            return false;
        }
        let recipients: Vec<usize> = (0..self.subscribers.len())
            .filter(|at| self.subscribers[*at].watches(shard))
            .collect();
        let filters: Vec<&LiveFilter> = recipients.iter().map(|at| &*self.subscribers[*at].filter).collect();
        let (mut delivered, mut missed) = (0, 0);
        feed::distribute(
            (
                shard,
                self.source.current_tenants().stamps(),
                &self.source.current_rules(),
            ),
            &page,
            &mut feed.term,
            &filters,
            &mut |at, frame| {
                if self.subscribers[recipients[at]].outbox.push(frame) {
                    delivered += 1
                } else {
                    missed += 1
                }
            },
        );
        counter!(LIVE_EVENTS).increment(delivered);
        counter!(LIVE_MISSED).increment(missed);
        let at = feed::end_of(&page);
        feed.at = Some(at);
        for subscriber in self
            .subscribers
            .iter_mut()
            .filter(|s| s.pending_shards.contains(&shard))
        {
            subscriber.pending_shards.remove(&shard);
            subscriber.start_cursor.set(shard, at);
            subscriber.notify_if_started();
        }
        true
    }
}

impl Handler<StopLiveHub> for LiveHub {
    type Result = ();

    fn handle(&mut self, _: StopLiveHub, context: &mut Self::Context) {
        self.stopped = true;
        self.subscribers.iter().for_each(|subscriber| subscriber.outbox.close());
        self.remove_closed(context);
    }
}
