//! Requests for a tenant that another stamp serves: writes are redirected, and reads state their lag.

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderName, HeaderValue, LOCATION};
use actix_web::middleware::Next;
use actix_web::{web, Error, HttpMessage as _, HttpRequest, HttpResponse, ResponseError as _};
use cluster::catalog::stamps::{ReplicationPhase, StampProfile};
use node_api::stamps::{stale_copy_warning, LAG_HEADER, STANDBY_LAG_MAX};
use node_auth::access::permission::Permission;
use node_auth::identity::tenant::has_other_fleet_on_peer;

use crate::auth::{named, AuthRequirement, Caller, Principal};
use crate::context::HttpAppState;
use crate::problem::{HttpProblem, ProblemKind};

/// Routes that are not bound to the selected tenant's role. The catalog rejects changes to a standby's tokens.
const UNBOUND_ROUTES: [&str; 5] = [
    "/api/v1/tenants",
    "/api/v1/session",
    "/api/v1/tokens",
    "/api/v1/keys",
    "/api/v1/audit",
];
/// Routes whose writes concern only this stamp.
const LOCAL_ROUTES: [&str; 3] = [
    "/api/v1/archive",
    "/api/v1/destinations",
    "/api/v1/erasures/{id}/verify",
];
/// Routes that show and unblock the erasures on a stamp from which the tenant has moved.
const MOVED_ROUTES: [&str; 3] = ["/api/v1/erasures", "/api/v1/archive/adopt", "/api/v1/archive/discard"];
const EVENTS_ROUTE: &str = "/api/v1/events";
const SQL_ROUTE: &str = "/api/v1/sql";

pub struct StandbyTenant {
    active: StampProfile,
    active_url: String,
    /// `None` if the copy is no longer updated.
    lag_ms: Option<u64>,
    can_serve: bool,
    /// Whether the same request would reach the same tenant at `active_url`.
    can_follow: bool,
}

impl StandbyTenant {
    /// `None` if the request does not concern a tenant that another stamp serves.
    pub fn of(requirement: AuthRequirement, request: &ServiceRequest) -> Option<Self> {
        let AuthRequirement::Token(permission) = requirement else {
            return None;
        };
        let (app, tenant) = (
            request.app_data::<web::Data<HttpAppState>>()?,
            request.extensions().get::<Principal>()?.tenant,
        );
        let service = &app.config.data_services.as_ref()?.stamps;
        let stamps = service.stamps();
        let (active, record) = (stamps.redirect(tenant)?, stamps.tenants.get(&tenant)?);
        let route = request.match_pattern().unwrap_or_default();
        let is_among = |routes: &[&str]| routes.iter().any(|prefix| route.starts_with(prefix));
        if !permission.is_tenant_scoped() || is_among(&UNBOUND_ROUTES) {
            return None;
        }
        let is_read = request.method().is_safe() || permission == Permission::DevicesRead || is_among(&LOCAL_ROUTES);
        if is_read && record.phase == ReplicationPhase::Moved && is_among(&MOVED_ROUTES) {
            return None;
        }
        let tenants = app.backend.tenants().borrow().clone();
        let by_header = named(request.request())
            .ok()
            .flatten()
            .and_then(|name| tenants.by_name(name));
        let by_token = matches!(
            request.extensions().get::<Principal>()?.caller,
            Caller::Token { of: Some(_), .. }
        );
        Some(Self {
            can_follow: by_token
                || by_header.is_some_and(|it| it.id == tenant)
                || !has_other_fleet_on_peer(tenant, &tenants),
            active: active.clone(),
            active_url: url_of(app, active),
            lag_ms: service.lag(tenant, record).map(super::millis),

            can_serve: is_read && route != EVENTS_ROUTE && record.phase.has_complete_copy(),
        })
    }

    pub async fn serve(
        self,
        request: ServiceRequest,
        next: Next<impl MessageBody + 'static>,
    ) -> Result<ServiceResponse<BoxBody>, Error> {
        if !self.can_serve || self.lag_ms.is_none() {
            let redirect = self.redirect(request.request());
            return Ok(request.into_response(redirect));
        }
        let mut response = next.call(request).await?.map_into_boxed_body();
        // Some reads write an audit record.
        if response
            .response()
            .extensions()
            .get::<HttpProblem>()
            .is_some_and(|it| it.kind == ProblemKind::TenantInactive)
        {
            let redirect = self.redirect(response.request());
            return Ok(response.into_response(redirect));
        }
        // A result of SQL has the warning among its notices.
        if self.lag_ms > Some(super::millis(STANDBY_LAG_MAX)) && response.request().path() != SQL_ROUTE {
            crate::warnings::add(response.request(), stale_copy_warning(&self.active.name));
        }
        response.headers_mut().insert(
            HeaderName::from_static(LAG_HEADER),
            self.lag_ms.unwrap_or_default().into(),
        );
        Ok(response)
    }

    fn redirect(&self, request: &HttpRequest) -> HttpResponse {
        let url = &self.active_url;
        if !self.can_follow {
            let mut problem = moved_to(&self.active.name, url);
            problem
                .detail
                .push_str(", and name the tenant in Holdfast-Tenant, because that stamp has two fleets");
            return problem.error_response();
        }
        let mut response = moved_to(&self.active.name, url).error_response();
        let path = request.uri().path_and_query().map_or("", |path| path.as_str());
        if let Ok(location) = HeaderValue::from_str(&format!("{url}{path}")) {
            response.headers_mut().insert(LOCATION, location);
        }
        response
    }
}

pub fn moved(app: &HttpAppState, active: &StampProfile) -> HttpProblem {
    moved_to(&active.name, &url_of(app, active))
}

fn url_of(app: &HttpAppState, active: &StampProfile) -> String {
    let services = app.config.data_services.as_ref();
    services.and_then(|it| it.stamps.url_of(active)).unwrap_or_default()
}

fn moved_to(name: &str, url: &str) -> HttpProblem {
    let detail = format!("the tenant is active on stamp {name}; send the request to {url}");
    HttpProblem::new(ProblemKind::TenantMoved, detail)
        .with("active_stamp", name)
        .with("active_url", url)
}
