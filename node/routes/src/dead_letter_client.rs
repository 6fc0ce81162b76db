//! Reads and changes the dead letters of a tenant's routes at the shard leaders (`docs/internals/adr/0072`).

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::{ShardId, ShardMap};
use actors::level::Level;
use actors::ports::CallError;
use cluster::api::{DeadLetterChange, DeadLetterCount, DeadLetterQuery, DeadLetterRecord, RouteKey};
use cluster::requests::dead_letters::{ChangeDeadLetters, CountDeadLetters, ListDeadLetters};
use cluster::requests::NodeRequest;
use futures::future::try_join_all;
use node_backend::{TenantCallError, TenantClient};
use tokio::time::{sleep, timeout};

/// Delay between attempts to reach a shard's leader.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A route's status is shown without its dead letters if they cannot be counted in this time.
const STATUS_DEADLINE: Duration = Duration::from_secs(2);

pub async fn page(
    client: TenantClient<'_>,
    shard: ShardId,
    query: DeadLetterQuery,
) -> Result<Vec<DeadLetterRecord>, TenantCallError> {
    let request = ListDeadLetters { shard, query };
    Ok(at_leader(client, shard, request, TenantCallError::Read).await?.0)
}

/// Returns the number of stored and dropped dead letters by route name, or `None` if a shard did not respond in time.
pub async fn totals(client: TenantClient<'_>) -> Option<BTreeMap<String, (u64, u64)>> {
    let mut totals = BTreeMap::<String, (u64, u64)>::new();
    for (_, count) in timeout(STATUS_DEADLINE, counts(client)).await.ok()?.ok()? {
        let total = totals.entry(count.route.1).or_default();
        *total = (total.0 + count.records, total.1 + count.dropped);
    }
    Some(totals)
}

/// Removes the list of a route that does not exist in this version of the definitions.
pub(super) async fn remove_list(client: TenantClient<'_>, name: &str, version: u64) -> Result<(), TenantCallError> {
    let route = (client.tenant, name.to_owned());
    for (shard, _) in counts_of(client, &route).await? {
        commit(client, shard, &route, DeadLetterChange::RouteRemoved { version }).await?;
    }
    Ok(())
}

/// Returns whether the change had an effect.
pub async fn commit(
    client: TenantClient<'_>,
    shard: ShardId,
    route: &RouteKey,
    change: DeadLetterChange,
) -> Result<bool, TenantCallError> {
    let route = route.clone();
    let request = ChangeDeadLetters { shard, route, change };
    Ok(at_leader(client, shard, request, TenantCallError::Write).await?.is_ok())
}

/// Returns the tenant's dead letter counts, ordered by shard.
async fn counts(client: TenantClient<'_>) -> Result<Vec<(ShardId, DeadLetterCount)>, TenantCallError> {
    let backend = client.backend;
    if backend.level() < Level::DEAD_LETTERS {
        return Ok(Vec::new());
    }
    let shards = ShardMap::new(backend.shard_count()).shards();
    let reads = shards.map(|shard| {
        let request = CountDeadLetters { shard: Some(shard) };
        at_leader(client, shard, request, TenantCallError::Read)
    });
    let all = try_join_all(reads).await?.into_iter().flat_map(|counts| counts.0);
    Ok(all.filter(|(_, count)| count.route.0 == client.tenant).collect())
}

pub async fn counts_of(
    client: TenantClient<'_>,
    route: &RouteKey,
) -> Result<Vec<(ShardId, DeadLetterCount)>, TenantCallError> {
    let mut counts = counts(client).await?;
    counts.retain(|(_, count)| count.route == *route);
    Ok(counts)
}

/// Sends a request to the shard's leader, and follows a change of leader until the deadline.
async fn at_leader<R: NodeRequest>(
    client: TenantClient<'_>,
    shard: ShardId,
    request: R,
    failed: fn(CallError) -> TenantCallError,
) -> Result<R::Response, TenantCallError> {
    let backend = client.backend;
    let call = async {
        let mut hint = None;
        loop {
            let node = hint.or_else(|| backend.leader(shard)).unwrap_or_else(|| backend.node());
            match backend.ask(node, request.clone().into(), client.remaining()).await {
                Err(CallError::NotLeader { leader, .. }) if client.remaining() > RETRY_PAUSE => hint = leader,
                result => return result?.try_into().map_err(|_| CallError::Unknown),
            }
            sleep(RETRY_PAUSE).await;
        }
    };
    client.finish(call).await.map_err(failed)
}
