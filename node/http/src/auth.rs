//! Authenticates and authorizes requests against this node's copy of the catalog.
//!
//! The tenant is determined by the token; only cluster tokens may select one. Devices name their tenant, as over MQTT,
//! and authenticate against it.
//!
//! There are three kinds of bearer token: the bootstrap token from the configuration, which has the owner role; API
//! tokens, whose hashes are in the catalog; and join tokens, which are valid for one path and verified elsewhere.
//! Signatures of shared access policies ([`sas_auth`]) and of devices that send their own telemetry ([`device_auth`])
//! are also accepted, and so are the passwords of gateway devices for their webhooks.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{AUTHORIZATION, HOST};
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::{web, Error, HttpMessage as _, ResponseError as _};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::time::Timestamp;
use cluster::catalog::access::{self, AccessControl};
use cluster::catalog::Tenants;
use node_api::TENANT_HEADER;
use node_auth::access::permission::{AccessRole, Permission, Permissions};
use node_auth::access::{verify_token, InvalidApiToken};
use node_auth::consumer_auth::AMBIGUOUS_DEFAULT;
use node_auth::identity::policy::VerifiedPolicyKey;
use node_auth::identity::sas;
use node_base::clock::now;
use tokio::sync::watch;
use tokio::time::Instant;

use super::client_address::is_local;
use super::connection_share::share_exceeded;
use super::context::{ArrivalTime, HttpAppState};
use super::problem::{HttpProblem, ProblemKind};
use super::webhooks::login::WebhookLogin;
use super::{device_auth, ingest_slo, sas_auth, session, stale_catalog};

/// The authorization that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthRequirement {
    /// No token is required.
    Nothing,
    /// Remote clients need any valid token; loopback clients need none.
    AnyTokenIfRemote,
    /// Remote clients need a token with this permission; loopback clients need none.
    TokenIfRemote(Permission),
    /// Any token except a device's is required. The handler checks the permissions, which depend on the object.
    AnyToken,
    /// A token with this permission is required.
    Token(Permission),
}

/// The authenticated caller. [`authenticate`] adds it to the request.
#[derive(Clone, Debug)]
pub struct Principal {
    /// The tenant that the request applies to.
    pub tenant: TenantId,
    /// The tenant, if it was determined explicitly: by a tenant's token, or by the header sent with a cluster token.
    pub selected_tenant: Option<TenantId>,
    pub caller: Caller,
    pub permissions: Permissions,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The token from the configuration.
    Config,
    /// An API token. `of` is the tenant that it is restricted to.
    Token {
        id: String,
        expires: Timestamp,
        of: Option<TenantId>,
    },
    /// A join token, which only allows adding nodes.
    Join,
    /// A key of a tenant's shared access policy.
    Policy {
        of: TenantId,
        verified_key: VerifiedPolicyKey,
        expires: Timestamp,
    },
    /// A device, authenticated by its own credentials.
    Device {
        of: TenantId,
        id: DeviceId,
        expires: Timestamp,
    },
}

impl Caller {
    /// Returns the tenant that the caller is restricted to.
    pub(super) fn of(&self) -> Option<TenantId> {
        match self {
            Caller::Token { of, .. } => *of,
            Caller::Policy { of, .. } | Caller::Device { of, .. } => Some(*of),
            Caller::Config | Caller::Join => None,
        }
    }

    /// Returns whether the credential has not been revoked; expiry is not checked. Device credentials are known only to
    /// their shard, and devices get no long-lived responses.
    fn is_valid(&self, access: &AccessControl) -> bool {
        match self {
            Caller::Token { id, .. } => access.tokens.contains_key(id),
            Caller::Policy { of, verified_key, .. } => verified_key.is_valid(access, *of),
            Caller::Config | Caller::Join | Caller::Device { .. } => true,
        }
    }
}

/// A join token, which is valid for one path only and verified by the catalog.
#[derive(Clone, Debug)]
pub struct JoinBearer(pub String);

const JOIN_PATH: &str = "/api/v1/cluster/nodes";
const JOIN_PREFIX: &[u8] = b"hfj-";
/// How long a request with an unknown credential waits for the catalog's latest changes.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// Passes on a request with a valid token and responds with 401 otherwise.
pub async fn authenticate(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    request.extensions_mut().insert(ArrivalTime(Instant::now()));
    if let Some(response) = ingest_slo::answer_probe(&request).await {
        return Ok(request.into_response(response));
    }
    match identify(&request).await {
        Ok(principal) => {
            let app = request
                .app_data::<web::Data<HttpAppState>>()
                .expect("the server registers the app state")
                .clone();
            // Cluster tokens are exempt, so that operators can always reach the cluster.
            let tenant = principal.caller.of();
            if !app.connections.charge(request.request(), tenant) {
                ingest_slo::count_turned_away(&request, || tenant);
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
        Err(problem) => {
            if crate::slos::is_server_failure(&problem) {
                ingest_slo::count_turned_away(&request, || claimed_tenant(&request));
            }
            Ok(request.into_response(problem.error_response()))
        }
    }
}

/// The tenant of a device or an API token that this node cannot authenticate at present.
fn claimed_tenant(request: &ServiceRequest) -> Option<TenantId> {
    let app = request.app_data::<web::Data<HttpAppState>>()?;
    if let Some(claim) = device_auth::claim(request) {
        return claim.tenant(app, request.request());
    }
    let presented = bearer(request.headers().get(AUTHORIZATION)?.as_bytes())?;
    let (id, secret) = access::parse(std::str::from_utf8(presented).ok()?)?;
    let access = app.backend.access().borrow().clone();
    let token = verify_token(&access, id, secret, now()).ok()?;
    let caller = Caller::Token {
        id: id.to_owned(),
        expires: token.expires,
        of: token.tenant,
    };
    let permissions = Permissions::granted_for_tenant(token.tenant, &token.role, &token.scopes);
    known(app, request, caller, permissions).ok().map(|it| it.tenant)
}

/// Runs before each handler and responds with 403 unless the caller meets the route's requirement.
pub async fn guard(
    requirement: AuthRequirement,
    limit: Option<crate::rate_limit::RouteLimit>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    match permit(requirement, &request)
        .and_then(|()| limit.map_or(Ok(()), |limit| limit.check(&request)))
        .and_then(|()| super::edges::local::check_route(&request))
    {
        Ok(()) => match super::stamps::standby::StandbyTenant::of(requirement, &request) {
            None => Ok(next.call(request).await?.map_into_boxed_body()),
            Some(standby) => standby.serve(request, next).await,
        },
        Err(problem) => Ok(request.into_response(problem.error_response())),
    }
}

fn permit(requirement: AuthRequirement, request: &ServiceRequest) -> Result<(), HttpProblem> {
    let permission = match requirement {
        AuthRequirement::Nothing => return Ok(()),
        AuthRequirement::AnyTokenIfRemote | AuthRequirement::TokenIfRemote(_) if is_local(request.request()) => {
            return Ok(())
        }
        AuthRequirement::AnyTokenIfRemote => return principal(request).map(drop),
        AuthRequirement::AnyToken => match request.extensions().get::<Principal>().map(|known| &known.caller) {
            Some(Caller::Config | Caller::Token { .. } | Caller::Policy { .. }) => return Ok(()),
            Some(Caller::Device { .. } | Caller::Join) | None => Permission::DevicesWrite,
        },
        AuthRequirement::TokenIfRemote(permission) | AuthRequirement::Token(permission) => permission,
    };
    match request.extensions().get::<Principal>() {
        Some(known) => require_permission(known, permission),
        None => require_permission(&principal(request)?, permission),
    }
}

pub(super) fn require_permission(principal: &Principal, permission: Permission) -> Result<(), HttpProblem> {
    if principal.permissions.has(permission) {
        return Ok(());
    }
    Err(forbidden(principal, permission))
}

pub(super) fn forbidden(principal: &Principal, permission: Permission) -> HttpProblem {
    let roles = AccessRole::ALL
        .into_iter()
        .filter(|role| role.permissions().has(permission));
    let roles: Vec<&str> = roles.map(AccessRole::display_name).collect();
    let scope_hint = if permission.is_tenant_scoped() {
        ""
    } else {
        " (cluster tokens only; tenant tokens cannot have it)"
    };
    let detail = format!(
        "this request needs the permission {}, which the token does not have; roles with it: {}{scope_hint}",
        permission.name(),
        roles.join(", ")
    );
    let problem = HttpProblem::new(ProblemKind::Forbidden, detail).with("permission", permission.name());
    match &principal.caller {
        Caller::Token { id, .. } => problem.with("token", id.as_str()),
        Caller::Policy { verified_key, .. } => problem.with("policy", verified_key.policy.as_str()),
        Caller::Device { id, .. } => problem.with("device", id.as_str()),
        Caller::Config | Caller::Join => problem,
    }
}

/// Authenticates any caller, including a device and a webhook.
async fn identify(request: &ServiceRequest) -> Result<Principal, HttpProblem> {
    let problem = match identify_by_token(request).await {
        Err(problem) if problem.kind == ProblemKind::Unauthenticated => problem,
        verdict => return verdict,
    };
    let login = WebhookLogin::of(request).ok_or(problem)?;
    let app = request
        .app_data::<web::Data<HttpAppState>>()
        .expect("the server registers the app state");
    let DeviceKey { tenant, device } = Box::pin(login.authenticate(app, request.request())).await?;
    let caller = Caller::Device {
        of: tenant,
        id: device,
        expires: Timestamp(u64::MAX),
    };
    Ok(Principal {
        tenant,
        selected_tenant: Some(tenant),
        caller,
        permissions: Permissions::of(&[Permission::TelemetryWrite]),
    })
}

async fn identify_by_token(request: &ServiceRequest) -> Result<Principal, HttpProblem> {
    let app = request
        .app_data::<web::Data<HttpAppState>>()
        .expect("the server registers the app state");
    let Some(claim) = device_auth::claim(request) else {
        return match principal(request) {
            // The credential may have just been created at another node.
            Err(problem)
                if problem.kind == ProblemKind::Unauthenticated && stale_catalog::has_catalog_credential(request) =>
            {
                if app.backend.caught_up() && app.backend.sync_catalog(SYNC_TIMEOUT).await {
                    principal(request)
                } else {
                    Err(stale_catalog::not_current())
                }
            }
            verdict => verdict,
        };
    };
    let (who, permissions) = device_auth::authenticate_device(app, request, claim).await?;
    known(app, request, who, permissions)
}

/// Authenticates any caller except a device.
fn principal(request: &ServiceRequest) -> Result<Principal, HttpProblem> {
    let app = request
        .app_data::<web::Data<HttpAppState>>()
        .expect("the server registers the app state");
    let mut values = request.headers().get_all(AUTHORIZATION);
    let Some(value) = values.next() else {
        let token = session::session_token(app, request);
        let token = token.ok_or_else(|| unauthenticated("the request has no Authorization header"))?;
        return authenticate_token(app, request, token.as_bytes());
    };
    if values.next().is_some() {
        return Err(unauthenticated("the request has more than one Authorization header"));
    }
    if let Some(text) = value.to_str().ok().filter(|text| sas::is_token(text)) {
        let (who, permissions) = sas_auth::authenticate(app, request, text, now())?;
        return known(app, request, who, permissions);
    }
    let presented = bearer(value.as_bytes())
        .ok_or_else(|| unauthenticated("the Authorization header does not use the Bearer scheme"))?;
    if presented.starts_with(JOIN_PREFIX) && request.path() == JOIN_PATH {
        let text = String::from_utf8_lossy(presented).into_owned();
        request.extensions_mut().insert(JoinBearer(text));
        return Ok(Principal {
            tenant: TenantId::DEFAULT,
            selected_tenant: None,
            caller: Caller::Join,
            permissions: Permissions::of(&[Permission::ClusterWrite]),
        });
    }
    let shown = session::presented_token(app, request, presented)?;
    authenticate_token(app, request, shown.as_deref().unwrap_or(presented))
}

/// Authenticates a token from the `Authorization` header or a session cookie.
fn authenticate_token(
    app: &HttpAppState,
    request: &ServiceRequest,
    presented: &[u8],
) -> Result<Principal, HttpProblem> {
    let (who, permissions) = if app.live.is_token(presented) {
        (Caller::Config, AccessRole::Owner.permissions())
    } else {
        let text = std::str::from_utf8(presented).ok();
        let (id, secret) = text.and_then(access::parse).ok_or_else(unknown)?;
        let access = current_access(app, request)?;
        let token = verify_token(&access, id, secret, now()).map_err(|error| {
            if app.backend.caught_up() {
                invalid_token(&error)
            } else {
                stale_catalog::not_current()
            }
        })?;
        let who = Caller::Token {
            id: id.to_owned(),
            expires: token.expires,
            of: token.tenant,
        };
        (
            who,
            Permissions::granted_for_tenant(token.tenant, &token.role, &token.scopes),
        )
    };
    known(app, request, who, permissions)
}

/// Returns the valid tokens and policies. Fails with 503 while the catalog is stale, except for diagnostic requests.
pub(super) fn current_access(app: &HttpAppState, request: &ServiceRequest) -> Result<Arc<AccessControl>, HttpProblem> {
    let backend = &*app.backend;
    if backend.caught_up() || backend.has_started() && stale_catalog::is_diagnostic(backend, request) {
        return Ok(backend.access().borrow().clone());
    }
    Err(stale_catalog::not_current())
}

/// Builds the principal of an authenticated caller by resolving its tenant.
fn known(
    app: &HttpAppState,
    request: &ServiceRequest,
    caller: Caller,
    permissions: Permissions,
) -> Result<Principal, HttpProblem> {
    let selected_tenant = chosen(&caller, named(request.request())?, &app.backend.tenants().borrow());
    let selected_tenant = selected_tenant.map_err(|problem| match problem.kind {
        ProblemKind::TenantNotFound if !app.backend.caught_up() => stale_catalog::not_current(),
        _ => problem,
    })?;
    let tenants = app.backend.tenants().borrow().clone();
    if selected_tenant == Some(TenantId::DEFAULT)
        && tenants.implicit().is_renamed()
        && is_cluster_application(app, &caller, permissions)
    {
        return Err(HttpProblem::new(ProblemKind::Forbidden, AMBIGUOUS_DEFAULT));
    }
    Ok(Principal {
        tenant: selected_tenant.unwrap_or_else(|| unnamed_tenant(app, request, &tenants)),
        selected_tenant,
        caller,
        permissions,
    })
}

/// Whether the caller has a cluster-wide token that is neither a sign-in nor an administrator's.
fn is_cluster_application(app: &HttpAppState, caller: &Caller, permissions: Permissions) -> bool {
    let Caller::Token { id, of: None, .. } = caller else {
        return false;
    };
    let access = app.backend.access().borrow().clone();
    !permissions.has(Permission::ClusterWrite) && access.tokens.get(id).is_some_and(|it| it.subject().is_none())
}

/// The tenant of a cluster-wide caller that names none. The host name tells apart the fleets that began as `default`.
fn unnamed_tenant(app: &HttpAppState, request: &ServiceRequest, tenants: &Tenants) -> TenantId {
    let host = request.headers().get(HOST).and_then(|it| it.to_str().ok());
    let host = host.or(request.uri().host());
    let by_host = host.and_then(|host| app.config.hub.tenant_for_configured_host(host, tenants));
    by_host
        .filter(|id| id.original() == TenantId::DEFAULT)
        .unwrap_or_else(|| tenants.implicit())
}

/// Returns the tenant named in the request's header.
pub(super) fn named(request: &actix_web::HttpRequest) -> Result<Option<&str>, HttpProblem> {
    let mut values = request.headers().get_all(TENANT_HEADER);
    let Some(value) = values.next() else {
        return Ok(None);
    };
    match (value.to_str(), values.next()) {
        (Ok(name), None) => Ok(Some(name)),
        _ => {
            let detail = format!("{TENANT_HEADER} must be sent once and name one tenant");
            Err(HttpProblem::new(ProblemKind::BadHeader, detail))
        }
    }
}

/// Resolves the tenant. A tenant's token is valid only for that tenant, and the error does not reveal which other
/// tenants exist.
fn chosen(who: &Caller, named: Option<&str>, tenants: &Tenants) -> Result<Option<TenantId>, HttpProblem> {
    let requested = named.map(|name| tenants.by_name(name));
    if let Some(own) = who.of() {
        if named.is_some_and(|name| tenants.get(own).is_none_or(|tenant| !tenant.accepts_name(name))) {
            let detail = format!("the token is valid only for its own tenant; omit {TENANT_HEADER}");
            return Err(HttpProblem::new(ProblemKind::Forbidden, detail));
        }
        if !tenants.is_enabled(own) {
            let detail = "the token's tenant is disabled; a cluster operator can enable it";
            return Err(HttpProblem::new(ProblemKind::Forbidden, detail));
        }
        return Ok(Some(own));
    }
    match (requested, named) {
        (Some(None), Some(name)) => {
            let detail = format!("there is no tenant {name:?}; list tenants with `holdfast tenant list`");
            Err(HttpProblem::new(ProblemKind::TenantNotFound, detail))
        }
        (requested, _) => Ok(requested.flatten().map(|tenant| tenant.id)),
    }
}

/// The error gives details only if the secret was correct.
fn invalid_token(error: &InvalidApiToken) -> HttpProblem {
    unauthenticated(&error.to_string())
}

fn unknown() -> HttpProblem {
    invalid_token(&InvalidApiToken::Unknown)
}

fn unauthenticated(reason: &str) -> HttpProblem {
    let detail = format!("{reason}; send `Authorization: Bearer <token>` with a token of this cluster");
    HttpProblem::new(ProblemKind::Unauthenticated, detail)
}

pub(super) fn bearer(value: &[u8]) -> Option<&[u8]> {
    let (scheme, rest) = value.split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| rest.trim_ascii())
}

/// Completes when the credential is revoked or expires, or its tenant is disabled. Used to end long-lived responses.
/// Never completes for the configuration token.
pub async fn wait_until_invalid(
    who: Caller,
    mut access: watch::Receiver<Arc<AccessControl>>,
    mut tenants: watch::Receiver<Arc<Tenants>>,
) {
    let of = who.of();
    let (Caller::Token { expires, .. } | Caller::Policy { expires, .. } | Caller::Device { expires, .. }) = who else {
        return pending().await;
    };
    let disabled = async {
        let is_disabled = |tenants: &Arc<Tenants>| of.is_some_and(|own| !tenants.is_enabled(own));
        if tenants.wait_for(is_disabled).await.is_err() {
            pending::<()>().await;
        }
    };
    let revoked = async {
        // A dropped sender means that the server is shutting down, not that the token was revoked.
        if access.wait_for(|access| !who.is_valid(access)).await.is_err() {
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

    fn access(secret: &str, role: &str, scopes: &[&str]) -> AccessControl {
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
        AccessControl {
            version: 1,
            tokens: BTreeMap::from([(ID.to_owned(), token)]).into(),
            ..AccessControl::default()
        }
    }

    #[test]
    fn token_is_valid_until_expiry() {
        let access = access("right", "auditor", &[]);
        let known = verify_token(&access, ID, "right", Timestamp(999)).unwrap();
        assert_eq!(known.role, "auditor");
        let expired = verify_token(&access, ID, "right", Timestamp(1_000)).unwrap_err();
        assert!(expired.to_string().contains("expired at 1970-01-01T00:00:01.000Z"));
        // A wrong secret does not reveal whether the id exists or has expired.
        let wrong = verify_token(&access, ID, "wrong", Timestamp(2_000)).unwrap_err();
        let missing_case = verify_token(&access, "ffffffffffff", "right", Timestamp(0)).unwrap_err();
        assert_eq!(wrong, missing_case);
    }

    #[tokio::test]
    async fn stream_ends_when_token_is_invalid() {
        let who = Caller::Token {
            id: ID.into(),
            expires: Timestamp(u64::MAX),
            of: None,
        };
        let (sender, receiver) = watch::channel(Arc::new(access("s", "owner", &[])));
        let (_tenants, tenants) = watch::channel(Arc::<Tenants>::default());
        let mut end = Box::pin(wait_until_invalid(who.clone(), receiver.clone(), tenants.clone()));
        assert!(futures::poll!(&mut end).is_pending());
        sender.send_replace(Arc::default());
        end.await;
        let expired = Caller::Token {
            id: ID.into(),
            expires: Timestamp(1),
            of: None,
        };
        sender.send_replace(Arc::new(access("s", "owner", &[])));
        wait_until_invalid(expired, receiver.clone(), tenants.clone()).await;
        let mut never = Box::pin(wait_until_invalid(Caller::Config, receiver, tenants));
        assert!(futures::poll!(&mut never).is_pending());
    }

    #[tokio::test]
    async fn stream_ends_when_tenant_is_disabled() {
        let who = |of| Caller::Token {
            id: ID.into(),
            expires: Timestamp(u64::MAX),
            of: Some(of),
        };
        let (_access, access) = watch::channel(Arc::new(access("s", "owner", &[])));
        let (_tenants, tenants) = watch::channel(Arc::<Tenants>::default());
        let mut own = Box::pin(wait_until_invalid(
            who(TenantId::DEFAULT),
            access.clone(),
            tenants.clone(),
        ));
        assert!(futures::poll!(&mut own).is_pending());
        // The tenant is unknown or disabled.
        wait_until_invalid(who(TenantId(2)), access, tenants).await;
    }

    #[test]
    fn only_cluster_tokens_select_a_tenant() {
        let tenants = Tenants::default();
        let of = |of: Option<u32>| Caller::Token {
            id: ID.into(),
            expires: Timestamp(1),
            of: of.map(TenantId),
        };
        for own in [Caller::Config, of(None)] {
            assert_eq!(chosen(&own, None, &tenants).unwrap(), None);
            assert_eq!(
                chosen(&own, Some("default"), &tenants).unwrap(),
                Some(TenantId::DEFAULT)
            );
            let missing = chosen(&own, Some("acme"), &tenants).unwrap_err();
            assert_eq!(missing.kind, ProblemKind::TenantNotFound);
        }
        let own = of(Some(1));
        for fine in [None, Some("default")] {
            assert_eq!(chosen(&own, fine, &tenants).unwrap(), Some(TenantId::DEFAULT));
        }
        // The error is the same whether or not the tenant exists.
        let missing_case = chosen(&own, Some("acme"), &tenants).unwrap_err();
        let other = chosen(&of(Some(2)), Some("default"), &tenants).unwrap_err();
        assert_eq!(
            (missing_case.kind, &missing_case.detail),
            (ProblemKind::Forbidden, &other.detail)
        );
        assert_eq!(
            chosen(&of(Some(2)), None, &tenants).unwrap_err().kind,
            ProblemKind::Forbidden
        );
    }
}
