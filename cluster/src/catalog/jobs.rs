//! Jobs and standing configurations of all tenants: what was asked for, and how far each job has come.
//!
//! A document of the catalog's group, which every node has; its entries lie in rows of their own. What became of each
//! device is in the device's shard. Nothing here reads a clock or counts devices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actors::device::jobs::{ActiveJob, ActiveJobSet, Configuration, ExecutionCounts, JobHalt, POSITIONS_END};
use actors::device::{ExecutionReason, JobId};
use actors::id::{DeviceId, ShardId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::plan::{JobPlan, Rate, SettingsText};

/// Jobs of one tenant that have not ended.
pub const RUNNING_MAX: usize = 64;
/// … of those, jobs that rules have made: people can always make some.
pub const RULE_JOBS_MAX: usize = 48;
/// Jobs of one tenant that are kept; the oldest that have ended give way.
pub const RETAINED_MAX: usize = 1_000;
/// Configurations of one tenant.
pub const CONFIGURATIONS_MAX: usize = 100;
/// Devices that a job can name one by one.
pub const LISTED_MAX: usize = 100_000;
/// Bytes of their ids. The list is one log entry, which must fit into a peer frame.
pub const LISTED_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobRecord {
    pub name: String,
    /// Who asked for it.
    pub by: String,
    pub created: Timestamp,
    pub plan: JobPlan,
    /// What was asked for, as JSON, for people.
    pub request_json: String,
    pub stage: JobStage,
    /// Shards in which every device that it addresses has its share.
    pub addressed: BTreeSet<ShardId>,
    /// Devices that were named and do not exist.
    pub unknown: u64,
    /// Shares below this place may begin.
    pub opened: u64,
    /// When each wave opened.
    pub waves: Vec<Timestamp>,
    /// Since when enough of the last wave are done.
    pub proven_since: Option<Timestamp>,
    pub ended: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobStage {
    Addressing,
    Running,
    /// By a person.
    Paused,
    /// Its shares end, for this reason.
    Stopping(ExecutionReason),
    /// … and have.
    Stopped(ExecutionReason),
    Ended,
}

impl JobStage {
    /// In a word, as `holdfast job show` has it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Addressing => "addressing",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopping(_) | Self::Stopped(_) => "stopped",
            Self::Ended => "ended",
        }
    }

    pub fn is_finished(self) -> bool {
        matches!(self, Self::Ended | Self::Stopped(_))
    }

    /// Whether the job's orders and its download link are valid.
    pub fn is_active(self) -> bool {
        matches!(self, Self::Addressing | Self::Running | Self::Paused)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationRecord {
    pub priority: i32,
    /// `None`: it is being taken back.
    pub current: Option<SettingsText>,
    /// What holds where the job has not come yet.
    pub former: Option<SettingsText>,
    /// Brings it to those it concerns.
    pub job: JobId,
    pub opened: u64,
    pub updated: Timestamp,
    pub by: String,
    /// What whoever asked for it wants to read again; JSON.
    pub more: String,
}

/// Of which tenant, and which one.
pub type JobKey = (TenantId, JobId);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobChange {
    /// Refused when the id is not the next one.
    Create {
        at: JobKey,
        job: Box<JobRecord>,
        devices: Vec<DeviceId>,
        /// The configuration that the job brings.
        configuration: Option<(String, Box<ConfigurationRecord>)>,
    },
    Addressed {
        at: JobKey,
        shard: ShardId,
        unknown: u64,
    },
    /// The next wave may begin.
    OpenWave {
        at: JobKey,
        opened: u64,
        now: Timestamp,
    },
    /// Enough of the last wave are done, or no more.
    SetThresholdMet {
        at: JobKey,
        since: Option<Timestamp>,
    },
    /// Refused when the job is over, or the step makes no sense.
    SetStage {
        at: JobKey,
        to: JobStage,
        now: Timestamp,
    },
    /// Adds devices to the current wave. From [`actors::level::Level::JOB_CONTROL`] on.
    Extend {
        at: JobKey,
        opened: u64,
    },
}

impl JobChange {
    /// When it was asked for, where it says so.
    pub(super) fn requested_at(&self) -> Option<Timestamp> {
        match self {
            Self::Create { job, .. } => Some(job.created),
            Self::OpenWave { now, .. } | Self::SetStage { now, .. } => Some(*now),
            Self::Addressed { .. } | Self::SetThresholdMet { .. } | Self::Extend { .. } => None,
        }
    }

    pub fn at(&self) -> JobKey {
        match self {
            Self::Create { at, .. }
            | Self::Addressed { at, .. }
            | Self::OpenWave { at, .. }
            | Self::SetThresholdMet { at, .. }
            | Self::Extend { at, .. }
            | Self::SetStage { at, .. } => *at,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobRegistry {
    /// Raised by every change.
    pub version: u64,
    /// The last id that was given out.
    pub last: JobId,
    jobs: BTreeMap<JobKey, Arc<JobRecord>>,
    configurations: BTreeMap<(TenantId, String), Arc<ConfigurationRecord>>,
}

/// Which entries a change has touched.
#[derive(Debug, Default)]
pub struct ModifiedEntries {
    pub jobs: Vec<JobKey>,
    pub configurations: Vec<(TenantId, String)>,
}

impl JobRegistry {
    pub fn job(&self, at: JobKey) -> Option<&Arc<JobRecord>> {
        self.jobs.get(&at)
    }

    /// Of one tenant, the newest first.
    pub fn for_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (JobId, &Arc<JobRecord>)> {
        let range = self.jobs.range((tenant, JobId(0))..=(tenant, JobId(u64::MAX)));
        range.rev().map(|((_, id), job)| (*id, job))
    }

    /// Those of all tenants that are not over.
    pub fn unfinished(&self) -> impl Iterator<Item = (JobKey, &Arc<JobRecord>)> {
        let unfinished = self.jobs.iter().filter(|(_, job)| !job.stage.is_finished());
        unfinished.map(|(at, job)| (*at, job))
    }

    /// In the order of their names.
    pub fn configurations(&self, tenant: TenantId) -> impl Iterator<Item = (&str, &Arc<ConfigurationRecord>)> {
        let from = (tenant, String::new());
        let range = self.configurations.range(from..);
        range
            .take_while(move |((owner, _), _)| *owner == tenant)
            .map(|((_, id), record)| (id.as_str(), record))
    }

    pub fn configuration(&self, tenant: TenantId, id: &str) -> Option<&Arc<ConfigurationRecord>> {
        self.configurations.get(&(tenant, id.to_owned()))
    }

    /// Entries as they lie on the disk.
    pub(super) fn put_job(&mut self, at: JobKey, job: JobRecord) {
        self.jobs.insert(at, Arc::new(job));
    }

    pub(super) fn put_configuration(&mut self, at: (TenantId, String), record: ConfigurationRecord) {
        self.configurations.insert(at, Arc::new(record));
    }

    /// What has to be written; `None`: the change was refused.
    pub(crate) fn apply(&mut self, change: &JobChange) -> Option<ModifiedEntries> {
        let mut touched = ModifiedEntries::default();
        match change {
            JobChange::Create {
                at, job, configuration, ..
            } => {
                if at.1 .0 != self.last.0 + 1 || !self.has_capacity(at.0) {
                    return None;
                }
                self.last = at.1;
                self.jobs.insert(*at, Arc::new((**job).clone()));
                if let Some((id, record)) = configuration {
                    let id = (at.0, id.clone());
                    self.configurations.insert(id.clone(), Arc::new((**record).clone()));
                    touched.configurations.push(id);
                }
                touched.jobs.extend(self.evict_oldest(at.0));
            }
            change => {
                let at = change.at();
                let mut job = JobRecord::clone(self.jobs.get(&at)?);
                if !job.change(change) {
                    return None;
                }
                touched.configurations = self.sync_configuration(at, &job);
                self.jobs.insert(at, Arc::new(job));
            }
        }
        touched.jobs.push(change.at());
        self.version += 1;
        Some(touched)
    }

    /// Whether the job driver decided this change before an operator advanced the job, and would overwrite that.
    pub(crate) fn undoes_advance(&self, change: &JobChange) -> bool {
        let JobChange::SetThresholdMet { at, since } = change else {
            return false;
        };
        let advanced = Some(JobRecord::ADVANCED);
        *since != advanced && self.job(*at).is_some_and(|job| job.proven_since == advanced)
    }

    /// The job whose end has revoked the download link with this signature. A link of no job is not revoked.
    pub fn link_revoked_by(&self, tenant: TenantId, signature: &str) -> Option<JobId> {
        let mut revoked_by = None;
        for (id, job) in self
            .for_tenant(tenant)
            .filter(|(_, job)| job.plan.firmware_order_contains(signature))
        {
            if job.stage.is_active() {
                return None;
            }
            revoked_by = revoked_by.or(Some(id));
        }
        revoked_by
    }

    pub fn has_capacity(&self, tenant: TenantId) -> bool {
        self.for_tenant(tenant)
            .filter(|(_, job)| !job.stage.is_finished())
            .count()
            < RUNNING_MAX
    }

    pub fn has_capacity_for_rule_job(&self, tenant: TenantId) -> bool {
        let of_rules = self
            .for_tenant(tenant)
            .filter(|(_, job)| job.plan.target.is_from_rule());
        self.has_capacity(tenant) && of_rules.filter(|(_, job)| !job.stage.is_finished()).count() < RULE_JOBS_MAX
    }

    fn evict_oldest(&mut self, tenant: TenantId) -> Option<JobKey> {
        if self.for_tenant(tenant).count() <= RETAINED_MAX {
            return None;
        }
        let finished = self.for_tenant(tenant).filter(|(_, job)| job.stage.is_finished());
        let oldest = (tenant, finished.map(|(id, _)| id).last()?);
        self.jobs.remove(&oldest);
        Some(oldest)
    }

    /// The configuration that a job brings goes as far as the job.
    fn sync_configuration(&mut self, (tenant, id): JobKey, job: &JobRecord) -> Vec<(TenantId, String)> {
        let rolled_out = self.configurations(tenant).find(|(_, record)| record.job == id);
        let Some(name) = rolled_out.map(|(name, _)| (tenant, name.to_owned())) else {
            return Vec::new();
        };
        let mut record = ConfigurationRecord::clone(&self.configurations[&name]);
        record.opened = job.opened;
        if job.stage == JobStage::Ended {
            (record.opened, record.former) = (POSITIONS_END, None);
        }
        match record.current.is_none() && job.stage == JobStage::Ended {
            true => drop(self.configurations.remove(&name)),
            false => drop(self.configurations.insert(name.clone(), Arc::new(record))),
        }
        vec![name]
    }

    /// The same, as devices go by it. What a later version has written and this one cannot read holds for nobody.
    pub fn standing(&self) -> ActiveJobSet {
        let orders = self
            .unfinished()
            .filter_map(|(at, job)| Some((at, Arc::new(job.order()?))));
        let mut configurations: BTreeMap<TenantId, Vec<Configuration>> = BTreeMap::new();
        for ((tenant, id), record) in &self.configurations {
            let read = |text: &Option<SettingsText>| text.as_ref().and_then(|text| text.read().ok());
            configurations.entry(*tenant).or_default().push(Configuration {
                id: id.clone(),
                priority: record.priority,
                job: record.job,
                opened: record.opened,
                current: read(&record.current),
                previous: read(&record.former),
            });
        }
        for of_tenant in configurations.values_mut() {
            of_tenant.sort_by(|a, b| b.priority.cmp(&a.priority).then_with(|| a.id.cmp(&b.id)));
        }
        ActiveJobSet {
            version: self.version,
            jobs: orders.collect(),
            configurations,
            ..ActiveJobSet::default()
        }
    }
}

impl JobRecord {
    /// In the place of [`JobRecord::proven_since`]: a person lets the next wave begin.
    pub const ADVANCED: Timestamp = Timestamp(0);

    fn change(&mut self, change: &JobChange) -> bool {
        if self.stage.is_finished() {
            return false;
        }
        match change {
            JobChange::Addressed { shard, unknown, .. } => {
                if self.addressed.insert(*shard) {
                    self.unknown += unknown;
                }
            }
            JobChange::OpenWave { opened, now, .. } => {
                if *opened <= self.opened {
                    return false;
                }
                (self.opened, self.proven_since) = (*opened, None);
                self.waves.push(*now);
                if self.stage == JobStage::Addressing {
                    self.stage = JobStage::Running;
                }
            }
            JobChange::Extend { opened, .. } => {
                if *opened <= self.opened {
                    return false;
                }
                self.opened = *opened;
            }
            JobChange::SetThresholdMet { since, .. } => self.proven_since = *since,
            JobChange::SetStage { to, now, .. } => {
                let is_valid = match to {
                    JobStage::Paused => matches!(self.stage, JobStage::Running | JobStage::Addressing),
                    JobStage::Running => self.stage == JobStage::Paused,
                    JobStage::Stopping(_) => !matches!(self.stage, JobStage::Stopping(_)),
                    JobStage::Stopped(reason) => self.stage == JobStage::Stopping(*reason),
                    JobStage::Ended => !matches!(self.stage, JobStage::Stopping(_)),
                    JobStage::Addressing => false,
                };
                if !is_valid {
                    return false;
                }
                self.stage = *to;
                if to.is_finished() {
                    self.ended = Some(*now);
                }
            }
            JobChange::Create { .. } => return false,
        }
        true
    }

    fn order(&self) -> Option<ActiveJob> {
        Some(ActiveJob {
            action: self.plan.work.clone(),
            opened: self.opened,
            halt: match self.stage {
                JobStage::Paused => Some(JobHalt::Paused),
                JobStage::Stopping(reason) | JobStage::Stopped(reason) => Some(JobHalt::Stopped(reason)),
                JobStage::Addressing | JobStage::Running | JobStage::Ended => None,
            },
            until: self.plan.until,
            silence_secs: self.plan.silence_secs,
            success: self.plan.proof().ok()?,
            window: self.plan.window().ok()?,
        })
    }

    /// The rate limit of the wave that opened last.
    pub fn rate(&self) -> Option<Rate> {
        self.plan.waves.get(self.waves.len().checked_sub(1)?)?.rate
    }

    /// Whether every device that it addresses has its share, given so many shards.
    pub fn is_addressed(&self, shards: u16) -> bool {
        self.addressed.len() >= usize::from(shards)
    }
}

/// What a job has come to, over all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTotals {
    pub counts: ExecutionCounts,
    /// Shares that may begin and have not, at most a thousand of each shard.
    pub queued: u64,
}

impl JobTotals {
    pub fn add(&mut self, other: &Self) {
        self.counts.add(&other.counts);
        self.queued += other.queued;
    }
}

/// The counts of several jobs, over the shards that answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobTallies {
    /// One for each job, in the order of the request.
    pub tallies: Vec<JobTotals>,
    /// The shards that did not answer, in ascending order. Their devices are in no count.
    pub missing: Vec<ShardId>,
    pub shard_count: u16,
}

impl JobTallies {
    pub fn new(jobs: usize, shard_count: u16) -> Self {
        Self {
            tallies: vec![JobTotals::default(); jobs],
            missing: Vec::new(),
            shard_count,
        }
    }

    /// Adds a shard's answer. `None`: it gave none.
    pub(crate) fn add(&mut self, shard: ShardId, answer: Option<Vec<JobTotals>>) {
        match answer {
            Some(counts) => self.tallies.iter_mut().zip(&counts).for_each(|(all, one)| all.add(one)),
            None => self.missing.push(shard),
        }
    }
}
