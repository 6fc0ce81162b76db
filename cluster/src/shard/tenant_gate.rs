//! Decides, on a shard's leader, what happens to the commands of replicated tenants (`docs/internals/adr/0096`).
//!
//! Only tenants that accept writes have device actors. The others are read from the committed rows, because replicated
//! changes bypass the actors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use actors::device::{answer, decide, Command, CommandResponse, FailoverMark, Policy};
use actors::id::{DeviceKey, TenantId};
use actors::level::{CurrentLevel, Level};
use actors::ports::{CallError, CallReply, CallResult, ReplyTo};
use actors::time::Timestamp;
use tokio::time::Instant;

use super::rows;
use crate::api::{term_in_epoch, ShardRole, TenantShard};
use crate::freshness::Freshness;
use crate::raft::machine::GroupShared;
use crate::write_gate::WriteAccess;

/// How long the sessions of a tenant that has just become active stay open, so that devices can reconnect here without
/// publishing their wills.
const RECONNECT_GRACE: Duration = Duration::from_secs(60);

/// One shard's view of its tenants' roles. It outlives periods of leadership.
pub struct TenantGate {
    shared: Arc<GroupShared>,
    freshness: Arc<Freshness>,
    role_changes: Arc<AtomicU64>,
    /// `role_changes` when `tenants` was read.
    version: Option<u64>,
    tenants: BTreeMap<TenantId, TenantShard>,
    activated: BTreeMap<TenantId, Instant>,
    /// The value of [`GroupShared::tenant_divergences`]. Shared with the device actors.
    unrecovered: Arc<RwLock<BTreeMap<TenantId, Timestamp>>>,
}

impl TenantGate {
    pub fn new(shared: Arc<GroupShared>, freshness: Arc<Freshness>) -> Self {
        Self {
            role_changes: shared.published().role_changes.clone(),
            shared,
            freshness,
            version: None,
            tenants: BTreeMap::new(),
            activated: BTreeMap::new(),
            unrecovered: Arc::default(),
        }
    }

    /// Returns whether a tenant has become active with rows that its device actors have not seen.
    pub fn refresh(&mut self) -> bool {
        let version = Some(self.role_changes.load(Ordering::Acquire));
        let Some(previous) = Some(self.version).filter(|previous| *previous != version) else {
            return false;
        };
        let Some(tenants) = self.shared.tenant_shards() else {
            return false;
        };
        let mut has_activation = false;
        for (tenant, now) in tenants
            .iter()
            .filter(|(_, now)| previous.is_some() && now.role.accepts_writes())
        {
            let before = self
                .tenants
                .get(tenant)
                .map_or((ShardRole::Local, 0), |it| (it.role, it.epoch));
            if is_activation(*tenant, before, now) {
                self.activated.insert(*tenant, Instant::now());
                has_activation = true;
            }
        }
        *self.unrecovered.write().unwrap_or_else(PoisonError::into_inner) = self.shared.tenant_divergences();
        (self.version, self.tenants) = (version, tenants);
        has_activation
    }

    pub fn access(&self, tenant: TenantId) -> WriteAccess {
        let has_role = self
            .tenants
            .get(&tenant)
            .is_none_or(|state| state.role.accepts_writes());
        match self.freshness.writes.access(tenant) {
            WriteAccess::Open | WriteAccess::Leased if !has_role => WriteAccess::Paused,
            access => access,
        }
    }

    /// Whether the shard would apply the tenant's writes, regardless of its lease.
    pub fn has_write_role(&self, tenant: TenantId) -> bool {
        self.tenants
            .get(&tenant)
            .is_some_and(|state| state.role.accepts_writes())
    }

    /// The tenants whose timers must not fire.
    pub fn inactive(&self) -> BTreeSet<TenantId> {
        let is_inactive = |tenant: &TenantId| matches!(self.access(*tenant), WriteAccess::Paused | WriteAccess::Closed);
        self.tenants.keys().copied().filter(is_inactive).collect()
    }

    /// The tenants whose sessions may belong to the nodes of another stamp.
    pub fn with_foreign_sessions(&mut self) -> BTreeSet<TenantId> {
        self.activated.retain(|_, at| at.elapsed() < RECONNECT_GRACE);
        self.activated.keys().copied().chain(self.inactive()).collect()
    }

    pub fn failovers(&self) -> BTreeMap<TenantId, FailoverMark> {
        let marks = self
            .tenants
            .iter()
            .filter_map(|(tenant, state)| Some((*tenant, state.failover?)));
        marks.collect()
    }

    /// The value of [`actors::shell::DeviceActorEnv::forked_at`]. It follows [`Self::refresh`].
    pub fn forked_at(&self, level: Arc<CurrentLevel>) -> Arc<dyn Fn(TenantId) -> Option<Timestamp> + Send + Sync> {
        let unrecovered = self.unrecovered.clone();
        Arc::new(move |tenant| {
            let unrecovered = unrecovered.read().unwrap_or_else(PoisonError::into_inner);
            unrecovered
                .get(&tenant)
                .copied()
                .filter(|_| level.get() >= Level::TWIN_FORKS)
        })
    }

    /// Adds the epoch to the receipt, and withholds the acknowledgement if the lease expires first.
    pub fn guard(&self, tenant: TenantId, access: WriteAccess, reply: ReplyTo) -> ReplyTo {
        let epoch = self.tenants.get(&tenant).map_or(0, |state| state.epoch);
        let lease = (access == WriteAccess::Leased).then(|| self.freshness.clone());
        if epoch == 0 && lease.is_none() {
            return reply;
        }
        reply.map(move |mut result| {
            if let Ok(CallReply {
                receipt: Some(receipt),
                answer,
            }) = &mut result
            {
                // The receipt of a duplicate was stored with its own epoch.
                if !matches!(answer, CommandResponse::Telemetry { repeated: true, .. }) {
                    receipt.term = term_in_epoch(receipt.term, epoch);
                }
            }
            if result.is_ok() && lease.is_some_and(|freshness| !freshness.writes.is_open(tenant)) {
                result = Err(CallError::Unknown);
            }
            result
        })
    }
}

/// Whether a tenant that accepts writes `now` may have rows that changed without its device actors.
fn is_activation(tenant: TenantId, (role, epoch): (ShardRole, u64), now: &TenantShard) -> bool {
    // The id of a deleted temporary tenant is not used again, so its actors only wait to be passivated.
    let is_gone = tenant.is_temporary() && (role, now.role) == (ShardRole::Removed, ShardRole::Local);
    !is_gone && (epoch != now.epoch || !(role.accepts_writes() || role.has_log()))
}

/// Answers a read-only command from the committed rows.
pub fn read_committed(
    shared: &GroupShared,
    key: &DeviceKey,
    command: &Command,
    (policy, now): (&Policy, Timestamp),
) -> CallResult {
    let state = shared
        .device(key)
        .map_or_else(|| rows::load(&*shared.store, shared.space(), key), Ok);
    let state = state.map_err(|error| {
        tracing::error!(device = %key, %error, "failed to read a device");
        CallError::Unknown
    })?;
    decide(key, &state, command, policy, now)?;
    let answer = answer(&key.device, &state, &state, command, &[]);
    Ok(CallReply { answer, receipt: None })
}

#[cfg(test)]
mod tests {
    use ShardRole::{Local, Removed, Source, Standby};

    use super::*;

    #[test]
    fn deleting_a_temporary_tenant_does_not_reload_the_shard() {
        let temporary = TenantId(TenantId::TEMPORARY.start);
        for (tenant, before, role, expected) in [
            (temporary, Removed, Local, false),
            (temporary, Standby, Source, true),
            (TenantId::DEFAULT, Removed, Local, true),
            (TenantId::DEFAULT, Local, Source, false),
        ] {
            let now = TenantShard {
                role,
                ..TenantShard::default()
            };
            assert_eq!(
                is_activation(tenant, (before, 0), &now),
                expected,
                "{tenant:?} {before:?}"
            );
        }
    }
}
