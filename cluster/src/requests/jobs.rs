//! Requests about job executions, sent to shard leaders.

use actors::device::ExecutionReason;
use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::driver_contacts::Permits;
use super::service::barrier;
use super::{NodeRequest, RequestService};
use crate::api::{JobExecutionEntry, JobExecutionPage, JobExecutionQuery};
use crate::catalog::jobs::{JobKey, JobTotals};
use crate::raft::machine::GroupShared;
use crate::shard::job_executions;

/// Limit for counting executions that may start but have not started yet.
const QUEUED_MAX: usize = 1_000;
/// Maximum number of rollout positions that one shard returns.
const POSITIONS_MAX: usize = 1_000;

/// Counts the executions of each job by state, including all acknowledged writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TallyJobs {
    pub shard: ShardId,
    /// Each job with the rollout position below which its executions may start.
    pub jobs: Vec<(JobKey, u64)>,
}

impl NodeRequest for TallyJobs {
    type Response = Vec<JobTotals>;

    async fn handle(self, service: &RequestService) -> Result<Vec<JobTotals>, CallError> {
        let Self { shard, jobs } = self;
        let handle = service.shard_handle(shard)?;
        barrier(&handle).await?;
        let counted = service.scan(move || tallies(&handle.group.shared, &jobs)).await?;
        // Below this level the driver's requests cannot be distinguished from others.
        if service.router.level.get() < Level::JOB_DRIVER_CONTACT {
            service.driver_contacts.record(shard, Permits::new());
        }
        Ok(counted)
    }
}

/// [`TallyJobs`] as sent by the job driver, whose requests keep the shard's jobs running. Requires
/// [`Level::JOB_DRIVER_CONTACT`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TallyForDriver {
    pub request: TallyJobs,
    /// Valid until the driver's next request.
    pub permits: Permits,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverReport {
    pub tallies: Vec<JobTotals>,
    /// The permits of the previous request that started no execution.
    pub unused: Permits,
}

impl NodeRequest for TallyForDriver {
    type Response = DriverReport;

    async fn handle(self, service: &RequestService) -> Result<DriverReport, CallError> {
        let shard = self.request.shard;
        let tallies = self.request.handle(service).await?;
        let unused = service.driver_contacts.record(shard, self.permits);
        Ok(DriverReport { tallies, unused })
    }
}

fn tallies(shared: &GroupShared, jobs: &[(JobKey, u64)]) -> std::io::Result<Vec<JobTotals>> {
    let mut result: Vec<JobTotals> = Vec::with_capacity(jobs.len());
    let mut pinned = None;
    for ((tenant, job), start_limit) in jobs {
        let counts = shared.job_counts(*tenant, *job);
        let mut queued = 0;
        if *start_limit > 0 && counts.0.contains_key(&ExecutionReason::Queued) {
            let (space, view) = match &pinned {
                Some(pinned) => pinned,
                None => pinned.insert(shared.pinned()?),
            };
            queued = job_executions::startable_devices(&**view, *space, (*tenant, *job, *start_limit), QUEUED_MAX)?
                .len() as u64;
        }
        result.push(JobTotals { counts, queued });
    }
    Ok(result)
}

/// Returns the lowest rollout positions among queued executions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LowestRolloutPositions {
    pub shard: ShardId,
    pub at: JobKey,
    pub count: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutPositions(pub Vec<u32>);

impl NodeRequest for LowestRolloutPositions {
    type Response = RolloutPositions;

    async fn handle(self, service: &RequestService) -> Result<RolloutPositions, CallError> {
        let handle = service.shard_handle(self.shard)?;
        barrier(&handle).await?;
        let (tenant, job) = self.at;
        let count = (self.count as usize).min(POSITIONS_MAX);
        let positions = service.scan_rows(&handle.group.shared, move |space, view| {
            job_executions::startable_devices(view, space, (tenant, job, u64::MAX), count)
        });
        Ok(RolloutPositions(
            positions.await?.into_iter().map(|(position, _)| position).collect(),
        ))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListJobExecutions {
    pub shard: ShardId,
    pub query: JobExecutionQuery,
}

impl NodeRequest for ListJobExecutions {
    type Response = JobExecutionPage;

    async fn handle(self, service: &RequestService) -> Result<JobExecutionPage, CallError> {
        /// Maximum number of rows scanned per page.
        const SCANNED_ROWS_MAX: usize = 20_000;
        let Self { shard, query } = self;
        let handle = service.shard_handle(shard)?;
        barrier(&handle).await?;
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            let limit = query.limit.clamp(1, 1000) as usize;
            let mut page = JobExecutionPage::default();
            let (mut scanned, mut last) = (0, None);
            let from = (query.tenant, query.job, query.after.as_ref());
            job_executions::scan(&*view, space, from, &mut |key, row| {
                if page.executions.len() == limit || scanned == SCANNED_ROWS_MAX {
                    page.next = last.take();
                    return false;
                }
                scanned += 1;
                last = Some(key.device.clone());
                if query.reasons.is_empty() || query.reasons.contains(&row.share.reason) {
                    page.executions.push(JobExecutionEntry {
                        device: key.device,
                        receipt: row.receipt(shard),
                        execution: row.share,
                    });
                }
                true
            })?;
            Ok(page)
        };
        service.scan(read).await
    }
}
