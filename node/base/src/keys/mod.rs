//! Keys at rest: what devices and enrollment groups prove themselves by is wrapped before it leaves
//! the node that was given it, and unwrapped where somebody may read it.

mod derived;
mod keyring;

use actors::device::{Answer, Command, KeyCare, Owner, Refusal};
use actors::id::{DeviceKey, TenantId};
use cluster::admin::{AdminAsk, AdminDone, Denied, DeniedKind, PutEnrollment};

pub use derived::derived;
pub use keyring::Keyring;

/// The command as the device's shard is to have it.
///
/// # Errors
/// A key is none.
pub fn kept(care: KeyCare, device: &DeviceKey, command: Command) -> Result<Command, Refusal> {
    if let Command::Audited { by, command } = command {
        let command = Box::new(kept(care, device, *command)?);
        return Ok(Command::Audited { by, command });
    }
    let mut command = command;
    if let Command::SetCredentials {
        credentials: Some(credentials),
        ..
    }
    | Command::PutDevice {
        credentials: Some(credentials),
        ..
    }
    | Command::PatchDevice {
        credentials: Some(credentials),
        ..
    } = &mut command
    {
        let owner = Owner::Device(device);
        **credentials = credentials.each_key(|key| care.taken(key, &owner))?;
    }
    Ok(command)
}

/// The answer as whoever asked is to have it.
///
/// # Errors
/// A key in it is wrapped by a root key that is not here.
pub fn plain(care: KeyCare, device: &DeviceKey, answer: Answer) -> Result<Answer, Refusal> {
    let Answer::Credentials {
        credentials: Some(credentials),
        etag,
        status,
    } = answer
    else {
        return Ok(answer);
    };
    let owner = Owner::Device(device);
    let credentials = credentials.each_key(|key| care.plain(key, &owner))?;
    Ok(Answer::Credentials {
        credentials: Some(Box::new(credentials)),
        etag,
        status,
    })
}

/// As [`kept`], for enrollment groups and shared access policies.
///
/// # Errors
/// A key is none.
pub fn kept_ask(care: KeyCare, ask: AdminAsk) -> Result<AdminAsk, Refusal> {
    Ok(match ask {
        AdminAsk::PutEnrollment(put) => {
            let group = put.group.kept((put.tenant, &put.id), care)?;
            let group = Box::new(group);
            AdminAsk::PutEnrollment(PutEnrollment { group, ..put })
        }
        AdminAsk::ChangePolicy(change) => AdminAsk::ChangePolicy(change.kept(care)?),
        ask => ask,
    })
}

/// Whose keys the answer will hold: the tenant, and the policy if it is one.
pub fn whose(ask: &AdminAsk) -> (TenantId, String) {
    match ask {
        AdminAsk::PutEnrollment(put) => (put.tenant, String::new()),
        AdminAsk::ReadEnrollments(read) => (read.tenant, String::new()),
        AdminAsk::ReadPolicy(read) => (read.tenant, read.name.clone()),
        AdminAsk::ChangePolicy(change) => {
            let (tenant, name) = change.about();
            (tenant, name.to_owned())
        }
        _ => (TenantId::DEFAULT, String::new()),
    }
}

/// As [`plain`], for enrollment groups of a tenant, and one policy of it.
///
/// # Errors
/// A key of one is wrapped by a root key that is not here.
pub fn plain_done(care: KeyCare, (tenant, name): (TenantId, &str), done: AdminDone) -> Result<AdminDone, Denied> {
    let plain = match done {
        AdminDone::Enrollments(groups) => {
            let plain = groups.into_iter().map(|(id, group)| {
                let group = group.plain((tenant, &id), care)?;
                Ok((id, group))
            });
            let plain: Result<_, Refusal> = plain.collect();
            plain.map(AdminDone::Enrollments)
        }
        AdminDone::Policy(Some(policy)) => {
            let plain = policy.plain((tenant, name), care);
            plain.map(|policy| AdminDone::Policy(Some(Box::new(policy))))
        }
        done => Ok(done),
    };
    plain.map_err(|refusal| Denied {
        kind: DeniedKind::Conflict,
        reason: refusal.to_string(),
    })
}
