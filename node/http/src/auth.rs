//! Who asks, and whether they may: bearer tokens, judged by what this node has applied of the catalog.
//!
//! The tenant comes from the token and from nothing else; only the cluster's own tokens may name one. Devices
//! name theirs, as over MQTT, and prove themselves to it.
//!
//! Three kinds of tokens: the one of the configuration, which is an owner's and begins it all; API
//! tokens, of which the catalog keeps hashes; join tokens, good for one path and judged elsewhere. And
//! beside them the signatures of shared access policies ([`signed`]), and of devices that send their own
//! telemetry ([`own`]).

use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::AUTHORIZATION;
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::{web, Error, HttpMessage as _, ResponseError as _};
use actors::id::{DeviceId, TenantId};
use actors::time::Timestamp;
use cluster::catalog::access::{self, Access};
use cluster::catalog::Tenants;
use node_base::access::permission::{Permission, Permissions, Role};
use node_base::access::{of_token, BadToken};
use node_base::clock::now;
use node_base::identity::policy::Vouched;
use node_base::identity::sas;
use node_base::view::TENANT_HEADER;
use tokio::sync::watch;
use tokio::time::Instant;

use super::connection_share::share_exceeded;
use super::context::{App, Arrived};
use super::problem::{Kind, Problem};
use super::{own, session, signed, stale_catalog};

/// What a route asks of whoever comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Needs {
    /// Nothing.
    Nothing,
    /// Of other machines any valid token, of this one nothing.
    AnyElsewhere,
    /// Of other machines a token with this permission, of this one nothing.
    Elsewhere(Permission),
    /// A token with this permission.
    Token(Permission),
}

/// Who asks. Put into the request by [`authenticate`].
#[derive(Clone, Debug)]
pub struct Principal {
    /// Whose devices the request is about.
    pub tenant: TenantId,
    /// … if that was said: by the token, which is good for no other, or by who has one of the cluster's.
    pub chosen: Option<TenantId>,
    pub who: Who,
    pub permissions: Permissions,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Who {
    /// Has the token of the configuration.
    Config,
    /// Has the API token of this id; `of`: the only tenant it is good for.
    Token {
        id: String,
        expires: Timestamp,
        of: Option<TenantId>,
    },
    /// Has a join token, which lets nodes in and does nothing else.
    Join,
    /// Has a key of this shared access policy of the tenant.
    Policy {
        of: TenantId,
        vouched: Vouched,
        expires: Timestamp,
    },
    /// Is this device of the tenant, by a key of its own.
    Device {
        of: TenantId,
        id: DeviceId,
        expires: Timestamp,
    },
}

impl Who {
    /// The only tenant that they may ask about.
    pub(super) fn of(&self) -> Option<TenantId> {
        match self {
            Who::Token { of, .. } => *of,
            Who::Policy { of, .. } | Who::Device { of, .. } => Some(*of),
            Who::Config | Who::Join => None,
        }
    }

    /// Whether what they proved themselves with still counts, but for its end. Of devices only their shard
    /// knows, and they get no answer that lasts.
    fn is_known(&self, access: &Access) -> bool {
        match self {
            Who::Token { id, .. } => access.tokens.contains_key(id),
            Who::Policy { of, vouched, .. } => vouched.lasts(access, *of),
            Who::Config | Who::Join | Who::Device { .. } => true,
        }
    }
}

/// A join token, which is good for one path only and judged by the catalog.
#[derive(Clone, Debug)]
pub struct JoinBearer(pub String);

const JOIN_PATH: &str = "/api/v1/cluster/nodes";
const JOIN_PREFIX: &[u8] = b"hfj-";
/// How long a request with an unknown credential waits for the catalog's latest changes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// Lets a request through that carries a valid token; everything else is answered with 401.
pub async fn authenticate(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    request.extensions_mut().insert(Arrived(Instant::now()));
    match identified(&request).await {
        Ok(principal) => {
            let app = request
                .app_data::<web::Data<App>>()
                .expect("the server registers it")
                .clone();
            // The cluster's own tokens are exempt, so that its operators can always reach it.
            let tenant = principal.who.of();
            if !app.connections.charge(&request, tenant) {
                return Ok(request.into_response(share_exceeded()));
            }
            request.extensions_mut().insert(principal);
            let mut response = next.call(request).await?;
            if let Some(tenant) = tenant {
                app.connections.limit_keep_alive(tenant, response.response_mut());
            }
            if response.status() == StatusCode::NOT_FOUND
                && stale_catalog::names_catalog_item(response.request().path())
                && !app.backend.caught_up()
            {
                return Ok(response.into_response(stale_catalog::not_current().error_response()));
            }
            Ok(response.map_into_boxed_body())
        }
        Err(problem) => Ok(request.into_response(problem.error_response())),
    }
}

/// Stands before each handler: 403 unless whoever asks has what the route needs.
pub async fn guard(
    needs: Needs,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    match permit(needs, &request) {
        Ok(()) => Ok(next.call(request).await?.map_into_boxed_body()),
        Err(problem) => Ok(request.into_response(problem.error_response())),
    }
}

fn permit(needs: Needs, request: &ServiceRequest) -> Result<(), Problem> {
    let permission = match needs {
        Needs::Nothing => return Ok(()),
        Needs::AnyElsewhere | Needs::Elsewhere(_) if is_local(request.peer_addr()) => return Ok(()),
        Needs::AnyElsewhere => return principal(request).map(drop),
        Needs::Elsewhere(permission) | Needs::Token(permission) => permission,
    };
    match request.extensions().get::<Principal>() {
        Some(known) => has(known, permission),
        None => has(&principal(request)?, permission),
    }
}

/// # Errors
/// 403 that says what is missing.
pub(super) fn has(principal: &Principal, permission: Permission) -> Result<(), Problem> {
    if principal.permissions.has(permission) {
        return Ok(());
    }
    Err(forbidden(principal, permission))
}

fn forbidden(principal: &Principal, permission: Permission) -> Problem {
    let roles = Role::ALL.into_iter().filter(|role| role.permissions().has(permission));
    let roles: Vec<&str> = roles.map(Role::display_name).collect();
    let whose = match permission.is_of_tenants() {
        true => "",
        false => " (of the cluster's own tokens: no tenant's has it)",
    };
    let detail = format!(
        "this needs the permission {}, which the token does not have; roles with it: {}{whose}",
        permission.name(),
        roles.join(", ")
    );
    let problem = Problem::new(Kind::Forbidden, detail).with("permission", permission.name());
    match &principal.who {
        Who::Token { id, .. } => problem.with("token", id.as_str()),
        Who::Policy { vouched, .. } => problem.with("policy", vouched.policy.as_str()),
        Who::Device { id, .. } => problem.with("device", id.as_str()),
        Who::Config | Who::Join => problem,
    }
}

/// Whoever has a valid token, devices included.
async fn identified(request: &ServiceRequest) -> Result<Principal, Problem> {
    let app = request.app_data::<web::Data<App>>().expect("the server registers it");
    let Some(claim) = own::claim(request) else {
        return match principal(request) {
            // The credential may have been created a moment ago, at another node.
            Err(problem) if problem.kind == Kind::Unauthenticated && stale_catalog::has_catalog_credential(request) => {
                match app.backend.caught_up() && app.backend.sync_catalog(SYNC_TIMEOUT).await {
                    true => principal(request),
                    false => Err(stale_catalog::not_current()),
                }
            }
            verdict => verdict,
        };
    };
    let (who, permissions) = own::judge(app, request, claim).await?;
    known(app, request, who, permissions)
}

/// Of everybody but devices.
fn principal(request: &ServiceRequest) -> Result<Principal, Problem> {
    let app = request.app_data::<web::Data<App>>().expect("the server registers it");
    let mut values = request.headers().get_all(AUTHORIZATION);
    let Some(value) = values.next() else {
        let token = session::signed_in(app, request);
        let token = token.ok_or_else(|| refused("no Authorization header came with the request"))?;
        return holder(app, request, token.as_bytes());
    };
    if values.next().is_some() {
        return Err(refused("more than one Authorization header came with the request"));
    }
    if let Some(text) = value.to_str().ok().filter(|text| sas::is_token(text)) {
        let (who, permissions) = signed::judge(app, request, text, now())?;
        return known(app, request, who, permissions);
    }
    let given =
        bearer(value.as_bytes()).ok_or_else(|| refused("the Authorization header is not of the Bearer kind"))?;
    if given.starts_with(JOIN_PREFIX) && request.path() == JOIN_PATH {
        let text = String::from_utf8_lossy(given).into_owned();
        request.extensions_mut().insert(JoinBearer(text));
        return Ok(Principal {
            tenant: TenantId::DEFAULT,
            chosen: None,
            who: Who::Join,
            permissions: Permissions::of(&[Permission::ClusterWrite]),
        });
    }
    let shown = session::shown(app, request, given)?;
    holder(app, request, shown.as_deref().unwrap_or(given))
}

/// Whoever has this token, which came with the request or stands in the cookie of a session.
fn holder(app: &App, request: &ServiceRequest, given: &[u8]) -> Result<Principal, Problem> {
    let (who, permissions) = if app.live.is_token(given) {
        (Who::Config, Role::Owner.permissions())
    } else {
        let text = std::str::from_utf8(given).ok();
        let (id, secret) = text.and_then(access::parse).ok_or_else(unknown)?;
        let access = known_access(app, request)?;
        let token = of_token(&access, id, secret, now()).map_err(|error| match app.backend.caught_up() {
            true => bad(&error),
            false => stale_catalog::not_current(),
        })?;
        let who = Who::Token {
            id: id.to_owned(),
            expires: token.expires,
            of: token.tenant,
        };
        (who, Permissions::granted_of(token.tenant, &token.role, &token.scopes))
    };
    known(app, request, who, permissions)
}

/// Which tokens and policies count; 503 while the catalog is not current, except for diagnosis.
pub(super) fn known_access(app: &App, request: &ServiceRequest) -> Result<Arc<Access>, Problem> {
    let backend = &*app.backend;
    if backend.caught_up() || backend.has_started() && stale_catalog::is_diagnostic(backend, request) {
        return Ok(backend.access().borrow().clone());
    }
    Err(stale_catalog::not_current())
}

/// Somebody who has proved who they are, and the tenant that is meant.
fn known(app: &App, request: &ServiceRequest, who: Who, permissions: Permissions) -> Result<Principal, Problem> {
    let chosen = chosen(&who, named(request)?, &app.backend.tenants().borrow());
    let chosen = chosen.map_err(|problem| match problem.kind {
        Kind::TenantNotFound if !app.backend.caught_up() => stale_catalog::not_current(),
        _ => problem,
    })?;
    Ok(Principal {
        tenant: chosen.unwrap_or(TenantId::DEFAULT),
        chosen,
        who,
        permissions,
    })
}

/// The tenant that the request names.
pub(super) fn named(request: &ServiceRequest) -> Result<Option<&str>, Problem> {
    let mut values = request.headers().get_all(TENANT_HEADER);
    let Some(value) = values.next() else {
        return Ok(None);
    };
    match (value.to_str(), values.next()) {
        (Ok(name), None) => Ok(Some(name)),
        _ => {
            let detail = format!("{TENANT_HEADER} names one tenant, once");
            Err(Problem::new(Kind::BadHeader, detail))
        }
    }
}

/// A tenant's token is good for that tenant and no other, whatever the request names; and who has it
/// does not learn which others there are.
fn chosen(who: &Who, named: Option<&str>, tenants: &Tenants) -> Result<Option<TenantId>, Problem> {
    let meant = named.map(|name| tenants.named(name));
    if let Some(own) = who.of() {
        if meant.is_some_and(|meant| meant.is_none_or(|tenant| tenant.id != own)) {
            let detail = format!("the token is good for its own tenant only; leave {TENANT_HEADER} out");
            return Err(Problem::new(Kind::Forbidden, detail));
        }
        if !tenants.is_enabled(own) {
            let detail = "the token's tenant is disabled; the cluster's operator can enable it";
            return Err(Problem::new(Kind::Forbidden, detail));
        }
        return Ok(Some(own));
    }
    match (meant, named) {
        (Some(None), Some(name)) => {
            let detail = format!("there is no tenant {name:?}; `holdfast tenant list` shows them");
            Err(Problem::new(Kind::TenantNotFound, detail))
        }
        (meant, _) => Ok(meant.flatten().map(|tenant| tenant.id)),
    }
}

/// Only who has the secret is told more than that it is not valid.
fn bad(error: &BadToken) -> Problem {
    refused(&error.to_string())
}

fn unknown() -> Problem {
    bad(&BadToken::Unknown)
}

fn refused(why: &str) -> Problem {
    let detail = format!("{why}; send `Authorization: Bearer <token>` with a token of this cluster");
    Problem::new(Kind::Unauthenticated, detail)
}

fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, rest) = value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| rest.trim_ascii())
}

/// Whether whoever asks does so from this machine.
pub fn is_local(peer: Option<SocketAddr>) -> bool {
    peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback())
}

/// Comes back when the token is revoked or expires, or its tenant is disabled, for answers that last
/// longer than a moment. The token of the configuration ends with no answer that has begun.
pub async fn ended(who: Who, mut access: watch::Receiver<Arc<Access>>, mut tenants: watch::Receiver<Arc<Tenants>>) {
    let of = who.of();
    let (Who::Token { expires, .. } | Who::Policy { expires, .. } | Who::Device { expires, .. }) = who else {
        return pending().await;
    };
    let disabled = async {
        let over = |tenants: &Arc<Tenants>| of.is_some_and(|own| !tenants.is_enabled(own));
        if tenants.wait_for(over).await.is_err() {
            pending::<()>().await;
        }
    };
    let revoked = async {
        // A sender that is gone says nothing about the token; the server ends by itself then.
        if access.wait_for(|access| !who.is_known(access)).await.is_err() {
            pending::<()>().await;
        }
    };
    let left = Duration::from_millis(expires.0.saturating_sub(now().0));
    tokio::select! {
        () = revoked => {}
        () = disabled => {}
        () = tokio::time::sleep(left) => {}
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use cluster::catalog::access::ApiToken;

    use super::*;

    const ID: &str = "0123456789ab";

    fn access(secret: &str, role: &str, scopes: &[&str]) -> Access {
        let token = ApiToken {
            hash: access::hash(secret),
            name: "ci".into(),
            tenant: None,
            role: role.into(),
            scopes: scopes.iter().map(|scope| (*scope).to_owned()).collect(),
            created: Timestamp(0),
            created_by: "config".into(),
            expires: Timestamp(1_000),
        };
        Access {
            version: 1,
            tokens: BTreeMap::from([(ID.to_owned(), token)]),
            ..Access::default()
        }
    }

    #[test]
    fn a_token_counts_until_it_expires_and_for_its_role_only() {
        let access = access("right", "auditor", &[]);
        let known = of_token(&access, ID, "right", Timestamp(999)).unwrap();
        assert_eq!(known.role, "auditor");
        let expired = of_token(&access, ID, "right", Timestamp(1_000)).unwrap_err();
        assert!(expired.to_string().contains("expired at 1970-01-01T00:00:01.000Z"));
        // Who only guesses does not learn which ids there are, nor that one has expired.
        let wrong = of_token(&access, ID, "wrong", Timestamp(2_000)).unwrap_err();
        let nobody = of_token(&access, "ffffffffffff", "right", Timestamp(0)).unwrap_err();
        assert_eq!(wrong, nobody);
    }

    #[tokio::test]
    async fn what_lasts_ends_with_its_token() {
        let who = Who::Token {
            id: ID.into(),
            expires: Timestamp(u64::MAX),
            of: None,
        };
        let (tell, hear) = watch::channel(Arc::new(access("s", "owner", &[])));
        let (_tenants, tenants) = watch::channel(Arc::<Tenants>::default());
        let mut end = Box::pin(ended(who.clone(), hear.clone(), tenants.clone()));
        assert!(futures::poll!(&mut end).is_pending());
        tell.send_replace(Arc::default());
        end.await;
        let expired = Who::Token {
            id: ID.into(),
            expires: Timestamp(1),
            of: None,
        };
        tell.send_replace(Arc::new(access("s", "owner", &[])));
        ended(expired, hear.clone(), tenants.clone()).await;
        let mut never = Box::pin(ended(Who::Config, hear, tenants));
        assert!(futures::poll!(&mut never).is_pending());
    }

    #[tokio::test]
    async fn what_lasts_ends_with_its_tenant() {
        let who = |of| Who::Token {
            id: ID.into(),
            expires: Timestamp(u64::MAX),
            of: Some(of),
        };
        let (_access, access) = watch::channel(Arc::new(access("s", "owner", &[])));
        let (_tenants, tenants) = watch::channel(Arc::<Tenants>::default());
        let mut own = Box::pin(ended(who(TenantId::DEFAULT), access.clone(), tenants.clone()));
        assert!(futures::poll!(&mut own).is_pending());
        // Of a tenant that is not, or not any more, enabled.
        ended(who(TenantId(2)), access, tenants).await;
    }

    #[test]
    fn only_the_clusters_own_tokens_name_a_tenant() {
        let tenants = Tenants::default();
        let of = |of: Option<u32>| Who::Token {
            id: ID.into(),
            expires: Timestamp(1),
            of: of.map(TenantId),
        };
        for own in [Who::Config, of(None)] {
            assert_eq!(chosen(&own, None, &tenants).unwrap(), None);
            assert_eq!(
                chosen(&own, Some("default"), &tenants).unwrap(),
                Some(TenantId::DEFAULT)
            );
            let missing = chosen(&own, Some("acme"), &tenants).unwrap_err();
            assert_eq!(missing.kind, Kind::TenantNotFound);
        }
        let own = of(Some(1));
        for fine in [None, Some("default")] {
            assert_eq!(chosen(&own, fine, &tenants).unwrap(), Some(TenantId::DEFAULT));
        }
        // The same words for a tenant that is there as for one that is not.
        let nobody = chosen(&own, Some("acme"), &tenants).unwrap_err();
        let other = chosen(&of(Some(2)), Some("default"), &tenants).unwrap_err();
        assert_eq!((nobody.kind, &nobody.detail), (Kind::Forbidden, &other.detail));
        assert_eq!(chosen(&of(Some(2)), None, &tenants).unwrap_err().kind, Kind::Forbidden);
    }
}
