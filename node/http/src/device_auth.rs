//! Telemetry that a device signs for itself: `Authorization: SharedAccessSignature sr=devices%2F{id}&sig=…&se=…`,
//! the token that is its password over MQTT.
//!
//! What it has to prove is asked of its shard for each request, so that a revocation counts at once. Who proves
//! nothing does not learn whether there is such a device.

use actix_web::dev::ServiceRequest;
use actix_web::http::header::{AUTHORIZATION, HOST};
use actix_web::http::uri::Authority;
use actors::device::{AuthProof, Command, CommandResponse, DeviceCredentials, Policy, Refusal, RegistrationStatus};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::{CallError, CallReply};
use actors::time::Timestamp;
use node_base::access::permission::{Permission, Permissions};
use node_base::clock::now;
use node_base::identity::tenant::{self, ClaimedTenant};
use node_base::identity::{sas, AuthFailure, RequestedHosts};
use tokio::time::Instant;

use super::auth::{named, Caller};
use super::context::{requested_timeout, unexpected_reply, until, HttpAppState};
use super::ingest::check_rate_limit;
use super::problem::{AccessKind, HttpProblem, ProblemKind};
use super::stale_catalog::not_current;

/// Which device is said to have signed the request, and what is to prove it.
pub struct DeviceClaim {
    device: DeviceId,
    /// For which the token was made, if for one.
    host: Option<String>,
    proof: AuthProof,
    expires: Timestamp,
}

/// `None`: no device is said to have.
pub fn claim(request: &ServiceRequest) -> Option<DeviceClaim> {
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
    })
}

/// The device, and that it may send its telemetry; of which device that is, [`super::context::Context::device`]
/// looks.
///
/// # Errors
/// 401 unless a key of that very device signed it, and it is enabled; 429 and 503: nobody could tell in time, or
/// its tenant may send nothing now.
pub async fn authenticate_device(
    app: &HttpAppState,
    request: &ServiceRequest,
    claim: DeviceClaim,
) -> Result<(Caller, Permissions), HttpProblem> {
    // The tenant may have been created or disabled without this node's knowledge.
    if !app.backend.serves_devices() {
        return Err(not_current());
    }
    let tenant_id = resolve_tenant(app, request, claim.host.as_deref());
    let tenant_id = tenant_id.map_err(|problem| {
        if app.backend.caught_up() {
            problem
        } else {
            not_current()
        }
    })?;
    // What will be refused anyway is not worth a read.
    check_rate_limit(app, tenant_id)?;
    let device = DeviceKey::new(tenant_id, claim.device);
    let until = until(app, request.request(), requested_timeout(request.request())?);
    let tolerance = Policy::default().token_tolerance_secs;
    // Without credentials nothing is proven, also where such a device may connect over MQTT.
    let is_valid = credentials(app, &device, until)
        .await?
        .is_some_and(|credentials| credentials.verify(&claim.proof, now(), tolerance).is_ok());
    if !is_valid {
        let reason = AuthFailure::classify(&claim.proof, now(), tolerance);
        tracing::debug!(%device, why = %reason, "telemetry over HTTP refused");
        return Err(unauthenticated());
    }
    let caller = Caller::Device {
        of: tenant_id,
        id: device.device,
        expires: claim.expires,
    };
    Ok((caller, Permissions::of(&[Permission::TelemetryWrite])))
}

/// Why telemetry was not stored. A device that was disabled or deleted meanwhile is told what it is told when it
/// proves nothing, as over MQTT.
pub fn write_problem(caller: &Caller, error: CallError) -> HttpProblem {
    match (caller, error) {
        (Caller::Device { .. }, CallError::Refused(Refusal::Disabled | Refusal::NotRegistered)) => unauthenticated(),
        (_, error) => HttpProblem::of_call(error, AccessKind::Write),
    }
}

/// The tenant whose device is meant, by the names that say so over MQTT; the header stands for the user name.
fn resolve_tenant(app: &HttpAppState, request: &ServiceRequest, host: Option<&str>) -> Result<TenantId, HttpProblem> {
    let tenants = app.backend.tenants().borrow().clone();
    let claimed = match (host, named(request)?) {
        (Some(host), _) => app
            .config
            .hub
            .tenant_for_host(host, &tenants)
            .map(ClaimedTenant::Tenant),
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

/// What the device has to prove, as its shard knows it now; `None`: there is nothing that would let it in.
async fn credentials(
    app: &HttpAppState,
    device: &DeviceKey,
    until: Instant,
) -> Result<Option<Box<DeviceCredentials>>, HttpProblem> {
    let limiter = app.config.limiters.for_shard(app.backend.shard_of(device));
    let read = async {
        // A few at a time: strangers must not delay who is here.
        let _permit = limiter.authenticating.acquire().await;
        let left = until.saturating_duration_since(Instant::now());
        app.backend.call(device, Command::ReadCredentials, left).await
    };
    let read = tokio::time::timeout_at(until, read).await;
    match read.unwrap_or(Err(CallError::Unknown)) {
        Ok(CallReply {
            answer: CommandResponse::Credentials {
                credentials, status, ..
            },
            ..
        }) => Ok(credentials.filter(|_| status == RegistrationStatus::Enabled)),
        Ok(reply) => Err(unexpected_reply(&reply.answer)),
        Err(CallError::Refused(Refusal::NotRegistered | Refusal::Quarantined)) => Ok(None),
        // Why is for operators: whoever asks has proven nothing yet.
        Err(CallError::Refused(refusal)) => {
            tracing::debug!(%refusal, "a device cannot be judged");
            let detail = "nobody can judge this device now; nothing was stored, try again later";
            Err(HttpProblem::new(ProblemKind::Unavailable, detail))
        }
        Err(error) => Err(HttpProblem::of_call(error, AccessKind::Read)),
    }
}

/// One for all, so that nobody learns which devices there are.
fn unauthenticated() -> HttpProblem {
    let detail = "no device that may send telemetry here signed this, or the signature has expired; \
                  `holdfast device token ID` makes one that is good here";
    HttpProblem::new(ProblemKind::Unauthenticated, detail)
}
