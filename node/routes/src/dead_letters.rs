//! Stores the records that a route skips, replays them on request, and exports the sizes of the lists
//! (`docs/internals/adr/0072`). The lists are state of the shards; this module keeps nothing durable.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actors::feed::DecodedFeedRecord;
use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use actors::wire::codec;
use cluster::aligned_tick;
use cluster::api::{
    DeadLetterChange, DeadLetterHeader, DeadLetterQuery, DeadLetterRecord, FeedQuery, FeedStart, RouteKey,
};
use cluster::catalog::DefinitionKind;
use cluster::requests::dead_letters::{ChangeDeadLetters, CountDeadLetters, ListDeadLetters};
use cluster::requests::NodeRequest;
use metrics::Gauge;
use node_backend::{Backend, CatalogReader};
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_kafka::records::RecordOrigin;
use node_live::record::to_json;
use tracing::{debug, warn};

use super::batch::{RouteBatch, RouteRecord};
use super::route::ActiveRoute;
use super::sink::SinkError;
use crate::definition::truncate_error;

const DEADLINE: Duration = Duration::from_secs(5);
/// Interval between checks of the lists.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The check interval while no route is defined.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Prefix of a route's last error when a replay, not regular delivery, failed.
const REPLAY_ERROR: &str = "failed to replay dead letters";
/// Number of dead letters that a replay reads per page.
const REPLAY_PAGE: u32 = 32;

/// Shards of this node in which a route has dead letters that are marked for replay.
pub type PendingReplays = Rc<RefCell<BTreeMap<RouteKey, Vec<ShardId>>>>;

/// Routes run on the shard's leader, so every request is for this node.
async fn local<R: NodeRequest>(backend: &dyn Backend, request: R) -> Result<R::Response, CallError> {
    let response = backend.ask(backend.node(), request.into(), DEADLINE).await?;
    response.try_into().map_err(|_| CallError::Unknown)
}

/// Returns whether the change had an effect.
async fn commit(
    backend: &dyn Backend,
    shard: ShardId,
    route: RouteKey,
    change: DeadLetterChange,
) -> Result<bool, CallError> {
    Ok(local(backend, ChangeDeadLetters { shard, route, change })
        .await?
        .is_ok())
}

/// Commits a record to the route's list. Returns what happened to it, for the log.
///
/// # Errors
/// The record may not be stored, and must not be skipped.
pub async fn store(
    route: &ActiveRoute,
    shard: ShardId,
    item: &RouteRecord,
    reason: &str,
) -> Result<&'static str, CallError> {
    if route.backend.level() < Level::DEAD_LETTERS {
        route.metrics.unstored.increment(1);
        return Ok("it is only in the feed, because dead letters need `holdfast cluster upgrade --finish`");
    }
    let query = FeedQuery::new(shard, route.feed(), FeedStart::Number(item.number), 1);
    let page = route.backend.feed(query, 0).await?;
    if page
        .records()
        .any(|(offset, bytes)| offset == item.number && bytes.is_empty())
    {
        return Ok("it was erased during its delivery");
    }
    let record = match &item.record {
        DecodedFeedRecord::Telemetry(sent) => codec::encode(&**sent),
        DecodedFeedRecord::Change(changed) => codec::encode(&**changed),
    };
    let header = DeadLetterHeader {
        device: item.record.device().clone(),
        stored_at: item.record.at(),
        rejected_at: now(),
        reason: truncate_error(reason.to_owned()),
        bytes: record.len() as u64,
        is_replaying: false,
    };
    let (id, revision) = ((route.topic, item.number), route.revision);
    let letter = DeadLetterRecord { id, header, record };
    if commit(
        &*route.backend,
        shard,
        route.key(),
        DeadLetterChange::Add { revision, letter },
    )
    .await?
    {
        return Ok("`holdfast route dead-letters list ROUTE` shows it");
    }
    route.metrics.unstored.increment(1);
    Ok("it is only in the feed, because its device is deleted")
}

/// Sends the dead letters that are marked for replay, one at a time and in feed order. After a failure they stay marked.
pub async fn replay(route: Rc<ActiveRoute>, shards: Vec<ShardId>) {
    for shard in shards {
        if let Err(error) = replay_shard(&route, shard).await {
            debug!(route = route.name, %shard, %error, "failed to replay dead letters; retrying");
        }
    }
}

async fn replay_shard(route: &ActiveRoute, shard: ShardId) -> Result<(), CallError> {
    let query = DeadLetterQuery {
        route: route.key(),
        from: None,
        only_replaying: true,
        with_records: true,
        limit: REPLAY_PAGE,
    };
    loop {
        let turn = route.limiter.acquire().await;
        // Read after the wait for a turn, which can be long, so that records purged or erased meanwhile are not sent.
        let query = query.clone();
        let letters = local(&*route.backend, ListDeadLetters { shard, query }).await?.0;
        if letters.is_empty() {
            return Ok(());
        }
        for letter in letters {
            let sent = match batch_of(route, shard, &letter) {
                Some(mut batch) => route.deliver(shard, &mut batch).await,
                None => Err(SinkError::Rejected("failed to decode the record".to_owned())),
            };
            let change = match sent {
                Ok(()) => DeadLetterChange::Purge(Some(letter.id)),
                Err(SinkError::Rejected(reason) | SinkError::Ambiguous(reason)) => DeadLetterChange::ReplayFailed {
                    id: letter.id,
                    at: now(),
                    reason: truncate_error(reason),
                },
                Err(SinkError::Unavailable(reason, retry_after)) => {
                    route.failed(&turn, &reason, retry_after);
                    set_replay_error(route, shard, Some(&reason));
                    return Ok(());
                }
            };
            commit(&*route.backend, shard, route.key(), change).await?;
        }
    }
}

/// Sets or clears the replay failure as the route's last error. An error of regular delivery is preserved.
pub fn set_replay_error(route: &ActiveRoute, shard: ShardId, reason: Option<&str>) {
    let error = reason.map(|reason| truncate_error(format!("{REPLAY_ERROR}: {reason}")));
    route.update(shard, |progress| {
        let current = progress.status.error.as_deref();
        if current.is_none_or(|current| current.starts_with(REPLAY_ERROR)) && progress.status.error != error {
            (progress.status.error, progress.is_dirty) = (error, true);
        }
    });
}

fn batch_of(route: &ActiveRoute, shard: ShardId, letter: &DeadLetterRecord) -> Option<RouteBatch> {
    let ((topic, number), tenant) = (letter.id, route.tenant);
    let record = DecodedFeedRecord::decode(topic, &letter.record).ok()?;
    let (kind, text) = to_json(shard, tenant, &record, &route.backend.rules().schemas(tenant).decoders);
    let item = RouteRecord {
        number,
        record,
        kind,
        text: Some(text),
    };
    Some(RouteBatch::single(RecordOrigin { tenant, topic, shard }, item))
}

/// Watches the lists in the shards that this node leads: updates the metrics, finds requested replays, and removes the
/// lists of deleted routes. Never returns.
pub async fn monitor(backend: Arc<dyn Backend>, replays: PendingReplays) {
    let mut exported = BTreeMap::new();
    loop {
        let is_idle = backend.definitions().all(DefinitionKind::Route).next().is_none();
        aligned_tick::sleep(if is_idle { IDLE_CHECK_INTERVAL } else { CHECK_INTERVAL }).await;
        if backend.level() < Level::DEAD_LETTERS || backend.quarantine().is_some() {
            continue;
        }
        let Ok(counts) = local(&*backend, CountDeadLetters { shard: None }).await else {
            continue;
        };
        let definitions = backend.definitions();
        let mut totals = BTreeMap::<RouteKey, [u64; 2]>::new();
        let mut pending = BTreeMap::<RouteKey, Vec<ShardId>>::new();
        for (shard, count) in counts.0 {
            let (tenant, name) = count.route.clone();
            if !backend.tenants().borrow().stamps().phase(tenant).accepts_writes() {
                continue;
            }
            if definitions.get(&(tenant, DefinitionKind::Route, name)).is_none() {
                let version = definitions.version;
                if count.revision <= version {
                    let removed = commit(
                        &*backend,
                        shard,
                        count.route,
                        DeadLetterChange::RouteRemoved { version },
                    );
                    if let Err(error) = removed.await {
                        warn!(%shard, %error, "failed to remove the dead letters of a deleted route; retrying");
                    }
                }
                continue;
            }
            if count.replaying > 0 {
                pending.entry(count.route.clone()).or_default().push(shard);
            }
            let [records, dropped] = totals.entry(count.route).or_default();
            *records += count.records;
            *dropped += count.dropped;
        }
        *replays.borrow_mut() = pending;
        export(&*backend, &totals, &mut exported);
    }
}

fn export(
    backend: &dyn CatalogReader,
    totals: &BTreeMap<RouteKey, [u64; 2]>,
    exported: &mut BTreeMap<RouteKey, [Gauge; 2]>,
) {
    let tenants = backend.tenants().borrow().clone();
    for route in totals.keys() {
        exported.entry(route.clone()).or_insert_with(|| {
            let tenant = tenants.get(route.0).map_or("?", |tenant| &tenant.name);
            let labels = [("tenant", tenant.to_owned()), ("route", route.1.clone())];
            [
                metrics::gauge!(names::ROUTE_DEAD_LETTERS, &labels),
                metrics::gauge!(names::ROUTE_DEAD_LETTERS_DROPPED, &labels),
            ]
        });
    }
    exported.retain(|route, gauges| {
        let values = totals.get(route).copied().unwrap_or_default();
        gauges
            .iter()
            .zip(values)
            .for_each(|(gauge, value)| gauge.set(value as f64));
        totals.contains_key(route)
    });
}
