//! Follows one shard page by page and distributes the events of each page to the matching subscribers.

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

/// Long-poll timeout for a page of an idle shard.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The combined interest of all subscribers. `version` increases with every change.
#[derive(Clone, Debug, Default)]
pub struct VersionedInterest {
    pub version: u64,
    pub interest: Arc<WatchFilter>,
}

/// Delivers a page to the hub. The response says whether the hub accepted it. A page requested before a new subscriber
/// joined may lack that subscriber's events, so it is rejected and requested again.
#[derive(Message)]
#[rtype(result = "bool")]
pub struct PageFetched {
    pub shard: ShardId,
    /// ID of the feed task that read the page.
    pub feed: u64,
    pub version: u64,
    pub page: LivePage,
}

/// Runs until the hub stops or cancels the task. `feed` is the ID attached to its pages.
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
                // Awaiting the hub's response provides backpressure.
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
                tracing::debug!(%shard, %error, "failed to read a shard's live events; retrying");
                failures += 1;
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Passes the page's events, in order, to `emit` with the index of each matching filter in `filters`. `term` is the
/// term of the last entry seen and is updated from the page.
pub fn distribute(
    (shard, stamps, rules): (ShardId, &cluster::catalog::stamps::Stamps, &actors::rules::RuleSet),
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
        broadcast(event::gap(shard, first, "the log no longer contains these events"));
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
            let epoch = stamps.tenants.get(&item.key.tenant).map_or(0, |record| record.epoch);
            for mut committed in item_events(shard, entry, item) {
                committed.term = cluster::api::term_in_epoch(committed.term, epoch);
                let Some(kind) = committed.kind() else { continue };
                let (mut text, mut json) = (None, None);
                for at in &matching {
                    if filters[*at].matches(kind, committed.stream()) {
                        let text: Arc<str> = text
                            .get_or_insert_with(|| committed.text(kind, &rules.schemas(item.key.tenant).decoders))
                            .clone();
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

/// The position of a subscriber that has received the entire page.
pub fn end_of(page: &LivePage) -> EventPosition {
    EventPosition::end_of(page.through)
}
