//! Cluster API for jobs and configurations: their definitions and their progress across all shards.

use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::ports::CallError;

use crate::api::{JobExecutionPage, JobExecutionQuery};
use crate::catalog::jobs::{JobKey, JobTallies, JobTotals};
use crate::catalog::JobRegistry;
use crate::handle::merged::merge_pages;
use crate::handle::search::per_shard_limit;
use crate::handle::Cluster;
use crate::requests::jobs::{ListJobExecutions, LowestRolloutPositions, TallyJobs};

impl Cluster {
    /// All jobs and configurations as applied on this node.
    pub fn jobs(&self) -> Arc<JobRegistry> {
        self.running.jobs.borrow().clone()
    }

    /// Subscribes to changes of [`Self::jobs`].
    pub fn watch_jobs(&self) -> tokio::sync::watch::Receiver<Arc<JobRegistry>> {
        self.running.jobs.clone()
    }

    /// Sums each job's execution counts over all shards. Each job is given with the rollout position below which
    /// executions may start.
    ///
    /// # Errors
    /// `NotLeader` or `Overloaded` if a shard did not respond in time. Partial counts are never returned.
    pub async fn job_totals(&self, jobs: Vec<(JobKey, u64)>, deadline: Duration) -> Result<Vec<JobTotals>, CallError> {
        let mut all = vec![JobTotals::default(); jobs.len()];
        if jobs.is_empty() {
            return Ok(all);
        }
        let requests = self.shards().map(|shard| {
            let request = TallyJobs {
                shard,
                jobs: jobs.clone(),
            };
            (shard, request)
        });
        for response in self.running.rpc.all_leaders(requests, deadline).await? {
            all.iter_mut().zip(&response).for_each(|(all, one)| all.add(one));
        }
        Ok(all)
    }

    /// As [`Self::job_totals`], without the shards that do not answer in time.
    pub async fn partial_tallies(&self, jobs: Vec<(JobKey, u64)>, deadline: Duration) -> JobTallies {
        let mut counted = JobTallies::new(jobs.len(), self.running.config.shards);
        if jobs.is_empty() {
            return counted;
        }
        let requests = self.shards().map(|shard| {
            let jobs = jobs.clone();
            (shard, TallyJobs { shard, jobs })
        });
        let answers = self.running.rpc.each_leader(requests, deadline).await;
        for (shard, answer) in self.shards().zip(answers) {
            counted.add(shard, answer.ok());
        }
        counted
    }

    /// Lists a job's executions across all shards in device order. A page may be short or empty and still have a
    /// continuation.
    pub async fn job_executions(
        &self,
        query: JobExecutionQuery,
        deadline: Duration,
    ) -> Result<JobExecutionPage, CallError> {
        let limit = query.limit.clamp(1, 1000);
        let requests = self.shards().map(|shard| {
            let query = JobExecutionQuery {
                limit: per_shard_limit(limit, self.running.config.shards),
                ..query.clone()
            };
            (shard, ListJobExecutions { shard, query })
        });
        let pages = self.running.rpc.all_leaders(requests, deadline).await?;
        let parts = pages.into_iter().map(|page| (page.executions, page.next));
        let (executions, next) = merge_pages(parts.collect(), limit as usize, |execution| &execution.device);
        Ok(JobExecutionPage { executions, next })
    }

    /// The rollout position of the first waiting execution after the lowest `count`, or `None` if at most `count` are
    /// waiting. The `missing` shards are excluded.
    pub(crate) async fn position_after(
        &self,
        at: JobKey,
        count: u32,
        missing: &[ShardId],
        deadline: Duration,
    ) -> Result<Option<u32>, CallError> {
        let requests = self.shards().filter(|shard| !missing.contains(shard)).map(|shard| {
            let count = count + 1;
            let request = LowestRolloutPositions { shard, at, count };
            (shard, request)
        });
        let response = self.running.rpc.all_leaders(requests, deadline).await?;
        let mut positions: Vec<u32> = response.into_iter().flat_map(|positions| positions.0).collect();
        positions.sort_unstable();
        Ok(positions.get(count as usize).copied())
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> {
        self.shard_map().shards()
    }
}
