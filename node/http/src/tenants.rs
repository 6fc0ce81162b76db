//! Tenant API for cluster operators: create, list and update. Tenants cannot be deleted.

use std::collections::BTreeMap;

use actix_web::http::header::ETAG;
use actix_web::{web, HttpResponse, HttpResponseBuilder};
use actors::id::TenantId;
use actors::time::Timestamp;
use cluster::catalog::{QuotaSettings, TenantChange, TenantRecord, TenantSettings};
use cluster::quota::TenantUsage;
use node_base::rfc3339;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::body::{HttpRequestBody, JSON, MERGE_PATCH};
use super::context::HttpRequestContext;
use super::etag::{self, IfMatchHeader};
use super::membership::admin;
use super::problem::{HttpProblem, ProblemKind};

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewTenant {
    /// 1 to 32 of the characters `a-z`, `0-9` and `-`, starting with a letter. Immutable.
    name: String,
    /// Host names that the tenant's devices connect to. At most 16; each must be unique across tenants.
    #[serde(default)]
    hosts: Vec<String>,
    /// ID scope for device self-registration: 1 to 64 letters, digits and `-`. Requires a host.
    #[serde(default)]
    id_scope: Option<String>,
    #[serde(default)]
    quota: QuotaPatch,
}

/// Cluster-wide quotas. Each is 1 to 1,000,000,000, or null for unlimited.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaPatch {
    /// Registered devices.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<u64>)]
    devices: Option<Option<u64>>,
    /// MQTT connections of the tenant's devices.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<u64>)]
    connections: Option<Option<u64>>,
    /// Device messages per second: MQTT publishes and HTTP telemetry messages.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<u64>)]
    messages_per_sec: Option<Option<u64>>,
}

impl From<QuotaPatch> for QuotaSettings {
    fn from(patch: QuotaPatch) -> Self {
        Self {
            devices: patch.devices,
            connections: patch.connections,
            messages_per_sec: patch.messages_per_sec,
        }
    }
}

/// Changes to a tenant. Omitted fields are unchanged.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantPatch {
    #[serde(default)]
    hosts: Option<Vec<String>>,
    /// Null removes the ID scope.
    #[serde(default, deserialize_with = "given")]
    #[schema(value_type = Option<String>)]
    id_scope: Option<Option<String>>,
    /// `false` disconnects the tenant's devices and rejects its devices and tokens.
    #[serde(default)]
    enabled: Option<bool>,
    /// Omitted quotas are unchanged.
    #[serde(default)]
    quota: QuotaPatch,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct QuotaView {
    pub devices: Option<u64>,
    pub connections: Option<u64>,
    pub messages_per_sec: Option<u64>,
}

/// Current cluster-wide usage of a tenant.
#[derive(Debug, Serialize, ToSchema)]
pub struct UseView {
    pub devices: u64,
    pub connections: u64,
    /// Averaged over about one second.
    pub messages_per_sec: f64,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct TenantView {
    pub name: String,
    /// Numeric id; never reused.
    pub id: u32,
    pub enabled: bool,
    pub hosts: Vec<String>,
    pub id_scope: Option<String>,
    pub quota: QuotaView,
    #[serde(rename = "use")]
    pub used: UseView,
    /// Use in `If-Match`, enclosed in quotes.
    pub etag: String,
    /// Null for the built-in tenant `default`.
    pub created_at: Option<String>,
    pub updated_at: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct TenantList {
    /// Sorted by name.
    pub items: Vec<TenantView>,
}

/// Distinguishes an explicit `null` from an omitted field.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}

impl TenantView {
    fn new(tenant: &TenantRecord, uses: &BTreeMap<TenantId, TenantUsage>) -> Self {
        let used = uses.get(&tenant.id).copied().unwrap_or_default();
        let at = |time: Timestamp| (time.0 > 0).then(|| rfc3339::text(time));
        Self {
            name: tenant.name.clone(),
            id: tenant.id.0,
            enabled: tenant.enabled,
            hosts: tenant.hosts.clone(),
            id_scope: tenant.id_scope.clone(),
            quota: QuotaView {
                devices: tenant.quota.devices,
                connections: tenant.quota.connections,
                messages_per_sec: tenant.quota.messages_per_sec,
            },
            used: UseView {
                devices: used.devices,
                connections: used.connections,
                messages_per_sec: (used.messages_per_sec * 10.0).round() / 10.0,
            },
            etag: tenant.version.to_string(),
            created_at: at(tenant.created),
            updated_at: at(tenant.updated),
        }
    }
}

#[utoipa::path(get, path = "/api/v1/tenants", tag = "tenants", operation_id = "listTenants",
    responses((status = 200, description = "All tenants known to this node", body = TenantList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let tenants = context.app.backend.tenants().borrow().clone();
    let uses = context.app.backend.tenant_usage().await;
    let items = tenants.all().map(|tenant| TenantView::new(tenant, &uses)).collect();
    Ok(HttpResponse::Ok().json(TenantList { items }))
}

#[utoipa::path(post, path = "/api/v1/tenants", tag = "tenants", operation_id = "createTenant", request_body = NewTenant,
    responses((status = 201, description = "The created tenant; it propagates to the other nodes asynchronously", body = TenantView),
        (status = 409, description = "The name, a host name or the ID scope is already in use, or the limit of 1,000 tenants is reached")))]
pub async fn create(context: HttpRequestContext, body: HttpRequestBody) -> Result<HttpResponse, HttpProblem> {
    let new: NewTenant = body.object(&[JSON])?;
    let change = TenantChange::Create {
        name: new.name,
        settings: TenantSettings {
            hosts: Some(to_lowercase(new.hosts)),
            id_scope: Some(new.id_scope),
            enabled: None,
            quota: new.quota.into(),
        },
        // Set by the catalog leader.
        at: Timestamp(0),
    };
    let tenant = admin(&context, change).await?;
    let location = format!("/api/v1/tenants/{}", tenant.name);
    Ok(tenant_response(
        &context,
        HttpResponse::Created().insert_header(("Location", location)),
        &tenant,
    )
    .await)
}

#[utoipa::path(get, path = "/api/v1/tenants/{name}", tag = "tenants", operation_id = "getTenant",
    params(("name" = String, Path, description = "Tenant name")),
    responses((status = 200, description = "The tenant as known to this node", body = TenantView)))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let tenants = context.app.backend.tenants().borrow().clone();
    let missing = || HttpProblem::new(ProblemKind::TenantNotFound, format!("there is no tenant {name:?}"));
    let tenant = tenants.by_name(&name).ok_or_else(missing)?;
    Ok(tenant_response(&context, &mut HttpResponse::Ok(), tenant).await)
}

#[utoipa::path(patch, path = "/api/v1/tenants/{name}", tag = "tenants", operation_id = "patchTenant",
    params(("name" = String, Path, description = "Tenant name"),
        ("If-Match" = Option<String>, Header, description = "The etag the tenant must have")),
    request_body(content((TenantPatch = "application/merge-patch+json"), (TenantPatch = "application/json"))),
    responses((status = 200, description = "The updated tenant", body = TenantView),
        (status = 409, description = "A host name or the ID scope belongs to another tenant"),
        (status = 412, description = "The precondition failed")))]
pub async fn patch(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let patch: TenantPatch = body.object(&[MERGE_PATCH, JSON])?;
    let change = TenantChange::Set {
        name: name.into_inner(),
        settings: TenantSettings {
            hosts: patch.hosts.map(to_lowercase),
            id_scope: patch.id_scope,
            enabled: patch.enabled,
            quota: patch.quota.into(),
        },
        if_version: match etag::if_match(context.headers())? {
            IfMatchHeader::Version(version) => Some(version),
            IfMatchHeader::Absent | IfMatchHeader::Any => None,
        },
        at: Timestamp(0),
    };
    let tenant = admin(&context, change).await?;
    Ok(tenant_response(&context, &mut HttpResponse::Ok(), &tenant).await)
}

async fn tenant_response(
    context: &HttpRequestContext,
    response: &mut HttpResponseBuilder,
    tenant: &TenantRecord,
) -> HttpResponse {
    let uses = context.app.backend.tenant_usage().await;
    response
        .insert_header((ETAG, etag::text(tenant.version)))
        .json(TenantView::new(tenant, &uses))
}

fn to_lowercase(hosts: Vec<String>) -> Vec<String> {
    hosts.iter().map(|host| host.to_ascii_lowercase()).collect()
}
