//! Routes: which records of a feed go to which destination, and how far each has come.

use std::collections::BTreeMap;
use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::feed::Topic;
use actors::id::ShardId;
use actors::time::Timestamp;
use cluster::api::{FeedCursor, FeedFrom, FeedGroup, FeedPart};
use cluster::catalog::{Definition, DefinitionChange, DefinitionKey, DefinitionKind};
use cluster::quota::{Resource, ShareExceeded, SharedLimit};
use futures::future::try_join_all;
use node_base::access::permission::Permission;
use node_base::route::{self, Begin, Note, Route, Told, NAME_CHARS_MAX, ROUTES_MAX};
use node_base::stamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::body::{Body, JSON};
use super::context::Context;
use super::dead_letters;
use super::feeds::{ask, ends, Ends};
use super::membership::admin;
use super::problem::{Ask, Kind, Problem};

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RouteGiven {
    /// `telemetry` or `changes`.
    feed: String,
    /// Only records of which this is true; a condition as among live events. Default: all.
    #[serde(rename = "where")]
    condition: Option<String>,
    /// The name of a destination, which the nodes' configuration has.
    to: String,
    /// Where a new route begins: `end` (the default) or `oldest`.
    #[serde(default)]
    from: RouteBegin,
    /// For a webhook: a Jinja template with `number` and `event` for the JSON body. Each record is then one request.
    body: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RouteBegin {
    #[default]
    End,
    Oldest,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RouteView {
    pub name: String,
    pub feed: String,
    #[serde(rename = "where")]
    pub condition: Option<String>,
    pub to: String,
    pub from: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    pub updated_at: String,
    pub by: String,
    /// Records of the feed that it has still to look at; null where a shard did not answer.
    pub behind: Option<u64>,
    /// Records that the destination has; some of them twice, perhaps.
    pub sent: u64,
    /// Records that the feed kept no longer when the route came to them.
    pub missed: u64,
    /// Records that were skipped because the destination rejected them while it accepted others.
    pub refused: u64,
    /// Records that were not sent because `where` could not be evaluated, for example for text in place of a number.
    pub unevaluated: u64,
    /// Skipped records that can be replayed; null where a shard did not answer.
    pub dead_letters: Option<u64>,
    /// Dead letters evicted from a full list since it was last purged; null where a shard did not answer.
    pub dead_letters_dropped: Option<u64>,
    /// `ok`, or `down` while delivery fails in any shard.
    pub state: &'static str,
    /// When the destination last took some.
    pub last_success_at: Option<String>,
    /// Why it takes none now.
    pub last_error: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct RouteList {
    /// In the order of their names.
    pub items: Vec<RouteView>,
}

#[utoipa::path(get, path = "/api/v1/routes", tag = "feeds", operation_id = "listRoutes",
    responses((status = 200, description = "All routes of the tenant, and how far each has come", body = RouteList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let definitions = context.app.backend.definitions();
    let all: Vec<_> = definitions.of(context.tenant, DefinitionKind::Route).collect();
    let groups = match all.is_empty() {
        true => Vec::new(),
        false => {
            context
                .finish(
                    context.app.backend.feed_groups(context.tenant, context.left()),
                    Ask::Read,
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
        let group = groups.get(&route::group(context.tenant, name));
        view(name, definition, group, &ends, totals.as_ref())
    };
    let items = all.iter().filter_map(view).collect();
    Ok(HttpResponse::Ok().json(RouteList { items }))
}

#[utoipa::path(get, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "getRoute",
    params(("name" = String, Path, description = "Route")),
    responses((status = 200, description = "The route, and how far it has come", body = RouteView),
        (status = 404, description = "The tenant has no such route")))]
pub async fn get(context: Context, name: web::Path<String>) -> Result<HttpResponse, Problem> {
    show(&context, &name).await
}

async fn show(context: &Context, name: &str) -> Result<HttpResponse, Problem> {
    let definitions = context.app.backend.definitions();
    let definition = definitions.get(&key(context, name)).ok_or_else(|| missing(name))?;
    let group = route::group(context.tenant, name);
    let group = context
        .finish(context.app.backend.feed_group(group, context.left()), Ask::Read)
        .await?;
    let ends = ends(context, group.iter().flat_map(|group| &group.cursors)).await;
    let totals = dead_letters::totals(context).await;
    let view = view(name, definition, group.as_ref(), &ends, totals.as_ref());
    Ok(HttpResponse::Ok().json(view.ok_or_else(|| missing(name))?))
}

#[utoipa::path(put, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "putRoute",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._")), request_body = RouteGiven,
    responses((status = 200, description = "Records are sent from now on. A route that was there goes on where it is", body = RouteView),
        (status = 409, description = "There are as many routes as there may be")))]
pub async fn put(context: Context, name: web::Path<String>, body: Body) -> Result<HttpResponse, Problem> {
    let read_feed = Permission::DevicesRead;
    if !context.principal.permissions.has(read_feed) {
        let detail = format!("a route exports the feed, so the token also needs {}", read_feed.name());
        return Err(Problem::new(Kind::Forbidden, detail).with("permission", read_feed.name()));
    }
    let name = name.into_inner();
    if !route::is_name(&name) {
        let detail = format!("a route's name has 1 to {NAME_CHARS_MAX} letters, digits and -._");
        return Err(Problem::new(Kind::InvalidBody, detail));
    }
    let given: RouteGiven = body.object(&[JSON])?;
    let wanted = Route {
        feed: given.feed,
        condition: given.condition.filter(|condition| !condition.trim().is_empty()),
        to: given.to,
        body: given.body,
        from: match given.from {
            RouteBegin::End => Begin::End,
            RouteBegin::Oldest => Begin::Oldest,
        },
    };
    let read = wanted.read().map_err(|why| Problem::new(Kind::InvalidBody, why))?;
    super::devices::check_level(&context, read.condition.as_ref().map(actors::expr::Expr::level))?;
    check_destination(&context, &wanted.to)?;
    super::destinations::check_route(&context, &wanted)?;
    if !context.app.backend.has_feeds() {
        let detail = "no feeds are written: feed.keep is 0s, or a node is still to be upgraded";
        return Err(Problem::new(Kind::ClusterConflict, detail));
    }
    let (definitions, at) = (context.app.backend.definitions(), key(&context, &name));
    let former = definitions.get(&at).and_then(|definition| of(definition));
    if former.is_none() && definitions.all(DefinitionKind::Route).count() >= ROUTES_MAX {
        let detail = format!("the cluster has {ROUTES_MAX} routes already");
        return Err(Problem::new(Kind::ClusterConflict, detail));
    }
    let tenants = context.app.backend.tenants().borrow().clone();
    let usage = definitions.all(DefinitionKind::Route).map(|(key, _)| (key.0, 1));
    let limit = SharedLimit::new(ROUTES_MAX as u64);
    if former.is_none() && !limit.admit(Resource::Routes, &tenants, (context.tenant, 1), usage) {
        let detail = format!("{}; remove some", ShareExceeded("the cluster's routes"));
        return Err(Problem::new(Kind::ClusterConflict, detail));
    }
    if former.is_none() {
        // Left by a deleted route of this name.
        dead_letters::remove_list(&context, &name, definitions.version).await?;
    }
    let is_new = former.is_none_or(|former| former.feed != wanted.feed);
    if is_new {
        begin(&context, &name, read.topic, wanted.from).await?;
    }
    let change = DefinitionChange::Put {
        at,
        text: serde_json::to_string(&wanted).expect("made of texts"),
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
pub async fn delete(context: Context, name: web::Path<String>) -> Result<HttpResponse, Problem> {
    let at = key(&context, &name);
    admin(&context, Box::new(DefinitionChange::Remove { at })).await?;
    // The leader of each shard removes the dead letters when it sees this change.
    let group = route::group(context.tenant, &name);
    // Where that fails the place stays among the groups, and does no harm: a new route sets its own.
    let _ = context.app.backend.move_group(group, None, context.left()).await;
    Ok(HttpResponse::NoContent().finish())
}

fn key(context: &Context, name: &str) -> DefinitionKey {
    (context.tenant, DefinitionKind::Route, name.to_owned())
}

fn missing(name: &str) -> Problem {
    let detail = format!("there is no route {name:?}; `holdfast route list` shows them");
    Problem::new(Kind::RouteNotFound, detail)
}

/// Of others' destinations nobody learns the names.
fn check_destination(context: &Context, name: &str) -> Result<(), Problem> {
    let tenants = context.app.backend.tenants().borrow().clone();
    let tenant = tenants.get(context.tenant).map_or("", |tenant| &tenant.name);
    let all = context.app.live.destinations();
    let own: Vec<&str> = all
        .iter()
        .filter(|(_, it)| it.is_for(tenant))
        .map(|(name, _)| name.as_str())
        .collect();
    if own.contains(&name) {
        return Ok(());
    }
    let there = match own.is_empty() {
        true => "there is none; operators name them in each node's configuration, under [destinations.NAME]".to_owned(),
        false => format!("there are {}", own.join(", ")),
    };
    let detail = format!("to: the tenant has no destination {name:?}: {there}");
    Err(Problem::new(Kind::InvalidBody, detail))
}

/// Notes where a route begins, before anybody goes by it: what comes from now on is not missed.
async fn begin(context: &Context, name: &str, topic: Topic, from: Begin) -> Result<(), Problem> {
    let from = match from {
        Begin::End => FeedFrom::End,
        Begin::Oldest => FeedFrom::Oldest,
    };
    let parts = (0..context.app.backend.shard_count()).map(|shard| (topic, ShardId(shard)));
    let asks = parts.map(|part| async move {
        let page = ask(context, part, from, 0, Duration::ZERO).await?;
        let (next, note) = (page.from, String::new());
        Ok::<(FeedPart, FeedCursor), Problem>((part, FeedCursor { next, note }))
    });
    let cursors = try_join_all(asks).await?;
    let group = route::group(context.tenant, name);
    for cursors in [None, Some(cursors.into_iter().collect())] {
        let moved = context.app.backend.move_group(group.clone(), cursors, context.left());
        let moved = context.finish(moved, Ask::Write).await?;
        moved.map_err(|refused| Problem::new(Kind::ClusterConflict, refused.0))?;
    }
    Ok(())
}

/// `None`: another version has written it, and this one does not understand it.
fn of(definition: &Definition) -> Option<Route> {
    serde_json::from_str(&definition.text).ok()
}

fn view(
    name: &str,
    definition: &Definition,
    group: Option<&FeedGroup>,
    ends: &Ends,
    dead_letters: Option<&BTreeMap<String, (u64, u64)>>,
) -> Option<RouteView> {
    let (dead_letters, dead_letters_dropped) = dead_letters
        .map(|all| all.get(name).copied().unwrap_or_default())
        .unzip();
    let route = of(definition)?;
    let parts = group.iter().flat_map(|group| &group.cursors);
    let parts: Vec<_> = parts.filter(|((topic, _), _)| topic.name() == route.feed).collect();
    let behind = parts
        .iter()
        .map(|(part, cursor)| Some(ends.get(&(**part, cursor.next))?.saturating_sub(cursor.next)));
    let mut told = Told::default();
    parts
        .iter()
        .for_each(|(_, cursor)| told.add(&Note::read(&cursor.note).told));
    Some(RouteView {
        name: name.to_owned(),
        feed: route.feed,
        condition: route.condition,
        to: route.to,
        from: route.from.name(),
        body: route.body,
        updated_at: stamp::text(definition.changed),
        by: definition.changed_by.clone(),
        behind: behind.sum(),
        sent: told.sent,
        missed: told.missed,
        refused: told.refused,
        unevaluated: told.unevaluated,
        dead_letters,
        dead_letters_dropped,
        state: if told.error.is_some() { "down" } else { "ok" },
        last_success_at: told.taken_at.map(|at| stamp::text(Timestamp(at))),
        last_error: told.error,
    })
}
