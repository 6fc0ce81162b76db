//! Assigns a model to devices that announce none.

use actors::audit::AuditOrigin;
use actors::device::{Command, CommandResponse, Refusal};
use actors::id::DeviceKey;
use actors::ports::CallError;
use cluster::api::FoundDevice;
use futures::StreamExt as _;
use node_api::models::ModelAssignment;
use node_backend::{TenantCallError, TenantClient};

const CONCURRENT_WRITES: usize = 64;

/// A `model` of `None` removes the assignment. Devices that have been deleted are skipped.
pub async fn assign(
    client: TenantClient<'_>,
    by: &AuditOrigin,
    devices: Vec<FoundDevice>,
    model: Option<String>,
) -> Result<ModelAssignment, TenantCallError> {
    let is_unchanged = |found: &FoundDevice| found.twin.as_ref().is_some_and(|twin| twin.model == model);
    let (unchanged, others): (Vec<_>, Vec<_>) = devices.into_iter().partition(is_unchanged);
    let mut result = ModelAssignment {
        unchanged: unchanged.len() as u64,
        ..ModelAssignment::default()
    };
    let writes = futures::stream::iter(others).map(|found| {
        let key = DeviceKey::new(client.tenant, found.view.id);
        let command = Command::Audited {
            by: Box::new(by.clone()),
            command: Box::new(Command::AssignModel(model.clone())),
        };
        async move { client.call(&key, command).await }
    });
    let mut writes = writes.buffer_unordered(CONCURRENT_WRITES);
    while let Some(reply) = writes.next().await {
        match reply.map(|reply| reply.answer) {
            Ok(CommandResponse::Twin(twin)) if twin.model == model => result.changed += 1,
            Ok(CommandResponse::Twin(_)) => result.announced += 1,
            Ok(other) => return Err(TenantCallError::UnexpectedReply(other.into())),
            Err(CallError::Refused(Refusal::NotRegistered)) => {}
            Err(error) => return Err(TenantCallError::Write(error)),
        }
    }
    Ok(result)
}
