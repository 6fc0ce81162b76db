//! Follows one shard, page by page, and sorts what is in a page by who wants it.

use std::sync::Arc;
use std::time::Duration;

use actix::{Addr, Message};
use actors::id::ShardId;
use cluster::api::{LivePage, LiveQuery, WatchFilter};
use tokio::sync::watch;

use super::cursor::EventPosition;
use super::event::{self, item_events};
use super::filter::LiveFilter;
use super::hub::LiveHub;
use super::outbox::LiveFrame;
use super::source::LiveSource;

/// How long a page is waited for where nothing happens.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What is asked for now; the number grows with every change.
#[derive(Clone, Debug, Default)]
pub struct VersionedInterest {
    pub version: u64,
    pub interest: Arc<WatchFilter>,
}

/// A page for the hub. The answer says whether it was taken: one that was asked for before
/// somebody else began to watch may lack what that one wants, and is asked for again.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct PageFetched {
    pub shard: ShardId,
    /// The number of the feed it comes from.
    pub feed: u64,
    pub version: u64,
    pub page: LivePage,
}

/// Runs until the hub is gone or drops the task. `feed` is the number that its pages carry.
pub async fn follow(
    source: Arc<dyn LiveSource>,
    (shard, feed): (ShardId, u64),
    mut interest_rx: watch::Receiver<VersionedInterest>,
    hub: Addr<LiveHub>,
) {
    let mut after = None;
    let mut failures = 0;
    loop {
        let VersionedInterest { version, interest } = interest_rx.borrow_and_update().clone();
        let query = LiveQuery {
            shard,
            after,
            through: u64::MAX,
            wait_ms: u64::try_from(POLL_TIMEOUT.as_millis()).unwrap_or(u64::MAX),
            interest: interest.as_ref().clone(),
        };
        let page = tokio::select! {
            page = source.page(query, failures) => page,
            changed = interest_rx.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        };
        match page {
            Ok(page) => {
                failures = 0;
                let through = page.through;
                // Waits for the hub, so that a slow one is not flooded.
                let message = PageFetched {
                    shard,
                    feed,
                    version,
                    page,
                };
                match hub.send(message).await {
                    Ok(true) => after = Some(through),
                    Ok(false) => {}
                    Err(_) => return,
                }
            }
            Err(error) => {
                tracing::debug!(%shard, %error, "a shard's events could not be read, trying again");
                failures += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Hands what is in the page, in order, to those whose filter lets it through, by their places in
/// `filters`. `term` is that of the last entry seen, and goes on with the page.
pub fn distribute(
    shard: ShardId,
    page: &LivePage,
    term: &mut Option<u64>,
    filters: &[&LiveFilter],
    emit: &mut dyn FnMut(usize, LiveFrame),
) {
    let mut broadcast = |marker: Arc<str>| {
        for at in 0..filters.len() {
            emit(at, LiveFrame::Marker(marker.clone()));
        }
    };
    let first = page.entries.first().map_or(page.through + 1, |entry| entry.index);
    if page.gap {
        metrics::counter!(node_base::observe::metrics::names::LIVE_GAPS).increment(1);
        broadcast(event::gap(
            shard,
            first,
            "the log does not reach back that far any more",
        ));
        *term = page.term_before;
    }
    *term = term.or(page.term_before);
    for entry in &page.entries {
        if term.is_some_and(|term| term < entry.term) {
            let leader = page.leader.filter(|(term, _)| *term == entry.term);
            let marker = event::failover(shard, entry, leader.map(|(_, node)| node));
            for at in 0..filters.len() {
                emit(at, LiveFrame::Marker(marker.clone()));
            }
        }
        *term = Some(entry.term);
        for item in &entry.items {
            let matching: Vec<usize> = (0..filters.len())
                .filter(|at| filters[*at].matches_device(&item.key))
                .collect();
            if matching.is_empty() {
                continue;
            }
            for committed in item_events(shard, entry, item) {
                let Some(kind) = committed.kind() else { continue };
                let (mut text, mut json) = (None, None);
                for at in &matching {
                    if filters[*at].matches(kind, committed.stream()) {
                        let text: Arc<str> = text.get_or_insert_with(|| committed.text(kind)).clone();
                        if let Some(condition) = filters[*at].condition() {
                            let json = json.get_or_insert_with(|| serde_json::from_str(&text).unwrap_or_default());
                            if !condition.selects_event(json) {
                                continue;
                            }
                        }
                        let position = committed.position;
                        emit(*at, LiveFrame::Event { shard, position, text });
                    }
                }
            }
        }
    }
}

/// Where a subscriber stands that has seen the whole page.
pub fn end_of(page: &LivePage) -> EventPosition {
    EventPosition::end_of(page.through)
}
