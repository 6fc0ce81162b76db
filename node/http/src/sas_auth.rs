//! Requests signed by a shared access policy: `Authorization: SharedAccessSignature sr=…&sig=…&se=…&skn=…`,
//! as programs of Azure's clouds send them.
//!
//! The host name in `sr` says whose hub is meant, and the key of a policy of that very tenant has to have
//! signed it: a name alone gains nobody anything.

use actix_web::dev::ServiceRequest;
use actors::device::{AuthProof, Policy, Refusal};
use actors::time::Timestamp;
use node_base::access::permission::Permissions;
use node_base::access::right;
use node_base::identity::{has_expired, policy, sas};
use node_base::rfc3339;
use percent_encoding::percent_decode_str;

use super::auth::{current_access, Caller};
use super::context::HttpAppState;
use super::problem::{AccessKind, HttpProblem, ProblemKind};

/// Who signed the request, and what they may.
///
/// # Errors
/// 401 unless a policy of the tenant signed it for this path; 503 if the root key of its keys is not here.
pub fn authenticate(
    app: &HttpAppState,
    request: &ServiceRequest,
    text: &str,
    now: Timestamp,
) -> Result<(Caller, Permissions), HttpProblem> {
    let token = sas::parse(text).ok_or_else(|| unauthenticated("the shared access signature cannot be read"))?;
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
            "the shared access signature ended at {expired_at}, and by this node's clock it is {now}"
        )));
    }
    let verified = policy::verify(
        &access,
        (tenant, name),
        &proof,
        app.backend.key_protection(),
        (now, tolerance),
    );
    let (vouched, policy) = verified.map_err(|refusal| match refusal {
        Refusal::NotProven => unauthenticated("no such shared access policy signed this here"),
        refusal => HttpProblem::of_refusal(refusal, AccessKind::Read),
    })?;
    let who = Caller::Policy {
        of: tenant,
        vouched,
        expires: token.expires_at,
    };
    Ok((who, right::permitted(&policy.rights).tenant_scoped()))
}

/// Back ends bring no other token: what helps them is another connection string.
fn unauthenticated(reason: &str) -> HttpProblem {
    let advice = "`holdfast policy show NAME` prints the connection string that is good here";
    HttpProblem::new(ProblemKind::Unauthenticated, format!("{reason}; {advice}"))
}
