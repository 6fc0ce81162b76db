//! Validates an erasure request. An erasure cannot be undone, so a doubtful request is rejected.

use std::collections::BTreeSet;

use actors::audit::AuditOrigin;
use actors::expr::{Expr, ExprDialect};
use actors::id::{DeviceId, TenantId};
use actors::time::Timestamp;
use cluster::api::ErasureSelection;
use cluster::catalog::DefinitionKind;
use cluster::Cluster;
use node_api::erasures::ERASURE_DEVICES_MAX;
use node_base::rfc3339;

const CONDITION_FIELDS: [&str; 5] = ["body", "properties", "stream", "content_type", "message_id"];

/// See [`node_api::erasures::CreateErasureBody`].
#[derive(Clone, Debug)]
pub struct ErasureRequest {
    pub tenant: TenantId,
    pub devices: BTreeSet<DeviceId>,
    pub from: Option<Timestamp>,
    pub to: Option<Timestamp>,
    pub condition: Option<String>,
    pub dry_run: bool,
    pub force: bool,
    pub by: AuditOrigin,
}

impl ErasureRequest {
    /// The selected messages, without time rules; `None` for the whole device.
    pub(crate) fn selection(&self) -> Result<Option<ErasureSelection>, String> {
        if !(1..=ERASURE_DEVICES_MAX).contains(&self.devices.len()) {
            return Err(format!(
                "an erasure needs 1 to {ERASURE_DEVICES_MAX} devices, but the request has {}; several erasures can run \
                 together",
                self.devices.len()
            ));
        }
        if let Some(id) = self.devices.iter().find(|id| actors::rules::is_group(id)) {
            return Err(format!("the id {id} belongs to a group rule, not to a device"));
        }
        if let Some((from, to)) = self.from.zip(self.to).filter(|(from, to)| from >= to) {
            let (from, to) = (rfc3339::text(from), rfc3339::text(to));
            return Err(format!("from ({from}) must be before to ({to})"));
        }
        let condition = self.condition.as_deref().map(|text| parse_condition(text, self.force));
        let selection = ErasureSelection {
            from: self.from,
            to: self.to,
            condition: condition.transpose().map_err(|error| format!("where: {error}"))?,
            ..ErasureSelection::default()
        };
        Ok((selection != ErasureSelection::default()).then_some(selection))
    }
}

/// Returns the canonical text.
fn parse_condition(text: &str, force: bool) -> Result<String, String> {
    let condition = Expr::parse(text, ExprDialect::Event).map_err(|error| error.to_string())?;
    for name in condition.names() {
        if name
            .steps
            .first()
            .is_none_or(|first| !CONDITION_FIELDS.contains(&first.as_str()))
        {
            return Err(format!(
                "an erasure cannot use {name}; use {}",
                CONDITION_FIELDS.join(", ")
            ));
        }
    }
    if !force && condition.selects_event(&serde_json::Value::Null) {
        return Err(
            "the condition is true for a message that has none of its fields, so a mistyped name would erase \
                    every message; if this is intended, add --force (\"force\": true)"
                .to_owned(),
        );
    }
    Ok(condition.to_string())
}

/// Descriptor sets are large, so an erasure stores the decoders only if it reads values or times from payloads.
pub(crate) fn needed_decoders(
    selection: &ErasureSelection,
    cluster: &Cluster,
    tenant: TenantId,
) -> Vec<(String, String)> {
    let policies = selection
        .time_rules
        .iter()
        .flat_map(|(condition, source)| condition.iter().chain([source]));
    let reads_body = policies.chain(&selection.condition).any(|text| text.contains("body"));
    let rules = cluster.policy().get().rules;
    let has_times = rules
        .schemas(tenant)
        .decoders
        .all()
        .iter()
        .any(|decoder| decoder.format().has_readings());
    let definitions = cluster.definitions().borrow().clone();
    let decoders = definitions
        .for_tenant(tenant, DefinitionKind::Decoder)
        .filter(|_| reads_body || has_times);
    decoders
        .map(|(name, decoder)| (name.to_owned(), decoder.text.clone()))
        .collect()
}
