//! Keeps the alias of a login consistent with its device during a recovery, as the cluster does for direct commands.

use actors::device::{AssignmentChange, Command, DeviceState, Login, Refusal};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use cluster::LoginClaim;
use tokio::time::Instant;

use super::{DeviceTail, DEVICE_DEADLINE};
use crate::{Result, StampService};

impl DeviceTail {
    /// The command that removes a token which the other stamp has revoked, whatever else has changed here.
    pub(super) fn token_removal(&self, own: &DeviceState) -> Option<Command> {
        let theirs = self.changes.registration.as_ref().and_then(|it| it.login());
        let is_revoked = |login: &&Login| login.is_token() && self.revoked_tokens.contains(&login.digest());
        let login = own.login().filter(is_revoked)?;
        (theirs != Some(login)).then(remove_login)
    }
}

impl StampService {
    pub(super) async fn current_alias(&self, key: &DeviceKey) -> Result<Option<DeviceId>> {
        match self.cluster.alias_of(key, Instant::now() + DEVICE_DEADLINE).await {
            Err(CallError::Refused(Refusal::Quarantined)) => Ok(None),
            result => Ok(result?),
        }
    }

    /// `before` is the device's alias before its changes were reapplied. If another device has taken the login here,
    /// that one keeps it, and the final comparison lists the conflict.
    pub(super) async fn follow_login(&self, key: &DeviceKey, before: Option<DeviceId>) -> Result<()> {
        let (after, end) = (self.current_alias(key).await?, Instant::now() + DEVICE_DEADLINE);
        if let Some(old) = before.filter(|old| Some(old) != after.as_ref()) {
            self.cluster.release_alias(key, &old, end).await?;
        }
        let Some(alias) = after else { return Ok(()) };
        match self.cluster.claim_alias(key, &alias, LoginClaim::Confirmed, end).await {
            Err(CallError::Refused(Refusal::LoginTaken { .. })) => self.reapply(key, remove_login()).await.map(drop),
            result => Ok(result?),
        }
    }
}

fn remove_login() -> Command {
    Command::assign(AssignmentChange {
        login: Some(None),
        ..AssignmentChange::default()
    })
}
