//! The stored record of a test run, and its transitions. This module performs no I/O.

use std::collections::BTreeSet;
use std::ops::Range;

use actors::id::TenantId;
use actors::time::Timestamp;
use node_api::test_runs::{
    temporary_tenant_name, StartTestRunBody, TestRunKind, TestRunState, AUDIT_GRACE_HOURS, LEASE_SECS,
    LEASE_SECS_DEFAULT,
};
use node_auth::access::permission::Permission;
use serde::{Deserialize, Serialize};

use crate::access::TestRunCaller;
use crate::error::{Result, TestRunError};

const LABEL_CHARS_MAX: usize = 200;
/// A request that was admitted before the end of its run can still commit during this time.
const RECHECK_MS: u64 = 90_000;

/// The catalog's leader also reads `state`, `holder` and `temporary_tenant`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TestRunRecord {
    pub kind: TestRunKind,
    pub name: String,
    pub state: TestRunState,
    pub holder: String,
    pub holder_name: String,
    /// The tenant of the holder's token.
    pub confined_to: Option<TenantId>,
    pub host: String,
    pub address: String,
    /// The permissions with which the run has acquired objects.
    pub permissions: BTreeSet<String>,
    pub started_at: Timestamp,
    pub ended_at: Option<Timestamp>,
    pub expired: bool,
    pub lease_secs: u32,
    pub keep_devices: bool,
    /// Set if the cluster has decided to keep the devices, and no request has confirmed that.
    #[serde(default)]
    pub kept_until: Option<Timestamp>,
    pub erases_data: bool,
    pub temporary_tenant: Option<String>,
    /// The id of the temporary tenant, once the catalog no longer has it.
    pub removed_tenant: Option<TenantId>,
    /// Written before the first device of a tenant is created.
    pub device_tenants: BTreeSet<TenantId>,
    /// Includes the group of each route that the cleanup has started to delete.
    pub groups: BTreeSet<(TenantId, String)>,
    /// The active faults that only the controller can heal.
    #[serde(default)]
    pub faults: Vec<String>,
    /// The event times of the erased readings in milliseconds, once one lies outside the lifetime of the devices.
    #[serde(default)]
    pub event_times: Option<Range<i64>>,
    pub devices_deleted: u64,
    pub cleanup_error: Option<String>,
    /// After the cleanup, the cluster looks for objects that were committed late until this time.
    pub recheck_until: Option<Timestamp>,
}

impl TestRunRecord {
    /// Starts a run, or resumes `known`.
    pub fn start(
        id: &str,
        known: Option<Self>,
        body: &StartTestRunBody,
        caller: &TestRunCaller,
        now: Timestamp,
    ) -> Result<Self> {
        let lease_secs = validate(id, body)?;
        caller.require_writer()?;
        if let Some(known) = &known {
            if !caller.can_see(known) {
                return Err(TestRunError::Conflict(format!("the id {id} is taken; choose another")));
            }
            caller.check_may_end(known)?;
            if known.state == TestRunState::Cleaning {
                let reason = format!("test run {id} is being cleaned up; try again when that has finished");
                return Err(TestRunError::Conflict(reason));
            }
        }
        let mut record = Self {
            kind: body.kind,
            name: label(&body.name),
            state: TestRunState::Running,
            holder: caller.by.who.clone(),
            holder_name: label(&caller.by.name),
            confined_to: caller.confined_to,
            host: label(&body.host),
            address: caller.by.from.clone(),
            permissions: BTreeSet::new(),
            started_at: now,
            ended_at: None,
            expired: false,
            lease_secs,
            keep_devices: body.keep_devices,
            kept_until: None,
            erases_data: caller.permissions.has(Permission::DataErase),
            temporary_tenant: None,
            removed_tenant: None,
            device_tenants: BTreeSet::new(),
            groups: BTreeSet::new(),
            faults: known.as_ref().map_or_else(Vec::new, |known| known.faults.clone()),
            event_times: None,
            devices_deleted: 0,
            cleanup_error: None,
            recheck_until: None,
        };
        if let Some(known) = known.filter(|known| known.state != TestRunState::Ended) {
            record.started_at = known.started_at;
            record.permissions = known.permissions;
            record.erases_data |= known.erases_data;
            record.temporary_tenant = known.temporary_tenant;
            record.device_tenants = known.device_tenants;
            if known.state == TestRunState::Running {
                record.groups = known.groups;
            }
        }
        // Ending the run interrupts its faults.
        if body.kind != TestRunKind::LoadTest && caller.permissions.has(Permission::ChaosWrite) {
            record.permissions.insert(Permission::ChaosWrite.name().to_owned());
        }
        if body.temporary_tenant {
            caller.require(Permission::TenantsWrite)?;
            record.permissions.insert(Permission::TenantsWrite.name().to_owned());
            record.temporary_tenant = Some(temporary_tenant_name(id));
        }
        Ok(record)
    }

    /// A removal that has begun cannot be turned into keeping the devices.
    pub fn end(&mut self, keep_devices: Option<bool>, now: Timestamp) {
        if keep_devices.is_some() {
            self.kept_until = None;
        }
        match (self.state, keep_devices) {
            (TestRunState::Running, _) | (TestRunState::Kept, Some(false)) => {
                self.keep_devices = keep_devices.unwrap_or(self.keep_devices);
                self.reopen_cleanup(now);
            }
            (TestRunState::Cleaning, Some(false)) => self.keep_devices = false,
            (TestRunState::Cleaning | TestRunState::Kept | TestRunState::Ended, _) => {}
        }
    }

    /// After a long outage, the controller of a load test may have given up asking to keep the devices for its audit.
    pub fn expire(&mut self, follows_outage: bool, now: Timestamp) {
        let awaits_audit = follows_outage && self.kind == TestRunKind::LoadTest && !self.keep_devices;
        self.end(awaits_audit.then_some(true), now);
        self.kept_until = awaits_audit.then(|| now.plus_millis(u64::from(AUDIT_GRACE_HOURS) * 3_600_000));
        self.expired = true;
    }

    /// Whether the time for the audit after an outage has passed.
    pub fn is_overdue(&self, now: Timestamp) -> bool {
        self.state == TestRunState::Kept && self.kept_until.is_some_and(|until| until <= now)
    }

    pub fn reopen_cleanup(&mut self, now: Timestamp) {
        (self.state, self.ended_at, self.recheck_until) = (TestRunState::Cleaning, Some(now), None);
    }

    pub fn finish_cleanup(&mut self, now: Timestamp) {
        self.state = if self.keep_devices {
            TestRunState::Kept
        } else {
            TestRunState::Ended
        };
        self.kept_until = self.kept_until.filter(|_| self.keep_devices);
        self.cleanup_error = None;
        self.recheck_until = (!self.permissions.is_empty()).then(|| now.plus_millis(RECHECK_MS));
    }

    /// Whether the record is only history.
    pub fn is_finished(&self) -> bool {
        self.state == TestRunState::Ended && self.recheck_until.is_none()
    }
}

/// Returns the lease in seconds.
fn validate(id: &str, body: &StartTestRunBody) -> Result<u32> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    if !(8..=24).contains(&id.len()) || !id.bytes().all(is_allowed) {
        let reason = "the id of a test run must have 8 to 24 characters from a-z and 0-9";
        return Err(TestRunError::Invalid(reason.to_owned()));
    }
    let lease_secs = body.lease_secs.unwrap_or(LEASE_SECS_DEFAULT);
    if !LEASE_SECS.contains(&lease_secs) {
        let (min, max) = LEASE_SECS.into_inner();
        return Err(TestRunError::Invalid(format!("lease_secs must be from {min} to {max}")));
    }
    Ok(lease_secs)
}

/// Labels are printed on the terminals of other users.
pub(crate) fn label(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(LABEL_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use TestRunState::{Cleaning, Ended, Kept, Running};

    use super::*;
    use crate::access::tests::caller;

    const ID: &str = "run12345";
    const NOW: Timestamp = Timestamp(1);

    fn start(known: Option<TestRunRecord>, keep_devices: bool) -> Result<TestRunRecord> {
        let body = StartTestRunBody {
            keep_devices,
            ..StartTestRunBody::default()
        };
        TestRunRecord::start(ID, known, &body, &caller("a", None, &[Permission::DevicesWrite]), NOW)
    }

    #[test]
    fn devices_are_kept_until_a_request_removes_them() {
        // The run's setting, the override of each request to end it, and the final state.
        let cases: [(bool, &[Option<bool>], TestRunState); 6] = [
            (false, &[None], Ended),
            (false, &[Some(true)], Kept),
            (true, &[None, None], Kept),
            (true, &[Some(false)], Ended),
            (true, &[None, Some(false)], Ended),
            (false, &[None, Some(true)], Ended),
        ];
        for (keep_devices, ends, expected) in cases {
            for waits_for_cleanup in [false, true] {
                let mut record = start(None, keep_devices).unwrap();
                record.device_tenants.insert(TenantId::DEFAULT);
                for (number, keep) in ends.iter().enumerate() {
                    record.end(*keep, NOW);
                    if record.state == Cleaning && (waits_for_cleanup || number + 1 == ends.len()) {
                        record.finish_cleanup(NOW);
                    }
                }
                assert_eq!(record.state, expected, "{keep_devices} {ends:?} {waits_for_cleanup}");
            }
        }
    }

    #[test]
    fn an_outage_keeps_the_devices_of_a_load_test_for_a_limited_time() {
        use TestRunKind::{Drill, LoadTest};
        let deadline = NOW.plus_millis(24 * 3_600_000);
        // The kind, the run's setting, whether an outage preceded, the state, and whether it ends at the deadline.
        for (kind, keep_devices, follows_outage, state, is_limited) in [
            (LoadTest, false, true, Kept, true),
            (LoadTest, false, false, Ended, false),
            (LoadTest, true, true, Kept, false),
            (Drill, false, true, Ended, false),
        ] {
            let mut record = start(None, keep_devices).unwrap();
            record.kind = kind;
            record.expire(follows_outage, NOW);
            record.finish_cleanup(NOW);
            record.end(None, NOW);
            assert_eq!((record.state, record.is_overdue(deadline)), (state, is_limited));
            assert!(!record.is_overdue(Timestamp(deadline.0 - 1)));
            assert_eq!(start(Some(record.clone()), false).unwrap().kept_until, None);
            record.end(Some(true), NOW);
            assert_eq!((record.state, record.is_overdue(deadline)), (state, false));
        }
    }

    #[test]
    fn a_resumed_run_owns_what_remains() {
        // Whether the resumed run has the devices and the groups.
        for (state, expected) in [
            (Running, Some((true, true))),
            (Cleaning, None),
            (Kept, Some((true, false))),
            (Ended, Some((false, false))),
        ] {
            let mut known = start(None, true).unwrap();
            known.state = state;
            known.device_tenants.insert(TenantId::DEFAULT);
            known.groups.insert((TenantId::DEFAULT, ID.to_owned()));
            let resumed = start(Some(known), true).ok();
            let owned = resumed.map(|it| (!it.device_tenants.is_empty(), !it.groups.is_empty()));
            assert_eq!(owned, expected, "{state:?}");
        }
    }

    #[test]
    fn starting_needs_valid_input_and_the_permissions() {
        let writer = caller("a", None, &[Permission::DevicesWrite]);
        let error = |id, caller, lease_secs, temporary_tenant| {
            let body = StartTestRunBody {
                lease_secs,
                temporary_tenant,
                ..StartTestRunBody::default()
            };
            TestRunRecord::start(id, None, &body, caller, NOW).unwrap_err()
        };
        for (id, lease_secs) in [("short", None), ("Run12345", None), ("run-12345", None), (ID, Some(4))] {
            assert!(matches!(
                error(id, &writer, lease_secs, false),
                TestRunError::Invalid(_)
            ));
        }
        let reader = caller("a", None, &[Permission::DevicesRead]);
        let forbidden = TestRunError::Forbidden;
        assert_eq!(error(ID, &reader, None, false), forbidden(Permission::DevicesWrite));
        assert_eq!(error(ID, &writer, None, true), forbidden(Permission::TenantsWrite));
    }

    #[test]
    fn the_catalog_reads_the_head_of_a_record() {
        let text = serde_json::to_string(&start(None, false).unwrap()).unwrap();
        let head: cluster::catalog::test_runs::TestRunHead = serde_json::from_str(&text).unwrap();
        assert!(head.is_running() && head.holder == "a");
    }
}
