//! One subscriber's end of a live subscription: replays the events after its cursor, then streams new events.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use actors::id::ShardId;
use cluster::api::{LiveQuery, WatchFilter};
use tokio::time::Instant;

use super::cursor::{EventPosition, LiveCursor};
use super::event;
use super::feed;
use super::filter::LiveFilter;
use super::hub::{LiveHub, SubscribeLive, SubscriberLimitReached};
use super::outbox::{LiveFrame, SubscriberOutbox};
use super::source::LiveSource;

/// Maximum wait for all shard feeds to start. After that, the subscription starts without the missing ones.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between keep-alives to an idle subscriber.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Number of attempts to read past events before a gap is reported.
const CATCH_UP_ATTEMPTS: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The next item to write to the subscriber.
#[derive(Debug, PartialEq, Eq)]
pub enum LiveOutput {
    /// A JSON object. If the cursor moved, `cursor` resumes after this object.
    Object { text: Arc<str>, cursor: Option<String> },
    /// No event occurred during the keep-alive interval.
    KeepAlive { cursor: String },
}

/// A subscription. Dropping it unsubscribes.
pub struct LiveSession {
    source: Arc<dyn LiveSource>,
    filter: Arc<LiveFilter>,
    outbox: Arc<SubscriberOutbox>,
    cursor: LiveCursor,
    /// Shards that still need to catch up, each with the index at which live delivery starts.
    catch_up: VecDeque<(ShardId, u64)>,
    /// Term of the last entry read during the current catch-up.
    catch_up_term: Option<u64>,
    ready: VecDeque<LiveFrame>,
    failures: usize,
    last_sent: Instant,
}

#[derive(Debug, thiserror::Error)]
pub enum LiveSubscribeError {
    #[error(transparent)]
    Full(#[from] SubscriberLimitReached),
    /// The node is stopping.
    #[error("the node is stopping and accepts no new subscribers")]
    Stopping,
}

impl LiveSession {
    /// Subscribes from now on, or after `cursor` for the shards that it names.
    pub async fn start(
        hub: &Addr<LiveHub>,
        source: Arc<dyn LiveSource>,
        filter: LiveFilter,
        cursor: Option<LiveCursor>,
    ) -> Result<Self, LiveSubscribeError> {
        let filter = Arc::new(filter);
        let response = hub.send(SubscribeLive(filter.clone())).await;
        let subscription = response.map_err(|_| LiveSubscribeError::Stopping)??;
        // Created before the next await, so that cancellation drops it and unsubscribes.
        let mut watch = Self {
            source,
            filter,
            outbox: subscription.outbox,
            cursor: LiveCursor::default(),
            catch_up: VecDeque::new(),
            catch_up_term: None,
            ready: VecDeque::new(),
            failures: 0,
            last_sent: Instant::now(),
        };
        match tokio::time::timeout(START_TIMEOUT, subscription.started).await {
            Ok(Ok(start)) => watch.plan_catch_up(start, cursor),
            // A shard cannot be followed yet. Its events are delivered from wherever its feed starts.
            _ => {
                // A subscriber that reconnects before the next event can still resume from its old position.
                watch.cursor = cursor.unwrap_or_default();
                let text = r#"{"kind":"gap","reason":"not every shard could be followed at once"}"#;
                watch.ready.push_back(LiveFrame::Marker(text.into()));
            }
        }
        Ok(watch)
    }

    /// Schedules catch-up for the range between the subscriber's cursor and the hub's feed positions.
    fn plan_catch_up(&mut self, start: LiveCursor, cursor: Option<LiveCursor>) {
        let Some(cursor) = cursor else {
            self.cursor = start;
            return;
        };
        for (shard, at) in start.shards() {
            match cursor.at(shard) {
                Some(seen) => {
                    self.cursor.set(shard, seen);
                    if seen < at {
                        self.catch_up.push_back((shard, at.index));
                    }
                }
                None => {
                    self.cursor.set(shard, at);
                    let text = event::gap(shard, at.index + 1, "the cursor does not name this shard");
                    self.ready.push_back(LiveFrame::Marker(text));
                }
            }
        }
    }

    /// The cursor as text.
    pub fn cursor(&self) -> String {
        self.cursor.text(None)
    }

    /// Waits for the next item to write. Returns `None` when the node closes the subscription.
    pub async fn next(&mut self) -> Option<LiveOutput> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                if let Some(next) = self.accept_frame(frame) {
                    return Some(next);
                }
                continue;
            }
            if self.outbox.is_closed() {
                return None;
            }
            if let Some((shard, through)) = self.catch_up.front().copied() {
                self.read_catch_up_page(shard, through).await;
                continue;
            }
            match tokio::time::timeout_at(self.last_sent + KEEP_ALIVE, self.outbox.pop()).await {
                Ok(Some(frame)) => {
                    if let Some(next) = self.accept_frame(frame) {
                        return Some(next);
                    }
                }
                Ok(None) => return None,
                Err(_) => {
                    self.last_sent = Instant::now();
                    return Some(LiveOutput::KeepAlive { cursor: self.cursor() });
                }
            }
        }
    }

    fn accept_frame(&mut self, frame: LiveFrame) -> Option<LiveOutput> {
        match frame {
            LiveFrame::Event { shard, position, text } => {
                // Events at or before the cursor were already delivered, possibly by another node.
                if !self.cursor.advance(shard, position) {
                    return None;
                }
                self.last_sent = Instant::now();
                let cursor = Some(self.cursor.text(Some(shard)));
                Some(LiveOutput::Object { text, cursor })
            }
            LiveFrame::Marker(text) => {
                self.last_sent = Instant::now();
                Some(LiveOutput::Object { text, cursor: None })
            }
            LiveFrame::Progress(seen) => {
                for (shard, position) in seen.shards() {
                    if self.cursor.at(shard).is_some() {
                        self.cursor.advance(shard, position);
                    }
                }
                None
            }
        }
    }

    /// Reads one page of the events between the cursor and `through`.
    async fn read_catch_up_page(&mut self, shard: ShardId, through: u64) {
        let seen = self.cursor.at(shard).unwrap_or(EventPosition::end_of(through));
        // A partly delivered entry is read again; `accept_frame` skips the delivered events.
        let after = if seen.position == u32::MAX {
            seen.index
        } else {
            seen.index.saturating_sub(1)
        };
        if after >= through {
            return self.finish_catch_up();
        }
        let mut interest = WatchFilter::default();
        self.filter.add_to(&mut interest);
        let query = LiveQuery {
            shard,
            after: Some(after),
            through,
            wait_ms: 1_000,
            interest,
        };
        match self.source.page(query, self.failures).await {
            Ok(page) if page.through > after => {
                self.failures = 0;
                let ready = &mut self.ready;
                let mut emit = |_: usize, frame: LiveFrame| ready.push_back(frame);
                feed::distribute(
                    (
                        shard,
                        self.source.current_tenants().stamps(),
                        &self.source.current_rules(),
                    ),
                    &page,
                    &mut self.catch_up_term,
                    &[&self.filter],
                    &mut emit,
                );
                let mut seen = LiveCursor::default();
                seen.set(shard, feed::end_of(&page));
                self.ready.push_back(LiveFrame::Progress(Arc::new(seen)));
                if page.through >= through {
                    self.finish_catch_up();
                }
            }
            // The replica is lagging, or no replica responds.
            _ if self.failures >= CATCH_UP_ATTEMPTS => {
                let text = event::gap(shard, through + 1, "failed to read past events of this shard");
                self.ready.push_back(LiveFrame::Marker(text));
                let mut seen = LiveCursor::default();
                seen.set(shard, EventPosition::end_of(through));
                self.ready.push_back(LiveFrame::Progress(Arc::new(seen)));
                self.finish_catch_up();
            }
            _ => {
                self.failures += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    fn finish_catch_up(&mut self) {
        self.catch_up.pop_front();
        self.catch_up_term = None;
        self.failures = 0;
    }
}

impl Drop for LiveSession {
    fn drop(&mut self) {
        self.outbox.close();
    }
}
