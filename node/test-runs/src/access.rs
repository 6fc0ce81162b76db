//! Decides who may see, use and end a test run. A run grants no permission that its caller lacks.

use std::time::Duration;

use actors::audit::AuditOrigin;
use actors::id::TenantId;
use node_api::test_runs::TestRunState;
use node_auth::access::permission::{Permission, Permissions};
use tokio::time::Instant;

use crate::error::{Result, TestRunError};
use crate::record::TestRunRecord;

/// Each allows a caller to create something that a run can own, or to inject a fault.
const WRITE_PERMISSIONS: [Permission; 5] = [
    Permission::DevicesWrite,
    Permission::TwinsWrite,
    Permission::MessagesWrite,
    Permission::ClusterWrite,
    Permission::ChaosWrite,
];

#[derive(Clone, Debug)]
pub struct TestRunCaller {
    pub by: AuditOrigin,
    /// `None` for a cluster token.
    pub confined_to: Option<TenantId>,
    pub permissions: Permissions,
    pub deadline: Instant,
}

impl TestRunCaller {
    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }

    pub(crate) fn require(&self, permission: Permission) -> Result<()> {
        let is_granted = self.permissions.has(permission);
        is_granted.then_some(()).ok_or(TestRunError::Forbidden(permission))
    }

    pub(crate) fn require_writer(&self) -> Result<()> {
        let granted = WRITE_PERMISSIONS.into_iter().find(|it| self.permissions.has(*it));
        self.require(granted.unwrap_or(Permission::DevicesWrite))
    }

    pub(crate) fn can_see(&self, record: &TestRunRecord) -> bool {
        match self.confined_to {
            Some(tenant) => record.confined_to == Some(tenant),
            None => self.permissions.has(Permission::ClusterRead) || self.holds(record),
        }
    }

    /// A run that the caller may not see does not exist.
    pub(crate) fn find(&self, id: &str, record: Option<TestRunRecord>) -> Result<TestRunRecord> {
        let visible = record.filter(|record| self.can_see(record));
        visible.ok_or_else(|| TestRunError::NotFound(id.to_owned()))
    }

    /// Only the holder of a running run renews it and adds to it.
    pub(crate) fn check_holds(&self, id: &str, record: &TestRunRecord) -> Result<()> {
        Err(TestRunError::Conflict(match record.state {
            TestRunState::Running if self.holds(record) => return Ok(()),
            TestRunState::Running => format!("another token holds test run {id}"),
            _ if record.expired => format!("the lease of test run {id} has expired"),
            _ => format!("test run {id} has ended"),
        }))
    }

    /// Another token may end or take over a run if it could delete everything that the run has acquired.
    pub(crate) fn check_may_end(&self, record: &TestRunRecord) -> Result<()> {
        if self.holds(record) {
            return Ok(());
        }
        self.require_writer()?;
        let mut used = record.permissions.iter().filter_map(|name| Permission::parse(name));
        used.try_for_each(|permission| self.require(permission))
    }

    /// The names of shared access policies are unique only within a tenant.
    fn holds(&self, record: &TestRunRecord) -> bool {
        (&self.by.who, self.confined_to) == (&record.holder, record.confined_to)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use actors::time::Timestamp;
    use node_api::test_runs::StartTestRunBody;
    use Permission::{ClusterRead, ClusterWrite, DevicesRead, DevicesWrite};

    use super::*;

    pub fn caller(who: &str, tenant: Option<u32>, permissions: &[Permission]) -> TestRunCaller {
        TestRunCaller {
            by: AuditOrigin {
                who: who.to_owned(),
                ..AuditOrigin::default()
            },
            confined_to: tenant.map(TenantId),
            permissions: Permissions::of(permissions),
            deadline: Instant::now(),
        }
    }

    #[test]
    fn a_run_grants_no_privilege() {
        let holder = caller("a", Some(2), &[DevicesWrite]);
        let body = StartTestRunBody::default();
        let mut record = TestRunRecord::start("12345678", None, &body, &holder, Timestamp(0)).unwrap();
        record.permissions.insert(DevicesWrite.name().to_owned());
        // Whether the caller sees the run, may end it, and may renew it.
        for (caller, expected) in [
            (holder, [true, true, true]),
            (caller("a", Some(3), &[DevicesWrite]), [false, false, false]),
            (caller("b", Some(2), &[DevicesWrite]), [true, true, false]),
            (caller("b", Some(2), &[DevicesRead]), [true, false, false]),
            (caller("b", None, &[DevicesWrite]), [false, false, false]),
            (caller("b", None, &[ClusterRead, ClusterWrite]), [true, false, false]),
            (caller("b", None, &[ClusterRead, DevicesWrite]), [true, true, false]),
        ] {
            let sees = caller.can_see(&record);
            let may_end = sees && caller.check_may_end(&record).is_ok();
            let holds = caller.check_holds("", &record).is_ok();
            assert_eq!([sees, may_end, holds], expected, "{caller:?}");
        }
    }
}
