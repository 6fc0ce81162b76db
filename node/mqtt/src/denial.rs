//! Audit records of rejected clients.

use std::net::IpAddr;

use actors::audit::{bounded_text, AuditOrigin};
use actors::id::TenantId;
use cluster::audit::AuditRecordKind;
use node_base::audit::AuditDetails;
use node_base::clock::now;
use serde_json::{json, Value};

use super::shared::GatewayContext;

const CONNECT: &str = "MQTT CONNECT";
pub(super) const VIOLATION: &str = "MQTT protocol violation";
const TOPIC_BYTES_MAX: usize = 200;

/// A rejected client action, as recorded in the audit log.
pub(super) struct Denial<'a> {
    pub(super) actor: String,
    pub(super) operation: &'static str,
    pub(super) device: &'a str,
    pub(super) after: Value,
}

impl Denial<'_> {
    pub(super) fn record(self, shared: &GatewayContext, tenant: TenantId, from: IpAddr) {
        let by = AuditOrigin {
            who: self.actor,
            from: from.to_string(),
            node: shared.devices.gateway().node,
            what: self.operation.into(),
            ..AuditOrigin::default()
        };
        let details = AuditDetails {
            object: format!("device {}", self.device),
            after: bounded_text(&self.after),
            ..AuditDetails::default()
        };
        shared
            .audit
            .note((tenant, AuditRecordKind::Refused), by, details, now());
    }
}

/// A refused CONNECT for which no authentication failure is recorded.
pub(super) struct RefusedConnect<'a> {
    /// The label of the metric.
    pub(super) reason: &'static str,
    /// Never the user name, which may be a secret.
    pub(super) client_id: &'a str,
    pub(super) will_topic: Option<&'a str>,
}

impl RefusedConnect<'_> {
    pub(super) fn record(self, shared: &GatewayContext, tenant: TenantId, from: IpAddr) {
        let mut after = json!({ "refused": self.reason.replace('_', "-") });
        if let Some(topic) = self.will_topic {
            after["topic"] = excerpt(topic).into();
        }
        let denial = Denial {
            actor: "nobody".into(),
            operation: CONNECT,
            device: self.client_id,
            after,
        };
        denial.record(shared, tenant, from);
    }
}

/// Records a CONNECT that the node had to refuse regardless of the client. A whole fleet shares one counted record,
/// so that an outage does not displace the records of clients that are at fault.
pub(super) fn record_unserved_connect(shared: &GatewayContext, tenant: TenantId, reason: &'static str) {
    let by = AuditOrigin {
        who: "nobody".into(),
        node: shared.devices.gateway().node,
        what: CONNECT.into(),
        ..AuditOrigin::default()
    };
    let details = AuditDetails {
        after: json!({ "refused": reason.replace('_', "-") }).to_string(),
        ..AuditDetails::default()
    };
    shared
        .audit
        .note((tenant, AuditRecordKind::Refused), by, details, now());
}

/// Records a protocol violation of a client that is not a device.
pub(super) fn record_violation(
    shared: &GatewayContext,
    (tenant, client_id, from): (TenantId, &str, IpAddr),
    reason: &str,
) {
    let denial = Denial {
        actor: "nobody".into(),
        operation: VIOLATION,
        device: client_id,
        after: json!({ "refused": reason.replace('_', "-") }),
    };
    denial.record(shared, tenant, from);
}

/// The start of a topic. With all of a long one, the record would be replaced by its digest, including the reason.
pub(super) fn excerpt(topic: &str) -> String {
    let start = &topic[..topic.floor_char_boundary(TOPIC_BYTES_MAX)];
    start.replace(char::is_control, "\u{fffd}")
}
