//! Test runs: the leased records through which load tests and drills own what they create (`docs/internals/adr/0121`).

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::health::HealthIssue;

/// Makes the rule, route, job or firmware image that a request creates belong to the test run with this id.
pub const TEST_RUN_HEADER: &str = "Holdfast-Test-Run";
pub const LEASE_SECS_DEFAULT: u32 = 30;
pub const LEASE_SECS: RangeInclusive<u32> = 5..=3_600;
/// A run's drains end after this time without a renewal, even if its lease is longer.
pub const DRAIN_LEASE_SECS: u32 = 15;
/// The controller of a load test waits this long for the cluster, to have the devices kept for a later audit.
pub const AUDIT_WAIT_SECS: u32 = 90;
/// How long the cluster keeps the devices of a load test that was not renewed after a longer outage.
pub const AUDIT_GRACE_HOURS: u32 = 24;
/// Per request.
pub const TEST_DEVICES_MAX: usize = 1_000;

/// Per run.
pub const TEST_FAULTS_MAX: usize = 64;

/// The name of a run's temporary tenant.
pub fn temporary_tenant_name(run: &str) -> String {
    format!("test-{run}")
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TestRunKind {
    #[default]
    LoadTest,
    Drill,
    /// A single fault of `holdfast chaos inject`.
    Fault,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TestRunState {
    Running,
    /// The run has ended or expired, and the cluster is removing what it owns.
    Cleaning,
    /// Only the devices, their jobs, the images and the temporary tenant remain, until the run is ended again or resumed.
    Kept,
    /// The run owns nothing.
    Ended,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct StartTestRunBody {
    pub kind: TestRunKind,
    /// The scenario, drill or fault. Truncated to 200 characters, as is `host`.
    pub name: String,
    /// The machine of the controller.
    #[serde(default)]
    pub host: String,
    /// 5 to 3600, default 30.
    pub lease_secs: Option<u32>,
    /// Creates the tenant `test-ID`, which is deleted with all its contents. Requires `tenants:write`.
    #[serde(default)]
    pub temporary_tenant: bool,
    /// Keeps the devices and the temporary tenant if the lease expires.
    #[serde(default)]
    pub keep_devices: bool,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndTestRunBody {
    /// Overrides the run's setting. `false` also removes the devices of a run in the state `kept`.
    pub keep_devices: Option<bool>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestFaultsBody {
    /// The active faults that only the controller can heal. At most 64, each truncated to 200 characters.
    pub faults: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateTestDevicesBody {
    /// At most 1000.
    pub devices: Vec<TestDeviceSpec>,
}

/// Keys and thumbprints require `credentials:manage`. They replace those of a device that the run owns
/// already. A device whose credentials change in any other way leaves the run.
#[derive(Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TestDeviceSpec {
    pub id: String,
    pub gateway: Option<String>,
    /// The profile that maps the device's topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub profile: Option<String>,
    /// Base64. The secondary key is random.
    pub primary_key: Option<String>,
    pub primary_thumbprint: Option<String>,
}

impl std::fmt::Debug for TestDeviceSpec {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TestDeviceSpec").field(&self.id).finish()
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TestDevicesView {
    /// The ids of devices that exist and do not belong to the run. They are unchanged; all others belong to the run.
    pub foreign: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TestRunView {
    pub id: String,
    pub kind: TestRunKind,
    pub name: String,
    pub state: TestRunState,
    /// The token that holds the lease, as in the audit log.
    pub started_by: String,
    /// The name of that token.
    pub started_by_name: String,
    pub host: String,
    /// The controller's IP address.
    pub address: String,
    pub started_at: String,
    pub ended_at: Option<String>,
    /// Whether the run ended because its lease expired.
    pub expired: bool,
    pub lease_secs: u32,
    /// Seconds since the last renewal, failover or loss of quorum. Null unless the run is `running` and the catalog's
    /// leader has responded.
    pub idle_secs: Option<u32>,
    pub keep_devices: bool,
    /// When the cluster removes the devices that it has kept after an outage. Null if they are kept without expiry, or
    /// not at all.
    pub kept_until: Option<String>,
    pub temporary_tenant: Option<String>,
    /// The other tenants in which the run has created devices.
    pub device_tenants: Vec<String>,
    /// The stamps with which these tenants are replicated. Their archives keep the readings.
    #[serde(default)]
    pub peer_stamps: Vec<String>,
    /// False if the token lacked `data:erase`: the devices' readings then stay in the feeds, the archive and SQL.
    pub erases_data: bool,
    /// The nodes that the run has drained.
    pub drains: Vec<u64>,
    pub rules: Vec<TestResourceView>,
    pub routes: Vec<TestResourceView>,
    /// Only unfinished jobs.
    pub jobs: Vec<TestResourceView>,
    pub groups: Vec<TestResourceView>,
    /// Firmware images, by digest.
    #[serde(default)]
    pub images: Vec<TestResourceView>,
    /// The faults that the controller has injected and not healed, and that the cluster cannot heal. They stay listed
    /// after the run has ended.
    #[serde(default)]
    pub faults: Vec<String>,
    /// Including those of the temporary tenant.
    pub devices_deleted: u64,
    /// Why the last attempt at the cleanup failed. The cluster keeps retrying.
    pub cleanup_error: Option<String>,
}

impl TestRunView {
    /// The run's drains, the faults that it has left, and the failure of its cleanup.
    pub fn health_issues(&self) -> Vec<HealthIssue> {
        let run = format!("test run {} ({})", self.id, self.name);
        let warning = |what, advice: &str| HealthIssue {
            what,
            advice: advice.to_owned(),
            ..HealthIssue::default()
        };
        let drain_advice = "no action needed: the drain ends with the run, or when its controller is lost";
        let drains = self.drains.iter().map(|node| format!("{run} has drained node {node}"));
        let cleanup_advice = "resolve that cause; the cluster keeps retrying (docs/testing/test-runs.md)";
        let failure = self.cleanup_error.iter();
        let failure = failure.map(|error| warning(format!("the cleanup of {run} {error}"), cleanup_advice));
        let fault_advice = format!("heal it, then run `holdfast chaos heal --run {}`", self.id);
        let faults = self.faults.iter().filter(|_| self.state != TestRunState::Running);
        let faults = faults.map(|fault| warning(format!("{run} has ended without healing {fault}"), &fault_advice));
        let drains = drains.map(|what| warning(what, drain_advice));
        drains.chain(faults).chain(failure).collect()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TestResourceView {
    pub tenant: String,
    pub name: String,
}

#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TestRunList {
    /// Newest first.
    pub items: Vec<TestRunView>,
    /// The tenants that are or were replicated. They can contain objects of runs that only another stamp records.
    #[serde(default)]
    pub replicated_tenants: Vec<TestTenantPeerView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TestTenantPeerView {
    pub tenant: String,
    /// The other stamp. Null if the replication has ended.
    pub stamp: Option<String>,
}
