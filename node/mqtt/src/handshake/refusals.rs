//! Records refused CONNECTs in the audit log. Failed authentications are recorded where their cause is known.

use cluster::audit::CLUSTER;
use node_base::client_address::ClientAddress;

use crate::connect::MqttConnectRequest;
use crate::denial::{record_unserved_connect, RefusedConnect};
use crate::reasons::ConnectRejection;
use crate::shared::GatewayContext;
use crate::stream::ClientStream;

/// The record belongs to the tenant that the client names, unless it concerns the whole node.
pub(super) fn record(
    shared: &GatewayContext,
    (stream, peer): (&ClientStream, ClientAddress),
    request: &MqttConnectRequest,
    rejection: ConnectRejection,
) {
    let reason = rejection.label();
    if matches!(
        rejection,
        ConnectRejection::Unavailable
            | ConnectRejection::Draining
            | ConnectRejection::Busy
            | ConnectRejection::Redirected
    ) {
        return record_unserved_connect(shared, CLUSTER, reason);
    }
    let tenants = shared.devices.tenants().borrow().clone();
    let (username, client_id) = (request.username.as_deref(), &*request.client_id);
    let tenant = shared
        .authenticator
        .named_tenant(username, client_id, stream.dialled(), &tenants);
    let tenant = tenant.unwrap_or(CLUSTER);
    if rejection == ConnectRejection::OverQuota {
        return record_unserved_connect(shared, tenant, "tenant_quota");
    }
    let will = request.will.as_ref().filter(|_| reason.starts_with("will_"));
    let refused = RefusedConnect {
        reason,
        client_id,
        will_topic: will.map(|will| &*will.topic),
    };
    refused.record(shared, tenant, peer.ip());
}
