//! Kafka consumers. Partitions are assigned to the members statically, and offsets are committed to a group.
//!
//! Each member has one task per broker, so a hung broker delays only the partitions that it leads.

mod bootstrap;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::sleep;

use super::context::{with_retries, ConsumerContext, ConsumerStream, RESPONSE_TIMEOUT, RETRY_PAUSE};
use crate::clients::kafka::{wire, KafkaAddress, KafkaOffsets, SimKafkaClient, SimKafkaSettings, EARLIEST, LATEST};

const METADATA_INTERVAL: Duration = Duration::from_millis(500);
const COMMIT_INTERVAL: Duration = Duration::from_secs(2);
const OFFSET_OUT_OF_RANGE: i16 = 1;

/// Positions the group at the end of the feed and spawns its tasks.
pub async fn start(context: &Arc<ConsumerContext>) -> io::Result<()> {
    let group = Rc::new(SimKafkaGroup {
        context: context.clone(),
        bootstrap: bootstrap::servers(context).await?,
        leaders: RefCell::default(),
        offsets: RefCell::default(),
        fetchers: RefCell::default(),
    });
    with_retries(async |attempt| group.seek_to_end(attempt).await).await?;
    group.spawn_fetchers();
    spawn_local(async move {
        tokio::join!(
            group.repeat(async |attempt| group.follow_leaders(attempt).await),
            group.repeat(async |attempt| group.commit_offsets(attempt).await),
        )
    });
    Ok(())
}

type BrokerClient<'a> = SimKafkaClient<'a, Box<dyn ConsumerStream>>;

struct SimKafkaGroup {
    context: Arc<ConsumerContext>,
    bootstrap: Vec<KafkaAddress>,
    leaders: RefCell<BTreeMap<i32, KafkaAddress>>,
    /// The next offset to fetch.
    offsets: RefCell<KafkaOffsets>,
    /// The member and broker of each running fetch task.
    fetchers: RefCell<BTreeSet<(i32, KafkaAddress)>>,
}

impl SimKafkaGroup {
    async fn connect(&self, KafkaAddress { host, port, tls }: &KafkaAddress) -> io::Result<BrokerClient<'_>> {
        let failed = |error| io::Error::other(format!("failed to connect to {host}:{port}: {error}"));
        let stream = self.context.connect((host.as_str(), *port), tls.as_deref()).await;
        let settings = SimKafkaSettings {
            client_id: "holdfast-sim",
            response_timeout: RESPONSE_TIMEOUT,
            fetch_wait_ms: 500,
            partition_bytes: 4 << 20,
            is_tls: tls.is_some(),
            server_name: self.context.server_name(),
        };
        let (user, token) = self.context.login()?;
        SimKafkaClient::authenticate(stream.map_err(failed)?, settings, &user, &token).await
    }

    /// Connects to a different known broker on each attempt.
    async fn connect_to_any(&self, attempt: usize) -> io::Result<BrokerClient<'_>> {
        let known: BTreeSet<_> = self.leaders.borrow().values().chain(&self.bootstrap).cloned().collect();
        let known = Vec::from_iter(known);
        self.connect(&known[attempt % known.len()]).await
    }

    async fn seek_to_end(&self, attempt: usize) -> io::Result<()> {
        let leaders = self.connect_to_any(attempt).await?.leaders().await?;
        for broker in BTreeSet::from_iter(leaders.values()) {
            let led: Vec<i32> = leaders
                .keys()
                .copied()
                .filter(|index| leaders[index] == *broker)
                .collect();
            let mut client = self.connect(broker).await?;
            let offsets = client.list_offsets(&led, LATEST).await?;
            self.offsets.borrow_mut().extend(offsets);
        }
        self.leaders.replace(leaders);
        Ok(())
    }

    /// Restarts `task` whenever it fails.
    async fn repeat(&self, task: impl AsyncFn(usize) -> io::Result<Infallible>) {
        for attempt in 0.. {
            let Err(error) = task(attempt).await;
            self.context.record_error(&error);
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow_leaders(self: &Rc<Self>, attempt: usize) -> io::Result<Infallible> {
        let mut client = self.connect_to_any(attempt).await?;
        loop {
            self.leaders.replace(client.leaders().await?);
            self.spawn_fetchers();
            let errors = self.context.tracker().counts.errors;
            sleep(METADATA_INTERVAL).await;
            // If requests fail, this broker may be isolated and report stale leaders.
            let now = self.context.tracker().counts.errors;
            if now > errors {
                client = self
                    .connect_to_any(xxhash_rust::xxh3::xxh3_64(&now.to_le_bytes()) as usize)
                    .await?;
            }
        }
    }

    async fn commit_offsets(&self, attempt: usize) -> io::Result<Infallible> {
        let name = &self.context.resource;
        let coordinator = self.connect_to_any(attempt).await?.coordinator(name).await?;
        let mut client = self.connect(&coordinator).await?;
        loop {
            sleep(COMMIT_INTERVAL).await;
            let offsets = self.offsets.borrow().clone();
            client.commit(name, &offsets).await?;
        }
    }

    fn member_of(&self, partition: i32) -> i32 {
        partition % i32::from(self.context.spec.count)
    }

    fn spawn_fetchers(self: &Rc<Self>) {
        for (partition, broker) in self.leaders.borrow().iter() {
            let (group, member, broker) = (self.clone(), self.member_of(*partition), broker.clone());
            if self.fetchers.borrow_mut().insert((member, broker.clone())) {
                spawn_local(async move {
                    if let Err(error) = group.fetch(member, &broker).await {
                        group.context.record_error(&error);
                    }
                    group.fetchers.borrow_mut().remove(&(member, broker));
                });
            }
        }
    }

    /// Fetches the member's partitions from `broker` for as long as it leads any.
    async fn fetch(&self, member: i32, broker: &KafkaAddress) -> io::Result<()> {
        let mut client = self.connect(broker).await?;
        loop {
            let mut requested = self.offsets.borrow().clone();
            requested.retain(|index, _| {
                self.member_of(*index) == member && self.leaders.borrow().get(index) == Some(broker)
            });
            if requested.is_empty() {
                return Ok(());
            }
            let mut failure = None;
            for partition in client.fetch(&requested).await? {
                // The task of a new leader may have advanced the offset in the meantime.
                let Some(from) = self.offsets.borrow().get(&partition.index).copied() else {
                    continue;
                };
                let (records, next) = wire::records(&partition.batches, from)?;
                for record in records {
                    self.context.receive(record.key, record.message_id, record.value, None);
                }
                self.offsets.borrow_mut().insert(partition.index, next);
                if partition.error == OFFSET_OUT_OF_RANGE {
                    let earliest = client.list_offsets(&[partition.index], EARLIEST).await?;
                    self.offsets.borrow_mut().extend(earliest);
                }
                failure = failure.or((partition.error != 0).then_some(partition.error));
            }
            if let Some(code) = failure {
                self.context
                    .record_error(&io::Error::other(format!("Fetch failed with Kafka error {code}")));
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}
