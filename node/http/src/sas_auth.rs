//! Authenticates requests signed with a shared access policy, as sent by Azure IoT Hub clients: `Authorization:
//! SharedAccessSignature sr=…&sig=…&se=…&skn=…`.
//!
//! The host name in `sr` selects the tenant. The signature must match a policy key of that tenant, so the host name
//! alone grants no access.

use actix_web::dev::ServiceRequest;
use actors::device::{AuthProof, Policy, Refusal};
use actors::time::Timestamp;
use node_auth::access::permission::Permissions;
use node_auth::access::right;
use node_auth::identity::{has_expired, policy, sas};
use node_base::rfc3339;
use percent_encoding::percent_decode_str;

use super::auth::{current_access, Caller};
use super::context::HttpAppState;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

/// Verifies the signature and returns the caller and its permissions.
///
/// # Errors
/// 401 unless a policy of the tenant signed the request for this path; 503 if this node lacks the root key that wraps
/// the policy's keys.
pub fn authenticate(
    app: &HttpAppState,
    request: &ServiceRequest,
    text: &str,
    now: Timestamp,
) -> Result<(Caller, Permissions), HttpProblem> {
    let token = sas::parse(text).ok_or_else(|| unauthenticated("the shared access signature is malformed"))?;
    let name = token.policy.as_deref();
    let name = name.ok_or_else(|| unauthenticated("the shared access signature names no policy (skn)"))?;
    let host = token.resource.split('/').next().unwrap_or_default();
    let tenants = app.backend.tenants().borrow().clone();
    let tenant = app.config.hub.tenant_for_host(host, &tenants);
    let tenant =
        tenant.ok_or_else(|| unauthenticated("the shared access signature is for a host that is not this hub"))?;
    let path = percent_decode_str(request.path()).decode_utf8_lossy();
    if !token.covers(&format!("{host}{path}")) {
        return Err(unauthenticated("the shared access signature is for another path (sr)"));
    }
    let proof = AuthProof::Signature {
        signed: token.signed.clone(),
        signature: token.signature.clone(),
        expires_at: token.expires_at,
    };
    let access = current_access(app, request)?;
    let tolerance = Policy::default().token_tolerance_secs;
    if has_expired(token.expires_at, now, tolerance) {
        let [expired_at, now] = [token.expires_at, now].map(rfc3339::text);
        return Err(unauthenticated(&format!(
            "the shared access signature expired at {expired_at}; this node's time is {now}"
        )));
    }
    let verified = policy::verify(
        &access,
        (tenant, name),
        &proof,
        app.backend.key_protection(),
        (now, tolerance),
    );
    let (verified_key, policy) = verified.map_err(|refusal| match refusal {
        Refusal::NotProven => unauthenticated("the signature does not match any shared access policy of this hub"),
        refusal => HttpProblem::of_refusal(refusal, AccessKind::Read),
    })?;
    let who = Caller::Policy {
        of: tenant,
        verified_key,
        expires: token.expires_at,
    };
    Ok((who, right::permitted(&policy.rights).tenant_scoped()))
}

/// Builds a 401 that points to the connection string, the only credential that these applications use.
fn unauthenticated(reason: &str) -> HttpProblem {
    let advice = "`holdfast policy show NAME` prints a valid connection string";
    HttpProblem::new(ProblemKind::Unauthenticated, format!("{reason}; {advice}"))
}
