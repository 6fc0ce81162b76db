//! Route endpoints. A route sends matching records of a feed to a destination and reports its progress.

use std::collections::BTreeMap;

use actix_web::{web, HttpResponse};
use actors::time::Timestamp;
use cluster::api::FeedGroup;
use cluster::catalog::{DefinitionKind, StoredDefinition, UnreadableDefinition};
use node_api::routes::{RouteList, RouteSpecBody, RouteStartPosition, RouteView};
use node_auth::access::permission::Permission;
use node_base::rfc3339;
use node_routes::definition::{
    self, ParsedRoute, RouteDefinition, RouteDeliveryStats, RouteOffsetMetadata, RouteStartOffset,
};
use node_routes::{dead_letter_client, lifecycle};

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::definitions::{all, find, or_skip, tagged, writer, ConditionHeaders};
use super::feeds::{lags, CursorLags};
use super::problem::{AccessKind, HttpProblem, ProblemKind};

#[utoipa::path(get, path = "/api/v1/routes", tag = "feeds", operation_id = "listRoutes",
    responses((status = 200, description = "All routes of the tenant with their progress", body = RouteList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let routes = all(&context);
    let mut items = Vec::new();
    if !routes.is_empty() {
        let groups = context.app.backend.feed_groups(context.tenant, context.remaining());
        let groups: BTreeMap<_, _> = context.finish(groups, AccessKind::Read).await?.into_iter().collect();
        let lags = lags(&context, groups.values().flat_map(|group| &group.cursors)).await;
        let totals = dead_letter_client::totals(context.client()).await;
        for stored in &routes {
            let group = groups.get(&definition::group(context.tenant, &stored.name));
            items.extend(or_skip(view(stored, group, &lags, totals.as_ref())));
        }
    }
    Ok(HttpResponse::Ok().json(RouteList { items }))
}

#[utoipa::path(get, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "getRoute",
    params(("name" = String, Path, description = "Route")),
    responses((status = 200, description = "The route with its progress", body = RouteView),
        (status = 404, description = "The tenant has no such route")))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    show(&context, &find(&context, &name)?).await
}

async fn show(
    context: &HttpRequestContext,
    stored: &StoredDefinition<ParsedRoute>,
) -> Result<HttpResponse, HttpProblem> {
    let group = definition::group(context.tenant, &stored.name);
    let group = context.app.backend.feed_group(group, context.remaining());
    let group = context.finish(group, AccessKind::Read).await?;
    let lags = lags(context, group.iter().flat_map(|group| &group.cursors)).await;
    let totals = dead_letter_client::totals(context.client()).await;
    Ok(tagged(stored).json(view(stored, group.as_ref(), &lags, totals.as_ref())?))
}

#[utoipa::path(put, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "putRoute",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._"), ConditionHeaders), request_body = RouteSpecBody,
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
    DefinitionKind::Route.check_name(&name)?;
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
    let writer = crate::test_runs::writer(&context, DefinitionKind::Route, &name).await?;
    let stored = lifecycle::put(&writer, &context.app.live.destinations(), &name, &requested).await?;
    show(&context, &stored).await
}

#[utoipa::path(delete, path = "/api/v1/routes/{name}", tag = "feeds", operation_id = "deleteRoute",
    params(("name" = String, Path, description = "Route"), ConditionHeaders),
    responses((status = 204, description = "Nothing more is sent, and the route's offsets and dead letters are removed"),
        (status = 404, description = "The tenant has no such route")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    lifecycle::delete(&writer(&context)?, &name).await?;
    Ok(HttpResponse::NoContent().finish())
}

fn view(
    stored: &StoredDefinition<ParsedRoute>,
    group: Option<&FeedGroup>,
    lags: &CursorLags,
    dead_letters: Option<&BTreeMap<String, (u64, u64)>>,
) -> Result<RouteView, UnreadableDefinition> {
    let (dead_letters, dead_letters_dropped) = dead_letters
        .map(|all| all.get(&stored.name).copied().unwrap_or_default())
        .unzip();
    let route: RouteDefinition = stored.fields()?;
    let parts = group.iter().flat_map(|group| &group.cursors);
    let parts: Vec<_> = parts.filter(|((topic, _), _)| topic.name() == route.feed).collect();
    let lag = parts
        .iter()
        .map(|(part, cursor)| lags.get(&(**part, cursor.next)).map(|lag| lag.behind));
    let mut stats = RouteDeliveryStats::default();
    parts
        .iter()
        .for_each(|(_, cursor)| stats.add(&RouteOffsetMetadata::read(&cursor.metadata).told));
    if let Err(error) = stored.read() {
        stats.error = Some(error.to_string());
    }
    let state = if stats.error.is_some() { "down" } else { "ok" };
    Ok(RouteView {
        name: stored.name.clone(),
        feed: route.feed,
        condition: route.condition,
        to: route.to,
        from: route.from.name().to_owned(),
        body: route.body,
        updated_at: rfc3339::text(stored.record.changed),
        by: stored.record.changed_by.clone(),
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
