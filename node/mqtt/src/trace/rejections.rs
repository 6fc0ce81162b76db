//! Describes what the gateway rejects for [`node_trace::rejections`].

use actors::device::Refusal;
use actors::id::TenantId;
use actors::wire::topic::TopicError;
use node_base::client_address::ClientAddress;
use node_trace::rejections::{report, ClientProtocol, ClientRejection, RejectedOperation};

use crate::connect::{ConnectReadError, MqttConnectRequest};
use crate::connection::MqttConnection;
use crate::denial::{repeated_token_excerpt, RefusedConnect};
use crate::publish::{refusal_label, FOREIGN};
use crate::reasons::{ConnectRejection, DisconnectCause};
use crate::shared::GatewayContext;
use crate::socket::Socket;
use crate::stream::ClientStream;

const FOREIGN_FILTER: &str = "foreign_filter";

/// Reports and audits a first packet that is no valid CONNECT. A client that closes without sending one was not
/// rejected.
pub(crate) fn unreadable_connect<S>(
    shared: &GatewayContext,
    error: &ConnectReadError,
    socket: &Socket<S>,
    peer: ClientAddress,
) {
    let input = &socket.input[..];
    let protocol = ClientProtocol::detect(input);
    let client_id = super::connect::client_id(input).unwrap_or_default();
    let excerpt = repeated_token_excerpt(client_id, input);
    let client_id = excerpt.as_deref().unwrap_or(client_id);
    let audit = |reason| {
        let refused = RefusedConnect {
            reason,
            client_id,
            will_topic: None,
        };
        refused.record(shared, cluster::audit::CLUSTER, peer.ip());
    };
    let reason = match error {
        ConnectReadError::Silent("closed_before_connect") => return,
        ConnectReadError::Silent(_) if protocol == Some(ClientProtocol::Http) => "http_on_mqtt_port",
        ConnectReadError::Silent(_) if protocol.is_some_and(|it| it != ClientProtocol::Mqtt) => {
            let rejection = ClientRejection::wrong_protocol(input);
            audit(rejection.reason);
            return report(|| rejection.over(socket.trace.protocol(), peer.socket()));
        }
        ConnectReadError::Silent(reason) => *reason,
        // The codec rejects only an empty id.
        ConnectReadError::WithConnack(_, ConnectRejection::BadClientId) => "no_client_id",
        ConnectReadError::WithConnack(_, rejection) => rejection.label(),
    };
    audit(reason);
    report(|| {
        ClientRejection::connection(reason)
            .over(socket.trace.protocol(), peer.socket())
            .client(client_id)
    });
}

/// Reports a rejected CONNECT of a device.
pub(crate) fn device_connect(
    shared: &GatewayContext,
    (socket, peer): (&Socket<ClientStream>, ClientAddress),
    request: &MqttConnectRequest,
    reason: &'static str,
) {
    report(|| {
        let id = &*request.client_id;
        let is_missing = id.is_empty() && reason == ConnectRejection::BadClientId.label();
        let tenants = shared.devices.tenants().borrow().clone();
        let (username, dialled) = (request.username.as_deref(), socket.stream().dialled());
        let tenant = shared.authenticator.named_tenant(username, id, dialled, &tenants);
        let will = request.will.as_ref().filter(|_| reason.starts_with("will_"));
        let mut rejection = ClientRejection::connection(if is_missing { "no_client_id" } else { reason })
            .over(socket.trace.protocol(), peer.socket())
            .client(id)
            .subject(will.map_or("", |will| &*will.topic));
        rejection.tenant = tenant.map(|tenant| tenant_name(shared, tenant)).unwrap_or_default();
        rejection
    });
}

/// Whether the node closed the connection, other than to stop or for a protocol violation, which is reported earlier.
pub(crate) fn is_rejection(end: &DisconnectCause) -> bool {
    matches!(
        end,
        DisconnectCause::KeepAlive
            | DisconnectCause::SlowReader
            | DisconnectCause::BuffersFull
            | DisconnectCause::TakenOver
            | DisconnectCause::NotAuthorised
            | DisconnectCause::Unavailable
            | DisconnectCause::Unanswered { .. }
            | DisconnectCause::TenantInactive
            | DisconnectCause::Missed
            | DisconnectCause::ProfileDeleted
            | DisconnectCause::Broken(_)
    )
}

pub(crate) fn filter_reason(error: TopicError) -> &'static str {
    match error {
        TopicError::Wildcard => "wildcard_filter",
        TopicError::Foreign => FOREIGN_FILTER,
        TopicError::Unknown => "unknown_filter",
        TopicError::Invalid => "invalid_filter",
        TopicError::Shared => "shared_subscription",
    }
}

pub(crate) fn tenant_name(shared: &GatewayContext, tenant: TenantId) -> String {
    let tenants = shared.devices.tenants();
    let name = tenants.borrow().get(tenant).map(|record| record.name.clone());
    name.unwrap_or_default()
}

impl<S> MqttConnection<S> {
    #[cold]
    pub(crate) fn report_rejection(&self, operation: RejectedOperation, reason: &'static str, topic: &str) {
        report(|| self.describe_rejection(operation, reason).subject(topic));
    }

    /// Reports what the device's actor, or that of a child, has rejected.
    #[cold]
    pub(crate) fn report_refusal(&self, operation: RejectedOperation, refusal: &Refusal, topic: &str) {
        report(|| {
            let label = refusal_label(refusal);
            let is_foreign_filter = label == FOREIGN && operation == RejectedOperation::Subscription;
            let reason = if is_foreign_filter { FOREIGN_FILTER } else { label };
            let rejection = self.describe_rejection(operation, reason).subject(topic);
            // The refusal of a foreign topic describes gateways, which most clients are not.
            if label == FOREIGN {
                rejection
            } else {
                rejection.detail(refusal)
            }
        });
    }

    pub(crate) fn describe_rejection(&self, operation: RejectedOperation, reason: &'static str) -> ClientRejection {
        let mut rejection = ClientRejection::new(operation, reason)
            .over(self.socket.trace.protocol(), self.peer.socket())
            .client(self.key.device.as_str());
        rejection.tenant = tenant_name(&self.shared, self.key.tenant);
        rejection
    }
}
