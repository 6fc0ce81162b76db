//! API tokens of people and programs: made, listed, revoked.
//!
//! A token is made for the tenant that the request is about, if it says so, and otherwise for the
//! cluster. The secret is made here and only its hash leaves this node; nobody can show the token again.

use actix_web::{web, HttpResponse};
use actors::id::TenantId;
use actors::time::Timestamp;
use cluster::admin::{AddApiToken, ApiTokenAdded, RevokeApiToken};
use cluster::catalog::access::{self, ApiToken};
use cluster::catalog::Tenants;
use node_base::access::permission::{Permission, Permissions, Role};
use node_base::chance;
use node_base::clock::now;
use node_base::stamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::auth::Who;
use super::body::{Body, JSON};
use super::context::Context;
use super::membership::admin;
use super::problem::{Kind, Problem};

/// How long a token lives whose maker does not say.
const LIFE_SECS: u64 = 90 * 24 * 3_600;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewApiToken {
    /// What people call it: 1 to 64 printable ASCII characters.
    name: String,
    /// `owner`, `operator`, `developer` or `viewer`. `auditor` is the same as `viewer`, and is the name in responses.
    #[serde(deserialize_with = "stored_role_name")]
    role: String,
    /// Permissions that it is narrowed to, such as `devices:read`. Default: all of its role.
    #[serde(default)]
    scopes: Vec<String>,
    /// How long it is valid, 60 to 31622400 seconds. Default 7776000 (90 days).
    #[serde(default)]
    ttl_secs: Option<u64>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ApiTokenView {
    pub id: String,
    pub name: String,
    /// Name of the only tenant it is good for; null: the cluster's own.
    pub tenant: Option<String>,
    pub role: String,
    /// As it was made; empty: not narrowed.
    pub scopes: Vec<String>,
    /// What it permits.
    pub permissions: Vec<String>,
    /// `valid` or `expired`.
    pub state: &'static str,
    pub created_at: String,
    /// Id of the token that made it; `config`: the one of the configuration.
    pub created_by: String,
    pub expires_at: String,
    /// Shown once, when it is made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub struct ApiTokenList {
    pub items: Vec<ApiTokenView>,
}

#[utoipa::path(post, path = "/api/v1/tokens", tag = "access", operation_id = "createToken", request_body = NewApiToken,
    responses((status = 201, description = "The token, good for the tenant that is meant, or the cluster's own; it cannot be shown again", body = ApiTokenView),
        (status = 409, description = "As many tokens are valid as there may be")))]
pub async fn create(context: Context, body: Body) -> Result<HttpResponse, Problem> {
    let new: NewApiToken = body.object(&[JSON])?;
    check(&new, context.principal.chosen)?;
    may_hand_out(&context, &new)?;
    let (id, secret) = (chance::hex(access::ID_BYTES)?, chance::hex(access::SECRET_BYTES)?);
    let ask = AddApiToken {
        id: id.clone(),
        life_ms: new.ttl_secs.unwrap_or(LIFE_SECS).saturating_mul(1_000),
        token: ApiToken {
            hash: access::hash(&secret),
            name: new.name,
            tenant: context.principal.chosen,
            role: new.role,
            scopes: new.scopes,
            // Both are the leader's to say.
            created: Timestamp(0),
            expires: Timestamp(0),
            created_by: match &context.principal.who {
                Who::Token { id, .. } => id.clone(),
                Who::Policy { vouched, .. } => format!("policy:{}", vouched.policy),
                Who::Device { id, .. } => format!("device:{id}"),
                Who::Config | Who::Join => "config".to_owned(),
            },
        },
    };
    let ApiTokenAdded { token } = admin(&context, ask).await?;
    Ok(HttpResponse::Created().json(ApiTokenView {
        token: Some(access::compose(&id, &secret)),
        ..view(&id, &token, &context)
    }))
}

#[utoipa::path(get, path = "/api/v1/tokens", tag = "access", operation_id = "listTokens",
    responses((status = 200, description = "Without the tokens themselves, as this node knows them: of the tenant that is meant, or of all", body = ApiTokenList)))]
pub async fn list(context: Context) -> Result<HttpResponse, Problem> {
    let access = context.app.backend.access().borrow().clone();
    let chosen = context.principal.chosen;
    let mine = |token: &ApiToken| chosen.is_none() || token.tenant == chosen;
    let mine = access.tokens.iter().filter(|(_, token)| mine(token));
    let items = mine.map(|(id, token)| view(id, token, &context)).collect();
    Ok(HttpResponse::Ok().json(ApiTokenList { items }))
}

#[utoipa::path(delete, path = "/api/v1/tokens/{id}", tag = "access", operation_id = "revokeToken",
    params(("id" = String, Path, description = "Token id")),
    responses((status = 204, description = "Every node refuses it as soon as it has applied this")))]
pub async fn revoke(context: Context, id: web::Path<String>) -> Result<HttpResponse, Problem> {
    let ask = RevokeApiToken {
        id: id.into_inner(),
        tenant: context.principal.chosen,
    };
    admin(&context, ask).await?;
    Ok(HttpResponse::NoContent().finish())
}

fn view(id: &str, token: &ApiToken, context: &Context) -> ApiTokenView {
    let permissions = Permissions::granted_of(token.tenant, &token.role, &token.scopes);
    let tenants = context.app.backend.tenants().borrow().clone();
    ApiTokenView {
        id: id.to_owned(),
        name: token.name.clone(),
        tenant: token.tenant.map(|tenant| name_of(tenant, &tenants)),
        role: token.role.clone(),
        scopes: token.scopes.clone(),
        permissions: permissions.names().into_iter().map(str::to_owned).collect(),
        state: if token.expires > now() { "valid" } else { "expired" },
        created_at: stamp::text(token.created),
        created_by: token.created_by.clone(),
        expires_at: stamp::text(token.expires),
        token: None,
    }
}

/// A node that has not heard of a tenant yet knows its number only.
fn name_of(tenant: TenantId, tenants: &Tenants) -> String {
    tenants
        .get(tenant)
        .map_or_else(|| tenant.0.to_string(), |tenant| tenant.name.clone())
}

fn stored_role_name<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let name = String::deserialize(deserializer)?;
    Ok(Role::stored_name(&name).to_owned())
}

fn check(new: &NewApiToken, tenant: Option<TenantId>) -> Result<(), Problem> {
    let wrong = |field: &str, why: String| Err(Problem::new(Kind::InvalidBody, why).with("field", field));
    let name = &new.name;
    let named = (1..=access::WORD_BYTES_MAX).contains(&name.len()) && name.bytes().all(|b| (0x20..0x7f).contains(&b));
    if !named || name.trim() != name {
        return wrong("name", "a token's name is 1 to 64 printable ASCII characters".into());
    }
    let Some(role) = Role::parse(&new.role) else {
        let roles = Role::ALL.map(Role::display_name).join(", ");
        return wrong("role", format!("there is no role {:?}; there are {roles}", new.role));
    };
    if new.scopes.len() > access::SCOPES_MAX {
        return wrong("scopes", format!("a token has at most {} scopes", access::SCOPES_MAX));
    }
    for scope in &new.scopes {
        match Permission::parse(scope) {
            Some(permission) if tenant.is_some() && !permission.is_of_tenants() => {
                return wrong(
                    "scopes",
                    format!("no tenant's token has {scope}: it is about what all tenants share"),
                )
            }
            Some(permission) if role.permissions().has(permission) => {}
            // Taken silently, it would seem to permit what it does not.
            Some(_) => {
                return wrong(
                    "scopes",
                    format!("the role {} does not have {scope}", role.display_name()),
                )
            }
            None => {
                let names = Permissions::of(Permission::ALL).names().join(", ");
                return wrong("scopes", format!("there is no permission {scope:?}; there are {names}"));
            }
        }
    }
    let life = new.ttl_secs.unwrap_or(LIFE_SECS);
    if !access::LIFE_MS.contains(&life.saturating_mul(1_000)) {
        return wrong("ttl_secs", "a token lives from a minute to 366 days".into());
    }
    Ok(())
}

/// Nobody hands out what they do not have.
fn may_hand_out(context: &Context, new: &NewApiToken) -> Result<(), Problem> {
    let granted = Permissions::granted_of(context.principal.chosen, &new.role, &new.scopes);
    let more = granted.without(context.principal.permissions);
    if more.is_empty() {
        return Ok(());
    }
    let names = more.names();
    let detail = format!(
        "the new token would have permissions that yours lacks: {}",
        names.join(", ")
    );
    Err(Problem::new(Kind::Forbidden, detail).with("permission", names[0]))
}
