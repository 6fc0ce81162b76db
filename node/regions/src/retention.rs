//! Records the retention of the other stamp for each replicated tenant, so that it still counts after that stamp is lost
//! or unlinked (`docs/internals/adr/0116`). The settings service applies the records, and deletes those that no longer
//! matter.

use std::collections::BTreeMap;
use std::time::Duration;

use actors::id::TenantId;
use actors::level::Level;
use actors::ports::CallError;
use cluster::catalog::stamps::{ReplicationPhase, Stamps, TenantReplication};
use cluster::catalog::{DefinitionChange, DefinitionKind, DefinitionSource, DefinitionType, InvalidDefinition};
use serde::{Deserialize, Serialize};

use crate::protocol::LinkRequest;
use crate::rpc::DEADLINE;
use crate::{Result, StampError, StampService, FAST_TICK, TICK};

/// The highest values of the keys that a tenant can set.
const TENANT_LIMITS_MAX: [(&str, u64); 2] = [
    ("retention.telemetry_age", 3650 * 86_400_000),
    ("retention.telemetry_count", 1 << 40),
];

/// By key of the configuration. Durations are in milliseconds, and `u64::MAX` means no limit.
pub type StampLimits = BTreeMap<String, u64>;

#[derive(Serialize, Deserialize)]
pub(crate) struct RetentionReport {
    /// Also applies to a tenant whose standby does not exist yet.
    cluster: StampLimits,
    tenants: BTreeMap<TenantId, StampLimits>,
}

/// What another stamp keeps of a tenant that has no values of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampRetention {
    pub stamp: String,
    /// False if the stamp has never reported its limits, as below [`Level::SETTINGS`].
    pub is_known: bool,
    pub limits: StampLimits,
}

impl DefinitionType for StampRetention {
    const KIND: DefinitionKind = DefinitionKind::StampRetention;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}

impl StampRetention {
    /// Keeps all telemetry if the stamp `has_served` the tenant, because it may have kept any amount.
    pub fn unknown(stamp: &str, has_served: bool) -> Self {
        let limits = TENANT_LIMITS_MAX.into_iter().filter(|_| has_served);
        Self {
            stamp: stamp.to_owned(),
            is_known: false,
            limits: limits.map(|(key, limit)| (key.to_owned(), limit)).collect(),
        }
    }

    /// The name of the record for the stamp with which the tenant is replicated now. A stamp that was rebuilt under the
    /// same name has another key, so its defaults do not replace the record of its predecessor.
    pub fn current_name(stamps: &Stamps, tenant: TenantId) -> Option<String> {
        let record = stamps.tenants.get(&tenant).filter(|it| is_replicated(it))?;
        let key = xxhash_rust::xxh3::xxh3_64(&stamps.peers.get(&record.peer)?.public_key);
        Some(format!("{} {key:016x}", record.peer))
    }
}

impl StampService {
    pub(crate) async fn follow_retention_of(&self, peer: &str) {
        loop {
            let stamps = self.stamps();
            self.record_retention(peer, &stamps).await;
            self.pause_after(&stamps, TICK * 4).await;
        }
    }

    /// Without the record, a promotion would apply this stamp's retention alone.
    pub(crate) fn lacks_retention_record(&self, tenant: TenantId) -> bool {
        let definitions = self.cluster.definitions().borrow().clone();
        let is_stored = |name: String| definitions.find::<StampRetention>(tenant, &name).is_some();
        self.cluster.level() >= Level::SETTINGS
            && !StampRetention::current_name(&self.stamps(), tenant).is_some_and(is_stored)
    }

    /// Includes what former stamps of each tenant kept, but not the caller's own limits, which it could then never lower.
    pub(crate) async fn retention_for(&self, caller: &str) -> Result<RetentionReport> {
        let (own, stamps) = (self.agreed_limits().await?, self.stamps());
        let definitions = self.cluster.definitions().borrow().clone();
        let of_tenant = |tenant: TenantId| {
            let (mut limits, current) = (own.clone(), StampRetention::current_name(&stamps, tenant));
            let stored = definitions.list::<StampRetention>(tenant);
            let former = stored.filter(|it| Some(&it.name) != current.as_ref());
            for record in former.filter_map(|it| it.read().ok()) {
                for (key, _) in TENANT_LIMITS_MAX {
                    let limit = limits.entry(key.to_owned()).or_default();
                    *limit = record.limits.get(key).copied().unwrap_or(0).max(*limit);
                }
            }
            (tenant, limits)
        };
        let tenants = stamps.shared_with(caller).map(|(id, _)| of_tenant(id)).collect();
        Ok(RetentionReport { cluster: own, tenants })
    }

    /// Fails while the limits of this node may be shorter than those of the cluster.
    async fn agreed_limits(&self) -> Result<StampLimits> {
        if self.cluster.level() < Level::SETTINGS {
            return Err(StampError::Conflict("the upgrade is not finished".to_owned()));
        }
        // Every change of the settings suspends deletion briefly.
        let agreed = async {
            loop {
                let policy = self.cluster.policy().get();
                if policy.retention.may_delete() {
                    return policy;
                }
                tokio::time::sleep(FAST_TICK).await;
            }
        };
        let policy = tokio::time::timeout(TICK * 2, agreed).await;
        let policy = policy.map_err(|_| CallError::Unknown)?;
        let (limits, millis) = (policy.retention.limits, |age: Duration| age.as_millis() as u64);
        let all = [
            ("feed.retention", millis(limits.feed.age)),
            ("feed.retention_bytes", limits.feed.bytes),
            ("messages.dead_letters_max", policy.dead_letters_max as u64),
            ("messages.feedback_max", policy.feedback_max),
            ("retention.audit_age", u64::from(policy.audit_age_secs) * 1000),
            ("retention.audit_records", u64::from(policy.audit_records_max)),
            ("retention.telemetry_age", millis(limits.telemetry_age)),
            ("retention.telemetry_bytes", limits.telemetry_bytes.unwrap_or(u64::MAX)),
            ("retention.telemetry_count", policy.telemetry_count_max),
        ];
        Ok(all.into_iter().map(|(key, limit)| (key.to_owned(), limit)).collect())
    }

    async fn record_retention(&self, peer: &str, stamps: &Stamps) {
        let shared: Vec<_> = stamps.shared_with(peer).filter(|(_, it)| is_replicated(it)).collect();
        if shared.is_empty() || self.cluster.level() < Level::SETTINGS {
            return;
        }
        let reported = self.call_peer::<RetentionReport>(peer, LinkRequest::Retention).await;
        for (tenant, replication) in shared {
            let Some(name) = StampRetention::current_name(&self.stamps(), tenant) else {
                continue;
            };
            let definitions = self.cluster.definitions().borrow().clone();
            let stored = definitions.find::<StampRetention>(tenant, &name);
            let stored = stored.and_then(|it| it.read().ok());
            let record = match &reported {
                Ok(report) => StampRetention {
                    stamp: peer.to_owned(),
                    is_known: true,
                    limits: report.tenants.get(&tenant).unwrap_or(&report.cluster).clone(),
                },
                Err(_) if stored.as_ref().is_some_and(|it| !it.limits.is_empty()) => continue,
                Err(_) => StampRetention::unknown(peer, replication.epoch > 0 || !replication.phase.is_source()),
            };
            if stored.as_ref() == Some(&record) {
                continue;
            }
            let text = serde_json::json!(record).to_string();
            let change = DefinitionChange::put(StampRetention::key(tenant, &name), text, None);
            match self.cluster.admin(None, Box::new(change).into(), DEADLINE).await {
                Ok(Ok(_)) => {}
                outcome => tracing::debug!(?outcome, "failed to record the retention of a stamp; retrying"),
            }
        }
    }
}

fn is_replicated(record: &TenantReplication) -> bool {
    !matches!(
        record.phase,
        ReplicationPhase::Unreplicated | ReplicationPhase::Removing
    )
}
