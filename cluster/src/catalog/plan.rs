//! The validated plan of a job: its work, target devices and rollout schedule. These types are part of the storage
//! format: append only.

use std::fmt;

use actors::device::jobs::{ConfigurationSettings, JobAction, MaintenanceWindow, SuccessCriterion, WindowTimeZone};
use actors::device::{ExecutionReason, JobId};
use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// 100 %, in parts per million.
pub const PPM_SCALE: u32 = 1_000_000;

/// Special success condition: the device has received the desired state.
pub const SEEN: &str = "seen";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobPlan {
    pub target: JobTarget,
    pub work: JobAction,
    pub until: Timestamp,
    pub silence_secs: u32,
    /// An expression, or [`SEEN`]. With `None`, an execution succeeds when the device reports the desired state.
    pub done_when: Option<String>,
    /// At least one wave. The last covers all devices.
    pub waves: Vec<Wave>,
    pub next: WaveAdvancePolicy,
    pub stop: Option<FailureThreshold>,
    pub window: Option<WindowPlan>,
    /// Earliest start time.
    pub start: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobTarget {
    /// Devices that match an expression. Empty matches all of the tenant's devices.
    Where(String),
    /// An explicit list of this many devices, stored in separate rows.
    Devices(u32),
    /// Devices whose execution of another job has one of these reasons.
    Retry { job: JobId, reasons: Vec<ExecutionReason> },
    /// A separately stored device list, limited to devices for which the rule's job is still pending. See
    /// [`actors::device::ExecutionRequest::AssignForAlarm`].
    PendingForRule { rule: String, to: String },
    /// The devices of a group with an alarm. One job is created per notification id.
    Group { notification: String, condition: String },
}

impl JobTarget {
    pub fn is_from_rule(&self) -> bool {
        matches!(self, Self::PendingForRule { .. } | Self::Group { .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wave {
    /// Cumulative fraction of all devices, in parts per million.
    pub share: u32,
    /// Minimum number of devices.
    pub min: u64,
    /// `None`: unlimited.
    pub rate: Option<Rate>,
}

/// Job executions that start per unit of time, over all shards. Stored as a count per minute or, from
/// [`actors::level::Level::JOB_CONTROL`] on, as a count per hour with the highest bit set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rate(u32);

impl Rate {
    const HOURLY: u32 = 1 << 31;
    const PER_HOUR_MAX: u32 = 10_000 * 3_600;

    /// `None`: outside 1/h to 10000/s.
    pub fn from_per_hour(count: u64) -> Option<Self> {
        let count = u32::try_from(count)
            .ok()
            .filter(|count| (1..=Self::PER_HOUR_MAX).contains(count))?;
        Some(Self(if count.is_multiple_of(60) {
            count / 60
        } else {
            count | Self::HOURLY
        }))
    }

    /// Whether the rate is not a whole number per minute.
    pub fn is_hourly(self) -> bool {
        self.0 & Self::HOURLY != 0
    }

    pub fn per_hour(self) -> u32 {
        if self.is_hourly() {
            self.0 & !Self::HOURLY
        } else {
            self.0.saturating_mul(60)
        }
    }

    pub fn per_second(self) -> f64 {
        f64::from(self.per_hour()) / 3_600.0
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_hourly() {
            write!(f, "{}/h", self.per_hour())
        } else {
            write!(f, "{}/min", self.0)
        }
    }
}

/// The condition for opening the next wave.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaveAdvancePolicy {
    /// Fraction of started executions that must have succeeded, in parts per million.
    pub done: u32,
    /// How long the threshold must hold.
    pub soak_secs: u32,
}

/// The failure threshold at which a job stops automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureThreshold {
    /// Fraction of started executions that failed, in parts per million.
    pub bad: u32,
    pub at_least: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowPlan {
    pub cron: String,
    pub for_secs: u32,
    /// A time zone database name, or a reference to each device's own time zone.
    pub zone: String,
}

/// The unparsed settings of a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsText {
    /// An expression. Empty matches all devices.
    pub condition: String,
    /// A JSON object.
    pub desired: String,
}

/// Parses a previously validated expression. Empty text yields `None`.
///
/// # Errors
/// Fails if a newer version wrote syntax that this one does not support.
pub fn condition(text: &str) -> Result<Option<Expr>, String> {
    match text {
        "" => Ok(None),
        text => Expr::parse_from_peer(text, ExprDialect::Device)
            .map(Some)
            .map_err(|error| error.to_string()),
    }
}

impl JobPlan {
    /// Whether this is a firmware job whose order contains `text`, such as a part of its download link.
    pub fn firmware_order_contains(&self, text: &str) -> bool {
        matches!(&self.work, JobAction::Firmware { settings, .. } if settings.contains(text))
    }

    /// Parses the success condition.
    pub fn proof(&self) -> Result<SuccessCriterion, String> {
        if self.done_when.as_deref() == Some(SEEN) {
            return Ok(SuccessCriterion::Seen);
        }
        let condition = condition(self.done_when.as_deref().unwrap_or_default())?;
        Ok(condition.map_or(SuccessCriterion::Reported, SuccessCriterion::Condition))
    }

    /// Parses the maintenance window.
    pub fn window(&self) -> Result<Option<MaintenanceWindow>, String> {
        let window = self.window.as_ref().map(WindowPlan::read);
        window.transpose()
    }
}

impl WindowPlan {
    pub fn read(&self) -> Result<MaintenanceWindow, String> {
        MaintenanceWindow::parse(&self.cron, self.for_secs, WindowTimeZone::parse(&self.zone)?)
    }
}

impl SettingsText {
    pub fn read(&self) -> Result<ConfigurationSettings, String> {
        ConfigurationSettings::read(condition(&self.condition)?, &self.desired)
    }
}

/// The stored part of a job's device list for one shard.
pub type ShardDeviceList = Vec<DeviceId>;
