//! Forwards the provisioning and EST requests of devices upstream. A device gets its response only when its mirror has
//! the new credentials, so it can connect at once, also if the uplink fails then.

use std::future::Future;
use std::time::Duration;

use cluster::api::ScopeEntry;
use node_auth::provisioning::forwarding::{ForwardedAssignment, ForwardedRegistration, RegistrationForwarder};
use node_auth::provisioning::{DeviceAssignment, RegistrationError, RegistrationRateLimiter};
use node_auth::tls::edge_ca::hosts_of;
use tokio::sync::Semaphore;

use super::{local_key, EdgeUplink};
use crate::calls::read_state;
use crate::protocol::EdgeError;
use crate::trust_protocol::{DeviceAccess, EstFailure, EstRequest, EstResponse, TrustRequest};
use crate::Result;

/// Shorter than the timeouts of Azure's SDKs.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);
const CONCURRENT_MAX: usize = 4;
const MIRROR_CHECK_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_AFTER_SECS: u64 = 5;

/// Keeps clients, which are not authenticated yet, from filling the uplink.
pub(super) struct ForwardingLimits {
    rate: RegistrationRateLimiter<()>,
    slots: Semaphore,
}

impl Default for ForwardingLimits {
    fn default() -> Self {
        Self {
            rate: RegistrationRateLimiter::for_edges(),
            slots: Semaphore::new(CONCURRENT_MAX),
        }
    }
}

impl RegistrationForwarder for EdgeUplink {
    fn forward_registration(&self, registration: ForwardedRegistration) -> ForwardedAssignment<'_> {
        Box::pin(async move {
            if !self.forwarding.rate.try_acquire(()) {
                return Err(RegistrationError::RateLimited);
            }
            let result = self.while_connected(self.register_upstream(registration)).await;
            result.unwrap_or(Err(RegistrationError::Unavailable))
        })
    }
}

impl EdgeUplink {
    /// Returns certificates in DER.
    pub async fn forward_est(&self, request: EstRequest) -> Result<Vec<Vec<u8>>, EstFailure> {
        if !self.forwarding.rate.try_acquire(()) {
            return Err(EstFailure::RateLimited(RETRY_AFTER_SECS));
        }
        let result = self.while_connected(self.enroll_upstream(request)).await;
        result.unwrap_or_else(|error| Err(EstFailure::Unavailable(format!("failed to ask upstream: {error}"))))
    }

    async fn register_upstream(
        &self,
        registration: ForwardedRegistration,
    ) -> Result<Result<DeviceAssignment, RegistrationError>> {
        let response: Result<(DeviceAssignment, DeviceAccess), RegistrationError> = {
            let _slot = self.forwarding.slots.acquire().await;
            self.request_trust(TrustRequest::Register(Box::new(registration)))
                .await?
        };
        let (assignment, access) = match response {
            Ok(registered) => registered,
            Err(error) => return Ok(Err(error)),
        };
        self.await_mirror(&access).await?;
        Ok(Ok(DeviceAssignment {
            hub: self.host(),
            ..assignment
        }))
    }

    async fn enroll_upstream(&self, request: EstRequest) -> Result<Result<Vec<Vec<u8>>, EstFailure>> {
        let response: Result<EstResponse, EstFailure> = {
            let _slot = self.forwarding.slots.acquire().await;
            self.request_trust(TrustRequest::Est(Box::new(request))).await?
        };
        if let Some(access) = response.as_ref().ok().and_then(|it| it.access.as_ref()) {
            self.await_mirror(access).await?;
        }
        Ok(response.map(|it| it.certificates))
    }

    async fn while_connected<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        if !self.connection.borrow().is_up() {
            return Err(EdgeError::Unavailable("the edge's uplink is down".to_owned()));
        }
        let result = tokio::time::timeout(FORWARD_TIMEOUT, request).await;
        let result = result.unwrap_or_else(|_| Err(EdgeError::Unavailable("the request timed out".to_owned())));
        result.inspect_err(|error| tracing::debug!(%error, "failed to forward a device's request"))
    }

    async fn await_mirror(&self, access: &DeviceAccess) -> Result<()> {
        if let Some(site) = &self.settings.trust {
            // A clock that is behind would make the new certificate look not valid yet.
            self.store_trust(site).await;
        }
        if !self.is_mirrored(access).await? {
            self.work
                .send_modify(|work| work.changed.extend([access.device.clone()]));
            while !self.is_mirrored(access).await? {
                tokio::time::sleep(MIRROR_CHECK_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn is_mirrored(&self, access: &DeviceAccess) -> Result<bool> {
        let state = read_state(&self.cluster, &local_key(&access.device)).await?;
        Ok(ScopeEntry::of(&access.device, &state).is_some_and(|entry| entry.access == access.digest))
    }

    /// The host to which provisioned devices connect: the first approved one, or else one from the certificate.
    fn host(&self) -> String {
        let site = self.settings.trust.as_deref();
        let approved = site.and_then(|it| it.settings()?.hosts.into_iter().next());
        let certified = || {
            let is_usable =
                |host: &String| !matches!(&**host, "localhost" | "127.0.0.1" | "::1") && !host.contains('*');
            hosts_of(&site?.certificate()?.0).into_iter().find(is_usable)
        };
        approved.or_else(certified).unwrap_or_else(|| "localhost".to_owned())
    }
}
