//! Single sign-on: exchanges a sign-in at the identity provider for an API token. The state of a sign-in is kept by
//! the client, encrypted, so any node can complete it.

use std::sync::Arc;
use std::time::Duration;

use actix_web::cookie_0_18::{time, Cookie, SameSite};
use actix_web::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, LOCATION};
use actix_web::{web, HttpRequest, HttpResponse, ResponseError as _};
use actors::audit::{bounded_text, AuditOrigin};
use actors::time::Timestamp;
use cluster::admin::{AddApiToken, ApiTokenAdded};
use cluster::audit::{AuditRecordKind, CLUSTER};
use cluster::catalog::access::{self, ApiToken};
use cluster::catalog::sign_ins;
use node_api::oidc::{
    DeviceLoginPollBody, DeviceLoginPollView, DeviceLoginView, OidcCallbackParams, OidcLoginParams, OidcStatusView,
};
use node_api::tokens::ApiTokenView;
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_base::random;
use node_config::oidc::{OidcSection, CALLBACK_PATH};
use node_oidc::{AuthorizationState, DeviceFlowState, OidcError, OidcProvider, Person};
use serde_json::json;

use crate::artifacts::base_url;
use crate::body::{HttpRequestBody, JSON};
use crate::context::{audit_actor, params, HttpAppState};
use crate::middleware::OtherDialect;
use crate::problem::{AccessKind, HttpProblem, ProblemKind};
use crate::{membership, session, tokens};

/// The time that a person has to sign in.
const LOGIN_TTL: Duration = Duration::from_secs(900);
const BROWSER_FLOW: &str = "authorization code flow";
const DEVICE_FLOW: &str = "device flow";

#[utoipa::path(get, path = "/api/v1/oidc", tag = "access", operation_id = "getOidc",
    responses((status = 200, description = "Whether this node offers single sign-on", body = OidcStatusView)))]
pub async fn status(app: web::Data<HttpAppState>) -> HttpResponse {
    HttpResponse::Ok().json(OidcStatusView {
        enabled: app.live.oidc().is_some(),
    })
}

#[utoipa::path(get, path = "/api/v1/oidc/login", tag = "access", operation_id = "startOidcLogin", params(OidcLoginParams),
    responses((status = 302, description = "Redirects a browser to the identity provider")))]
pub async fn login(app: web::Data<HttpAppState>, request: HttpRequest) -> HttpResponse {
    let redirect = async {
        let (provider, OidcLoginParams { tenant }) = (provider(&app)?, params(&request)?);
        let callback = provider
            .settings
            .redirect_url
            .clone()
            .unwrap_or_else(|| base_url(&request) + CALLBACK_PATH);
        let (url, flow) = provider.authorize(callback).await?;
        let cookie = state_cookie(
            &app,
            &request,
            app.config.seal.seal_for(BROWSER_FLOW, &(flow, tenant), LOGIN_TTL)?,
        );
        Ok(HttpResponse::Found()
            .insert_header((LOCATION, url))
            .insert_header((CACHE_CONTROL, "no-store"))
            .cookie_0_18(cookie)
            .finish())
    };
    redirect.await.unwrap_or_else(error_page)
}

#[utoipa::path(get, path = "/api/v1/oidc/callback", tag = "access", operation_id = "completeOidcLogin", params(OidcCallbackParams),
    responses((status = 302, description = "Sets the session cookie and redirects to the console")))]
pub async fn callback(app: web::Data<HttpAppState>, request: HttpRequest) -> HttpResponse {
    let redirect = async {
        let (provider, OidcCallbackParams { code, state, error }) = (provider(&app)?, params(&request)?);
        let mut cookie = state_cookie(&app, &request, String::new());
        let stored: Option<(AuthorizationState, Option<String>)> = request
            .cookie_0_18(cookie.name())
            .and_then(|it| app.config.seal.open_for(BROWSER_FLOW, it.value()));
        let (flow, tenant) = stored
            .filter(|(flow, _)| Some(&flow.state) == state.as_ref())
            .ok_or_else(|| {
                HttpProblem::new(
                    ProblemKind::Unauthenticated,
                    "the sign-in has expired, or was started in another browser or at another address",
                )
            })?;
        let code = code.ok_or_else(|| {
            OidcError::Rejected(
                error
                    .unwrap_or_default()
                    .chars()
                    .filter(char::is_ascii_graphic)
                    .take(64)
                    .collect(),
            )
        })?;
        let person = provider.redeem_code(&code, &flow).await?;
        let token = issue_token(&app, &request, &provider.settings, (person, tenant))
            .await?
            .token
            .unwrap_or_default();
        let session = session::new_cookie(&app, &request, &token, provider.settings.session_lifetime)?;
        cookie.make_removal();
        Ok(HttpResponse::Found()
            .insert_header((LOCATION, "/"))
            .insert_header((CACHE_CONTROL, "no-store"))
            .cookie_0_18(session)
            .cookie_0_18(cookie)
            .finish())
    };
    redirect.await.unwrap_or_else(error_page)
}

#[utoipa::path(post, path = "/api/v1/oidc/device", tag = "access", operation_id = "startDeviceLogin",
    responses((status = 200, description = "The address and the code with which the person signs in", body = DeviceLoginView)))]
pub async fn device(app: web::Data<HttpAppState>) -> Result<HttpResponse, HttpProblem> {
    let started = provider(&app)?.authorize_device().await?;
    Ok(HttpResponse::Ok()
        .insert_header((CACHE_CONTROL, "no-store"))
        .json(DeviceLoginView {
            device_code: app.config.seal.seal_for(DEVICE_FLOW, &started.state, LOGIN_TTL)?,
            user_code: started.user_code,
            verification_uri: started.verification_uri,
            verification_uri_complete: started.verification_uri_complete,
            expires_in: started.expires_in.min(LOGIN_TTL.as_secs()),
            interval: started.interval.unwrap_or(5).clamp(1, 60),
        }))
}

#[utoipa::path(post, path = "/api/v1/oidc/device/token", tag = "access", operation_id = "pollDeviceLogin", request_body = DeviceLoginPollBody,
    responses((status = 200, description = "The API token, once the person has signed in", body = DeviceLoginPollView)))]
pub async fn device_token(
    app: web::Data<HttpAppState>,
    request: HttpRequest,
    body: HttpRequestBody,
) -> Result<HttpResponse, HttpProblem> {
    let (provider, DeviceLoginPollBody { device_code, tenant }) = (provider(&app)?, body.object(&[JSON])?);
    let code: Option<DeviceFlowState> = app.config.seal.open_for(DEVICE_FLOW, &device_code);
    let code = code.ok_or_else(|| HttpProblem::new(ProblemKind::Unauthenticated, "the sign-in has expired"))?;
    let (token, slow_down) = match provider.redeem_device_code(&code).await {
        Err(OidcError::Pending { slow_down }) => (None, slow_down),
        person => (
            Some(issue_token(&app, &request, &provider.settings, (person?, tenant)).await?),
            false,
        ),
    };
    Ok(HttpResponse::Ok()
        .insert_header((CACHE_CONTROL, "no-store"))
        .json(DeviceLoginPollView { token, slow_down }))
}

fn provider(app: &HttpAppState) -> Result<Arc<OidcProvider>, HttpProblem> {
    let disabled = || {
        HttpProblem::new(
            ProblemKind::NotConfigured,
            "single sign-on is not configured on this node; see docs/security/sso.md",
        )
    };
    let provider = app.live.oidc().ok_or_else(disabled)?;
    if !app.backend.caught_up() {
        return Err(crate::stale_catalog::not_current());
    }
    crate::security::require_level(app).map(|()| provider)
}

async fn issue_token(
    app: &HttpAppState,
    request: &HttpRequest,
    settings: &OidcSection,
    (person, tenant): (Person, Option<String>),
) -> Result<ApiTokenView, HttpProblem> {
    let name = person.name[..person.name.floor_char_boundary(access::FIELD_BYTES_MAX)].to_owned();
    let created_by = sign_ins::creator(&person.issuer, &person.subject);
    let by = AuditOrigin {
        who: created_by.clone(),
        name: name.clone(),
        ..audit_actor(request, app, None, "OIDC sign-in".to_owned())
    };
    let deny = |reason: String| {
        let after = bounded_text(&json!({ "refused": "forbidden", "why": reason, "groups": person.groups }));
        let details = AuditDetails {
            object: "session".to_owned(),
            after,
            ..AuditDetails::default()
        };
        app.config
            .audit
            .note((CLUSTER, AuditRecordKind::Refused), by.clone(), details, now());
        count("denied");
        HttpProblem::new(ProblemKind::Forbidden, format!("{name} has no access: {reason}"))
    };
    let granted = person.role(&settings.roles, tenant.as_deref()).ok_or_else(|| {
        deny(match (&person.groups, &tenant) {
            (None, _) => format!(
                "the provider sent no claim {:?}; check oidc.scopes and oidc.groups_claim",
                settings.groups_claim
            ),
            (_, None) => "none of their groups is in oidc.roles".to_owned(),
            (_, Some(_)) => "none of their groups has a role for that tenant in oidc.roles".to_owned(),
        })
    })?;
    let tenants = app.backend.tenants().borrow().clone();
    let find = |name: &String| {
        tenants
            .by_name(name)
            .filter(|it| it.enabled)
            .map(|it| it.id)
            .ok_or_else(|| deny(format!("tenant {name} does not exist or is disabled")))
    };
    let tenant = granted.tenant.as_ref().or(tenant.as_ref()).map(find).transpose()?;
    if let Some(active) = tenant.and_then(|tenant| tenants.stamps().redirect(tenant)) {
        return Err(crate::stamps::standby::moved(app, active));
    }
    let (id, secret) = (random::hex(access::ID_BYTES)?, random::hex(access::SECRET_BYTES)?);
    let token = ApiToken {
        hash: access::hash(&secret),
        name,
        tenant,
        role: granted.role.name().to_owned(),
        scopes: Vec::new(),
        created_by,
        // Both are set by the catalog leader.
        created: Timestamp(0),
        expires: Timestamp(0),
    };
    let add = AddApiToken {
        id: id.clone(),
        life_ms: settings.session_lifetime.as_secs() * 1000,
        token,
    };
    let response = app.backend.admin(Some(by), add.into(), app.live.deadline()).await;
    let response = response
        .map_err(|error| HttpProblem::of_call(error, AccessKind::Write))?
        .map_err(|it| membership::problem(it, ProblemKind::TokenNotFound))?;
    let ApiTokenAdded { token } = response
        .try_into()
        .map_err(|other| membership::unexpected_response(&other))?;
    count("signed_in");
    Ok(ApiTokenView {
        token: Some(access::compose(&id, &secret)),
        ..tokens::view(&id, &token, app)
    })
}

impl From<OidcError> for HttpProblem {
    fn from(error: OidcError) -> Self {
        let (kind, result) = match error {
            OidcError::Unavailable(_) => (ProblemKind::Unavailable, "unavailable"),
            OidcError::InvalidClient(_) => (ProblemKind::Unauthenticated, "invalid_client"),
            OidcError::InvalidToken(_) => (ProblemKind::Unauthenticated, "invalid_token"),
            OidcError::Rejected(_) | OidcError::Pending { .. } => (ProblemKind::Unauthenticated, "rejected"),
        };
        tracing::info!(%error, "a sign-in failed");
        count(result);
        Self::new(kind, error.to_string())
    }
}

fn count(result: &'static str) {
    metrics::counter!(names::OIDC_SIGN_INS, "result" => result).increment(1);
}

/// `Lax`, because the provider's site navigates to the callback.
fn state_cookie<'a>(app: &HttpAppState, request: &HttpRequest, value: String) -> Cookie<'a> {
    Cookie::build((format!("{}-oidc", app.config.seal.cookie()), value))
        .path(CALLBACK_PATH)
        .http_only(true)
        .same_site(SameSite::Lax)
        .secure(base_url(request).starts_with("https:"))
        .max_age(time::Duration::seconds(LOGIN_TTL.as_secs().cast_signed()))
        .build()
}

fn error_page(problem: HttpProblem) -> HttpResponse {
    let detail = problem.detail.replace('&', "&amp;").replace('<', "&lt;");
    let mut response = HttpResponse::build(problem.status_code())
        .content_type("text/html; charset=utf-8")
        .insert_header((
            CONTENT_SECURITY_POLICY,
            "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'",
        ))
        .body(format!(include_str!("oidc_error.html"), detail = detail));
    response.extensions_mut().insert(OtherDialect);
    response.extensions_mut().insert(problem);
    response
}
