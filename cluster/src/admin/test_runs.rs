//! Renews the leases of test runs, and attributes rules, routes, jobs and firmware images to them.

use std::collections::BTreeMap;

use actors::device::test_run_mark;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::test_runs::{run_of_author, TestRunHead};
use crate::catalog::{Definition, DefinitionKind};

/// Requires [`actors::level::Level::TEST_RUNS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TestLeaseRequest {
    Read,
    Renew(String),
    /// Renews the lease, and delays the cleanup until the devices that the caller is about to create exist.
    AdmitDevices(String),
}

/// The seconds since each running test was renewed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TestLeaseAges(pub BTreeMap<String, u32>);

#[derive(Serialize, Deserialize)]
struct TestRunDetail {
    test_run: String,
}

/// The [`actors::audit::AuditOrigin::detail`] of a request that acts for a test run.
pub fn test_run_detail(run: &str) -> String {
    serde_json::json!(TestRunDetail {
        test_run: run.to_owned()
    })
    .to_string()
}

impl AdminRequest for TestLeaseRequest {
    type Response = TestLeaseAges;

    async fn decide(self, admin: &CatalogAdmin) -> Result<TestLeaseAges, AdminError> {
        if let Self::Renew(id) | Self::AdmitDevices(id) = &self {
            // Before the check, so that a cleanup that starts after the check sees the admission.
            admin.test_leases.renew(id, matches!(self, Self::AdmitDevices(_)));
            admin.running_test(id)?;
        }
        Ok(TestLeaseAges(admin.test_leases.idle_secs()))
    }
}

impl CatalogAdmin {
    /// The caller, followed by the mark of the test run for which it acts.
    pub(super) fn author(&self) -> Result<String, AdminError> {
        let Some(by) = &self.by else { return Ok(String::new()) };
        let Ok(TestRunDetail { test_run }) = serde_json::from_str(&by.detail) else {
            return Ok(by.who.clone());
        };
        if self.running_test(&test_run)?.holder != by.who {
            let reason = format!("another token holds test run {test_run}");
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        Ok(format!("{} {}", by.who, test_run_mark(&test_run)))
    }

    /// Returns the author of a definition, and makes the write conditional if a test run is to own it.
    pub(super) fn definition_author(
        &self,
        kind: DefinitionKind,
        existing: Option<&Definition>,
        if_revision: &mut Option<u64>,
    ) -> Result<String, AdminError> {
        if !matches!(kind, DefinitionKind::Rule | DefinitionKind::Route) {
            return Ok(self.by.as_ref().map_or_else(String::new, |by| by.who.clone()));
        }
        let author = self.author()?;
        if let Some(run) = run_of_author(&author) {
            if existing.is_some_and(|it| run_of_author(&it.changed_by) != Some(run)) {
                let reason = format!("the {} exists and does not belong to test run {run}", kind.name());
                return Err(rejected(AdminRejectionKind::Stale, reason));
            }
            if_revision.get_or_insert(existing.map_or(0, |it| it.revision));
        }
        Ok(author)
    }

    /// A new tenant would share the archive folder of a temporary tenant with its name, which may still be being deleted.
    pub(super) fn check_tenant_name_is_free(&self, name: &str) -> Result<(), AdminError> {
        let run = name.rsplit('-').next().unwrap_or_default();
        let head = self.definitions.borrow().test_run_head(run);
        if head.is_some_and(|head| head.temporary_tenant.as_deref() == Some(name)) {
            let reason = format!("tenant {name} belongs to test run {run}; choose another name");
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        Ok(())
    }

    fn running_test(&self, id: &str) -> Result<TestRunHead, AdminError> {
        let head = self.definitions.borrow().test_run_head(id);
        head.filter(TestRunHead::is_running).ok_or_else(|| {
            let reason = format!("test run {id} has ended, or its lease has expired");
            rejected(AdminRejectionKind::Conflict, reason)
        })
    }
}
