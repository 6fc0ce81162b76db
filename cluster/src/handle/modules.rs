//! Keeps module identities consistent with their device: they are created only for an existing device, disconnected
//! when it is disabled, and deleted with it.

use actors::device::{
    CloseCause, Command, CommandResponse, CredentialsKind, Precondition, Refusal, RegistrationStatus,
};
use actors::id::{DeviceKey, MODULES_PER_DEVICE_MAX};
use actors::level::Level;
use actors::ports::{CallError, CallResult};
use tokio::time::Instant;

use super::Cluster;
use crate::requests::devices::{ListModules, ModuleList};

/// Whether the command deletes or disables its device, or revokes its certificates.
pub(super) fn revokes_access(command: &Command) -> bool {
    if let Command::SetCredentials {
        credentials: Some(credentials),
        ..
    } = command.without_audit()
    {
        return credentials.is_revoked();
    }
    matches!(
        command.without_audit(),
        Command::DeleteDevice { .. }
            | Command::PutDevice {
                status: RegistrationStatus::Disabled,
                ..
            }
            | Command::PatchDevice {
                status: Some(RegistrationStatus::Disabled),
                ..
            }
    )
}

impl Cluster {
    pub async fn modules(&self, device: &DeviceKey, end: Instant) -> Result<ModuleList, CallError> {
        if self.running.router.level.get() < Level::SECURITY || !device.device.is_device() {
            return Ok(ModuleList::default());
        }
        self.running
            .rpc
            .leader(
                self.shard_of(device),
                ListModules(device.clone()),
                end.saturating_duration_since(Instant::now()),
            )
            .await
    }

    pub(super) async fn check_new_module(
        &self,
        module: &DeviceKey,
        device: DeviceKey,
        end: Instant,
    ) -> Result<(), CallError> {
        self.execute(&device, Command::ReadDevice, end).await?;
        let others = self
            .modules(&device, end)
            .await?
            .registered
            .into_iter()
            .filter(|it| it.id != module.device);
        if others.count() < MODULES_PER_DEVICE_MAX {
            Ok(())
        } else {
            Err(CallError::Refused(Refusal::TooManyModules))
        }
    }

    /// Repeating the command completes an interrupted attempt. Until then the modules cannot connect, because a
    /// gateway checks their device.
    pub(super) async fn execute_with_modules(&self, device: &DeviceKey, command: Command, end: Instant) -> CallResult {
        let delete = matches!(command.without_audit(), Command::DeleteDevice { .. }).then(|| {
            let delete = Command::DeleteDevice {
                condition: Precondition::None,
            };
            match &command {
                Command::Audited { by, .. } => Command::Audited {
                    by: by.clone(),
                    command: Box::new(delete),
                },
                _ => delete,
            }
        });

        let result = self.execute(device, command, end).await;
        if is_done(&result) {
            self.end_modules(device, delete, end).await?;
        }
        result
    }

    /// Deletes or disconnects the modules of a device that a job, an edge's uplink or a failback may have deleted,
    /// disabled or revoked.
    pub async fn reconcile_modules(&self, device: &DeviceKey, end: Instant) -> Result<(), CallError> {
        if self.modules(device, end).await?.registered.is_empty() {
            return Ok(());
        }
        let delete = match self
            .execute(device, Command::ReadDevice, end)
            .await
            .map(|reply| reply.answer)
        {
            Err(CallError::Refused(Refusal::NotRegistered)) => Some(Command::DeleteDevice {
                condition: Precondition::None,
            }),
            Ok(CommandResponse::Device(view))
                if view.status == RegistrationStatus::Disabled || view.credentials == CredentialsKind::Issued(None) =>
            {
                None
            }
            other => return other.map(drop),
        };
        self.end_modules(device, delete, end).await
    }

    /// Sends `delete` to each module, or closes its session if that is `None`.
    async fn end_modules(&self, device: &DeviceKey, delete: Option<Command>, end: Instant) -> Result<(), CallError> {
        for module in self
            .modules(device, end)
            .await
            .map_err(|_| CallError::Unknown)?
            .registered
        {
            let cause = CloseCause::Graceful { expiry_secs: None };
            let close = module.connection.map(|it| Command::CloseSession {
                generation: it.generation,
                cause,
            });
            let Some(command) = delete.clone().or(close) else {
                continue;
            };
            if !is_done(
                &self
                    .execute(&DeviceKey::new(device.tenant, module.id), command, end)
                    .await,
            ) {
                return Err(CallError::Unknown);
            }
        }
        Ok(())
    }
}

fn is_done(result: &CallResult) -> bool {
    matches!(result, Ok(_) | Err(CallError::Refused(Refusal::NotRegistered)))
}
