//! Keeps the alias of a login consistent with its device during a recovery, as the cluster does for direct commands.

use actors::device::{AssignmentChange, Command, Refusal};
use actors::id::{DeviceId, DeviceKey};
use actors::ports::CallError;
use cluster::LoginClaim;
use tokio::time::Instant;

use super::DEVICE_DEADLINE;
use crate::{Result, StampService};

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
            Err(CallError::Refused(Refusal::LoginTaken { .. })) => {
                let change = AssignmentChange {
                    login: Some(None),
                    ..AssignmentChange::default()
                };
                self.reapply(key, Command::assign(change)).await.map(drop)
            }
            result => Ok(result?),
        }
    }
}
