//! Creates, replaces and deletes routes, together with their offsets and dead letters.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::ShardMap;
use cluster::api::{ConditionalCommit, FeedCursor, FeedGroup, FeedPartition, FeedStart};
use cluster::catalog::{DefinitionDraft, DefinitionKind, Definitions, StoredDefinition};
use cluster::quota::{Resource, ShareExceeded, SharedLimit};
use futures::future::try_join_all;
use node_backend::DefinitionError::{self, Conflict, Invalid, PreconditionFailed};
use node_backend::{DefinitionWriter, TenantCallError, TenantClient};
use node_config::destinations::Destinations;
use tracing::warn;

use crate::dead_letter_client;
use crate::definition::{group, ParsedRoute, RouteDefinition, RouteStartOffset, ROUTES_MAX};
use crate::validation::DeliveryValidator;

type Cursors = BTreeMap<FeedPartition, FeedCursor>;

/// An existing route of the same feed continues from its offsets. No offset is replaced until the route is stored.
pub async fn put(
    writer: &DefinitionWriter<'_>,
    destinations: &Destinations,
    name: &str,
    requested: &RouteDefinition,
) -> Result<StoredDefinition<ParsedRoute>, DefinitionError> {
    let client = writer.client;
    let text = serde_json::to_string(requested).expect("a route always serializes");
    let (draft, route) = DefinitionDraft::parse(name, text).map_err(|error| Invalid(error.0))?;
    DeliveryValidator::new(client, destinations).check_route(&route)?;
    if !client.backend.has_feeds() {
        let reason = "feeds are disabled: feed.retention is 0s, or a node has not been upgraded yet";
        return Err(Conflict(reason.to_owned()));
    }
    let if_revision = writer.check::<ParsedRoute>(name).await?;
    let definitions = client.backend.definitions();
    let previous = definitions.find::<ParsedRoute>(client.tenant, name);
    if previous.is_none() {
        check_capacity(client, &definitions)?;
        // Remove dead letters left by a deleted route of the same name.
        dead_letter_client::remove_list(client, name, definitions.version).await?;
    }
    let previous = previous.and_then(|stored| stored.fields::<RouteDefinition>().ok());
    if previous.is_some_and(|previous| previous.feed == requested.feed) {
        return writer.commit(draft, if_revision).await;
    }
    let start = start_offsets(client, &route).await?;
    // Before the route is stored, so that no later record is missed.
    let is_initialized = create_offsets(client, name, start.clone()).await?;
    let result = writer.commit(draft, if_revision).await;
    if result.is_ok() && !is_initialized {
        let reset = client
            .backend
            .set_group_offsets(group(client.tenant, name), Some(start), client.remaining());
        let reset = client.finish(reset).await.map_err(TenantCallError::Write)?;
        reset.map_err(|refused| Conflict(refused.0))?;
    }
    if matches!(result, Ok(_) | Err(PreconditionFailed(_))) {
        if let Err(error) = clear_other_feeds(client, name).await {
            warn!(route = name, %error, "failed to clear the route's offsets in other feeds");
        }
    }
    result
}

/// The leader of each shard removes the dead letters when it sees the change.
pub async fn delete(writer: &DefinitionWriter<'_>, name: &str) -> Result<(), DefinitionError> {
    writer.remove::<ParsedRoute>(name).await?;
    let client = writer.client;
    let group = group(client.tenant, name);
    // A failure only leaves stale offsets behind, which is harmless: a new route sets its own.
    let _ = client.backend.set_group_offsets(group, None, client.remaining()).await;
    Ok(())
}

fn check_capacity(client: TenantClient<'_>, definitions: &Definitions) -> Result<(), DefinitionError> {
    if definitions.all(DefinitionKind::Route).count() >= ROUTES_MAX {
        return Err(Conflict(format!("the cluster has {ROUTES_MAX} routes already")));
    }
    let tenants = client.backend.tenants().borrow().clone();
    let usage = definitions.all(DefinitionKind::Route).map(|(key, _)| (key.0, 1));
    if !SharedLimit::new(ROUTES_MAX as u64).admit(Resource::Routes, &tenants, (client.tenant, 1), usage) {
        let exceeded = ShareExceeded("the cluster's routes");
        return Err(Conflict(format!("{exceeded}; delete unused routes")));
    }
    Ok(())
}

async fn start_offsets(client: TenantClient<'_>, route: &ParsedRoute) -> Result<Cursors, TenantCallError> {
    let backend = client.backend;
    let from = match route.definition.from {
        RouteStartOffset::End => FeedStart::End,
        RouteStartOffset::Oldest => FeedStart::Oldest,
    };
    let requests = ShardMap::new(backend.shard_count()).shards().map(|shard| async move {
        let partition = (route.topic, shard);
        let next = client.feed_page(partition, from, 0, Duration::ZERO).await?.from;
        let metadata = String::new();
        Ok::<_, TenantCallError>((partition, FeedCursor { next, metadata }))
    });
    Ok(try_join_all(requests).await?.into_iter().collect())
}

/// Returns `false` if the feed has offsets already. They are either stale or those of a concurrent request.
async fn create_offsets(client: TenantClient<'_>, name: &str, start: Cursors) -> Result<bool, DefinitionError> {
    let has_offsets = |stored: &FeedGroup| start.keys().any(|partition| stored.cursors.contains_key(partition));
    let stored = read_offsets(client, name).await?;
    if has_offsets(&stored) {
        return Ok(false);
    }
    let result = commit_offsets(client, name, ConditionalCommit::new(&stored, start.clone())).await;
    if matches!(result, Err(Conflict(_))) && has_offsets(&read_offsets(client, name).await?) {
        return Ok(false);
    }
    result.map(|()| true)
}

/// Offsets in a feed that the stored route does not read would count as lag.
async fn clear_other_feeds(client: TenantClient<'_>, name: &str) -> Result<(), DefinitionError> {
    let stored = read_offsets(client, name).await?;
    let topic = |partition: &FeedPartition| partition.0;
    if stored.cursors.keys().map(topic).min() == stored.cursors.keys().map(topic).max() {
        return Ok(());
    }
    if !client.backend.sync_catalog(client.remaining()).await {
        return Err(DefinitionError::StaleCatalog);
    }
    let route = client.backend.definitions().find::<ParsedRoute>(client.tenant, name);
    let Some(route) = route.and_then(|route| route.read_or_skip()) else {
        return Ok(());
    };
    let unset = FeedCursor {
        next: FeedCursor::UNSET,
        metadata: String::new(),
    };
    let others = stored.cursors.keys().filter(|partition| partition.0 != route.topic);
    let cursors = others.map(|partition| (*partition, unset.clone())).collect();
    commit_offsets(client, name, ConditionalCommit::new(&stored, cursors)).await
}

async fn read_offsets(client: TenantClient<'_>, name: &str) -> Result<FeedGroup, TenantCallError> {
    let read = client
        .backend
        .feed_group(group(client.tenant, name), client.remaining());
    let stored = client.finish(read).await.map_err(TenantCallError::Read)?;
    Ok(stored.unwrap_or_default())
}

async fn commit_offsets(
    client: TenantClient<'_>,
    name: &str,
    commit: ConditionalCommit,
) -> Result<(), DefinitionError> {
    let key = group(client.tenant, name);
    let call = client
        .backend
        .commit_offsets_if_unchanged(key, commit, client.remaining());
    let committed = client.finish(call).await.map_err(TenantCallError::Write)?;
    committed.map_err(|refused| Conflict(refused.0))
}
