//! Jobs and standing configurations, as operators ask for them and steer them.

use actors::device::jobs::EVERYBODY;
use actors::device::{JobId, Why};
use actors::id::{DeviceId, TenantId};
use actors::level::Level;
use serde::{Deserialize, Serialize};

use super::{denied, Admin, AdminError, AdminRequest, DeniedKind};
use crate::catalog::jobs::{ConfigurationRecord, Job, JobChange, Stage, CONFIGURATIONS_MAX, RUNNING_MAX};
use crate::catalog::plan::{Plan, Rate, SettingsText, Target};
use crate::catalog::{CatalogCommand, Jobs};

/// Attempts at the next free id.
const ATTEMPTS: usize = 20;

/// A plan that was checked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CreateJob {
    pub tenant: TenantId,
    pub name: String,
    pub plan: Plan,
    /// What was asked for, as JSON, for people.
    pub told: String,
    /// Those that the plan's target counts.
    pub devices: Vec<DeviceId>,
    /// What the job brings.
    pub configuration: Option<PutConfiguration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutConfiguration {
    pub id: String,
    pub priority: i32,
    /// `None`: it is taken back.
    pub settings: Option<SettingsText>,
    /// As [`ConfigurationRecord::more`].
    pub more: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCreated(pub JobId);

impl AdminRequest for Box<CreateJob> {
    type Done = JobCreated;

    async fn decide(self, admin: &Admin) -> Result<JobCreated, AdminError> {
        if *admin.level.borrow() < Level::JOBS {
            let reason =
                "a node of an older version is in the cluster, which knows no jobs; `holdfast cluster status` names it";
            return Err(denied(DeniedKind::Conflict, reason));
        }
        if *admin.level.borrow() < self.expression_level() {
            return Err(denied(DeniedKind::Conflict, actors::expr::UPGRADE_NEEDED));
        }
        let is_hourly = self
            .plan
            .waves
            .iter()
            .any(|wave| wave.rate.is_some_and(Rate::is_hourly));
        if is_hourly && *admin.level.borrow() < Level::JOB_CONTROL {
            let reason =
                "a rate that is no whole number per minute needs feature level 2; upgrade all nodes, then run \
                 `holdfast cluster upgrade --finish`";
            return Err(denied(DeniedKind::Conflict, reason));
        }
        let by = admin.by.as_ref().map(|by| by.who.clone()).unwrap_or_default();
        let now = admin.clock.now();
        for _ in 0..ATTEMPTS {
            let jobs = admin.jobs.borrow().clone();
            if let Some(made) = self.made_before(&jobs).or_else(|| self.unchanged_configuration(&jobs)) {
                return Ok(JobCreated(made));
            }
            if self.plan.target.is_of_rule() && !jobs.has_room_for_rules(self.tenant) {
                return Err(denied(DeniedKind::Conflict, "as many jobs run as rules may have"));
            }
            if !jobs.has_room(self.tenant) {
                let reason = format!("{RUNNING_MAX} jobs of the tenant run already; stop one, or wait");
                return Err(denied(DeniedKind::Conflict, reason));
            }
            let id = JobId(jobs.last.0 + 1);
            let configuration = match &self.configuration {
                Some(wanted) => Some(self.configure(wanted, &jobs, (id, &by, now))?),
                None => None,
            };
            let job = Job {
                name: self.name.clone(),
                by: by.clone(),
                created: now,
                plan: self.plan.clone(),
                told: self.told.clone(),
                stage: Stage::Addressing,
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
        Err(denied(DeniedKind::Conflict, "others kept creating jobs; try again"))
    }
}

impl CreateJob {
    /// The feature level from which every node can parse its conditions.
    pub fn expression_level(&self) -> Level {
        let target = match &self.plan.target {
            Target::Where(condition) | Target::Group { condition, .. } => Some(condition),
            _ => None,
        };
        let settings = self.configuration.as_ref().and_then(|put| put.settings.as_ref());
        let texts = [target, self.plan.done_when.as_ref(), settings.map(|it| &it.condition)];
        let texts = texts.into_iter().flatten();
        let conditions = texts.filter_map(|text| crate::catalog::plan::condition(text).ok().flatten());
        conditions.map(|condition| condition.level()).max().unwrap_or_default()
    }

    /// The job of the same notice. A job is written only as the next one after those that were looked at here.
    fn made_before(&self, jobs: &Jobs) -> Option<JobId> {
        let notice = |plan: &Plan| match &plan.target {
            Target::Group { notice, .. } => Some(notice.clone()),
            _ => None,
        };
        let own = notice(&self.plan)?;
        let mut all = jobs.of(self.tenant);
        all.find_map(|(id, job)| (notice(&job.plan)? == own).then_some(id))
    }

    /// The job of the stored configuration, if this request would store the same again. A rollout that was stopped,
    /// that is running with other waves, or whose job is no longer kept, is replaced: the response needs a job.
    fn unchanged_configuration(&self, jobs: &Jobs) -> Option<JobId> {
        let wanted = self.configuration.as_ref().filter(|wanted| wanted.settings.is_some())?;
        let known = jobs.configuration(self.tenant, &wanted.id)?;
        let is_same =
            (&known.current, known.priority, &known.more) == (&wanted.settings, wanted.priority, &wanted.more);
        let job = jobs.job((self.tenant, known.job))?;
        let is_rolled_out = match job.stage.is_active() {
            true => job.plan.waves == self.plan.waves,
            false => job.stage == Stage::Ended,
        };
        (is_same && is_rolled_out).then_some(known.job)
    }

    fn configure(
        &self,
        wanted: &PutConfiguration,
        jobs: &Jobs,
        (job, by, now): (JobId, &str, actors::time::Timestamp),
    ) -> Result<(String, Box<ConfigurationRecord>), AdminError> {
        let known = jobs.configuration(self.tenant, &wanted.id);
        let full = jobs.configurations(self.tenant).count() >= CONFIGURATIONS_MAX;
        let under_way = known.and_then(|known| jobs.job((self.tenant, known.job)));
        match known {
            None if wanted.settings.is_none() => {
                let reason = format!("there is no configuration {}", wanted.id);
                return Err(denied(DeniedKind::NotFound, reason));
            }
            None if full => {
                let reason = format!("there are {CONFIGURATIONS_MAX} configurations already; remove one");
                return Err(denied(DeniedKind::Conflict, reason));
            }
            // What goes to everybody at once may be replaced on its way.
            Some(known) if under_way.is_some_and(|job| !job.stage.is_over() && job.plan.waves.len() > 1) => {
                let reason = format!(
                    "the last change of {} is still on its way to devices; wait for job {}, or stop it",
                    wanted.id, known.job
                );
                return Err(denied(DeniedKind::Conflict, reason));
            }
            _ => {}
        }
        // The settings of a stopped rollout must not reach the other devices as the former ones of the next.
        let was_stopped = |known: &ConfigurationRecord| match under_way {
            Some(job) => matches!(job.stage, Stage::Stopping(_) | Stage::Stopped(_)),
            None => known.opened < EVERYBODY || known.former.is_some(),
        };
        let former = known.and_then(|known| match was_stopped(known) {
            true => known.former.clone(),
            false => known.current.clone(),
        });
        let record = ConfigurationRecord {
            priority: wanted.priority,
            current: wanted.settings.clone(),
            former,
            job,
            opened: 0,
            updated: now,
            by: by.to_owned(),
            more: wanted.more.clone(),
        };
        Ok((wanted.id.clone(), Box::new(record)))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Steering {
    Pause,
    Resume,
    /// Opens the next wave whatever the last one has come to.
    Advance,
    Stop,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SteerJob {
    pub tenant: TenantId,
    pub job: JobId,
    pub steering: Steering,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobSteered;

impl AdminRequest for SteerJob {
    type Done = JobSteered;

    async fn decide(self, admin: &Admin) -> Result<JobSteered, AdminError> {
        let at = (self.tenant, self.job);
        let jobs = admin.jobs.borrow().clone();
        let job = jobs
            .job(at)
            .ok_or_else(|| denied(DeniedKind::NotFound, format!("there is no job {}", self.job)))?;
        match (self.steering, job.stage) {
            // As it is wanted, perhaps because this was asked before.
            (Steering::Pause, Stage::Paused)
            | (Steering::Resume, Stage::Running)
            | (Steering::Stop, Stage::Stopping(_) | Stage::Stopped(_)) => return Ok(JobSteered),
            _ => {}
        }
        let now = admin.clock.now();
        let steer = |to| JobChange::Steer { at, to, now };
        let change = match self.steering {
            Steering::Pause => steer(Stage::Paused),
            Steering::Resume => steer(Stage::Running),
            Steering::Stop => steer(Stage::Stopping(Why::ByPerson)),
            Steering::Advance if job.opened >= EVERYBODY => {
                return Err(denied(DeniedKind::Conflict, "its last wave is open already"));
            }
            Steering::Advance => JobChange::Proven {
                at,
                since: Some(Job::ADVANCED),
            },
        };
        if admin.write(CatalogCommand::Jobs(Box::new(change))).await? {
            return Ok(JobSteered);
        }
        let stage = admin.jobs.borrow().job(at).map(|job| job.stage.told());
        let reason = format!("the job is {}", stage.unwrap_or("gone"));
        Err(denied(DeniedKind::Conflict, reason))
    }
}
