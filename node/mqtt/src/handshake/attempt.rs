//! The steps of a device's CONNECT: identify the device, authorize it, check its will, and commit its session.

use std::sync::Arc;
use std::time::Duration;

use actors::device::LoginDigest;
use actors::id::TenantId;
use bytestring::ByteString;
use cluster::audit::CLUSTER;
use node_auth::identity::{AuthFailure, Dialect};
use node_base::client_address::ClientAddress;
use node_trace::DeviceTracer;

use super::check_serving;
use super::identify::IdentifiedClient;
use super::open_session::OpenedMqttSession;
use super::password::{CredentialReading, PasswordStage};
use crate::connect::MqttConnectRequest;
use crate::denial::Denial;
use crate::proto::MqttProtocol;
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;
use crate::stream::ClientStream;

/// A device's CONNECT and the connection that carries it.
#[derive(Clone, Copy)]
pub(super) struct ConnectAttempt<'a> {
    pub(super) shared: &'a Arc<GatewayContext>,
    pub(super) protocol: &'a MqttProtocol,
    pub(super) request: &'a MqttConnectRequest,
    pub(super) peer: ClientAddress,
    pub(super) stream: &'a ClientStream,
    pub(super) tracer: Option<&'a DeviceTracer>,
    pub(super) reading: CredentialReading,
    /// Set if the request names the device that this login has led to.
    pub(super) login: Option<LoginDigest>,
}

/// The session, its dialect, and the remaining validity of the credentials.
pub(super) type ConnectOutcome = Result<(OpenedMqttSession, Dialect, Option<Duration>), ConnectDenial>;

/// A rejected CONNECT: the reason sent to the client, and the cause that only operators see.
pub(super) struct ConnectDenial {
    pub(super) entry: ConnectRejection,
    /// Set for a failed authentication or authorization.
    pub(super) detail: Option<AuthFailure>,
    /// The tenant whose audit log records `detail`.
    pub(super) tenant: TenantId,
    /// The address that the client should use instead.
    pub(super) server: Option<ByteString>,
    pub(super) password: PasswordStage,
    /// Set if the device does not exist or is disabled. Only the audit log reveals it.
    pub(super) device_status: Option<&'static str>,
    /// The request to record instead, if a login has led to a device.
    pub(super) as_device: Option<Box<MqttConnectRequest>>,
    /// The request to show instead, if the client id may be a token.
    pub(super) concealed: Option<Box<MqttConnectRequest>>,
}

impl ConnectDenial {
    pub(super) fn new(tenant: TenantId, entry: ConnectRejection, detail: AuthFailure) -> Self {
        Self {
            detail: Some(detail),
            tenant,
            ..entry.into()
        }
    }

    /// Whether the device exists and has a password.
    pub(super) fn is_password_checked(&self) -> bool {
        matches!(self.password, PasswordStage::Checked)
    }
}

impl From<ConnectRejection> for ConnectDenial {
    fn from(entry: ConnectRejection) -> Self {
        Self {
            entry,
            detail: None,
            tenant: CLUSTER,
            server: None,
            password: PasswordStage::NotReached,
            device_status: None,
            as_device: None,
            concealed: None,
        }
    }
}

impl ConnectAttempt<'_> {
    /// Counts and audits a failed authentication once, however many attempts it took.
    pub(super) async fn open(&self) -> ConnectOutcome {
        self.check_request().map_err(|entry| self.conceal_token(entry.into()))?;
        if self.request.username.as_deref().is_some_and(|name| name.contains('@')) {
            if let Some(opened) = Box::pin(self.open_outside_named_tenant()).await {
                return opened.map_err(|denial| self.conceal_token(denial));
            }
        }
        let denial = match self.open_device().await {
            Err(denial) => denial,
            opened => return opened,
        };
        let opened = Box::pin(self.reconsider(denial)).await;
        opened.map_err(|denial| self.record(self.conceal_token(self.count_failure(denial))))
    }

    /// Tries the client id, and then the user name as a login.
    pub(super) async fn open_device(&self) -> ConnectOutcome {
        let may_register = self.request.username.is_some() && self.shared.policy.get().auto_register;
        let first = if may_register && Box::pin(self.has_only_login()).await? {
            ConnectRejection::NotAuthorised.into()
        } else {
            match self.open_by_client_id().await {
                Err(denial) => denial,
                opened => return opened,
            }
        };
        Box::pin(self.open_by_login(first)).await
    }

    pub(super) async fn open_by_client_id(&self) -> ConnectOutcome {
        let client = self.identify()?;
        self.open_as(client).await
    }

    async fn open_as(&self, client: IdentifiedClient) -> ConnectOutcome {
        let stored = if self.reading == CredentialReading::Usual {
            match self.open_session(&client).await {
                Err(ConnectDenial {
                    password: PasswordStage::Required(stored),
                    ..
                }) => stored,
                opened => return opened,
            }
        } else {
            Box::pin(self.read_password(&client.identity)).await?
        };
        Box::pin(self.open_with_password(client, stored)).await
    }

    pub(super) async fn open_session(&self, client: &IdentifiedClient) -> ConnectOutcome {
        let policy_key = self.authorize(client)?;
        let will = self.will(&client.identity)?;
        let opened = self.commit(client, policy_key, will).await?;
        Ok((opened, client.identity.dialect, self.valid_for(client)))
    }

    /// Records a failed authentication or authorization in the audit log.
    pub(super) fn record(&self, denial: ConnectDenial) -> ConnectDenial {
        if let Some(detail) = denial.detail {
            let mut after = detail.audit_json();
            if let Some(status) = denial.device_status {
                after["device"] = status.into();
            }
            let shown = denial.concealed.as_deref().or(denial.as_device.as_deref());
            let record = Denial {
                actor: "nobody".into(),
                operation: "MQTT CONNECT",
                device: &shown.unwrap_or(self.request).client_id,
                after,
            };
            record.record(self.shared, denial.tenant, self.peer.ip());
        }
        denial
    }

    pub(super) fn check_request(&self) -> Result<(), ConnectRejection> {
        if self.request.auth_method {
            return Err(ConnectRejection::BadAuthMethod);
        }
        if self.request.user_properties > self.shared.limits.user_properties_max {
            return Err(ConnectRejection::TooManyProperties);
        }
        check_serving(self.shared)
    }
}

/// The rejection for a client that the catalog does not know. It is permanent only while the catalog leader is
/// reachable; otherwise this node may have missed a recent change.
pub(super) fn unknown_client_rejection(shared: &GatewayContext) -> ConnectRejection {
    if shared.devices.is_catalog_reachable() {
        ConnectRejection::NotAuthorised
    } else {
        ConnectRejection::Unavailable
    }
}
