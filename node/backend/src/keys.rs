//! Encryption at rest for the keys of devices, enrollment groups and policies. Keys are wrapped on the node that
//! receives them, and unwrapped only in responses to callers that may read them.

use actors::device::{Command, CommandResponse, KeyOwner, KeyProtection, Refusal};
use actors::id::{DeviceKey, TenantId};
use cluster::admin::{AdminRejection, AdminRejectionKind, AnyAdminRequest, AnyAdminResponse, PutEnrollment};

/// Wraps the keys in a command before it is sent to the device's shard.
pub fn wrap_command(protection: KeyProtection, device: &DeviceKey, command: Command) -> Result<Command, Refusal> {
    if let Command::Audited { by, command } = command {
        let command = Box::new(wrap_command(protection, device, *command)?);
        return Ok(Command::Audited { by, command });
    }
    if let Command::WithAssignment { change, command } = command {
        let command = Box::new(wrap_command(protection, device, *command)?);
        return Ok(Command::WithAssignment { change, command });
    }
    let mut command = command;
    let credentials = match &mut command {
        Command::SetCredentials { credentials, .. }
        | Command::PutDevice { credentials, .. }
        | Command::PatchDevice { credentials, .. } => credentials.as_mut(),
        Command::CreateDevice(new) | Command::CreateTestDevice(new, _) | Command::PutEnrollment(new, _) => {
            new.credentials.as_mut()
        }
        _ => None,
    };
    if let Some(credentials) = credentials {
        let owner = KeyOwner::Device(device);
        **credentials = credentials.map_keys(|key| protection.import(key, &owner))?;
    }
    Ok(command)
}

/// Unwraps the keys in a response.
pub fn unwrap_response(
    protection: KeyProtection,
    device: &DeviceKey,
    answer: CommandResponse,
) -> Result<CommandResponse, Refusal> {
    let CommandResponse::Credentials {
        credentials: Some(credentials),
        etag,
        status,
    } = answer
    else {
        return Ok(answer);
    };
    let owner = KeyOwner::Device(device);
    let credentials = credentials.map_keys(|key| protection.to_plaintext(key, &owner))?;
    Ok(CommandResponse::Credentials {
        credentials: Some(Box::new(credentials)),
        etag,
        status,
    })
}

/// Like [`wrap_command`], for enrollment groups and shared access policies.
pub fn wrap_admin_request(protection: KeyProtection, request: AnyAdminRequest) -> Result<AnyAdminRequest, Refusal> {
    Ok(match request {
        AnyAdminRequest::PutEnrollment(put) => {
            let group = put.group.with_wrapped_keys((put.tenant, &put.id), protection)?;
            let group = Box::new(group);
            AnyAdminRequest::PutEnrollment(PutEnrollment { group, ..put })
        }
        AnyAdminRequest::ChangePolicy(change) => AnyAdminRequest::ChangePolicy(change.with_wrapped_keys(protection)?),
        request => request,
    })
}

/// The tenant and, if applicable, the policy name that own the keys in the response.
pub fn key_owner(request: &AnyAdminRequest) -> (TenantId, String) {
    match request {
        AnyAdminRequest::PutEnrollment(put) => (put.tenant, String::new()),
        AnyAdminRequest::ReadEnrollments(read) => (read.tenant, String::new()),
        AnyAdminRequest::ReadPolicy(read) => (read.tenant, read.name.clone()),
        AnyAdminRequest::ChangePolicy(change) => {
            let (tenant, name) = change.target();
            (tenant, name.to_owned())
        }
        _ => (TenantId::DEFAULT, String::new()),
    }
}

/// Like [`unwrap_response`], for a tenant's enrollment groups or one of its policies.
pub fn unwrap_admin_response(
    protection: KeyProtection,
    (tenant, name): (TenantId, &str),
    response: AnyAdminResponse,
) -> Result<AnyAdminResponse, AdminRejection> {
    let unwrapped = match response {
        AnyAdminResponse::Enrollments(groups) => {
            let unwrapped = groups.into_iter().map(|(id, group)| {
                let group = group.with_plaintext_keys((tenant, &id), protection)?;
                Ok((id, group))
            });
            let unwrapped: Result<_, Refusal> = unwrapped.collect();
            unwrapped.map(AnyAdminResponse::Enrollments)
        }
        AnyAdminResponse::Policy(Some(policy)) => {
            let unwrapped = policy.with_plaintext_keys((tenant, name), protection);
            unwrapped.map(|policy| AnyAdminResponse::Policy(Some(Box::new(policy))))
        }
        response => Ok(response),
    };
    unwrapped.map_err(|refusal| AdminRejection {
        kind: AdminRejectionKind::Conflict,
        reason: refusal.to_string(),
    })
}
