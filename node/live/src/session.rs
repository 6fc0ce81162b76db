//! One subscriber's side: first what it has not seen since its cursor, then what happens now.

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

/// How long the shards may take to be followed before a subscriber is let in without them.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How often an idle subscriber hears that it is still connected.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Tries to read what a subscriber has not seen, before it is told of a gap.
const CATCH_UP_ATTEMPTS: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What to write next.
#[derive(Debug, PartialEq, Eq)]
pub enum LiveOutput {
    /// A JSON object; the cursor, where it moves, takes the subscriber behind it.
    Object { text: Arc<str>, cursor: Option<String> },
    /// Nothing happened for a while.
    KeepAlive { cursor: String },
}

/// A subscription. Dropped, it ends.
pub struct LiveSession {
    source: Arc<dyn LiveSource>,
    filter: Arc<LiveFilter>,
    outbox: Arc<SubscriberOutbox>,
    cursor: LiveCursor,
    /// Shards whose past is still to be read, up to where the present begins.
    catch_up: VecDeque<(ShardId, u64)>,
    /// Of the stretch being read: the term of its last entry.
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
    #[error("the node takes no subscribers any more")]
    Stopping,
}

impl LiveSession {
    /// Begins to watch: from now on, or behind `cursor` for the shards it names.
    ///
    /// # Errors
    /// Nothing is watched then.
    pub async fn start(
        hub: &Addr<LiveHub>,
        source: Arc<dyn LiveSource>,
        filter: LiveFilter,
        cursor: Option<LiveCursor>,
    ) -> Result<Self, LiveSubscribeError> {
        let filter = Arc::new(filter);
        let response = hub.send(SubscribeLive(filter.clone())).await;
        let subscription = response.map_err(|_| LiveSubscribeError::Stopping)??;
        // Made before anything is waited for: dropped, it ends the subscription.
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
            // Some shard cannot be followed yet; what it holds will come from where its feed begins.
            _ => {
                // Whoever connects again before more has come can still go on where it was.
                watch.cursor = cursor.unwrap_or_default();
                let text = r#"{"kind":"gap","reason":"not every shard could be followed at once"}"#;
                watch.ready.push_back(LiveFrame::Marker(text.into()));
            }
        }
        Ok(watch)
    }

    /// Notes what lies between the subscriber's cursor and where the hub's feeds are.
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

    /// Waits for something to write; `None` when the node ends the subscription.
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
                // What the cursor has passed was told before, perhaps by another node.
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

    /// Reads one page of what happened between the cursor and `through`.
    async fn read_catch_up_page(&mut self, shard: ShardId, through: u64) {
        let seen = self.cursor.at(shard).unwrap_or(EventPosition::end_of(through));
        // An entry that was seen in part is read again; `take` leaves out what was.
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
                feed::distribute(shard, &page, &mut self.catch_up_term, &[&self.filter], &mut emit);
                let mut seen = LiveCursor::default();
                seen.set(shard, feed::end_of(&page));
                self.ready.push_back(LiveFrame::Progress(Arc::new(seen)));
                if page.through >= through {
                    self.finish_catch_up();
                }
            }
            // The replica that was asked is not there yet, or nobody answers.
            _ if self.failures >= CATCH_UP_ATTEMPTS => {
                let text = event::gap(shard, through + 1, "the past of this shard could not be read");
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
