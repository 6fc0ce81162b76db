//! Shared access policy endpoints: create, list, show, rotate and delete the policies of the request's tenant.
//!
//! Keys are returned when a policy is created or a key is rotated, and otherwise only on an explicit request, which is
//! audited.

use actix_web::http::header::{HeaderValue, CACHE_CONTROL};
use actix_web::{web, HttpResponse, HttpResponseBuilder};
use actors::device::SecretKey;
use actors::time::Timestamp;
use base64::Engine as _;
use cluster::admin::{AdminRequest, ReadPolicy, StoredPolicy};
use cluster::catalog::policy::WhichKey;
use cluster::catalog::{AccessPolicy, PolicyChange};
use node_api::credentials::{RotateBody, RotatedKey};
use node_api::policies::{NewPolicy, PolicyList, PolicySecrets, PolicyView};
use node_auth::access::permission::{Permission, Permissions};
use node_auth::access::right::{permitted, Right};
use node_base::rfc3339;

use super::body::{HttpRequestBody, JSON};
use super::context::HttpRequestContext;
use super::credentials::{key, new_key};
use super::membership::admin;
use super::problem::{HttpProblem, ProblemKind};

#[utoipa::path(put, path = "/api/v1/policies/{name}", tag = "access", operation_id = "createPolicy",
    params(("name" = String, Path, description = "1 to 64 letters, digits and -._")),
    request_body(content = NewPolicy, description = "May be empty for a well-known name"),
    responses((status = 201, description = "The new policy, including its keys", body = PolicyView),
        (status = 409, description = "A policy with this name exists, or the limit on policies is reached")))]
pub async fn create(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let name = name.into_inner();
    let new: NewPolicy = if body.bytes.is_empty() {
        NewPolicy::default()
    } else {
        body.object(&[JSON])?
    };
    let rights = rights(&new.rights, &name)?;
    require_rights(&context, &rights)?;
    let policy = AccessPolicy {
        primary: key(new.primary_key, "primary_key")?,
        secondary: key(new.secondary_key, "secondary_key")?,
        rights,
        // The leader sets these fields.
        created: Timestamp(0),
        updated: Timestamp(0),
        created_by: String::new(),
    };
    let change = PolicyChange::Create {
        tenant: context.tenant,
        name: name.clone(),
        policy: Box::new(policy),
    };
    respond_with_keys(&context, &name, HttpResponse::Created(), change).await
}

#[utoipa::path(get, path = "/api/v1/policies", tag = "access", operation_id = "listPolicies",
    responses((status = 200, description = "This node's view of the policies, without keys", body = PolicyList)))]
pub async fn list(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let access = context.app.backend.access().borrow().clone();
    let policies = access.policies_of(context.tenant);
    let items = policies.map(|(name, policy)| view(name, policy)).collect();
    Ok(HttpResponse::Ok().json(PolicyList { items }))
}

#[utoipa::path(get, path = "/api/v1/policies/{name}", tag = "access", operation_id = "getPolicy",
    params(("name" = String, Path, description = "Policy name")),
    responses((status = 200, description = "This node's view of the policy, without keys", body = PolicyView)))]
pub async fn get(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let name = name.into_inner();
    let access = context.app.backend.access().borrow().clone();
    let policy = access.policy(context.tenant, &name).ok_or_else(|| not_found(&name))?;
    Ok(HttpResponse::Ok().json(view(&name, policy)))
}

#[utoipa::path(get, path = "/api/v1/policies/{name}/keys", tag = "access", operation_id = "getPolicyKeys",
    params(("name" = String, Path, description = "Policy name")),
    responses((status = 200, description = "The policy with its keys. The request is recorded in the audit log", body = PolicyView)))]
pub async fn keys(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let name = name.into_inner();
    require_policy_rights(&context, &name)?;
    let request = ReadPolicy {
        tenant: context.tenant,
        name: name.clone(),
    };
    respond_with_keys(&context, &name, HttpResponse::Ok(), request).await
}

#[utoipa::path(post, path = "/api/v1/policies/{name}/rotate", tag = "access", operation_id = "rotatePolicyKey",
    params(("name" = String, Path, description = "Policy name")),
    request_body(content = RotateBody),
    responses((status = 200, description = "The key is replaced; the other key is unchanged", body = PolicyView)))]
pub async fn rotate(
    context: HttpRequestContext,
    name: web::Path<String>,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let name = name.into_inner();
    let body: RotateBody = body.object(&[JSON])?;
    require_policy_rights(&context, &name)?;
    let change = PolicyChange::Renew {
        tenant: context.tenant,
        name: name.clone(),
        which: match body.which {
            RotatedKey::Primary => WhichKey::Primary,
            RotatedKey::Secondary => WhichKey::Secondary,
        },
        former: None,
        key: new_key()?,
        at: Timestamp(0),
    };
    respond_with_keys(&context, &name, HttpResponse::Ok(), change).await
}

#[utoipa::path(delete, path = "/api/v1/policies/{name}", tag = "access", operation_id = "deletePolicy",
    params(("name" = String, Path, description = "Policy name")),
    responses((status = 204, description = "Each node rejects the policy's signatures as soon as it has applied the deletion")))]
pub async fn delete(context: HttpRequestContext, name: web::Path<String>) -> Result<HttpResponse, HttpProblem> {
    let change = PolicyChange::Delete {
        tenant: context.tenant,
        name: name.into_inner(),
    };
    admin(&context, change).await?;
    Ok(HttpResponse::NoContent().finish())
}

async fn respond_with_keys(
    context: &HttpRequestContext,
    name: &str,
    mut response: HttpResponseBuilder,
    request: impl AdminRequest<Response = StoredPolicy>,
) -> Result<HttpResponse, HttpProblem> {
    // `None` means that the policy was deleted concurrently.
    let policy = admin(context, request).await?.ok_or_else(|| not_found(name))?;
    // Check again, because the leader's version of the policy may differ from this node's.
    require_rights(context, &policy.rights)?;
    Ok(response
        .insert_header((CACHE_CONTROL, HeaderValue::from_static("no-store")))
        .json(PolicyView {
            secrets: Some(secrets(context, name, &policy)),
            ..view(name, &policy)
        }))
}

fn view(name: &str, policy: &AccessPolicy) -> PolicyView {
    let permissions = permitted(&policy.rights).names();
    PolicyView {
        name: name.to_owned(),
        rights: policy.rights.clone(),
        permissions: permissions.into_iter().map(str::to_owned).collect(),
        created_at: rfc3339::text(policy.created),
        created_by: policy.created_by.clone(),
        updated_at: rfc3339::text(policy.updated),
        secrets: None,
    }
}

fn secrets(context: &HttpRequestContext, name: &str, policy: &AccessPolicy) -> PolicySecrets {
    let text = |key: &SecretKey| base64::engine::general_purpose::STANDARD.encode(&key.0);
    let host = host_name(context);
    let string = |key: &SecretKey| {
        let host = host.as_deref()?;
        Some(format!(
            "HostName={host};SharedAccessKeyName={name};SharedAccessKey={}",
            text(key)
        ))
    };
    let event_hub = host.as_deref().map(|host| {
        // Event Hubs SDKs support only their default port.
        let (host, key) = (host.split(':').next().unwrap_or(host), text(&policy.primary));
        format!("Endpoint=sb://{host}/;SharedAccessKeyName={name};SharedAccessKey={key};EntityPath=telemetry")
    });
    PolicySecrets {
        event_hub_connection_string: event_hub,
        primary_key: text(&policy.primary),
        secondary_key: text(&policy.secondary),
        connection_string: string(&policy.primary),
        secondary_connection_string: string(&policy.secondary),
    }
}

/// Returns the host name of the tenant's hub or, if any name is accepted, `localhost` with the HTTPS port.
fn host_name(context: &HttpRequestContext) -> Option<String> {
    let config = &context.app.config;
    let tenants = context.app.backend.tenants().borrow().clone();
    config.hub.host_for_tenant(context.tenant, &tenants).or_else(|| {
        let is_ours = config.hub.tenant_for_host("localhost", &tenants) == Some(context.tenant);
        let tls = config.tls.as_ref().filter(|_| is_ours)?;
        Some(format!("localhost:{}", tls.listen.port()))
    })
}

/// Returns the given rights, or the defaults for a well-known policy name.
fn rights(requested: &[String], policy: &str) -> Result<Vec<String>, HttpProblem> {
    let invalid = |reason: String| Err(HttpProblem::new(ProblemKind::InvalidBody, reason).with("field", "rights"));
    let names = || Right::ALL.map(Right::name).join(", ");
    if requested.is_empty() {
        return match Right::for_default_policy(policy) {
            Some(rights) => Ok(rights.iter().map(|right| right.name().to_owned()).collect()),
            None => invalid(format!("specify the rights of {policy}; valid rights are {}", names())),
        };
    }
    let mut rights: Vec<String> = Vec::new();
    for name in requested {
        let Some(right) = Right::parse(name) else {
            return invalid(format!("there is no right {name:?}; valid rights are {}", names()));
        };
        if !rights.iter().any(|known| known == right.name()) {
            rights.push(right.name().to_owned());
        }
    }
    Ok(rights)
}

/// Prevents privilege escalation: the caller must have every permission that the policy grants.
fn require_rights(context: &HttpRequestContext, rights: &[String]) -> Result<(), HttpProblem> {
    let can_connect_devices = rights.iter().any(|right| right == Right::DeviceConnect.name());
    // Acting as any device is equivalent to reading all device keys.
    let implied = Permissions::of(if can_connect_devices {
        &[Permission::CredentialsManage]
    } else {
        &[]
    });
    let needed = permitted(rights).with(implied);
    let lacking = needed.without(context.principal.permissions).names();
    if lacking.is_empty() {
        return Ok(());
    }
    let detail = format!(
        "the policy has permissions that your token lacks: {}",
        lacking.join(", ")
    );
    Err(HttpProblem::new(ProblemKind::Forbidden, detail).with("permission", lacking[0]))
}

/// Like [`require_rights`], for this node's copy of a policy. The leader decides whether the policy exists.
fn require_policy_rights(context: &HttpRequestContext, name: &str) -> Result<(), HttpProblem> {
    let access = context.app.backend.access().borrow().clone();
    let policy = access.policy(context.tenant, name);
    policy.map_or(Ok(()), |policy| require_rights(context, &policy.rights))
}

fn not_found(name: &str) -> HttpProblem {
    let detail = format!("there is no policy {name:?}; `holdfast policy list` shows them");
    HttpProblem::new(ProblemKind::PolicyNotFound, detail)
}
