//! Jobs and configurations of all tenants: their specification and rollout stage.
//!
//! They are replicated to every node by the catalog group, one row each. Per-device results are stored in the device's
//! shard. This module does not read a clock or count devices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use actors::device::jobs::{ActiveJob, ActiveJobSet, Configuration, ExecutionCounts, JobHalt, POSITIONS_END};
use actors::device::{ExecutionReason, JobId};
use actors::id::{DeviceId, ShardId, TenantId};
use actors::time::Timestamp;
use serde::{Deserialize, Serialize};

use super::plan::{JobPlan, Rate, SettingsText};

/// Maximum number of unfinished jobs per tenant.
pub const RUNNING_MAX: usize = 64;
/// Maximum number of unfinished rule-created jobs per tenant, so that operators can always create jobs.
pub const RULE_JOBS_MAX: usize = 48;
/// Number of jobs retained per tenant. The oldest finished jobs are evicted first.
pub const RETAINED_MAX: usize = 1_000;
/// Maximum number of configurations per tenant.
pub const CONFIGURATIONS_MAX: usize = 100;
/// Maximum length of a job's explicit device list.
pub const LISTED_MAX: usize = 100_000;
/// Maximum total size of the listed ids. The list is one log entry, which must fit into a peer frame.
pub const LISTED_BYTES_MAX: usize = 8 << 20;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobRecord {
    pub name: String,
    /// The caller that created the job.
    pub by: String,
    pub created: Timestamp,
    pub plan: JobPlan,
    /// The original request as JSON, for display.
    pub request_json: String,
    pub stage: JobStage,
    /// Shards in which all job executions have been created.
    pub addressed: BTreeSet<ShardId>,
    /// Number of listed devices that do not exist.
    pub unknown: u64,
    /// Executions below this rollout position may start.
    pub opened: u64,
    /// When each wave opened.
    pub waves: Vec<Timestamp>,
    /// When the current wave reached its success threshold.
    pub proven_since: Option<Timestamp>,
    pub ended: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobStage {
    Addressing,
    Running,
    /// Paused by an operator.
    Paused,
    /// Its executions are being stopped for this reason.
    Stopping(ExecutionReason),
    /// All its executions have stopped.
    Stopped(ExecutionReason),
    Ended,
    /// Paused while the budget of the job's SLO burns fast. Requires [`actors::level::Level::METERING`].
    PausedBySlo,
}

impl JobStage {
    /// The state name shown by `holdfast job show`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Addressing => "addressing",
            Self::Running => "running",
            Self::Paused | Self::PausedBySlo => "paused",
            Self::Stopping(_) | Self::Stopped(_) => "stopped",
            Self::Ended => "ended",
        }
    }

    pub fn is_finished(self) -> bool {
        matches!(self, Self::Ended | Self::Stopped(_))
    }

    /// Whether the job's orders and its download link are valid.
    pub fn is_active(self) -> bool {
        matches!(
            self,
            Self::Addressing | Self::Running | Self::Paused | Self::PausedBySlo
        )
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationRecord {
    pub priority: i32,
    /// `None` while the configuration is being deleted.
    pub current: Option<SettingsText>,
    /// The previous settings, which apply to devices that the rollout has not reached.
    pub former: Option<SettingsText>,
    /// The job that rolls out this configuration.
    pub job: JobId,
    pub opened: u64,
    pub updated: Timestamp,
    pub by: String,
    /// Caller-supplied JSON, returned when the configuration is read.
    pub more: String,
}

pub type JobKey = (TenantId, JobId);

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum JobChange {
    /// Rejected unless the id is the next one in sequence.
    Create {
        at: JobKey,
        job: Box<JobRecord>,
        devices: Vec<DeviceId>,
        /// The configuration that the job rolls out.
        configuration: Option<(String, Box<ConfigurationRecord>)>,
    },
    Addressed {
        at: JobKey,
        shard: ShardId,
        unknown: u64,
    },
    /// Opens the next wave.
    OpenWave {
        at: JobKey,
        opened: u64,
        now: Timestamp,
    },
    /// Records whether the current wave meets its success threshold.
    SetThresholdMet {
        at: JobKey,
        since: Option<Timestamp>,
    },
    /// Changes the stage. Rejected if the job has finished or the transition is invalid.
    SetStage {
        at: JobKey,
        to: JobStage,
        now: Timestamp,
    },
    /// Adds devices to the current wave. Requires [`actors::level::Level::JOB_CONTROL`].
    Extend {
        at: JobKey,
        opened: u64,
    },
    /// Enters or leaves [`JobStage::PausedBySlo`]. It never ends an operator's pause.
    SetSloPause {
        at: JobKey,
        is_paused: bool,
    },
}

impl JobChange {
    /// The time of the request, if the change carries one.
    pub(super) fn requested_at(&self) -> Option<Timestamp> {
        match self {
            Self::Create { job, .. } => Some(job.created),
            Self::OpenWave { now, .. } | Self::SetStage { now, .. } => Some(*now),
            Self::Addressed { .. } | Self::SetThresholdMet { .. } | Self::Extend { .. } | Self::SetSloPause { .. } => {
                None
            }
        }
    }

    pub fn at(&self) -> JobKey {
        match self {
            Self::Create { at, .. }
            | Self::Addressed { at, .. }
            | Self::OpenWave { at, .. }
            | Self::SetThresholdMet { at, .. }
            | Self::Extend { at, .. }
            | Self::SetSloPause { at, .. }
            | Self::SetStage { at, .. } => *at,
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobRegistry {
    /// Incremented on every change.
    pub version: u64,
    /// The most recently assigned id.
    pub last: JobId,
    jobs: BTreeMap<JobKey, Arc<JobRecord>>,
    configurations: BTreeMap<(TenantId, String), Arc<ConfigurationRecord>>,
}

/// The entries modified by a change.
#[derive(Debug, Default)]
pub struct ModifiedEntries {
    pub jobs: Vec<JobKey>,
    pub configurations: Vec<(TenantId, String)>,
}

impl JobRegistry {
    pub fn job(&self, at: JobKey) -> Option<&Arc<JobRecord>> {
        self.jobs.get(&at)
    }

    /// A tenant's jobs, newest first.
    pub fn for_tenant(&self, tenant: TenantId) -> impl Iterator<Item = (JobId, &Arc<JobRecord>)> {
        let range = self.jobs.range((tenant, JobId(0))..=(tenant, JobId(u64::MAX)));
        range.rev().map(|((_, id), job)| (*id, job))
    }

    /// Unfinished jobs of all tenants.
    pub fn unfinished(&self) -> impl Iterator<Item = (JobKey, &Arc<JobRecord>)> {
        let unfinished = self.jobs.iter().filter(|(_, job)| !job.stage.is_finished());
        unfinished.map(|(at, job)| (*at, job))
    }

    /// A tenant's configurations, sorted by name.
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

    /// Inserts an entry without validation, for example when loading from disk.
    pub(super) fn put_job(&mut self, at: JobKey, job: JobRecord) {
        self.jobs.insert(at, Arc::new(job));
    }

    pub(super) fn remove_job(&mut self, at: JobKey) {
        self.jobs.remove(&at);
    }

    pub(super) fn remove_configuration(&mut self, at: &(TenantId, String)) {
        self.configurations.remove(at);
    }

    pub(super) fn put_configuration(&mut self, at: (TenantId, String), record: ConfigurationRecord) {
        self.configurations.insert(at, Arc::new(record));
    }

    /// Returns the entries to persist, or `None` if the change was rejected.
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

    /// Whether this change from the job driver is stale and would overwrite an operator's manual advance.
    pub(crate) fn undoes_advance(&self, change: &JobChange) -> bool {
        let JobChange::SetThresholdMet { at, since } = change else {
            return false;
        };
        let advanced = Some(JobRecord::ADVANCED);
        *since != advanced && self.job(*at).is_some_and(|job| job.proven_since == advanced)
    }

    /// The finished job that revoked the download link with this signature. Links that belong to no job are never
    /// revoked.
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

    /// Copies a job's rollout progress to the configuration that it rolls out.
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
        if record.current.is_none() && job.stage == JobStage::Ended {
            self.configurations.remove(&name);
        } else {
            self.configurations.insert(name.clone(), Arc::new(record));
        }
        vec![name]
    }

    /// Builds the view that device actors use. Entries written by a later version that cannot be parsed apply to no
    /// device.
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
    /// The SLO that can pause the job. Only the request holds it, because the plan's format is released.
    pub fn slo(&self) -> Option<String> {
        let request = self.request_json.contains("\"slo\"").then_some(&self.request_json)?;
        Some(
            serde_json::from_str::<serde_json::Value>(request).ok()?["slo"]
                .as_str()?
                .to_owned(),
        )
    }

    /// Sentinel for [`JobRecord::proven_since`]: an operator advanced the job to the next wave.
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
                    JobStage::Paused => matches!(
                        self.stage,
                        JobStage::Running | JobStage::PausedBySlo | JobStage::Addressing
                    ),
                    JobStage::Running => self.stage == JobStage::Paused,
                    JobStage::Stopping(_) => !matches!(self.stage, JobStage::Stopping(_)),
                    JobStage::Stopped(reason) => self.stage == JobStage::Stopping(*reason),
                    JobStage::Ended => !matches!(self.stage, JobStage::Stopping(_)),
                    JobStage::PausedBySlo | JobStage::Addressing => false,
                };
                if !is_valid {
                    return false;
                }
                self.stage = *to;
                if to.is_finished() {
                    self.ended = Some(*now);
                }
            }
            JobChange::SetSloPause { is_paused, .. } => {
                self.stage = match (self.stage, is_paused) {
                    (JobStage::Addressing | JobStage::Running, true) => JobStage::PausedBySlo,
                    (JobStage::PausedBySlo, false) => JobStage::Running,
                    _ => return false,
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
                JobStage::PausedBySlo | JobStage::Paused => Some(JobHalt::Paused),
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

    /// Whether executions have been created in all `shards` shards.
    pub fn is_addressed(&self, shards: u16) -> bool {
        self.addressed.len() >= usize::from(shards)
    }
}

/// A job's execution counts, summed over all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobTotals {
    pub counts: ExecutionCounts,
    /// Executions that may start but have not, capped at 1,000 per shard.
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
    /// The shards that did not respond, in ascending order. Their devices are not counted.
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

    /// Adds a shard's counts. `None` if the shard did not respond.
    pub(crate) fn add(&mut self, shard: ShardId, answer: Option<Vec<JobTotals>>) {
        match answer {
            Some(counts) => self.tallies.iter_mut().zip(&counts).for_each(|(all, one)| all.add(one)),
            None => self.missing.push(shard),
        }
    }
}
