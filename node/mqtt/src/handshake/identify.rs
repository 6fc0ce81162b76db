//! The first step of a CONNECT: determines the tenant, the device and its unverified credentials.

use actors::device::AuthProof;
use cluster::audit::CLUSTER;
use node_auth::identity::{AuthFailure, Certificate, ClaimedIdentity, ConnectClaim, IdentityRejection};
use node_base::clock::now;

use super::attempt::{unknown_client_rejection, ConnectAttempt, ConnectDenial};
use crate::reasons::ConnectRejection;

/// The device that a CONNECT claims to be.
pub(super) struct IdentifiedClient {
    pub(super) identity: ClaimedIdentity,
    /// The client certificate, if it is the proof.
    pub(super) certificate: Option<Certificate>,
}

impl ConnectAttempt<'_> {
    pub(super) fn identify(&self) -> Result<IdentifiedClient, ConnectDenial> {
        let Self {
            shared,
            request,
            stream,
            ..
        } = *self;
        let certificate = Certificate::from_chain(stream.certificates(), &shared.authenticator.authority);
        let claim = ConnectClaim {
            peer: self.peer,
            client_id: &request.client_id,
            username: request.username.as_deref(),
            password: request.password.as_deref(),
            certificate: certificate.as_ref(),
            dialled: stream.dialled(),
            is_encrypted: stream.is_private(),
        };
        let tenants = shared.devices.tenants();
        let identity = shared.authenticator.identify(&claim, &tenants.borrow());
        let identity = identity.map_err(|error| match error {
            IdentityRejection::ClientId => ConnectDenial::from(ConnectRejection::BadClientId),
            IdentityRejection::NotAuthorised(detail) => self.deny(CLUSTER, unknown_client_rejection(shared), detail),
        })?;
        // A certificate that is presented beside a password is not used, and its validity does not matter.
        let certificate = certificate.filter(|_| matches!(identity.proof, AuthProof::Certificate { .. }));
        Ok(IdentifiedClient { identity, certificate })
    }

    /// The denial for a rejection of an identified client. A refusal of its credentials is audited with its cause.
    pub(super) fn reject(&self, identity: &ClaimedIdentity, entry: ConnectRejection) -> ConnectDenial {
        if entry != ConnectRejection::NotAuthorised {
            return entry.into();
        }
        let tolerance_secs = self.shared.policy.get().token_tolerance_secs;
        let cause = AuthFailure::classify(&identity.proof, now(), tolerance_secs);
        self.deny(identity.tenant, entry, cause)
    }
}
