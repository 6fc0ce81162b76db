//! Requests signed by a shared access policy: `Authorization: SharedAccessSignature sr=…&sig=…&se=…&skn=…`,
//! as programs of Azure's clouds send them.
//!
//! The host name in `sr` says whose hub is meant, and the key of a policy of that very tenant has to have
//! signed it: a name alone gains nobody anything.

use actix_web::dev::ServiceRequest;
use actors::device::{Policy, Proof, Refusal};
use actors::time::Timestamp;
use node_base::access::permission::Permissions;
use node_base::access::right;
use node_base::identity::{has_ended, policy, sas};
use node_base::stamp;
use percent_encoding::percent_decode_str;

use super::auth::{known_access, Who};
use super::context::App;
use super::problem::{Ask, Kind, Problem};

/// Who signed the request, and what they may.
///
/// # Errors
/// 401 unless a policy of the tenant signed it for this path; 503 if the root key of its keys is not here.
pub fn judge(app: &App, request: &ServiceRequest, text: &str, now: Timestamp) -> Result<(Who, Permissions), Problem> {
    let token = sas::parse(text).ok_or_else(|| refused("the shared access signature cannot be read"))?;
    let name = token.policy.as_deref();
    let name = name.ok_or_else(|| refused("the shared access signature names no policy (skn)"))?;
    let host = token.resource.split('/').next().unwrap_or_default();
    let tenants = app.backend.tenants().borrow().clone();
    let tenant = app.config.hub.whose(host, &tenants);
    let tenant = tenant.ok_or_else(|| refused("the shared access signature is for a host that is not this hub"))?;
    let path = percent_decode_str(request.path()).decode_utf8_lossy();
    if !token.covers(&format!("{host}{path}")) {
        return Err(refused("the shared access signature is for another path (sr)"));
    }
    let proof = Proof::Signature {
        signed: token.signed.clone(),
        signature: token.signature.clone(),
        expires_at: token.expires_at,
    };
    let access = known_access(app, request)?;
    let tolerance = Policy::default().token_tolerance_secs;
    if has_ended(token.expires_at, now, tolerance) {
        let [ended, now] = [token.expires_at, now].map(stamp::text);
        return Err(refused(&format!(
            "the shared access signature ended at {ended}, and by this node's clock it is {now}"
        )));
    }
    let judged = policy::judge(
        &access,
        (tenant, name),
        &proof,
        app.backend.key_care(),
        (now, tolerance),
    );
    let (vouched, policy) = judged.map_err(|refusal| match refusal {
        Refusal::NotProven => refused("no such shared access policy signed this here"),
        refusal => Problem::of_refusal(refusal, Ask::Read),
    })?;
    let who = Who::Policy {
        of: tenant,
        vouched,
        expires: token.expires_at,
    };
    Ok((who, right::permitted(&policy.rights).within_tenants()))
}

/// Back ends bring no other token: what helps them is another connection string.
fn refused(why: &str) -> Problem {
    let advice = "`holdfast policy show NAME` prints the connection string that is good here";
    Problem::new(Kind::Unauthenticated, format!("{why}; {advice}"))
}
