//! Sign-in for the [console](super::console): exchanges a token or a single-use link for a session cookie.
//!
//! The cookie is accepted only together with the [`HEADER`] header, which cross-origin pages cannot send, and only
//! while the token inside it is valid.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use actix_web::cookie_0_18::{time, Cookie, SameSite};
use actix_web::dev::ServiceRequest;
use actix_web::http::header::AUTHORIZATION;
use actix_web::http::Method;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use actors::id::TenantId;
use actors::time::Timestamp;
use cluster::audit::AuditRecordKind as AuditKind;
use node_api::session::{SessionView, SignInLink};
use node_auth::access::permission::AccessRole;
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_base::{random, rfc3339};

use super::artifacts::base_url;
use super::auth::Caller;
use super::context::{HttpAppState, HttpRequestContext};
use super::problem::{HttpProblem, ProblemKind};
use super::seal::SESSION;

const HEADER: &str = "Holdfast-Console";
const PATH: &str = "/api/v1/session";
const LINK_PREFIX: &str = "hfl-";
/// Number of random bytes in a sign-in link.
const LINK_BYTES: usize = 18;
/// Validity period of a sign-in link.
const LINK_TTL: Duration = Duration::from_secs(3_600);
/// Maximum number of unused links. At the limit, the oldest link of the tenant with the most links is evicted.
const LINKS_MAX: usize = 64;

/// The token presented with a sign-in request, stored so that the handler can seal it into the cookie.
#[derive(Clone)]
pub struct PresentedToken(String);

/// Unused sign-in links and their tokens. Held in memory, so a link works only on the node that issued it.
#[derive(Default)]
pub struct SignInLinks(Mutex<BTreeMap<String, (Timestamp, String, TenantId)>>);

impl SignInLinks {
    fn add(&self, code: String, (token, tenant): (String, TenantId), expires_at: Timestamp) {
        let mut links = self.0.lock().expect("lock is not poisoned");
        links.retain(|_, (expires_at, ..)| now() < *expires_at);
        if links.len() >= LINKS_MAX {
            let count = |tenant: TenantId| links.values().filter(|link| link.2 == tenant).count();
            let oldest = links
                .iter()
                .min_by_key(|(_, (expires_at, _, tenant))| (std::cmp::Reverse(count(*tenant)), *expires_at));
            if let Some(oldest) = oldest.map(|(code, _)| code.clone()) {
                links.remove(&oldest);
            }
        }
        links.insert(code, (expires_at, token, tenant));
    }

    /// Consumes a link and returns its token, unless it has expired.
    fn take(&self, code: &str) -> Option<String> {
        let mut links = self.0.lock().expect("lock is not poisoned");
        let (expires_at, token, _) = links.remove(code)?;
        (now() < expires_at).then_some(token)
    }
}

/// Returns the token in the request's session cookie, if there is a valid one.
pub fn session_token(app: &HttpAppState, request: &ServiceRequest) -> Option<String> {
    open_cookie(app, request.request()).map(|(token, _)| token)
}

fn open_cookie(app: &HttpAppState, request: &HttpRequest) -> Option<(String, Timestamp)> {
    if !request.headers().contains_key(HEADER) {
        return None;
    }
    let seal = &app.config.seal;
    let cookie = request.cookie_0_18(seal.cookie())?;
    seal.open(cookie.value(), now())
}

/// Returns the token of a request that creates a session or a link: the bearer token, or the token that a link resolves
/// to. Also stores it in the request for the handlers. Returns `None` for other requests.
///
/// # Errors
/// 401 if the link was already used or has expired.
pub fn presented_token(
    app: &HttpAppState,
    request: &ServiceRequest,
    bearer: &[u8],
) -> Result<Option<Vec<u8>>, HttpProblem> {
    if !request.path().starts_with(PATH) || request.method() != Method::POST {
        return Ok(None);
    }
    let mut token = String::from_utf8_lossy(bearer).into_owned();
    if request.path() == PATH && token.starts_with(LINK_PREFIX) {
        let expired = "the link was already used or has expired; run `holdfast console` to create a new one";
        let expired = || HttpProblem::new(ProblemKind::Unauthenticated, expired);
        token = app.links.take(&token).ok_or_else(expired)?;
    }
    request.extensions_mut().insert(PresentedToken(token.clone()));
    Ok(Some(token.into_bytes()))
}

fn view(context: &HttpRequestContext, until: Option<Timestamp>) -> SessionView {
    let (principal, backend) = (&context.principal, &context.app.backend);
    let by = context.actor();
    let access = backend.access();
    let role = match &principal.caller {
        Caller::Config => Some(AccessRole::Owner.name().to_owned()),
        Caller::Token { id, .. } => access.borrow().tokens.get(id).map(|token| token.role.clone()),
        _ => None,
    };
    let tenants = backend.tenants();
    let tenant = principal
        .caller
        .of()
        .and_then(|own| Some(tenants.borrow().get(own)?.name.clone()));
    let implicit = match principal.selected_tenant {
        Some(_) => tenants.borrow().implicit(),
        None => principal.tenant,
    };
    let implicit = Some(implicit).filter(|id| id.is_renamed() && principal.caller.of().is_none());
    let implicit_tenant = implicit.and_then(|id| Some(tenants.borrow().get(id)?.name.clone()));
    let config = context.app.control.get().map(|control| control.start());
    let current = context.app.control.get().map(|control| control.current());
    SessionView {
        cluster: current.map(|config| config.console.cluster_name.unwrap_or(config.cluster.id)),
        tile_url: config.and_then(|config| config.console.tile_url.clone()),
        tile_attribution: config.and_then(|config| config.console.tile_attribution.clone()),
        who: by.who,
        name: by.name,
        role,
        permissions: principal.permissions.names().into_iter().map(str::to_owned).collect(),
        tenant,
        implicit_tenant,
        version: node_base::version::VERSION.to_owned(),
        until: until.map(rfc3339::text),
    }
}

/// Returns the token from the request's `Authorization` header.
fn token(context: &HttpRequestContext) -> Result<String, HttpProblem> {
    let presented = context.request.extensions().get::<PresentedToken>().cloned();
    let detail = "send `Authorization: Bearer <token>`: a session cannot create another session";
    presented
        .map(|presented| presented.0)
        .ok_or_else(|| HttpProblem::new(ProblemKind::Unauthenticated, detail))
}

fn record_audit(context: &HttpRequestContext) {
    let details = AuditDetails {
        object: "session".to_owned(),
        ..AuditDetails::default()
    };
    let audit_buffer = &context.app.config.audit;
    audit_buffer.note((context.tenant, AuditKind::Changed), context.actor(), details, now());
}

pub(crate) fn new_cookie<'a>(
    app: &HttpAppState,
    request: &HttpRequest,
    token: &str,
    lifetime: Duration,
) -> Result<Cookie<'a>, HttpProblem> {
    Ok(cookie(
        app,
        request,
        app.config
            .seal
            .seal(token, now().plus_millis(lifetime.as_secs() * 1000))?,
        lifetime,
    ))
}

fn cookie<'a>(app: &HttpAppState, request: &HttpRequest, value: String, max_age: Duration) -> Cookie<'a> {
    let max_age = time::Duration::seconds(i64::try_from(max_age.as_secs()).unwrap_or(0));
    Cookie::build((app.config.seal.cookie().to_owned(), value))
        .path("/")
        .http_only(true)
        .same_site(SameSite::Strict)
        .secure(base_url(request).starts_with("https:"))
        .max_age(max_age)
        .build()
}

#[utoipa::path(post, path = "/api/v1/session", tag = "access", operation_id = "signIn",
    responses((status = 200, description = "Sets a session cookie, valid together with the `Holdfast-Console` header \
         for 12 hours or until the token expires", body = SessionView)))]
pub async fn create(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let token = token(&context)?;
    let until = now().plus_millis(SESSION.as_millis() as u64);
    let sealed = context.app.config.seal.seal(&token, until);
    let sealed = sealed.map_err(|_| HttpProblem::new(ProblemKind::Internal, "failed to generate random bytes"))?;
    record_audit(&context);
    Ok(HttpResponse::Ok()
        .cookie_0_18(cookie(&context.app, &context.request, sealed, SESSION))
        .json(view(&context, Some(until))))
}

#[utoipa::path(get, path = "/api/v1/session", tag = "access", operation_id = "getSession",
    responses((status = 200, description = "The caller and its permissions", body = SessionView)))]
pub async fn get(context: HttpRequestContext) -> HttpResponse {
    let by_cookie = !context.request.headers().contains_key(AUTHORIZATION);
    let until = open_cookie(&context.app, &context.request).filter(|_| by_cookie);
    HttpResponse::Ok().json(view(&context, until.map(|(_, until)| until)))
}

#[utoipa::path(delete, path = "/api/v1/session", tag = "access", operation_id = "signOut",
    responses((status = 204, description = "The session cookie is cleared, and a token from single sign-on is revoked")))]
pub async fn end(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    if let Caller::Token { id, of, .. } = &context.principal.caller {
        let is_sign_in = context
            .app
            .backend
            .access()
            .borrow()
            .tokens
            .get(id)
            .is_some_and(|it| it.subject().is_some());
        if is_sign_in {
            super::membership::admin(
                &context,
                cluster::admin::RevokeApiToken {
                    id: id.clone(),
                    tenant: *of,
                },
            )
            .await?;
        }
    }
    Ok(HttpResponse::NoContent()
        .cookie_0_18(cookie(&context.app, &context.request, String::new(), Duration::ZERO))
        .finish())
}

#[utoipa::path(post, path = "/api/v1/session/link", tag = "access", operation_id = "makeSignInLink",
    responses((status = 201, description = "A sign-in link to the console of the responding node", body = SignInLink)))]
pub async fn make_link(context: HttpRequestContext) -> Result<HttpResponse, HttpProblem> {
    let token = token(&context)?;
    let code = random::hex(LINK_BYTES)
        .map_err(|_| HttpProblem::new(ProblemKind::Internal, "failed to generate random bytes"))?;
    let code = format!("{LINK_PREFIX}{code}");
    let until = now().plus_millis(LINK_TTL.as_millis() as u64);
    let url = format!("{}/#/sign-in/{code}", base_url(&context.request));
    context.app.links.add(code, (token, context.tenant), until);
    record_audit(&context);
    Ok(HttpResponse::Created().json(SignInLink {
        url,
        until: rfc3339::text(until),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_is_single_use_and_oldest_is_evicted() {
        let links = SignInLinks::default();
        let later = |secs: u64| now().plus_millis(60_000 + secs * 1_000);
        links.add("hfl-other".to_owned(), ("other".to_owned(), TenantId(7)), later(0));
        for at in 0..LINKS_MAX as u64 {
            links.add(format!("hfl-{at}"), (at.to_string(), TenantId::DEFAULT), later(at + 1));
        }
        assert_eq!(
            links.take("hfl-other"),
            Some("other".to_owned()),
            "another tenant's link must not be evicted"
        );
        assert_eq!(links.take("hfl-0"), None);
        assert_eq!(links.take("hfl-1"), Some("1".to_owned()));
        assert_eq!(links.take("hfl-1"), None);
        links.add("hfl-over".to_owned(), ("t".to_owned(), TenantId::DEFAULT), Timestamp(1));
        assert_eq!(links.take("hfl-over"), None);
    }
}
