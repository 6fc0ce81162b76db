//! Deletes the rows of a tenant that the catalog no longer has, with the commands that remove a standby.

use actors::id::{ShardId, TenantId};
use cluster::api::ShardRole;
use cluster::replica::{ReplicationCommand, RoleChange};
use futures::{stream, StreamExt as _, TryStreamExt as _};

use crate::{Result, StampError, StampService, CONCURRENCY};

impl StampService {
    /// Idempotent. Requires [`actors::level::Level::TEST_RUNS`].
    pub async fn delete_removed_tenant(&self, tenant: TenantId) -> Result<()> {
        if self.cluster.tenants().borrow().get(tenant).is_some() {
            return Err(StampError::Conflict("the tenant still exists".to_owned()));
        }
        let deletions = stream::iter(self.shards()).map(|shard| self.delete_from_shard(shard, tenant));
        deletions.buffer_unordered(CONCURRENCY).try_collect().await
    }

    async fn delete_from_shard(&self, shard: ShardId, tenant: TenantId) -> Result<()> {
        let state = self
            .read_shard(shard)
            .await?
            .tenants
            .remove(&tenant)
            .unwrap_or_default();
        let removal = ReplicationCommand::SetRole(RoleChange {
            revision: state.revision + 1,
            epoch: state.epoch,
            role: ShardRole::Removed,
            timeline: 0,
            failed_over_at: None,
            terms: Vec::new(),
        });
        if self.command(shard, tenant, removal).await? {
            while self.command(shard, tenant, ReplicationCommand::DeleteRows).await? {}
            if self.command(shard, tenant, ReplicationCommand::Forget).await? {
                return Ok(());
            }
        }
        Err(StampError::Conflict(format!("shard {shard} was changed concurrently")))
    }
}
