//! Questions about the shares of jobs, for the leader of each shard.

use actors::device::Why;
use actors::id::ShardId;
use actors::level::Level;
use actors::ports::CallError;
use serde::{Deserialize, Serialize};

use super::driver_contacts::Permits;
use super::service::barrier;
use super::{Request, Service};
use crate::api::{SharePage, ShareQuery, ShareTold};
use crate::catalog::jobs::{JobKey, Tally};
use crate::raft::machine::GroupShared;
use crate::shard::shares;

/// Shares that may begin and have not, as far as they are counted.
const QUEUED_MAX: usize = 1_000;
/// Places that one shard tells.
const PLACES_MAX: usize = 1_000;

/// How many shares of each job are in which state, behind everything acknowledged.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TallyJobs {
    pub shard: ShardId,
    /// Each with the place below which its shares may begin.
    pub jobs: Vec<(JobKey, u64)>,
}

impl Request for TallyJobs {
    type Answer = Vec<Tally>;

    async fn answer(self, service: &Service) -> Result<Vec<Tally>, CallError> {
        let Self { shard, jobs } = self;
        let handle = service.led(shard)?;
        barrier(&handle).await?;
        let counted = service.scan(move || tallies(&handle.group.shared, &jobs)).await?;
        // Below that level the driver's requests look like any other.
        if service.router.level.get() < Level::JOB_DRIVER_CONTACT {
            service.driver_contacts.record(shard, Permits::new());
        }
        Ok(counted)
    }
}

/// The same for the job driver, whose requests keep the shard's jobs going. From [`Level::JOB_DRIVER_CONTACT`] on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TallyForDriver {
    pub request: TallyJobs,
    /// Valid until the driver's next request.
    pub permits: Permits,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DriverReport {
    pub tallies: Vec<Tally>,
    /// The permits of the previous request that started no execution.
    pub unused: Permits,
}

impl Request for TallyForDriver {
    type Answer = DriverReport;

    async fn answer(self, service: &Service) -> Result<DriverReport, CallError> {
        let shard = self.request.shard;
        let tallies = self.request.answer(service).await?;
        let unused = service.driver_contacts.record(shard, self.permits);
        Ok(DriverReport { tallies, unused })
    }
}

fn tallies(shared: &GroupShared, jobs: &[(JobKey, u64)]) -> std::io::Result<Vec<Tally>> {
    let mut told: Vec<Tally> = Vec::with_capacity(jobs.len());
    let mut pinned = None;
    for ((tenant, job), opened) in jobs {
        let counts = shared.tally(*tenant, *job);
        let mut queued = 0;
        if *opened > 0 && counts.0.contains_key(&Why::Turn) {
            let (space, view) = match &pinned {
                Some(pinned) => pinned,
                None => pinned.insert(shared.pinned()?),
            };
            queued = shares::turns(&**view, *space, (*tenant, *job, *opened), QUEUED_MAX)?.len() as u64;
        }
        told.push(Tally { counts, queued });
    }
    Ok(told)
}

/// The lowest places of shares that wait for their turn.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LowestPlaces {
    pub shard: ShardId,
    pub at: JobKey,
    pub count: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Places(pub Vec<u32>);

impl Request for LowestPlaces {
    type Answer = Places;

    async fn answer(self, service: &Service) -> Result<Places, CallError> {
        let handle = service.led(self.shard)?;
        barrier(&handle).await?;
        let (tenant, job) = self.at;
        let count = (self.count as usize).min(PLACES_MAX);
        let places = service.scan(move || {
            let (space, view) = handle.group.shared.pinned()?;
            shares::turns(&*view, space, (tenant, job, u64::MAX), count)
        });
        Ok(Places(places.await?.into_iter().map(|(place, _)| place).collect()))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListShares {
    pub shard: ShardId,
    pub query: ShareQuery,
}

impl Request for ListShares {
    type Answer = SharePage;

    async fn answer(self, service: &Service) -> Result<SharePage, CallError> {
        /// Rows that one page may look at.
        const LOOKED_AT_MAX: usize = 20_000;
        let Self { shard, query } = self;
        let handle = service.led(shard)?;
        barrier(&handle).await?;
        let read = move || {
            let (space, view) = handle.group.shared.pinned()?;
            let limit = query.limit.clamp(1, 1000) as usize;
            let mut page = SharePage::default();
            let (mut seen, mut last) = (0, None);
            let from = (query.tenant, query.job, query.after.as_ref());
            shares::each(&*view, space, from, &mut |key, row| {
                if page.shares.len() == limit || seen == LOOKED_AT_MAX {
                    page.next = last.take();
                    return false;
                }
                seen += 1;
                last = Some(key.device.clone());
                if query.whys.is_empty() || query.whys.contains(&row.share.why) {
                    page.shares.push(ShareTold {
                        device: key.device,
                        receipt: row.receipt(shard),
                        share: row.share,
                    });
                }
                true
            })?;
            Ok(page)
        };
        service.scan(read).await
    }
}
