//! Telemetry that a device signs for itself: `Authorization: SharedAccessSignature sr=devices%2F{id}&sig=…&se=…`,
//! the token that is its password over MQTT.
//!
//! What it has to prove is asked of its shard for each request, so that a revocation counts at once. Who proves
//! nothing does not learn whether there is such a device.

use actix_web::dev::ServiceRequest;
use actix_web::http::header::{AUTHORIZATION, HOST};
use actix_web::http::uri::Authority;
use actors::device::{Answer, Command, Credentials, Policy, Proof, Refusal, Status};
use actors::id::{DeviceId, DeviceKey, TenantId};
use actors::ports::{CallError, Reply};
use actors::time::Timestamp;
use node_base::access::permission::{Permission, Permissions};
use node_base::clock::now;
use node_base::identity::tenant::{self, ClaimedTenant};
use node_base::identity::{sas, Dialled, Why};
use tokio::time::Instant;

use super::auth::{named, Who};
use super::context::{asked, odd_answer, until, App};
use super::ingest::open_meter;
use super::problem::{Ask, Kind, Problem};
use super::stale_catalog::not_current;

/// Which device is said to have signed the request, and what is to prove it.
pub struct Claim {
    device: DeviceId,
    /// For which the token was made, if for one.
    host: Option<String>,
    proof: Proof,
    expires: Timestamp,
}

/// `None`: no device is said to have.
pub fn claim(request: &ServiceRequest) -> Option<Claim> {
    let mut values = request.headers().get_all(AUTHORIZATION);
    let token = sas::parse(values.next()?.to_str().ok()?)?;
    if token.policy.is_some() || values.next().is_some() {
        return None;
    }
    let (host, device) = token.device()?;
    Some(Claim {
        device,
        host: host.map(str::to_owned),
        proof: Proof::Signature {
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
pub async fn judge(app: &App, request: &ServiceRequest, claim: Claim) -> Result<(Who, Permissions), Problem> {
    // The tenant may have been created or disabled without this node's knowledge.
    if !app.backend.serves_devices() {
        return Err(not_current());
    }
    let of = whose(app, request, claim.host.as_deref());
    let of = of.map_err(|problem| {
        if app.backend.caught_up() {
            problem
        } else {
            not_current()
        }
    })?;
    // What will be refused anyway is not worth a read.
    open_meter(app, of)?;
    let device = DeviceKey::new(of, claim.device);
    let until = until(app, request.request(), asked(request.request())?);
    let tolerance = Policy::default().token_tolerance_secs;
    // Without credentials nothing is proven, also where such a device may connect over MQTT.
    let proven = credentials(app, &device, until)
        .await?
        .is_some_and(|credentials| credentials.prove(&claim.proof, now(), tolerance).is_ok());
    if !proven {
        let why = Why::refused(&claim.proof, now(), tolerance);
        tracing::debug!(%device, %why, "telemetry over HTTP refused");
        return Err(refused());
    }
    let who = Who::Device {
        of,
        id: device.device,
        expires: claim.expires,
    };
    Ok((who, Permissions::of(&[Permission::TelemetryWrite])))
}

/// Why telemetry was not stored. A device that was disabled or deleted meanwhile is told what it is told when it
/// proves nothing, as over MQTT.
pub fn not_stored(who: &Who, error: CallError) -> Problem {
    match (who, error) {
        (Who::Device { .. }, CallError::Refused(Refusal::Disabled | Refusal::NotRegistered)) => refused(),
        (_, error) => Problem::of_call(error, Ask::Write),
    }
}

/// The tenant whose device is meant, by the names that say so over MQTT; the header stands for the user name.
fn whose(app: &App, request: &ServiceRequest, host: Option<&str>) -> Result<TenantId, Problem> {
    let tenants = app.backend.tenants().borrow().clone();
    let told = match (host, named(request)?) {
        (Some(host), _) => app.config.hub.whose(host, &tenants).map(ClaimedTenant::Tenant),
        (None, Some(name)) => tenants.named(name).map(|tenant| ClaimedTenant::Tenant(tenant.id)),
        (None, None) => Some(ClaimedTenant::Nothing),
    };
    let dialled = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let dialled = dialled.and_then(|host| host.parse::<Authority>().ok());
    let dialled = Dialled {
        server_name: None,
        web_host: dialled.as_ref().map(Authority::host),
    };
    let meant = told.and_then(|told| tenant::meant(told, dialled, &tenants).ok());
    meant.ok_or_else(refused)
}

/// What the device has to prove, as its shard knows it now; `None`: there is nothing that would let it in.
async fn credentials(app: &App, device: &DeviceKey, until: Instant) -> Result<Option<Box<Credentials>>, Problem> {
    let gate = app.config.gates.of(app.backend.shard_of(device));
    let read = async {
        // A few at a time: strangers must not delay who is here.
        let _turn = gate.proving.acquire().await;
        let left = until.saturating_duration_since(Instant::now());
        app.backend.call(device, Command::ReadCredentials, left).await
    };
    let read = tokio::time::timeout_at(until, read).await;
    match read.unwrap_or(Err(CallError::Unknown)) {
        Ok(Reply {
            answer: Answer::Credentials {
                credentials, status, ..
            },
            ..
        }) => Ok(credentials.filter(|_| status == Status::Enabled)),
        Ok(reply) => Err(odd_answer(&reply.answer)),
        Err(CallError::Refused(Refusal::NotRegistered | Refusal::Quarantined)) => Ok(None),
        // Why is for operators: whoever asks has proven nothing yet.
        Err(CallError::Refused(refusal)) => {
            tracing::debug!(%refusal, "a device cannot be judged");
            let detail = "nobody can judge this device now; nothing was stored, try again later";
            Err(Problem::new(Kind::Unavailable, detail))
        }
        Err(error) => Err(Problem::of_call(error, Ask::Read)),
    }
}

/// One for all, so that nobody learns which devices there are.
fn refused() -> Problem {
    let detail = "no device that may send telemetry here signed this, or the signature has expired; \
                  `holdfast device token ID` makes one that is good here";
    Problem::new(Kind::Unauthenticated, detail)
}
