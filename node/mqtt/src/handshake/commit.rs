//! The last step of a CONNECT: checks the tenant's quota, and has the device actor verify the credentials and open a
//! session.

use actors::device::{AuthProof, OpenSession, Will, EXPIRY_NEVER_SECS};
use actors::id::DeviceKey;
use node_auth::identity::policy::VerifiedPolicyKey;
use node_auth::identity::{ClaimedIdentity, Dialect};

use super::attempt::{ConnectAttempt, ConnectDenial};
use super::identify::IdentifiedClient;
use super::open_session::{self, OpenedMqttSession};
use super::profile::ProfileRequest;
use crate::mailbox::ConnectionStop;
use crate::quota_check::QuotaGrant;
use crate::reasons::ConnectRejection;

impl ConnectAttempt<'_> {
    pub(super) async fn commit(
        &self,
        client: &IdentifiedClient,
        policy_key: Option<VerifiedPolicyKey>,
        (will, profile): (Option<Will>, ProfileRequest<'_>),
    ) -> Result<OpenedMqttSession, ConnectDenial> {
        let (shared, identity) = (self.shared, &client.identity);
        let command = self.open_command(identity, policy_key.as_ref(), will);
        let key = DeviceKey::new(identity.tenant, identity.device.clone());
        let share = shared.handshake_shares.try_acquire(identity.tenant, 1);
        let Some(_permits) = share.zip(shared.handshakes.try_guard()) else {
            return Err(ConnectRejection::Busy.into());
        };
        let QuotaGrant { slot, takes_over } = QuotaGrant::request(shared, &key, self.tracer).await?;
        let opened = open_session::commit(shared, (key, slot), (command, profile), self.tracer).await;
        let opened = opened.map_err(|denial| self.reject(identity, denial));
        if let Err(denial) = self.check_not_redirected(identity.tenant) {
            if let Ok(opened) = &opened {
                shared.registry.remove(&opened.key, &opened.mailbox);
            }
            return Err(denial);
        }
        // All failures look the same here, so that they do not reveal whether the device is connected.
        let opened = opened.map_err(|denial| ConnectDenial {
            entry: if takes_over {
                ConnectRejection::OverQuota
            } else {
                denial.entry
            },
            ..denial
        })?;
        self.stop_if_revoked(&opened, policy_key);
        Ok(opened)
    }

    fn open_command(
        &self,
        identity: &ClaimedIdentity,
        policy_key: Option<&VerifiedPolicyKey>,
        will: Option<Will>,
    ) -> OpenSession {
        OpenSession {
            gateway: self.shared.devices.gateway(),
            clean_start: self.request.clean_start,
            expiry_secs: requested_expiry(identity.dialect, self.request.expiry_secs),
            keep_alive_secs: self.request.keep_alive_secs,
            protocol: self.protocol.level(),
            will,
            via: None,
            proof: self.with_login(policy_key.map_or_else(|| identity.proof.clone(), |by| AuthProof::Policy(by.key))),
            connect_id: rand::random(),
            model: identity.model.clone(),
        }
    }

    /// If the tenant was disabled or the policy key removed meanwhile, the task that closes their connections may have
    /// missed this one.
    fn stop_if_revoked(&self, opened: &OpenedMqttSession, policy_key: Option<VerifiedPolicyKey>) {
        let (shared, tenant) = (self.shared, opened.key.tenant);
        if !shared.devices.tenants().borrow().is_enabled(tenant) {
            opened.mailbox.stop(ConnectionStop::Disabled);
        }
        if let Some(by) = policy_key {
            shared
                .registry
                .set_delegated_key(&opened.key, &opened.mailbox, by.clone());
            if !by.is_valid(&shared.devices.access().borrow(), tenant) {
                opened.mailbox.stop(ConnectionStop::Disabled);
            }
        }
    }
}

/// Azure's SDKs subscribe once per process, and IoT Hub does not expire sessions, so their sessions last as long as the
/// device exists.
fn requested_expiry(dialect: Dialect, requested_secs: u32) -> u32 {
    match (dialect, requested_secs) {
        (_, 0) => 0,
        (Dialect::Azure, _) => EXPIRY_NEVER_SECS,
        // As long as the policy allows.
        (Dialect::Native, EXPIRY_NEVER_SECS) => u32::MAX,
        (Dialect::Native, secs) => secs,
    }
}
