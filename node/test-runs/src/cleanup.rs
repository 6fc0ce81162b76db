//! One attempt at removing what a run owns. Every step is idempotent, and finds its remaining work in the cluster.

use std::time::Duration;

use actors::id::{ImageId, TenantId};
use cluster::admin::{AdminRejectionKind, AnyAdminRequest, ControlJob, JobControlAction};
use cluster::api::{FeedGroupKey, ROUTE_GROUP_PREFIX};
use cluster::catalog::jobs::JobStage;
use cluster::catalog::stamps::ReplicationPhase;
use cluster::catalog::test_runs::TestRunEffect;
use cluster::catalog::{DefinitionChange, DefinitionKey, DefinitionKind, ImageChange, JobKey};
use node_api::test_runs::TestRunState;
use node_archive::ArchiveError;
use node_base::observe::metrics::names::TEST_CLEANUP_FAILURES;

use crate::devices::DeviceSelection;
use crate::error::{failed_to, CleanupError, Result};
use crate::record::TestRunRecord;
use crate::store::{self, DEADLINE};
use crate::TestRunService;

/// The time for the devices of the last admitted request to be created. The recheck finds slower ones.
const ADMISSION_GRACE: Duration = Duration::from_secs(2);
const ERROR_CHARS_MAX: usize = 500;
pub(crate) const AUDIT_CAUSE: &str = "test run cleanup";

pub(crate) struct RunCleanup<'a> {
    pub service: &'a TestRunService,
    pub id: &'a str,
    pub record: TestRunRecord,
}

impl TestRunService {
    /// Stores the cause of a failure in the record.
    pub(crate) async fn attempt_cleanup(&self, id: &str) {
        let Err(error) = self.try_cleanup(id).await else { return };
        tracing::warn!(run = id, %error, "failed to clean up a test run; retrying");
        metrics::counter!(TEST_CLEANUP_FAILURES).increment(1);
        let note = |record: &mut TestRunRecord| {
            if record.state == TestRunState::Cleaning {
                record.cleanup_error = Some(error.0.chars().take(ERROR_CHARS_MAX).collect());
            }
            None
        };
        if let Err(error) = self.advance(id, None, &note).await {
            tracing::debug!(run = id, %error, "failed to store the error of a cleanup");
        }
    }

    async fn try_cleanup(&self, id: &str) -> Result<(), CleanupError> {
        let definitions = self.current_definitions(DEADLINE).await;
        let Some(record) = store::read(&*definitions.map_err(failed_to("read the run"))?, id) else {
            return Ok(());
        };
        let service = self;
        match record.state {
            TestRunState::Running => Ok(()),
            TestRunState::Cleaning => RunCleanup { service, id, record }.run().await,
            TestRunState::Kept | TestRunState::Ended => RunCleanup { service, id, record }.recheck().await,
        }
    }
}

impl RunCleanup<'_> {
    async fn run(mut self) -> Result<(), CleanupError> {
        for node in self.service.owned_drains(self.id) {
            self.update(Some(AUDIT_CAUSE), &|_| Some(TestRunEffect::Undrain(node)))
                .await?;
        }
        for (at, revision) in self.definitions() {
            self.delete_definition(at, revision).await?;
        }
        let leases = self.service.cluster.led_test_leases();
        if let Some(admitted_at) = leases.and_then(|(leases, _)| leases.timer(self.id).admitted_at) {
            tokio::time::sleep_until(admitted_at + ADMISSION_GRACE).await;
        }
        if self.record.keep_devices && self.record.temporary_tenant.is_none() && !self.has_devices().await? {
            let keep_nothing = |record: &mut TestRunRecord| {
                record.keep_devices = false;
                None
            };
            self.update(None, &keep_nothing).await?;
            self.record.keep_devices = false;
        }
        for (tenant, job) in self.jobs() {
            let action = JobControlAction::Stop;
            let stopped = self.admin(ControlJob { tenant, job, action }.into()).await;
            stopped.map_err(failed_to(format!("stop job {job}")))?;
        }
        for group in self.groups() {
            self.delete_group(group).await?;
        }
        if !self.record.keep_devices {
            for tenant in self.device_tenants() {
                self.delete_devices(tenant, DeviceSelection::Owned).await?;
            }
            self.remove_temporary_tenant().await?;
        }
        // Last, because another job may be installing an image.
        for (tenant, id) in self.images() {
            let deleted = self.admin(ImageChange::Remove { tenant, id }.into()).await;
            deleted.map_err(failed_to(format!("delete firmware image {}", id.digits())))?;
        }
        let finish = |record: &mut TestRunRecord| {
            // A request may have asked for the removal of the devices meanwhile.
            if record.keep_devices == self.record.keep_devices {
                record.finish_cleanup(self.service.cluster.clock().now());
            }
            None
        };
        let record = self.update(Some(AUDIT_CAUSE), &finish).await?;
        tracing::info!(run = self.id, state = ?record.state, record.devices_deleted, "cleaned up a test run");
        Ok(())
    }

    /// Deletes nothing itself, because the run can be resumed meanwhile.
    async fn recheck(&self) -> Result<(), CleanupError> {
        let now = self.service.cluster.clock().now();
        let has_leftovers = self.has_leftovers().await?;
        let change = |record: &mut TestRunRecord| {
            if has_leftovers && *record == self.record {
                record.reopen_cleanup(now);
            } else if *record == self.record {
                record.recheck_until.take_if(|until| *until <= now);
            }
            None
        };
        self.update(None, &change).await.map(drop)
    }

    async fn has_leftovers(&self) -> Result<bool, CleanupError> {
        let mut has_leftovers = !(self.definitions().is_empty() && self.jobs().is_empty() && self.images().is_empty());
        for group in self.groups() {
            let found = self.service.cluster.feed_group(group, DEADLINE).await;
            has_leftovers |= found.map_err(failed_to("read a consumer group"))?.is_some();
        }
        Ok(has_leftovers || !self.record.keep_devices && self.has_devices().await?)
    }

    async fn has_devices(&self) -> Result<bool, CleanupError> {
        for tenant in self.device_tenants() {
            let (found, _) = self.find_devices(tenant, DeviceSelection::Owned, None, 1).await?;
            if !found.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Changes the record, unless another leader has changed its state.
    pub async fn update(
        &self,
        cause: Option<&str>,
        change: &dyn Fn(&mut TestRunRecord) -> Option<TestRunEffect>,
    ) -> Result<TestRunRecord, CleanupError> {
        let change = |record: &mut TestRunRecord| (record.state == self.record.state).then(|| change(record))?;
        let updated = self.service.advance(self.id, cause, &change).await;
        updated.map_err(failed_to("store the progress"))
    }

    /// A tenant that has been removed, or has moved to another cluster, is out of reach.
    fn is_here(&self, tenant: TenantId) -> bool {
        let tenants = self.service.cluster.tenants().borrow().clone();
        tenants.get(tenant).is_some() && tenants.stamps().phase(tenant) != ReplicationPhase::Moved
    }

    fn definitions(&self) -> Vec<(DefinitionKey, u64)> {
        let kinds = [DefinitionKind::Rule, DefinitionKind::Route].into_iter();
        let owned = kinds.flat_map(|kind| self.service.owned_definitions(self.id, kind));
        owned.filter(|(at, _)| self.is_here(at.0)).collect()
    }

    /// The jobs that must be stopped.
    fn jobs(&self) -> Vec<JobKey> {
        let all = self.service.cluster.jobs();
        let is_stopping = |at| all.job(at).is_none_or(|job| matches!(job.stage, JobStage::Stopping(_)));
        let mut owned = self.service.owned_jobs(self.id);
        owned.retain(|at| !self.record.keep_devices && self.is_here(at.0) && !is_stopping(*at));
        owned
    }

    fn images(&self) -> Vec<(TenantId, ImageId)> {
        let mut owned = self.service.owned_images(self.id);
        owned.retain(|at| !self.record.keep_devices && self.is_here(at.0));
        owned
    }

    /// Omits the group of a route that an operator has stored again.
    fn groups(&self) -> Vec<FeedGroupKey> {
        let definitions = self.service.cluster.definitions().borrow().clone();
        let has_route = |tenant: TenantId, group: &str| {
            let route = group.strip_prefix(ROUTE_GROUP_PREFIX);
            route.is_some_and(|name| {
                definitions
                    .get(&(tenant, DefinitionKind::Route, name.to_owned()))
                    .is_some()
            })
        };
        let groups = self.record.groups.iter().cloned();
        groups
            .map(|(tenant, name)| FeedGroupKey { tenant, name })
            .filter(|group| self.is_here(group.tenant) && !has_route(group.tenant, &group.name))
            .collect()
    }

    fn device_tenants(&self) -> Vec<TenantId> {
        let tenants = self.record.device_tenants.iter().copied();
        tenants.filter(|tenant| self.is_here(*tenant)).collect()
    }

    /// Returns `false` if the object has been changed or deleted meanwhile.
    async fn admin(&self, request: AnyAdminRequest) -> Result<bool, String> {
        let by = self.service.actor(self.id, AUDIT_CAUSE);
        let response = self.service.cluster.admin(Some(by), request, DEADLINE).await;
        match response.map_err(|error| error.to_string())? {
            Ok(_) => Ok(true),
            Err(it) if matches!(it.kind, AdminRejectionKind::NotFound | AdminRejectionKind::Stale) => Ok(false),
            Err(rejection) => Err(rejection.reason),
        }
    }

    /// Records the group of a route first, because a later attempt no longer finds the route.
    async fn delete_definition(&mut self, at: DefinitionKey, revision: u64) -> Result<(), CleanupError> {
        let (tenant, kind, name) = at.clone();
        if kind == DefinitionKind::Route {
            let add_group = |record: &mut TestRunRecord| {
                record.groups.insert((tenant, format!("{ROUTE_GROUP_PREFIX}{name}")));
                None
            };
            self.record.groups = self.update(None, &add_group).await?.groups;
        }
        let removal = Box::new(DefinitionChange::RemoveRevision { at, revision });
        let deleted = self.admin(removal.into()).await;
        deleted.map_err(failed_to(format!("delete {} {name}", kind.name())))?;
        // `groups` must see that the route is gone.
        let current = self.service.current_definitions(DEADLINE).await;
        current.map(drop).map_err(failed_to("read the routes"))
    }

    async fn delete_group(&self, group: FeedGroupKey) -> Result<(), CleanupError> {
        let step = format!("delete consumer group {}", group.name);
        let deleted = self.service.cluster.commit_offsets(group, None, DEADLINE).await;
        deleted.map(drop).map_err(failed_to(step))
    }

    async fn remove_temporary_tenant(&self) -> Result<(), CleanupError> {
        let Some(name) = &self.record.temporary_tenant else {
            return Ok(());
        };
        let tenants = self.service.cluster.tenants().borrow().clone();
        let tenant = match (self.record.removed_tenant, tenants.by_name(name)) {
            (Some(removed), _) => removed,
            (None, Some(tenant)) if !tenants.stamps().tenants.contains_key(&tenant.id) => {
                // Closes the connections and cancels the timers, which would otherwise write to the deleted rows.
                self.delete_devices(tenant.id, DeviceSelection::All).await?;
                let checked = self.service.archive.check_deletable(tenant.id).await;
                checked.map_err(failed_to(format!("delete tenant {name}")))?;
                let remove = |record: &mut TestRunRecord| {
                    let is_first = record.removed_tenant.replace(tenant.id).is_none();
                    is_first.then(|| TestRunEffect::RemoveTenant(name.clone()))
                };
                self.update(Some(AUDIT_CAUSE), &remove).await?;
                tenant.id
            }
            (None, _) => {
                tracing::warn!(
                    run = self.id,
                    tenant = name,
                    "a temporary tenant has been replicated; keeping it"
                );
                let release = |record: &mut TestRunRecord| {
                    record.temporary_tenant = None;
                    None
                };
                return self.update(Some(AUDIT_CAUSE), &release).await.map(drop);
            }
        };
        let delete_rows = async {
            let deleted = self.service.stamps.delete_removed_tenant(tenant).await;
            deleted.map_err(|error| ArchiveError::Unavailable(error.to_string()))
        };
        let current = self.service.current_definitions(DEADLINE).await;
        current.map_err(failed_to("read the tenants"))?;
        if self.service.cluster.tenants().borrow().by_name(name).is_some() {
            return Err(CleanupError(format!(
                "failed to delete tenant {name}: it has been created again"
            )));
        }
        let deleted = self.service.archive.delete_tenant(tenant, name.clone(), delete_rows);
        deleted.await.map_err(failed_to(format!("delete tenant {name}")))
    }
}
