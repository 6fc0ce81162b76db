//! What has become of the devices of a job.

use actors::device::{ExecutionReason, JobExecution, JobId};
use actors::id::{DeviceId, TenantId};
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

/// Which shares of a job, in the order of their devices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecutionQuery {
    pub tenant: TenantId,
    pub job: JobId,
    /// Exclusive.
    pub after: Option<DeviceId>,
    /// Empty: for whatever reason.
    pub reasons: Vec<ExecutionReason>,
    /// 1..=1000
    pub limit: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecutionEntry {
    pub device: DeviceId,
    pub execution: JobExecution,
    /// Of the write that changed it last.
    pub receipt: Receipt,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecutionPage {
    pub executions: Vec<JobExecutionEntry>,
    pub next: Option<DeviceId>,
}
