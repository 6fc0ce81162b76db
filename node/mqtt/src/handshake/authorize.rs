//! The second step of a CONNECT: the checks of a device's credentials that need no device actor.

use std::time::Duration;

use actors::device::Refusal;
use actors::id::TenantId;
use actors::time::Timestamp;
use node_auth::identity::policy::{self, VerifiedPolicyKey, DEVICE_CONNECT};
use node_auth::identity::tenant::{claimed, ClaimedTenant};
use node_auth::identity::ClaimedIdentity;
use node_base::clock::now;

use super::attempt::{unknown_client_rejection, ConnectAttempt, ConnectDenial};
use super::identify::IdentifiedClient;
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;

impl ConnectAttempt<'_> {
    /// Returns the shared access policy key, if the device presents one instead of its own.
    pub(super) fn authorize(&self, client: &IdentifiedClient) -> Result<Option<VerifiedPolicyKey>, ConnectDenial> {
        let identity = &client.identity;
        // Before authentication, because a standby may not have the device's current credentials.
        self.check_not_redirected(identity.tenant)?;
        if let Some(Err(detail)) = client.certificate.as_ref().map(|it| it.check_validity(now())) {
            return Err(ConnectDenial::new(
                identity.tenant,
                ConnectRejection::NotAuthorised,
                detail,
            ));
        }
        let verified = policy_key(self.shared, identity);
        if let (Some(tracer), Err(ConnectRejection::NotAuthorised)) = (self.tracer, &verified) {
            tracer.refused(
                "session",
                "no shared access policy with DeviceConnect accepts its token",
            );
        }
        verified.map_err(|entry| self.reject(identity, entry.into()))
    }

    /// Fails if another stamp serves the tenant.
    pub(super) fn check_not_redirected(&self, tenant: TenantId) -> Result<(), ConnectDenial> {
        let tenants = self.shared.devices.tenants().borrow().clone();
        if tenants.stamps().redirect(tenant).is_none() {
            return Ok(());
        }
        let named = claimed(self.request.username.as_deref(), &self.request.client_id, &tenants);
        let is_named = matches!(named, Ok(ClaimedTenant::Tenant(id)) if id == tenant);
        Err(ConnectDenial {
            server: self.shared.redirect(tenant, is_named),
            ..ConnectRejection::Redirected.into()
        })
    }

    /// The remaining validity of the client's credentials; `None` if they do not expire.
    pub(super) fn valid_for(&self, client: &IdentifiedClient) -> Option<Duration> {
        // A token stays valid slightly beyond its expiry, to tolerate device clock skew.
        let tolerance_ms = u64::from(self.shared.policy.get().token_tolerance_secs) * 1000;
        let token_end = client.identity.expires_at.map(|end| end.plus_millis(tolerance_ms));
        let certificate_end = client.certificate.as_ref().map(|it| it.validity.end);
        token_end.or(certificate_end).map(remaining)
    }
}

/// Verifies the shared access policy key, if the device presents one instead of its own.
fn policy_key(
    shared: &GatewayContext,
    identity: &ClaimedIdentity,
) -> Result<Option<VerifiedPolicyKey>, ConnectRejection> {
    let Some(name) = &identity.policy else {
        return Ok(None);
    };
    if !shared.devices.caught_up() {
        return Err(ConnectRejection::Unavailable);
    }
    let access = shared.devices.access().borrow().clone();
    let (now, rules) = (now(), shared.policy.get());
    let of = (identity.tenant, name.as_str());
    let verified = policy::verify(
        &access,
        of,
        &identity.proof,
        rules.keys,
        (now, rules.token_tolerance_secs),
    );
    match verified {
        Ok((policy_key, by)) if by.rights.iter().any(|right| right == DEVICE_CONNECT) => Ok(Some(policy_key)),
        Ok(_) | Err(Refusal::NotProven) => Err(unknown_client_rejection(shared)),
        Err(_) => Err(ConnectRejection::Unavailable),
    }
}

/// The time until `end`.
fn remaining(end: Timestamp) -> Duration {
    let remaining = end.0.saturating_sub(now().0);
    // Capped at a value that outlasts any process and cannot overflow an `Instant`.
    Duration::from_millis(remaining).min(Duration::from_secs(100 * 365 * 24 * 3600))
}
