//! What operators want of a tenant's devices, as the node that decides knows it: running jobs and standing
//! configurations. Handed to `decide`, never to `apply`: what it causes travels in events.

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

/// Every place lies below it.
pub const POSITIONS_END: u64 = 1 << 32;

/// Where a device stands among those of a job: by chance, and for ever.
pub fn rollout_position(job: JobId, key: &DeviceKey) -> u32 {
    let mut hasher = xxhash_rust::xxh3::Xxh3::new();
    hasher.update(&job.0.to_be_bytes());
    hasher.update(&key.tenant.0.to_be_bytes());
    hasher.update(key.device.as_str().as_bytes());
    (hasher.digest() >> 32) as u32
}

/// What a job does to each of its devices. Stored: append only.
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
    /// Its id is the job's.
    Message {
        message: CloudToDeviceMessage,
        ttl_secs: Option<u32>,
    },
    Status(RegistrationStatus),
    Delete,
    Firmware {
        version: String,
        /// What `desired.firmware` becomes.
        settings: String,
        /// How long the new version has to run.
        soak_secs: u32,
    },
    /// Settles what the standing configurations say; the job only paces it.
    Configure,
}

/// What shows that a device has done the work.
#[derive(Clone, Debug, PartialEq)]
pub enum SuccessCriterion {
    /// The device reports what was desired, at the same paths.
    Reported,
    /// The device has fetched or acknowledged what was desired.
    Seen,
    Condition(Expr),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobHalt {
    /// Nothing new begins.
    Paused,
    /// Shares end, for this reason.
    Stopped(ExecutionReason),
}

/// A job, as far as a device's rules need it.
#[derive(Clone, Debug)]
pub struct ActiveJob {
    pub action: JobAction,
    /// Shares below this place may begin.
    pub opened: u64,
    pub halt: Option<JobHalt>,
    pub until: Timestamp,
    /// How long a device that has heard of the work may say nothing.
    pub silence_secs: u32,
    pub success: SuccessCriterion,
    pub window: Option<MaintenanceWindow>,
}

/// What a configuration says, and of whom.
#[derive(Clone, Debug)]
pub struct ConfigurationSettings {
    /// `None`: all devices.
    pub condition: Option<Expr>,
    pub(in crate::device) desired: Vec<JsonLeaf>,
}

impl ConfigurationSettings {
    /// # Errors
    /// `desired` is no JSON object, or would delete something.
    pub fn read(condition: Option<Expr>, desired: &str) -> Result<Self, String> {
        let desired = parse_object(desired).map_err(|error| error.to_string())?;
        let desired = leaves(&desired);
        match desired.iter().find(|(_, value)| *value == CanonicalJson::Null) {
            Some((path, _)) => Err(format!(
                "{} is null: a configuration sets values; leave out what it shall not hold",
                path.join(".")
            )),
            None => Ok(Self { condition, desired }),
        }
    }
}

/// A standing configuration.
#[derive(Clone, Debug)]
pub struct Configuration {
    pub id: String,
    /// The higher one wins where two set the same.
    pub priority: i32,
    /// The job that brings it to those it concerns, and how far that has come.
    pub job: JobId,
    pub opened: u64,
    /// `None`: it is being taken back.
    pub current: Option<ConfigurationSettings>,
    /// What holds for devices whose turn has not come.
    pub previous: Option<ConfigurationSettings>,
}

impl Configuration {
    /// What it says to this device, should the device match.
    pub(in crate::device) fn settings_for(&self, key: &DeviceKey) -> Option<&ConfigurationSettings> {
        match u64::from(rollout_position(self.job, key)) < self.opened {
            true => self.current.as_ref(),
            false => self.previous.as_ref(),
        }
    }
}

/// Everything of all tenants.
#[derive(Clone, Debug, Default)]
pub struct ActiveJobSet {
    /// Tells one from another.
    pub version: u64,
    pub jobs: BTreeMap<(TenantId, JobId), Arc<ActiveJob>>,
    /// Of each tenant, the most important first.
    pub configurations: BTreeMap<TenantId, Vec<Configuration>>,
    /// The node's catalog is not confirmed: a job may have been stopped, and a configuration may be missing.
    pub is_stale: bool,
    /// The cluster's feature level.
    pub level: Level,
    /// Disabled tenants. Their jobs and configurations change no device.
    pub disabled: BTreeSet<TenantId>,
    /// When each tenant was last changed, and so perhaps enabled again.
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
