//! Reads pages of the feeds, and sends their records to a back end within its receive window.

use std::num::NonZeroU16;
use std::time::Duration;

use actors::feed::{FeedId, Record};
use cluster::api::{FeedFrom, FeedPart, FeedQuery};

use super::{Due, ReadDone, Session, OUTPUT_BYTES, PAUSE};
use crate::metrics;
use crate::proto::Outgoing;
use crate::readers::filter::Filter;
use crate::readers::told::told;
use crate::socket::Socket;

/// QoS 1 messages without PUBACK, where the client allows as many.
const WINDOW_MAX: usize = 1_000;
/// Of one page of records.
const PAGE_BYTES: u64 = 64 * 1024;
/// How long a read waits for something new.
const WAIT: Duration = Duration::from_secs(10);

impl Session<'_> {
    pub(super) fn query(
        &self,
        (topic, shard): FeedPart,
        from: FeedFrom,
        (bytes_max, wait): (u64, Duration),
    ) -> FeedQuery {
        FeedQuery {
            shard,
            feed: FeedId {
                tenant: self.reading.signed.tenant,
                topic,
            },
            from,
            bytes_max,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Starts a read for each partition that has none pending.
    pub(super) fn read_on(&mut self) {
        let mut begun = Vec::new();
        for (name, source) in &mut self.sources {
            for (at, part) in source.parts.iter_mut().filter(|(_, part)| part.wants_more()) {
                part.is_read = true;
                begun.push((name.clone(), *at, part.leap, part.next));
            }
        }
        for (name, part, leap, next) in begun {
            let query = self.query(part, FeedFrom::Number(next), (PAGE_BYTES, WAIT));
            let backend = self.backend().clone();
            self.reads.push(Box::pin(async move {
                let mut attempt = 0;
                let page = loop {
                    match backend.feed(query.clone(), attempt).await {
                        Ok(page) => break page,
                        Err(_) => attempt += 1,
                    }
                    tokio::time::sleep(PAUSE).await;
                };
                ReadDone { name, part, leap, page }
            }));
        }
    }

    pub(super) fn take_page(&mut self, done: ReadDone) {
        let ReadDone {
            name,
            part: at,
            leap,
            page,
        } = done;
        let tenant = self.reading.signed.tenant;
        let Some(source) = self.sources.get_mut(&name) else {
            return;
        };
        let Some(part) = source.parts.get_mut(&at).filter(|part| part.leap == leap) else {
            return;
        };
        part.is_read = false;
        if page.oldest > part.next {
            tracing::warn!(
                client = self.reading.client_id, shard = %at.1, from = part.next, to = page.oldest,
                "a back end comes too late for some records"
            );
        }
        let delivered = self.delivered.get(&at).filter(|_| !source.is_shared);
        for (number, bytes) in page.records().filter(|(_, bytes)| !bytes.is_empty()) {
            let Ok(record) = Record::read(at.0, bytes) else {
                tracing::error!(shard = %at.1, number, "a record of a feed cannot be read");
                continue;
            };
            let mut outgoing = told(at.1, tenant, &record);
            let is_repeat = source.filters.iter().any(|filter| {
                let until = delivered.and_then(|delivered| delivered.get(&filter.text));
                until.is_some_and(|until| number < *until) && filter.matches(&outgoing.topic)
            });
            if !is_repeat && grant(&source.filters, &mut outgoing) {
                part.sends(number);
                let name = name.clone();
                self.queue.push_back(Due {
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

    /// Writes what the client takes.
    pub(super) fn send<S>(&mut self, socket: &mut Socket<S>) {
        let window = WINDOW_MAX.min(usize::from(self.reading.receive_maximum));
        while socket.output.len() < OUTPUT_BYTES {
            let has_room = |due: &mut Due| !due.outgoing.at_least_once || self.sent.len() < window;
            let Some(due) = self.queue.pop_front_if(has_room) else {
                return;
            };
            let packet_id = due.outgoing.at_least_once.then(|| self.free_id());
            let is_sent = self
                .reading
                .protocol
                .publish(&mut socket.output, due.outgoing, packet_id);
            match packet_id.filter(|_| is_sent) {
                Some(packet_id) => drop(self.sent.insert(packet_id, (due.name, due.part, due.number))),
                // A packet that is larger than the client takes is not sent, and not again.
                None => self.has_got(&due.name, due.part, due.number),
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

    fn free_id(&mut self) -> NonZeroU16 {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if let Some(id) = NonZeroU16::new(self.last_id).filter(|id| !self.sent.contains_key(id)) {
                return id;
            }
        }
    }

    pub(super) fn has_got(&mut self, name: &str, part: FeedPart, number: u64) {
        if let Some(part) = self
            .sources
            .get_mut(name)
            .and_then(|source| source.parts.get_mut(&part))
        {
            part.sent(number);
        }
    }
}

/// Whether one of the filters wants it; then it says how.
fn grant(filters: &[Filter], outgoing: &mut Outgoing) -> bool {
    let mut is_wanted = false;
    for filter in filters.iter().filter(|filter| filter.matches(&outgoing.topic)) {
        is_wanted = true;
        outgoing.at_least_once |= filter.at_least_once;
        if let Some(properties) = &mut outgoing.properties {
            properties.subscription_ids.extend(filter.id);
        }
    }
    is_wanted
}
