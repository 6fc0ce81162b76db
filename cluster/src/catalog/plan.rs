//! What a job shall do, to whom, and how fast: as an operator asked for it, checked. Stored: append only.

use std::fmt;

use actors::device::jobs::{ConfigurationSettings, JobAction, MaintenanceWindow, SuccessCriterion, WindowTimeZone};
use actors::device::{ExecutionReason, JobId};
use actors::expr::{Expr, ExprDialect};
use actors::id::DeviceId;
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Parts of a whole are counted in millionths.
pub const PPM_SCALE: u32 = 1_000_000;

/// In the place of a condition: the device has what was desired.
pub const SEEN: &str = "seen";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobPlan {
    pub target: JobTarget,
    pub work: JobAction,
    pub until: Timestamp,
    pub silence_secs: u32,
    /// An expression, or [`SEEN`]; `None`: the device reports what was desired.
    pub done_when: Option<String>,
    /// At least one; the last opens everything.
    pub waves: Vec<Wave>,
    pub next: WaveAdvancePolicy,
    pub stop: Option<FailureThreshold>,
    pub window: Option<WindowPlan>,
    /// Nothing begins before.
    pub start: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobTarget {
    /// An expression; empty: all devices of the tenant.
    Where(String),
    /// So many, which lie in rows of their own.
    Devices(u32),
    /// Those of another job whose shares are in these states.
    Retry { job: JobId, reasons: Vec<ExecutionReason> },
    /// Devices in rows of their own, as far as they still owe this job to a rule: see
    /// [`actors::device::ExecutionRequest::AssignForAlarm`].
    PendingForRule { rule: String, to: String },
    /// The devices of a group that has an alarm. One job for each notice, by its id.
    Group { notification: String, condition: String },
}

impl JobTarget {
    pub fn is_from_rule(&self) -> bool {
        matches!(self, Self::PendingForRule { .. } | Self::Group { .. })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wave {
    /// Of all devices, in millionths, waves before it included.
    pub share: u32,
    /// … but at least so many.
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

    /// Whether it is no whole number per minute.
    pub fn is_hourly(self) -> bool {
        self.0 & Self::HOURLY != 0
    }

    pub fn per_hour(self) -> u32 {
        match self.is_hourly() {
            true => self.0 & !Self::HOURLY,
            false => self.0.saturating_mul(60),
        }
    }

    pub fn per_second(self) -> f64 {
        f64::from(self.per_hour()) / 3_600.0
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_hourly() {
            true => write!(f, "{}/h", self.per_hour()),
            false => write!(f, "{}/min", self.0),
        }
    }
}

/// When the next wave opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaveAdvancePolicy {
    /// So much of what has begun must be done, in millionths.
    pub done: u32,
    /// … and stay so for a while.
    pub soak_secs: u32,
}

/// When a job stops by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureThreshold {
    /// Failed shares of those begun, in millionths.
    pub bad: u32,
    pub at_least: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowPlan {
    pub cron: String,
    pub for_secs: u32,
    /// Of the time zone database, or where devices have theirs.
    pub zone: String,
}

/// What a configuration says, as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsText {
    /// An expression; empty: all devices.
    pub condition: String,
    /// A JSON object.
    pub desired: String,
}

/// Reads an expression that was checked before; empty: none.
///
/// # Errors
/// Another version has written it, and knows more.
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

    /// # Errors
    /// As [`condition`].
    pub fn proof(&self) -> Result<SuccessCriterion, String> {
        if self.done_when.as_deref() == Some(SEEN) {
            return Ok(SuccessCriterion::Seen);
        }
        let condition = condition(self.done_when.as_deref().unwrap_or_default())?;
        Ok(condition.map_or(SuccessCriterion::Reported, SuccessCriterion::Condition))
    }

    /// # Errors
    /// As [`condition`].
    pub fn window(&self) -> Result<Option<MaintenanceWindow>, String> {
        let window = self.window.as_ref().map(WindowPlan::read);
        window.transpose()
    }
}

impl WindowPlan {
    /// # Errors
    /// Says what is wrong with it.
    pub fn read(&self) -> Result<MaintenanceWindow, String> {
        MaintenanceWindow::parse(&self.cron, self.for_secs, WindowTimeZone::parse(&self.zone)?)
    }
}

impl SettingsText {
    /// # Errors
    /// Says what is wrong with it.
    pub fn read(&self) -> Result<ConfigurationSettings, String> {
        ConfigurationSettings::read(condition(&self.condition)?, &self.desired)
    }
}

/// The devices of a list, as they are stored for one shard.
pub type ShardDeviceList = Vec<DeviceId>;
