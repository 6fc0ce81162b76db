//! Creates, replaces and deletes routes, together with their offsets and dead letters.

use std::time::Duration;

use actors::id::ShardMap;
use cluster::api::{FeedCursor, FeedStart};
use cluster::catalog::{DefinitionDraft, DefinitionKind, Definitions, StoredDefinition};
use cluster::quota::{Resource, ShareExceeded, SharedLimit};
use futures::future::try_join_all;
use node_backend::DefinitionError::{self, Conflict, Invalid};
use node_backend::{DefinitionWriter, TenantCallError, TenantClient};
use node_config::destinations::Destinations;

use crate::dead_letter_client;
use crate::definition::{group, ParsedRoute, RouteDefinition, RouteStartOffset, ROUTES_MAX};
use crate::validation::DeliveryValidator;

/// An existing route of the same feed continues from its offsets.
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
    // A request with a stale condition must not reset the offsets.
    let if_revision = writer.check::<ParsedRoute>(name).await?;
    let definitions = client.backend.definitions();
    let previous = definitions.find::<ParsedRoute>(client.tenant, name);
    if previous.is_none() {
        check_capacity(client, &definitions)?;
        // Remove dead letters left by a deleted route of the same name.
        dead_letter_client::remove_list(client, name, definitions.version).await?;
    }
    let previous = previous.and_then(|stored| stored.fields::<RouteDefinition>().ok());
    if previous.is_none_or(|previous| previous.feed != requested.feed) {
        init_offsets(client, name, &route).await?;
    }
    writer.commit(draft, if_revision).await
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

/// Commits a route's start offsets before the route is created, so that no later record is missed.
async fn init_offsets(client: TenantClient<'_>, name: &str, route: &ParsedRoute) -> Result<(), DefinitionError> {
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
    let cursors = try_join_all(requests).await?;
    for cursors in [None, Some(cursors.into_iter().collect())] {
        let moved = backend.set_group_offsets(group(client.tenant, name), cursors, client.remaining());
        let moved = client.finish(moved).await.map_err(TenantCallError::Write)?;
        moved.map_err(|refused| Conflict(refused.0))?;
    }
    Ok(())
}
