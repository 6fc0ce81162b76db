//! Wakes the long polls of one feed, so that the cost of an append does not grow with the readers of other tenants.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use actors::feed::FeedId;
use tokio::sync::Notify;

/// One signal for each feed of a shard that is being read. Unused ones are dropped when another is added.
#[derive(Default)]
pub struct FeedWaiters(Mutex<BTreeMap<FeedId, Arc<Notify>>>);

impl FeedWaiters {
    /// Notified when records are appended to the feed.
    pub fn signal(&self, feed: FeedId) -> Arc<Notify> {
        let mut signals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !signals.contains_key(&feed) {
            signals.retain(|_, signal| Arc::strong_count(signal) > 1);
        }
        signals.entry(feed).or_default().clone()
    }

    pub fn wake(&self, feeds: impl IntoIterator<Item = FeedId>) {
        let signals = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for signal in feeds.into_iter().filter_map(|feed| signals.get(&feed)) {
            signal.notify_waiters();
        }
    }
}
