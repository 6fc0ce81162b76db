//! Route endpoints. A route sends matching records of a feed to a destination and reports its progress.

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::feed::FeedTopic;
use actors::id::ShardMap;
use actors::time::Timestamp;
use cluster::api::{FeedCursor, FeedGroup, FeedPartition, FeedStart};
use cluster::catalog::{Definition, DefinitionChange, DefinitionKey, DefinitionKind};
use cluster::quota::{Resource, ShareExceeded, SharedLimit};
use futures::future::try_join_all;
use node_api::routes::{RouteList, RouteSpecBody, RouteStartPosition, RouteView};
use node_auth::access::permission::Permission;
use node_base::rfc3339;
use node_routes::definition::{
    self, RouteDefinition, RouteDeliveryStats, RouteOffsetMetadata, RouteStartOffset, NAME_CHARS_MAX, ROUTES_MAX,
};

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::dead_letters;
use super::feeds::{ends, fetch_page, EffectiveEndOffsets};
use super::membership::admin;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

#[utoipa::path(get, path = "/api/v1/routes", tag = "feeds", operation_id = "listRoutes",
    responses((status = 200, description = "All routes of the tenant with their progress", body = RouteList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let definitions = context.app.backend.definitions();
    let all: Vec<_> = definitions.for_tenant(context.tenant, DefinitionKind::Route).collect();
    let groups = match all.is_empty() {
        true => Vec::new(),
        false => {
            context
                .finish(
                    context.app.backend.feed_groups(context.tenant, context.remaining()),
                    AccessKind::Read,
                )
                .await?
        }
    };
    let groups: BTreeMap<_, _> = groups.into_iter().collect();
    let ends = ends(&context, groups.values().flat_map(|group| &group.cursors)).await;
    let totals = match all.is_empty() {
        true => None,
        false => dead_letters::totals(&context).await,
    };
    let view = |(name, definition): &(&str, &std::sync::Arc<Definition>)| {
        let group = groups.get(&definition::group(context.tenant, name));
        view(name, definition, group, &ends, totals.as_ref())
    };
    let items = all.iter().filter_map(view).collect();
    Ok(HttpResponse::Ok().json(RouteList { items }))
}

#[utoipa::path(get, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "getRoute",
    params(("name" = String, Path, description = "Route")),
    responses((status = 200, description = "The route with its progress", body = RouteView),
        (status = 404, description = "The tenant has no such route")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    show(&context, &name).await
}

async fn show(context: &HttpRequestContext, name: &str) -> Result<HttpResponse, HttpProblem> {
    let definitions = context.app.backend.definitions();
    let definition = definitions.get(&key(context, name)).ok_or_else(|| not_found(name))?;
    let group = definition::group(context.tenant, name);
    let group = context
        .finish(
            context.app.backend.feed_group(group, context.remaining()),
            AccessKind::Read,
        )
        .await?;
    let ends = ends(context, group.iter().flat_map(|group| &group.cursors)).await;
    let totals = dead_letters::totals(context).await;
    let view = view(name, definition, group.as_ref(), &ends, totals.as_ref());
    Ok(HttpResponse::Ok().json(view.ok_or_else(|| not_found(name))?))
}

#[utoipa::path(put, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "putRoute",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._")), request_body = RouteSpecBody,
    responses((status = 200, description = "The route is active. An existing route continues from its current offsets", body = RouteView),
        (status = 409, description = "The limit on routes is reached")))]
pub async fn put(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let read_feed = Permission::DevicesRead;
    if !context.principal.permissions.has(read_feed) {
        let detail = format!("a route exports the feed, so the token also needs {}", read_feed.name());
        return Err(HttpProblem::new(ProblemKind::Forbidden, detail).with("permission", read_feed.name()));
    }
    let name = name.into_inner();
    if !definition::is_valid_name(&name) {
        let detail = format!("a route name must have 1 to {NAME_CHARS_MAX} letters, digits and -._");
        return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
    }
    let input: RouteSpecBody = body.object(&[JSON])?;
    let requested = RouteDefinition {
        feed: input.feed,
        condition: input.condition.filter(|condition| !condition.trim().is_empty()),
        to: input.to,
        body: input.body,
        from: match input.from {
            RouteStartPosition::End => RouteStartOffset::End,
            RouteStartPosition::Oldest => RouteStartOffset::Oldest,
        },
    };
    let read = requested
        .read()
        .map_err(|reason| HttpProblem::new(ProblemKind::InvalidBody, reason))?;
    super::devices::check_level(&context, read.condition.as_ref().map(actors::expr::Expr::level))?;
    check_destination(&context, &requested.to)?;
    super::destinations::check_route(&context, &requested)?;
    if !context.app.backend.has_feeds() {
        let detail = "feeds are disabled: feed.retention is 0s, or a node has not been upgraded yet";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let (definitions, at) = (context.app.backend.definitions(), key(&context, &name));
    let previous = definitions.get(&at).and_then(|definition| parse_route(definition));
    if previous.is_none() && definitions.all(DefinitionKind::Route).count() >= ROUTES_MAX {
        let detail = format!("the cluster has {ROUTES_MAX} routes already");
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let tenants = context.app.backend.tenants().borrow().clone();
    let usage = definitions.all(DefinitionKind::Route).map(|(key, _)| (key.0, 1));
    let limit = SharedLimit::new(ROUTES_MAX as u64);
    if previous.is_none() && !limit.admit(Resource::Routes, &tenants, (context.tenant, 1), usage) {
        let detail = format!("{}; delete unused routes", ShareExceeded("the cluster's routes"));
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    if previous.is_none() {
        // Remove dead letters left by a deleted route of the same name.
        dead_letters::remove_list(&context, &name, definitions.version).await?;
    }
    let is_new = previous.is_none_or(|previous| previous.feed != requested.feed);
    if is_new {
        init_offsets(&context, &name, read.topic, requested.from).await?;
    }
    let change = DefinitionChange::Put {
        at,
        text: serde_json::to_string(&requested).expect("a route always serializes"),
        changed: Timestamp(0),
        changed_by: String::new(),
        if_revision: None,
    };
    admin(&context, Box::new(change)).await?;
    show(&context, &name).await
}

#[utoipa::path(delete, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "deleteRoute",
    params(("name" = String, Path, description = "Route")),
    responses((status = 204, description = "Nothing more is sent, and the route's offsets and dead letters are removed"),
        (status = 404, description = "The tenant has no such route")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let at = key(&context, &name);
    admin(&context, Box::new(DefinitionChange::Remove { at })).await?;
    // The leader of each shard removes the dead letters when it sees this change.
    let group = definition::group(context.tenant, &name);
    // A failure only leaves stale offsets behind, which is harmless: a new route sets its own.
    let _ = context
        .app
        .backend
        .set_group_offsets(group, None, context.remaining())
        .await;
    Ok(HttpResponse::NoContent().finish())
}

fn key(context: &HttpRequestContext, name: &str) -> DefinitionKey {
    (context.tenant, DefinitionKind::Route, name.to_owned())
}

fn not_found(name: &str) -> HttpProblem {
    let detail = format!("there is no route {name:?}; `holdfast route list` shows them");
    HttpProblem::new(ProblemKind::RouteNotFound, detail)
}

/// Checks that the tenant may use the destination. The error does not reveal other tenants' destinations.
fn check_destination(context: &HttpRequestContext, name: &str) -> Result<(), HttpProblem> {
    let tenants = context.app.backend.tenants().borrow().clone();
    let tenant = tenants.get(context.tenant).map_or("", |tenant| &tenant.name);
    let all = context.app.live.destinations();
    let own: Vec<&str> = all
        .iter()
        .filter(|(_, it)| it.allows_tenant(tenant))
        .map(|(name, _)| name.as_str())
        .collect();
    if own.contains(&name) {
        return Ok(());
    }
    let hint = match own.is_empty() {
        true => {
            "none is configured; operators define destinations in each node's configuration, under [destinations.NAME]"
                .to_owned()
        }
        false => format!("available destinations are {}", own.join(", ")),
    };
    let detail = format!("to: the tenant has no destination {name:?}: {hint}");
    Err(HttpProblem::new(ProblemKind::InvalidBody, detail))
}

/// Commits a route's start offsets before the route is created, so that no later record is missed.
async fn init_offsets(
    context: &HttpRequestContext,
    name: &str,
    topic: FeedTopic,
    from: RouteStartOffset,
) -> Result<(), HttpProblem> {
    let from = match from {
        RouteStartOffset::End => FeedStart::End,
        RouteStartOffset::Oldest => FeedStart::Oldest,
    };
    let parts = ShardMap::new(context.app.backend.shard_count())
        .shards()
        .map(|shard| (topic, shard));
    let requests = parts.map(|part| async move {
        let page = fetch_page(context, part, from, 0, Duration::ZERO).await?;
        let (next, metadata) = (page.from, String::new());
        Ok::<(FeedPartition, FeedCursor), HttpProblem>((part, FeedCursor { next, metadata }))
    });
    let cursors = try_join_all(requests).await?;
    let group = definition::group(context.tenant, name);
    for cursors in [None, Some(cursors.into_iter().collect())] {
        let moved = context
            .app
            .backend
            .set_group_offsets(group.clone(), cursors, context.remaining());
        let moved = context.finish(moved, AccessKind::Write).await?;
        moved.map_err(|refused| HttpProblem::new(ProblemKind::ClusterConflict, refused.0))?;
    }
    Ok(())
}

/// Returns `None` if another version wrote a definition that this one cannot parse.
fn parse_route(definition: &Definition) -> Option<RouteDefinition> {
    serde_json::from_str(&definition.text).ok()
}

fn view(
    name: &str,
    definition: &Definition,
    group: Option<&FeedGroup>,
    ends: &EffectiveEndOffsets,
    dead_letters: Option<&BTreeMap<String, (u64, u64)>>,
) -> Option<RouteView> {
    let (dead_letters, dead_letters_dropped) = dead_letters
        .map(|all| all.get(name).copied().unwrap_or_default())
        .unzip();
    let route = parse_route(definition)?;
    let parts = group.iter().flat_map(|group| &group.cursors);
    let parts: Vec<_> = parts.filter(|((topic, _), _)| topic.name() == route.feed).collect();
    let lag = parts
        .iter()
        .map(|(part, cursor)| Some(ends.get(&(**part, cursor.next))?.saturating_sub(cursor.next)));
    let mut stats = RouteDeliveryStats::default();
    parts
        .iter()
        .for_each(|(_, cursor)| stats.add(&RouteOffsetMetadata::read(&cursor.metadata).told));
    let state = if stats.error.is_some() { "down" } else { "ok" };
    Some(RouteView {
        name: name.to_owned(),
        feed: route.feed,
        condition: route.condition,
        to: route.to,
        from: route.from.name().to_owned(),
        body: route.body,
        updated_at: rfc3339::text(definition.changed),
        by: definition.changed_by.clone(),
        behind: lag.sum(),
        sent: stats.sent,
        missed: stats.missed,
        refused: stats.refused,
        unevaluated: Some(stats.unevaluated),
        dead_letters,
        dead_letters_dropped,
        state: Some(state.to_owned()),
        last_success_at: stats.taken_at.map(|at| rfc3339::text(Timestamp(at))),
        last_error: stats.error,
    })
}
