//! Applies a tenant's device models to its fleet. The `dtdl` crate parses the models.

pub mod assignment;
pub mod enforcement;
pub mod report;
pub mod standing;
pub mod validation;

use std::sync::Arc;

use actors::device::Refusal;
use actors::expr::{Expr, ExprDialect, ExprParseError};
use actors::id::DeviceKey;
use actors::ports::CallError;
use dtdl::DeviceModel;
use node_backend::{TenantCallError, TenantClient};

/// The condition that selects the devices of a model.
pub fn has_model(id: &str) -> Result<Expr, ExprParseError> {
    Expr::parse(&format!("model = '{}'", id.replace('\'', "''")), ExprDialect::Device)
}

/// `None` also for a device that does not exist.
pub(crate) async fn model_of(
    client: TenantClient<'_>,
    device: &DeviceKey,
) -> Result<Option<Arc<DeviceModel>>, TenantCallError> {
    let models = client.backend.rules().schemas(client.tenant).models.clone();
    if models.is_empty() {
        return Ok(None);
    }
    match client.twin(device).await {
        Err(TenantCallError::Read(CallError::Refused(Refusal::NotRegistered))) => Ok(None),
        twin => Ok(twin?.model.and_then(|id| models.get(&id))),
    }
}
