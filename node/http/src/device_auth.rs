//! Authenticates telemetry that a device signs itself: `Authorization: SharedAccessSignature
//! sr=devices%2F{id}&sig=…&se=…`, the same token that it uses as its MQTT password.
//!
//! The credentials are read from the device's shard for every request, so a revocation takes effect immediately. A
//! failed authentication does not reveal whether the device exists.

use actix_web::dev::ServiceRequest;
use actix_web::http::header::{AUTHORIZATION, HOST};
use actix_web::http::uri::Authority;
use actix_web::HttpRequest;
use actors::device::IssuedCredentials;
use actors::device::{
    AuthProof, Command, CommandResponse, DeviceCredentials, Policy, Precondition, Refusal, RegistrationStatus,
};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::{CallError, CallReply};
use actors::time::Timestamp;
use node_auth::access::permission::{Permission, Permissions};
use node_auth::identity::tenant::{self, ClaimedTenant};
use node_auth::identity::{sas, AuthFailure, RequestedHosts};
use node_auth::identity::{Certificate, CertificateScope};
use node_base::clock::now;
use node_trace::DeviceTracer;
use tokio::time::Instant;

use super::auth::{named, Caller};
use super::context::{requested_timeout, unexpected_reply, until, HttpAppState};
use super::device_trace::requests;
use super::ingest::check_rate_limit;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::stale_catalog::not_current;

/// The unverified device identity of a request, and its signature.
pub struct DeviceClaim {
    device: DeviceId,
    /// The host name that the token was issued for, if any.
    host: Option<String>,
    proof: AuthProof,
    expires: Timestamp,
    /// Replaces `proof` once the tenant is known.
    certificate: Option<Certificate>,
}

impl DeviceClaim {
    pub fn tenant(&self, app: &HttpAppState, request: &HttpRequest) -> Option<TenantId> {
        resolve_tenant(app, request, self.host.as_deref()).ok()
    }
}

/// Returns `None` if the request has no device signature or certificate.
pub fn claim(request: &ServiceRequest) -> Option<DeviceClaim> {
    if !request.headers().contains_key(AUTHORIZATION) {
        return certificate_claim(request);
    }
    let mut values = request.headers().get_all(AUTHORIZATION);
    let token = sas::parse(values.next()?.to_str().ok()?)?;
    if token.policy.is_some() || values.next().is_some() {
        return None;
    }
    let (host, device) = token.device()?;
    Some(DeviceClaim {
        device,
        host: host.map(str::to_owned),
        proof: AuthProof::Signature {
            signed: token.signed,
            signature: token.signature,
            expires_at: token.expires_at,
        },
        expires: token.expires_at,
        certificate: None,
    })
}

/// A client certificate counts only for the telemetry and the files of the device in the path.
fn certificate_claim(request: &ServiceRequest) -> Option<DeviceClaim> {
    let chain = request
        .conn_data::<crate::worker::ClientCertChain>()
        .filter(|_| request.method() == actix_web::http::Method::POST)?;
    let (id, rest) = request
        .path()
        .trim_start_matches("/api/v1")
        .strip_prefix("/devices/")?
        .split_once('/')?;
    let app = request
        .app_data::<actix_web::web::Data<HttpAppState>>()
        .filter(|_| rest.starts_with("files") || rest.starts_with("telemetry"))?;
    let certificate = Certificate::from_chain(&chain.0, &app.config.device_roots)?;
    Some(DeviceClaim {
        device: DeviceId::parse(&percent_encoding::percent_decode_str(id).decode_utf8_lossy()).ok()?,
        host: None,
        proof: AuthProof::Nothing,
        expires: certificate.validity.end,
        certificate: certificate.check_validity(now()).is_ok().then_some(certificate),
    })
}

/// Verifies the claim and grants permission to write telemetry. [`super::context::Context::device`] restricts it to
/// this device.
///
/// # Errors
/// Returns 401 unless the device is enabled and one of its keys signed the token; 429 or 503 if the credentials could
/// not be read in time or the tenant is rate-limited.
pub async fn authenticate_device(
    app: &HttpAppState,
    request: &ServiceRequest,
    mut claim: DeviceClaim,
) -> Result<(Caller, Permissions), HttpProblem> {
    // The tenant may have been created or disabled without this node's knowledge.
    if !app.backend.serves_devices() {
        return Err(not_current());
    }
    let tenant_id = resolve_tenant(app, request.request(), claim.host.as_deref());
    let tracer = DeviceTracer::of_claim(tenant_id.as_ref().ok().copied(), claim.device.as_str());
    let tracer = requests::attach(request.request(), tracer);
    let refuse = |reason: &dyn std::fmt::Display| {
        tracing::debug!(device = %claim.device, why = %reason, "HTTP telemetry rejected: device authentication failed");
        if let Some(tracer) = &tracer {
            tracer.refused("authentication", reason);
        }
        unauthenticated()
    };
    let tenant_id = tenant_id.map_err(|problem| {
        refuse(&AuthFailure::UnknownTenant);
        if app.backend.caught_up() {
            problem
        } else {
            not_current()
        }
    })?;
    // Skip the credential read if the rate limit would reject the request anyway.
    check_rate_limit(app, tenant_id)?;
    if let Some(certificate) = &claim.certificate {
        let edge_tenant = app.config.hub.edge_tenant.as_ref();
        let scope = CertificateScope::of(tenant_id, &app.backend.tenants().borrow(), edge_tenant);
        claim.proof = certificate.proof(&claim.device, &scope);
    }
    let device = DeviceKey::new(tenant_id, claim.device.clone());
    let until = until(app, request.request(), requested_timeout(request.request())?);
    let tolerance = Policy::default().token_tolerance_secs;
    // A device without credentials cannot authenticate here, even if it may connect over MQTT.
    let (stored, etag) = credentials(app, &device, until)
        .await?
        .map_err(|refusal| refuse(&refusal))?;
    let used = stored.verify(&claim.proof, now(), tolerance).map_err(|refusal| {
        match AuthFailure::classify(&claim.proof, now(), tolerance) {
            _ if claim.proof == AuthProof::Nothing => refuse(&"its certificate has expired or is not valid yet"),
            AuthFailure::InvalidCredentials => refuse(&refusal),
            failure => refuse(&failure),
        }
    })?;
    if let Some(remaining) = IssuedCredentials::from(*stored).after_use_of(&used) {
        let command = Command::SetCredentials {
            credentials: Some(Box::new(remaining.into())),
            condition: Precondition::Etag(etag),
        };
        // If this fails, the older credentials stay valid until the next request.
        let _ = app
            .backend
            .call(&device, command, until.saturating_duration_since(Instant::now()))
            .await;
    }
    check_not_excluded(app, &device).await?;
    let caller = Caller::Device {
        of: tenant_id,
        id: device.device,
        expires: claim.expires,
    };
    Ok((caller, Permissions::of(&[Permission::TelemetryWrite])))
}

/// Fails if the device must use its edge.
pub async fn check_not_excluded(app: &HttpAppState, device: &DeviceKey) -> Result<(), HttpProblem> {
    if let Some(services) = &app.config.data_services {
        let is_excluded = services.edges.hub.excludes(device).await;
        if is_excluded.map_err(|error| HttpProblem::of_call(error, AccessKind::Read))? {
            return Err(HttpProblem::new(
                ProblemKind::Unauthenticated,
                "the device is assigned to an edge, and must connect there",
            ));
        }
    }
    Ok(())
}

/// Maps a failed telemetry write to a problem. As over MQTT, a device that was disabled or deleted in the meantime gets
/// an authentication error.
pub fn write_problem(caller: &Caller, error: CallError) -> HttpProblem {
    match (caller, error) {
        (Caller::Device { .. }, CallError::Refused(Refusal::Disabled | Refusal::NotRegistered)) => unauthenticated(),
        (_, error) => HttpProblem::of_call(error, AccessKind::Write),
    }
}

/// The tenant that a request without credentials names. Rejected credentials may belong to any tenant.
pub fn unauthenticated_tenant(app: &HttpAppState, request: &HttpRequest) -> Option<TenantId> {
    resolve_tenant(app, request, None)
        .ok()
        .filter(|it| *it != app.backend.tenants().borrow().implicit() || !request.headers().contains_key(AUTHORIZATION))
}

/// The tenant of a login whose user name may name one. `None` if it is unknown, or differs from that in the header.
pub fn tenant_of_login(app: &HttpAppState, request: &HttpRequest, name: Option<&str>) -> Option<TenantId> {
    let header = named(request).ok()?;
    // Any other user name, such as an email address, is free text.
    let name = name.filter(|name| app.backend.tenants().borrow().by_name(name).is_some());
    let resolve = |name| resolve_named_tenant(app, request, None, name).ok();
    let tenant = resolve(name.or(header))?;
    (header.is_none() || resolve(header) == Some(tenant)).then_some(tenant)
}

/// Resolves the device's tenant by the same rules as MQTT, with the tenant header in place of the user name.
fn resolve_tenant(app: &HttpAppState, request: &HttpRequest, host: Option<&str>) -> Result<TenantId, HttpProblem> {
    resolve_named_tenant(app, request, host, named(request)?)
}

fn resolve_named_tenant(
    app: &HttpAppState,
    request: &HttpRequest,
    host: Option<&str>,
    name: Option<&str>,
) -> Result<TenantId, HttpProblem> {
    let tenants = app.backend.tenants().borrow().clone();
    let claimed = match (host, name) {
        (Some(host), _) => app
            .config
            .hub
            .tenant_for_host(host, &tenants)
            .map(ClaimedTenant::Tenant),
        (None, Some(name)) if app.config.hub.edge_tenant.as_ref().is_some_and(|it| it.name == name) => {
            Some(ClaimedTenant::Unspecified)
        }
        (None, Some(name)) => tenants.by_name(name).map(|tenant| ClaimedTenant::Tenant(tenant.id)),
        (None, None) => Some(ClaimedTenant::Unspecified),
    };
    let dialled = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let dialled = dialled.and_then(|host| host.parse::<Authority>().ok());
    let dialled = RequestedHosts {
        server_name: None,
        web_host: dialled.as_ref().map(Authority::host),
    };
    let resolved = claimed.and_then(|claimed| tenant::resolve(claimed, dialled, &tenants).ok());
    resolved.ok_or_else(unauthenticated)
}

/// Reads the device's current credentials and etag from its shard. The inner error is for operators only.
pub async fn credentials(
    app: &HttpAppState,
    device: &DeviceKey,
    until: Instant,
) -> Result<Result<(Box<DeviceCredentials>, u64), Refusal>, HttpProblem> {
    let limiter = app.config.limiters.for_shard(app.backend.shard_of(device));
    let read = async {
        // Limit concurrency, so that unauthenticated requests do not delay connected devices.
        let _permit = limiter.authenticating.acquire().await;
        let left = until.saturating_duration_since(Instant::now());
        app.backend.call(device, Command::ReadCredentials, left).await
    };
    let read = tokio::time::timeout_at(until, read).await;
    match read.unwrap_or(Err(CallError::Unknown)) {
        Ok(CallReply {
            answer:
                CommandResponse::Credentials {
                    credentials,
                    status,
                    etag,
                },
            ..
        }) => Ok(if status == RegistrationStatus::Enabled {
            credentials.zip(Some(etag)).ok_or(Refusal::NotProven)
        } else {
            Err(Refusal::Disabled)
        }),
        Ok(reply) => Err(unexpected_reply(&reply.answer)),
        Err(CallError::Refused(refusal @ (Refusal::NotRegistered | Refusal::Quarantined))) => Ok(Err(refusal)),
        // Only log the reason, because the caller is not authenticated yet.
        Err(CallError::Refused(refusal)) => {
            tracing::debug!(%refusal, "failed to read device credentials");
            let detail = "the device cannot be authenticated at the moment; nothing was stored; retry later";
            Err(HttpProblem::new(ProblemKind::Unavailable, detail))
        }
        Err(error) => Err(HttpProblem::of_call(error, AccessKind::Read)),
    }
}

/// Returns the same error for every failure, so that it does not reveal which devices exist.
fn unauthenticated() -> HttpProblem {
    let detail = "the signature has expired or does not belong to a device that may send telemetry here; create a \
         valid token with `holdfast device token ID`";
    HttpProblem::new(ProblemKind::Unauthenticated, detail)
}
