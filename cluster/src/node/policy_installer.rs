//! Publishes the catalog's jobs, configurations, rules and disabled tenants to the device actors as one version.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use actors::id::TenantId;
use actors::level::Level;
use actors::shell::supervisor::{StopSignal, TaskError};
use actors::shell::LivePolicy;
use tokio::sync::watch;

use super::definition_cache::DefinitionCache;
use crate::catalog::{Definitions, JobRegistry, Tenants};
use crate::freshness::{CatalogState, CatalogVersion, Freshness};

pub struct PolicyInstaller {
    pub tenants: watch::Receiver<Arc<Tenants>>,
    pub jobs: watch::Receiver<Arc<JobRegistry>>,
    pub definitions: watch::Receiver<Arc<Definitions>>,
    pub level: watch::Receiver<Level>,
    pub freshness: Arc<Freshness>,
    pub policy: LivePolicy,
    pub library: Mutex<DefinitionCache>,
}

impl PolicyInstaller {
    /// # Errors
    /// Fails when the node shuts down.
    pub async fn run(&self, mut stop: StopSignal) -> Result<(), TaskError> {
        let (mut tenants, mut jobs) = (self.tenants.clone(), self.jobs.clone());
        let (mut definitions, mut state) = (self.definitions.clone(), self.freshness.state_changes());
        let mut level = self.level.clone();
        loop {
            self.parse_large_definitions().await?;
            self.install();
            tokio::select! {
                () = stop.stopped() => return Ok(()),
                changed = tenants.changed() => changed?,
                changed = jobs.changed() => changed?,
                changed = definitions.changed() => changed?,
                changed = level.changed() => changed?,
                changed = state.changed() => changed?,
                () = self.freshness.writes.outdated() => {}
            }
        }
    }

    /// Parses on a blocking thread, because this one also runs Raft and heartbeats.
    async fn parse_large_definitions(&self) -> Result<(), TaskError> {
        let definitions = self.definitions.borrow().clone();
        let mut library = {
            let library = self.library.lock().unwrap_or_else(PoisonError::into_inner);
            if !library.is_slow_to_read(&definitions) {
                return Ok(());
            }
            library.clone()
        };
        let parsed = tokio::task::spawn_blocking(move || {
            library.prepare(&definitions);
            library
        });
        let parsed = parsed.await?;
        *self.library.lock().unwrap_or_else(PoisonError::into_inner) = parsed;
        Ok(())
    }

    /// The version that this node has applied. It is installed shortly afterwards.
    pub fn applied(&self) -> CatalogVersion {
        let tenants = self.tenants.borrow().version;
        let jobs = self.jobs.borrow().version;
        let definitions = self.definitions.borrow().version;
        CatalogVersion {
            tenants,
            jobs,
            definitions,
        }
    }

    pub fn install(&self) {
        let is_current = self.freshness.is_current();
        let tenants = self.tenants.borrow().clone();
        let install = |inactive: &BTreeSet<TenantId>| self.install_policy(&tenants, inactive);
        self.freshness
            .writes
            .install(tenants.stamps().clone(), is_current, install);
    }

    /// Rules and jobs treat the `inactive` tenants as disabled.
    fn install_policy(&self, tenants: &Tenants, inactive: &BTreeSet<TenantId>) {
        let jobs = self.jobs.borrow().clone();
        let definitions = self.definitions.borrow().clone();
        let is_behind = self.freshness.state() != CatalogState::Current;
        let disabled = tenants.all().filter(|tenant| !tenant.enabled);
        let disabled: BTreeSet<TenantId> = disabled
            .map(|tenant| tenant.id)
            .chain(inactive.iter().copied())
            .collect();

        let has_reservation = |id: &TenantId| !id.is_temporary() && !disabled.contains(id);
        let ids = tenants.all().map(|tenant| tenant.id);
        self.policy.set_enabled_tenants(ids.filter(has_reservation).count());

        let mut active_jobs = jobs.standing();
        active_jobs.level = *self.level.borrow();
        (active_jobs.is_stale, active_jobs.disabled) = (is_behind, disabled.clone());
        let mut library = self.library.lock().unwrap_or_else(PoisonError::into_inner);
        let mut rule_set = library.read(&definitions);
        (rule_set.is_behind, rule_set.disabled) = (is_behind, disabled);
        for tenant in tenants.all() {
            rule_set.set_tenant_changed(tenant.id, tenant.updated);
            rule_set.set_tenant_name(tenant.id, &tenant.name);
            active_jobs.tenant_changed.insert(tenant.id, tenant.updated);
        }

        let edges = library.edges(&definitions).collect();
        let version = CatalogVersion {
            tenants: tenants.version,
            jobs: jobs.version,
            definitions: definitions.version,
        };
        let settings = (!is_behind).then(|| definitions.settings_fingerprint(active_jobs.level));
        self.freshness.install(version, || {
            self.policy.update_retention(|retention| retention.confirmed = settings);
            self.policy.update_edges(|directory| directory.edges = edges);
            #[cfg(feature = "planted")]
            if super::planted::misses_catalog_changes() {
                return;
            }
            self.policy.set_jobs(Arc::new(active_jobs));
            self.policy.set_rules(Arc::new(rule_set));
        });
    }
}
