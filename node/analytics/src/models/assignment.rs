//! Assigns a model to devices that announce none.

use actors::audit::AuditOrigin;
use actors::device::{Command, CommandResponse, Refusal};
use actors::id::DeviceKey;
use actors::level::Level;
use actors::ports::CallError;
use cluster::api::FoundDevice;
use futures::StreamExt as _;
use node_api::models::ModelAssignment;
use node_backend::{TenantCallError, TenantClient};

const CONCURRENT_WRITES: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AssignmentAction {
    Explicit,
    /// The standing assignment is stored already.
    Standing,
    /// Devices fall back to the standing assignments that remain.
    Remove,
}

/// Devices that have been deleted are skipped.
pub async fn assign(
    client: TenantClient<'_>,
    by: &AuditOrigin,
    devices: Vec<FoundDevice>,
    model: &str,
    action: AssignmentAction,
) -> Result<ModelAssignment, TenantCallError> {
    let is_assigned = action != AssignmentAction::Remove;
    let commands = match action {
        AssignmentAction::Explicit => vec![Command::AssignModel(Some(model.to_owned()))],
        AssignmentAction::Standing => vec![Command::ApplyStandingModel],
        AssignmentAction::Remove if client.backend.level() < Level::MODEL_ADOPTION => vec![Command::AssignModel(None)],
        AssignmentAction::Remove => vec![Command::AssignModel(None), Command::ApplyStandingModel],
    };
    // An explicit assignment replaces a standing one, even of the same model.
    let may_be_standing = !client.backend.rules().schemas(client.tenant).assignments.is_empty();
    let commands = &commands;
    let writes = futures::stream::iter(devices).map(|found| async move {
        let was_done = (found.twin.and_then(|twin| twin.model).as_deref() == Some(model)) == is_assigned;
        if was_done && !(action == AssignmentAction::Explicit && may_be_standing) {
            return Ok(Some((true, true)));
        }
        let key = DeviceKey::new(client.tenant, found.view.id);
        for command in commands {
            let command = Command::Audited {
                by: Box::new(by.clone()),
                command: Box::new(command.clone()),
            };
            match client.call(&key, command).await.map(|reply| reply.answer) {
                Ok(CommandResponse::Twin(twin)) if (twin.model.as_deref() == Some(model)) == is_assigned => {
                    return Ok(Some((was_done, true)))
                }
                Ok(CommandResponse::Twin(_)) => {}
                Ok(other) => return Err(TenantCallError::UnexpectedReply(other.into())),
                Err(CallError::Refused(Refusal::NotRegistered)) => return Ok(None),
                Err(error) => return Err(TenantCallError::Write(error)),
            }
        }
        Ok(Some((was_done, false)))
    });
    let (mut writes, mut result) = (writes.buffer_unordered(CONCURRENT_WRITES), ModelAssignment::default());
    while let Some(done_before_and_after) = writes.next().await {
        match done_before_and_after? {
            Some((true, true)) => result.unchanged += 1,
            Some((false, true)) => result.changed += 1,
            Some((_, false)) => result.announced += 1,
            None => {}
        }
    }
    Ok(result)
}
