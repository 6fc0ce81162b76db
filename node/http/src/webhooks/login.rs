//! Authenticates a webhook with the password of its gateway device, under the same limits as a login over MQTT.

use actix_web::dev::ServiceRequest;
use actix_web::http::header::AUTHORIZATION;
use actix_web::http::Method;
use actix_web::{HttpMessage as _, HttpRequest};
use actors::id::{DeviceId, DeviceKey, TenantId};
use base64::engine::general_purpose::STANDARD;
use base64::Engine as _;
use cluster::audit::{AuditRecordKind, CLUSTER};
use node_auth::identity::AuthFailure;
use node_auth::login::{LoginOrigin, PasswordRejection};
use node_base::audit::AuditDetails;
use node_base::clock::now;
use node_trace::DeviceTracer;

use crate::auth::bearer;
use crate::context::{audit_actor, requested_timeout, until, HttpAppState};
use crate::device_trace::requests;
use crate::problem::{HttpProblem, ProblemKind};
use crate::stale_catalog::not_current;
use crate::worker::Encrypted;
use crate::{client_address, device_auth, passwords};

/// Marks a request whose refusal is already in the audit log.
pub struct AuditedRefusal;

/// The unverified login of a webhook.
pub struct WebhookLogin {
    gateway: DeviceId,
    /// From the user name `{gateway}@{tenant}`.
    tenant_name: Option<String>,
    password: Vec<u8>,
}

/// The percent-encoded gateway in the path of a webhook.
pub fn gateway_in(path: &str) -> Option<&str> {
    path.strip_prefix("/api/v1/ingest/")?.split('/').next()
}

impl WebhookLogin {
    /// Returns `None` unless the request is a webhook with Basic or Bearer authentication.
    pub fn of(request: &ServiceRequest) -> Option<Self> {
        let gateway = gateway_in(request.path()).filter(|_| request.method() == Method::POST)?;
        let gateway = DeviceId::parse(&percent_encoding::percent_decode_str(gateway).decode_utf8_lossy()).ok()?;
        let mut values = request.headers().get_all(AUTHORIZATION);
        let value = values.next().filter(|_| values.next().is_none())?;
        Self::parse(gateway, value.as_bytes())
    }

    /// Returns the gateway.
    ///
    /// # Errors
    /// 401 unless the gateway is enabled and has this password; 429 after too many failures.
    pub async fn authenticate(self, app: &HttpAppState, request: &HttpRequest) -> Result<DeviceKey, HttpProblem> {
        if !app.backend.serves_devices() {
            return Err(not_current());
        }
        let tenant = device_auth::tenant_of_login(app, request, self.tenant_name.as_deref());
        requests::attach(request, DeviceTracer::of_claim(tenant, self.gateway.as_str()));
        let origin = LoginOrigin {
            peer: client_address::of(request).ok_or_else(wrong_password)?,
            is_encrypted: request.conn_data::<Encrypted>().is_some_and(|it| it.0),
        };
        let logins = &app.config.logins;
        if !logins.plaintext().allows_secrets(origin) {
            logins.count_plaintext_refusal();
            return Err(self.refuse(app, request, tenant, PasswordRejection::Plaintext));
        }
        let Some(tenant) = tenant else {
            if !app.backend.caught_up() {
                return Err(not_current());
            }
            self.audit(app, request, None, AuthFailure::UnknownTenant);
            return Err(wrong_password());
        };
        let device = DeviceKey::new(tenant, self.gateway.clone());
        let deadline = until(app, request, requested_timeout(request)?);
        let stored = device_auth::credentials(app, &device, deadline).await?.ok();
        let verdict = match passwords::stored_hash(stored.as_ref().map(|(credentials, _)| &**credentials)) {
            Some(hash) => logins.verify(origin, &self.password, hash, deadline).await,
            None => Err(logins.refuse_unknown(origin.peer, tenant, self.gateway.as_str())),
        };
        verdict.map_err(|rejection| self.refuse(app, request, Some(tenant), rejection))?;
        device_auth::check_not_excluded(app, &device).await?;
        Ok(device)
    }

    /// The path names the gateway, so the user name is free text unless it adds a tenant.
    fn parse(gateway: DeviceId, authorization: &[u8]) -> Option<Self> {
        if let Some(password) = bearer(authorization) {
            return Some(Self {
                gateway,
                tenant_name: None,
                password: password.to_vec(),
            });
        }
        let (scheme, encoded) = authorization.split_at_checked(6)?;
        let decoded = STANDARD.decode(encoded.trim_ascii()).ok();
        let decoded = decoded.filter(|_| scheme.eq_ignore_ascii_case(b"basic "))?;
        // Both a device id and a password may contain a colon.
        let after_id = decoded.strip_prefix(gateway.as_str().as_bytes());
        let rest = after_id.unwrap_or(&decoded);
        let (user, password) = rest.split_at(rest.iter().position(|byte| *byte == b':')?);
        let tenant_name = user.strip_prefix(b"@").filter(|_| after_id.is_some());
        Some(Self {
            tenant_name: tenant_name.map(|name| String::from_utf8_lossy(name).into_owned()),
            password: password[1..].to_vec(),
            gateway,
        })
    }

    fn refuse(
        &self,
        app: &HttpAppState,
        request: &HttpRequest,
        tenant: Option<TenantId>,
        rejection: PasswordRejection,
    ) -> HttpProblem {
        let (failure, problem) = match rejection {
            PasswordRejection::Wrong => (AuthFailure::InvalidCredentials, wrong_password()),
            PasswordRejection::Plaintext => {
                let detail = "a password needs HTTPS, unless listen.plaintext_networks lists the client's address";
                (
                    AuthFailure::PlaintextKey,
                    HttpProblem::new(ProblemKind::Unauthenticated, detail),
                )
            }
            PasswordRejection::Limited { retry_after } => {
                let detail = "too many logins have failed from this address; check the password, and retry later";
                let problem = HttpProblem::new(ProblemKind::Overloaded, detail);
                (AuthFailure::TooManyFailures, problem.with_retry_after(retry_after))
            }
            PasswordRejection::Busy => {
                let detail = "the node is busy verifying passwords; nothing was stored; retry later";
                return HttpProblem::new(ProblemKind::Overloaded, detail);
            }
        };
        self.audit(app, request, tenant, failure);
        problem
    }

    fn audit(&self, app: &HttpAppState, request: &HttpRequest, tenant: Option<TenantId>, failure: AuthFailure) {
        let by = audit_actor(request, app, None, "POST /api/v1/ingest/{gateway}".to_owned());
        let details = AuditDetails {
            object: format!("device {}", self.gateway),
            before: String::new(),
            after: failure.audit_json().to_string(),
        };
        let kind = (tenant.unwrap_or(CLUSTER), AuditRecordKind::Refused);
        app.config.audit.note(kind, by, details, now());
        request.extensions_mut().insert(AuditedRefusal);
    }
}

/// The same for every cause, so that it does not reveal which devices exist.
fn wrong_password() -> HttpProblem {
    let detail =
        "the password does not belong to an enabled device with this id; set one with `holdfast device update \
                  ID --password-file FILE`, and name another tenant in the header Holdfast-Tenant";
    HttpProblem::new(ProblemKind::Unauthenticated, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_found_under_any_user_name() {
        let basic = |text: &str| format!("basic {}", STANDARD.encode(text));
        for (authorization, expected) in [
            ("Bearer pä ss:word".to_owned(), Some((None, "pä ss:word"))),
            (basic("lo:ra:a:b"), Some((None, "a:b"))),
            (basic("lo:ra@acme:a:b"), Some((Some("acme"), "a:b"))),
            (basic("me@example.com:ä"), Some((None, "ä"))),
            (basic("@acme:a"), Some((None, "a"))),
            (basic(":a"), Some((None, "a"))),
            (basic("no colon"), None),
            ("Basic !".to_owned(), None),
            ("Token OmE=".to_owned(), None),
        ] {
            let login = WebhookLogin::parse(DeviceId::parse("lo:ra").unwrap(), authorization.as_bytes());
            let found = login.as_ref().map(|it| (it.tenant_name.as_deref(), &it.password[..]));
            let expected = expected.map(|(tenant, password)| (tenant, password.as_bytes()));
            assert_eq!(found, expected, "{authorization}");
        }
    }
}
