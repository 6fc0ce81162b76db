//! Makes the shards adopt the role that the catalog records for each tenant, and takes the steps that need no other
//! stamp. A dead link therefore delays neither a failover nor the limit on the backlog.

use std::time::Duration;

use actors::id::TenantId;
use actors::level::Level;
use cluster::api::{ShardRole, TenantShard};
use cluster::catalog::stamps::{ReplicationPhase, StampChange, TenantReplication, WitnessSetting, WitnessStage};
use cluster::replica::{ReplicationCommand, RoleChange};
use futures::{stream, StreamExt as _};

use crate::protocol::TenantShards;
use crate::{lock, Result, StampService, CONCURRENCY, FAST_TICK, TICK};

/// A switchover that takes longer is aborted, so that a failed link does not block devices.
const DRAIN_TIMEOUT_MS: u64 = 10_000;
/// Time for all nodes to copy the first lease before they depend on it.
const WITNESS_JOIN_MS: u64 = 2_000;

fn role_in(phase: ReplicationPhase) -> ShardRole {
    match phase {
        ReplicationPhase::Unreplicated => ShardRole::Local,
        ReplicationPhase::Active | ReplicationPhase::Promoting => ShardRole::Source,
        ReplicationPhase::Draining | ReplicationPhase::Fenced => ShardRole::Fenced,
        ReplicationPhase::Copying
        | ReplicationPhase::Resyncing
        | ReplicationPhase::Standby
        | ReplicationPhase::Moved => ShardRole::Standby,
        ReplicationPhase::Removing => ShardRole::Removed,
    }
}

/// The states, if all shards have responded and have adopted the record.
pub(crate) fn settled<'a>(record: &TenantReplication, shards: &'a TenantShards) -> Option<Vec<&'a TenantShard>> {
    let adopted = |shard: &'a Option<TenantShard>| shard.as_ref().filter(|state| state.revision == record.revision);
    shards.iter().map(adopted).collect()
}

impl StampService {
    pub(crate) async fn manage_roles(&self) {
        // The catalog version with which there was nothing left to do.
        let mut idle_at = None;
        loop {
            let stamps = self.stamps();
            let mut is_settled = true;
            if idle_at != Some(stamps.version) && !stamps.tenants.is_empty() {
                let survey = self.survey().await;
                let steps = stamps.tenants.iter().map(|(tenant, record)| {
                    let shards = survey.of(*tenant);
                    async move {
                        let step = self.manage_tenant(*tenant, record, &shards).await;
                        step.inspect_err(|error| tracing::debug!(%error, "failed to change a tenant's role; retrying"))
                    }
                });
                let steps: Vec<_> = stream::iter(steps).buffer_unordered(CONCURRENCY).collect().await;
                is_settled = steps.iter().all(|step| *step == Ok(true));
            }
            let is_idle = stamps
                .tenants
                .values()
                .all(|it| it.phase == ReplicationPhase::Unreplicated);
            idle_at = (is_idle && is_settled).then_some(stamps.version);
            self.pause_after(&stamps, if is_settled { TICK * 2 } else { FAST_TICK * 2 })
                .await;
        }
    }

    /// Returns whether the tenant is in a lasting state.
    async fn manage_tenant(&self, tenant: TenantId, record: &TenantReplication, shards: &TenantShards) -> Result<bool> {
        if record.is_detached() {
            return Ok(true);
        }
        let now = self.now();
        let elapsed_ms = now.0.abs_diff(record.since.0);
        if record.phase == ReplicationPhase::Draining && elapsed_ms > DRAIN_TIMEOUT_MS {
            tracing::warn!(
                tenant = self.tenant_name(tenant),
                "the switchover timed out; this stamp stays active"
            );
            return self
                .advance(
                    tenant,
                    record.entering(ReplicationPhase::Active, now),
                    "switchover timed out",
                )
                .await
                .map(|()| false);
        }
        let needs_expiry = record.phase == ReplicationPhase::Promoting
            && record.witness_in_force().is_some()
            && record.current_failover().is_some();
        if needs_expiry && lock(&self.expired_leases).get(&tenant) != Some(&record.epoch) {
            return Ok(false);
        }
        if !self.set_roles(tenant, record, shards).await {
            return Ok(false);
        }
        match record.phase {
            ReplicationPhase::Promoting => {
                let active = record.entering(ReplicationPhase::Active, now);
                self.set_tenant(tenant, active, true, self.actor("promotion")).await?;
            }
            ReplicationPhase::Removing => {
                let is_empty = |state: &&TenantShard| state.role == ShardRole::Local;
                if settled(record, shards).is_some_and(|states| states.iter().all(is_empty)) {
                    let removal = StampChange::RemoveStandby {
                        tenant,
                        if_revision: record.revision,
                    };
                    self.change(removal, Some(self.actor("replication stopped"))).await?;
                }
            }
            ReplicationPhase::Active => {
                self.limit_backlog(tenant, record, shards).await;
                return self.engage_witness(tenant, record, elapsed_ms).await.map(|()| true);
            }
            ReplicationPhase::Standby => {
                self.estimate_lag(tenant, record, shards);
                return Ok(true);
            }
            phase => return Ok(phase != ReplicationPhase::Draining),
        }
        Ok(false)
    }

    /// Returns whether all shards have the role now.
    async fn set_roles(&self, tenant: TenantId, record: &TenantReplication, shards: &TenantShards) -> bool {
        let change = RoleChange {
            revision: record.revision,
            epoch: record.epoch,
            role: role_in(record.phase),
            timeline: record.timeline,
            failed_over_at: record.current_failover().map(|failover| failover.at),
            terms: Vec::new(),
        };
        let is_behind = |state: &Option<TenantShard>| state.as_ref().is_some_and(|it| it.revision < record.revision);
        let behind = self.shards().zip(shards).filter(|(_, state)| is_behind(state));
        let is_takeover = change.role == ShardRole::Source && change.failed_over_at.is_some();
        let command = if is_takeover && self.cluster.level() >= Level::RESYNC {
            ReplicationCommand::TakeOver(change, self.now())
        } else {
            ReplicationCommand::SetRole(change)
        };
        let commands = behind.map(|(shard, _)| (shard, command.clone()));
        let is_accepted = self.command_all(tenant, commands.collect()).await;
        // A shard without a leader must not keep the others from the remaining work.
        is_accepted && (record.phase == ReplicationPhase::Active || shards.iter().all(Option::is_some))
    }

    async fn engage_witness(&self, tenant: TenantId, record: &TenantReplication, elapsed_ms: u64) -> Result<()> {
        let Some(witness) = record.witness.as_ref().filter(|it| it.stage == WitnessStage::Joining) else {
            return Ok(());
        };
        let lease = self.cluster.freshness().writes.remaining(tenant, record.epoch);
        if elapsed_ms < WITNESS_JOIN_MS || lease < Some(crate::leases::LEASE / 2) {
            return Ok(());
        }
        tokio::time::sleep(TICK * 2).await;
        let witness = Some(WitnessSetting {
            stage: WitnessStage::InForce,
            ..witness.clone()
        });
        self.advance(
            tenant,
            TenantReplication {
                witness,
                ..record.clone()
            },
            "witness added",
        )
        .await
    }

    /// After a restart without contact, each shard is complete up to its last write.
    fn estimate_lag(&self, tenant: TenantId, record: &TenantReplication, shards: &TenantShards) {
        let written = shards
            .iter()
            .map(|state| state.as_ref().map(|it| it.written_at))
            .min()
            .flatten();
        let complete_to = written.unwrap_or_default().max(record.since);
        let estimate = Duration::from_millis(self.now().0.saturating_sub(complete_to.0));
        self.update_report(tenant, record.epoch, |report| {
            report.lag = report.lag.or(Some(estimate.into()))
        });
    }
}
