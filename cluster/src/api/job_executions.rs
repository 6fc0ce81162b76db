//! Query and result types for the executions of a job.

use actors::device::{ExecutionReason, JobExecution, JobId};
use actors::id::{DeviceId, TenantId};
use actors::wire::receipt::Receipt;
use serde::{Deserialize, Serialize};

/// Selects executions of a job. Results are ordered by device id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecutionQuery {
    pub tenant: TenantId,
    pub job: JobId,
    /// Exclusive.
    pub after: Option<DeviceId>,
    /// Empty matches every reason.
    pub reasons: Vec<ExecutionReason>,
    /// 1..=1000
    pub limit: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecutionEntry {
    pub device: DeviceId,
    pub execution: JobExecution,
    /// Receipt of the write that last changed the execution.
    pub receipt: Receipt,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExecutionPage {
    pub executions: Vec<JobExecutionEntry>,
    pub next: Option<DeviceId>,
}
