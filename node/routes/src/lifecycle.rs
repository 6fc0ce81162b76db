//! Creates, replaces and deletes routes, together with their offsets and dead letters.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::feed::FeedTopic;
use actors::id::ShardMap;
use cluster::api::{ConditionalCommit, FeedCursor, FeedGroup, FeedPartition, FeedStart};
use cluster::catalog::{CatalogLimits, DefinitionDraft, DefinitionKind, Definitions, StoredDefinition};
use cluster::quota::{Resource, ShareExceeded, SharedLimit};
use futures::future::try_join_all;
use node_backend::DefinitionError::{self, Conflict, Invalid, PreconditionFailed};
use node_backend::{DefinitionWriter, TenantCallError, TenantClient};
use node_config::destinations::Destinations;
use tracing::warn;

use crate::dead_letter_client;
use crate::definition::{group, is_claimed, may_read, ParsedRoute, RouteDefinition, RouteStartOffset};
use crate::validation::DeliveryValidator;

type Cursors = BTreeMap<FeedPartition, FeedCursor>;

/// How often a request is evaluated while concurrent requests change the same route.
const ATTEMPTS_MAX: usize = 16;

/// An existing route of the same feed continues from its offsets. Any other route gets its offsets before it is stored,
/// so that no later failure can make it skip a record.
pub async fn put(
    writer: &DefinitionWriter<'_>,
    destinations: &Destinations,
    name: &str,
    requested: &RouteDefinition,
) -> Result<StoredDefinition<ParsedRoute>, DefinitionError> {
    let client = writer.client;
    let text = serde_json::to_string(requested).expect("a route always serializes");
    let (draft, route) = DefinitionDraft::<ParsedRoute>::parse(name, text).map_err(|error| Invalid(error.0))?;
    DeliveryValidator::new(client, destinations).check_route(&route)?;
    if !client.backend.has_feeds() {
        let reason = "feeds are disabled: feed.retention is 0s, or a node has not been upgraded yet";
        return Err(Conflict(reason.to_owned()));
    }
    let mut refusal = String::new();
    for _ in 0..ATTEMPTS_MAX {
        // Read first, so that the catalog is at least as new as the workers that claimed these offsets.
        let offsets = read_offsets(client, name).await?;
        let if_revision = writer.check::<ParsedRoute>(name).await?;
        if if_revision.is_none() && !client.backend.sync_catalog(client.remaining()).await {
            return Err(DefinitionError::StaleCatalog);
        }
        let definitions = client.backend.definitions();
        let previous = definitions.find::<ParsedRoute>(client.tenant, name);
        if previous.is_none() {
            check_capacity(client, &definitions)?;
            // Remove dead letters left by a deleted route of the same name.
            dead_letter_client::remove_list(client, name, definitions.version).await?;
        }
        let continues = previous.as_ref().is_some_and(|stored| may_read(stored, route.topic))
            && offsets.cursors.keys().any(|partition| partition.0 == route.topic);
        let mut advance = None;
        if !continues {
            let start = start_offsets(client, &route).await?;
            let prepared = prepare_offsets(&offsets, start.clone());
            match commit_offsets(client, name, ConditionalCommit::new(&offsets, prepared.clone())).await {
                Err(Conflict(reason)) => {
                    refusal = reason;
                    continue;
                }
                result => result?,
            }
            advance = (prepared != start).then_some(ConditionalCommit {
                cursors: start,
                expected: prepared,
            });
        }
        let observed = previous.as_ref().map_or(0, |stored| stored.record.revision);
        match writer.commit(draft.clone(), if_revision.or(Some(observed))).await {
            Ok(stored) => {
                if let Some(advance) = advance {
                    if let Err(error) = commit_offsets(client, name, advance).await {
                        warn!(route = name, %error, "failed to advance the route to its start offsets");
                    }
                }
                let former = previous.and_then(|previous| previous.read().ok());
                clear_other_feeds(client, name, former.map(|former| former.topic)).await;
                return Ok(stored);
            }
            Err(PreconditionFailed(reason)) if if_revision.is_none() => refusal = reason,
            Err(error @ PreconditionFailed(_)) => {
                clear_other_feeds(client, name, Some(route.topic)).await;
                return Err(error);
            }
            Err(error) => return Err(error),
        }
    }
    Err(Conflict(refusal))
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
    let routes_max = CatalogLimits::at(client.backend.level()).routes_max;
    if definitions.all(DefinitionKind::Route).count() >= routes_max {
        return Err(Conflict(format!("the cluster has {routes_max} routes already")));
    }
    let tenants = client.backend.tenants().borrow().clone();
    let usage = definitions.all(DefinitionKind::Route).map(|(key, _)| (key.0, 1));
    if !SharedLimit::new(routes_max as u64).admit(Resource::Routes, &tenants, (client.tenant, 1), usage) {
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

/// Returns the offsets to write before a route is stored. Claimed offsets are those of a former route. Unclaimed ones
/// never advance, because a concurrent request may be about to store a route that starts at them.
fn prepare_offsets(stored: &FeedGroup, mut start: Cursors) -> Cursors {
    for (partition, cursor) in &mut start {
        if let Some(other) = stored.cursors.get(partition).filter(|other| !is_claimed(other)) {
            cursor.next = cursor.next.min(other.next);
        }
    }
    start
}

/// Offsets in a feed that the stored route does not read would count as lag. Unclaimed ones are cleared only in the
/// feed that this request has `abandoned`, because the others may belong to a concurrent request.
async fn clear_other_feeds(client: TenantClient<'_>, name: &str, abandoned: Option<FeedTopic>) {
    match try_clear_other_feeds(client, name, abandoned).await {
        // A conflict comes from the former feed's workers, which clear their own offsets when they stop.
        Ok(()) | Err(Conflict(_)) => {}
        Err(error) => warn!(route = name, %error, "failed to clear the route's offsets in other feeds"),
    }
}

async fn try_clear_other_feeds(
    client: TenantClient<'_>,
    name: &str,
    abandoned: Option<FeedTopic>,
) -> Result<(), DefinitionError> {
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
    let cursors = stored
        .cursors
        .iter()
        .filter(|((feed, _), cursor)| *feed != route.topic && (is_claimed(cursor) || Some(*feed) == abandoned))
        .map(|(partition, _)| (*partition, FeedCursor::at(FeedCursor::UNSET)))
        .collect();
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

#[cfg(test)]
mod tests {
    use actors::id::ShardId;

    use super::*;
    use crate::definition::RouteOffsetMetadata;

    #[test]
    fn preparation_replaces_stale_offsets_and_never_advances_concurrent_ones() {
        let cursors = |cursor| Cursors::from([((FeedTopic::Telemetry, ShardId(0)), cursor)]);
        let claimed = |next| FeedCursor {
            next,
            metadata: RouteOffsetMetadata::default().text(),
        };
        for (existing, expected) in [
            (Cursors::new(), 5),
            (cursors(claimed(2)), 5),
            (cursors(claimed(9)), 5),
            (cursors(FeedCursor::at(2)), 2),
            (cursors(FeedCursor::at(9)), 5),
        ] {
            let stored = FeedGroup {
                cursors: existing,
                ..FeedGroup::default()
            };
            let prepared = prepare_offsets(&stored, cursors(FeedCursor::at(5)));
            assert_eq!(prepared, cursors(FeedCursor::at(expected)), "{stored:?}");
        }
    }
}
