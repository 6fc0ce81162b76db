//! A reader of a partition: what it is sent next, and whether it may go on.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::feed::{FeedId, Record, Topic};
use actors::id::{ShardId, TenantId};
use cluster::active_consumers::{ConsumerPosition, ConsumerRegistration};
use cluster::api::{FeedCursor, FeedFrom, FeedGroupKey, FeedPage, FeedQuery, GROUP_NAME_BYTES_MAX};
use cluster::quota::TenantSlot;
use node_base::access::internal_group::{EVENT_HUB, FEEDBACK};
use node_base::access::operation::Operation;
use node_base::backend::Backend;
use node_base::clock::now;
use node_base::observe::metrics::names;
use tokio::time::Instant;

use super::claim::Claim;
use super::selector;
use super::told::{self, LastEnqueued};
use crate::access::SERVER_BUSY;
use crate::client::{At, Client, Note, Use};
use crate::session::Outgoing;
use crate::wire::performative::Error;
use crate::wire::{Attach, Value};

/// Of records that one reader is given at a time.
const PAGE_BYTES: u64 = 64 << 10;
const WAIT: Duration = Duration::from_secs(10);
/// Between attempts where nobody answers.
const PAUSE: Duration = Duration::from_millis(100);
/// How long reads may fail before the reader gets a retryable error; longer than a failover.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// Between looks whether another reader has taken a partition.
const LOOK: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(5);
const EPOCH: &str = "com.microsoft:epoch";
/// The capability with which a reader asks for [`LastEnqueued`].
const RUNTIME_METRIC: &str = "com.microsoft:enable-receiver-runtime-metric";

/// What a read has brought.
pub struct Page {
    feed: FeedPage,
    last: Option<LastEnqueued>,
}

pub struct Reading {
    /// Tells it from all others of the cluster.
    serial: u64,
    pub tenant: TenantId,
    topic: Topic,
    shard: ShardId,
    /// The record that comes next.
    from: FeedFrom,
    is_read: bool,
    group: FeedGroupKey,
    epoch: Option<u64>,
    /// Reports the lag of a reader without an epoch, which stores no offsets.
    registration: Option<ConsumerRegistration>,
    tracks_last_enqueued: bool,
    look_at: Instant,
    /// One of those that a node has room for.
    _place: TenantSlot,
}

impl Reading {
    fn part(&self) -> (Topic, ShardId) {
        (self.topic, self.shard)
    }

    /// Its row in the permission table.
    pub fn operation(&self) -> Operation {
        operation(self.epoch)
    }

    /// Frees the partition of a reader with an epoch, in the background. If that fails, the claim expires.
    pub fn release(&self, backend: Arc<dyn Backend>) {
        if self.epoch.is_some() {
            let look = Look::of(self);
            actix_rt::spawn(async move {
                if let Err(error) = look.release(&*backend).await {
                    tracing::debug!(%error, "failed to release an Event Hubs partition");
                }
            });
        }
    }
}

/// Only readers with an epoch leave state in their group.
fn operation(epoch: Option<u64>) -> Operation {
    epoch.map_or(Operation::ReadFeed, |_| Operation::ConsumeInGroup)
}

fn unavailable() -> Error {
    Error::new(SERVER_BUSY, "the partition does not answer; try again")
}

fn stolen(why: &str) -> Error {
    Error::new("amqp:link:stolen", why)
}

impl Client {
    pub fn find_reader(
        &mut self,
        (channel, attach): (u16, &Attach),
        path: &str,
        (topic, partition): (Topic, u16),
        group: &str,
    ) -> Option<Result<Use, Error>> {
        let epoch = attach.properties.get(EPOCH).and_then(|epoch| epoch.plain().as_u64());
        let tenant = match self.authorize(path, operation(epoch)) {
            Ok(signed) => signed.tenant,
            Err(error) => return Some(Err(error)),
        };
        let name = format!("{EVENT_HUB}{group}");
        if name == FEEDBACK {
            let why = "this consumer group is reserved for the feedback queue";
            return Some(Err(Error::new("amqp:not-allowed", why)));
        }
        if name.len() > GROUP_NAME_BYTES_MAX {
            let bytes_max = GROUP_NAME_BYTES_MAX - EVENT_HUB.len();
            let why = format!("the name of a consumer group has at most {bytes_max} bytes");
            return Some(Err(Error::new("com.microsoft:argument-error", why)));
        }
        let shards = self.shared.backend.shard_count();
        if partition >= shards {
            let why = format!("there are partitions 0 to {}", shards.saturating_sub(1));
            return Some(Err(Error::new("com.microsoft:argument-out-of-range", why)));
        }
        let filters = match attach.source.plain() {
            Value::List(fields) => fields.get(7).cloned().unwrap_or_default(),
            _ => Value::Null,
        };
        let from = match selector::begin(&filters) {
            Ok(from) => from,
            Err(why) => return Some(Err(Error::new("com.microsoft:argument-error", why))),
        };
        let Some(place) = self.shared.readers.try_acquire(tenant) else {
            let why = "the tenant has its share of this node's readers; connect to another node";
            return Some(Err(Error::new("amqp:resource-limit-exceeded", why)));
        };
        let reading = Reading {
            serial: rand::random(),
            tenant,
            topic,
            shard: ShardId(partition),
            from,
            is_read: false,
            group: FeedGroupKey { tenant, name },
            epoch,
            registration: None,
            tracks_last_enqueued: attach.desires(RUNTIME_METRIC),
            look_at: Instant::now() + LOOK,
            _place: place,
        };
        let (backend, attach) = (self.shared.backend.clone(), Box::new(attach.clone()));
        self.notes.push(Box::pin(async move {
            let found = begin(&*backend, reading)
                .await
                .map(|reading| Use::Events(reading.into()));
            Note::Found { channel, attach, found }
        }));
        None
    }

    /// Reads on for everybody who takes more, and looks whether they still may.
    pub fn read_on(&mut self) {
        let now = Instant::now();
        for (channel, session) in &mut self.sessions {
            for (handle, link) in &mut session.links {
                let (room, at) = (link.room(), (*channel, *handle));
                let Use::Events(reading) = &mut link.what else {
                    continue;
                };
                let (backend, serial) = (self.shared.backend.clone(), reading.serial);
                if room > 0 && !reading.is_read {
                    reading.is_read = true;
                    let query = FeedQuery {
                        shard: reading.shard,
                        feed: FeedId {
                            tenant: reading.tenant,
                            topic: reading.topic,
                        },
                        from: reading.from,
                        bytes_max: PAGE_BYTES,
                        wait_ms: u64::try_from(WAIT.as_millis()).unwrap_or(u64::MAX),
                    };
                    let tracks_last_enqueued = reading.tracks_last_enqueued;
                    self.notes.push(Box::pin(async move {
                        let page = read(&*backend, query, tracks_last_enqueued).await;
                        Note::Read { at, serial, page }
                    }));
                }
                if now >= reading.look_at {
                    reading.look_at = now + LOOK + DEADLINE;
                    let (backend, serial) = (self.shared.backend.clone(), reading.serial);
                    let look = Look::of(reading);
                    self.notes.push(Box::pin(async move {
                        let has_it = look.has_it(&*backend).await;
                        Note::Looked { at, serial, has_it }
                    }));
                }
            }
        }
    }

    /// At the end of the connection.
    pub fn release_partitions(&self) {
        for (_, link) in self.links() {
            if let Use::Events(reading) = &link.what {
                reading.release(self.shared.backend.clone());
            }
        }
    }

    /// When somebody has to be looked at again.
    pub fn look_at(&self) -> Option<Instant> {
        let links = self.sessions.values().flat_map(|session| session.links.values());
        let looks = links.filter_map(|link| match &link.what {
            Use::Events(reading) => Some(reading.look_at),
            _ => None,
        });
        looks.min()
    }

    pub fn take_page(&mut self, (channel, handle): At, serial: u64, page: Result<Page, Error>) {
        let session = self.sessions.get_mut(&channel);
        let Some(link) = session.and_then(|session| session.links.get_mut(&handle)) else {
            return;
        };
        let Use::Events(reading) = &mut link.what else { return };
        if reading.serial != serial {
            return;
        }
        let Page { feed: page, last } = match page {
            Ok(page) => page,
            Err(error) => return self.end_link((channel, handle), error),
        };
        if matches!(reading.from, FeedFrom::Number(from) if from < page.oldest) {
            tracing::warn!(
                group = ?reading.group.name, shard = %reading.shard, oldest = page.oldest,
                "retention deleted records before an Event Hubs reader read them"
            );
        }
        reading.is_read = false;
        reading.from = FeedFrom::Number(page.next());
        if let Some(registration) = &reading.registration {
            registration.update(ConsumerPosition::Reading(reading.part(), page.next()));
        }
        let (tenant, topic, shard) = (reading.tenant, reading.topic, reading.shard);
        let mut count = 0;
        for (number, bytes) in page.records().filter(|(_, bytes)| !bytes.is_empty()) {
            match Record::read(topic, bytes) {
                Ok(record) => {
                    let message = told::event(shard, tenant, number, &record, last);
                    // Readers note for themselves how far they have come.
                    link.send(Outgoing { message, token: None });
                    count += 1;
                }
                Err(error) => tracing::error!(%shard, number, %error, "a record of a feed cannot be read"),
            }
        }
        metrics::counter!(names::AMQP_EVENTS).increment(count);
    }

    pub fn looked(&mut self, at: At, serial: u64, has_it: bool) {
        let session = self.sessions.get_mut(&at.0);
        let Some(link) = session.and_then(|session| session.links.get_mut(&at.1)) else {
            return;
        };
        let Use::Events(reading) = &mut link.what else { return };
        if reading.serial != serial {
            return;
        }
        reading.look_at = Instant::now() + LOOK;
        if !has_it {
            self.end_link(
                at,
                stolen("a reader with an epoch that counts as much has taken the partition"),
            );
        }
    }
}

/// The next records.
async fn read(backend: &dyn Backend, query: FeedQuery, tracks_last_enqueued: bool) -> Result<Page, Error> {
    let (mut attempt, mut first_failure) = (0, None);
    let feed = loop {
        match backend.feed(query.clone(), attempt).await {
            Ok(page) => break page,
            Err(_) if first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_FOR => return Err(unavailable()),
            Err(_) => attempt += 1,
        }
        tokio::time::sleep(PAUSE).await;
    };
    let last = match tracks_last_enqueued && !feed.runs.is_empty() {
        true => Some(last_enqueued(backend, query, &feed).await),
        false => None,
    };
    Ok(Page { feed, last })
}

/// If the newest record is erased or cannot be read, the time is that of the newest record in `page`.
async fn last_enqueued(backend: &dyn Backend, query: FeedQuery, page: &FeedPage) -> LastEnqueued {
    let topic = query.feed.topic;
    let newest_time = |page: &FeedPage| {
        let (_, bytes) = page.records().filter(|(_, bytes)| !bytes.is_empty()).last()?;
        Record::read(topic, bytes).ok().map(|record| record.at())
    };
    let number = page.end.max(page.next()).saturating_sub(1);
    let mut at = None;
    if number >= page.next() {
        let query = FeedQuery {
            from: FeedFrom::Number(number),
            bytes_max: 1,
            wait_ms: 0,
            ..query
        };
        at = backend.feed(query, 0).await.ok().and_then(|page| newest_time(&page));
    }
    LastEnqueued {
        number,
        at: at.or_else(|| newest_time(page)).unwrap_or_default(),
        retrieved_at: now(),
    }
}

/// Resolves the start position, and takes the partition unless a reader with a higher epoch has it.
async fn begin(backend: &dyn Backend, mut reading: Reading) -> Result<Reading, Error> {
    let busy = |_| unavailable();
    let query = FeedQuery {
        shard: reading.shard,
        feed: FeedId {
            tenant: reading.tenant,
            topic: reading.topic,
        },
        from: reading.from,
        bytes_max: 0,
        wait_ms: 0,
    };
    let page = backend.feed(query, 0).await.map_err(busy)?;
    match reading.from {
        FeedFrom::Number(from) if from > page.upcoming => {
            let last = i128::from(page.end) - 1;
            let why = format!(
                "the start position {from} is invalid: the last offset in partition {} is {last}; the checkpoint may \
                 belong to another event hub: delete it, or start at the earliest or latest event",
                reading.shard.0
            );
            return Err(Error::new("com.microsoft:argument-error", why));
        }
        // A time may be in the future, so the first read resolves it.
        FeedFrom::Number(_) | FeedFrom::Time(_) | FeedFrom::Backlog(_) => {}
        // What comes from the attach on counts, also before the first read.
        FeedFrom::End | FeedFrom::Oldest => reading.from = FeedFrom::Number(page.from),
    }
    let look = Look::of(&reading);
    let known = look.claim(backend).await.map_err(busy)?;
    if known.is_some_and(|claim| !claim.yields(reading.epoch, now())) {
        return Err(stolen("a reader with a higher epoch has the partition"));
    }
    look.renew(backend).await.map_err(busy)?;
    if reading.epoch.is_none() {
        let position = ConsumerPosition::Reading(reading.part(), page.from);
        reading.registration = Some(backend.active_consumers().register(reading.group.clone(), position));
    }
    Ok(reading)
}

/// What a look at the group needs.
struct Look {
    group: FeedGroupKey,
    part: (Topic, ShardId),
    epoch: Option<u64>,
    serial: u64,
    next: u64,
}

impl Look {
    fn of(reading: &Reading) -> Self {
        Self {
            group: reading.group.clone(),
            part: reading.part(),
            epoch: reading.epoch,
            serial: reading.serial,
            next: match reading.from {
                FeedFrom::Number(next) => next,
                _ => 0,
            },
        }
    }

    async fn claim(&self, backend: &dyn Backend) -> Result<Option<Claim>, actors::ports::CallError> {
        let group = backend.feed_group(self.group.clone(), DEADLINE).await?;
        let cursor = group.as_ref().and_then(|group| group.cursors.get(&self.part));
        Ok(cursor.and_then(|cursor| Claim::read(&cursor.note)))
    }

    async fn release(&self, backend: &dyn Backend) -> Result<(), actors::ports::CallError> {
        if self.claim(backend).await?.is_some_and(|claim| claim.by == self.serial) {
            let cursor = FeedCursor {
                next: self.next,
                note: String::new(),
            };
            let cursors = BTreeMap::from([(self.part, cursor)]);
            let _refused = backend.move_group(self.group.clone(), Some(cursors), DEADLINE).await?;
        }
        Ok(())
    }

    /// Says that this reader has it, if it has an epoch.
    async fn renew(&self, backend: &dyn Backend) -> Result<(), actors::ports::CallError> {
        let Some(epoch) = self.epoch else { return Ok(()) };
        let cursor = FeedCursor {
            next: self.next,
            note: Claim::new(epoch, self.serial, now()).to_string(),
        };
        let cursors = BTreeMap::from([(self.part, cursor)]);
        // Where there are too many groups, nobody is displaced; reading goes on.
        let _refused = backend.move_group(self.group.clone(), Some(cursors), DEADLINE).await?;
        Ok(())
    }

    async fn has_it(&self, backend: &dyn Backend) -> bool {
        match self.claim(backend).await {
            // In doubt it reads on: two may read, and none loses anything.
            Err(_) => true,
            Ok(Some(claim)) if claim.by != self.serial && claim.until > now() => false,
            Ok(_) => {
                let _ = self.renew(backend).await;
                true
            }
        }
    }
}
