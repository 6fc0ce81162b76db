//! The cluster API for the leases of test runs, which `node/test-runs` monitors.

use std::sync::Arc;
use std::time::Duration;

use crate::handle::Cluster;
use crate::test_leases::TestLeases;

impl Cluster {
    /// The timers and the Raft term, if this node considers itself the catalog's leader.
    pub fn led_test_leases(&self) -> Option<(Arc<TestLeases>, u64)> {
        let service = &self.running.service;
        let role = service.catalog.get()?.role();
        role.leading
            .then_some((service.admin.get()?.test_leases.clone(), role.term))
    }

    /// Whether a quorum confirms in time that this node leads the catalog.
    pub async fn confirms_catalog_leadership(&self, timeout: Duration) -> bool {
        let Some(admin) = self.running.service.admin.get() else {
            return false;
        };
        matches!(tokio::time::timeout(timeout, admin.sync_catalog()).await, Ok(Ok(())))
    }
}
