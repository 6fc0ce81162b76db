//! Serves one back end: packets in, records out, and now and then a look at how its groups stand.
//!
//! A page of records at a time is in memory. Who does not read is not read for: feeds keep what waits.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use actors::feed::{FeedId, Record};
use actors::id::DeviceKey;
use actors::ports::CallError;
use cluster::api::{FeedCursor, FeedFrom, FeedGroup, FeedGroupKey, FeedPage, FeedPart, FeedQuery};
use futures::future::{join_all, try_join_all, LocalBoxFuture};
use futures::stream::{FuturesUnordered, StreamExt as _};
use node_base::access::internal_group::MQTT_SESSION;
use node_base::access::operation::Operation;
use node_base::backend::Backend;
use node_base::clock::now;
use node_base::readers::{Door, Refused};
use rmqtt_codec::types::{Publish, QoS};
use rmqtt_codec::v5::{PublishAckReason, SubscribeAckReason, UnsubscribeAckReason};
use tokio::io::{AsyncRead, AsyncWrite};

use super::claims::Claim;
use super::filter::{self, Filter};
use super::source::{cursor_of, Part, Source};
use super::told::told;
use super::Reading;
use crate::mailbox::Stop;
use crate::metrics;
use crate::proto::{Incoming, Outgoing, Subscribe};
use crate::reasons::{End, Violation};
use crate::shared::Shared;
use crate::socket::{Front, Socket};

/// Subscriptions of one client.
const FILTERS_MAX: usize = 64;
/// QoS 1 messages without PUBACK, where the client allows as many.
const WINDOW_MAX: usize = 1_000;
/// Of one page of records.
const PAGE_BYTES: u64 = 64 * 1024;
/// Written and not taken by the client: until it has, no more is read.
const OUTPUT_BYTES: usize = 128 * 1024;
/// How long a read waits for something new.
const WAIT: Duration = Duration::from_secs(10);
/// Between two attempts to read, and to look at a group that has just changed.
const PAUSE: Duration = Duration::from_millis(100);
/// Between looks at the groups, the token and the clock.
const LOOK: Duration = Duration::from_secs(2);
/// How long after connecting a further subscription of a persistent session starts at the session's stored offsets.
const RESUBSCRIBE_WINDOW: Duration = Duration::from_secs(30);
/// For a question about a group or the end of a feed.
const DEADLINE: Duration = Duration::from_secs(5);

/// The name of a source: empty for what is not shared, else the filter as it was given.
type Name = String;

struct ReadDone {
    name: Name,
    part: FeedPart,
    leap: u64,
    page: FeedPage,
}

/// What was seen of the groups, by the names of their sources.
type Seen = Vec<(Name, FeedGroup)>;

/// A message that is on its way, and of which record it tells.
struct Due {
    name: Name,
    part: FeedPart,
    number: u64,
    outgoing: Outgoing,
}

enum SubscribeError {
    /// Reported in the SUBACK.
    Rejected(SubscribeAckReason),
    Unavailable(CallError),
}

impl From<SubscribeAckReason> for SubscribeError {
    fn from(reason: SubscribeAckReason) -> Self {
        Self::Rejected(reason)
    }
}

enum Woken {
    Socket,
    Page(ReadDone),
    Seen(Seen),
    Clock,
}

struct Session<'a> {
    shared: &'a Shared,
    door: &'a Door,
    reading: Reading,
    /// Tells it from every other connection.
    me: u64,
    sources: BTreeMap<Name, Source>,
    reads: FuturesUnordered<LocalBoxFuture<'static, ReadDone>>,
    look: Option<LocalBoxFuture<'static, Seen>>,
    look_at: Instant,
    leaps: u64,
    /// Where the client was when it was here before, until it subscribes to that again.
    former: Option<BTreeMap<FeedPart, FeedCursor>>,
    /// The offsets at which a persistent session resumed.
    resumed: BTreeMap<FeedPart, u64>,
    /// During a replay: the offset up to which each filter, by its text, has had its records already.
    delivered: BTreeMap<FeedPart, BTreeMap<String, u64>>,
    connected_at: Instant,
    queue: VecDeque<Due>,
    sent: BTreeMap<NonZeroU16, (Name, FeedPart, u64)>,
    last_id: u16,
    heard_at: Instant,
    /// Since when the client has taken nothing of what waits for it.
    stuck_since: Option<Instant>,
}

impl Reading {
    /// Until the client has gone, or has to.
    pub async fn serve<S: AsyncRead + AsyncWrite + Unpin>(self, shared: &Shared, door: &Door, socket: &mut Socket<S>) {
        let now = Instant::now();
        let mut session = Session {
            shared,
            door,
            reading: self,
            me: rand::random(),
            sources: BTreeMap::new(),
            reads: FuturesUnordered::new(),
            look: None,
            look_at: now + LOOK,
            leaps: 0,
            former: None,
            resumed: BTreeMap::new(),
            delivered: BTreeMap::new(),
            connected_at: now,
            queue: VecDeque::new(),
            sent: BTreeMap::new(),
            last_id: 0,
            heard_at: now,
            stuck_since: None,
        };
        let end = session.run(socket).await;
        metrics::ended(end.label());
        let peer = session.reading.peer;
        tracing::debug!(%peer, client = session.reading.client_id, reason = end.label(), "a back end has gone");
        if let Some(code) = end.code() {
            session
                .reading
                .protocol
                .disconnect(&mut socket.output, code, end.label());
        }
        session.say_how_far(&end);
    }
}

impl Session<'_> {
    fn backend(&self) -> &Arc<dyn Backend> {
        &self.door.backend
    }

    async fn run<S: AsyncRead + AsyncWrite + Unpin>(&mut self, socket: &mut Socket<S>) -> End {
        loop {
            while let Some(packet) = next_packet(self, socket) {
                self.heard_at = Instant::now();
                let taken = match packet {
                    Ok(packet) => self.take_packet(packet, socket).await,
                    Err(end) => Err(end),
                };
                if let Err(end) = taken {
                    return end;
                }
            }
            if socket.ended {
                return End::Lost;
            }
            self.send(socket);
            self.read_on();
            let has_room = self.queue.is_empty() && socket.output.len() < OUTPUT_BYTES;
            let woken = tokio::select! {
                () = io(socket, &mut self.stuck_since) => Woken::Socket,
                Some(done) = self.reads.next(), if has_room => Woken::Page(done),
                seen = poll_fn(|cx| match &mut self.look {
                    Some(look) => look.as_mut().poll(cx),
                    None => Poll::Pending,
                }) => Woken::Seen(seen),
                () = tokio::time::sleep_until(self.look_at.into()) => Woken::Clock,
            };
            match woken {
                Woken::Socket => {}
                Woken::Page(done) => match self.revalidate() {
                    Ok(()) => self.take_page(done),
                    Err(end) => return end,
                },
                Woken::Seen(seen) => {
                    self.look = None;
                    if let Err(end) = self.tend(&seen) {
                        return end;
                    }
                }
                Woken::Clock => {
                    if let Some(end) = self.has_to_go() {
                        return end;
                    }
                    self.look_at = Instant::now() + LOOK;
                    self.begin_look();
                }
            }
        }
    }

    fn revalidate(&self) -> Result<(), End> {
        self.door
            .revalidate(&self.reading.signed)
            .map_err(|refused| match refused {
                Refused::Denied(_) => End::NotAuthorised,
                Refused::Unavailable | Refused::TooManyConnections => End::Unavailable,
            })
    }

    fn has_to_go(&self) -> Option<End> {
        let limits = &self.shared.limits;
        let silence = Duration::from_millis(u64::from(self.reading.keep_alive_secs) * 1_500);
        if let Err(end) = self.revalidate() {
            return Some(end);
        }
        if self
            .stuck_since
            .is_some_and(|since| since.elapsed() > limits.slow_reader_timeout)
        {
            return Some(End::SlowReader);
        }
        if !silence.is_zero() && self.heard_at.elapsed() > silence.max(LOOK) {
            return Some(End::KeepAlive);
        }
        match self.shared.stopping() {
            Some(Stop::Draining) if self.shared.devices.drained() => Some(End::Draining),
            Some(Stop::Draining) | None => None,
            Some(_) => Some(End::ShuttingDown),
        }
    }

    async fn take_packet<S>(&mut self, packet: Incoming, socket: &mut Socket<S>) -> Result<(), End> {
        let out = &mut socket.output;
        let is_told = match packet {
            Incoming::Subscribe(asked) => {
                let packet_id = asked.packet_id;
                let status = self.subscribe(asked).await?;
                self.reading.protocol.suback(out, packet_id, status)
            }
            Incoming::Unsubscribe { packet_id, filters } => {
                let status = filters.iter().map(|filter| self.unsubscribe(filter)).collect();
                self.reading.protocol.unsuback(out, packet_id, status)
            }
            Incoming::PubAck { packet_id, .. } => {
                if let Some((name, part, number)) = self.sent.remove(&packet_id) {
                    self.has_got(&name, part, number);
                }
                true
            }
            Incoming::Publish(publish) => self.refuse(&publish, socket)?,
            Incoming::Ping => {
                self.reading.protocol.pong(out);
                true
            }
            Incoming::Disconnect { expiry_secs, with_will } => {
                return Err(End::Goodbye {
                    expiry_secs,
                    with_will,
                    is_answered: true,
                });
            }
            Incoming::Connect => return Err(End::Violation(Violation::SecondConnect)),
            Incoming::Unexpected => return Err(End::Violation(Violation::UnexpectedPacket)),
        };
        match is_told {
            true => Ok(()),
            false => Err(End::Violation(Violation::PacketTooLarge)),
        }
    }

    /// Nobody writes but devices. Programs that greet everybody when they connect are not sent away for it.
    fn refuse<S>(&mut self, publish: &Publish, socket: &mut Socket<S>) -> Result<bool, End> {
        metrics::publish_dropped("back_end");
        match (publish.qos, publish.packet_id) {
            (QoS::ExactlyOnce, _) => Err(End::Violation(Violation::Qos2)),
            (_, Some(packet_id)) => {
                let no = PublishAckReason::NotAuthorized;
                Ok(self
                    .reading
                    .protocol
                    .puback(&mut socket.output, packet_id, no, Vec::new()))
            }
            (_, None) => Ok(true),
        }
    }

    async fn subscribe(&mut self, asked: Subscribe) -> Result<Vec<SubscribeAckReason>, End> {
        let mut status = Vec::with_capacity(asked.filters.len());
        for (text, qos) in &asked.filters {
            let wanted = Filter {
                text: String::new(),
                at_least_once: *qos != QoS::AtMostOnce,
                id: NonZeroU32::new(asked.identifier),
            };
            let granted = match wanted.at_least_once {
                true => SubscribeAckReason::GrantedQos1,
                false => SubscribeAckReason::GrantedQos0,
            };
            status.push(match self.add(text, wanted).await {
                Ok(()) => granted,
                Err(SubscribeError::Rejected(reason)) => reason,
                // Clients reconnect after a disconnection, but few repeat a failed SUBSCRIBE.
                Err(SubscribeError::Unavailable(error)) => {
                    tracing::info!(%error, "subscription failed because a shard is unavailable");
                    return Err(End::Unavailable);
                }
            });
        }
        Ok(status)
    }

    async fn add(&mut self, text: &str, wanted: Filter) -> Result<(), SubscribeError> {
        let (filter, share) = filter::read(text)?;
        let operation = match share.is_some() || self.reading.lasts {
            true => Operation::ConsumeInGroup,
            false => Operation::ReadFeed,
        };
        if self.reading.signed.authorize(operation).is_err() {
            return Err(SubscribeAckReason::NotAuthorized.into());
        }
        if !self.backend().has_feeds() {
            tracing::warn!(
                "a back end subscribes, and there are no feeds: feed.keep is 0s, or the cluster is being upgraded"
            );
            return Err(SubscribeAckReason::ImplementationSpecificError.into());
        }
        let wanted = Filter {
            text: filter.to_owned(),
            ..wanted
        };
        let name = share.unwrap_or_default().to_owned();
        let count: usize = self.sources.values().map(|source| source.filters.len()).sum();
        let known = self.sources.get(&name);
        let is_known = known.is_some_and(|source| source.filters.iter().any(|known| known.text == wanted.text));
        if count >= FILTERS_MAX && !is_known {
            return Err(SubscribeAckReason::QuotaExceeded.into());
        }
        let needed = self.parts_of(&wanted);
        match share {
            Some(_) => self.join(&name, &needed).await,
            None => self.begin(&needed).await,
        }
        .map_err(SubscribeError::Unavailable)?
        .then_some(())
        .ok_or(SubscribeAckReason::QuotaExceeded)?;
        if share.is_none() && !is_known && self.connected_at.elapsed() < RESUBSCRIBE_WINDOW {
            self.replay(&needed);
        }
        let source = self.sources.entry(name).or_default();
        source.filters.retain(|known| known.text != wanted.text);
        source.filters.push(wanted);
        Ok(())
    }

    /// Clients repeat their subscriptions one by one, and all share the session's offsets. So a further filter reads the
    /// records again that earlier filters have passed since the session resumed.
    fn replay(&mut self, needed: &BTreeSet<FeedPart>) {
        let leap = self.leap();
        let Some(source) = self.sources.get_mut("") else {
            return;
        };
        for (at, part) in &mut source.parts {
            let Some(&resumed) = self.resumed.get(at) else { continue };
            if !needed.contains(at) || part.next <= resumed {
                continue;
            }
            let delivered = self.delivered.entry(*at).or_default();
            for filter in &source.filters {
                let until = delivered.entry(filter.text.clone()).or_default();
                *until = part.next.max(*until);
            }
            (part.next, part.leap, part.is_read) = (resumed, leap, false);
        }
    }

    fn parts_of(&self, filter: &Filter) -> BTreeSet<FeedPart> {
        let (backend, tenant) = (self.backend(), self.reading.signed.tenant);
        filter.parts(backend.shard_count(), |device| {
            backend.shard_of(&DeviceKey::new(tenant, device))
        })
    }

    /// Notes where what is not shared begins: where the client was before, if it wants to go on, or else at the end.
    /// `false`: there are too many groups.
    async fn begin(&mut self, needed: &BTreeSet<FeedPart>) -> Result<bool, CallError> {
        let group = self.group(&format!("{MQTT_SESSION}{}", self.reading.client_id));
        let known = self.sources.get("");
        let is_missing = |part: &&FeedPart| known.is_none_or(|source| !source.parts.contains_key(part));
        let missing: Vec<FeedPart> = needed.iter().filter(is_missing).copied().collect();
        if self.former.is_none() {
            let former = self.backend().feed_group(group.clone(), DEADLINE).await?;
            if former.is_some() && self.reading.is_clean {
                // Whoever begins anew shall not go on there later.
                drop(self.backend().move_group(group.clone(), None, DEADLINE).await?);
            }
            let former = former.filter(|_| !self.reading.is_clean);
            let cursors = former.map(|former| former.cursors).unwrap_or_default();
            self.resumed = cursors.iter().map(|(part, cursor)| (*part, cursor.next)).collect();
            self.former = Some(cursors);
        }
        let mut former = self.former.clone().unwrap_or_default();
        let mut begins = self
            .ends(missing.iter().filter(|part| !former.contains_key(part)))
            .await?;
        let again = missing
            .iter()
            .filter_map(|part| Some((*part, former.remove(part)?.next)));
        begins.extend(again.collect::<Vec<_>>());
        self.former = Some(former);
        let leap = self.leap();
        if self.reading.lasts && !begins.is_empty() {
            let claim = Claim::new(self.me, now());
            let cursors = begins.iter().map(|(part, next)| (*part, cursor_of(*next, claim)));
            let moved = self
                .backend()
                .move_group(group.clone(), Some(cursors.collect()), DEADLINE);
            if moved.await?.is_err() {
                return Ok(false);
            }
        }
        let source = self.sources.entry(String::new()).or_default();
        source.group = self.reading.lasts.then_some(group);
        source
            .parts
            .extend(begins.into_iter().map(|(part, next)| (part, Part::from(next, leap))));
        Ok(true)
    }

    /// Sees to it that the group of a shared subscription is known, with all its parts. Who reads them shows when it is
    /// looked at.
    async fn join(&mut self, name: &str, needed: &BTreeSet<FeedPart>) -> Result<bool, CallError> {
        let group = self.group(name);
        let known = self
            .backend()
            .feed_group(group.clone(), DEADLINE)
            .await?
            .unwrap_or_default();
        let missing = needed.iter().filter(|part| !known.cursors.contains_key(part));
        let ends = self.ends(missing).await?;
        if !ends.is_empty() {
            let free = |next| FeedCursor {
                next,
                note: String::new(),
            };
            let cursors = ends.into_iter().map(|(part, next)| (part, free(next))).collect();
            if self
                .backend()
                .move_group(group.clone(), Some(cursors), DEADLINE)
                .await?
                .is_err()
            {
                return Ok(false);
            }
        }
        let source = self.sources.entry(name.to_owned()).or_default();
        (source.group, source.is_shared) = (Some(group), true);
        self.look_at = Instant::now();
        Ok(true)
    }

    fn group(&self, name: &str) -> FeedGroupKey {
        FeedGroupKey {
            tenant: self.reading.signed.tenant,
            name: name.to_owned(),
        }
    }

    /// The number that the next record of each part gets.
    async fn ends(&self, parts: impl Iterator<Item = &FeedPart>) -> Result<BTreeMap<FeedPart, u64>, CallError> {
        let ends = parts.map(|part| async move {
            let query = self.query(*part, FeedFrom::End, (0, Duration::ZERO));
            let mut attempt = 0;
            loop {
                match self.backend().feed(query.clone(), attempt).await {
                    Ok(page) => return Ok((*part, page.end)),
                    Err(error) if attempt == 20 => return Err(error),
                    Err(_) => attempt += 1,
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
        try_join_all(ends).await.map(|ends| ends.into_iter().collect())
    }

    fn query(&self, (topic, shard): FeedPart, from: FeedFrom, (bytes_max, wait): (u64, Duration)) -> FeedQuery {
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

    fn unsubscribe(&mut self, text: &str) -> UnsubscribeAckReason {
        let none = UnsubscribeAckReason::NoSubscriptionExisted;
        let Ok((filter, share)) = filter::read(text) else {
            return none;
        };
        let name = share.unwrap_or_default();
        let Some(mut source) = self.sources.remove(name) else {
            return none;
        };
        let before = source.filters.len();
        source.filters.retain(|known| known.text != filter);
        let status = match source.filters.len() < before {
            true => UnsubscribeAckReason::Success,
            false => none,
        };
        match source.filters.is_empty() {
            true => self.save(source.group.clone(), source.farewell()),
            false => {
                let wanted = source.wanted(|filter| self.parts_of(filter));
                source.parts.retain(|part, _| source.is_shared || wanted.contains(part));
                self.sources.insert(name.to_owned(), source);
            }
        }
        status
    }

    fn leap(&mut self) -> u64 {
        self.leaps += 1;
        self.leaps
    }

    /// Has each part read for which nobody waits yet.
    fn read_on(&mut self) {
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

    fn take_page(&mut self, done: ReadDone) {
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
    fn send<S>(&mut self, socket: &mut Socket<S>) {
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

    fn has_got(&mut self, name: &str, part: FeedPart, number: u64) {
        if let Some(part) = self
            .sources
            .get_mut(name)
            .and_then(|source| source.parts.get_mut(&part))
        {
            part.sent(number);
        }
    }

    fn begin_look(&mut self) {
        let groups = self
            .sources
            .iter()
            .filter_map(|(name, source)| Some((name.clone(), source.group.clone()?)));
        let groups: Vec<_> = groups.collect();
        if self.look.is_some() || groups.is_empty() {
            return;
        }
        let backend = self.backend().clone();
        self.look = Some(Box::pin(async move {
            let looks = groups.into_iter().map(|(name, group)| {
                let backend = &backend;
                // Whoever cannot be asked is asked next time.
                async move { Some((name, backend.feed_group(group, DEADLINE).await.ok()??)) }
            });
            join_all(looks).await.into_iter().flatten().collect()
        }));
    }

    fn tend(&mut self, seen: &Seen) -> Result<(), End> {
        for (name, group) in seen {
            let leap = self.leap();
            let Some(source) = self.sources.get_mut(name) else {
                continue;
            };
            let tended = source.tend(self.me, now(), group, leap);
            let key = source.group.clone();
            if tended.is_lost {
                return Err(End::TakenOver);
            }
            if tended.is_growing {
                self.look_at = Instant::now() + PAUSE;
            }
            self.save(key, tended.cursors);
        }
        Ok(())
    }

    /// In the background; what does not arrive is repeated with the next look, or by who goes on.
    fn save(&self, group: Option<FeedGroupKey>, cursors: BTreeMap<FeedPart, FeedCursor>) {
        let (Some(group), false) = (group, cursors.is_empty()) else {
            return;
        };
        let backend = self.backend().clone();
        actix_rt::spawn(async move {
            if let Err(error) = backend.move_group(group, Some(cursors), DEADLINE).await {
                tracing::debug!(%error, "how far a back end has come is not noted");
            }
        });
    }

    /// For whoever goes on, unless somebody does already.
    fn say_how_far(&mut self, end: &End) {
        let ends_session = matches!(
            end,
            End::Goodbye {
                expiry_secs: Some(0),
                ..
            }
        );
        for (name, source) in std::mem::take(&mut self.sources) {
            let group = source.group.clone();
            match (name.is_empty(), end) {
                (true, End::TakenOver) => {}
                (true, _) if ends_session => {
                    let (backend, Some(group)) = (self.backend().clone(), group) else {
                        continue;
                    };
                    actix_rt::spawn(async move { drop(backend.move_group(group, None, DEADLINE).await) });
                }
                _ => self.save(group, source.farewell()),
            }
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

/// `None`: there is no whole packet yet.
fn next_packet<S: AsyncRead + AsyncWrite + Unpin>(
    session: &mut Session<'_>,
    socket: &mut Socket<S>,
) -> Option<Result<Incoming, End>> {
    let remaining_max = session.shared.limits.packet_bytes_max;
    let packet = match socket.front() {
        Front::Malformed => Err(Violation::Malformed),
        Front::Packet { remaining, .. } if remaining > remaining_max => Err(Violation::PacketTooLarge),
        Front::Packet { whole: true, .. } => session.reading.protocol.decode(&mut socket.input),
        Front::Packet { .. } | Front::Partial => return None,
    };
    Some(packet.map_err(End::Violation))
}

/// Until something came, or everything was written that waited.
async fn io<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut Socket<S>, stuck_since: &mut Option<Instant>) {
    poll_fn(|cx| {
        let before = socket.output.len();
        if before > 0 {
            match socket.poll_flush(cx) {
                Poll::Ready(Ok(())) => {
                    *stuck_since = None;
                    return Poll::Ready(());
                }
                Poll::Ready(Err(_)) => {
                    socket.ended = true;
                    return Poll::Ready(());
                }
                Poll::Pending if socket.output.len() < before => *stuck_since = Some(Instant::now()),
                Poll::Pending => _ = stuck_since.get_or_insert_with(Instant::now),
            }
        }
        // Whoever does not take its answers is not listened to.
        match socket.output.len() < OUTPUT_BYTES {
            true => socket.poll_fill(cx).map(drop),
            false => Poll::Pending,
        }
    })
    .await;
}
