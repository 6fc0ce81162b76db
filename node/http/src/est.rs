//! The endpoints of EST (RFC 7030) at `/.well-known/est/{tenant}`. Without a tenant, the host name selects it.
//! An edge forwards the requests upstream.

use std::time::Duration;

use actix_web::http::header::{AUTHORIZATION, RETRY_AFTER, WWW_AUTHENTICATE};
use actix_web::{web, HttpRequest, HttpResponse, ResponseError as _};
use cluster::catalog::TenantRecord;
use node_auth::provisioning::forwarding::ForwardedClient;
use node_base::clock::now;
use node_base::observe::metrics::names;
use node_edge::trust_protocol::{EstEnrollment, EstFailure, EstRequest};
use node_edge::EdgeUplink;
use node_est::ca::DeviceCa;
use node_est::enrollment::{EnrollmentError, EnrollmentRequest};
use node_est::{recovery, trust_store, wire};
use rustls::pki_types::CertificateDer;

use crate::body::{self, BodyLimit};
use crate::context::HttpAppState;
use crate::header_timeout::HeaderTracker;
use crate::middleware::OtherDialect;
use crate::problem::{HttpProblem, ProblemKind};
use crate::stale_catalog::not_current;
use crate::worker::{ClientCertChain, Encrypted};

const SYNC_TIMEOUT: Duration = Duration::from_secs(2);
const UPLINK_RETRY_AFTER: Duration = Duration::from_secs(10);

pub async fn cacerts(app: web::Data<HttpAppState>, request: HttpRequest) -> HttpResponse {
    let issuers = app.config.tls.as_ref().map(|it| it.tls.issuers()).unwrap_or_default();
    if let Some(uplink) = uplink(&app) {
        let forwarded = forward(uplink, &request, None).await;
        let with_own = |mut all: Vec<CertificateDer<'static>>| {
            let missing: Vec<_> = issuers.into_iter().filter(|it| !all.contains(it)).collect();
            all.extend(missing);
            all
        };
        return respond(&request, forwarded.map(with_own));
    }
    let resolved = resolve(&app, &request).await;
    respond(
        &request,
        resolved.map(|(_, ca)| trust_store::certificates(&ca, issuers, now())),
    )
}

/// No attributes are required.
pub async fn csrattrs() -> HttpResponse {
    HttpResponse::NoContent().finish()
}

pub async fn enroll(app: web::Data<HttpAppState>, request: HttpRequest, payload: web::Payload) -> HttpResponse {
    respond(&request, issue(&app, &request, payload, false).await)
}

pub async fn reenroll(app: web::Data<HttpAppState>, request: HttpRequest, payload: web::Payload) -> HttpResponse {
    respond(&request, issue(&app, &request, payload, true).await)
}

async fn issue(
    app: &HttpAppState,
    request: &HttpRequest,
    payload: web::Payload,
    is_renewal: bool,
) -> Result<Vec<CertificateDer<'static>>, HttpProblem> {
    if !request.conn_data::<Encrypted>().is_some_and(|it| it.0) {
        return Err(HttpProblem::new(
            ProblemKind::Forbidden,
            "EST requires TLS; use the port of listen.https",
        ));
    }
    let limit = BodyLimit {
        bytes: wire::REQUEST_BYTES_MAX,
        origin: "the limit for certificate requests",
    };
    let body = body::read(request, payload.into_inner(), limit).await?;
    let authorization = request
        .headers()
        .get(AUTHORIZATION)
        .and_then(|it| it.to_str().ok())
        .unwrap_or_default();
    let chain = request.conn_data::<ClientCertChain>().map_or(&[][..], |chain| &chain.0);
    let requested_key =
        || wire::requested_key(&body.bytes).map_err(|reason| HttpProblem::new(ProblemKind::BadRequest, reason));
    if let Some(uplink) = uplink(app) {
        requested_key()?;
        let address = request.peer_addr().map(|peer| peer.ip().to_canonical());
        let enrollment = EstEnrollment {
            client: ForwardedClient::new(authorization.as_bytes(), chain, address),
            body: body.bytes.to_vec(),
            is_renewal,
        };
        return forward(uplink, request, Some(enrollment)).await;
    }
    let (tenant, ca) = resolve(app, request).await?;
    if let Some(claimed) = node_trace::is_active().then(|| claimed_device(request)).flatten() {
        let tracer = node_trace::DeviceTracer::of_registration(Some(tenant.id), claimed.trim_start_matches("device "));
        crate::device_trace::requests::attach(request, tracer);
    }
    let key = requested_key()?;
    let enrollment = EnrollmentRequest {
        backend: &*app.backend,
        registrar: app.config.registrar.as_ref().ok_or_else(not_current)?,
        device_roots: &app.config.device_roots,
        tenant: &tenant,
        ca: &ca,
        authorization,
        chain,
        peer: request.peer_addr(),
        is_renewal,
        edge: None,
    };
    let result = enrollment.enroll(&key).await.map_err(|error| problem_of(&error));
    let outcome = result.as_ref().map_or_else(
        |problem| problem.kind.name(),
        |it| it.recovery.map_or("issued", |_| "recovered"),
    );
    metrics::counter!(names::EST_REQUESTS, "tenant" => tenant.name, "result" => outcome).increment(1);
    Ok(vec![result?.certificate.into()])
}

fn problem_of(error: &EnrollmentError) -> HttpProblem {
    let problem = |kind| HttpProblem::new(kind, error.to_string());
    match error {
        EnrollmentError::Unauthenticated => problem(ProblemKind::Unauthenticated),
        EnrollmentError::Forbidden(_) => problem(ProblemKind::Forbidden),
        EnrollmentError::RateLimited(secs) => {
            problem(ProblemKind::Overloaded).with_retry_after(Duration::from_secs(*secs))
        }
        EnrollmentError::Unavailable(_) => problem(ProblemKind::Unavailable),
    }
}

/// Set if this node is an edge.
fn uplink(app: &HttpAppState) -> Option<&EdgeUplink> {
    app.config.data_services.as_ref()?.edges.uplink.as_deref()
}

async fn forward(
    uplink: &EdgeUplink,
    request: &HttpRequest,
    enrollment: Option<EstEnrollment>,
) -> Result<Vec<CertificateDer<'static>>, HttpProblem> {
    let tenant = request.match_info().get("tenant").map(str::to_owned);
    match uplink.forward_est(EstRequest { tenant, enrollment }).await {
        Ok(certificates) => Ok(certificates.into_iter().map(CertificateDer::from).collect()),
        Err(EstFailure::NoCa) => Err(HttpProblem::new(
            ProblemKind::NotConfigured,
            "the tenant is not that of this edge, or has no CA; create one upstream with `holdfast ca create`",
        )),
        Err(EstFailure::Unauthenticated) => Err(problem_of(&EnrollmentError::Unauthenticated)),
        Err(EstFailure::Forbidden(reason)) => Err(HttpProblem::new(ProblemKind::Forbidden, reason)),
        Err(EstFailure::RateLimited(secs)) => Err(problem_of(&EnrollmentError::RateLimited(secs))),
        Err(EstFailure::Unavailable(reason)) => {
            Err(problem_of(&EnrollmentError::Unavailable(reason)).with_retry_after(UPLINK_RETRY_AFTER))
        }
    }
}

/// An unknown tenant looks like one without a CA.
async fn resolve(app: &HttpAppState, request: &HttpRequest) -> Result<(TenantRecord, DeviceCa), HttpProblem> {
    // The CA may have just been created or rotated at another node.
    if !app.backend.sync_catalog(SYNC_TIMEOUT).await && !app.backend.caught_up() {
        return Err(not_current());
    }
    if recovery::is_restore_starting(&app.backend.definitions()) {
        return Err(not_current());
    }
    let tenants = app.backend.tenants().borrow().clone();
    let by_host = app
        .config
        .hub
        .tenant_for_configured_host(request.connection_info().host(), &tenants);
    let tenant = match request.match_info().get("tenant") {
        Some(name) => {
            let of_host = by_host.and_then(|id| tenants.get(id));
            of_host.filter(|it| it.accepts_name(name)).or(tenants.by_name(name))
        }
        None => tenants.get(by_host.unwrap_or_else(|| tenants.implicit())),
    };
    let tenant = tenant.filter(|it| it.enabled).ok_or_else(crate::ca::missing)?;
    let (ca, _) = DeviceCa::read(&app.backend.definitions(), tenant.id)?.ok_or_else(crate::ca::missing)?;
    Ok((tenant.clone(), ca.with_recovery(&*app.backend, tenant.id, now())))
}

/// libest compares header names case-sensitively.
fn respond(request: &HttpRequest, result: Result<Vec<CertificateDer<'static>>, HttpProblem>) -> HttpResponse {
    let mut response = match result {
        Ok(certificates) => HttpResponse::Ok()
            .content_type("application/pkcs7-mime; smime-type=certs-only")
            .insert_header(("Content-Transfer-Encoding", "base64"))
            .body(wire::certs_only(&certificates, line_break(request))),
        Err(problem) => error_response(request, problem),
    };
    response.head_mut().set_camel_case_headers(true);
    response
}

/// OpenSSL, and so libest, needs line breaks in base64, and strongSwan 5.9 rejects them. strongSwan has no `User-Agent`,
/// and is recognized by sending only the indispensable headers.
fn line_break(request: &HttpRequest) -> &'static str {
    let is_basic = |name: &str| matches!(name, "host" | "authorization") || name.starts_with("content-");
    if request.headers().keys().all(|name| is_basic(name.as_str())) {
        ""
    } else {
        "\n"
    }
}

/// Errors are plain text (RFC 7030, 4.2.3).
fn error_response(request: &HttpRequest, problem: HttpProblem) -> HttpResponse {
    let mut text = format!("{}\n", problem.detail);
    let mut response = HttpResponse::build(problem.status_code());
    if let Some(secs) = problem.retry_after_secs() {
        response.insert_header((RETRY_AFTER, secs));
    }
    if problem.kind == ProblemKind::Unauthenticated {
        response.insert_header((WWW_AUTHENTICATE, "Basic realm=\"est\""));
        if let Some(connection) = request.conn_data::<HeaderTracker>() {
            connection.capitalize_challenge();
        }
        // Bouncy Castle fails instead of answering a challenge that has a body.
        if !request.headers().contains_key(AUTHORIZATION) {
            text.clear();
        }
    }
    let mut response = response.content_type("text/plain; charset=utf-8").body(text);
    response.extensions_mut().insert(OtherDialect);
    response.extensions_mut().insert(problem);
    response
}

/// The unverified name in the client certificate or in HTTP Basic, for the audit record of a rejected request.
pub(crate) fn claimed_device(request: &HttpRequest) -> Option<String> {
    request.path().strip_prefix("/.well-known/est/")?;
    let header = request
        .headers()
        .get(AUTHORIZATION)
        .and_then(|it| it.to_str().ok())
        .unwrap_or_default();
    let chain = request.conn_data::<ClientCertChain>().map_or(&[][..], |chain| &chain.0);
    Some(format!("device {}", EnrollmentRequest::claimed_device(header, chain)?))
}
