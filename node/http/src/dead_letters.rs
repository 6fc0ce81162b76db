//! The dead letters of routes: list, show, replay and purge (`docs/internals/adr/0072`).

use actix_web::{web, HttpResponse};
use actors::feed::{DecodedFeedRecord, FeedTopic};
use actors::id::ShardId;
use actors::level::Level;
use cluster::api::{DeadLetterChange, DeadLetterId, DeadLetterQuery, DeadLetterRecord, RouteKey};
use futures::future::try_join_all;
use node_api::dead_letters::{DeadLetterParams, RouteDeadLetter, RouteDeadLetterList, RouteDeadLettersChanged};
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_base::rfc3339;
use node_routes::dead_letter_client::{commit, counts_of, page};
use node_routes::definition::ParsedRoute;
use serde::Deserialize;
use serde_json::json;

use super::context::{params, HttpRequestContext};
use super::problem::{HttpProblem, ProblemKind};
use super::respond::{bad_param, limit};

const LIMIT_DEFAULT: u32 = 100;

/// Rejects query parameters: changes take no filter, and ignoring one would purge more than intended.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct NoParams {
    #[serde(rename = "timeout_ms")]
    _timeout_ms: Option<String>,
}

#[utoipa::path(get, path = "/api/v1/routes/{name}/dead-letters", tag = "feeds", operation_id = "listRouteDeadLetters",
    params(("name" = String, Path, description = "Route"), DeadLetterParams),
    responses((status = 200, description = "Records that the destination rejected", body = RouteDeadLetterList),
        (status = 404, description = "The tenant has no such route")))]
pub async fn list(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let params: DeadLetterParams = params(&context.request)?;
    let page_size = limit(params.limit.as_deref(), LIMIT_DEFAULT)?;
    let after = params
        .after
        .as_deref()
        .map(|text| parse_id(text).ok_or_else(|| bad_param("after", text, "the id of a dead letter")));
    let after = after.transpose()?;
    let route = route_key(&context, &name)?;
    context.reserve_page().await?;
    let counts = counts_of(context.client(), &route).await?;
    let mut items = Vec::new();
    for (shard, count) in &counts {
        if count.records == 0 || items.len() > page_size as usize || after.is_some_and(|(first, _)| *shard < first) {
            continue;
        }
        let from = after.filter(|(first, _)| first == shard);
        let query = DeadLetterQuery {
            route: route.clone(),
            from: from.map(|(_, (topic, number))| (topic, number.saturating_add(1))),
            only_replaying: false,
            with_records: false,
            limit: page_size + 1,
        };
        let page = page(context.client(), *shard, query).await?;
        items.extend(page.into_iter().map(|letter| view(*shard, letter)));
    }
    let has_more = items.len() > page_size as usize;
    items.truncate(page_size as usize);
    Ok(HttpResponse::Ok().json(RouteDeadLetterList {
        next: items.last().filter(|_| has_more).map(|item| item.id.clone()),
        items,
        total: counts.iter().map(|(_, count)| count.records).sum(),
        dropped: counts.iter().map(|(_, count)| count.dropped).sum(),
    }))
}

#[utoipa::path(get, path = "/api/v1/routes/{name}/dead-letters/{id}", tag = "feeds", operation_id = "getRouteDeadLetter",
    params(("name" = String, Path, description = "Route"), ("id" = String, Path, description = "Dead letter id, such as `telemetry-3-70`")),
    responses((status = 200, description = "The dead letter with its record", body = RouteDeadLetter),
        (status = 404, description = "There is no such route or dead letter")))]
pub async fn get(context: HttpRequestContext, path: web::Path<(String, String)>) -> Result<HttpResponse, HttpProblem> {
    let (name, text) = path.into_inner();
    let route = route_key(&context, &name)?;
    let (shard, id) = existing_id(&context, &text)?;
    context.reserve_page().await?;
    let query = DeadLetterQuery {
        route,
        from: Some(id),
        only_replaying: false,
        with_records: true,
        limit: 1,
    };
    let page = page(context.client(), shard, query).await?;
    let letter = page.into_iter().find(|letter| letter.id == id);
    let letter = letter.ok_or_else(|| not_found(&text))?;
    let event = DecodedFeedRecord::decode(id.0, &letter.record).ok().and_then(|record| {
        let (_, json) = node_live::record::to_json(
            shard,
            context.tenant,
            &record,
            &context.app.backend.rules().schemas(context.tenant).decoders,
        );
        serde_json::from_str(&json).ok()
    });
    Ok(HttpResponse::Ok().json(RouteDeadLetter {
        event,
        ..view(shard, letter)
    }))
}

#[utoipa::path(post, path = "/api/v1/routes/{name}/dead-letters/replay", tag = "feeds", operation_id = "replayRouteDeadLetters",
    params(("name" = String, Path, description = "Route")),
    responses((status = 202, description = "All dead letters are sent again; each leaves the list when the destination accepts it", body = RouteDeadLettersChanged),
        (status = 404, description = "The tenant has no such route")))]
pub async fn replay(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let changed = change(&context, &name, None, DeadLetterChange::Replay).await?;
    Ok(HttpResponse::Accepted().json(changed))
}

#[utoipa::path(post, path = "/api/v1/routes/{name}/dead-letters/{id}/replay", tag = "feeds", operation_id = "replayRouteDeadLetter",
    params(("name" = String, Path, description = "Route"), ("id" = String, Path, description = "Dead letter id, such as `telemetry-3-70`")),
    responses((status = 202, description = "The dead letter is sent again, and leaves the list when the destination accepts it", body = RouteDeadLettersChanged),
        (status = 404, description = "There is no such route or dead letter")))]
pub async fn replay_one(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    let changed = change(&context, &path.0, Some(&path.1), DeadLetterChange::Replay).await?;
    Ok(HttpResponse::Accepted().json(changed))
}

#[utoipa::path(delete, path = "/api/v1/routes/{name}/dead-letters", tag = "feeds", operation_id = "purgeRouteDeadLetters",
    params(("name" = String, Path, description = "Route")),
    responses((status = 200, description = "All dead letters are removed, and the count of dropped ones is reset", body = RouteDeadLettersChanged),
        (status = 404, description = "The tenant has no such route")))]
pub async fn purge(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(change(&context, &name, None, DeadLetterChange::Purge).await?))
}

#[utoipa::path(delete, path = "/api/v1/routes/{name}/dead-letters/{id}", tag = "feeds", operation_id = "purgeRouteDeadLetter",
    params(("name" = String, Path, description = "Route"), ("id" = String, Path, description = "Dead letter id, such as `telemetry-3-70`")),
    responses((status = 200, description = "The dead letter is removed", body = RouteDeadLettersChanged),
        (status = 404, description = "There is no such route or dead letter")))]
pub async fn purge_one(
    context: HttpRequestContext,
    path: web::Path<(String, String)>,
) -> Result<HttpResponse, HttpProblem> {
    Ok(HttpResponse::Ok().json(change(&context, &path.0, Some(&path.1), DeadLetterChange::Purge).await?))
}

async fn change(
    context: &HttpRequestContext,
    name: &str,
    only: Option<&String>,
    change: fn(Option<DeadLetterId>) -> DeadLetterChange,
) -> Result<RouteDeadLettersChanged, HttpProblem> {
    params::<NoParams>(&context.request)?;
    let route = route_key(context, name)?;
    let (targets, count) = match only {
        Some(text) => {
            let (shard, id) = existing_id(context, text)?;
            (vec![(shard, Some(id))], 1)
        }
        None => {
            let counts = counts_of(context.client(), &route).await?;
            let total = counts.iter().map(|(_, count)| count.records).sum();
            (counts.into_iter().map(|(shard, _)| (shard, None)).collect(), total)
        }
    };
    let commits = targets
        .into_iter()
        .map(|(shard, id)| commit(context.client(), shard, &route, change(id)));
    let committed = try_join_all(commits).await;
    if let (Some(text), Ok([false])) = (only, committed.as_deref()) {
        return Err(not_found(text));
    }
    // Audit even after a failure, because some shards may have committed the change.
    let record = AuditDetails {
        object: format!("route {name}"),
        before: String::new(),
        after: json!({ "dead_letters": count, "id": only, "complete": committed.is_ok() }).to_string(),
    };
    let audit = &context.app.config.audit;
    audit.note(
        (context.tenant, cluster::audit::AuditRecordKind::Changed),
        context.actor(),
        record,
        now(),
    );
    committed?;
    Ok(RouteDeadLettersChanged { count })
}

fn route_key(context: &HttpRequestContext, name: &str) -> Result<RouteKey, HttpProblem> {
    let stored = super::definitions::find::<ParsedRoute>(context, name)?;
    Ok((stored.tenant, stored.name))
}

fn parse_id(text: &str) -> Option<(ShardId, DeadLetterId)> {
    let (topic, rest) = text.split_once('-')?;
    let (shard, number) = rest.split_once('-')?;
    Some((
        ShardId(shard.parse().ok()?),
        (FeedTopic::from_name(topic)?, number.parse().ok()?),
    ))
}

/// Parses an id and checks that it can exist in this cluster.
fn existing_id(context: &HttpRequestContext, text: &str) -> Result<(ShardId, DeadLetterId), HttpProblem> {
    let backend = &context.app.backend;
    parse_id(text)
        .filter(|(shard, _)| shard.0 < backend.shard_count() && backend.level() >= Level::DEAD_LETTERS)
        .ok_or_else(|| not_found(text))
}

fn not_found(id: &str) -> HttpProblem {
    let detail = format!("the route has no dead letter {id:?}; `holdfast route dead-letters list ROUTE` shows them");
    HttpProblem::new(ProblemKind::DeadLetterNotFound, detail)
}

fn view(shard: ShardId, DeadLetterRecord { id, header, .. }: DeadLetterRecord) -> RouteDeadLetter {
    let (feed, number) = (id.0.name(), id.1);
    RouteDeadLetter {
        id: format!("{feed}-{}-{number}", shard.0),
        feed: feed.to_owned(),
        shard: shard.0,
        number,
        device: header.device.to_string(),
        stored_at: rfc3339::text(header.stored_at),
        rejected_at: rfc3339::text(header.rejected_at),
        reason: header.reason,
        bytes: header.bytes,
        replaying: header.is_replaying,
        event: None,
    }
}
