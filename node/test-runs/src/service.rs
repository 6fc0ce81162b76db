//! The handle through which the API starts, renews and ends test runs, and adds objects to them.

use std::sync::Arc;
use std::time::Duration;

use actix_rt::{Arbiter, ArbiterHandle};
use actors::id::{NodeId, TenantId};
use actors::level::Level;
use actors::ports::CallError;
use cluster::admin::{AnyAdminResponse, TestLeaseAges, TestLeaseRequest};
use cluster::api::FeedGroupKey;
use cluster::catalog::test_runs::TestRunEffect;
use cluster::Cluster;
use node_api::test_runs::{StartTestRunBody, TestRunList, TestRunState, TestRunView, TEST_FAULTS_MAX};
use node_archive::Archive;
use node_auth::access::operation::Operation;
use node_auth::access::permission::Permission;
use node_regions::StampService;

use crate::access::TestRunCaller;
use crate::error::{Result, TestRunError};
use crate::record::{label, TestRunRecord};
use crate::store::{self, TestRunRecords};
use crate::{coordinator, leases};

/// Unfinished runs in the cluster. Together with the finished ones, they fit into the catalog's limit.
const RUNS_MAX: usize = 800;
/// Tenant tokens cannot use the remainder.
const RUNS_OF_TENANTS_MAX: usize = 600;
const RUNS_PER_TENANT_MAX: usize = 100;
const GROUPS_MAX: usize = 256;
const LEASE_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// What a run is about to create or use.
#[derive(Clone, Debug)]
pub enum TestResource {
    Devices(TenantId),
    /// Also a firmware image.
    RuleOrJob,
    Route,
    Group(FeedGroupKey),
    Drain(NodeId),
}

impl TestResource {
    /// The permission that deletes it.
    fn permission(&self) -> Permission {
        match self {
            Self::Devices(_) => Permission::DevicesWrite,
            Self::RuleOrJob => Permission::TwinsWrite,
            Self::Route => Permission::MessagesWrite,
            Self::Group(_) => Operation::DeleteGroup.permission(),
            Self::Drain(_) => Permission::ClusterWrite,
        }
    }
}

#[derive(Clone)]
pub struct TestRunService {
    pub(crate) cluster: Cluster,
    pub(crate) archive: Archive,
    pub(crate) stamps: Arc<StampService>,
    thread: ArbiterHandle,
}

impl TestRunService {
    /// Starts the background tasks on their own thread. Must be called inside an actix `System`.
    pub fn start(cluster: Cluster, archive: Archive, stamps: Arc<StampService>) -> Self {
        let service = Self {
            cluster,
            archive,
            stamps,
            thread: Arbiter::new().handle(),
        };
        let (cluster, thread) = (&service.cluster, &service.thread);
        let own = service.clone();
        cluster.supervise(thread, "the test lease monitor", move || leases::run(own.clone()));
        let own = service.clone();
        cluster.supervise(thread, "the test run cleanup", move || coordinator::run(own.clone()));
        service
    }

    /// The next catalog leader resumes the cleanups.
    pub fn stop(&self) {
        self.thread.stop();
    }

    /// Starts a run, or resumes one that is running or kept.
    pub async fn begin(&self, id: &str, body: &StartTestRunBody, caller: &TestRunCaller) -> Result<()> {
        if self.cluster.level() < Level::TEST_RUNS {
            let reason = "test runs need a finished upgrade: upgrade all nodes, then run `holdfast cluster upgrade \
                 --finish`";
            return Err(TestRunError::Conflict(reason.to_owned()));
        }
        let change = |known: Option<TestRunRecord>| {
            let now = self.cluster.clock().now();
            let record = TestRunRecord::start(id, known.clone(), body, caller, now)?;
            if known.as_ref().is_none_or(TestRunRecord::is_finished) {
                let all = store::read_all(&self.cluster.definitions().borrow());
                check_capacity(&all, caller.confined_to)?;
            }
            let had_tenant = known.is_some_and(|it| it.temporary_tenant.is_some() && it.removed_tenant.is_none());
            let Some(name) = record.temporary_tenant.clone().filter(|_| !had_tenant) else {
                return Ok((record, None));
            };
            // A rejection by the state machine carries no reason.
            let checked = self.cluster.tenants().borrow().with_temporary(&name, now);
            checked.map_err(|refusal| TestRunError::Conflict(refusal.to_string()))?;
            Ok((record, Some(TestRunEffect::CreateTenant(name))))
        };
        self.update(id, (Some(&caller.by), caller.deadline), &change).await?;
        let renewal = TestLeaseRequest::Renew(id.to_owned());
        self.lease(renewal, caller.remaining()).await.map(drop)
    }

    pub async fn renew(&self, id: &str, caller: &TestRunCaller) -> Result<()> {
        caller.check_holds(id, &self.find(id, caller).await?)?;
        let renewal = TestLeaseRequest::Renew(id.to_owned());
        self.lease(renewal, caller.remaining()).await.map(drop)
    }

    /// Returns once the cleanup is certain to take place.
    pub async fn end(&self, id: &str, keep_devices: Option<bool>, caller: &TestRunCaller) -> Result<()> {
        let change = |known| {
            let mut record = caller.find(id, known)?;
            caller.check_may_end(&record)?;
            let has_devices = matches!(record.state, TestRunState::Running | TestRunState::Kept);
            record.erases_data |= has_devices && caller.permissions.has(Permission::DataErase);
            record.end(keep_devices, self.cluster.clock().now());
            Ok((record, None))
        };
        let updated = self.update(id, (Some(&caller.by), caller.deadline), &change).await;
        updated.map(drop)
    }

    /// Replaces the list of the faults that only the controller can heal. They can be healed after the run's end.
    pub async fn set_faults(&self, id: &str, faults: &[String], caller: &TestRunCaller) -> Result<()> {
        if faults.len() > TEST_FAULTS_MAX {
            let reason = format!("a test run lists at most {TEST_FAULTS_MAX} faults");
            return Err(TestRunError::Invalid(reason));
        }
        let change = |known| {
            let mut record = caller.find(id, known)?;
            caller.check_may_end(&record)?;
            record.faults = faults.iter().map(|fault| label(fault)).collect();
            Ok((record, None))
        };
        let updated = self.update(id, (Some(&caller.by), caller.deadline), &change).await;
        updated.map(drop)
    }

    /// Renews the lease, and records what the cleanup must look for. Call it before the object is created. A drain
    /// starts in the same commit.
    pub async fn acquire(&self, id: &str, resource: &TestResource, caller: &TestRunCaller) -> Result<()> {
        caller.require(resource.permission())?;
        let known = self.find(id, caller).await?;
        caller.check_holds(id, &known)?;
        if let TestResource::Group(group) = resource {
            self.check_new_group(id, &known, group, caller).await?;
        }
        let renewal = match resource {
            TestResource::Devices(_) => TestLeaseRequest::AdmitDevices(id.to_owned()),
            _ => TestLeaseRequest::Renew(id.to_owned()),
        };
        self.lease(renewal, caller.remaining()).await?;
        let change = |known| {
            let mut record = caller.find(id, known)?;
            caller.check_holds(id, &record)?;
            record.permissions.insert(resource.permission().name().to_owned());
            match resource {
                TestResource::Devices(tenant) if self.cluster.tenant_name(*tenant) != record.temporary_tenant => {
                    record.device_tenants.insert(*tenant);
                }
                TestResource::Group(group) => {
                    record.groups.insert((group.tenant, group.name.clone()));
                    if record.groups.len() > GROUPS_MAX {
                        let reason = format!("a test run has at most {GROUPS_MAX} consumer groups");
                        return Err(TestRunError::Conflict(reason));
                    }
                }
                TestResource::Drain(node) => return Ok((record, Some(TestRunEffect::Drain(*node)))),
                TestResource::Devices(_) | TestResource::RuleOrJob | TestResource::Route => {}
            }
            Ok((record, None))
        };
        let updated = self.update(id, (Some(&caller.by), caller.deadline), &change).await;
        updated.map(drop)
    }

    /// Ends the run's drain of a node, or gives up a consumer group without deleting it.
    pub async fn release(&self, id: &str, resource: &TestResource, caller: &TestRunCaller) -> Result<()> {
        caller.require(resource.permission())?;
        let change = |known| {
            let mut record = caller.find(id, known)?;
            caller.check_holds(id, &record)?;
            match resource {
                TestResource::Drain(node) => return Ok((record, Some(TestRunEffect::Undrain(*node)))),
                TestResource::Group(group) => {
                    record.groups.remove(&(group.tenant, group.name.clone()));
                }
                TestResource::Devices(_) | TestResource::RuleOrJob | TestResource::Route => {}
            }
            Ok((record, None))
        };
        let updated = self.update(id, (Some(&caller.by), caller.deadline), &change).await;
        updated.map(drop)
    }

    pub async fn get(&self, id: &str, caller: &TestRunCaller) -> Result<TestRunView> {
        let record = self.find(id, caller).await?;
        Ok(self.view(id, record, &self.lease_ages().await))
    }

    pub async fn list(&self, caller: &TestRunCaller) -> Result<TestRunList> {
        let definitions = self.current_definitions(caller.remaining()).await?;
        let mut records = Vec::from_iter(store::read_all(&definitions));
        records.retain(|(_, record)| caller.can_see(record));
        records.sort_by_key(|(_, record)| std::cmp::Reverse(record.started_at));
        // Without a record, the leader may be of a version that does not know the request.
        let ages = if records.is_empty() {
            TestLeaseAges::default()
        } else {
            self.lease_ages().await
        };
        let items = records.into_iter().map(|(id, record)| self.view(&id, record, &ages));
        Ok(TestRunList {
            items: items.collect(),
            replicated_tenants: self.replicated_tenants(caller),
        })
    }

    async fn find(&self, id: &str, caller: &TestRunCaller) -> Result<TestRunRecord> {
        let definitions = self.current_definitions(caller.remaining()).await?;
        caller.find(id, store::read(&definitions, id))
    }

    /// Clients create groups implicitly, so only the name can keep a later group of an application from being deleted.
    async fn check_new_group(
        &self,
        id: &str,
        record: &TestRunRecord,
        group: &FeedGroupKey,
        caller: &TestRunCaller,
    ) -> Result<()> {
        if !group.name.contains(id) || group.name.contains(char::is_control) {
            let reason = format!("the name of the consumer group must contain {id}, and no control character");
            return Err(TestRunError::Invalid(reason));
        }
        let is_owned = record.groups.contains(&(group.tenant, group.name.clone()));
        if is_owned
            || self
                .cluster
                .feed_group(group.clone(), caller.remaining())
                .await?
                .is_none()
        {
            return Ok(());
        }
        let reason = format!("consumer group {} exists and does not belong to the run", group.name);
        Err(TestRunError::Conflict(reason))
    }

    async fn lease_ages(&self) -> TestLeaseAges {
        let ages = self.lease(TestLeaseRequest::Read, LEASE_READ_TIMEOUT).await;
        ages.unwrap_or_default()
    }

    async fn lease(&self, request: TestLeaseRequest, timeout: Duration) -> Result<TestLeaseAges> {
        match self.cluster.admin(None, request.into(), timeout).await? {
            Ok(AnyAdminResponse::TestLeases(ages)) => Ok(ages),
            Ok(_) => Err(CallError::Unknown.into()),
            Err(rejection) => Err(TestRunError::Conflict(rejection.reason)),
        }
    }
}

fn check_capacity(records: &TestRunRecords, tenant: Option<TenantId>) -> Result<()> {
    let unfinished = || records.values().filter(|record| !record.is_finished());
    let of_tenant = unfinished().filter(|record| record.confined_to == tenant).count();
    let is_full = match tenant {
        Some(_) => of_tenant >= RUNS_PER_TENANT_MAX || unfinished().count() >= RUNS_OF_TENANTS_MAX,
        None => unfinished().count() >= RUNS_MAX,
    };
    if is_full {
        let reason = "the limit of unfinished test runs is reached; wait, or remove kept ones, which `holdfast chaos \
             status` lists";
        return Err(TestRunError::Conflict(reason.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use actors::time::Timestamp;

    use super::*;
    use crate::access::tests::caller;

    #[test]
    fn tenants_cannot_use_up_the_runs_of_others() {
        let mut records = TestRunRecords::new();
        let mut fill = |tenant: Option<u32>| {
            let (caller, before) = (caller("a", tenant, &[Permission::DevicesWrite]), records.len());
            while check_capacity(&records, caller.confined_to).is_ok() {
                let (id, body) = (format!("{:08}", records.len()), StartTestRunBody::default());
                let record = TestRunRecord::start(&id, None, &body, &caller, Timestamp(0)).unwrap();
                records.insert(id, record);
            }
            records.len() - before
        };
        let started = [1, 2, 3, 4, 5, 6, 7].map(|tenant| fill(Some(tenant)));
        assert_eq!((started, fill(None)), ([100, 100, 100, 100, 100, 100, 0], 200));
    }
}
