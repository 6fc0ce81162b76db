//! Finds what a test run owns in the catalog, and presents it to the API.

use std::collections::BTreeSet;

use actors::id::{ImageId, NodeId, TenantId};
use cluster::admin::TestLeaseAges;
use cluster::catalog::stamps::ReplicationPhase;
use cluster::catalog::test_runs::run_of_author;
use cluster::catalog::{DefinitionKey, DefinitionKind, JobKey};
use node_api::health::HealthIssue;
use node_api::test_runs::{TestResourceView, TestRunState, TestRunView, TestTenantPeerView};
use node_auth::access::permission::Permission;
use node_base::rfc3339;

use crate::access::TestRunCaller;
use crate::record::TestRunRecord;
use crate::{store, TestRunService};

impl TestRunService {
    /// The warnings of this node's copy of the catalog.
    pub fn health_issues(&self) -> Vec<HealthIssue> {
        let records = store::read_all(&self.cluster.definitions().borrow());
        let unfinished = records
            .into_iter()
            .filter(|(_, it)| !it.is_finished() || !it.faults.is_empty());
        let views = unfinished.map(|(id, record)| self.view(&id, record, &TestLeaseAges::default()));
        views.flat_map(|view| view.health_issues()).collect()
    }

    pub(crate) fn view(&self, id: &str, record: TestRunRecord, ages: &TestLeaseAges) -> TestRunView {
        let resource = |tenant: TenantId, name: String| {
            let tenant = self.cluster.tenant_name(tenant)?;
            Some(TestResourceView { tenant, name })
        };
        let definitions = |kind| {
            let owned = self.owned_definitions(id, kind).into_iter();
            owned.filter_map(|(at, _)| resource(at.0, at.2)).collect()
        };
        let jobs = self.owned_jobs(id).into_iter();
        let images = self.owned_images(id).into_iter();
        let has_groups = matches!(record.state, TestRunState::Running | TestRunState::Cleaning);
        let groups = record.groups.into_iter().filter(|_| has_groups);
        let peer_stamps = BTreeSet::from_iter(record.device_tenants.iter().filter_map(|it| self.peer_stamp(*it)));
        let device_tenants = record.device_tenants.into_iter();
        let is_running = record.state == TestRunState::Running;
        TestRunView {
            id: id.to_owned(),
            kind: record.kind,
            name: record.name,
            state: record.state,
            started_by: record.holder,
            started_by_name: record.holder_name,
            host: record.host,
            address: record.address,
            started_at: rfc3339::text(record.started_at),
            ended_at: record.ended_at.map(rfc3339::text),
            expired: record.expired,
            lease_secs: record.lease_secs,
            idle_secs: ages.0.get(id).copied().filter(|_| is_running),
            keep_devices: record.keep_devices,
            kept_until: record.kept_until.map(rfc3339::text),
            temporary_tenant: record.temporary_tenant,
            device_tenants: device_tenants.filter_map(|it| self.cluster.tenant_name(it)).collect(),
            peer_stamps: peer_stamps.into_iter().collect(),
            erases_data: record.erases_data,
            drains: self.owned_drains(id),
            rules: definitions(DefinitionKind::Rule),
            routes: definitions(DefinitionKind::Route),
            jobs: jobs.filter_map(|(at, job)| resource(at, job.to_string())).collect(),
            groups: groups.filter_map(|(tenant, name)| resource(tenant, name)).collect(),
            images: images.filter_map(|(at, image)| resource(at, image.digits())).collect(),
            faults: record.faults,
            devices_deleted: record.devices_deleted,
            cleanup_error: record.cleanup_error,
        }
    }

    /// Only those that the caller may know of.
    pub(crate) fn replicated_tenants(&self, caller: &TestRunCaller) -> Vec<TestTenantPeerView> {
        let is_visible = |tenant: &TenantId| match caller.confined_to {
            Some(own) => own == *tenant,
            None => caller.permissions.has(Permission::ClusterRead),
        };
        let view = |id: TenantId| {
            let (tenant, stamp) = (self.cluster.tenant_name(id)?, self.peer_stamp(id));
            Some(TestTenantPeerView { tenant, stamp })
        };
        let tenants = self.cluster.tenants().borrow().clone();
        let replicated = Vec::from_iter(tenants.stamps().tenants.keys().copied());
        replicated.into_iter().filter(is_visible).filter_map(view).collect()
    }

    fn peer_stamp(&self, tenant: TenantId) -> Option<String> {
        let tenants = self.cluster.tenants().borrow().clone();
        let record = tenants.stamps().tenants.get(&tenant)?;
        (record.phase != ReplicationPhase::Unreplicated).then(|| record.peer.clone())
    }

    pub(crate) fn owned_drains(&self, id: &str) -> Vec<NodeId> {
        let definitions = self.cluster.definitions().borrow().clone();
        let owned = definitions.test_drains().filter(|(_, run)| *run == id);
        owned.map(|(node, _)| node).collect()
    }

    /// With their revisions.
    pub(crate) fn owned_definitions(&self, id: &str, kind: DefinitionKind) -> Vec<(DefinitionKey, u64)> {
        let definitions = self.cluster.definitions().borrow().clone();
        let all = definitions.all(kind);
        let owned = all.filter(|(_, it)| run_of_author(&it.changed_by) == Some(id));
        owned.map(|(at, it)| (at.clone(), it.revision)).collect()
    }

    pub(crate) fn owned_images(&self, id: &str) -> Vec<(TenantId, ImageId)> {
        let images = self.cluster.images().borrow().clone();
        let all = images.by_id.iter();
        let owned = all.filter(|(_, image)| run_of_author(&image.added_by) == Some(id));
        owned.map(|(at, _)| *at).collect()
    }

    /// Only unfinished ones.
    pub(crate) fn owned_jobs(&self, id: &str) -> Vec<JobKey> {
        let jobs = self.cluster.jobs();
        let owned = jobs.unfinished().filter(|(_, job)| run_of_author(&job.by) == Some(id));
        owned.map(|(at, _)| at).collect()
    }
}
