//! Queries for jobs and their executions.

use std::sync::Arc;
use std::time::Duration;

use actors::ports::CallError;
use cluster::api::{JobExecutionPage, JobExecutionQuery};
use cluster::catalog::jobs::{JobKey, JobTallies, JobTotals};
use cluster::catalog::JobRegistry;
use futures::future::LocalBoxFuture;

use super::KeyWrapping;

/// Reads jobs and their executions. Jobs are changed through [`AdminApi`](super::AdminApi).
pub trait JobApi: Send + Sync + 'static {
    /// This node's view of jobs and configurations.
    fn jobs(&self) -> Arc<JobRegistry>;
    /// Execution counts per job. Each job is paired with the position below which its executions may start.
    fn job_counts(
        &self,
        jobs: Vec<(JobKey, u64)>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<JobTotals>, CallError>>;
    /// Like `job_counts`, but omits the shards that do not respond in time.
    fn partial_tallies(&self, jobs: Vec<(JobKey, u64)>, deadline: Duration) -> LocalBoxFuture<'_, JobTallies>;
    fn job_executions(
        &self,
        query: JobExecutionQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<JobExecutionPage, CallError>>;
}

impl JobApi for KeyWrapping {
    fn jobs(&self) -> Arc<JobRegistry> {
        self.0.jobs()
    }

    fn job_counts(
        &self,
        jobs: Vec<(JobKey, u64)>,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<Vec<JobTotals>, CallError>> {
        Box::pin(self.0.job_totals(jobs, deadline))
    }

    fn partial_tallies(&self, jobs: Vec<(JobKey, u64)>, deadline: Duration) -> LocalBoxFuture<'_, JobTallies> {
        Box::pin(self.0.partial_tallies(jobs, deadline))
    }

    fn job_executions(
        &self,
        query: JobExecutionQuery,
        deadline: Duration,
    ) -> LocalBoxFuture<'_, Result<JobExecutionPage, CallError>> {
        Box::pin(self.0.job_executions(query, deadline))
    }
}
