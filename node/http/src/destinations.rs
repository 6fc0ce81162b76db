//! Destinations of rules and routes: their state, and test notifications.

use std::collections::BTreeSet;
use std::sync::Arc;

use actix_web::{web, HttpResponse};
use actors::id::{ShardId, TenantId};
use actors::level::Level;
use cluster::catalog::DefinitionKind;
use cluster::requests::delivery_errors::ListDeliveryErrors;
use futures::{stream, StreamExt as _};
use node_api::destinations::{
    DestinationFailureList, DestinationFailureView, DestinationList, DestinationTestResult, DestinationView,
};
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_config::destinations::{Destination, Destinations};
use node_routes::definition::{self, ParsedRoute, RouteOffsetMetadata};
use serde_json::json;
use tokio::time::timeout;

use super::context::HttpRequestContext;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

/// Number of tenants whose routes are read concurrently.
const CONCURRENT_TENANTS: usize = 8;

#[utoipa::path(get, path = "/api/v1/destinations", tag = "alarms", operation_id = "listDestinations",
    responses((status = 200, description = "The destinations that the tenant may use", body = DestinationList)))]
pub async fn list(context: HttpRequestContext) -> HttpResponse {
    let failures = failures(&context, Some(context.tenant)).await;
    let view = |(name, destination): (String, Arc<Destination>)| {
        let failure = failures.items.iter().find(|failure| failure.destination == name);
        DestinationView {
            kind: destination.target.kind().to_owned(),
            format: destination.format.map(|format| format.name().to_owned()),
            state: match (failure, failures.complete) {
                (Some(_), _) => "failing",
                (None, true) => "ok",
                (None, false) => "unknown",
            }
            .to_owned(),
            last_error: failure.map(|failure| failure.error.clone()),
            name,
        }
    };
    let items = of_tenant(&context).into_iter().map(view).collect();
    HttpResponse::Ok().json(DestinationList { items })
}

#[utoipa::path(get, path = "/api/v1/cluster/destination-failures", tag = "cluster",
    operation_id = "listDestinationFailures",
    responses((status = 200, description = "Failing destinations of all tenants", body = DestinationFailureList)))]
pub async fn list_failures(context: HttpRequestContext) -> HttpResponse {
    HttpResponse::Ok().json(failures(&context, None).await)
}

#[utoipa::path(post, path = "/api/v1/destinations/{name}/test", tag = "alarms", operation_id = "testDestination",
    params(("name" = String, Path, description = "Destination")),
    responses((status = 200, description = "The result of one attempt", body = DestinationTestResult),
        (status = 404, description = "The tenant has no such destination")))]
pub async fn test(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let name = name.into_inner();
    let destination = of_tenant(&context).remove(&name).ok_or_else(|| {
        let detail = format!("the tenant has no destination {name:?}; `holdfast destination list` shows them");
        HttpProblem::new(ProblemKind::DestinationNotFound, detail)
    })?;
    let send = context.app.config.destination_test;
    let send =
        send.ok_or_else(|| HttpProblem::new(ProblemKind::Internal, "this node cannot send test notifications"))?;
    // Audit before the attempt, because the client may disconnect during it.
    let record = AuditDetails {
        object: format!("destination {name}"),
        before: String::new(),
        after: json!({ "test_notification": true }).to_string(),
    };
    let kind = (context.tenant, cluster::audit::AuditRecordKind::Changed);
    context.app.config.audit.note(kind, context.actor(), record, now());
    let (backend, limit) = (context.app.backend.clone(), context.remaining());
    let error = match timeout(limit, send(backend, context.tenant, destination)).await {
        Ok(sent) => sent.err(),
        Err(_) => Some(format!("no response within {:.1} s", limit.as_secs_f64())),
    };
    Ok(HttpResponse::Ok().json(DestinationTestResult {
        destination: name,
        node: context.app.backend.node(),
        delivered: error.is_none(),
        error,
    }))
}

fn tenant_name(context: &HttpRequestContext, tenant: TenantId) -> String {
    let tenants = context.app.backend.tenants().borrow().clone();
    tenants.get(tenant).map_or("", |tenant| &tenant.name).to_owned()
}

fn of_tenant(context: &HttpRequestContext) -> Destinations {
    let (tenant, mut all) = (
        tenant_name(context, context.tenant),
        (*context.app.live.destinations()).clone(),
    );
    all.retain(|_, destination| destination.allows_tenant(&tenant));
    all
}

/// Returns the failing destinations of one tenant, or of all.
async fn failures(context: &HttpRequestContext, only: Option<TenantId>) -> DestinationFailureList {
    let definitions = context.app.backend.definitions();
    let tenants = definitions.all(DefinitionKind::Route).map(|(key, _)| key.0);
    let tenants: BTreeSet<TenantId> = tenants.filter(|id| only.is_none_or(|only| only == *id)).collect();
    let of_routes = stream::iter(tenants).map(|tenant| route_failures(context, tenant));
    let of_routes = of_routes.buffered(CONCURRENT_TENANTS).collect::<Vec<_>>();
    let (of_rules, mut parts) = futures::join!(notification_failures(context, only), of_routes);
    parts.insert(0, of_rules);
    DestinationFailureList {
        complete: parts.iter().all(Option::is_some),
        items: parts.into_iter().flatten().flatten().collect(),
    }
}

/// Returns `None` if the node that sends notifications did not respond.
async fn notification_failures(
    context: &HttpRequestContext,
    only: Option<TenantId>,
) -> Option<Vec<DestinationFailureView>> {
    let backend = &context.app.backend;
    let sender = backend.leader(ShardId::CATALOG);
    let sender = sender.filter(|_| backend.level() >= Level::DEAD_LETTERS)?;
    let errors = context.ask(sender, ListDeliveryErrors(only)).await.ok()?;
    let failures = errors
        .0
        .into_iter()
        .map(|((tenant, to), error)| DestinationFailureView {
            tenant: tenant_name(context, tenant),
            destination: to.rsplit('/').next().unwrap_or_default().to_owned(),
            route: None,
            error,
        });
    Some(failures.collect())
}

/// Returns `None` if a shard did not respond.
async fn route_failures(context: &HttpRequestContext, tenant: TenantId) -> Option<Vec<DestinationFailureView>> {
    let backend = &context.app.backend;
    let definitions = backend.definitions();
    let routes: Vec<_> = definitions.list::<ParsedRoute>(tenant).collect();
    // Listing the tenant's groups would ask every shard.
    let reads = routes
        .iter()
        .map(|stored| backend.feed_group(definition::group(tenant, &stored.name), context.remaining()));
    let groups = context
        .finish(futures::future::try_join_all(reads), AccessKind::Read)
        .await
        .ok()?;
    let failures = routes.into_iter().zip(groups).filter_map(|(stored, group)| {
        let mut cursors = group?.cursors.into_values();
        let error = cursors.find_map(|cursor| RouteOffsetMetadata::read(&cursor.metadata).told.error)?;
        Some(DestinationFailureView {
            tenant: tenant_name(context, tenant),
            destination: stored.read_or_skip()?.definition.to,
            route: Some(stored.name),
            error,
        })
    });
    Some(failures.collect())
}
