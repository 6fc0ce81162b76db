//! An Event Hubs reader of one partition: fetches its records and checks that it still owns the partition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::feed::{DecodedFeedRecord, FeedId, FeedTopic};
use actors::id::{ShardId, TenantId};
use cluster::active_consumers::{ConsumerPosition, ConsumerRegistration};
use cluster::api::{FeedCursor, FeedGroupKey, FeedPage, FeedQuery, FeedStart, GROUP_NAME_BYTES_MAX};
use cluster::quota::TenantSlot;
use node_auth::access::internal_group::{EVENT_HUB, FEEDBACK};
use node_auth::access::operation::Operation;
use node_backend::FeedApi;
use node_base::clock::now;
use node_base::observe::metrics::names;
use tokio::time::Instant;

use super::claim::PartitionLease;
use super::encode::{self, LastEnqueued};
use super::selector;
use crate::access::SERVER_BUSY;
use crate::client::{AmqpClient, AmqpCompletion, AmqpLinkId, LinkPurpose};
use crate::session::OutgoingDelivery;
use crate::wire::performative::Error;
use crate::wire::{AmqpValue, Attach};

/// Maximum bytes of records per read.
const PAGE_BYTES: u64 = 64 << 10;
const WAIT: Duration = Duration::from_secs(10);
/// Delay between failed reads.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long reads may fail before the reader gets a retryable error; longer than a failover.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// Interval between partition ownership checks.
const OWNERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(5);
const EPOCH: &str = "com.microsoft:epoch";
/// The capability with which a reader requests [`LastEnqueued`].
const RUNTIME_METRIC: &str = "com.microsoft:enable-receiver-runtime-metric";

/// The result of a read.
pub struct PartitionPage {
    feed: FeedPage,
    last: Option<LastEnqueued>,
}

pub struct PartitionReader {
    /// Random ID that identifies this reader in the cluster.
    serial: u64,
    pub tenant: TenantId,
    topic: FeedTopic,
    shard: ShardId,
    /// The next record to read.
    from: FeedStart,
    is_fetching: bool,
    group: FeedGroupKey,
    epoch: Option<u64>,
    /// Reports the lag of a reader without an epoch, which stores no offsets.
    registration: Option<ConsumerRegistration>,
    tracks_last_enqueued: bool,
    check_at: Instant,
    /// One of the node's reader slots.
    _slot: TenantSlot,
}

impl PartitionReader {
    fn part(&self) -> (FeedTopic, ShardId) {
        (self.topic, self.shard)
    }

    /// The operation that the reader must be permitted to perform.
    pub fn operation(&self) -> Operation {
        operation(self.epoch)
    }

    /// Frees the partition of a reader with an epoch, in the background. If that fails, the claim expires.
    pub fn release(&self, backend: Arc<dyn FeedApi>) {
        if self.epoch.is_some() {
            let lease = LeaseHandle::for_reader(self);
            actix_rt::spawn(async move {
                if let Err(error) = lease.release(&*backend).await {
                    tracing::debug!(%error, "failed to release an Event Hubs partition");
                }
            });
        }
    }
}

/// Only readers with an epoch store state in their group.
fn operation(epoch: Option<u64>) -> Operation {
    epoch.map_or(Operation::ReadFeed, |_| Operation::ConsumeInGroup)
}

fn unavailable() -> Error {
    Error::new(SERVER_BUSY, "the partition is unavailable; try again")
}

fn stolen(reason: &str) -> Error {
    Error::new("amqp:link:stolen", reason)
}

impl AmqpClient {
    pub fn resolve_reader_link(
        &mut self,
        (channel, attach): (u16, &Attach),
        path: &str,
        (topic, partition): (FeedTopic, u16),
        group: &str,
    ) -> Option<Result<LinkPurpose, Error>> {
        let epoch = attach
            .properties
            .get(EPOCH)
            .and_then(|epoch| epoch.undescribed().as_u64());
        let tenant = match self.authorize(path, operation(epoch)) {
            Ok(principal) => principal.tenant,
            Err(error) => return Some(Err(error)),
        };
        let name = format!("{EVENT_HUB}{group}");
        if name == FEEDBACK {
            let reason = "this consumer group is reserved for the feedback queue";
            return Some(Err(Error::new("amqp:not-allowed", reason)));
        }
        if name.len() > GROUP_NAME_BYTES_MAX {
            let bytes_max = GROUP_NAME_BYTES_MAX - EVENT_HUB.len();
            let reason = format!("a consumer group name must be at most {bytes_max} bytes");
            return Some(Err(Error::new("com.microsoft:argument-error", reason)));
        }
        let shards = self.shared.backend.shard_count();
        if partition >= shards {
            let reason = format!("the partition must be between 0 and {}", shards.saturating_sub(1));
            return Some(Err(Error::new("com.microsoft:argument-out-of-range", reason)));
        }
        let filters = match attach.source.undescribed() {
            AmqpValue::List(fields) => fields.get(7).cloned().unwrap_or_default(),
            _ => AmqpValue::Null,
        };
        let from = match selector::start_position(&filters) {
            Ok(from) => from,
            Err(reason) => return Some(Err(Error::new("com.microsoft:argument-error", reason))),
        };
        let Some(slot) = self.shared.readers.try_acquire(tenant) else {
            let reason = "the tenant has reached its share of this node's readers; connect to another node";
            return Some(Err(Error::new("amqp:resource-limit-exceeded", reason)));
        };
        let reader = PartitionReader {
            serial: rand::random(),
            tenant,
            topic,
            shard: ShardId(partition),
            from,
            is_fetching: false,
            group: FeedGroupKey { tenant, name },
            epoch,
            registration: None,
            tracks_last_enqueued: attach.desires(RUNTIME_METRIC),
            check_at: Instant::now() + OWNERSHIP_CHECK_INTERVAL,
            _slot: slot,
        };
        let (backend, attach) = (self.shared.backend.clone(), Box::new(attach.clone()));
        self.completions.push(Box::pin(async move {
            let purpose = start_reader(&*backend, reader)
                .await
                .map(|reader| LinkPurpose::Events(reader.into()));
            AmqpCompletion::LinkResolved {
                channel,
                attach,
                purpose,
            }
        }));
        None
    }

    /// Starts a read for every reader with credit, and starts the ownership checks that are due.
    pub fn poll_readers(&mut self) {
        let now = Instant::now();
        for (channel, session) in &mut self.sessions {
            for (handle, link) in &mut session.links {
                let (credit, at) = (link.available_credit(), (*channel, *handle));
                let LinkPurpose::Events(reader) = &mut link.purpose else {
                    continue;
                };
                let (backend, serial) = (self.shared.backend.clone(), reader.serial);
                if credit > 0 && !reader.is_fetching {
                    reader.is_fetching = true;
                    let query = FeedQuery {
                        shard: reader.shard,
                        feed: FeedId {
                            tenant: reader.tenant,
                            topic: reader.topic,
                        },
                        from: reader.from,
                        bytes_max: PAGE_BYTES,
                        wait_ms: u64::try_from(WAIT.as_millis()).unwrap_or(u64::MAX),
                    };
                    let tracks_last_enqueued = reader.tracks_last_enqueued;
                    self.completions.push(Box::pin(async move {
                        let page = read(&*backend, query, tracks_last_enqueued).await;
                        AmqpCompletion::Read { at, serial, page }
                    }));
                }
                if now >= reader.check_at {
                    reader.check_at = now + OWNERSHIP_CHECK_INTERVAL + DEADLINE;
                    let (backend, serial) = (self.shared.backend.clone(), reader.serial);
                    let lease = LeaseHandle::for_reader(reader);
                    self.completions.push(Box::pin(async move {
                        let is_owner = lease.is_owner(&*backend).await;
                        AmqpCompletion::OwnershipChecked { at, serial, is_owner }
                    }));
                }
            }
        }
    }

    /// Called when the connection closes.
    pub fn release_partitions(&self) {
        for (_, link) in self.links() {
            if let LinkPurpose::Events(reader) = &link.purpose {
                reader.release(self.shared.backend.clone());
            }
        }
    }

    /// The time of the next ownership check.
    pub fn check_at(&self) -> Option<Instant> {
        let links = self.sessions.values().flat_map(|session| session.links.values());
        let checks = links.filter_map(|link| match &link.purpose {
            LinkPurpose::Events(reader) => Some(reader.check_at),
            _ => None,
        });
        checks.min()
    }

    pub fn on_page(&mut self, (channel, handle): AmqpLinkId, serial: u64, page: Result<PartitionPage, Error>) {
        let session = self.sessions.get_mut(&channel);
        let Some(link) = session.and_then(|session| session.links.get_mut(&handle)) else {
            return;
        };
        let LinkPurpose::Events(reader) = &mut link.purpose else {
            return;
        };
        if reader.serial != serial {
            return;
        }
        let PartitionPage { feed: page, last } = match page {
            Ok(page) => page,
            Err(error) => return self.end_link((channel, handle), error),
        };
        if matches!(reader.from, FeedStart::Number(from) if from < page.oldest) {
            metrics::counter!(names::READER_GAPS, "protocol" => "amqp").increment(1);
            tracing::warn!(
                group = ?reader.group.name, shard = %reader.shard, oldest = page.oldest,
                "retention deleted records before an Event Hubs reader read them"
            );
        }
        reader.is_fetching = false;
        reader.from = FeedStart::Number(page.next());
        if let Some(registration) = &reader.registration {
            registration.update(ConsumerPosition::Reading(reader.part(), page.next()));
        }
        let (tenant, topic, shard) = (reader.tenant, reader.topic, reader.shard);
        let mut count = 0;
        for (number, bytes) in page.records().filter(|(_, bytes)| !bytes.is_empty()) {
            match DecodedFeedRecord::decode(topic, bytes) {
                Ok(record) => {
                    let message = encode::event(shard, tenant, number, &record, last);
                    // Sent pre-settled: readers store their own checkpoints.
                    link.send(OutgoingDelivery { message, token: None });
                    count += 1;
                }
                Err(error) => tracing::error!(%shard, number, %error, "failed to decode a feed record"),
            }
        }
        metrics::counter!(names::AMQP_EVENTS).increment(count);
    }

    pub fn on_ownership_checked(&mut self, at: AmqpLinkId, serial: u64, is_owner: bool) {
        let session = self.sessions.get_mut(&at.0);
        let Some(link) = session.and_then(|session| session.links.get_mut(&at.1)) else {
            return;
        };
        let LinkPurpose::Events(reader) = &mut link.purpose else {
            return;
        };
        if reader.serial != serial {
            return;
        }
        reader.check_at = Instant::now() + OWNERSHIP_CHECK_INTERVAL;
        if !is_owner {
            self.end_link(
                at,
                stolen("a reader with an equal or higher epoch has taken the partition"),
            );
        }
    }
}

/// Reads the next records, retrying for up to `RETRY_FOR`.
async fn read(backend: &dyn FeedApi, query: FeedQuery, tracks_last_enqueued: bool) -> Result<PartitionPage, Error> {
    let (mut attempt, mut first_failure) = (0, None);
    let feed = loop {
        match backend.feed(query.clone(), attempt).await {
            Ok(page) => break page,
            Err(_) if first_failure.get_or_insert_with(Instant::now).elapsed() > RETRY_FOR => return Err(unavailable()),
            Err(_) => attempt += 1,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    };
    let last = if tracks_last_enqueued && !feed.runs.is_empty() {
        Some(last_enqueued(backend, query, &feed).await)
    } else {
        None
    };
    Ok(PartitionPage { feed, last })
}

/// If the newest record is erased or cannot be read, the time is that of the newest record in `page`.
async fn last_enqueued(backend: &dyn FeedApi, query: FeedQuery, page: &FeedPage) -> LastEnqueued {
    let topic = query.feed.topic;
    let newest_time = |page: &FeedPage| {
        let (_, bytes) = page.records().filter(|(_, bytes)| !bytes.is_empty()).last()?;
        DecodedFeedRecord::decode(topic, bytes).ok().map(|record| record.at())
    };
    let number = page.end.max(page.next()).saturating_sub(1);
    let mut at = None;
    if number >= page.next() {
        let query = FeedQuery {
            from: FeedStart::Number(number),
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
async fn start_reader(backend: &dyn FeedApi, mut reader: PartitionReader) -> Result<PartitionReader, Error> {
    let busy = |_| unavailable();
    let query = FeedQuery {
        shard: reader.shard,
        feed: FeedId {
            tenant: reader.tenant,
            topic: reader.topic,
        },
        from: reader.from,
        bytes_max: 0,
        wait_ms: 0,
    };
    let page = backend.feed(query, 0).await.map_err(busy)?;
    match reader.from {
        FeedStart::Number(from) if from > page.upcoming => {
            let last = i128::from(page.end) - 1;
            let reason = format!(
                "the start position {from} is invalid: the last offset in partition {} is {last}; the checkpoint may \
                 belong to another event hub: delete it, or start at the earliest or latest event",
                reader.shard.0
            );
            return Err(Error::new("com.microsoft:argument-error", reason));
        }
        // A time may be in the future, so the first read resolves it.
        FeedStart::Number(_) | FeedStart::Time(_) | FeedStart::Backlog(_) => {}
        // Resolves the position now, so that records written between the attach and the first read are delivered.
        FeedStart::End | FeedStart::Oldest => reader.from = FeedStart::Number(page.from),
    }
    let lease = LeaseHandle::for_reader(&reader);
    let current = lease.claim(backend).await.map_err(busy)?;
    if current.is_some_and(|claim| !claim.yields(reader.epoch, now())) {
        return Err(stolen("a reader with a higher epoch owns the partition"));
    }
    lease.renew(backend).await.map_err(busy)?;
    if reader.epoch.is_none() {
        let position = ConsumerPosition::Reading(reader.part(), page.from);
        reader.registration = Some(backend.active_consumers().register(reader.group.clone(), position));
    }
    Ok(reader)
}

/// The data needed to check, renew or release a reader's lease.
struct LeaseHandle {
    group: FeedGroupKey,
    part: (FeedTopic, ShardId),
    epoch: Option<u64>,
    serial: u64,
    next: u64,
}

impl LeaseHandle {
    fn for_reader(reader: &PartitionReader) -> Self {
        Self {
            group: reader.group.clone(),
            part: reader.part(),
            epoch: reader.epoch,
            serial: reader.serial,
            next: match reader.from {
                FeedStart::Number(next) => next,
                _ => 0,
            },
        }
    }

    async fn claim(&self, backend: &dyn FeedApi) -> Result<Option<PartitionLease>, actors::ports::CallError> {
        let group = backend.feed_group(self.group.clone(), DEADLINE).await?;
        let cursor = group.as_ref().and_then(|group| group.cursors.get(&self.part));
        Ok(cursor.and_then(|cursor| PartitionLease::read(&cursor.metadata)))
    }

    async fn release(&self, backend: &dyn FeedApi) -> Result<(), actors::ports::CallError> {
        if self
            .claim(backend)
            .await?
            .is_some_and(|claim| claim.owner == self.serial)
        {
            let cursor = FeedCursor::at(self.next);
            let cursors = BTreeMap::from([(self.part, cursor)]);
            let _rejected = backend
                .set_group_offsets(self.group.clone(), Some(cursors), DEADLINE)
                .await?;
        }
        Ok(())
    }

    /// Writes this reader's lease, if it has an epoch.
    async fn renew(&self, backend: &dyn FeedApi) -> Result<(), actors::ports::CallError> {
        let Some(epoch) = self.epoch else { return Ok(()) };
        let cursor = FeedCursor {
            next: self.next,
            metadata: PartitionLease::new(epoch, self.serial, now()).to_string(),
        };
        let cursors = BTreeMap::from([(self.part, cursor)]);
        // If the group limit is reached, the lease is not stored: no reader is displaced, and reading continues.
        let _rejected = backend
            .set_group_offsets(self.group.clone(), Some(cursors), DEADLINE)
            .await?;
        Ok(())
    }

    async fn is_owner(&self, backend: &dyn FeedApi) -> bool {
        match self.claim(backend).await {
            // If the check fails, reading continues: two readers may overlap, but neither loses records.
            Err(_) => true,
            Ok(Some(claim)) if claim.owner != self.serial && claim.until > now() => false,
            Ok(_) => {
                let _ = self.renew(backend).await;
                true
            }
        }
    }
}
