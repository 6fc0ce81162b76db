//! People who sign in at the [console](super::console): a token, or a link that works once, becomes a cookie.
//!
//! The cookie counts only beside the header [`HEADER`], which no page of another origin can send; and for as long as the
//! token in it does.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use actix_web::cookie::{time, Cookie, SameSite};
use actix_web::dev::ServiceRequest;
use actix_web::http::header::AUTHORIZATION;
use actix_web::http::Method;
use actix_web::{HttpMessage as _, HttpRequest, HttpResponse};
use actors::id::TenantId;
use actors::time::Timestamp;
use cluster::audit::Kind as AuditKind;
use node_base::access::permission::Role;
use node_base::audit::Told;
use node_base::clock::now;
use node_base::{chance, stamp};
use serde::Serialize;
use utoipa::ToSchema;

use super::artifacts::asked_at;
use super::auth::Who;
use super::context::{App, Context};
use super::problem::{Kind, Problem};
use super::seal::SESSION;

const HEADER: &str = "Holdfast-Console";
const PATH: &str = "/api/v1/session";
const LINK_PREFIX: &str = "hfl-";
/// Random bytes of a link.
const LINK_BYTES: usize = 18;
/// For somebody to open it.
const LINK_LASTS: Duration = Duration::from_secs(3_600);
/// Links that nobody has opened yet; beyond, the oldest link of the tenant with the most links ends.
const LINKS_MAX: usize = 64;

/// The token with which somebody asks for a session, so that it can be sealed.
#[derive(Clone)]
pub struct Shown(String);

/// Tokens behind links. They are of this process: whoever opens one does so here.
#[derive(Default)]
pub struct Links(Mutex<BTreeMap<String, (Timestamp, String, TenantId)>>);

impl Links {
    fn add(&self, code: String, (token, tenant): (String, TenantId), until: Timestamp) {
        let mut links = self.0.lock().expect("no holder of this lock panics");
        links.retain(|_, (until, ..)| now() < *until);
        if links.len() >= LINKS_MAX {
            let count = |tenant: TenantId| links.values().filter(|link| link.2 == tenant).count();
            let oldest = links
                .iter()
                .min_by_key(|(_, (until, _, tenant))| (std::cmp::Reverse(count(*tenant)), *until));
            if let Some(oldest) = oldest.map(|(code, _)| code.clone()) {
                links.remove(&oldest);
            }
        }
        links.insert(code, (until, token, tenant));
    }

    /// Works once.
    fn take(&self, code: &str) -> Option<String> {
        let mut links = self.0.lock().expect("no holder of this lock panics");
        let (until, token, _) = links.remove(code)?;
        (now() < until).then_some(token)
    }
}

/// The token in the cookie of somebody who has signed in.
pub fn signed_in(app: &App, request: &ServiceRequest) -> Option<String> {
    opened(app, request.request()).map(|(token, _)| token)
}

fn opened(app: &App, request: &HttpRequest) -> Option<(String, Timestamp)> {
    if !request.headers().contains_key(HEADER) {
        return None;
    }
    let seal = &app.config.seal;
    let cookie = request.cookie(seal.cookie())?;
    seal.open(cookie.value(), now())
}

/// The token that somebody shows who asks for a session or a link: what stands behind `Bearer`, or what a link stands
/// for. It is kept for the handlers below. `None`: something else is asked for.
///
/// # Errors
/// 401: the link has been used, or has ended.
pub fn shown(app: &App, request: &ServiceRequest, given: &[u8]) -> Result<Option<Vec<u8>>, Problem> {
    if !request.path().starts_with(PATH) || request.method() != Method::POST {
        return Ok(None);
    }
    let mut token = String::from_utf8_lossy(given).into_owned();
    if request.path() == PATH && token.starts_with(LINK_PREFIX) {
        let over = "the link has been used, or has ended; `holdfast console` makes another";
        let over = || Problem::new(Kind::Unauthenticated, over);
        token = app.links.take(&token).ok_or_else(over)?;
    }
    request.extensions_mut().insert(Shown(token.clone()));
    Ok(Some(token.into_bytes()))
}

/// Who has signed in, and what they may.
#[derive(Debug, Serialize, ToSchema)]
pub struct SessionView {
    /// As the audit log names them.
    pub who: String,
    /// Of the token; empty for the configured one.
    pub name: String,
    pub role: Option<String>,
    pub permissions: Vec<&'static str>,
    /// The only one that the token is good for; null: any.
    pub tenant: Option<String>,
    /// Of the node that answers.
    pub version: &'static str,
    /// When one has to sign in again; null without a session.
    pub until: Option<String>,
}

fn view(context: &Context, until: Option<Timestamp>) -> SessionView {
    let (principal, backend) = (&context.principal, &context.app.backend);
    let by = context.by();
    let access = backend.access();
    let role = match &principal.who {
        Who::Config => Some(Role::Owner.name().to_owned()),
        Who::Token { id, .. } => access.borrow().tokens.get(id).map(|token| token.role.clone()),
        _ => None,
    };
    let tenants = backend.tenants();
    let tenant = principal
        .who
        .of()
        .and_then(|own| Some(tenants.borrow().get(own)?.name.clone()));
    SessionView {
        who: by.who,
        name: by.name,
        role,
        permissions: principal.permissions.names(),
        tenant,
        version: node_base::version::VERSION,
        until: until.map(stamp::text),
    }
}

/// The token that came with the request itself.
fn token(context: &Context) -> Result<String, Problem> {
    let shown = context.request.extensions().get::<Shown>().cloned();
    let detail = "send `Authorization: Bearer <token>`: a session cannot make another one";
    shown
        .map(|shown| shown.0)
        .ok_or_else(|| Problem::new(Kind::Unauthenticated, detail))
}

fn note(context: &Context) {
    let told = Told {
        object: "session".to_owned(),
        ..Told::default()
    };
    let desk = &context.app.config.desk;
    desk.note((context.tenant, AuditKind::Changed), context.by(), told, now());
}

fn cookie<'a>(context: &Context, value: String, lasts: Duration) -> Cookie<'a> {
    let lasts = time::Duration::seconds(i64::try_from(lasts.as_secs()).unwrap_or(0));
    Cookie::build(context.app.config.seal.cookie().to_owned(), value)
        .path("/")
        .http_only(true)
        .same_site(SameSite::Strict)
        .secure(asked_at(&context.request).starts_with("https:"))
        .max_age(lasts)
        .finish()
}

#[utoipa::path(post, path = "/api/v1/session", tag = "access", operation_id = "signIn",
    responses((status = 200, description = "The cookie counts beside the header `Holdfast-Console`, for 12 hours or as long as the token", body = SessionView)))]
pub async fn create(context: Context) -> Result<HttpResponse, Problem> {
    let token = token(&context)?;
    let until = now().plus_millis(SESSION.as_millis() as u64);
    let sealed = context.app.config.seal.seal(&token, until);
    let sealed = sealed.map_err(|_| Problem::new(Kind::Internal, "the system gives no random bytes"))?;
    note(&context);
    Ok(HttpResponse::Ok()
        .cookie(cookie(&context, sealed, SESSION))
        .json(view(&context, Some(until))))
}

#[utoipa::path(get, path = "/api/v1/session", tag = "access", operation_id = "getSession",
    responses((status = 200, description = "Who asks, and what they may", body = SessionView)))]
pub async fn get(context: Context) -> HttpResponse {
    let by_cookie = !context.request.headers().contains_key(AUTHORIZATION);
    let until = opened(&context.app, &context.request).filter(|_| by_cookie);
    HttpResponse::Ok().json(view(&context, until.map(|(_, until)| until)))
}

#[utoipa::path(delete, path = "/api/v1/session", tag = "access", operation_id = "signOut",
    responses((status = 204, description = "The browser forgets the cookie")))]
pub async fn end(context: Context) -> HttpResponse {
    HttpResponse::NoContent()
        .cookie(cookie(&context, String::new(), Duration::ZERO))
        .finish()
}

/// Whoever opens it is signed in with the token that asked for it.
#[derive(Debug, Serialize, ToSchema)]
pub struct SignInLink {
    pub url: String,
    /// It works once, and not after this.
    pub until: String,
}

#[utoipa::path(post, path = "/api/v1/session/link", tag = "access", operation_id = "makeSignInLink",
    responses((status = 201, description = "A link to the console of the node that answers", body = SignInLink)))]
pub async fn make_link(context: Context) -> Result<HttpResponse, Problem> {
    let token = token(&context)?;
    let code = chance::hex(LINK_BYTES).map_err(|_| Problem::new(Kind::Internal, "the system gives no random bytes"))?;
    let code = format!("{LINK_PREFIX}{code}");
    let until = now().plus_millis(LINK_LASTS.as_millis() as u64);
    let url = format!("{}/#/sign-in/{code}", asked_at(&context.request));
    context.app.links.add(code, (token, context.tenant), until);
    note(&context);
    Ok(HttpResponse::Created().json(SignInLink {
        url,
        until: stamp::text(until),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_works_once_and_the_oldest_makes_room() {
        let links = Links::default();
        let later = |secs: u64| now().plus_millis(60_000 + secs * 1_000);
        links.add("hfl-other".to_owned(), ("other".to_owned(), TenantId(7)), later(0));
        for at in 0..LINKS_MAX as u64 {
            links.add(format!("hfl-{at}"), (at.to_string(), TenantId::DEFAULT), later(at + 1));
        }
        assert_eq!(links.take("hfl-other"), Some("other".to_owned()), "of another tenant");
        assert_eq!(links.take("hfl-0"), None);
        assert_eq!(links.take("hfl-1"), Some("1".to_owned()));
        assert_eq!(links.take("hfl-1"), None);
        links.add("hfl-over".to_owned(), ("t".to_owned(), TenantId::DEFAULT), Timestamp(1));
        assert_eq!(links.take("hfl-over"), None);
    }
}
