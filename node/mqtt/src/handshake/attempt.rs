//! The steps of a device's CONNECT: identify the device, authorize it, check its will, and commit its session.

use std::sync::Arc;
use std::time::Duration;

use actors::id::TenantId;
use bytestring::ByteString;
use node_auth::identity::{AuthFailure, Dialect};
use node_base::client_address::ClientAddress;
use node_trace::DeviceTracer;
use serde_json::json;

use super::check_serving;
use super::open_session::OpenedMqttSession;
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
}

/// A rejected CONNECT: the reason sent to the client, and the cause that only operators see.
pub(super) struct ConnectDenial {
    pub(super) entry: ConnectRejection,
    pub(super) detail: Option<AuthFailure>,
    /// The address that the client should use instead.
    pub(super) server: Option<ByteString>,
}

impl From<ConnectRejection> for ConnectDenial {
    fn from(entry: ConnectRejection) -> Self {
        Self {
            entry,
            detail: None,
            server: None,
        }
    }
}

impl ConnectAttempt<'_> {
    /// Returns the session, its dialect, and the remaining validity of the credentials.
    pub(super) async fn open(&self) -> Result<(OpenedMqttSession, Dialect, Option<Duration>), ConnectDenial> {
        self.check_request()?;
        let client = self.identify()?;
        let policy_key = self.authorize(&client)?;
        let will = self.will(&client.identity)?;
        let opened = self.commit(&client, policy_key, will).await?;
        Ok((opened, client.identity.dialect, self.valid_for(&client)))
    }

    /// Records a failed authentication or authorization in the audit log, and returns the denial.
    pub(super) fn deny(&self, tenant: TenantId, entry: ConnectRejection, detail: AuthFailure) -> ConnectDenial {
        let denial = Denial {
            actor: "nobody".into(),
            operation: "MQTT CONNECT",
            device: &self.request.client_id,
            after: json!({ "refused": "not-authorised", "why": detail.name() }),
        };
        denial.record(self.shared, tenant, self.peer.ip());
        ConnectDenial {
            entry,
            detail: Some(detail),
            server: None,
        }
    }

    fn check_request(&self) -> Result<(), ConnectRejection> {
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
