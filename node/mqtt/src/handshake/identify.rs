//! The first step of a CONNECT: determines the tenant, the device and its unverified credentials.

use actors::device::AuthProof;
use cluster::audit::CLUSTER;
use node_auth::identity::{AuthFailure, Certificate, ClaimedIdentity, ConnectClaim, IdentityRejection};
use node_base::clock::now;

use super::attempt::{unknown_client_rejection, ConnectAttempt, ConnectDenial};
use super::password::CredentialReading;
use crate::reasons::ConnectRejection;

/// The device that a CONNECT claims to be.
pub(super) struct IdentifiedClient {
    pub(super) identity: ClaimedIdentity,
    /// The client certificate, if it is the proof.
    pub(super) certificate: Option<Certificate>,
}

impl ConnectAttempt<'_> {
    pub(super) fn identify(&self) -> Result<IdentifiedClient, ConnectDenial> {
        let authenticator = &self.shared.authenticator;
        let certificate = Certificate::from_chain(self.stream.certificates(), &authenticator.authority);
        let claim = self.claim(certificate.as_ref());
        let tenants = self.shared.devices.tenants().borrow().clone();
        let identity = if self.is_network_allowed() {
            authenticator.identify(&claim, &tenants)
        } else {
            Err(IdentityRejection::NotAuthorised(AuthFailure::PlaintextKey))
        };
        let identity = identity.map_err(|error| match error {
            IdentityRejection::ClientId => ConnectDenial::from(ConnectRejection::BadClientId),
            IdentityRejection::NotAuthorised(detail @ AuthFailure::PlaintextKey) => {
                let tenant = authenticator.named_tenant(claim.username, claim.client_id, claim.dialled, &tenants);
                ConnectDenial::new(tenant.unwrap_or(CLUSTER), ConnectRejection::NotAuthorised, detail)
            }
            IdentityRejection::NotAuthorised(detail) => {
                ConnectDenial::new(CLUSTER, unknown_client_rejection(self.shared), detail)
            }
        })?;
        // A certificate that is presented beside a password is not used, and its validity does not matter.
        let is_proof =
            matches!(identity.proof, AuthProof::Certificate { .. }) && self.reading == CredentialReading::Usual;
        let certificate = certificate.filter(|_| is_proof);
        Ok(IdentifiedClient { identity, certificate })
    }

    /// What the client presents, without the parts that this reading of its credentials ignores.
    pub(super) fn claim<'a>(&'a self, certificate: Option<&'a Certificate>) -> ConnectClaim<'a> {
        let (username, password) = (self.request.username.as_deref(), self.request.password.as_deref());
        ConnectClaim {
            peer: self.peer,
            client_id: &self.request.client_id,
            username: username.filter(|_| self.reading != CredentialReading::PasswordWithoutUserName),
            password: password.filter(|_| self.reading == CredentialReading::Usual),
            certificate,
            dialled: self.stream.dialled(),
            is_encrypted: self.stream.is_private(),
        }
    }

    /// Adds the cause to a refusal of an identified client's credentials.
    pub(super) fn reject(&self, identity: &ClaimedIdentity, denial: ConnectDenial) -> ConnectDenial {
        if denial.entry != ConnectRejection::NotAuthorised {
            return denial;
        }
        let tolerance_secs = self.shared.policy.get().token_tolerance_secs;
        ConnectDenial {
            detail: Some(AuthFailure::classify(&identity.proof, now(), tolerance_secs)),
            tenant: identity.tenant,
            ..denial
        }
    }
}
