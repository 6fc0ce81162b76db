//! Feed and consumer group endpoints: read telemetry and changes in order from an offset, and inspect or reset the
//! offsets of consumer groups.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix_web::{web, HttpResponse};
use actors::feed::{DecodedFeedRecord, FeedTopic};
use actors::id::{ShardId, ShardMap};
use actors::level::Level;
use actors::wire::duration;
use cluster::api::{
    expired_records, partition_lag, FeedCursor, FeedGroup, FeedGroupKey, FeedPartition, FeedStart, GROUP_NAME_BYTES_MAX,
};
use cluster::catalog::DefinitionKind;
use futures::future::try_join_all;
use node_api::consumer_groups::{ConsumerGroupListView, CursorView, GroupView, OffsetResetBody};
use node_api::feeds::{FeedParams, FeedPartView, FeedRecord, FeedRecords, FeedView};
use node_auth::access::internal_group;
use node_auth::consumer_auth::ConsumerRejection;
use node_base::rfc3339;
use serde_json::value::RawValue;

use super::auth;
use super::body::{HttpRequestBody, JSON};
use super::context::{params, HttpRequestContext};
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::respond::{bad_param, number};

/// Maximum long-poll time. The request's deadline also limits it.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How often a long poll checks whether the node is stopping.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum stored size of the records in one response.
const PAGE_BYTES: u64 = 1 << 20;

/// Decoding can multiply the size of a page.
const RENDERED_BYTES_MAX: usize = 32 << 20;

#[utoipa::path(get, path = "/api/v1/feeds/{topic}", tag = "feeds", operation_id = "getFeed",
    params(("topic" = String, Path, description = "`telemetry` or `changes`")),
    responses((status = 200, description = "The oldest and end offset of each shard's partition", body = FeedView)))]
pub async fn get(context: HttpRequestContext, topic: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let topic = topic_of(&context, &topic)?;
    let shards = ShardMap::new(context.app.backend.shard_count()).shards();
    let requests = shards.map(|shard| {
        context
            .client()
            .feed_page((topic, shard), FeedStart::Oldest, 0, Duration::ZERO)
    });
    let pages = try_join_all(requests).await?;
    let parts = (0..).zip(pages).map(|(shard, page)| FeedPartView {
        shard,
        oldest: page.from,
        end: page.end,
    });
    Ok(HttpResponse::Ok().json(FeedView {
        topic: topic.name().to_owned(),
        parts: parts.collect(),
    }))
}

#[utoipa::path(get, path = "/api/v1/feeds/{topic}/{shard}", tag = "feeds", operation_id = "readFeed",
    params(("topic" = String, Path, description = "`telemetry` or `changes`"), ("shard" = u16, Path, description = "From 0"), FeedParams),
    responses((status = 200, description = "The next records, in order", body = FeedRecords)))]
pub async fn read(context: HttpRequestContext, path: web::Path<(String, String)>) -> Result<HttpResponse, HttpProblem> {
    let (topic, shard) = path.into_inner();
    let topic = topic_of(&context, &topic)?;
    let params: FeedParams = params(&context.request)?;
    let shard = shard_of(&context, &shard)?;
    let after = number("after", params.after.as_deref())?;
    let from = match (after, &params.from) {
        (Some(after), None) => FeedStart::Number(after.saturating_add(1)),
        (Some(_), Some(from)) => return Err(bad_param("from", from, "either `after` or `from`")),
        (None, from) => parse_start(from.as_deref().unwrap_or("oldest"))?,
    };
    let wait = match &params.wait {
        None => Duration::ZERO,
        Some(text) => duration::parse(text).map_err(|_| bad_param("wait", text, "a duration such as 20s"))?,
    };
    let backend = &context.app.backend;
    if !backend.serves_consumers() {
        return Err(HttpProblem::new(
            ProblemKind::NotReady,
            ConsumerRejection::Unavailable.to_string(),
        ));
    }
    let page = tokio::select! {
        biased;
        () = auth::wait_until_invalid(context.principal.caller.clone(), backend.access(), backend.tenants()) => {
            let detail = "the token was revoked or expired, or its tenant was disabled, during the request";
            return Err(HttpProblem::new(ProblemKind::Unauthenticated, detail));
        }
        page = context.client().feed_page((topic, shard), from, PAGE_BYTES, wait.min(WAIT_MAX)) => page?,
        // The shards stop after the listeners, so this read still gets the offsets for the client's next request.
        () = wait_until_stopping(&context.app.stopping), if !wait.is_zero() => {
            context.client().feed_page((topic, shard), from, PAGE_BYTES, Duration::ZERO).await?
        }
    };
    let missed = matches!(from, FeedStart::Number(from) if from < page.oldest);
    if page.from > page.upcoming {
        let detail = format!(
            "there is no such record yet: the next offset is {}; use `from=end` to wait for it",
            page.upcoming
        );
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail).with("parameter", "after"));
    }
    let tenant = context.tenant;
    let rules = context.app.backend.rules();
    let item = |(number, bytes): (u64, &[u8])| {
        let record = DecodedFeedRecord::decode(topic, bytes).ok()?;
        let (_, text) = node_live::record::to_json(shard, tenant, &record, &rules.schemas(tenant).decoders);
        let event = RawValue::from_string(text.to_string()).ok()?;
        Some(FeedRecord { number, event })
    };
    let (mut items, mut next, mut bytes) = (Vec::new(), page.next(), 0);
    for record in page.records().filter_map(item) {
        if bytes > RENDERED_BYTES_MAX {
            next = record.number;
            break;
        }
        bytes += record.event.get().len();
        items.push(record);
    }
    Ok(HttpResponse::Ok().json(FeedRecords {
        items,
        next: next.checked_sub(1),
        oldest: page.oldest,
        end: page.end,
        missed,
    }))
}

async fn wait_until_stopping(stopping: &AtomicBool) {
    while !stopping.load(Ordering::Relaxed) {
        tokio::time::sleep(STOP_CHECK_INTERVAL).await;
    }
}

fn parse_start(text: &str) -> Result<FeedStart, HttpProblem> {
    match text {
        "oldest" => Ok(FeedStart::Oldest),
        "end" => Ok(FeedStart::End),
        text => match rfc3339::parse(text) {
            Some(at) => Ok(FeedStart::Time(at)),
            None => Err(bad_param(
                "from",
                text,
                "`oldest`, `end`, or a timestamp such as 2026-03-01T08:00:00Z",
            )),
        },
    }
}

fn topic_of(context: &HttpRequestContext, name: &str) -> Result<FeedTopic, HttpProblem> {
    if !context.app.backend.has_feeds() {
        let detail = "feeds are disabled: feed.retention is 0s, or a node has not been upgraded yet";
        return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
    }
    let names = FeedTopic::ALL.map(FeedTopic::name).join(" and ");
    FeedTopic::from_name(name).ok_or_else(|| {
        HttpProblem::new(
            ProblemKind::NotFound,
            format!("there is no such feed; the feeds are {names}"),
        )
    })
}

fn shard_of(context: &HttpRequestContext, text: &str) -> Result<ShardId, HttpProblem> {
    let count = context.app.backend.shard_count();
    let shard = text.parse().ok().filter(|shard| *shard < count).map(ShardId);
    shard.ok_or_else(|| {
        let detail = format!("the shards are 0 to {}; there is no shard {text:?}", count - 1);
        HttpProblem::new(ProblemKind::ShardNotFound, detail)
    })
}

#[utoipa::path(get, path = "/api/v1/groups", tag = "feeds", operation_id = "listConsumerGroups",
    responses((status = 200, description = "All consumer groups of the tenant, by name", body = ConsumerGroupListView)))]
pub async fn list_groups(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let groups = context
        .app
        .backend
        .feed_groups(context.tenant, context.remaining())
        .await;
    let groups = groups.map_err(|error| HttpProblem::of_call(error, AccessKind::Read))?;
    let lags = lags(&context, groups.iter().flat_map(|(_, group)| &group.cursors)).await;
    let items = groups
        .into_iter()
        .map(|(key, group)| view(key.name, &group, &lags))
        .collect();
    Ok(HttpResponse::Ok().json(ConsumerGroupListView { items }))
}

#[utoipa::path(get, path = "/api/v1/groups/{name}", tag = "feeds", operation_id = "getConsumerGroup",
    params(("name" = String, Path, description = "Consumer group name")),
    responses((status = 200, description = "The group's offsets and consumer lag", body = GroupView),
        (status = 404, description = "There is no such group")))]
pub async fn get_group(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (key, group) = find(&context, name.into_inner()).await?;
    let lags = lags(&context, group.cursors.iter()).await;
    Ok(HttpResponse::Ok().json(view(key.name, &group, &lags)))
}

#[utoipa::path(post, path = "/api/v1/groups/{name}/cursors", tag = "feeds", operation_id = "moveConsumerGroup",
    params(("name" = String, Path, description = "Consumer group name")), request_body = OffsetResetBody,
    responses((status = 200, description = "The group's new offsets", body = GroupView),
        (status = 409, description = "The group has active Kafka members, or the tenant has too many groups")))]
pub async fn move_group(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let input: OffsetResetBody = body.object(&[JSON])?;
    let key = key(&context, name.into_inner())?;
    if key.is_dot_segment() {
        return Err(HttpProblem::new(
            ProblemKind::BadParameter,
            "a group cannot be named `.` or `..`",
        ));
    }
    let stored = context.app.backend.feed_group(key.clone(), context.remaining());
    let stored = context.finish(stored, AccessKind::Read).await?;
    // Operators may reset an internal group. Only its route, subscription or link creates it, or adds a topic to it.
    let is_internal = internal_group::is_reserved(&key.name);
    if is_internal && stored.is_none() {
        let detail = "the name is reserved for routes, MQTT subscriptions and Event Hubs readers, and none uses it";
        return Err(HttpProblem::new(ProblemKind::GroupNotFound, detail));
    }
    let stored = stored.unwrap_or_default();
    let reads = |topic: &FeedTopic| stored.cursors.keys().any(|(of, _)| of == topic);
    let mut cursors: BTreeMap<FeedPartition, FeedCursor> = BTreeMap::new();
    let mut set = |part, next| cursors.insert(part, FeedCursor::at(next));
    if let Some(to) = &input.to {
        let topics = match &input.topics {
            Some(names) => names
                .iter()
                .map(|name| topic_of(&context, name))
                .collect::<Result<Vec<_>, _>>()?,
            None if stored.cursors.is_empty() => vec![FeedTopic::Telemetry],
            None => FeedTopic::ALL.into_iter().filter(reads).collect(),
        };
        let from = parse_start(to)?;
        let shards = ShardMap::new(context.app.backend.shard_count()).shards();
        let parts: Vec<FeedPartition> = shards
            .flat_map(|shard| topics.iter().map(move |topic| (*topic, shard)))
            .collect();
        let pages = try_join_all(
            parts
                .iter()
                .map(|part| context.client().feed_page(*part, from, 0, Duration::ZERO)),
        )
        .await?;
        parts
            .into_iter()
            .zip(pages)
            .for_each(|(part, page)| drop(set(part, page.from)));
    }
    for (topic, parts) in &input.cursors {
        let topic = topic_of(&context, topic)?;
        for (shard, next) in parts {
            let part = (topic, shard_of(&context, shard)?);
            let page = context
                .client()
                .feed_page(part, FeedStart::Number(*next), 0, Duration::ZERO)
                .await?;
            if *next > page.upcoming {
                let (topic, end) = (topic.name(), page.upcoming);
                let detail = format!("offset {next} is beyond the end of {topic} in shard {shard}, which is {end}");
                return Err(HttpProblem::new(ProblemKind::InvalidBody, detail));
            }
            set(part, *next);
        }
    }
    if cursors.is_empty() {
        return Err(HttpProblem::new(
            ProblemKind::InvalidBody,
            "specify the new offsets with `to` or `cursors`",
        ));
    }
    if is_internal && !stored.cursors.is_empty() {
        if let Some((topic, _)) = cursors.keys().find(|(topic, _)| !reads(topic)) {
            let detail = format!("the group does not read the topic {}", topic.name());
            return Err(HttpProblem::new(ProblemKind::BadParameter, detail));
        }
    }
    require_inactive(&context, &key).await?;
    let moved = context
        .app
        .backend
        .set_group_offsets(key.clone(), Some(cursors), context.remaining())
        .await;
    let moved = moved.map_err(|error| HttpProblem::of_call(error, AccessKind::Write))?;
    moved.map_err(|refused| HttpProblem::new(ProblemKind::ClusterConflict, refused.0))?;
    // Explicit offsets are not recorded, because HTTP consumers commit with them.
    if let Some(to) = &input.to {
        context.audit_change(
            format!("consumer group {}", key.name),
            &serde_json::Value::Null,
            &serde_json::json!({ "to": to }),
        );
    }
    let (key, group) = find(&context, key.name).await?;
    let lags = lags(&context, group.cursors.iter()).await;
    Ok(HttpResponse::Ok().json(view(key.name, &group, &lags)))
}

#[utoipa::path(delete, path = "/api/v1/groups/{name}", tag = "feeds", operation_id = "deleteConsumerGroup",
    params(("name" = String, Path, description = "Consumer group name")),
    responses((status = 204, description = "The group and its offsets are deleted"), (status = 409, description = "A route uses it, or it has active Kafka members"), (status = 404, description = "There is no such group")))]
pub async fn delete_group(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let (key, _) = find(&context, name.into_inner()).await?;
    if let Some(route) = key.name.strip_prefix(internal_group::ROUTE) {
        let definition = (key.tenant, DefinitionKind::Route, route.to_owned());
        if context.app.backend.definitions().get(&definition).is_some() {
            let detail = "the group holds the offsets of a route; reset the group, or delete the route";
            return Err(HttpProblem::new(ProblemKind::ClusterConflict, detail));
        }
    }
    require_inactive(&context, &key).await?;
    let deleted = context
        .app
        .backend
        .set_group_offsets(key.clone(), None, context.remaining())
        .await;
    deleted
        .map(|_| {
            context.audit_change(
                format!("consumer group {}", key.name),
                &serde_json::Value::Null,
                &serde_json::Value::Null,
            )
        })
        .map_err(|error| HttpProblem::of_call(error, AccessKind::Write))?;
    Ok(HttpResponse::NoContent().finish())
}

/// Fails if the group has active members, as Kafka's own requests to reset or delete a group do.
async fn require_inactive(context: &HttpRequestContext, key: &FeedGroupKey) -> Result<(), HttpProblem> {
    let backend = &context.app.backend;
    if backend.level() < Level::ACTIVE_GROUP_CHECK {
        return Ok(());
    }
    let check = backend.check_group_inactive(key.clone(), context.remaining());
    let checked = context.finish(check, AccessKind::Read).await?;
    checked.map_err(|refused| HttpProblem::new(ProblemKind::ClusterConflict, refused.0))
}

pub(super) fn key(context: &HttpRequestContext, name: String) -> Result<FeedGroupKey, HttpProblem> {
    if !(1..=GROUP_NAME_BYTES_MAX).contains(&name.len()) {
        let detail = format!("a group name must have 1 to {GROUP_NAME_BYTES_MAX} bytes");
        return Err(HttpProblem::new(ProblemKind::BadParameter, detail));
    }
    let tenant = context.tenant;
    Ok(FeedGroupKey { tenant, name })
}

async fn find(context: &HttpRequestContext, name: String) -> Result<(FeedGroupKey, FeedGroup), HttpProblem> {
    let key = key(context, name)?;
    let group = context.app.backend.feed_group(key.clone(), context.remaining()).await;
    let group = group.map_err(|error| HttpProblem::of_call(error, AccessKind::Read))?;
    let missing = || {
        HttpProblem::new(
            ProblemKind::GroupNotFound,
            "no consumer group with this name has committed offsets",
        )
    };
    Ok((key, group.ok_or_else(missing)?))
}

/// In records.
pub(super) struct CursorLag {
    pub behind: u64,
    pub expired: u64,
}

/// By partition and offset. The partitions of a shard that did not respond are missing.
pub(super) type CursorLags = BTreeMap<(FeedPartition, u64), CursorLag>;

pub(super) async fn lags<'a>(
    context: &HttpRequestContext,
    cursors: impl Iterator<Item = (&'a FeedPartition, &'a FeedCursor)>,
) -> CursorLags {
    let mut offsets: BTreeMap<FeedPartition, Vec<u64>> = BTreeMap::new();
    cursors.for_each(|(part, cursor)| offsets.entry(*part).or_default().push(cursor.next));
    let has_gaps = context.app.backend.may_have_feed_gaps();
    let requests = offsets.into_iter().map(|(part, offsets)| async move {
        let page = context
            .client()
            .feed_page(part, FeedStart::End, 0, Duration::ZERO)
            .await
            .ok()?;
        let (mut oldest, end) = (page.oldest, page.end);
        if offsets.iter().any(|next| *next < oldest) {
            // Like the read of a consumer, this one also asks the other replicas, which may retain more.
            let page = context
                .client()
                .feed_page(part, FeedStart::Oldest, 0, Duration::ZERO)
                .await;
            oldest = page.map_or(oldest, |page| page.oldest);
        }
        let mut lags = Vec::new();
        for next in offsets {
            let read = |from| context.client().feed_page(part, from, 0, Duration::ZERO);
            let behind = partition_lag((next, end), has_gaps, read).await?;
            let expired = expired_records(next, oldest, has_gaps);
            lags.push(((part, next), CursorLag { behind, expired }));
        }
        Some(lags)
    });
    let lags = futures::future::join_all(requests).await;
    lags.into_iter().flatten().flatten().collect()
}

fn view(name: String, group: &FeedGroup, lags: &CursorLags) -> GroupView {
    let cursor = |(part, cursor): (&FeedPartition, &FeedCursor)| {
        let lag = lags.get(&(*part, cursor.next));
        CursorView {
            topic: part.0.name().to_owned(),
            shard: part.1 .0,
            next: cursor.next,
            behind: lag.map(|lag| lag.behind),
            expired: lag.map(|lag| lag.expired),
        }
    };
    GroupView {
        name,
        at: rfc3339::text(group.at),
        cursors: group.cursors.iter().map(cursor).collect(),
    }
}
