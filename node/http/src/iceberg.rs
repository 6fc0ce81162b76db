//! A read-only Iceberg REST catalog over the archive, with one namespace per tenant.
//!
//! It serves only metadata. Readers access the files with their own credentials for the store.

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderValue, CONTENT_TYPE};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{web, Error, HttpRequest, HttpResponse};
use actors::id::TenantId;
use serde::Deserialize;
use serde_json::json;

use super::archive::service;
use super::context::{params, HttpRequestContext};
use super::middleware::OtherDialect;
use super::problem::{HttpProblem, ProblemKind};
use super::stale_catalog;

const JSON: &str = "application/json";
/// Clients that know this list refuse writes and views themselves.
const ENDPOINTS: [&str; 6] = [
    "GET /v1/{prefix}/namespaces",
    "GET /v1/{prefix}/namespaces/{namespace}",
    "HEAD /v1/{prefix}/namespaces/{namespace}",
    "GET /v1/{prefix}/namespaces/{namespace}/tables",
    "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "HEAD /v1/{prefix}/namespaces/{namespace}/tables/{table}",
];

type CatalogResponse = Result<HttpResponse, HttpProblem>;

#[derive(Deserialize)]
struct NamespaceListParams {
    #[serde(default)]
    parent: String,
}

pub async fn config() -> HttpResponse {
    HttpResponse::Ok().json(json!({ "defaults": {}, "overrides": {}, "endpoints": ENDPOINTS }))
}

pub async fn list_namespaces(context: HttpRequestContext) -> CatalogResponse {
    let NamespaceListParams { parent } = params(&context.request)?;
    if !parent.is_empty() {
        // Namespaces are not nested.
        find_tenant(&context, &parent)?;
        return Ok(HttpResponse::Ok().json(json!({ "namespaces": [] })));
    }
    let tenants = context.app.backend.tenants().borrow().clone();
    let visible = tenants.all().filter(|tenant| is_visible(&context, tenant.id));
    let namespaces: Vec<_> = visible.map(|tenant| [&tenant.name]).collect();
    Ok(HttpResponse::Ok().json(json!({ "namespaces": namespaces })))
}

pub async fn get_namespace(context: HttpRequestContext, namespace: web::Path<String>) -> CatalogResponse {
    find_tenant(&context, &namespace)?;
    Ok(HttpResponse::Ok().json(json!({ "namespace": [*namespace], "properties": {} })))
}

pub async fn namespace_exists(context: HttpRequestContext, namespace: web::Path<String>) -> CatalogResponse {
    find_tenant(&context, &namespace)?;
    Ok(HttpResponse::NoContent().finish())
}

pub async fn list_tables(context: HttpRequestContext, namespace: web::Path<String>) -> CatalogResponse {
    let names = table_names(&context, &namespace).await?;
    let identifiers = names
        .iter()
        .map(|name| json!({ "namespace": [*namespace], "name": name }));
    Ok(HttpResponse::Ok().json(json!({ "identifiers": identifiers.collect::<Vec<_>>() })))
}

pub async fn get_table(context: HttpRequestContext, path: web::Path<(String, String)>) -> CatalogResponse {
    let (namespace, name) = &*path;
    let tenant = find_tenant(&context, namespace)?;
    let table = service(&context)?.iceberg_table(tenant, name);
    let (location, metadata) = context.until_abandoned(table).await??;
    let metadata: serde_json::Value = serde_json::from_str(&metadata).map_err(|error| {
        let detail = format!("failed to parse {location}: {error}; delete the file to have it written again");
        HttpProblem::new(ProblemKind::ArchiveUnavailable, detail)
    })?;
    Ok(HttpResponse::Ok().json(json!({ "metadata-location": location, "metadata": metadata, "config": {} })))
}

pub async fn table_exists(context: HttpRequestContext, path: web::Path<(String, String)>) -> CatalogResponse {
    let (namespace, name) = &*path;
    if table_names(&context, namespace).await?.contains(name) {
        Ok(HttpResponse::NoContent().finish())
    } else {
        Err(HttpProblem::new(
            ProblemKind::NotFound,
            format!("the archive has no table {name}"),
        ))
    }
}

/// Handles the paths that have no route.
pub async fn unsupported(request: HttpRequest) -> CatalogResponse {
    let kind = match *request.method() {
        Method::GET | Method::HEAD => ProblemKind::NotFound,
        _ => ProblemKind::MethodNotAllowed,
    };
    Err(HttpProblem::new(
        kind,
        format!("{} {} is not supported", request.method(), request.path()),
    ))
}

/// Converts problem documents to Iceberg's error format, and keeps their headers.
pub async fn convert_errors(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let mut response = next.call(request).await?.map_into_boxed_body();
    let problem = response.response().extensions().get::<HttpProblem>().cloned();
    let Some(HttpProblem { kind, mut detail, .. }) = problem else {
        return Ok(response);
    };
    let status = response.status();
    let (status, exception) = match status.as_u16() {
        401 => (status, "NotAuthorizedException"),
        403 => (status, "ForbiddenException"),
        404 if kind == ProblemKind::TenantNotFound => (status, "NoSuchNamespaceException"),
        404 => (status, "NoSuchTableException"),
        405 => {
            detail = format!("the catalog is read-only: {detail}");
            (StatusCode::NOT_ACCEPTABLE, "UnsupportedOperationException")
        }
        // Clients report 409 as "already exists".
        409 => (StatusCode::BAD_REQUEST, "BadRequestException"),
        429 | 503 | 504 => (status, "ServiceUnavailableException"),
        500.. => (status, "ServiceFailureException"),
        _ => (status, "BadRequestException"),
    };
    let body = json!({ "error": { "message": detail, "type": exception, "code": status.as_u16() } });
    response.response_mut().extensions_mut().insert(OtherDialect);
    Ok(response.map_body(|head, _| {
        head.status = status;
        head.headers.insert(CONTENT_TYPE, HeaderValue::from_static(JSON));
        BoxBody::new(body.to_string())
    }))
}

async fn table_names(context: &HttpRequestContext, namespace: &str) -> Result<Vec<String>, HttpProblem> {
    let tenant = find_tenant(context, namespace)?;
    Ok(context
        .until_abandoned(service(context)?.iceberg_tables(tenant))
        .await??)
}

/// A cluster token sees every tenant, unless the request selects one.
fn is_visible(context: &HttpRequestContext, tenant: TenantId) -> bool {
    context
        .principal
        .selected_tenant
        .is_none_or(|selected| selected == tenant)
}

/// The error does not reveal whether another tenant has this name.
fn find_tenant(context: &HttpRequestContext, namespace: &str) -> Result<TenantId, HttpProblem> {
    let tenants = context.app.backend.tenants().borrow().clone();
    match tenants.by_name(namespace) {
        Some(tenant) if is_visible(context, tenant.id) => Ok(tenant.id),
        _ if !context.app.backend.caught_up() => Err(stale_catalog::not_current()),
        _ => Err(HttpProblem::new(
            ProblemKind::TenantNotFound,
            format!("namespace {namespace:?} does not exist"),
        )),
    }
}
