//! Jobs and standing configurations: what was asked for, and what has become of it on every shard.

use std::sync::Arc;
use std::time::Duration;

use actors::id::ShardId;
use actors::ports::CallError;

use super::merged::merged;
use super::search::part_of;
use super::Cluster;
use crate::api::{SharePage, ShareQuery};
use crate::catalog::jobs::{JobKey, JobTallies, Tally};
use crate::catalog::Jobs;
use crate::requests::jobs::{ListShares, LowestPlaces, TallyJobs};

impl Cluster {
    /// All jobs and configurations, as far as this node has applied them.
    pub fn jobs(&self) -> Arc<Jobs> {
        self.running.jobs.borrow().clone()
    }

    /// The same, with every change.
    pub fn watch_jobs(&self) -> tokio::sync::watch::Receiver<Arc<Jobs>> {
        self.running.jobs.clone()
    }

    /// What each job has come to, over all shards; each with the place below which its shares may begin.
    ///
    /// # Errors
    /// `NotLeader` or `Overloaded` when a shard did not answer in time: no partial counts.
    pub async fn tallies(&self, jobs: Vec<(JobKey, u64)>, deadline: Duration) -> Result<Vec<Tally>, CallError> {
        let mut all = vec![Tally::default(); jobs.len()];
        if jobs.is_empty() {
            return Ok(all);
        }
        let asks = self.shards().map(|shard| {
            let ask = TallyJobs {
                shard,
                jobs: jobs.clone(),
            };
            self.running.asking.leader(shard, ask, deadline)
        });
        for told in futures::future::try_join_all(asks).await? {
            all.iter_mut().zip(&told).for_each(|(all, one)| all.add(one));
        }
        Ok(all)
    }

    /// As [`Self::tallies`], without the shards that do not answer in time.
    pub async fn partial_tallies(&self, jobs: Vec<(JobKey, u64)>, deadline: Duration) -> JobTallies {
        let mut counted = JobTallies::new(jobs.len(), self.running.config.shards);
        if jobs.is_empty() {
            return counted;
        }
        let requests = self.shards().map(|shard| {
            let jobs = jobs.clone();
            self.running.asking.leader(shard, TallyJobs { shard, jobs }, deadline)
        });
        let answers = futures::future::join_all(requests).await;
        for (shard, answer) in self.shards().zip(answers) {
            counted.add(shard, answer.ok());
        }
        counted
    }

    /// Shares of a job over all shards, in the order of their devices. A page may hold fewer than it could, or none,
    /// and say where to go on.
    ///
    /// # Errors
    /// As [`Self::tallies`].
    pub async fn shares(&self, query: ShareQuery, deadline: Duration) -> Result<SharePage, CallError> {
        let limit = query.limit.clamp(1, 1000);
        let asks = self.shards().map(|shard| {
            let query = ShareQuery {
                limit: part_of(limit, self.running.config.shards),
                ..query.clone()
            };
            self.running.asking.leader(shard, ListShares { shard, query }, deadline)
        });
        let pages = futures::future::try_join_all(asks).await?;
        let parts = pages.into_iter().map(|page| (page.shares, page.next));
        let (shares, next) = merged(parts.collect(), limit as usize, |told| &told.device);
        Ok(SharePage { shares, next })
    }

    /// The place of the first share that does not belong to the lowest `count` of those waiting; `None`: there are no
    /// more than that. The `missing` shards are left out.
    ///
    /// # Errors
    /// As [`Self::tallies`].
    pub(crate) async fn place_behind(
        &self,
        at: JobKey,
        count: u32,
        missing: &[ShardId],
        deadline: Duration,
    ) -> Result<Option<u32>, CallError> {
        let asks = self.shards().filter(|shard| !missing.contains(shard)).map(|shard| {
            let count = count + 1;
            let ask = LowestPlaces { shard, at, count };
            self.running.asking.leader(shard, ask, deadline)
        });
        let told = futures::future::try_join_all(asks).await?;
        let mut places: Vec<u32> = told.into_iter().flat_map(|places| places.0).collect();
        places.sort_unstable();
        Ok(places.get(count as usize).copied())
    }

    fn shards(&self) -> impl Iterator<Item = ShardId> {
        (0..self.running.config.shards).map(ShardId)
    }
}
