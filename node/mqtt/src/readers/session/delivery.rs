//! Fetches feed pages and sends their records to an application within its receive window.

use std::num::NonZeroU16;
use std::time::Duration;

use actors::feed::{DecodedFeedRecord, FeedId};
use cluster::api::{FeedPartition, FeedQuery, FeedStart};

use super::{FetchedPage, QueuedRecord, SubscriberSession, OUTPUT_BYTES, RETRY_DELAY};
use crate::metrics;
use crate::proto::OutgoingPublish;
use crate::readers::filter::SubscriptionFilter;
use crate::readers::message::record_to_message;
use crate::socket::Socket;

/// Maximum number of unacknowledged QoS 1 messages; the client may set a lower limit.
const WINDOW_MAX: usize = 1_000;
/// Maximum size of a page of records.
const PAGE_BYTES: u64 = 64 * 1024;
/// Long-poll timeout of a read.
const WAIT: Duration = Duration::from_secs(10);

impl SubscriberSession<'_> {
    pub(super) fn query(
        &self,
        (topic, shard): FeedPartition,
        from: FeedStart,
        (bytes_max, wait): (u64, Duration),
    ) -> FeedQuery {
        FeedQuery {
            shard,
            feed: FeedId {
                tenant: self.reading.principal.tenant,
                topic,
            },
            from,
            bytes_max,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Starts a read for each partition that has none pending.
    pub(super) fn start_reads(&mut self) {
        let mut started = Vec::new();
        for (name, source) in &mut self.sources {
            for (at, part) in source.parts.iter_mut().filter(|(_, part)| part.needs_fetch()) {
                part.is_fetching = true;
                started.push((name.clone(), *at, part.epoch, part.next));
            }
        }
        for (name, part, epoch, next) in started {
            let query = self.query(part, FeedStart::Number(next), (PAGE_BYTES, WAIT));
            let backend = self.backend().clone();
            self.reads.push(Box::pin(async move {
                let mut attempt = 0;
                let page = loop {
                    match backend.feed(query.clone(), attempt).await {
                        Ok(page) => break page,
                        Err(_) => attempt += 1,
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                };
                FetchedPage {
                    name,
                    part,
                    epoch,
                    page,
                }
            }));
        }
    }

    pub(super) fn enqueue_page(&mut self, done: FetchedPage) {
        let FetchedPage {
            name,
            part: at,
            epoch,
            page,
        } = done;
        let tenant = self.reading.principal.tenant;
        let Some(source) = self.sources.get_mut(&name) else {
            return;
        };
        let Some(part) = source.parts.get_mut(&at).filter(|part| part.epoch == epoch) else {
            return;
        };
        part.is_fetching = false;
        if page.oldest > part.next {
            metrics::reader_gap();
            tracing::warn!(
                client = self.reading.client_id, shard = %at.1, from = part.next, to = page.oldest,
                "records skipped because they were deleted by retention before the application read them"
            );
        }
        let delivered = self.delivered.get(&at).filter(|_| !source.is_shared);
        for (number, bytes) in page.records().filter(|(_, bytes)| !bytes.is_empty()) {
            let Ok(record) = DecodedFeedRecord::decode(at.0, bytes) else {
                tracing::error!(shard = %at.1, number, "failed to decode a feed record");
                continue;
            };
            let mut outgoing = record_to_message(at.1, tenant, &record);
            let is_repeat = source.filters.iter().any(|filter| {
                let until = delivered.and_then(|delivered| delivered.get(&filter.text));
                until.is_some_and(|until| number < *until) && filter.matches(&outgoing.topic)
            });
            if !is_repeat && apply_filters(&source.filters, &mut outgoing) {
                part.mark_pending(number);
                let name = name.clone();
                self.queue.push_back(QueuedRecord {
                    name,
                    part: at,
                    number,
                    outgoing,
                });
            }
        }
        part.next = page.next().max(part.next);
        if let (false, Some(delivered)) = (source.is_shared, self.delivered.get_mut(&at)) {
            delivered.retain(|_, until| *until > part.next);
        }
    }

    /// Writes queued messages until the receive window or the output buffer is full.
    pub(super) fn send<S>(&mut self, socket: &mut Socket<S>) {
        let window = WINDOW_MAX.min(usize::from(self.reading.receive_maximum));
        while socket.output.len() < OUTPUT_BYTES {
            let fits_window = |due: &mut QueuedRecord| !due.outgoing.at_least_once || self.sent.len() < window;
            let Some(due) = self.queue.pop_front_if(fits_window) else {
                return;
            };
            let packet_id = due.outgoing.at_least_once.then(|| self.next_packet_id());
            let is_sent = self
                .reading
                .protocol
                .publish(&mut socket.output, due.outgoing, packet_id);
            match packet_id.filter(|_| is_sent) {
                Some(packet_id) => drop(self.sent.insert(packet_id, (due.name, due.part, due.number))),
                // A packet that exceeds the client's maximum size is skipped, not retried.
                None => self.mark_delivered(&due.name, due.part, due.number),
            }
            if is_sent {
                metrics::reader_message();
            } else {
                tracing::warn!(
                    client = self.reading.client_id, shard = %due.part.1, number = due.number,
                    "record skipped because it exceeds the client's maximum packet size"
                );
            }
        }
    }

    fn next_packet_id(&mut self) -> NonZeroU16 {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if let Some(id) = NonZeroU16::new(self.last_id).filter(|id| !self.sent.contains_key(id)) {
                return id;
            }
        }
    }

    pub(super) fn mark_delivered(&mut self, name: &str, part: FeedPartition, number: u64) {
        if let Some(part) = self
            .sources
            .get_mut(name)
            .and_then(|source| source.parts.get_mut(&part))
        {
            part.mark_acked(number);
        }
    }
}

/// Returns whether any filter matches, and sets the message's QoS and subscription identifiers from those that do.
fn apply_filters(filters: &[SubscriptionFilter], outgoing: &mut OutgoingPublish) -> bool {
    let mut is_match = false;
    for filter in filters.iter().filter(|filter| filter.matches(&outgoing.topic)) {
        is_match = true;
        outgoing.at_least_once |= filter.at_least_once;
        if let Some(properties) = &mut outgoing.properties {
            properties.subscription_ids.extend(filter.id);
        }
    }
    is_match
}
