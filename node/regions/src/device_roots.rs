//! Records the device CAs of each stamp that has served a tenant, so that this stamp trusts them for that tenant and
//! no other (`docs/internals/adr/0140`). A record follows the stamp's configuration while the two share the tenant, and
//! stays when that stamp is lost or unlinked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::TenantId;
use actors::level::Level;
use actors::ports::CallError;
use cluster::catalog::{
    DefinitionChange, DefinitionKind, DefinitionSource, DefinitionType, Definitions, InvalidDefinition,
};
use serde::{Deserialize, Serialize};

use crate::check::StampFacts;
use crate::rpc::DEADLINE;
use crate::{RecordedRoots, Result, StampError, StampRetention, StampService, TICK};

/// CA certificates in base64, each with whether its certificates belong to the tenant if they name none.
pub(crate) type DeviceRoots = BTreeMap<String, bool>;
/// The [`DeviceRoots`] of several tenants.
pub type TenantsByRoot = BTreeMap<String, BTreeMap<TenantId, bool>>;

/// Named like the stamp's [`StampRetention`]. It exists, also without a CA, once that stamp has served the tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StampDeviceRoots {
    pub stamp: String,
    /// For the audit log.
    tenant: String,
    pub roots: DeviceRoots,
    /// Whether this stamp may replace that of a renamed fleet: it had never served the tenant when it created the
    /// record, and is not that stamp's partner.
    #[serde(default)]
    pub(crate) is_inherited: bool,
    /// In an inherited record of `default`: the CAs of renamed fleets, which this stamp's file may have. The records of
    /// those fleets are not sufficient, because they exist only with a copy of the fleet.
    #[serde(default)]
    pub(crate) excluded: BTreeSet<String>,
    /// See [`crate::former_roots`].
    #[serde(default)]
    pub(crate) seen_in: BTreeMap<String, BTreeSet<u64>>,
}

impl DefinitionType for StampDeviceRoots {
    const KIND: DefinitionKind = DefinitionKind::StampDeviceRoots;

    fn parse(source: DefinitionSource<'_>) -> Result<Self, InvalidDefinition> {
        source.json()
    }
}

impl StampDeviceRoots {
    /// The CAs in the records that `includes` selects by tenant and name.
    pub(crate) fn by_root(definitions: &Definitions, includes: impl Fn(TenantId, &str) -> bool) -> TenantsByRoot {
        let mut all = TenantsByRoot::new();
        for stored in definitions
            .list_all::<Self>()
            .filter(|it| includes(it.tenant, &it.name))
        {
            for (root, is_implicit) in stored.read_or_skip().into_iter().flat_map(|it| it.roots) {
                *all.entry(root).or_default().entry(stored.tenant).or_default() |= is_implicit;
            }
        }
        all
    }
}

pub(crate) fn add_roots_of(tenant: TenantId, all: &TenantsByRoot, roots: &mut DeviceRoots) {
    for (root, tenants) in all {
        if let Some(is_implicit) = tenants.get(&tenant) {
            *roots.entry(root.clone()).or_default() |= is_implicit;
        }
    }
}

impl StampService {
    /// The tenant's records, each with whether it still follows the configuration of its stamp.
    pub fn device_roots(&self, tenant: TenantId) -> Vec<(StampDeviceRoots, bool)> {
        let (definitions, current) = (self.definitions(), StampRetention::current_name(&self.stamps(), tenant));
        let stored = definitions.list::<StampDeviceRoots>(tenant);
        stored
            .filter_map(|it| Some((it.read_or_skip()?, Some(&it.name) == current.as_ref())))
            .collect()
    }

    /// Ends the trust in the CAs of the former stamps with this name.
    pub async fn forget_device_roots(&self, tenant: TenantId, stamp: &str, by: AuditOrigin) -> Result<()> {
        self.sync_catalog().await?;
        let (definitions, current) = (self.definitions(), StampRetention::current_name(&self.stamps(), tenant));
        let stored = definitions.list::<StampDeviceRoots>(tenant);
        let (followed, former): (Vec<_>, Vec<_>) = stored
            .filter(|it| it.read().is_ok_and(|it| it.stamp == stamp))
            .partition(|it| Some(&it.name) == current.as_ref());
        if former.is_empty() && followed.is_empty() {
            return Err(StampError::NotFound(format!(
                "the tenant has no device CAs of stamp {stamp}"
            )));
        }
        if former.is_empty() {
            return Err(StampError::Conflict(format!(
                "the tenant is replicated with stamp {stamp}; remove the CA from tls.device_roots_file there, or if \
                 that stamp is lost, first end the replication with `holdfast tenant replicate {} --stop --force`",
                self.tenant_name(tenant)
            )));
        }
        let configured = self.roots_kept_for(tenant).await?;
        for stored in former {
            // Without such a record, the renamed fleet's CAs in a replacement's file would count for `default`.
            let rest = stored.read().ok().and_then(|mut record| {
                record
                    .roots
                    .retain(|root, is_implicit| *is_implicit && configured.contains(root));
                let is_needed = !record.roots.is_empty() || (record.is_inherited && tenant == TenantId::DEFAULT);
                is_needed.then_some(record)
            });
            let removal = match rest {
                Some(record) => DefinitionChange::put(stored.key(), serde_json::json!(record).to_string(), None),
                None => DefinitionChange::Remove { at: stored.key() },
            };
            self.change_device_roots(removal, Some(by.clone())).await?;
        }
        self.sync_catalog().await
    }

    /// The CAs that this stamp or the other one has in its file for a renamed fleet, whose stamp it replaces.
    async fn roots_kept_for(&self, tenant: TenantId) -> Result<BTreeSet<String>> {
        if !tenant.is_renamed() {
            return Ok(BTreeSet::new());
        }
        let kept = |facts: &StampFacts| -> BTreeSet<String> {
            let configured = facts.nodes.values().flat_map(|it| &it.configuration.device_roots);
            configured
                .filter(|root| facts.foreign_roots.contains(*root))
                .cloned()
                .collect()
        };
        let mut roots = kept(&self.stamp_facts("").await);
        let peer = self.stamps().tenants.get(&tenant).map(|it| it.peer.clone());
        if let Some(peer) = peer {
            let theirs = self.read_facts_of(&peer, TICK, kept).await;
            if theirs.is_none() && StampRetention::current_name(&self.stamps(), tenant).is_some() {
                return Err(StampError::Unreachable(format!(
                    "stamp {peer} does not answer, and may have these CAs in its file; try again when it is back"
                )));
            }
            roots.extend(theirs.unwrap_or_default());
        }
        Ok(roots)
    }

    /// For the tenants that are shared with `peer`: the CAs that are recorded of it, and those of former stamps.
    pub(crate) fn recorded_roots(&self, peer: &str) -> [TenantsByRoot; 2] {
        let (definitions, stamps) = (self.definitions(), self.stamps());
        [true, false].map(|is_current| {
            StampDeviceRoots::by_root(&definitions, |tenant, name| {
                stamps.tenants.get(&tenant).is_some_and(|it| it.peer == peer)
                    && StampRetention::current_name(&stamps, tenant).is_some_and(|it| (it == name) == is_current)
            })
        })
    }

    /// Compares the stamps, and updates the existing records of `peer`.
    pub(crate) async fn follow_device_roots_of(&self, peer: &str) {
        let updates = |facts: &StampFacts| {
            let stamps = self.stamps();
            let recorded = stamps
                .shared_with(peer)
                .filter(|(id, _)| self.stored_record(*id).is_some());
            let current = recorded.filter_map(|(id, _)| self.roots_update(id, peer, facts));
            Vec::from_iter(current.chain(self.former_updates_from_peer(peer, facts)))
        };
        for (change, by) in self
            .read_facts_of(peer, Duration::ZERO, updates)
            .await
            .unwrap_or_default()
        {
            if let Err(error) = self.change_device_roots(change, by).await {
                tracing::debug!(%error, "failed to record the device CAs of a stamp; retrying");
            }
        }
    }

    /// Creates the record on a standby, because `peer` serves the tenant. A standby's own CAs are never recorded.
    pub(crate) async fn adopt_device_roots(&self, tenant: TenantId, peer: &str) -> Result<()> {
        if self.cluster.level() < Level::STAMP_DEVICE_ROOTS || self.stored_record(tenant).is_some() {
            return Ok(());
        }
        let update = self.read_facts_of(peer, TICK, |facts| self.roots_update(tenant, peer, facts));
        match update.await.ok_or(CallError::Unknown)? {
            Some((change, by)) => self.change_device_roots(change, by).await,
            None => Ok(()),
        }
    }

    pub(crate) fn definitions(&self) -> std::sync::Arc<Definitions> {
        self.cluster.definitions().borrow().clone()
    }

    /// The record of the stamp with which the tenant is replicated now.
    pub(crate) fn stored_record(&self, tenant: TenantId) -> Option<StampDeviceRoots> {
        let name = StampRetention::current_name(&self.stamps(), tenant)?;
        let stored = self.definitions().find::<StampDeviceRoots>(tenant, &name)?;
        Some(stored.read().unwrap_or_default())
    }

    /// `None` if the record is current. Only a change of trust is audited.
    fn roots_update(
        &self,
        tenant: TenantId,
        peer: &str,
        facts: &StampFacts,
    ) -> Option<(DefinitionChange, Option<AuditOrigin>)> {
        let name = StampRetention::current_name(&self.stamps(), tenant)?;
        let (stored, roots) = (
            self.stored_record(tenant),
            facts.device_roots(tenant, facts.nodes.values()),
        );
        let configured = (self.settings.configuration)().device_roots;
        let is_partner = facts.implicit_tenant.is_renamed()
            && self.shard_map_of(peer) == Some(self.cluster.shard_map())
            && !has_root_of_other_fleet(&configured, facts, &roots);
        let is_new = !is_partner && !facts.recorded_tenants.contains(&tenant);
        let is_inherited = stored.as_ref().map_or(is_new, |it| it.is_inherited);
        let mut excluded = BTreeSet::new();
        if is_inherited && tenant == TenantId::DEFAULT {
            excluded = &RecordedRoots::read(&self.definitions()).of_renamed_fleets & &configured;
            excluded.extend(facts.roots_of_renamed_fleets());
        }
        if stored
            .as_ref()
            .is_some_and(|it| it.roots == roots && it.excluded == excluded)
        {
            return None;
        }
        let by = (stored.unwrap_or_default().roots != roots).then(|| self.actor("device CAs of the other stamp"));
        let record = StampDeviceRoots {
            stamp: peer.to_owned(),
            tenant: self.tenant_name(tenant),
            roots,
            is_inherited,
            excluded,
            seen_in: BTreeMap::new(),
        };
        let text = serde_json::json!(record).to_string();
        Some((
            DefinitionChange::put(StampDeviceRoots::key(tenant, &name), text, None),
            by,
        ))
    }

    pub(crate) async fn change_device_roots(&self, change: DefinitionChange, by: Option<AuditOrigin>) -> Result<()> {
        let outcome = self.cluster.admin(by, Box::new(change).into(), DEADLINE).await?;
        outcome.map(drop).map_err(|rejection| {
            StampError::Conflict(format!("failed to record the device CAs of a stamp: {rejection}"))
        })
    }
}

/// Whether `configured` has a CA of the other stamp's own fleet that is not among the tenant's `roots`. A stamp with
/// such a file replaces that stamp, also if it has as many shards.
fn has_root_of_other_fleet(configured: &BTreeSet<String>, facts: &StampFacts, roots: &DeviceRoots) -> bool {
    let others = facts.device_roots(facts.implicit_tenant, facts.nodes.values());
    let is_implicit = |roots: &DeviceRoots, root: &String| roots.get(root) == Some(&true);
    configured
        .iter()
        .any(|root| is_implicit(&others, root) && !is_implicit(roots, root))
}
