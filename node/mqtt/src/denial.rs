//! Audit records of rejected clients.

use std::net::IpAddr;

use actors::audit::{bounded_text, AuditOrigin};
use actors::id::TenantId;
use cluster::audit::AuditRecordKind;
use node_base::audit::AuditDetails;
use node_base::clock::now;
use serde_json::Value;

use super::shared::GatewayContext;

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
