//! The running jobs and configurations of all tenants, as known to the deciding node. They are passed to `decide` but
//! never to `apply`; their effects are encoded in events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::execution::{ExecutionReason, JobId};
use super::paths::{leaves, JsonLeaf};
use super::window::MaintenanceWindow;
use crate::device::document::{parse_object, CanonicalJson};
use crate::device::{CloudToDeviceMessage, RegistrationStatus};
use crate::expr::Expr;
use crate::id::{DeviceKey, TenantId};
use crate::level::Level;
use crate::time::Timestamp;

/// Exclusive upper limit of all rollout positions.
pub const POSITIONS_END: u64 = 1 << 32;

/// A device's position in a job's rollout order: pseudorandom, but stable.
pub fn rollout_position(job: JobId, key: &DeviceKey) -> u32 {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    hasher.update(&job.0.to_be_bytes());
    hasher.update(&key.tenant.original().0.to_be_bytes());
    hasher.update(key.device.as_str().as_bytes());
    (hasher.digest() >> 32) as u32
}

/// The action that a job performs on each device. Stored, so only append variants and fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobAction {
    /// Merge patches, as JSON.
    Twin {
        tags: Option<String>,
        desired: Option<String>,
    },
    Method {
        name: String,
        payload: String,
        timeout_secs: u32,
    },
    /// Queues a message whose ID is the job's ID.
    Message {
        message: CloudToDeviceMessage,
        ttl_secs: Option<u32>,
    },
    Status(RegistrationStatus),
    Delete,
    Firmware {
        version: String,
        /// The new value of `desired.firmware`.
        settings: String,
        /// How long the new version must keep running.
        soak_secs: u32,
    },
    /// Applies the configurations; the job only controls the rollout pace.
    Configure,
}

/// The criterion for a successful execution.
#[derive(Clone, Debug, PartialEq)]
pub enum SuccessCriterion {
    /// The device reports the desired values at the same paths.
    Reported,
    /// The device has fetched or acknowledged the desired values.
    Seen,
    Condition(Expr),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobHalt {
    /// No new executions start.
    Paused,
    /// Open executions end with this reason.
    Stopped(ExecutionReason),
}

/// The parts of a running job that a device actor needs.
#[derive(Clone, Debug)]
pub struct ActiveJob {
    pub action: JobAction,
    /// Executions with a position below this may start.
    pub opened: u64,
    pub halt: Option<JobHalt>,
    pub until: Timestamp,
    /// How long a device that has received the job may go without reporting.
    pub silence_secs: u32,
    pub success: SuccessCriterion,
    pub window: Option<MaintenanceWindow>,
}

/// A configuration's desired values and the devices they apply to.
#[derive(Clone, Debug)]
pub struct ConfigurationSettings {
    /// `None` matches all devices.
    pub condition: Option<Expr>,
    pub(in crate::device) desired: Vec<JsonLeaf>,
}

impl ConfigurationSettings {
    pub fn read(condition: Option<Expr>, desired: &str) -> Result<Self, String> {
        let desired = parse_object(desired).map_err(|error| error.to_string())?;
        let desired = leaves(&desired);
        match desired.iter().find(|(_, value)| *value == CanonicalJson::Null) {
            Some((path, _)) => Err(format!(
                "{} is null; a configuration can only set values, so omit the paths that it should not manage",
                path.join(".")
            )),
            None => Ok(Self { condition, desired }),
        }
    }
}

/// Settings that apply to all matching devices, now and in the future.
#[derive(Clone, Debug)]
pub struct Configuration {
    pub id: String,
    /// If two configurations set the same path, the higher priority wins.
    pub priority: i32,
    /// The job that rolls it out. `opened` is that job's progress.
    pub job: JobId,
    pub opened: u64,
    /// `None` while the configuration is being removed.
    pub current: Option<ConfigurationSettings>,
    /// The settings for devices that the rollout has not reached.
    pub previous: Option<ConfigurationSettings>,
}

impl Configuration {
    /// The settings for this device if it matches, given the rollout's progress.
    pub(in crate::device) fn settings_for(&self, key: &DeviceKey) -> Option<&ConfigurationSettings> {
        if u64::from(rollout_position(self.job, key)) < self.opened {
            self.current.as_ref()
        } else {
            self.previous.as_ref()
        }
    }
}

/// The running jobs and the configurations of all tenants.
#[derive(Clone, Debug, Default)]
pub struct ActiveJobSet {
    /// Identifies this snapshot; equality compares only the version.
    pub version: u64,
    pub jobs: BTreeMap<(TenantId, JobId), Arc<ActiveJob>>,
    /// By tenant, highest priority first.
    pub configurations: BTreeMap<TenantId, Vec<Configuration>>,
    /// The node's catalog may be stale: a job may have been stopped, or a configuration may be missing.
    pub is_stale: bool,
    /// The cluster's feature level.
    pub level: Level,
    /// Disabled tenants. Their jobs and configurations do not change any device.
    pub disabled: BTreeSet<TenantId>,
    /// When each tenant was last modified, which may have re-enabled it.
    pub tenant_changed: BTreeMap<TenantId, Timestamp>,
}

impl PartialEq for ActiveJobSet {
    fn eq(&self, other: &Self) -> bool {
        self.version == other.version
    }
}

impl Eq for ActiveJobSet {}

impl ActiveJobSet {
    pub fn job_spec(&self, tenant: TenantId, job: JobId) -> Option<&Arc<ActiveJob>> {
        self.jobs.get(&(tenant, job))
    }

    pub(in crate::device) fn configurations_of(&self, tenant: TenantId) -> &[Configuration] {
        self.configurations.get(&tenant).map_or(&[], Vec::as_slice)
    }
}
