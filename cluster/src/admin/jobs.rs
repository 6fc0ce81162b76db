//! Creates jobs and configurations, and pauses, resumes, advances and stops jobs.

use actors::device::jobs::POSITIONS_END;
use actors::device::{ExecutionReason, JobId};
use actors::id::{DeviceId, TenantId};
use actors::level::Level;
use serde::{Deserialize, Serialize};

use super::{rejected, AdminError, AdminRejectionKind, AdminRequest, CatalogAdmin};
use crate::catalog::jobs::{ConfigurationRecord, JobChange, JobRecord, JobStage, CONFIGURATIONS_MAX, RUNNING_MAX};
use crate::catalog::plan::{JobPlan, JobTarget, Rate, SettingsText};
use crate::catalog::{CatalogCommand, JobRegistry};

/// Maximum attempts to claim the next free job id.
const ATTEMPTS_MAX: usize = 20;

/// Creates a job from a validated plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CreateJob {
    pub tenant: TenantId,
    pub name: String,
    pub plan: JobPlan,
    /// The original job specification as JSON, for display.
    pub spec_json: String,
    /// The explicit device list that the plan's target refers to.
    pub devices: Vec<DeviceId>,
    /// The configuration that the job rolls out.
    pub configuration: Option<PutConfiguration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutConfiguration {
    pub id: String,
    pub priority: i32,
    /// `None` deletes the configuration.
    pub settings: Option<SettingsText>,
    /// See [`ConfigurationRecord::more`].
    pub more: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCreated(pub JobId);

impl AdminRequest for Box<CreateJob> {
    type Response = JobCreated;

    async fn decide(self, admin: &CatalogAdmin) -> Result<JobCreated, AdminError> {
        if *admin.level.borrow() < Level::JOBS {
            let reason =
                "the cluster has a node of an older version that does not support jobs; `holdfast status` shows which";
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        if *admin.level.borrow() < self.expression_level() {
            let reason = actors::expr::upgrade_needed(self.expression_level());
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        let is_hourly = self
            .plan
            .waves
            .iter()
            .any(|wave| wave.rate.is_some_and(Rate::is_hourly));
        if is_hourly && *admin.level.borrow() < Level::JOB_CONTROL {
            let reason =
                "a rate that is not a whole number per minute needs feature level 2; upgrade all nodes, then run \
                 `holdfast cluster upgrade --finish`";
            return Err(rejected(AdminRejectionKind::Conflict, reason));
        }
        let by = admin.author()?;
        let now = admin.clock.now();
        for _ in 0..ATTEMPTS_MAX {
            let jobs = admin.jobs.borrow().clone();
            if let Some(existing_id) = self
                .existing_job_for_notification(&jobs)
                .or_else(|| self.unchanged_configuration(&jobs))
            {
                return Ok(JobCreated(existing_id));
            }
            if self.plan.target.is_from_rule() && !jobs.has_capacity_for_rule_job(self.tenant) {
                return Err(rejected(
                    AdminRejectionKind::Conflict,
                    "the limit of running jobs started by rules is reached",
                ));
            }
            if !jobs.has_capacity(self.tenant) {
                let reason = format!("the tenant already has {RUNNING_MAX} running jobs; stop one, or wait");
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
            let id = JobId(jobs.last.0 + 1);
            let configuration = match &self.configuration {
                Some(requested) => Some(self.configuration_record(requested, &jobs, (id, &by, now))?),
                None => None,
            };
            let job = JobRecord {
                name: self.name.clone(),
                by: by.clone(),
                created: now,
                plan: self.plan.clone(),
                request_json: self.spec_json.clone(),
                stage: JobStage::Addressing,
                addressed: Default::default(),
                unknown: 0,
                opened: 0,
                waves: Vec::new(),
                proven_since: None,
                ended: None,
            };
            let change = JobChange::Create {
                at: (self.tenant, id),
                job: Box::new(job),
                devices: self.devices.clone(),
                configuration,
            };
            if admin.write(CatalogCommand::Jobs(Box::new(change))).await? {
                return Ok(JobCreated(id));
            }
        }
        Err(rejected(
            AdminRejectionKind::Conflict,
            "failed to allocate a job id because of concurrent requests; try again",
        ))
    }
}

impl CreateJob {
    /// The feature level that is required to parse the job's conditions.
    pub fn expression_level(&self) -> Level {
        let target = match &self.plan.target {
            JobTarget::Where(condition) | JobTarget::Group { condition, .. } => Some(condition),
            _ => None,
        };
        let settings = self.configuration.as_ref().and_then(|put| put.settings.as_ref());
        let texts = [target, self.plan.done_when.as_ref(), settings.map(|it| &it.condition)];
        let texts = texts.into_iter().flatten();
        let conditions = texts.filter_map(|text| crate::catalog::plan::condition(text).ok().flatten());
        conditions.map(|condition| condition.level()).max().unwrap_or_default()
    }

    /// The job that was already created for the same notification. This is free of races, because a job is written only
    /// if its id directly follows those checked here.
    fn existing_job_for_notification(&self, jobs: &JobRegistry) -> Option<JobId> {
        let notification = |plan: &JobPlan| match &plan.target {
            JobTarget::Group { notification, .. } => Some(notification.clone()),
            _ => None,
        };
        let own = notification(&self.plan)?;
        let mut all = jobs.for_tenant(self.tenant);
        all.find_map(|(id, job)| (notification(&job.plan)? == own).then_some(id))
    }

    /// The job of the stored configuration, if this request would store the same again. A rollout that was stopped,
    /// that is running with other waves, or whose job is no longer kept, is replaced: the response needs a job.
    fn unchanged_configuration(&self, jobs: &JobRegistry) -> Option<JobId> {
        let requested = self
            .configuration
            .as_ref()
            .filter(|requested| requested.settings.is_some())?;
        let existing = jobs.configuration(self.tenant, &requested.id)?;
        let is_same = (&existing.current, existing.priority, &existing.more)
            == (&requested.settings, requested.priority, &requested.more);
        let job = jobs.job((self.tenant, existing.job))?;
        let is_rolled_out = if job.stage.is_active() {
            job.plan.waves == self.plan.waves
        } else {
            job.stage == JobStage::Ended
        };
        (is_same && is_rolled_out).then_some(existing.job)
    }

    fn configuration_record(
        &self,
        requested: &PutConfiguration,
        jobs: &JobRegistry,
        (job, by, now): (JobId, &str, actors::time::Timestamp),
    ) -> Result<(String, Box<ConfigurationRecord>), AdminError> {
        let existing = jobs.configuration(self.tenant, &requested.id);
        let is_full = jobs.configurations(self.tenant).count() >= CONFIGURATIONS_MAX;
        let rollout = existing.and_then(|existing| jobs.job((self.tenant, existing.job)));
        match existing {
            None if requested.settings.is_none() => {
                let reason = format!("there is no configuration {}", requested.id);
                return Err(rejected(AdminRejectionKind::NotFound, reason));
            }
            None if is_full => {
                let reason = format!("the limit of {CONFIGURATIONS_MAX} configurations is reached; delete one");
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
            // A single-wave rollout may be replaced while it is running.
            Some(existing) if rollout.is_some_and(|job| !job.stage.is_finished() && job.plan.waves.len() > 1) => {
                let reason = format!(
                    "the last change of {} is still being rolled out; wait for job {}, or stop it",
                    requested.id, existing.job
                );
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
            _ => {}
        }
        // The settings of a stopped rollout must not reach the remaining devices as the previous settings of the next
        // rollout.
        let was_stopped = |existing: &ConfigurationRecord| match rollout {
            Some(job) => matches!(job.stage, JobStage::Stopping(_) | JobStage::Stopped(_)),
            None => existing.opened < POSITIONS_END || existing.former.is_some(),
        };
        let previous = existing.and_then(|existing| {
            if was_stopped(existing) {
                existing.former.clone()
            } else {
                existing.current.clone()
            }
        });
        let record = ConfigurationRecord {
            priority: requested.priority,
            current: requested.settings.clone(),
            former: previous,
            job,
            opened: 0,
            updated: now,
            by: by.to_owned(),
            more: requested.more.clone(),
        };
        Ok((requested.id.clone(), Box::new(record)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobControlAction {
    Pause,
    Resume,
    /// Opens the next wave regardless of the results of the current one.
    Advance,
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlJob {
    pub tenant: TenantId,
    pub job: JobId,
    pub action: JobControlAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobControlled;

impl AdminRequest for ControlJob {
    type Response = JobControlled;

    async fn decide(self, admin: &CatalogAdmin) -> Result<JobControlled, AdminError> {
        let key = (self.tenant, self.job);
        let jobs = admin.jobs.borrow().clone();
        let job = jobs
            .job(key)
            .ok_or_else(|| rejected(AdminRejectionKind::NotFound, format!("there is no job {}", self.job)))?;
        match (self.action, job.stage) {
            // The job is already in the requested state, possibly because this is a retry.
            (JobControlAction::Pause, JobStage::Paused)
            | (JobControlAction::Resume, JobStage::Running)
            | (JobControlAction::Stop, JobStage::Stopping(_) | JobStage::Stopped(_)) => return Ok(JobControlled),
            (JobControlAction::Resume, JobStage::PausedBySlo) => {
                let reason =
                    "the job resumes when the error budget of its SLO no longer burns fast; to override that, \
                              stop it and run it again without slo";
                return Err(rejected(AdminRejectionKind::Conflict, reason));
            }
            _ => {}
        }
        let now = admin.clock.now();
        let transition = |to| JobChange::SetStage { at: key, to, now };
        let change = match self.action {
            JobControlAction::Pause => transition(JobStage::Paused),
            JobControlAction::Resume => transition(JobStage::Running),
            JobControlAction::Stop => transition(JobStage::Stopping(ExecutionReason::ByOperator)),
            JobControlAction::Advance if job.opened >= POSITIONS_END => {
                return Err(rejected(
                    AdminRejectionKind::Conflict,
                    "the last wave of the job is already open",
                ));
            }
            JobControlAction::Advance => JobChange::SetThresholdMet {
                at: key,
                since: Some(JobRecord::ADVANCED),
            },
        };
        if admin.write(CatalogCommand::Jobs(Box::new(change))).await? {
            return Ok(JobControlled);
        }
        let stage = admin.jobs.borrow().job(key).map(|job| job.stage);
        let reason = match stage {
            Some(JobStage::Addressing) => "the job is still selecting its devices; retry when it is running".to_owned(),
            Some(JobStage::Ended) => "the job has ended".to_owned(),
            Some(stage) => format!("the job is {}", stage.as_str()),
            None => "the job no longer exists".to_owned(),
        };
        Err(rejected(AdminRejectionKind::Conflict, reason))
    }
}
