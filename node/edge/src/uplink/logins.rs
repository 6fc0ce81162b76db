//! Keeps the edge's own aliases for the logins of its mirrors. Upstream sends only the logins.

use actors::device::{DeviceState, Login};
use actors::id::DeviceId;
use cluster::LoginClaim;
use tokio::time::Instant;

use super::{local_key, EdgeUplink};
use crate::calls::read_state;
use crate::{Result, DEADLINE};

impl EdgeUplink {
    /// Precedes the command that gives the mirror this login.
    pub(super) async fn claim_login(&self, device: &DeviceId, login: Option<&Login>) -> Result<()> {
        let Some(alias) = login.map(|it| it.digest().alias()) else {
            return Ok(());
        };
        let known = read_state(&self.cluster, &local_key(&alias)).await?.registration;
        if known.and_then(|it| it.gateway).as_ref() != Some(device) {
            let (key, end) = (local_key(device), Instant::now() + DEADLINE);
            self.cluster
                .claim_alias(&key, &alias, LoginClaim::Mirrored, end)
                .await?;
        }
        Ok(())
    }

    /// Follows the command that has changed or removed the mirror.
    pub(super) async fn release_login(
        &self,
        device: &DeviceId,
        before: &DeviceState,
        current: Option<&Login>,
    ) -> Result<()> {
        if let Some(old) = before.login().filter(|old| Some(*old) != current) {
            let (key, end) = (local_key(device), Instant::now() + DEADLINE);
            self.cluster.release_alias(&key, &old.digest().alias(), end).await?;
        }
        Ok(())
    }
}
